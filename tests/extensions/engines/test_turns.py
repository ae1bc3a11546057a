"""The choice of an engine, its cost and its prompt, with scripted events in place of a process."""

from __future__ import annotations

import json
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from unittest.mock import Mock

import pytest

from peer.agents.runner.context import RunningTurn
from peer.agents.turns import launcher, lifecycle
from peer.extensions.engines.base.driver import encode_event
from peer.extensions.engines.base.engine import EngineEvent
from peer.extensions.engines.sandbox.launch import Launch
from peer.extensions.engines.sandbox.probe import SandboxProblem
from peer.extensions.engines.turns import engine, engine_run
from peer.extensions.engines.turns.engine_options import approve_mcp_servers, check_engines
from peer.extensions.engines.turns.instructions import Instructions
from peer.extensions.engines.turns.protection import protect_directory
from peer.kernel.base.config.settings import build_settings
from peer.kernel.storage.turns import TurnRecord
from soma_protocol import HOUR_MS
from soma_protocol.errors import UsageError
from tests.agents.conftest import make_team
from tests.support.turns import OWNER, Team

__all__ = ["make_team"]

ANSWER = EngineEvent(ended=True, answer="42", tokens=10, micro_usd=300)
OUTAGE = EngineEvent(ended=True, error="no route", error_kind="outage")


class Rig:
    """An agent with the engines `first` and `second`, each of which prints its list of events."""

    def __init__(self, team: Team) -> None:
        self.team = team
        self.directory = team.network.base / "clerk"
        self.events: dict[str, list[EngineEvent]] = {"first": [ANSWER], "second": [ANSWER]}
        self.started: list[str] = []
        urls = {f"providers.{name}.url": "http://127.0.0.1:1" for name in self.events}
        team[OWNER].settings = build_settings(urls)
        self.configure()

    def configure(self, **options: object) -> None:
        defaults = {"function": "", "engines": ("first", "second:big"), "is_unconfined": True}
        self.team.configure("clerk", **(defaults | options))

    def start_process(self, peer: object, launch: Launch, *_: object) -> Mock:
        self.started.append(json.loads(launch.command[-1])["provider"]["name"])
        return Mock(read_lines=self._print_events, stop=lambda: 0)

    def _print_events(self, idle_s: float) -> Iterator[str]:
        for event in self.events[self.started[-1]]:
            self.team.clock.advance(0 if event.ended else 10_000)
            yield encode_event(event)

    def ask(self) -> TurnRecord:
        agent = self.team["clerk"]
        self.team.api().send("clerk", "How many?", kind="question")
        self.team.clock.advance(20_000)
        self.team.network.tick("clerk")
        turn = lifecycle.begin_turn(agent)
        assert turn is not None
        launcher._write_briefing(agent, turn, launcher.get_turn_folder(agent.folder or "", turn.id))
        result = engine.run_engines(RunningTurn(agent, self.team[OWNER], turn.id))
        self.retry_at_ms = result.retry_at_ms
        lifecycle.end_turn(agent, turn.id, result)
        return self.team.list_turns("clerk")[-1]


@pytest.fixture
def rig(make_team: Callable[..., Team], monkeypatch: pytest.MonkeyPatch) -> Rig:
    rig = Rig(make_team(clerk=lambda turn: None))
    monkeypatch.setattr(engine_run, "start_process", rig.start_process)
    monkeypatch.setattr(RunningTurn, "check_interrupt", lambda turn: None)
    monkeypatch.setattr(launcher, "start_turn", lambda peer: None)
    return rig


@pytest.mark.costly
@pytest.mark.parametrize("kind", ["login", "usage_limit", "outage"])
def test_next_engine_takes_over_and_the_first_is_then_skipped(rig: Rig, kind: str) -> None:
    """CONFINE-4."""
    failure = EngineEvent(ended=True, error="no", error_kind=kind, tokens=5, micro_usd=100)  # type: ignore[arg-type]
    rig.events["first"] = [failure]
    turn = rig.ask()
    assert (turn.outcome, turn.engine, turn.tokens, turn.micro_usd) == (
        "done",
        "second big",
        15,
        400,
    )
    assert rig.ask().outcome == "done"
    assert rig.started == ["first", "second", "second"]


@pytest.mark.costly
def test_ordinary_failure_uses_a_retry_and_no_fallback(rig: Rig) -> None:
    rig.events["first"] = [EngineEvent(ended=True, error="the model refused")]
    turn = rig.ask()
    assert (turn.outcome, turn.is_postponed, rig.started) == ("failed", False, ["first"])


@pytest.mark.costly
def test_agent_without_a_working_engine_waits_and_tries_again_despite_the_cooldowns(
    rig: Rig,
) -> None:
    """CONFINE-4."""
    rig.events = {"first": [OUTAGE], "second": [OUTAGE]}
    turn = rig.ask()
    assert (turn.is_postponed, turn.micro_usd, rig.retry_at_ms) == (True, 0, 0)
    rig.events["second"] = [ANSWER]
    assert rig.ask().outcome == "done"


def test_agent_waits_for_the_earliest_end_of_a_usage_limit(rig: Rig) -> None:
    reset_ms = rig.team.clock.wall_ms() + HOUR_MS
    for name, at_ms in (("first", reset_ms + HOUR_MS), ("second", reset_ms)):
        limit = EngineEvent(ended=True, error="no", error_kind="usage_limit", reset_at_ms=at_ms)
        rig.events[name] = [limit]
    assert rig.ask().is_postponed
    assert rig.retry_at_ms == reset_ms


def test_engine_that_keeps_retrying_is_given_up(rig: Rig) -> None:
    rig.events["first"] = [*[EngineEvent(error="no route", error_kind="outage")] * 3, ANSWER]
    assert rig.ask().engine == "second big"


@pytest.mark.parametrize(
    ("usage", "is_stopped"),
    [
        (EngineEvent(micro_usd=5_000_000), True),
        (EngineEvent(tokens=2_000_000), True),
        (EngineEvent(tokens=2_000_000, is_free=True), False),
    ],
)
def test_reported_or_estimated_cost_stops_a_turn_and_uses_a_retry(
    rig: Rig, usage: EngineEvent, is_stopped: bool
) -> None:
    rig.events["first"] = [usage, EngineEvent(text="More."), EngineEvent(ended=True, answer="42")]
    turn = rig.ask()
    assert (turn.outcome == "failed", turn.micro_usd > 0) == (is_stopped, is_stopped)
    assert (turn.is_postponed, rig.started) == (False, ["first"])


def test_answer_that_follows_its_excessive_cost_is_kept(rig: Rig) -> None:
    rig.events["first"] = [EngineEvent(micro_usd=9_000_000), EngineEvent(ended=True, answer="42")]
    assert rig.ask().outcome == "done"


def test_no_engine_starts_without_a_sandbox(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    """CONFINE-3."""
    monkeypatch.setattr(engine, "find_sandbox_problem", lambda _: SandboxProblem("none", "add one"))
    rig.configure(is_unconfined=False)
    assert (rig.ask().is_postponed, rig.started) == (True, [])


@pytest.mark.costly
def test_changed_mcp_server_is_not_started_and_only_the_owner_is_told(rig: Rig) -> None:
    path = rig.directory / ".mcp.json"
    path.write_text(json.dumps({"mcpServers": {"docs": {"command": "old"}}}))
    rig.configure(mcp_servers=approve_mcp_servers(str(rig.directory), ["docs"]))
    path.write_text(json.dumps({"mcpServers": {"docs": {"command": "new"}}}))
    assert "peer agent add clerk --mcp docs" in rig.ask().summary
    rig.team.network.tick("clerk")
    rig.team.network.tick(OWNER)
    assert rig.team.read_inbox() == [("answer", "42")]
    with pytest.raises(UsageError):
        approve_mcp_servers(str(rig.directory), ["other"])


@pytest.mark.parametrize("entry", ["unknown", "api", "first:", "first:two words"])
def test_unusable_engine_is_refused(rig: Rig, entry: str) -> None:
    check_engines(rig.team[OWNER], ["first", "second:big"])
    with pytest.raises(UsageError):
        check_engines(rig.team[OWNER], [entry])


@pytest.mark.posix
def test_prompt_has_no_file_that_the_engine_could_choose(tmp_path: Path) -> None:
    """CONFINE-1."""
    directory = tmp_path / "clerk"
    directory.mkdir()
    for path in (tmp_path / "key.md", directory / "kay"):
        path.write_text("UNWANTED")
    for name in ("NOTES.md", "link.md"):
        (directory / name).symlink_to(tmp_path / "key.md")
    (directory / "AGENTS.md").write_text("Ask @kay. See @NOTES.md @link.md @../key.md @AGENTS.md")
    instructions = Instructions(str(directory))
    prompt = "\n".join(instructions.format_sections())
    assert (prompt.count("Ask"), prompt.count("UNWANTED"), len(instructions.omissions)) == (1, 0, 2)


@pytest.mark.posix
def test_placeholder_is_removed_unless_the_user_has_filled_it(tmp_path: Path) -> None:
    """CONFINE-1."""
    directory = tmp_path / "clerk"
    directory.mkdir()
    (directory / "SOUL.md").touch()
    (directory / "loop.md").symlink_to("loop.md")
    with protect_directory(str(tmp_path), str(directory), ["SOUL.md", "loop.md", "a/b/c.md"]):
        assert (directory / "a/b/c.md").exists()
        (directory / "HEARTBEAT.md").write_text("Check the prices.")
    assert {path.name for path in directory.iterdir()} == {"SOUL.md", "loop.md", "HEARTBEAT.md"}


@pytest.mark.posix
def test_deep_tree_that_an_engine_leaves_does_not_stop_the_restoration(tmp_path: Path) -> None:
    """CONFINE-2."""
    directory = tmp_path / "clerk"
    directory.mkdir()
    paths = [f"{directory}/.deep{'/a' * depth}" for depth in range(300)]
    limit = sys.getrecursionlimit()
    try:
        with protect_directory(str(tmp_path), str(directory), []):
            for path in paths:
                Path(path).mkdir()
            sys.setrecursionlimit(len(paths))  # A tree beyond the usual limit is hard to delete.
    finally:
        sys.setrecursionlimit(limit)
    assert not (directory / "HEARTBEAT.md").exists()
