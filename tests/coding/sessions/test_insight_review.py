"""The user's review of an insight that an agent has shared through its tool."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from peer.coding.sessions.tools.server import share_insight
from peer.home.caller import Caller
from peer.interfaces.api.peer import Peer
from tests.support.peer_cli import PeerCli, make_network
from tests.support.web_client import WebClient

OLD_PORT = "The staging database listens on port 5432."
NEW_PORT = "The staging database listens on port 6543."


@pytest.fixture
def cli(tmp_path: Path) -> PeerCli:
    return make_network(tmp_path)


def list_current(cli: PeerCli) -> list[Any]:
    result = cli("knowledge", "search", "port", "--as", "core", "--json").json
    return [hit for hit in result["hits"] if hit["state"] == "current"]


@pytest.mark.costly
def test_user_edits_promotes_and_retracts_an_agents_lesson(cli: PeerCli) -> None:
    with Peer.open(home=str(cli.home), name="core") as peer:
        peer.caller = Caller(program="claude")
        [old] = peer.share(OLD_PORT).ids
        list(share_insight(peer, NEW_PORT, supersedes=old))
    client = WebClient(cli, "core").log_in()
    assert list_current(cli)[0]["id"] in client.get("/knowledge?view=learned")
    for action in ("edit", "standing", "retract"):
        [hit] = list_current(cli)
        path = f"/knowledge/{hit['id']}"
        form = client.find_form_id(client.get(path), f"{path}/{action}")
        client.post(f"{path}/{action}", form=form, text="Ask the proxy for the port.")
    assert (hit["text"], hit["agent"]) == ("Ask the proxy for the port.", None)
    assert list_current(cli) == []
