"""A streamed reply on its way through a real turn to the owner's chat."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from threading import Event

import pytest

from peer import Peer
from peer.agents.watch import AgentWatch
from peer.interfaces.terminal.agent import AgentConversation, find_agent
from tests.support.agents.model_replies import build_chunk
from tests.support.peer_cli import make_network
from tests.support.polling import wait_until
from tests.support.servers.json_server import serve_json


@pytest.mark.integration
def test_chat_shows_an_unfinished_reply_and_cancelling_closes_its_stream(tmp_path: Path) -> None:
    is_closed = Event()

    def send_events() -> Iterator[str]:
        try:
            yield build_chunk(content="Forty kettles an")
            while not is_closed.wait(0.1):
                yield ": waiting\n\n"
        finally:
            is_closed.set()

    cli = make_network(tmp_path)
    cli.env["PEER_NAME"] = "core"
    (tmp_path / "clerk").mkdir()
    with serve_json(lambda request: (200, send_events())) as (url, _):
        cli("config", "set", "providers.local.url", url)
        cli("agent", "add", "clerk", "clerk", "--engine", "local:small", "--no-sandbox", "--yes")
        cli("send", "clerk", "How many?", "--kind", "question")
        cli("tick")
        with (
            Peer.open(home=str(cli.home), name="core") as owner,
            AgentWatch(owner.local, "clerk") as watch,
        ):
            agent = find_agent(owner.local, "clerk")
            chat = AgentConversation(owner.local, agent, watch, has_editor=True)
            wait_until(lambda: chat.poll().status.output == ["Forty kettles"], timeout_s=90)
        cli("agent", "cancel", "clerk")
        wait_until(is_closed.is_set)
    assert not any("Forty" in message["text"] for message in cli("inbox", "--json").json)
