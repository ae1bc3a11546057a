"""The messages between agents' turns and open sessions."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from peer import Turn
from peer.agents.connections.actions import attach_journal
from peer.agents.turns import limits
from peer.bus.mail.wake_report import NotWoken, explain_sent
from peer.home.caller import TURN_PROGRAM, UNREGISTERED, Caller
from soma_protocol.records import replace
from tests.agents.conftest import make_team
from tests.support.agents.sessions import SessionOpener, open_session
from tests.support.agents.turn_helpers import answer
from tests.support.peer_cli import make_network
from tests.support.turns import OWNER

__all__ = ["make_team", "open_session"]


@pytest.fixture(autouse=True)
def _avoid_git(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("peer.coding.sessions.runtime.registry.find_root_commit", lambda root: "")


@pytest.mark.costly
@pytest.mark.parametrize("address", [OWNER, f"{OWNER}/claude"])
def test_message_of_a_turn_reaches_the_user_and_no_session(
    make_team, open_session: SessionOpener, address: str
) -> None:
    """SESS-71."""

    def write(turn: Turn) -> None:
        turn.send(address, "Birch has raised its price.")
        turn.ask(address, "May I buy the report?")

    team = make_team(research=write)
    session = open_session(team[OWNER])
    team.api().send("research", "Look at Birch.")
    team.run(2)
    assert (session.list_texts(), session.wake()) == ([], False)
    assert [kind for kind, _ in team.read_inbox()] == ["note", "question"]
    items = team.api().action_items()
    assert [item.kind for item in items if item.needs_user] == ["question", "agent_message"]


def test_answer_of_a_turn_wakes_the_session_that_asked(
    make_team, open_session: SessionOpener
) -> None:
    """SESS-71."""
    team = make_team(research=answer)
    asker = open_session(team[OWNER])
    other = open_session(team[OWNER], "blog")
    asker.send("research", "What does Birch charge?")
    team.run(2)
    assert (asker.wake(), asker.list_texts()) == (True, ["Birch charges 14 euros."])
    assert other.list_texts() == []


def test_sender_is_told_only_if_the_agent_is_paused(make_team) -> None:
    """SESS-70."""
    team = make_team(research=answer)
    owner = team.api()
    assert explain_sent(owner.local, owner.send("research", "Hello")) == []
    turn = replace(team["research"], caller=Caller(UNREGISTERED, program=TURN_PROGRAM))
    attach_journal(turn)
    assert explain_sent(turn, team.api("research").send(OWNER, "Hello")) == []
    limits.pause_agent(team["research"])
    team.run()
    assert explain_sent(owner.local, owner.send("research", "Hello")) == [
        NotWoken("research", "paused", limits.PAUSED_BY_USER)
    ]


@pytest.mark.parametrize("event", ["SessionStart", "UserPromptSubmit", "Stop"])
def test_users_hook_is_silent_in_a_program_that_a_turn_has_started(
    tmp_path: Path, event: str
) -> None:
    cli = make_network(tmp_path)
    variables = {"PEER_AGENT": "scout@lab", "PEER_TURN": "turn.json"}
    payload = json.dumps({"session_id": "one", "prompt": "Hello", "cwd": str(tmp_path)})
    assert cli("hook", event, "--as", "core", stdin=payload, env=variables).stdout == ""
