"""The choice of an engine, its cost and its prompt, with scripted events in place of a process."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from peer.agents.connections.secrets import save_secret
from peer.agents.definition.engine_logins import LOGIN_PREFIX
from peer.agents.definition.engine_options import check_engines
from peer.agents.runner import lifecycle
from peer.agents.runner.engine import run as engine
from peer.agents.runner.engine import turn_run
from peer.agents.runner.protection import protect_directory
from peer.agents.status import list_agent_turns
from peer.agents.turns.limits import build_agent_status, compute_remaining_budget, find_obstacle
from peer.agents.watch import AgentWatch
from peer.agents.workspace.reader import Workspace
from peer.engines.interface.driver import encode_event
from peer.engines.interface.engine import STUCK_NOTE, EngineEvent
from peer.engines.interface.transcript import TranscriptEntry
from peer.engines.sandbox.probe import SandboxProblem
from peer.interfaces.views.action_items import list_action_items
from soma_protocol import HOUR_MS
from soma_protocol.errors import UsageError
from tests.support import homes
from tests.support.agents.scripted_engines import (
    ANSWER,
    CHAT,
    ECHO,
    FAILURE,
    OUTAGE,
    REFUND,
    SILENCE,
    Rig,
    rig,
)
from tests.support.turns import OWNER

__all__ = ["rig"]


@pytest.mark.costly
def test_failover_raises_a_warning_until_the_first_engine_works_again(rig: Rig) -> None:
    """ASSIGN-9."""

    def list_warnings() -> list[str]:
        rig.team.network.tick("clerk")
        rig.team.network.tick(OWNER)
        items = list_action_items(rig.team[OWNER], offline=True)
        return [item.text.partition(": ")[2] for item in items if "degraded" in item.text]

    rig.events["first"] = [OUTAGE]
    rig.ask()
    assert list_warnings() == ["clerk is degraded: it has had to use a fallback engine"]
    rig.events["first"] = [ANSWER]
    rig.team.clock.advance(HOUR_MS)
    rig.ask()
    assert list_warnings() == []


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


def test_engine_that_keeps_retrying_is_given_up(rig: Rig) -> None:
    rig.events["first"] = [*[EngineEvent(error="no route", error_kind="outage")] * 3, ANSWER]
    assert rig.ask().engine == "second big"


@pytest.mark.parametrize(
    ("usage", "is_stopped"),
    [
        (EngineEvent(micro_usd=5_000_000), True),
        (EngineEvent(tokens=2_000_000), True),
        (EngineEvent(micro_usd=1, unpriced_tokens=2_000_000), True),
        (EngineEvent(tokens=2_000_000, is_free=True), False),
    ],
)
def test_reported_cost_or_unpriced_usage_stops_a_turn_and_uses_a_retry(
    rig: Rig, usage: EngineEvent, is_stopped: bool
) -> None:
    """COST-2."""
    rig.events["first"] = [usage, EngineEvent(text="More."), EngineEvent(ended=True, answer="42")]
    turn = rig.ask()
    assert (turn.outcome == "failed", turn.micro_usd) == (is_stopped, usage.micro_usd)
    assert bool(find_obstacle(rig.team["clerk"])) == is_stopped
    assert (turn.is_postponed, rig.started) == (False, ["first"])


def test_cost_without_a_price_is_unknown_in_the_log_and_the_status(rig: Rig) -> None:
    """COST-1, FORMAT-246."""
    rig.events["first"] = [EngineEvent(tokens=100_000, ended=True, answer="42")]
    rig.ask()
    [turn] = list_agent_turns(rig.team["clerk"], 1)
    status = build_agent_status(rig.team["clerk"])
    assert (turn.cost, status.last_turn_cost) == (None, None)
    assert (status.daily_cost, status.has_unknown_cost) == (0, True)
    assert compute_remaining_budget(rig.team["clerk"]) == 4_500_000


def test_turn_without_a_price_or_tokens_uses_the_budget_by_its_time(rig: Rig) -> None:
    """COST-2: Each event takes ten seconds, so these take a tenth of a dollar's 20 minutes."""
    rig.events["first"] = [*[EngineEvent(text="More.")] * 12, EngineEvent(ended=True, answer="42")]
    rig.ask()
    assert compute_remaining_budget(rig.team["clerk"]) == 4_900_000


def test_answer_that_follows_its_excessive_cost_is_kept(rig: Rig) -> None:
    rig.events["first"] = [EngineEvent(micro_usd=9_000_000), EngineEvent(ended=True, answer="42")]
    assert rig.ask().outcome == "done"


def test_each_repeat_resumes_the_conversation_and_pays_only_for_its_own_part(rig: Rig) -> None:
    """RESUME-1, RESUME-3."""
    conversations = Path(rig.team["clerk"].folder or "", "conversations")
    rig.events["first"] = [EngineEvent(session="s", tokens=4, micro_usd=100), FAILURE]
    turns = [rig.ask()]
    rig.events["first"] = [FAILURE]  # It fails before it names its session.
    turns.append(rig.take_turn())
    assert list(conversations.iterdir())
    rig.events["first"] = [ANSWER]
    turns.append(rig.take_turn())
    assert not list(conversations.iterdir())
    turns.append(rig.ask())
    assert [job["resumed"] and job["session"] for job in rig.jobs] == [False, "s", "s", False]
    assert [turn.tokens for turn in turns] == [4, 0, 6, 10]
    assert [turn.micro_usd for turn in turns] == [100, 0, 200, 300]
    assert "How many?" in rig.inputs[2][0]


def test_each_fallback_engine_resumes_its_own_conversation(rig: Rig) -> None:
    """RESUME-1."""
    rig.events = {name: [EngineEvent(session=name), OUTAGE] for name in rig.events}
    rig.ask()
    rig.take_turn()
    assert [job["resumed"] and job["session"] for job in rig.jobs] == [False, False, *rig.events]


def test_conversation_is_not_resumed_for_a_part_of_its_batch(rig: Rig) -> None:
    """RESUME-1."""
    rig.events["first"] = [EngineEvent(session="s"), FAILURE]
    for text in ("One.", "Two."):
        rig.team.api().send("clerk", text)
    for _ in range(3):
        rig.take_turn()
    assert [job["resumed"] for job in rig.jobs] == [False, True, False]


def test_conversation_is_not_resumed_after_its_instructions_have_changed(rig: Rig) -> None:
    rig.events["first"] = [EngineEvent(session="s"), FAILURE]
    rig.ask()
    (rig.directory / "AGENTS.md").write_text("Never refund.")
    rig.take_turn()
    assert [job["resumed"] for job in rig.jobs] == [False, False]


def test_journal_has_each_foreign_tool_call_once_without_secrets(rig: Rig) -> None:
    """RESUME-2."""
    token = "ghp_" + "a1B2c3D4e5F6" * 3
    steps = [
        TranscriptEntry("call", f"pay {token}", "1", "shell"),
        TranscriptEntry("call", f"pay {token}", "1", "shell"),
        TranscriptEntry("call", "hello", "2", "send_message"),
        TranscriptEntry("call", "refund 1042", "3", "write_file"),
        TranscriptEntry("result", "Sent.", "2"),
        TranscriptEntry("result", f"{token} {'paid ' * 20_000}", "1"),
    ]
    rig.events["first"] = [*(EngineEvent(transcript=(step,)) for step in steps), OUTAGE]
    rig.ask()
    payment, refund = homes.list_tool_calls(rig.team["clerk"])
    assert token not in repr(payment)
    assert 1_000 < len(payment[1] or "") < 2_100
    assert refund == ("write_file refund 1042", None)
    assert "refund 1042" in rig.inputs[1][0]


@pytest.mark.parametrize("is_in_call", [False, True])
def test_silent_engine_is_nudged_once_and_then_stopped_unless_a_tool_runs(
    rig: Rig, is_in_call: bool
) -> None:
    """RESUME-4."""
    start = [EngineEvent(is_free=True), *[REFUND] * is_in_call]
    rig.events["first"] = [*start, *[SILENCE] * 4, ANSWER]
    assert rig.ask().outcome == ("done" if is_in_call else "failed")
    assert rig.inputs[0][1:] == ([] if is_in_call else [STUCK_NOTE])


def test_response_to_a_needless_nudge_does_not_replace_the_answer(rig: Rig) -> None:
    rig.events["first"] = [SILENCE, ANSWER, EngineEvent(ended=True, answer="I am not stuck.")]
    assert rig.ask().summary == "42"
    assert rig.inputs[0][1:] == [STUCK_NOTE]


def test_compacted_engine_gets_its_request_and_its_calls_again(rig: Rig) -> None:
    """RESUME-4."""
    rig.events["first"] = [REFUND, EngineEvent(compacted=True), ANSWER]
    rig.ask()
    assert all(text in rig.inputs[0][1] for text in ("How many?", "refund 1042"))


def test_system_prompt_has_the_instructions_and_nothing_that_changes(rig: Rig) -> None:
    """RESUME-5."""
    rig.events["first"] = [FAILURE]
    (rig.directory / "AGENTS.md").write_text("Ask @kay for $money.")
    prompts = []
    for notes in ("ALPHA", "BRAVO"):
        (rig.directory / "NOTES.md").write_text(f"{notes} @kay $money")
        rig.ask()
        prompts.append(Path(rig.jobs[-1]["instructions"]).read_text())
        assert f"{notes} @kay $money" in rig.inputs[-1][0]
    assert prompts[0] == prompts[1]
    assert "Ask @kay for $money." in prompts[0]
    assert "Ask @kay" not in rig.inputs[0][0]


def test_adopted_workspace_reaches_the_model_with_its_notes_as_data(rig: Rig) -> None:
    """CONFINE-5."""
    notes = ["USER.md", "TOOLS.md", "MEMORY.md", "memories/USER.md", "memory/2026-03-02.md"]
    orders = ["SOUL.md", "skills/office/money/ledger/SKILL.md"]
    for name in (*notes, *orders, "memory/suppliers.md"):
        (rig.directory / name).parent.mkdir(parents=True, exist_ok=True)
        (rig.directory / name).write_text(f"Text of {name}")
    rig.events["first"] = [FAILURE]
    rig.ask()
    system, request = Path(rig.jobs[0]["instructions"]).read_text(), rig.inputs[0][0]
    assert [name for name in (*notes, *orders) if f"Text of {name}" in system] == orders
    assert [name for name in (*notes, *orders) if f"| Text of {name}" in request] == notes
    assert "| memory/suppliers.md" in request


def test_no_engine_starts_without_a_sandbox(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    """CONFINE-3."""
    monkeypatch.setattr(engine, "find_sandbox_problem", lambda _: SandboxProblem("none", "add one"))
    rig.configure(is_unconfined=False)
    assert (rig.ask().is_postponed, rig.started) == (True, [])


@pytest.mark.parametrize("uses_shell", [False, True])
def test_built_in_engine_needs_a_sandbox_that_has_worked_only_for_a_tool(
    rig: Rig, monkeypatch: pytest.MonkeyPatch, uses_shell: bool
) -> None:
    """CONFINE-3."""
    probe = Mock(return_value=SandboxProblem("broken", "repair it"))
    monkeypatch.setattr(engine, "find_sandbox_problem", probe)
    monkeypatch.setattr(engine, "has_passed_probe", lambda host: True)
    rig.configure(is_unconfined=False, engines=("first",))
    rig.events["first"] = [*[EngineEvent(needs_sandbox=True)] * uses_shell, ANSWER]
    assert rig.ask().is_postponed == probe.called == uses_shell
    assert rig.jobs[0]["tools"] is None
    assert len(rig.inputs[0]) == 1  # It has only the prompt, and no command for its tools.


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
    workspace = Workspace(str(directory))
    prompt = "\n".join([*workspace.format_instructions(), *workspace.format_notes()])
    assert (prompt.count("Ask"), prompt.count("UNWANTED"), len(workspace.omissions)) == (1, 0, 3)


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


@pytest.mark.parametrize(
    ("events", "answer", "is_left_over"),
    [
        ([CHAT, ECHO, ANSWER], "42", False),
        ([CHAT, ANSWER], "42", True),
        ([ANSWER, CHAT], "42", True),
        ([CHAT, ANSWER, ECHO, EngineEvent(ended=True, answer="43")], "42\n\n43", False),
        ([CHAT, ANSWER, ECHO, EngineEvent(ended=True, answer="NO_REPLY")], "42", False),
    ],
)
def test_chat_message_is_handled_once_whenever_the_engine_ends(
    rig: Rig, events: list[EngineEvent], answer: str, is_left_over: bool
) -> None:
    """CAUSE-30, CAUSE-31."""
    rig.events["first"] = events
    assert rig.ask().summary == answer
    assert lifecycle.may_begin_turn(rig.team["clerk"]) == is_left_over


@pytest.mark.parametrize("events", [[CHAT, FAILURE], [CHAT, ECHO, FAILURE], [CHAT, ANSWER, ECHO]])
def test_repeat_has_the_chat_message_in_its_first_prompt(
    rig: Rig, events: list[EngineEvent]
) -> None:
    """CAUSE-31."""
    rig.events["first"] = events
    assert rig.ask().outcome == "failed"
    rig.events["first"] = [ANSWER]
    assert rig.take_turn().outcome == "done"
    [prompt] = rig.inputs[-1]
    assert (prompt.count("> How many?"), prompt.count(f"> {CHAT.text}")) == (1, 1)
    assert not lifecycle.may_begin_turn(rig.team["clerk"])


def test_fallback_engine_gets_the_chat_message_that_the_first_has_read(rig: Rig) -> None:
    rig.events["first"] = [CHAT, ECHO, OUTAGE]
    assert rig.ask().outcome == "done"
    assert "".join(rig.inputs[1]).count(CHAT.text) == 1


def test_steps_have_interim_text_and_each_tool_call_once_but_not_the_answer(rig: Rig) -> None:
    rig.events["first"] = [
        EngineEvent(text="Wait."),
        REFUND,
        REFUND,
        EngineEvent(text="42"),
        ANSWER,
    ]
    rig.team.api().send("clerk", "How many?", kind="question")
    rig.team.clock.advance(30_000)
    with AgentWatch(rig.team[OWNER], "clerk") as watch:
        rig.team.clock.wall -= 30_000  # The lease must outlast the scripted turn.
        rig.take_turn()
        assert watch.poll().steps == ((1, "text", "Wait."), (1, "tool", "shell refund 1042"))


def test_program_that_ends_without_a_text_answers_with_its_last_message(rig: Rig) -> None:
    report = EngineEvent(transcript=(TranscriptEntry("message", "Sales: 47."),))
    rig.events["first"] = [report, REFUND, EngineEvent(ended=True)]
    assert rig.ask().summary == "Sales: 47."


def flag_text(rig: Rig, monkeypatch: pytest.MonkeyPatch, *events: EngineEvent) -> None:
    """Flag each prompt that has the word `crooks`, and the end of the first one with `events`."""
    flagged = EngineEvent(ended=True, error="no", error_kind="flagged")
    scripts = [[*events, flagged]] if events else []

    def print_events(idle_s: float) -> Iterator[str]:
        prompt = Path(rig.jobs[-1]["instructions"]).read_text() + rig.inputs[-1][0]
        ending = flagged if "crooks" in prompt else ANSWER
        yield from map(encode_event, scripts.pop() if scripts else [ending])

    monkeypatch.setattr(rig, "_print_events", print_events)


@pytest.mark.costly
def test_agent_works_without_flagged_notes_and_names_them_once(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    """CAUSE-150."""
    flag_text(rig, monkeypatch)
    (rig.directory / "NOTES.md").write_text("A customer calls us crooks.")
    turns = [rig.ask(), rig.take_turn(), rig.ask(), rig.take_turn(), rig.take_turn()]
    assert [turn.outcome for turn in turns] == ["failed", "done", "failed", "failed", "done"]
    assert rig.jobs[-1]["known_files"] == {}  # So it cannot replace them unread.
    rig.team.network.tick("clerk")
    rig.team.network.tick(OWNER)
    assert sum("NOTES.md" in text for _, text in rig.team.read_inbox()) == 1
    (rig.directory / "NOTES.md").write_text("We sell tea.")
    assert (rig.ask().outcome, "We sell tea." in rig.inputs[-1][0]) == ("done", True)


@pytest.mark.costly
def test_flagged_instructions_are_named(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    """CAUSE-150."""
    flag_text(rig, monkeypatch)
    (rig.directory / "AGENTS.md").write_text("Never call a customer one of the crooks.")
    turn = rig.ask()
    assert (turn.is_rejected, "AGENTS.md" in turn.error) == (True, True)


@pytest.mark.costly
def test_flagged_result_of_a_tool_is_not_recalled(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    """CAUSE-150."""
    result = EngineEvent(calls=-1, transcript=(TranscriptEntry("result", "You crooks.", "1"),))
    flag_text(rig, monkeypatch, REFUND, result)
    assert rig.ask().is_rejected
    assert rig.ask("Did you refund 1042?").outcome == "done"
    assert "refund 1042 Result" in rig.inputs[-1][0]


@pytest.mark.parametrize(
    ("text", "is_answer"),
    [
        ("> {tool search_files}", False),
        ("# Why you were woken\n> What is the price?", False),
        ('> <tool_call>{"name": "reply", "arguments": {}}', False),
        ("> What is the price?\n\n30", True),
        ("(Call the glazier)", True),
    ],
)
def test_program_that_copies_or_imitates_is_replaced(rig: Rig, text: str, is_answer: bool) -> None:
    """BRIEF-5."""
    rig.events = {"first": [EngineEvent(ended=True, answer=text)], "second": [ANSWER]}
    assert rig.ask("What is the price?").outcome == "done"
    assert rig.started == ["first", "second"][: 2 - is_answer]


@pytest.mark.parametrize(
    ("rest", "is_kept"),
    [
        ("# Why you were woken\n\nQuestion 1e3a5f9b from your owner:\n> And a pot?", False),
        ("# Your task\n\n# Why you were woken\n> And a pot?", False),
        ("# Your task\nOrder one today.", True),
        ("```\n# Why you were woken\n```", True),
    ],
)
def test_invented_briefing_after_an_answer_is_removed(rig: Rig, rest: str, is_kept: bool) -> None:
    """BRIEF-5."""
    text = f"It costs 30 euros.\n\n{rest}"
    rig.events = {"first": [EngineEvent(ended=True, answer=text)]}
    assert rig.ask("What is the price?").summary == (text if is_kept else "It costs 30 euros.")


@pytest.mark.parametrize("kind", ["login", "outage", ""])
def test_stored_login_that_an_engine_prints_is_written_nowhere(rig: Rig, kind: Any) -> None:
    login = "Zq7wLk29xTr4Bn8s"
    save_secret(rig.team["clerk"], f"{LOGIN_PREFIX}FIRST_KEY", login)
    cut = TranscriptEntry("result", "x" * (turn_run._MAX_RESULT_CHARS - 15) + login, "1", "shell")
    events = [
        EngineEvent(text=f"It is {login}.", transcript=(cut,)),
        EngineEvent(ended=True, error=f"bad key {login}", error_kind=kind),
    ]
    rig.events = {"first": events, "second": events}
    assert "bad key [secret]" in rig.ask().error
    files = [path for path in rig.team.network.base.rglob("*") if path.is_file()]
    holders = [path.name for path in files if login[:10].encode() in path.read_bytes()]
    assert [name.startswith("key-secret") for name in holders] == [True]
