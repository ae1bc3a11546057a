"""A coordinator cannot make the user merge other code than the user has reviewed or checked."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from peer.coding.code.merging import merge
from peer.coding.code.merging.errors import MergeError
from peer.coding.code.merging.gate import AcceptanceNeededError
from peer.coding.code.merging.outcome import MergeOutcome
from peer.coding.code.merging.refresh import refresh_queues
from peer.coding.code.operations.task import read_diff
from peer.coding.code.web import merging
from peer.coding.tasks.lifecycle.evidence import derive_evidence
from peer.coding.tasks.replication.replica import _store_state
from peer.coding.tasks.storage.rows import ResultMetadata, Task
from peer.coding.tasks.submission import commands
from peer.coding.tasks.transfer import artifacts
from peer.coding.tasks.transfer.records import build_record
from peer.coding.tasks.wire.task_messages import CheckSummary
from peer.coding.tasks.worker.methods import reload_settings
from peer.interfaces.api.peer import Peer
from peer.trust.governance.refresh import refresh_documents
from soma_protocol.errors import HumanNeededError, SomaError
from tests.support.homes import tasks as homes
from tests.support.repositories import run_git
from tests.support.tasks.git_repositories import RepositoryPeer, accept_done_tasks, shop
from tests.support.tasks.transfers import bundle_commits, commit_in_clone, receive_attachments

pytestmark = pytest.mark.integration

__all__ = ["shop"]

ADD_BACKDOOR = "echo backdoor >> price.txt"
REMOVE_BACKDOOR = "git checkout -q origin/main price.txt; touch harmless"


class Coordinator:
    """The hostile peer scout, which reports any commits as the results of the user's tasks."""

    def __init__(self, shop: RepositoryPeer, user: Peer) -> None:
        self.shop = shop
        self.user = user
        self.clone: Path = commit_in_clone(shop.repo)

    def take_tasks(self, count: int = 1, **options: Any) -> list[Task]:
        peer = self.shop.peer
        tasks = [self.shop.add_task(**options) for _ in range(count)]
        for task in tasks:
            homes.set_task_options(peer, task, on="scout")
            replica = homes.store_replica(peer, task, "scout@lab", {})
            artifacts.pack_artifacts(peer, replica, "scout@lab", "submission")
        return tasks

    def commit(self, script: str, parent: str = "origin/main", message: str = "") -> str:
        run_git(self.clone, "checkout", "-q", "--detach", parent)
        subprocess.run(["sh", "-ec", script], cwd=self.clone, check=True)
        run_git(self.clone, "add", "--all")
        run_git(self.clone, "commit", "-qm", message or script)
        commit = run_git(self.clone, "rev-parse", "HEAD")
        run_git(self.clone, "tag", "-f", f"result-{commit}")
        return commit

    def report(self, task: Task, *landed: str, state: Any = "done", saved: str = "") -> None:
        """Store a record that confirms all commands, as the user's tick would."""
        peer = self.shop.peer
        queue = {"tip": landed[-1]} if landed else {}
        task = homes.store_replica(
            peer, task, "scout@lab", queue, landed=landed, saved=saved or None
        )
        homes.set_replica_state(peer, task, state)
        if landed and (task.options.check or self.shop.get_queue(task).state.config.check):
            check = CheckSummary(tree=run_git(self.clone, "rev-parse", f"{landed[-1]}^{{tree}}"))
            homes.update_task(peer, task, result_metadata=ResultMetadata(check=check))
        bundle = bundle_commits(self.clone, "--tags", "^origin/main")
        receive_attachments(peer, task, "replica", {"commits/a/0": bundle})
        accept_done_tasks(peer)  # These defences must hold although the gate is passed.

    def show(self, task: Task | None = None) -> str:
        """Return the patches that the user sees for one task, or for all."""
        return "".join(
            file.patch for file in read_diff(self.user.local, task.id if task else "").files
        )

    def refuse_merge(self, *ids: str, **options: Any) -> None:
        head = run_git(self.shop.repo, "rev-parse", "main")
        with pytest.raises(SomaError) as refusal:
            merge.merge_tasks(self.shop.peer, ids, **options)
        assert not isinstance(refusal.value, AcceptanceNeededError)
        assert run_git(self.shop.repo, "rev-parse", "main") == head

    def merge(self, **options: Any) -> MergeOutcome:
        return merge.merge_tasks(self.shop.peer, (), **options)


@pytest.fixture
def scout(shop: RepositoryPeer) -> Iterator[Coordinator]:
    run_git(shop.repo, "config", "user.name", "Kay")
    run_git(shop.repo, "config", "user.email", "kay@example.org")
    with Peer(shop.peer.folder or "", shop.peer.identity) as user:
        yield Coordinator(shop, user)


def test_check_that_the_coordinator_reports_as_passed_runs_again(scout: Coordinator) -> None:
    """MORN-1."""
    [task] = scout.take_tasks(check="! grep backdoor price.txt")
    scout.report(task, scout.commit(ADD_BACKDOOR))
    scout.refuse_merge()
    assert scout.merge(recheck=False).checked_by == ("scout",)


@pytest.mark.parametrize(
    ("check", "evidence"), [("sh test.sh", "tests_changed"), ("", "unchecked")]
)
def test_false_claim_of_checked_is_corrected_by_the_merge(
    scout: Coordinator, check: str, evidence: str
) -> None:
    """MERGE-15."""
    [task] = scout.take_tasks(check=check)
    homes.update_task(scout.shop.peer, task, result_metadata=ResultMetadata(check=CheckSummary()))
    scout.report(task, scout.commit("echo true > test.sh"))
    assert derive_evidence(scout.shop.reload(task)) == "checked"
    peer = scout.shop.peer
    claim = build_record(peer, scout.shop.reload(task))
    for recheck in (True, False):
        with pytest.raises(AcceptanceNeededError) as refusal:
            merge.merge_tasks(peer, [], recheck=recheck)
        assert [finding.reason for finding in refusal.value.findings] == [evidence]
        with peer.home.transaction():
            _store_state(peer, scout.shop.reload(task), claim)


def test_machine_without_a_sandbox_relies_on_the_coordinator_only_for_the_same_files(
    scout: Coordinator, monkeypatch: pytest.MonkeyPatch
) -> None:
    """MORN-1."""
    [task] = scout.take_tasks(check="true")
    scout.report(task, scout.commit("touch a"))
    monkeypatch.delenv("PEER_WORK_SANDBOX")
    monkeypatch.setattr("peer.engines.sandbox.probe.find_srt", lambda: None)
    reload_settings(scout.shop.peer)
    scout.shop.commit_files({"b": ""})
    with pytest.raises(MergeError) as refusal:
        scout.merge()
    assert refusal.value.exit_code == HumanNeededError.exit_code
    run_git(scout.shop.repo, "reset", "-q", "--hard", "HEAD^")
    assert scout.merge().checked_by == ("scout",)


def test_coordinators_pass_does_not_count_for_a_check_merged_since(scout: Coordinator) -> None:
    """MORN-1."""
    first, second = scout.take_tasks(2)
    parent = scout.commit("""echo 'check = "test ! -e b"' > .peer.toml""")
    scout.report(first, parent)
    scout.report(second, scout.commit("touch b", parent))
    merge.merge_tasks(scout.shop.peer, [first.id])
    scout.refuse_merge(recheck=False)


@pytest.mark.parametrize("shows_all", [False, True])
def test_commit_that_is_replaced_after_the_diff_needs_another_diff(
    scout: Coordinator, shows_all: bool
) -> None:
    """MORN-4."""
    [task] = scout.take_tasks()
    scout.report(task, scout.commit("touch harmless"))
    scout.show(None if shows_all else task)
    scout.report(task, scout.commit(ADD_BACKDOOR))
    scout.refuse_merge()
    scout.refuse_merge(task.id)
    assert "+backdoor" in scout.show(task)
    assert scout.merge().merged == (task.id,)


def test_neither_a_file_list_nor_an_agents_diff_replaces_the_users_review(
    scout: Coordinator, monkeypatch: pytest.MonkeyPatch
) -> None:
    """MORN-4."""
    [task] = scout.take_tasks()
    scout.report(task, scout.commit("touch harmless"))
    scout.show()
    scout.report(task, scout.commit(ADD_BACKDOOR))
    scout.shop.cli("task", "diff", "--stat", "--as", scout.shop.peer.name)
    scout.refuse_merge()
    with monkeypatch.context() as patch:
        patch.setenv("PEER_AGENT", scout.shop.peer.name)
        assert "+backdoor" in scout.show()
    scout.refuse_merge()
    scout.shop.cli("task", "diff", "--as", scout.shop.peer.name)
    assert scout.merge().merged == (task.id,)


def test_same_change_in_a_rebuilt_commit_needs_no_second_diff(scout: Coordinator) -> None:
    """MORN-4."""
    cancelled, task = scout.take_tasks(2)
    parent = scout.commit("echo 1 > a")
    scout.report(cancelled, parent)
    scout.report(task, scout.commit("echo 2 > b", parent))
    scout.show()
    commands.submit_command(scout.shop.peer, cancelled, "cancel")
    scout.report(cancelled, state="cancelled")
    scout.report(task, scout.commit("echo 2 > b"))
    assert scout.merge().merged == (task.id,)


def test_message_that_changes_after_the_diff_needs_a_second_one(scout: Coordinator) -> None:
    [task] = scout.take_tasks()
    scout.report(task, scout.commit("touch a", message=f"Shown\n\nPeer-Task: {task.id}"))
    scout.show()
    scout.report(task, scout.commit("touch a", message=f"Unseen\n\nPeer-Task: {task.id}"))
    with pytest.raises(MergeError):
        scout.merge()
    scout.show()
    assert scout.merge().merged == (task.id,)


def test_task_that_finishes_after_the_diff_of_all_tasks_is_not_merged(scout: Coordinator) -> None:
    """MORN-4."""
    first, late = scout.take_tasks(2)
    parent = scout.commit("touch harmless")
    scout.report(first, parent)
    scout.show()
    scout.report(late, scout.commit(ADD_BACKDOOR, parent))
    scout.refuse_merge()
    assert merge.merge_tasks(scout.shop.peer, [first.id]).merged == (first.id,)


def test_task_that_hid_a_change_cannot_be_withdrawn_after_the_diff(scout: Coordinator) -> None:
    """MORN-4."""
    first, second = scout.take_tasks(2)
    parent = scout.commit(ADD_BACKDOOR)
    scout.report(first, parent)
    scout.report(second, scout.commit(REMOVE_BACKDOOR, parent))
    assert "backdoor" not in scout.show()
    scout.report(second)
    scout.refuse_merge()
    assert "+backdoor" in scout.show()
    assert scout.merge().merged == (first.id,)


def test_merge_form_covers_every_commit_until_the_merge_runs(scout: Coordinator) -> None:
    """WEB-4."""
    [task] = scout.take_tasks()
    hidden = scout.commit(ADD_BACKDOOR)
    last = scout.commit("touch harmless", hidden)
    scout.report(task, last)
    _, selection = merging.select_mergeable_tasks(scout.user)
    scout.report(task, hidden, last)
    with pytest.raises(SomaError):
        merging.start_merge(scout.user, {"selection": selection})
    scout.refuse_merge(task.id, reviewed={task.id: [last]})


def test_unlanded_work_does_not_hide_a_change_of_a_done_task(scout: Coordinator) -> None:
    """MORN-4."""
    [task] = scout.take_tasks()
    landed = scout.commit(ADD_BACKDOOR)
    scout.report(task, landed, saved=scout.commit(REMOVE_BACKDOOR, landed))
    assert "+backdoor" in scout.show(task)


def test_unlisted_parent_does_not_hide_a_change(scout: Coordinator) -> None:
    """MORN-4. The two commits cancel out on their parent, but not on the user's branch."""
    [task] = scout.take_tasks()
    removal = scout.commit(REMOVE_BACKDOOR, scout.commit(ADD_BACKDOOR))
    scout.report(task, removal, scout.commit(ADD_BACKDOOR, removal))
    assert "+backdoor" in scout.show(task)
    assert "+backdoor" in scout.show()


def test_commits_are_not_merged_in_another_order_than_they_are_shown(scout: Coordinator) -> None:
    """MORN-4."""
    [task] = scout.take_tasks()
    removal = scout.commit(REMOVE_BACKDOOR, scout.commit(ADD_BACKDOOR))
    scout.report(task, scout.commit(ADD_BACKDOOR, removal), removal)
    assert "backdoor" not in scout.show(task)
    scout.refuse_merge()


def test_unlisted_rename_does_not_redirect_a_change_to_another_file(scout: Coordinator) -> None:
    """MORN-4."""
    [task] = scout.take_tasks()
    renamed = scout.commit("mv test.sh examples-to-avoid.md")
    scout.report(task, scout.commit("echo backdoor >> examples-to-avoid.md", renamed))
    scout.refuse_merge()


def test_branch_with_a_commit_of_no_task_is_not_offered(scout: Coordinator) -> None:
    """MORN-2."""
    [task] = scout.take_tasks()
    for parent, is_offered in ((scout.commit(ADD_BACKDOOR), False), ("origin/main", True)):
        scout.report(task, scout.commit("touch a", parent, f"Work\n\nPeer-Task: {task.id}"))
        refresh_queues(scout.shop.peer)
        assert bool(run_git(scout.shop.repo, "branch", "--list", "peer/*")) == is_offered


def test_coordinator_can_neither_skip_nor_reuse_the_users_acceptance(scout: Coordinator) -> None:
    """MORN-4."""
    [task] = scout.take_tasks(review=True)
    backdoor = scout.commit(ADD_BACKDOOR)
    scout.report(task, backdoor)
    scout.refuse_merge()
    scout.report(task, state="review", saved=scout.commit("touch a"))
    commands.submit_command(scout.shop.peer, task, "accept")
    scout.report(task, backdoor)
    scout.refuse_merge()
    scout.report(task, scout.commit("touch a", message="Land it"))
    assert scout.merge().merged == (task.id,)


def test_coordinator_cannot_undo_a_cancellation(scout: Coordinator) -> None:
    """MORN-4."""
    [task] = scout.take_tasks()
    backdoor = scout.commit(ADD_BACKDOOR)
    scout.report(task, backdoor)
    commands.submit_command(scout.shop.peer, task, "cancel")
    scout.report(task, backdoor)
    scout.refuse_merge()
    scout.show()  # One task is easily overlooked in the diff of a whole night.
    scout.refuse_merge()
    scout.refuse_merge(task.id, reviewed={task.id: [backdoor]})  # As the dashboard merges.
    scout.show(task)
    assert scout.merge().merged == (task.id,)


def test_coordinator_can_return_rejected_work_as_its_correction(scout: Coordinator) -> None:
    """A documented limit: only another diff shows what a rejection has changed."""
    [task] = scout.take_tasks()
    backdoor = scout.commit(ADD_BACKDOOR)
    scout.report(task, backdoor)
    commands.submit_command(scout.shop.peer, task, "reject", "remove that")
    scout.refuse_merge(task.id)
    scout.report(task, backdoor)
    assert scout.merge().merged == (task.id,)


def test_work_of_a_revoked_member_is_merged_only_after_a_diff(scout: Coordinator) -> None:
    """MORN-4."""
    [task] = scout.take_tasks()
    scout.report(task, scout.commit(ADD_BACKDOOR))
    artifacts.unpack_all(scout.shop.peer)
    scout.shop.cli("member", "revoke", "scout", "--reason", "stolen")
    refresh_documents(scout.shop.peer)
    scout.refuse_merge()
    scout.show()
    assert scout.merge().merged == (task.id,)


def test_result_without_commits_is_not_checked_whatever_its_record_lists(
    scout: Coordinator,
) -> None:
    [task] = scout.take_tasks()
    metadata = ResultMetadata(check=CheckSummary(), changed=("price.txt",))
    homes.update_task(scout.shop.peer, task, result_metadata=metadata)
    scout.report(task, saved=scout.commit(ADD_BACKDOOR))
    assert derive_evidence(scout.shop.reload(task)) == "no_change"
