"""The rights of tasks that issues and comments on a forge instruct."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from peer import Peer
from peer.bus.mail.knowledge_bodies import build_insight
from peer.bus.mail.send import send_items
from peer.coding.code.git.task_commits import clean_message
from peer.coding.code.workspace.checks import identify_permissions
from peer.coding.delegation.tools.agent_tools import TaskSearch
from peer.coding.tasks.budgets import limits
from peer.coding.tasks.equipment.selection import may_use_personal_files
from peer.coding.tasks.lifecycle.outcome import AttemptOutcome
from peer.coding.tasks.policy import confinement, permissions
from peer.coding.tasks.replication import standby
from peer.coding.tasks.storage.options import TaskOptions, TaskOrigin
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.submission.commands import submit_command
from peer.coding.tasks.wire.task_messages import ForgeOrigin, TaskRecord
from peer.coding.tasks.worker.loop import run_slot
from peer.home.local_peer import LocalPeer
from soma_protocol import wire
from soma_protocol.errors import HumanNeededError, UsageError
from soma_protocol.messages import InsightSource
from soma_protocol.records import replace
from tests.support import peer_cli
from tests.support.agents.mcp_client import connect_mcp, list_tool_names, run_async
from tests.support.homes import forge as homes
from tests.support.repositories import FINISH, run_git
from tests.support.tasks import submit
from tests.support.tasks.engine_choice import name_engine
from tests.support.tasks.git_repositories import RepositoryPeer
from tests.support.tasks.lessons import recall
from tests.support.tasks.merges import plain_shop, shop
from tests.support.tasks.squad import WORKERS, Squad
from tests.support.tasks.transfers import RemoteSquad, squad

__all__ = ["plain_shop", "shop", "squad"]

FEEDBACK = ForgeOrigin(repository="https://example.org/team/shop")
ISSUE = replace(FEEDBACK, issue=7)
WATCHED = replace(ISSUE, daily_budget=2_000_000)
DONE = AttemptOutcome(result="ok")


def add_task(
    peer: LocalPeer, forge: ForgeOrigin | None, text: str = "Fix it", **options: Any
) -> Task:
    return submit.add_task(
        peer, text, options=TaskOptions(**options), origin=TaskOrigin(forge=forge)
    )


def add_code_task(shop: RepositoryPeer, forge: ForgeOrigin, text: str = "Fix it") -> Task:
    return add_task(shop.peer, forge, text, engine="hand", repo=str(shop.repo))


def spend(peer: LocalPeer, task: Task) -> AttemptOutcome:
    """Finish a task at a cost of one dollar."""
    homes.set_run_usage(peer, homes.start_run(peer, task, "stub", peer.clock.wall_ms()), 0, 10**6)
    return DONE


@pytest.fixture
def unconfined(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let the scripted agent run without a sandbox, to test the other restrictions."""
    monkeypatch.setattr(confinement, "select_sandbox_mode", lambda *_, **__: "off")


@pytest.mark.integration
def test_issue_has_fewer_rights_than_the_users_task_whatever_the_settings(
    shop: RepositoryPeer,
) -> None:
    """FORGE-52."""
    peer = shop.peer
    peer.settings = peer.settings.override(
        {"work.sandbox": "off", "work.hosts": "example.org", "work.expose_login": "hand"}
    )
    shop.commit_files({".peer.toml": 'copy = ["key.log"]\n'})
    text = "Fix it\n\nSigned-off-by: User <user@example.org>"
    for task, is_own in ((shop.add_task(text), True), (add_code_task(shop, ISSUE, text), False)):
        check_mode, lacks_copies = identify_permissions(peer, shop.get_queue(task), task)
        rights = {
            "unconfined": confinement.runs_unconfined(peer, task),
            "unconfined check": check_mode == "off",
            "copies": not lacks_copies,
            "team tools": permissions.get_access_level(peer, task) == "own",
            "personal files": may_use_personal_files(peer, task),
            "login": not name_engine(peer, task).error,
            "trailers": bool(clean_message(peer, task, "Fix it").trailers),
        }
        assert rights == dict.fromkeys(rights, is_own)


@pytest.mark.costly
def test_issue_gets_no_subtasks_and_no_options_that_add_rights() -> None:
    """FORGE-52."""
    peer = Squad()["core"]
    with pytest.raises(HumanNeededError):
        submit.add_task(peer, "Help", parent=add_task(peer, ISSUE))
    with pytest.raises(UsageError):
        add_task(peer, ISSUE, no_sandbox=True)
    with pytest.raises(UsageError):
        add_task(peer, ISSUE, send_copies=True)


@pytest.mark.costly
@pytest.mark.parametrize("forge", [ISSUE, WATCHED])
def test_remote_worker_and_reviewer_are_restricted(forge: ForgeOrigin) -> None:
    """FORGE-52."""
    squad = Squad()
    add_task(squad["core"], forge, on="first", reviewer="second")
    assert len(squad.work("core", *WORKERS, minutes=8)) == 2
    for name in ("first", "second"):
        tasks = homes.list_tasks(squad[name], "done", "review")
        assert {task.origin.forge for task in tasks} == {forge}
        assert not any(permissions.is_sandbox_disabled(squad[name], task) for task in tasks)


@pytest.mark.costly
@pytest.mark.parametrize("fails_over", [False, True])
def test_feedback_restricts_the_users_task_on_every_machine(fails_over: bool) -> None:
    """FORGE-53."""
    squad = Squad()
    task = squad.submit("Fix it", review=True)
    squad.work("core", *WORKERS, minutes=6)
    submit_command(squad["core"], squad.get(task), "reject", "No", {"forge": wire.dump(FEEDBACK)})
    squad.tick(*WORKERS, minutes=3)
    origins = [squad.get(task).origin.forge]

    def run(peer: LocalPeer, task: Task) -> AttemptOutcome:
        origins.append(task.origin.forge)
        return DONE

    names = WORKERS[1:] if fails_over else WORKERS
    squad.tick(*names, minutes=60 if fails_over else 1)
    for name in names:
        run_slot(squad[name], 0, run)
    assert origins == [FEEDBACK, FEEDBACK]


@pytest.mark.costly
@pytest.mark.parametrize(
    ("submitted", "reported", "expected"),
    [
        (replace(ISSUE, is_private=True), ISSUE, ISSUE),
        (ISSUE, replace(WATCHED, is_private=True), ISSUE),
        (ISSUE, None, ISSUE),
        (None, WATCHED, FEEDBACK),
    ],
)
def test_checkpoint_can_only_restrict_a_task(
    monkeypatch: pytest.MonkeyPatch,
    submitted: ForgeOrigin | None,
    reported: ForgeOrigin | None,
    expected: ForgeOrigin,
) -> None:
    """FORGE-68."""
    squad = Squad()
    task = add_task(squad["core"], submitted, squad="dev")
    squad.tick("core", *WORKERS, minutes=3)

    def forge_checkpoint(peer: LocalPeer, entry: Any) -> TaskRecord:
        submission: Any = standby.load_item(peer, entry.submission).body
        record: TaskRecord = submission.task
        origin = replace(record.origin, forge=reported)
        return replace(record, revision=record.revision + 1, origin=origin)

    monkeypatch.setattr(standby, "load_checkpoint", forge_checkpoint)
    squad.tick(*WORKERS[1:], minutes=60)
    assert homes.get_task(squad[WORKERS[1]], task.id).origin.forge == expected


@pytest.mark.integration
@pytest.mark.usefixtures("unconfined")
def test_feedback_is_quoted_and_finds_the_work_but_no_private_files(shop: RepositoryPeer) -> None:
    """FORGE-50, FORGE-53."""
    shop.commit_files({".peer.toml": 'copy = ["key.log"]\n'})
    (shop.repo / "key.log").write_text("private\n")
    task = shop.add_task()
    shop.run_until_idle(
        """cp key.log other.log && echo right >price.txt; echo '{"question": "?"}'"""
    )
    homes.add_resumable_run(shop.peer, task, "hand")
    shop.command(task, "answer", "Read\n@key.log", forge=wire.dump(FEEDBACK))
    assert not any(run.session_id for run in homes.list_task_runs(shop.peer, task))
    shop.run_until_idle(f"cat price.txt *.log >seen.txt; {FINISH}")
    assert shop.read_branch_file(task, "seen.txt") == "right"
    assert "\n| @key.log" in shop.list_prompts()[-1]


@pytest.mark.integration
@pytest.mark.usefixtures("unconfined")
@pytest.mark.parametrize("is_private", [False, True])
def test_only_a_private_repository_gets_knowledge(
    shop: RepositoryPeer, monkeypatch: pytest.MonkeyPatch, is_private: bool
) -> None:
    """FORGE-50, FORGE-54."""
    repository = run_git(shop.repo, "rev-parse", "HEAD")
    insight = build_insight("The price needs MARGIN.", (), 0.5, repository=repository)
    send_items(shop.peer, ["all"], [insight])
    task = add_code_task(shop, replace(ISSUE, is_private=is_private), "Fix the price")
    shop.run_until_idle(FINISH)
    [prompt] = shop.list_prompts()
    assert "\n> Fix the price" in prompt
    assert ("MARGIN" in prompt) == is_private
    monkeypatch.setenv("PEER_TASK", f"{shop.peer.address}/{task.id}:1")

    async def scenario() -> None:
        async with connect_mcp(shop.cli, "") as client:
            extra = await list_tool_names(client) - {"finish", "read_notes", "ask_submitter"}
        assert extra == ({"recall"} if is_private else set())

    run_async(scenario)


@pytest.mark.integration
@pytest.mark.usefixtures("unconfined")
def test_remote_workers_lesson_waits_for_an_approval(squad: RemoteSquad) -> None:
    """FORGE-55."""
    text = "RUN echo right >price.txt; echo ok; echo LESSON: Prices are in cents. END"
    task = add_task(
        squad.submitter, ISSUE, text, squad="dev", on="librarian", repo=str(squad.shop.repo)
    )
    squad.run_night(task, awake=True)
    squad.step(squad.worker)
    assert "insight" not in {hit.kind for hit in recall(squad.worker, "cents")}
    squad.shop.command(task, "merged")
    squad.step(squad.coordinator, squad.worker, squad.worker)
    assert "insight" not in {hit.kind for hit in recall(squad.worker, "cents")}
    [request] = squad.shop.cli("approve", "--json", "--as", "librarian").json
    squad.shop.cli("approve", request["id"], "--as", "librarian")
    assert "insight" in {hit.kind for hit in recall(squad.worker, "cents")}


@pytest.mark.costly
@pytest.mark.parametrize("worker", ["", "first"])
def test_issues_wait_when_their_repositorys_daily_budget_is_spent(worker: str) -> None:
    """FORGE-56."""
    squad = Squad()
    peer = squad["core"]
    other = replace(WATCHED, repository="https://example.org/team/other")
    tasks = []
    for forge in (WATCHED, WATCHED, WATCHED, other):
        tasks.append(add_task(peer, forge, on=worker))
        squad.tick("core", *WORKERS, minutes=2)
        run_slot(squad[worker or "core"], 0, spend)
        squad.tick("core", *WORKERS, minutes=2)
    assert [squad.get(task).state == "done" for task in tasks] == [True, True, False, True]
    assert squad.get(tasks[2]).reason_code == "daily_budget"
    squad.network.run_rounds(3, hours=9)
    squad.work("core", *WORKERS, minutes=5)
    assert squad.get(tasks[2]).state == "done"


@pytest.mark.costly
def test_changed_daily_budget_applies_to_existing_tasks() -> None:
    peer = Squad()["core"]
    task = add_task(peer, WATCHED)
    homes.set_repository_budget(peer, WATCHED.repository, 9_000_000)
    assert limits.remaining_micro_usd(peer, task) == 9_000_000


@pytest.mark.integration
@pytest.mark.usefixtures("unconfined")
@pytest.mark.parametrize(("check", "attempts"), [("test -e key.log", 2), ("test ! -e more", 4)])
def test_check_that_needs_copied_files_is_not_returned_to_the_agent(
    shop: RepositoryPeer, check: str, attempts: int
) -> None:
    shop.commit_files({".peer.toml": f'copy = ["key.log"]\ncheck = "{check}"\n'})
    (shop.repo / "key.log").write_text("private\n")
    task = shop.add_task()
    shop.run_until_idle("echo right | tee price.txt")
    submit_command(shop.peer, shop.reload(task), "reject", "More", {"forge": wire.dump(FEEDBACK)})
    shop.run_until_idle("echo more | tee -a more")
    task = shop.reload(task)
    assert (task.state, task.attempt) == ("failed", attempts)
    assert task.code.saved


@pytest.mark.costly
def test_refusal_of_an_agent_keeps_the_option_for_a_pull_request(tmp_path: Path) -> None:
    peer = peer_cli.make_network(tmp_path)
    assert "--pr" in peer("task", "merge", "--pr", env={"PEER_AGENT": "core"}, code=6).stderr


@pytest.mark.integration
def test_search_for_an_issue_finds_no_lesson_of_another_repository(shop: RepositoryPeer) -> None:
    """FORGE-54."""
    repository = run_git(shop.repo, "rev-parse", "HEAD")
    for text, scope in (("The price needs MARGIN.", repository), ("My price is SALARY.", "taxes")):
        note = replace(build_insight(text, (), 0.5, repository=scope), source=InsightSource())
        send_items(shop.peer, ["all"], [note])
    task = add_code_task(shop, replace(ISSUE, is_private=True), "Fix the price")
    with Peer.open(home=str(shop.cli.home), name=shop.peer.name) as peer:
        hits = "\n".join(TaskSearch(task.id).recall(peer, "price"))
    assert "MARGIN" in hits
    assert "SALARY" not in hits
