"""After a failure at any step, no request is lost and no action is repeated."""

from __future__ import annotations

import re
import tempfile
from collections import Counter
from contextlib import closing, suppress
from pathlib import Path
from typing import NamedTuple
from unittest.mock import patch

import pytest
from hypothesis import Phase, given, settings
from hypothesis import strategies as st

from peer import Peer, Turn
from peer.agents.definition.config import Routine
from peer.agents.requests.board import load_board
from peer.agents.routines.runs import run_by_hand
from peer.agents.runner import lifecycle
from peer.agents.runner.launcher import START_TIMEOUT_MS
from peer.agents.turn import run_turn_in_process
from peer.agents.turns.limits import resume_agent
from peer.agents.turns.store import TurnResult
from peer.bus.mail import send
from soma_protocol import HOUR_MS
from tests.support.turns import OWNER, Team

# Each agent passes every request on to these teammates.
DELEGATES = {"lead": ("buyer", "clerk"), "buyer": ("clerk",), "clerk": ()}
MAX_ROUNDS = 120


class Killed(BaseException):
    """The process of a turn has died."""


class Attempt(NamedTuple):
    """A turn of an agent, which meets a fault after a number of actions."""

    agent: str
    fault: str
    actions: int


FAULTS = ("none", "error", "kill", "outage", "kill_while_sending")
ATTEMPTS = st.builds(
    Attempt, st.sampled_from(list(DELEGATES)), st.sampled_from(FAULTS), st.integers(0, 4)
)
REQUESTS = st.sampled_from(["question", "note", "event", "slot"])
STEPS = st.lists(st.one_of(REQUESTS, ATTEMPTS, ATTEMPTS, ATTEMPTS), min_size=8, max_size=30)


class Shop:
    """A team whose agents report each action, so that the owner's inbox shows any repetition."""

    def __init__(self, base: Path) -> None:
        self.team = Team(base, **dict.fromkeys(DELEGATES, self.take_turn))
        self.requests: dict[str, str] = {}  # The kind of each, by its text.
        self.attempt = Attempt("", "none", 0)
        self.action_count = 0
        routines = (
            Routine(name="orders", text="Check."),
            Routine(name="day", text="Sum.", every="1h"),
        )
        for name in DELEGATES:
            self.team.configure(name, max_turns=10_000, routines=routines if name == "lead" else ())

    def take_turn(self, turn: Turn) -> str:
        continued = [row["message"]["text"] for row in turn.briefing.causes if "message" in row]
        new = [message.text for message in turn.messages if not message.re]
        if turn.briefing.causes[0].get("routine") == "day":
            return f"slot {turn.briefing.causes[0]['id']}"
        if continued:
            self.count_action()
            names = re.findall(r"r\d+", " ".join(continued))
            return f"done {' '.join(dict.fromkeys(names))}"
        for request in new:
            self.count_action()
            turn.send(OWNER, f"act {request} {turn.agent}")
            for name in DELEGATES[turn.agent]:
                self.count_action()
                turn.ask(name, f"{request}/{turn.agent}")
        self.count_action()
        return "NO_REPLY" if DELEGATES[turn.agent] else f"done {new[0]}"

    def count_action(self) -> None:
        self.action_count += 1
        if self.action_count > self.attempt.actions and self.attempt.fault in FAULTS[1:4]:
            raise Killed if self.attempt.fault == "kill" else RuntimeError

    def add_request(self, kind: str) -> None:
        text = f"r{len(self.requests)}"
        if kind == "slot":
            self.team.clock.advance(HOUR_MS)
        elif kind == "event":
            run_by_hand(self.team["lead"], "orders", text.encode())
        else:
            self.team.api().send("lead", text, kind="question" if kind == "question" else "note")
        self.requests |= {} if kind == "slot" else {text: kind}

    def run(self, attempt: Attempt) -> None:
        """Restart an agent, and let it take a turn."""
        end_turn, write_batch = lifecycle.end_turn, send._write_batch

        def end_or_postpone(peer, turn_id: int, result: TurnResult) -> None:
            is_outage = bool(result.error) and attempt.fault == "outage"
            end_turn(
                peer, turn_id, TurnResult(error="429", is_unavailable=True) if is_outage else result
            )

        def write_or_die(*arguments):
            if attempt.fault == "kill_while_sending" and self.action_count > attempt.actions:
                raise Killed
            return write_batch(*arguments)

        self.team.clock.advance(START_TIMEOUT_MS)
        agent = self.team.network.open(attempt.agent)
        self.team.network.tick(attempt.agent)
        self.attempt, self.action_count = attempt, 0
        with (
            patch.object(lifecycle, "end_turn", end_or_postpone),
            patch.object(send, "_write_batch", write_or_die),
            suppress(Killed),
        ):
            run_turn_in_process(agent, self.take_turn, Peer.from_local)

    def finish(self) -> None:
        """Let all agents work without faults until nothing is left."""
        idle_rounds = 0
        for _ in range(MAX_ROUNDS):
            for name in DELEGATES:
                resume_agent(self.team[name])
                self.run(Attempt(name, "none", 0))
            self.team.network.tick(OWNER)
            is_idle = not any(load_board(self.team[name]).requests for name in DELEGATES)
            idle_rounds = idle_rounds + 1 if is_idle else 0
            if idle_rounds == 2:
                return
        raise AssertionError("the work does not end")


@pytest.mark.costly
# An example takes seconds, so shrinking would take many minutes.
@settings(max_examples=settings().max_examples // 4, phases=[Phase.reuse, Phase.generate])
@given(steps=STEPS)
def test_no_request_is_lost_and_no_action_is_repeated(steps: list[str | Attempt]) -> None:
    """CAUSE-2, CAUSE-7, CAUSE-8, CAUSE-9."""
    with tempfile.TemporaryDirectory() as base:
        shop = Shop(Path(base))
        with closing(shop.team):
            for step in steps:
                shop.add_request(step) if isinstance(step, str) else shop.run(step)
            shop.finish()
            inbox = shop.team.api().inbox(offline=True, limit=10_000)
    texts = Counter(message.text for message in inbox if not message.auto)
    paths = (" lead", "/lead buyer", "/lead clerk", "/lead/buyer clerk")
    assert {text: count for text, count in texts.items() if text.startswith("act")} == {
        f"act {request}{path}": 1 for request in shop.requests for path in paths
    }
    answers = [message for message in inbox if message.text.startswith("done")]
    answered = Counter(name for message in answers for name in message.text.split()[1:])
    assert answered == dict.fromkeys(shop.requests, 1)
    for message in answers:
        is_question = shop.requests[message.text.split()[1]] == "question"
        assert message.kind == ("answer" if is_question else "note")
    assert all(count == 1 for text, count in texts.items() if text.startswith("slot"))
    assert "slot" not in steps or any(text.startswith("slot") for text in texts)
