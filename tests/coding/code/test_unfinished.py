"""The end of a turn finishes a repository task only with a change or with `finish`."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from peer.coding.code.attempts.unfinished import (
    build_question,
    ends_in_question,
    find_shortfall,
)
from peer.coding.code.workspace.worktree import WorkspaceState, load_state
from peer.coding.tasks.lifecycle.evidence import derive_evidence
from peer.coding.tasks.lifecycle.outcome import AttemptOutcome
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.storage.rows import ResultMetadata, TaskAttempt
from peer.coding.tasks.views.questions import list_task_questions
from peer.coding.tasks.worker import methods
from peer.coding.tasks.worker.attempt import Attempt
from peer.coding.tasks.worker.loop import recover_orphaned_tasks
from peer.coding.tasks.worker.methods import make_task_runner
from peer.engines.interface.command import CommandEngine
from peer.engines.interface.engine import EngineEvent
from peer.engines.interface.transcript import TranscriptEntry
from peer.engines.interface.turn_progress import TurnProgress
from peer.engines.programs.claude.engine import ClaudeEngine
from peer.engines.wire import MAX_QUESTION_CHARS
from peer.home.clock import SystemClock
from soma_protocol.errors import UsageError
from tests.support.agents.stub_engines import open_stub_worker, print_events
from tests.support.polling import wait_until
from tests.support.repositories import FINISH, repo
from tests.support.tasks.cli import claim_next_task
from tests.support.tasks.git_repositories import RepositoryPeer, run_attempt, shop
from tests.support.tasks.submit import add_task
from tests.support.tasks.transfers import RemoteSquad, squad

__all__ = ["repo", "shop", "squad"]

EDIT = "echo right >price.txt"
COMMIT = f"{EDIT}; git commit -qam fix"
SIDE_BRANCH = f"git checkout -qb side; {COMMIT}; git checkout -q -"


def script_turns(first: str, later: str) -> str:
    """Return an agent that runs one script in its first turn, and another in all later turns."""
    return f"if [ -e turn.log ]; then {later}; else touch turn.log; {first}; fi"


@pytest.mark.parametrize(
    ("message", "is_question"),
    [
        ("Before or after tax?", True),
        ("I began.\n\n**Should it round up?** Either works.", True),
        ("Which one?\n\n1. Before tax\n\n2. After tax\n\nLet me know.", True),
        ("Please confirm the rate.", True),
        ("Should I use `Decimal`?", True),
        ("Why did it fail? A typo.\n\nI fixed it.", False),
        ("It now uses `a ? b : c` and /items?page=2.", False),
        ('The prompt now reads "Continue?"', False),
        ("Fixed. Let me know if you need more.", False),
        (" M price.txt\n?? new.txt", False),
    ],
)
def test_only_a_closing_question_in_prose_counts(message: str, is_question: bool) -> None:
    assert ends_in_question(message) == is_question


@pytest.mark.parametrize(
    ("ending", "history", "changed_in_attempt", "expected"),
    [
        ("message", [], 1, None),
        ("cut_off", [], 1, "cut_off"),
        ("message", ["declined"], 1, None),
        ("message", ["question"], 1, "no_change"),
        ("message", ["conflict"], 1, "no_change"),
        ("finish", ["conflict"], 1, None),
        ("finish", ["rejected", "declined"], 1, "no_change"),
        ("finish", ["rejected", "declined"], 2, None),
        ("finish", ["rejected", "question"], 1, None),
    ],
)
def test_work_from_before_a_return_is_no_new_change(
    ending: Any, history: list[Any], changed_in_attempt: int, expected: str | None
) -> None:
    outcome = AttemptOutcome(result="Done.", ending=ending, metadata=ResultMetadata(changed=("a",)))
    state = WorkspaceState(mirror="", changed_in_attempt=changed_in_attempt)
    attempts = [TaskAttempt(number, "", name) for number, name in enumerate(history, 1)]
    assert find_shortfall(outcome, state, attempts) == expected


@pytest.mark.parametrize(
    "message", ["Fixed. Anything else?", "The API is ported. Want me to port the client too?"]
)
def test_a_question_goes_to_the_submitter_whatever_its_words(message: str) -> None:
    outcome = AttemptOutcome(
        result=message, ending="message", metadata=ResultMetadata(changed=("a",))
    )
    state = WorkspaceState(mirror="")
    assert find_shortfall(outcome, state, []) == "question"
    assert find_shortfall(outcome, state, [], reminded_of="question") == "question"


def test_a_long_message_keeps_its_closing_question() -> None:
    turn = AttemptOutcome(result="word " * 5_000 + "Which one?")
    question = build_question("no_change", "", [turn]).question
    assert len(question) <= MAX_QUESTION_CHARS
    assert question.endswith("Which one?")


@pytest.mark.parametrize(
    ("output", "is_submitted"),
    [
        ('{"result": "ok"}', True),
        ('working\n{"result": "ok"}', True),
        ("ok", False),
        ('{"response": "ok"}', False),
        ('{"type": "result", "result": "ok"}', False),
    ],
)
def test_only_a_bare_result_object_finishes_a_command(output: str, is_submitted: bool) -> None:
    engine = CommandEngine("agent")
    for line in output.splitlines():
        engine.parse_line(line)
    event = engine.handle_exit(0)
    assert (event.answer, event.is_submitted) == ("ok", is_submitted)


@pytest.mark.parametrize("reason", ["max_tokens", "refusal", "end_turn"])
def test_an_early_stop_is_noticed_in_a_successful_result(reason: str) -> None:
    line = json.dumps({"type": "result", "result": "Half", "stop_reason": reason})
    assert ClaudeEngine().parse_line(line).is_cut_off == (reason != "end_turn")


def test_a_call_after_finish_outdates_the_result_until_the_next_finish() -> None:
    progress = TurnProgress(SystemClock(), accepts_notes=False)
    flags = []
    for tool in ("Edit", "mcp__peer__finish", "Edit", "mcp__peer__finish"):
        progress.add_event(EngineEvent(transcript=(TranscriptEntry("call", "", "", tool),)))
        flags.append(progress.has_call_after_finish)
    assert flags == [False, False, True, False]


@pytest.mark.integration
def test_an_agent_that_stops_short_is_reminded_once_and_then_asks(shop: RepositoryPeer) -> None:
    """TURN-1."""
    submitted = shop.add_task()
    dependant = shop.add_task("next", submitted)
    shop.run_merge_queues()
    cases = [
        ("echo Tax?", "no_change"),
        (
            f"{EDIT}; git checkout -q .; echo 1 | tee a.log .bashrc ../outside; echo Tax",
            "no_change",
        ),
        (script_turns(f"{EDIT}; echo Tax?", "echo Waiting."), "question"),
        (script_turns("echo Tax?", "exit 1"), "cut_off"),
        (EDIT + """; echo '{"result": "Tax", "finish_reason": "length"}'""", "cut_off"),
        (script_turns(f"{SIDE_BRANCH}; touch other; echo Tax", FINISH), "stray_work"),
    ]
    for script, shortfall in shop.try_each(cases):
        shop.run_until_idle(script)
        task = shop.reload(submitted)
        assert (task.state, task.result_metadata.unfinished) == ("needs_input", shortfall)
        assert "Tax" in (task.question or "")
        assert len(shop.list_prompts()) == 2
        assert shop.reload(dependant).state == "waiting"
        (item,) = list_task_questions(shop.peer)
        heading = (task.question or "").splitlines()[0]
        assert "Tax" in item.text
        assert (heading in item.text) == (shortfall in ("cut_off", "stray_work"))
        with pytest.raises(UsageError, match=f"peer task answer {task.id[:8]}"):
            shop.command(task, "reject", "add a test")


@pytest.mark.integration
def test_an_exhausted_budget_skips_the_reminder_but_keeps_the_question(
    tmp_path: Path, repo: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    reply = print_events({"type": "result", "result": "Tax?", "total_cost_usd": 2})
    with open_stub_worker(tmp_path, monkeypatch) as worker:
        worker.install("claude", f"read -r prompt; echo turn >>$BASE/turns; {reply}")
        options = TaskOptions(engine="claude", repo=str(repo), budget=1_000_000)
        task = worker.continue_task(add_task(worker.peer, "fix", method="agent", options=options))
    assert task.is_stopped_short
    assert "Tax?" in (task.question or "")
    assert (tmp_path / "turns").read_text() == "turn\n"


@pytest.mark.integration
def test_finish_with_only_the_changes_of_setup_is_no_change(shop: RepositoryPeer) -> None:
    shop.commit_files({".peer.toml": 'setup = "echo lock >>price.txt"\n'})
    task = shop.add_task()
    shop.run_until_idle(script_turns("echo Nothing to do.", FINISH))
    assert derive_evidence(shop.reload(task)) == "no_change"
    assert len(shop.list_prompts()) == 2


@pytest.mark.integration
def test_accepted_unfinished_work_is_checked_and_lands(shop: RepositoryPeer) -> None:
    """TURN-3."""
    task = shop.add_task(check="sh test.sh")
    shop.run_until_idle(f"{EDIT}; echo Is that right?")
    shop.cli("task", "accept", task.id, "--as", "core")
    wait_until(lambda: shop.reload(task).is_finished)
    assert derive_evidence(shop.reload(task)) == "checked"
    assert shop.list_outcomes(task) == ["landed"]


@pytest.mark.integration
def test_unfinished_remote_work_can_be_accepted_and_then_rejected(squad: RemoteSquad) -> None:
    task = squad.submit(script_turns(f"{EDIT}; echo Tax?", "echo Waiting."))
    squad.run_night(task, state="needs_input")
    squad.shop.command(task, "accept")
    squad.run_night(task)
    assert squad.shop.reload(task).result_metadata.changed == ("price.txt",)
    squad.shop.script.write_text(FINISH)
    squad.shop.command(task, "reject", "add a test")
    squad.run_night(task, state="needs_input")
    assert squad.shop.reload(task).result_metadata.unfinished == "no_change"


@pytest.mark.integration
def test_a_submitted_question_cannot_be_accepted(shop: RepositoryPeer) -> None:
    task = shop.add_task()
    shop.run_until_idle("""echo '{"question": "Tax?"}'""")
    with pytest.raises(UsageError):
        shop.command(task, "accept")


@pytest.mark.integration
@pytest.mark.parametrize("review", [False, True])
def test_an_unchanged_result_is_not_done_after_a_rejection(
    shop: RepositoryPeer, review: bool
) -> None:
    task = shop.add_task(review=review)
    shop.run_until_idle(f"{EDIT}; {FINISH}")
    shop.command(task, "reject", "add a test")
    shop.run_until_idle(FINISH)
    assert shop.reload(task).is_stopped_short


@pytest.mark.integration
def test_edits_after_a_reminder_survive_the_death_of_the_worker(shop: RepositoryPeer) -> None:
    task = shop.add_task()

    def crash_after_reminder(attempt: Attempt) -> AttemptOutcome:
        if not attempt.remarks:
            return AttemptOutcome(result="Tax?", ending="message")
        Path(attempt.workdir, "price.txt").write_text("right\n")
        raise SystemExit

    with patch.object(methods, "run_agent", crash_after_reminder), pytest.raises(SystemExit):
        make_task_runner(0)(shop.peer, claim_next_task(shop.peer))
    recover_orphaned_tasks(shop.peer)
    shop.run_agents("echo Done.")
    shop.run_merge_queues()
    assert shop.read_branch_file(task, "price.txt") == "right"


@pytest.mark.integration
def test_a_side_branch_can_be_recovered_after_the_base_has_moved(shop: RepositoryPeer) -> None:
    task = shop.add_task()
    shop.run_until_idle(script_turns(f"{SIDE_BRANCH}; {FINISH}", FINISH))
    assert "branch side" in shop.list_prompts()[1]
    assert "branch side" in (shop.reload(task).question or "")
    shop.advance_branch({"new.txt": "new\n"})
    shop.command(task, "answer", "merge it")
    shop.run_until_idle(f"git merge -q side; {FINISH}")
    assert shop.read_branch_file(task, "price.txt") == "right"
    assert shop.read_branch_file(task, "new.txt") == "new"


DETACHED = f"git checkout -q --detach; {COMMIT}; git checkout -q peer"


@pytest.mark.integration
def test_work_is_stray_only_if_the_result_lacks_it(shop: RepositoryPeer) -> None:
    """TURN-1."""
    task = shop.add_task()
    cases = [
        (f"{SIDE_BRANCH}; git gc -q; echo other >price.txt", "branch side"),
        (f"{COMMIT}; git checkout -q HEAD~", "branch peer"),
        (DETACHED, "detached commit"),
        (f"{EDIT}; git stash -q; touch kept; git stash -qu; git stash apply -q", "the stash"),
        ("touch new; git stash -qu; git checkout -qb other", "the stash"),
        (r"printf '\0a' >image; git stash -qu; printf '\0b' >image", "the stash"),
        (f"git worktree add -q .claude/tree; cd .claude/tree; {EDIT}", "worktree tree"),
        ("git worktree add -q ../gone; rm -r ../gone", "worktree gone"),
        (f"git clone -q . copy.log; cd copy.log; {EDIT}", "clone copy.log"),
        (f"{EDIT}; git stash -q; git stash apply -q; echo more >>price.txt", ""),
        (f"{COMMIT}; git branch backup; echo better >price.txt", ""),
        (f"{COMMIT}; echo better >price.txt; git commit -qa --amend -m better", ""),
        (f"{SIDE_BRANCH}; git checkout -q side .; touch other", ""),
        (f"{DETACHED}; git reflog expire --expire=all HEAD", ""),
        (f"git worktree add -q tree.log; git clone -q . copy.log; {EDIT}", ""),
        ("git init -q dependency.log; touch dependency.log/file", ""),
    ]
    for script, place in shop.try_each(cases):
        run_attempt(shop, task, script)
        state = load_state(str(shop.get_task_dir(task)))
        assert state is not None
        assert state.stray_work.startswith(place) if place else not state.stray_work


@pytest.mark.integration
def test_an_answer_is_kept_when_the_reminded_agent_only_refers_to_it(shop: RepositoryPeer) -> None:
    task = shop.add_task()
    shop.run_until_idle(
        """if test -e turn.log; then echo '{"result": "See above."}';"""
        " else touch turn.log; echo The rounding is correct already.; fi"
    )
    task = shop.reload(task)
    assert task.state == "done"
    assert task.result == "The rounding is correct already.\n\nSee above."
