"""An agent drafts a plan: its extraction, the trust rules, and the user's decision."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from peer.coding.tasks.lifecycle import transitions
from peer.coding.tasks.policy import confinement
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.submission import commands, drafts, submit
from peer.coding.tasks.submission.agent_plan import extract_plan, parse_agent_plan
from peer.coding.tasks.submission.prepare import prepare_tasks
from peer.coding.tasks.submission.request import NewTask
from peer.coding.tasks.views.drafts import get_draft_details
from peer.coding.tasks.views.task_items import list_task_items
from peer.coding.tasks.wire.tasks import PLAN
from peer.home.local_peer import LocalPeer
from soma_protocol.errors import HumanNeededError, UsageError
from tests.support.homes import tasks as homes
from tests.support.tasks.cli import claim_next_task
from tests.support.tasks.drafts import DRAFT, ONE_TASK, accept, add_draft, core, show
from tests.support.tasks.submit import add_task

__all__ = ["core"]

WITH_FENCE = "[[task]]\nname = 'a'\ntext = '''Use:\n```\nx = 1\n```\n\nThen stop.'''"


def count_planned(peer: LocalPeer, task: Task) -> int:
    return len(get_draft_details(peer, task)["planned_tasks"])


@pytest.mark.parametrize("plan", [DRAFT, WITH_FENCE], ids=["plain", "fenced text"])
@pytest.mark.parametrize(
    "answer",
    ["{}", "```toml\n{}\n```", "# Plan\nSee:\n\n~~~\n{}\n~~~\nOK?", "Here:\n{}\n\nThat's all."],
)
def test_plan_is_extracted_from_prose_and_fences(answer: str, plan: str) -> None:
    assert extract_plan(answer.format(plan)) == plan


@pytest.mark.parametrize(
    "answer",
    [
        "",
        "I wrote plan.toml.",
        '{"task": []}',
        f"```\n{DRAFT}\n```\nAnd:\n```\n{ONE_TASK}```",
        f"{DRAFT}\n\n[[task]]\nname = 'cut off",
        f"{ONE_TASK}check: make test",
        f"{ONE_TASK}criteria = 'good'",
        f"{ONE_TASK}after = ['a']",
        f"{ONE_TASK}after = {'[' * 5_000}",
        f"{ONE_TASK}priority = {'9' * 5_000}",
        f"{ONE_TASK}# {'x' * 24_000}",
        "".join(ONE_TASK.replace('"a"', f'"a{number}"') for number in range(31)),
    ],
    ids=range(12),
)
def test_damaged_answer_is_refused_whole(core: LocalPeer, answer: str) -> None:
    with pytest.raises(UsageError):
        parse_agent_plan(core, extract_plan(answer), NewTask(""))


@pytest.mark.costly
@pytest.mark.parametrize(
    "line",
    [
        "attach = ['/etc/passwd']",
        "method = 'shell'",
        "method = 'report'",
        "method = 'plan'",
        "budget = 2.01",
        "on = 'smith'",
        "reviewer = 'smith'",
        "squad = 'other'",
        "after = ['abcdefgh']",
        r'check = "true\u202e"',
        r'check = "true\U000e0141"',
    ],
)
def test_submitter_refuses_a_draft_that_exceeds_the_request(core: LocalPeer, line: str) -> None:
    """PLAN-1."""
    for text in (f"{line}\n{ONE_TASK}", ONE_TASK + line):
        task = add_draft(core, text, options=TaskOptions(budget=2_000_000))
        assert show(core, task)["error"]
        with pytest.raises(UsageError):
            accept(core, task)


def test_tasks_get_the_requests_files_and_remaining_budget(core: LocalPeer, tmp_path: Path) -> None:
    """PLAN-1."""
    spec = tmp_path / "spec.md"
    spec.write_text("SAVE10")
    options = TaskOptions(budget=2_000_000, private=True)
    task = add_draft(core, f"budget = 0\n{DRAFT}", options=options, files=[str(spec)])
    spec.unlink()
    with core.home.transaction():
        homes.set_run_usage(core, homes.start_run(core, task, "mine", 1), 0, 500_000)
    assert [item.kind for item in list_task_items(core)] == ["draft"]
    for planned in accept(core, task):
        assert (planned.options.plan_budget, planned.options.private) == (1_500_000, True)
        assert (tmp_path / "core/tasks" / planned.id / "files/spec.md").read_text() == "SAVE10"
    assert not list_task_items(core)
    assert len(commands.cancel_plan(core, task.id)) == 2


def test_request_that_was_kept_here_keeps_its_tasks_here(core: LocalPeer) -> None:
    request = NewTask("Add codes", PLAN, TaskOptions(on="core"))
    [task] = submit.submit_tasks(core, prepare_tasks(core, request, "script")).tasks
    plan = drafts.parse_draft(core, drafts.Draft(task, f"{DRAFT}\non = ''"))
    assert [planned.options.on for planned in plan.tasks.values()] == ["core", "core"]


def test_plan_may_name_a_squad_member_unless_the_request_is_private(core: LocalPeer) -> None:
    text = f"{ONE_TASK}on = 'scout'"
    assert not show(core, add_draft(core, text))["error"]
    assert show(core, add_draft(core, text, options=TaskOptions(private=True)))["error"]


def test_checks_are_shown_and_sandboxed_even_if_the_request_was_not(core: LocalPeer) -> None:
    """PLAN-3."""
    task = add_draft(core, f"check = 'make'\n{DRAFT}", options=TaskOptions(no_sandbox=True))
    shown = [row["check"] for row in show(core, task)["tasks"]]
    planned = accept(core, task)
    assert shown == [other.options.check for other in planned] == ["grep SAVE10 codes.txt", "make"]
    assert not any(confinement.is_trusted(core, other) for other in planned)
    assert not any(confinement.runs_unconfined(core, other) for other in planned)


@pytest.mark.costly
def test_acceptance_covers_only_the_text_that_was_shown(core: LocalPeer) -> None:
    """PLAN-3."""
    task = add_draft(core)
    with pytest.raises(HumanNeededError):
        drafts.accept_draft(core, task.id)
    with pytest.raises(UsageError):
        commands.submit_command(core, task, "accept")
    first_hash = show(core, task)["hash"]
    drafts.reject_draft(core, task.id, "One task is enough.")
    transitions.finish_attempt(core, claim_next_task(core), ONE_TASK)
    for shown_hash in (None, first_hash, ""):
        with pytest.raises(HumanNeededError):
            drafts.accept_draft(core, task.id, shown_hash)
    assert [planned.text for planned in accept(core, task)] == ["Do it"]


def test_agent_cannot_decide(core: LocalPeer, monkeypatch: pytest.MonkeyPatch) -> None:
    """PLAN-3."""
    task = add_draft(core)
    monkeypatch.setenv("PEER_AGENT", core.address)
    text_hash = show(core, task)["hash"]
    assert not show(core, task)["was_shown"]
    with pytest.raises(HumanNeededError):
        drafts.accept_draft(core, task.id, text_hash)
    with pytest.raises(HumanNeededError):
        drafts.reject_draft(core, task.id, "Shorter.")


def test_planner_adds_no_task_and_planned_tasks_cannot_plan(core: LocalPeer) -> None:
    """PLAN-3."""
    task = add_draft(core, ONE_TASK)
    with pytest.raises(HumanNeededError):
        add_task(core, "Start now", parent=task)
    [planned] = accept(core, task)
    with pytest.raises(HumanNeededError):
        add_task(core, "More", method=PLAN, parent=planned)
    with pytest.raises(HumanNeededError):
        prepare_tasks(core, parse_agent_plan(core, ONE_TASK, NewTask("")), "agent", parent=planned)


@pytest.mark.parametrize(
    ("step", "count"), [("_insert_task", 0), ("_send_new_tasks", 2)], ids=["before", "after"]
)
def test_crash_around_the_commit_submits_once(
    core: LocalPeer, monkeypatch: pytest.MonkeyPatch, step: str, count: int
) -> None:
    """PLAN-3."""
    task = add_draft(core)
    original = getattr(submit, step)

    def crash(*arguments: Any) -> Any:
        if arguments[-1] != "codes":
            raise KeyboardInterrupt
        return original(*arguments)

    monkeypatch.setattr(submit, step, crash)
    with pytest.raises(KeyboardInterrupt):
        accept(core, task)
    assert count_planned(core, task) == count
    monkeypatch.setattr(submit, step, original)
    assert drafts.accept_draft(core, task.id).is_new == (count == 0)
    assert (count_planned(core, task), homes.get_task(core, task.id).state) == (2, "done")


@pytest.mark.costly
@pytest.mark.parametrize("rival", ["accept", "reject"])
def test_command_that_overtakes_an_acceptance_wins(
    core: LocalPeer, monkeypatch: pytest.MonkeyPatch, rival: str
) -> None:
    """PLAN-3."""
    task = add_draft(core)
    original = submit._authorize_tasks

    def overtake(*arguments: Any) -> Any:
        monkeypatch.setattr(submit, "_authorize_tasks", original)
        if rival == "accept":
            accept(core, task)
        else:
            drafts.reject_draft(core, task.id, "Shorter.")
        return original(*arguments)

    monkeypatch.setattr(submit, "_authorize_tasks", overtake)
    if rival == "accept":
        assert len(accept(core, task)) == count_planned(core, task) == 2
    else:
        with pytest.raises(UsageError):
            accept(core, task)
        assert count_planned(core, task) == 0
