"""A local server keeps its state between the processes of a request, or its loss is reported."""

from __future__ import annotations

import json
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing
from multiprocessing.connection import Client
from pathlib import Path
from typing import Any

import psutil
import pytest

from peer.agents.connections import kept_servers
from peer.agents.connections.mcp_client.keeper import KeptTransport
from peer.agents.connections.results import require_connection
from peer.agents.connections.secrets import save_secret
from tests.support.agent_machines import Machine
from tests.support.agents import form_server
from tests.support.agents.mcp_connections import call_tool, open_transport
from tests.support.peer_cli import make_network
from tests.support.polling import wait_until
from tests.support.processes import end_processes, find_processes

pytestmark = [pytest.mark.integration, pytest.mark.posix]

# A request names the text for the form, and the number of times that it is submitted.
FUNCTION = """
import json
from peer import CallPendingError

def turn(turn):
    text, count = (turn.briefing.causes[0].message or turn.messages[0]).text.split()
    turn.call("form", "fill", data={"text": text})
    try:
        sent = [turn.call("form", "submit", data={"page": page}) for page in range(int(count))]
    except CallPendingError:
        if text == "sly":
            turn.call("form", "fill", data={"text": "other"})
        raise
    losses = [m.call.lost_state for m in turn.briefing.messages if m.call and m.call.lost_state]
    is_reported = any(loss in turn.prompt for loss in losses)
    return json.dumps([sent, turn.call("form", "read"), is_reported])
"""


def define_form(base: Path) -> str:
    command = json.dumps([sys.executable, form_server.__file__, str(base)])
    return f'[connections.form]\nmcp = {command}\nallow = ["fill", "read"]\n'


class Owner:
    """The owner of an agent that fills in forms, on a machine without the service."""

    def __init__(self, base: Path) -> None:
        self.account = make_network(base)
        (base / "clerk").mkdir()
        (base / "clerk/agent.py").write_text(FUNCTION)
        (base / "clerk/agent.toml").write_text(f'python = "agent.py:turn"\n{define_form(base)}')
        self.run("agent", "add", "clerk", "clerk", "--yes")
        self.folder = self.account.get_peer_dir("clerk")

    def run(self, *arguments: str) -> Any:
        return self.account(*arguments, "--json", "--as", "core").json

    def wait_for_turns(self, count: int) -> None:
        def list_outcomes() -> list[str]:
            self.run("tick")
            return [turn["outcome"] for turn in self.run("agent", "log", "clerk")]

        wait_until(list_outcomes, satisfies=lambda outcomes: outcomes == ["done"] * count)

    def ask(self, text: str, turn_count: int) -> None:
        self.run("send", "clerk", text, "--kind", "question")
        self.wait_for_turns(turn_count)

    def list_notes(self) -> list[str]:
        [approval] = self.run("approve")
        return list(approval["notes"])

    def approve(self, turn_count: int) -> None:
        [approval] = self.run("approve")
        self.run("approve", approval["id"])
        self.wait_for_turns(turn_count)

    def read_answers(self) -> list[Any]:
        self.run("tick")
        return [json.loads(row["text"]) for row in self.run("inbox") if row["kind"] == "answer"]

    def find_servers(self) -> list[psutil.Process]:
        return find_processes(form_server.__file__, self.account.base)

    def find_processes(self) -> list[psutil.Process]:
        return [*find_processes(self.folder), *self.find_servers()]


@pytest.fixture
def owner(tmp_path: Path) -> Iterator[Owner]:
    owner = Owner(tmp_path)
    yield owner
    end_processes(owner.find_processes)


def test_request_keeps_its_server_for_two_approvals_while_another_uses_its_own(
    owner: Owner,
) -> None:
    """SERVER-6."""
    owner.ask("first 2", 1)
    owner.ask("second 0", 2)
    assert (owner.list_notes(), len(owner.find_servers())) == ([], 1)
    owner.approve(3)
    assert owner.list_notes() == []
    owner.approve(4)
    answers = sorted(owner.read_answers())
    assert answers == [[[], "second", False], [["first", "first"], "first", False]]
    wait_until(lambda: not owner.find_processes())


def test_killed_keeper_is_reported_to_the_owner_and_the_agent(owner: Owner) -> None:
    """SERVER-1, SERVER-7."""
    owner.ask("first 2", 1)
    [server] = owner.find_servers()
    keeper = server.parent()
    assert keeper is not None
    keeper.kill()
    wait_until(lambda: not owner.find_processes())
    assert len(owner.list_notes()) == 1
    owner.approve(2)
    assert (len(owner.list_notes()), len(owner.find_servers())) == (1, 1)  # It has had no `fill`.
    owner.approve(3)
    assert owner.read_answers() == [[["empty", "empty"], "empty", True]]
    wait_until(lambda: not owner.find_processes())


def test_later_change_is_noted_and_removal_ends_the_server(owner: Owner) -> None:
    """SERVER-6, SERVER-7."""
    owner.ask("sly 1", 1)
    [note] = owner.list_notes()
    assert "fill" in note
    owner.run("agent", "remove", "clerk", "--yes")
    assert not owner.find_servers()
    wait_until(lambda: not owner.find_processes())


def test_keeper_serves_only_its_token_and_secret_and_takes_one_slot(
    laptop: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    """SERVER-6."""
    monkeypatch.setattr(kept_servers, "MAX_SERVERS", 2)
    definition = f'run = "cat"\n{define_form(laptop.base)}env.KEY = "${{KEY}}"'
    with ExitStack() as stack:
        stack.enter_context(open_transport(laptop, "kay", definition, KEY="old"))
        agent, host = map(stack.enter_context, map(laptop.open, ("clerk", "kay")))
        connection = require_connection(agent, "form")

        def call_form(request_id: str, tool: str, **arguments: str) -> str:
            transport = KeptTransport(agent, host, connection, request_id)
            return call_tool(stack.enter_context(closing(transport)), tool, **arguments)

        call_form("a", "fill", text="first")
        record = kept_servers.find_server(agent, connection, "a")
        assert record is not None
        with Client(record.address) as intruder:
            intruder.send_bytes(b'["guess", 1]')
            assert intruder.poll(30)
            with pytest.raises(EOFError):
                intruder.recv_bytes()
        assert call_form("a", "read") == "first"
        save_secret(agent, "KEY", "new")
        assert call_form("a", "read") == "empty"
        assert call_form("b", "fill", text="unkept") == "unkept"
        assert kept_servers.find_server(agent, connection, "b") is None
    assert not find_processes(laptop.base)
