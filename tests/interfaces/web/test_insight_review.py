"""Replacing and withdrawing insights through the dashboard, the command line and the MCP tool."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from tests.support.peer_cli import PeerCli, make_network
from tests.support.web_client import WebClient

OLD_PORT = "The staging database listens on port 5432."
NEW_PORT = "The staging database listens on port 6543."


@pytest.fixture
def cli(tmp_path: Path) -> PeerCli:
    return make_network(tmp_path)


def share(cli: PeerCli, *arguments: str) -> Any:
    return cli("knowledge", "add", *arguments, "--everywhere", "--as", "core", "--json").json


def list_current(cli: PeerCli) -> list[Any]:
    result = cli("knowledge", "search", "port", "--as", "core", "--json").json
    return [hit for hit in result["hits"] if hit["state"] == "current"]


def test_author_sees_a_similar_insight_and_supersedes_it(cli: PeerCli) -> None:
    """CURATE-3."""
    share(cli, "Back up the database before a release.")
    [old] = share(cli, OLD_PORT)["ids"]
    first = share(cli, NEW_PORT)
    assert [(entry["id"], entry["conflicts"]) for entry in first["similar"]] == [(old, True)]
    assert {hit["caveats"][0]["other"] for hit in list_current(cli)} == {old, *first["ids"]}
    second = share(cli, NEW_PORT, "--supersedes", old)
    assert second["similar"] == []
    assert [(hit["id"], hit["caveats"]) for hit in list_current(cli)] == [(*second["ids"], [])]


def test_dashboard_lists_a_published_question_until_it_is_retracted(cli: PeerCli) -> None:
    cli("send", "core", "Which tea?", "--kind", "question", "--as", "scout")
    [question] = cli("knowledge", "ask", "Which port?", "--as", "scout", "--json").json["ids"]
    cli.tick_all(2)
    client = WebClient(cli, "core").log_in()
    page = client.get("/knowledge")
    assert (f"/messages/{question}" in page, "Which tea?" in page) == (True, False)
    cli("knowledge", "retract", question, "--as", "scout")
    cli.tick_all(2)
    assert f"/messages/{question}" not in client.get("/knowledge")
