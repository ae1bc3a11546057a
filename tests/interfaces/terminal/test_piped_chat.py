"""`peer chat` without a terminal. The agent takes its turns in this process."""

from __future__ import annotations

from pathlib import Path
from unittest.mock import Mock

import pytest

from peer import Peer, Turn
from peer.agents.turn import run_turn_in_process
from peer.home.clock import SystemClock
from soma_protocol import DAY_MS
from tests.support.agent_machines import Machine, create_laptop

pytestmark = pytest.mark.costly


def serve(turn: Turn) -> str:
    [message] = turn.messages
    if message.text == "Order.":
        turn.ask("kay", "Which wood?")
        return "NO_REPLY"
    if message.text == "Learn.":
        turn.propose("AGENTS.md", "- Be kind.")
    if message.text == "Fail.":
        raise RuntimeError
    return "NO_REPLY" if message.text == "Hush." else f"{message.kind}: {message.text}"


@pytest.fixture
def laptop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Machine:
    machine = create_laptop(tmp_path, monkeypatch)
    machine.add_agent("books")
    polls = iter(range(20))

    def take_turn(_: int) -> None:
        assert next(polls, None) is not None, "the chat does not end"
        with machine.open("books") as agent:
            run_turn_in_process(agent, serve, Peer.from_local)

    monkeypatch.setattr("peer.interfaces.terminal.view.Event", lambda: Mock(wait=take_turn))
    return machine


def chat(laptop: Machine, stdin: str, code: int = 0) -> list[str]:
    entries = laptop("chat", "books", "--json", stdin=stdin, code=code).json
    return [entry["text"] for entry in entries if entry["from"] == "books"]


def test_each_line_waits_for_its_outcome_which_becomes_read(laptop: Machine) -> None:
    """TERM-4."""
    replies = chat(laptop, "Hello.\n\nOrder.\nOak.\n")
    assert replies == ["question: Hello.", "Which wood?", "answer: Oak."]
    assert laptop("inbox", "--json").json == []


def test_question_of_an_earlier_chat_is_shown_again_and_answered(laptop: Machine) -> None:
    assert chat(laptop, "Order.") == ["Which wood?"]
    assert chat(laptop, "Oak.") == ["Which wood?", "answer: Oak."]


def test_piped_lines_are_literal_and_decide_nothing(laptop: Machine) -> None:
    """TERM-2."""
    chat(laptop, "Learn.")
    [request] = laptop("approve", "--json").json
    line = f"/approve {request['id']}"
    assert chat(laptop, line) == [f"question: {line}"]
    assert laptop("approve", "--json").json == [request]


@pytest.mark.parametrize("text", ["Fail.", "Hush."])
def test_line_without_an_answer_is_a_failure_and_stops_the_rest(laptop: Machine, text: str) -> None:
    assert chat(laptop, f"{text}\nHello.", code=1) == []


def test_message_to_a_paused_agent_waits_and_needs_the_user(laptop: Machine) -> None:
    """TERM-3."""
    laptop("agent", "pause", "books")
    chat(laptop, "Hello.", code=6)
    laptop("agent", "resume", "books")
    assert laptop.take_turn("books") == ["Hello."]


def test_only_the_user_can_chat_and_only_with_an_agent(laptop: Machine) -> None:
    """TERM-2."""
    laptop("chat", "books", stdin="Hello.", env={"GEMINI_CLI": "1"}, code=6)
    laptop("chat", "books", "--as", "books", stdin="Hello.", code=2)
    laptop("chat", "kay", stdin="Hello.", code=3)
    assert laptop.take_turn("books") == []


def test_message_to_a_dead_machine_waits_and_suggests_the_move(
    laptop: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    """TERM-3."""
    server = laptop.invite("server", "--mine")
    server.add_agent("stock")
    laptop("member", "admit", "stock")
    server("tick")
    laptop("tick")
    for name in ("wall_ms", "monotonic_ms"):
        read = getattr(SystemClock, name)
        monkeypatch.setattr(SystemClock, name, lambda clock, read=read: read(clock) + DAY_MS)
    assert "peer agent move stock" in laptop("chat", "stock", stdin="Hello.", code=6).stderr
