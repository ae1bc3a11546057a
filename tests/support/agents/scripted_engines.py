"""An agent whose engines print scripted events in place of a process."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from contextlib import nullcontext
from pathlib import Path
from typing import Any, NamedTuple
from unittest.mock import Mock

import pytest

from peer.agents.runner import launcher, lifecycle
from peer.agents.runner.context import RunningTurn
from peer.agents.runner.conversations import delete_finished_conversations
from peer.agents.runner.engine import run as engine
from peer.agents.runner.engine import turn_run
from peer.agents.turns.store import TurnRecord
from peer.bus.mail.send import send_items
from peer.engines.interface.driver import encode_event
from peer.engines.interface.engine import EngineEvent
from peer.engines.interface.transcript import TranscriptEntry
from peer.engines.sandbox.launch import Launch
from peer.home.config.settings import load_settings
from peer.home.config.settings_editor import update_settings
from soma_protocol.messages import Question
from tests.support.turns import OWNER, Team

ANSWER = EngineEvent(ended=True, answer="42", tokens=10, micro_usd=300)
OUTAGE = EngineEvent(ended=True, error="no route", error_kind="outage")
FAILURE = EngineEvent(ended=True, error="the model refused")
SILENCE = EngineEvent(text="It prints nothing for six minutes.")
CHAT = EngineEvent(text="No, order 1043.")  # The owner writes this at that point.
ECHO = EngineEvent(text="It reads its latest input.")
REFUND = EngineEvent(calls=1, transcript=(TranscriptEntry("call", "refund 1042", "1", "shell"),))


class Status(NamedTuple):
    """A piece of work: `done`, `waiting` at no cost of a retry, or `failed` at least once."""

    state: str
    error: str
    usage: tuple[int, int]
    retry_at_ms: int


class Rig:
    """An agent with the engines `first` and `second`, each of which prints its list of events."""

    def __init__(self, team: Team) -> None:
        self.team = team
        self.directory = team.network.base / "clerk"
        self.events: dict[str, list[EngineEvent]] = {"first": [ANSWER], "second": [ANSWER]}
        self.started: list[str] = []
        self.jobs: list[dict[str, Any]] = []
        self.inputs: list[list[str]] = []  # For each process.
        self.on_start: Callable[[], object] = lambda: None
        urls = {f"providers.{name}.url": "http://127.0.0.1:1" for name in self.events}
        work = {"work.normal": "first second:big", "work.sandbox": "off"}
        update_settings(team[OWNER].folder or "", urls | work)
        team[OWNER].settings = load_settings(team[OWNER].folder, {})
        self.configure()

    def configure(self, **options: object) -> None:
        defaults = {"function": "", "engines": ("first", "second:big"), "is_unconfined": True}
        self.team.configure("clerk", **(defaults | options))

    def start_process(self, peer: object, launch: Launch, *_: object) -> Mock:
        self.jobs.append(json.loads(launch.command[-1]))
        self.started.append(self.jobs[-1]["provider"]["name"])
        self.inputs.append([])
        self.on_start()
        return Mock(read_lines=self._print_events, write=self._read_input, stop=lambda: 0)

    def _read_input(self, text: str, *, last: bool = False) -> bool:
        self.inputs[-1] += [json.loads(text)] if text else []
        return True

    def _print_events(self, idle_s: float) -> Iterator[str | None]:
        for event in self.events[self.started[-1]]:
            if event is CHAT:
                chat = Question(text=CHAT.text, is_chat=True)
                send_items(self.team[OWNER], ["clerk"], [chat])
                self.team.network.tick("clerk")
                yield None
            elif event is ECHO:
                yield encode_event(EngineEvent(session="a", echo=self.inputs[-1][-1]))
            elif event is SILENCE:
                self.team.clock.advance(6 * 60_000)
                yield None
            elif self.jobs[-1]["resumed"] or not event.lost_session:
                self.team.clock.advance(0 if event.ended else 10_000)
                yield encode_event(event)
                if event.lost_session:
                    return

    def ask(self, text: str = "How many?") -> TurnRecord:
        self.team.api().send("clerk", text, kind="question")
        return self.take_turn()

    def take_turn(self) -> TurnRecord:
        agent = self.team["clerk"]
        self.team.clock.advance(20_000)
        self.team.network.tick("clerk")
        turn = lifecycle.begin_turn(agent)
        assert turn is not None
        launcher.write_briefing(agent, turn, launcher.get_turn_folder(agent.folder or "", turn.id))
        result = engine.run_engines(RunningTurn(agent, self.team[OWNER], turn.id))
        self.retry_at_ms = result.retry_at_ms
        lifecycle.end_turn(agent, turn.id, result)
        delete_finished_conversations(agent)
        return self.team.list_turns("clerk")[-1]


@pytest.fixture
def rig(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Rig]:
    rig = Rig(Team(tmp_path, clerk=lambda turn: None))
    monkeypatch.setattr(turn_run, "start_process", rig.start_process)
    monkeypatch.setattr(turn_run, "tie_process_tree", nullcontext)
    monkeypatch.setattr(RunningTurn, "check_interrupt", lambda turn: None)
    monkeypatch.setattr(launcher, "start_turn", lambda *_: None)
    yield rig
    rig.team.close()
