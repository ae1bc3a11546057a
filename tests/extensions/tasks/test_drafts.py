"""An agent drafts a plan: its extraction, the trust rules, and the user's decision."""

from __future__ import annotations

import shlex
from pathlib import Path
from typing import Any

import pytest

from peer.extensions.tasks.lifecycle import transitions
from peer.extensions.tasks.policy import confinement
from peer.extensions.tasks.storage.options import TaskOptions
from peer.extensions.tasks.storage.rows import Task
from peer.extensions.tasks.submission import commands, drafts, submit
from peer.extensions.tasks.submission.agent_plan import extract_plan, parse_agent_plan
from peer.extensions.tasks.submission.prepare import prepare_tasks
from peer.extensions.tasks.submission.request import NewTask
from peer.extensions.tasks.views.drafts import get_draft_details
from peer.extensions.tasks.views.task_items import list_task_items
from peer.extensions.tasks.wire.tasks import PLAN
from peer.extensions.tasks.worker.work import MAX_REFUSALS
from peer.kernel.base.config.settings import build_settings
from peer.kernel.base.local_peer import LocalPeer
from soma_protocol.errors import HumanNeededError, UsageError
from tests.support.homes import tasks as homes
from tests.support.network import make_trusting_network
from tests.support.polling import wait_until
from tests.support.tasks.cli import claim_next_task
from tests.support.tasks.drafts import DRAFT, add_draft
from tests.support.tasks.git_repositories import RepositoryPeer, shop
from tests.support.tasks.network import STUB_ENGINE_SETTINGS
from tests.support.tasks.transfers import RemoteSquad, squad
from tests.support.web_client import WebClient

__all__ = ["shop", "squad"]

ONE_TASK = '[[task]]\nname = "a"\ntext = "Do it"\n'
WITH_FENCE = "[[task]]\nname = 'a'\ntext = '''Use:\n```\nx = 1\n```\n\nThen stop.'''"


@pytest.fixture
def core(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> LocalPeer:
    """Return a peer that shares a squad with scout, but not with smith."""
    monkeypatch.setattr(confinement, "find_sandbox_problem", lambda peer: None)
    network = make_trusting_network("core", "scout", "smith")
    network.roles = dict.fromkeys(("core", "scout"), ("squad/dev",))
    for name, peer in network.peers.items():
        (tmp_path / name).mkdir()
        peer.folder = str(tmp_path / name)
        peer.settings = build_settings(STUB_ENGINE_SETTINGS)
    network.roles["smith"] = ("squad/other",)
    network.sign_roster(network.members())
    network.run_rounds(2)
    return network.peers["core"]


def show(peer: LocalPeer, task: Task) -> dict[str, Any]:
    draft: dict[str, Any] = get_draft_details(peer, homes.get_task(peer, task.id))["draft"]
    drafts.record_shown(peer, task.id, draft["hash"])
    return draft


def accept(peer: LocalPeer, task: Task) -> list[Task]:
    show(peer, task)
    return drafts.accept_draft(peer, task.id).tasks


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
    """PLAN-2."""
    task = add_draft(core, f"check = 'make'\n{DRAFT}", options=TaskOptions(no_sandbox=True))
    shown = [row["check"] for row in show(core, task)["tasks"]]
    planned = accept(core, task)
    assert shown == [other.options.check for other in planned] == ["grep SAVE10 codes.txt", "make"]
    assert not any(confinement.is_trusted(core, other) for other in planned)
    assert not any(confinement.runs_unconfined(core, other) for other in planned)


def test_acceptance_covers_only_the_text_that_was_shown(core: LocalPeer) -> None:
    """PLAN-3."""
    task = add_draft(core)
    with pytest.raises(HumanNeededError):
        drafts.accept_draft(core, task.id)
    with pytest.raises(UsageError):
        commands.submit_command(core, task, "accept")
    first_hash = show(core, task)["hash"]
    drafts.edit_draft(core, task.id, DRAFT.replace("Document", "Explain"), first_hash)
    with pytest.raises(HumanNeededError):
        drafts.accept_draft(core, task.id)
    show(core, task)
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
        drafts.edit_draft(core, task.id, ONE_TASK, text_hash)


def test_planner_adds_no_task_and_planned_tasks_cannot_plan(core: LocalPeer) -> None:
    """PLAN-3."""
    task = add_draft(core, ONE_TASK)
    with pytest.raises(HumanNeededError):
        submit.add_task(core, "Start now", parent=task)
    [planned] = accept(core, task)
    with pytest.raises(HumanNeededError):
        submit.add_task(core, "More", method=PLAN, parent=planned)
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


@pytest.mark.parametrize("rival", ["accept", "edit"])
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
            drafts.edit_draft(core, task.id, ONE_TASK, show(core, task)["hash"])
        return original(*arguments)

    monkeypatch.setattr(submit, "_authorize_tasks", overtake)
    if rival == "accept":
        assert len(accept(core, task)) == count_planned(core, task) == 2
    else:
        with pytest.raises(HumanNeededError):
            accept(core, task)
        assert count_planned(core, task) == 0


@pytest.mark.integration
def test_invalid_plan_goes_back_a_bounded_number_of_times(shop: RepositoryPeer) -> None:
    options = TaskOptions(engine="hand", repo=str(shop.repo))
    task = submit.add_task(shop.peer, "Add codes", method=PLAN, options=options)
    shop.run_until_idle(f"echo '{ONE_TASK}wishes = 3'")
    assert shop.reload(task).state == "failed"
    assert ["wishes" in text for text in shop.list_prompts()] == [
        False,
        *[True] * (MAX_REFUSALS - 1),
    ]


@pytest.mark.integration
def test_commands_draft_on_a_red_baseline_then_edit_return_and_accept(shop: RepositoryPeer) -> None:
    cli = shop.cli
    cli.env["PEER_NAME"] = "core"
    shop.commit_files({".peer.toml": 'setup = "false"\ncheck = "sh test.sh"\n'})
    shop.script.write_text(
        f"case \"$1\" in *Explain*Shorter*) echo '{ONE_TASK}';; *) echo {shlex.quote(DRAFT)};; esac"
    )
    arguments = ("--repo", str(shop.repo), "--engine", "hand", "--wait", "--json")
    task = cli("task", "plan", "Add codes", *arguments).json
    task_id = task["id"]
    assert task["draft"]["text"] == DRAFT
    cli("task", "edit", task_id, "nonsense", code=2)
    cli("task", "accept", task_id, code=2)
    shown = cli("task", "edit", task_id, DRAFT.replace("Document", "Explain")).stdout
    assert all(text in shown for text in ("Explain the codes", "grep SAVE10", "sh test.sh"))
    web = WebClient(cli, "core").log_in()
    assert f"/plans/{task_id}" in web.get(f"/tasks/{task_id}")
    drafts.reject_draft(shop.peer, task_id, "Shorter.")
    cli("work")
    wait_until(lambda: homes.get_task(shop.peer, task_id).state == "review")
    assert "Do it" in cli("task", "accept", task_id, code=6).stdout
    first, second = (cli("task", "accept", task_id, "--json").json for _ in range(2))
    assert first["planned_tasks"] == second["planned_tasks"] == [first["tasks"][0]["id"]]


@pytest.mark.integration
def test_remote_draft_leaves_no_change_and_its_tasks_pass_both_checks(
    squad: RemoteSquad, monkeypatch: pytest.MonkeyPatch
) -> None:
    """PLAN-2: the first result passes the plan's check, but not the repository's."""
    # No sandbox is installed here; tests/sandbox covers the confinement.
    monkeypatch.setattr(confinement, "select_sandbox_mode", lambda *_, trusted: "off")
    core = squad.submitter
    squad.shop.commit_files({".peer.toml": 'check = "test ! -e junk"\n'})
    spec = squad.shop.cli.base / "spec.md"
    spec.write_text("SAVE10\n")
    squad.shop.script.write_text(f"""case "$1" in
      *"Draft a plan"*Never*) touch planner.txt; echo {shlex.quote(DRAFT)};;
      *"Draft a plan"*) echo '{{"question": "Combine codes?"}}';;
      *"not accepted"*) rm junk; echo corrected;;
      *"Store discount"*) cp ../inputs/files/spec.md codes.txt; touch junk; echo stored;;
      *) touch guide.md; ls *.txt;;
    esac""")
    options = TaskOptions(squad="dev", on="librarian", engine="hand", repo=str(squad.shop.repo))
    task = submit.add_task(core, "Add codes", method=PLAN, options=options, files=[str(spec)])
    squad.run_night(task, state="needs_input")
    squad.shop.command(task, "answer", "Never")
    squad.run_night(task, state="review")
    drafts.reject_draft(core, task.id, "Think again.")
    squad.run_night(task, state="review")
    codes, guide = accept(core, task)
    assert not drafts.accept_draft(core, task.id).is_new
    squad.run_night(task, codes, guide)
    assert squad.shop.list_outcomes(task) == ["question", "rejected", "done"]
    assert squad.shop.list_outcomes(codes) == ["check_failed", "landed"]
    assert (squad.shop.reload(guide).result or "").split() == ["codes.txt", "price.txt"]
