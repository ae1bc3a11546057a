"""The decisions of a session's watcher, with a fake agent program and a fake clock."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path

import pytest

from peer.coding.sessions.hooks import watcher
from peer.coding.sessions.hooks.watcher import (
    BROKEN_MECHANISM_RETRY_MS,
    MAX_SILENT_TURN_MS,
    SessionController,
    SessionWatcher,
)
from peer.coding.sessions.runtime.registry import list_live_sessions, record_activity
from peer.coding.sessions.runtime.waking import END_OF_TURN, claim_wake, confirm_wakes
from peer.coding.sessions.storage.agent_sessions import AgentSession
from peer.engines.interface.waker import ProgramState, WakeError, WakeMechanism, Waker
from peer.interfaces.locator import Locator
from tests.support import peer_cli
from tests.support.network import make_trusting_network
from tests.support.polling import wait_until

TIMEOUT_MS = 20_000


class FakeProgram(Waker):
    """A program with the mechanisms `first` and `second`, which records their use."""

    name = "fake"
    has_own_process = False

    def __init__(self) -> None:
        super().__init__("")
        self.is_open = True
        self.is_busy: bool | None = None
        self.waiting_since_ms = 0
        self.mechanisms = ["first", "second"]
        self.refusing: set[str] = set()
        self.wakes: list[str] = []

    def identify(self) -> ProgramState | None:
        return ProgramState(session_id="id", is_unattended=False) if self.is_open else None

    def inspect(self) -> ProgramState | None:
        return (
            ProgramState(is_busy=self.is_busy, waiting_since_ms=self.waiting_since_ms)
            if self.is_open
            else None
        )

    def list_mechanisms(self) -> Sequence[WakeMechanism]:
        if not self.mechanisms:
            raise WakeError("it has none")
        return [WakeMechanism(name, partial(self._wake, name)) for name in self.mechanisms]

    def _wake(self, name: str, notice: str) -> None:
        if name in self.refusing:
            raise ConnectionRefusedError
        assert "SECRET" not in notice.replace("\n| SECRET", "")
        self.notice = notice
        self.wakes.append(name)


class WatchedSession:
    """A session of the peer core, whose watcher steps only when the test says so."""

    def __init__(self) -> None:
        self.network = make_trusting_network("core", "scout")
        self.peer = self.network.peers["core"]
        self.program = FakeProgram()
        self.controller = SessionController(self.program, self.network.clock)

    @property
    def row(self) -> AgentSession:
        [session] = list_live_sessions(self.peer.home)
        return session

    def step(self, after_ms: int = 0) -> list[str]:
        """Let time pass, take a step, and return the mechanisms that delivered a notice in it."""
        self.network.clock.advance(after_ms)
        self.program.wakes = []
        self.controller.step(self.peer)
        return self.program.wakes

    def deliver(self) -> None:
        self.network.send("scout", "core", "SECRET")
        self.network.tick("core")

    def confirm(self) -> None:
        confirm_wakes(self.peer, self.controller.session_id)

    def begin_turn(self) -> None:
        record_activity(self.peer, self.controller.session_id, state="busy")


@pytest.fixture
def session(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[WatchedSession]:
    monkeypatch.chdir(tmp_path)  # An in-memory home keeps its lock files in the working directory.
    watched = WatchedSession()
    assert watched.step() == []
    yield watched
    watched.controller.end(None)


def test_message_wakes_an_idle_session_once_through_the_best_mechanism(
    session: WatchedSession,
) -> None:
    """SESS-30."""
    session.deliver()
    assert session.step() == ["first"]
    assert session.step(TIMEOUT_MS - 1) == []
    session.confirm()
    assert session.step(TIMEOUT_MS) == []
    assert (session.row.waker, session.row.waker_problem) == ("first", "")


def test_notice_has_no_mention_that_the_program_would_expand(session: WatchedSession) -> None:
    """MCP-3."""
    session.network.send("scout", "core", "@key.txt $diary kay@example.org")
    session.network.tick("core")
    session.step()
    assert "\n| \\@key.txt ${diary} kay@example.org" in session.program.notice


def test_mechanism_that_begins_no_turn_is_replaced_and_later_tried_again(
    session: WatchedSession,
) -> None:
    """SESS-30."""
    session.deliver()
    assert session.step() == ["first"]
    assert session.step(TIMEOUT_MS) == ["second"]
    assert session.row.waker == "second"
    assert "first" in session.row.waker_problem
    assert session.step(TIMEOUT_MS) == []
    assert session.row.waker == ""
    assert session.step(BROKEN_MECHANISM_RETRY_MS) == ["first"]
    assert session.row.waker == "", "it counts as broken until a turn begins"
    session.confirm()
    session.step()
    assert session.row.waker == "first"


def test_mechanism_that_refuses_a_notice_is_replaced_at_once(session: WatchedSession) -> None:
    session.program.refusing = {"first"}
    session.deliver()
    assert session.step() == ["second"]


def test_session_without_a_mechanism_records_the_reason_and_is_woken_once_it_has_one(
    session: WatchedSession,
) -> None:
    session.program.mechanisms = []
    session.deliver()
    assert session.step() == []
    assert (session.row.waker, session.row.waker_problem) == ("", "it has none")
    session.program.mechanisms = ["second"]
    assert session.step() == ["second"]


def test_notice_queued_behind_a_dialog_does_not_break_its_mechanism(
    session: WatchedSession,
) -> None:
    session.program.is_busy = True
    session.deliver()
    assert session.step() == ["first"]
    assert session.step(10 * TIMEOUT_MS) == []
    session.program.is_busy = False
    assert session.step(TIMEOUT_MS - 1) == []
    assert session.row.waker == "first"


def test_interrupted_turn_ends_when_the_program_reports_that_it_is_idle(
    session: WatchedSession,
) -> None:
    """SESS-30."""
    session.begin_turn()
    session.program.is_busy = True
    session.deliver()
    assert session.step(2 * MAX_SILENT_TURN_MS) == []
    session.program.is_busy = False
    assert session.step() == ["first"]
    assert session.row.state == "idle"


def test_silent_turn_does_not_prevent_wake_ups_forever(session: WatchedSession) -> None:
    """SESS-30."""
    session.begin_turn()
    session.deliver()
    assert session.step(MAX_SILENT_TURN_MS - 1) == []
    assert session.step(1) == ["first"]


def test_session_ends_and_resumes_with_its_program(session: WatchedSession) -> None:
    session_id = session.row.id
    session.program.is_open = False
    session.deliver()
    assert session.step() == []
    assert list_live_sessions(session.peer.home) == []
    session.program.is_open = True
    assert session.step() == ["first"]
    assert session.row.id == session_id


@pytest.mark.parametrize("mechanism", ["first", END_OF_TURN])
def test_wake_up_that_was_claimed_but_never_delivered_is_repeated(
    session: WatchedSession, mechanism: str
) -> None:
    """SESS-30: the home was locked after the claim, or the hook was killed before it printed."""
    session.deliver()
    assert claim_wake(session.peer, session.controller.session_id, mechanism)
    assert session.step(TIMEOUT_MS) == ["first"]
    assert session.row.waker_problem == ""


def test_extension_of_a_running_turn_is_not_repeated(session: WatchedSession) -> None:
    session.deliver()
    assert claim_wake(session.peer, session.controller.session_id, END_OF_TURN)
    assert session.step() == [], "the hook has not yet recorded that the turn goes on"
    session.begin_turn()
    assert session.step(2 * MAX_SILENT_TURN_MS) == []


def test_watcher_keeps_running_after_an_unexpected_error_in_a_waker(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    calls: list[None] = []

    def identify() -> None:
        calls.append(None)
        raise KeyError("a field that the program has renamed")

    program = FakeProgram()
    monkeypatch.setattr(program, "identify", identify)
    monkeypatch.setattr(watcher, "STEP_INTERVAL_MS", 10)
    home = peer_cli.make_network(tmp_path).home
    thread = SessionWatcher(Locator(home=str(home), name="core", environment={}), program)
    thread.start()
    try:
        wait_until(lambda: len(calls) > 1)
    finally:
        thread.stop()


def test_each_dialog_has_its_own_start_and_silence_is_not_stuck(session: WatchedSession) -> None:
    session.begin_turn()
    for _ in range(2):
        session.program.waiting_since_ms = opened_ms = session.peer.clock.wall_ms()
        session.step(5_000)
        assert (session.row.stuck, session.row.stuck_at) == ("waiting", opened_ms)
    session.program.waiting_since_ms = 0
    session.step(3_600_000)
    assert (session.row.stuck, session.row.alert_at) == ("", None)
