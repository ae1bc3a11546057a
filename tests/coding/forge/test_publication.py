"""`peer task merge --pr` publishes the reviewed work once, on one branch, or pushes nothing."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import pytest

from peer.coding.code.merging import gate
from peer.coding.code.merging.errors import MergeError
from peer.coding.code.merging.gate import AcceptanceNeededError
from peer.coding.code.merging.merge import merge_tasks
from peer.coding.code.merging.outcome import Publication
from peer.coding.code.merging.rebase import rebase_queues
from peer.coding.forge.clients.errors import BadTokenError, OutageError, RefusedError
from peer.coding.forge.pull_requests import publish
from peer.coding.forge.pull_requests.commits import BranchConflictError
from peer.coding.forge.pull_requests.destination import Destination
from peer.coding.forge.pull_requests.state import has_unpublished_work
from peer.coding.forge.storage.forge import ForgeIssue
from peer.coding.forge.storage.pull_requests import PullRequestRow
from peer.coding.tasks.dispatch import launcher
from peer.coding.tasks.policy.user_review import record_diff
from peer.coding.tasks.storage.options import TaskOptions, TaskOrigin
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.submission.accept import accept_results
from peer.coding.tasks.submission.commands import submit_command
from peer.coding.tasks.wire.task_messages import ForgeOrigin
from soma_protocol.errors import HumanNeededError, SomaError, UsageError
from tests.support.forge.fake import BOT, STRANGER, FakeForge
from tests.support.homes import forge as homes
from tests.support.repositories import run_git
from tests.support.tasks import submit
from tests.support.tasks.git_repositories import RepositoryPeer
from tests.support.tasks.merges import add_task, call, land, plain_shop, shop
from tests.support.web_client import WebClient, fill_decision

pytestmark = pytest.mark.integration

__all__ = ["plain_shop", "shop"]


class Host:
    """A real remote of the user's repository, with a fake forge for its pull requests."""

    def __init__(self, shop: RepositoryPeer) -> None:
        self.shop = shop
        self.forge = FakeForge()
        self.path = shop.repo.parent / "remote"
        run_git(shop.repo, "clone", "-q", ".", str(self.path))
        run_git(shop.repo, "remote", "add", "-f", "origin", str(self.path))

    def publish(self, *tasks: Task) -> Publication:
        ids = [task.id for task in tasks]
        (publication,) = publish.publish_tasks(self.shop.peer, ids, forge=self.forge).pull_requests
        return publication

    def refuse(self, error: type[BaseException], *tasks: Task) -> None:
        before = (run_git(self.path, "show-ref"), len(self.forge.pull_requests))
        with pytest.raises(error):
            self.publish(*tasks)
        assert (run_git(self.path, "show-ref"), len(self.forge.pull_requests)) == before

    def commit(self, branch: str, name: str, text: str = "by hand\n") -> str:
        run_git(self.path, "switch", "-q", branch)
        commit_file(self.path, name, text)
        run_git(self.path, "switch", "-q", "main")
        return run_git(self.path, "rev-parse", branch)

    def list_files(self, branch: str) -> list[str]:
        return run_git(self.path, "diff", "--name-only", f"main...{branch}").split()


@pytest.fixture
def host(shop: RepositoryPeer) -> Host:
    return Host(shop)


def commit_file(path: Path, name: str, text: str) -> None:
    (path / name).write_text(text)
    run_git(path, "add", name)
    run_git(path, "commit", "-qm", f"Change {name}")


def correct(shop: RepositoryPeer, task: Task, files: dict[str, str]) -> Task:
    submit_command(shop.peer, shop.reload(task), "reject", "Add the missing file.")
    return land(shop, files, task=shop.reload(task))


def test_only_the_task_is_published_on_the_remote_base(shop: RepositoryPeer, host: Host) -> None:
    """FORGE-15."""
    run_git(shop.repo, "switch", "-qc", "never-pushed")
    commit_file(shop.repo, "earlier-notes", "private\n")
    task = land(shop, {"a": "1\n"})
    land(shop, {"unrelated": "1\n"})
    commit_file(shop.repo, "later-notes", "private\n")
    base = host.commit("main", "newer")

    publication = host.publish(task)

    assert host.list_files(publication.branch) == ["a"]
    assert run_git(host.path, "rev-parse", f"{publication.branch}^") == base
    assert (publication.base, publication.omitted_commits) == ("origin/main", 2)


def test_task_that_edits_an_unpushed_file_is_refused(shop: RepositoryPeer, host: Host) -> None:
    """FORGE-15."""
    commit_file(shop.repo, "notes", "private\n")
    host.refuse(MergeError, land(shop, {"notes": "private\nmore\n"}))


def test_nothing_is_pushed_before_every_check_has_passed(shop: RepositoryPeer, host: Host) -> None:
    """FORGE-16."""
    record_diff(shop.peer, [task := land(shop, {"a": "1\n"})], is_combined=True)
    land(shop, {"unseen": "1\n"})
    host.refuse(MergeError)
    host.forge.errors["*"] = BadTokenError("expired")
    host.refuse(BadTokenError, task)
    host.forge.errors.clear()
    host.commit("main", ".peer.toml", 'check = "test ! -e a"\n')
    host.refuse(MergeError, task)
    host.forge.repository = replace(host.forge.repository, can_push=False)
    host.refuse(RefusedError, task)
    assert homes.list_pull_requests(shop.peer) == []


def test_workflow_is_held_in_a_first_result_and_in_a_correction(
    shop: RepositoryPeer, host: Host
) -> None:
    """FORGE-17."""
    path = ".github/workflows/extra.yml"
    task = land(shop, {path: "on: push\n"})
    host.refuse(AcceptanceNeededError)
    accept_results(shop.peer, [task], [path])
    assert host.list_files(host.publish().branch) == [path]
    correct(shop, task, {path: "on: [push]\n"})
    host.refuse(AcceptanceNeededError)


def test_corrections_follow_other_commits_in_the_same_request(
    shop: RepositoryPeer, host: Host
) -> None:
    """FORGE-15."""
    task = land(shop, {"a": "1\n"})
    first = host.publish()
    host.commit("main", "newer")
    for name in ("b", "c"):
        head = host.commit(first.branch, ".peer.toml", f'check = "false {name}"\n')
        assert has_unpublished_work(shop.peer, correct(shop, task, {name: "1\n"}))
        assert host.publish() == replace(first, is_new=False)
        assert run_git(host.path, "rev-parse", f"{first.branch}^@") == head
    assert host.list_files(first.branch) == [".peer.toml", "a", "b", "c"]
    assert not has_unpublished_work(shop.peer, shop.reload(task))
    host.commit(first.branch, "a")
    assert not host.publish(task).is_changed
    correct(shop, task, {"a": "2\n"})
    host.refuse(BranchConflictError)


def test_resolved_conflict_becomes_a_merge_commit(shop: RepositoryPeer, host: Host) -> None:
    """FORGE-15."""
    options = TaskOptions(engine="hand", repo=str(shop.repo), pull_request=True)
    task = land(shop, {"a": "1\n"}, task=submit.add_task(shop.peer, "Fix it", options=options))
    base = host.commit("main", "a")
    branch = host.publish().branch
    head = run_git(host.path, "rev-parse", branch)
    rebase_queues(shop.peer, task.id)
    shop.run_merge_queues()
    land(shop, {"a": "both\n"}, task=shop.reload(task))

    host.publish()

    assert run_git(host.path, "rev-parse", f"{branch}^@").split() == [head, base]
    assert run_git(host.path, "show", f"{branch}:a") == "both"


def test_only_a_dependent_task_joins_an_open_request(shop: RepositoryPeer, host: Host) -> None:
    first = land(shop, {"a": "1\n"})
    record_diff(shop.peer, [first], is_combined=True)
    branch = host.publish().branch
    land(shop, {"b": "1\n"})
    assert host.list_files(host.publish().branch) == ["b"]
    land(shop, {"c": "1\n"}, task=add_task(shop, "Continue", first))
    assert host.publish().branch == branch
    assert host.list_files(branch) == ["a", "c"]
    assert merge_tasks(shop.peer, ()).merged == ()


def test_interrupted_publication_is_completed_without_duplicates(
    shop: RepositoryPeer, host: Host
) -> None:
    """FORGE-19."""
    push = Destination.push

    def crash(*, after_push: bool) -> None:
        def interrupt(self: Destination, row: PullRequestRow, commit: str) -> None:
            if after_push:
                push(self, row, commit)
            raise KeyboardInterrupt

        with pytest.MonkeyPatch.context() as patch, suppress(KeyboardInterrupt):
            patch.setattr(Destination, "push", interrupt)
            host.publish()

    task = land(shop, {"a": "1\n"})
    crash(after_push=False)
    crash(after_push=True)
    host.forge.lost_responses.add("create_pull_request")
    with pytest.raises(OutageError):
        host.publish()
    branch = host.publish().branch
    correct(shop, task, {"b": "1\n"})
    crash(after_push=True)
    assert not host.publish().is_changed
    assert run_git(host.path, "rev-list", "--count", f"main..{branch}") == "2"
    assert len(host.forge.pull_requests) == 1


def test_planted_branch_and_rejected_push_open_no_request(shop: RepositoryPeer, host: Host) -> None:
    """MORN-4. Every peer that knows the task can compute the branch's name."""
    task = land(shop, {"a": "1\n"})
    run_git(host.path, "branch", f"peer/{task.id[:8]}")
    host.refuse(SomaError)
    run_git(host.path, "branch", "-m", f"peer/{task.id[:8]}", "peer")
    host.refuse(SomaError)


def test_strangers_request_from_our_branch_is_not_adopted(shop: RepositoryPeer, host: Host) -> None:
    """FORGE-64. Its author could close it, retarget it or rewrite its description."""
    land(shop, {"a": "1\n"})
    host.forge.lost_responses.add("create_pull_request")
    with pytest.raises(OutageError):
        host.publish()
    host.forge.pull_requests[1] = replace(host.forge.pull_requests[1], author=STRANGER)
    host.refuse(RefusedError)
    host.forge.close(1)
    assert host.publish().is_new
    assert host.forge.pull_requests[2].author == BOT


def test_private_work_waits_when_the_repository_turns_public(
    shop: RepositoryPeer, host: Host
) -> None:
    """FORGE-63."""
    task = land(shop, {"a": "1\n"})
    forge = ForgeOrigin(repository=host.forge.location.url, is_private=True)
    homes.update_task(shop.peer, task, origin=TaskOrigin(forge=forge))
    with pytest.raises(HumanNeededError):
        publish.publish_tasks(shop.peer, [task.id], forge=host.forge, is_automatic=True)
    assert not run_git(host.path, "branch", "--list", "peer/*")
    assert host.publish(task).is_new


def test_description_hides_nothing_and_loads_no_image(shop: RepositoryPeer, host: Host) -> None:
    """FORGE-51."""
    message = "Add a\n\nSee ![](//x.example) <img src=x> fixes <!-- -->#9 `List<T>`."
    host.publish(land(shop, {"a": "1\n"}, message=message))
    body = host.forge.descriptions[1][1]
    assert [mark for mark in ("![", "<img", "<!--", "<T>") if mark in body] == ["<T>"]


def test_secret_in_any_commit_is_not_pushed_unseen(shop: RepositoryPeer, host: Host) -> None:
    """FORGE-17."""
    options = TaskOptions(engine="hand", repo=str(shop.repo), pull_request=True)
    task = submit.add_task(shop.peer, "Fix it", options=options)
    task = land(shop, {"a": "ghp_" + "aB3dE6gH9jK2mN5pQ8sT1vW4yZ7cF0iL3oR6\n"}, task=task)
    host.refuse(AcceptanceNeededError, task)
    task = correct(shop, task, {"a": "1\n"})
    host.refuse(AcceptanceNeededError, task)
    accept_results(shop.peer, [task], ["a"])
    assert host.publish(task).is_new


def test_correction_is_not_pushed_to_a_merged_request(shop: RepositoryPeer, host: Host) -> None:
    task = land(shop, {"a": "1\n"})
    host.publish()
    correct(shop, task, {"b": "1\n"})
    host.forge.squash(1)
    host.refuse(UsageError)


def test_halt_during_the_checks_stops_the_push(
    shop: RepositoryPeer, host: Host, monkeypatch: pytest.MonkeyPatch
) -> None:
    """FORGE-16."""
    land(shop, {"a": "1\n"})
    monkeypatch.setattr(
        publish, "find_work_blocker", lambda peer: "halted" if host.forge.calls else ""
    )
    host.refuse(HumanNeededError)


def test_text_closes_only_its_issue_and_mentions_no_user(shop: RepositoryPeer, host: Host) -> None:
    """FORGE-51."""
    task = land(shop, {"a": "1\n"}, message="Tell @everyone\n\nThis fixes #9 for @admins.")
    url = host.forge.location.url
    homes.register_forge_repository(shop.peer, url, str(shop.repo))
    homes.put_forge_issue(shop.peer, ForgeIssue(url, 7, f"{url}/issues/7", task=task.id))
    message = run_git(host.path, "log", "-1", "--format=%B", host.publish().branch)
    title, body = host.forge.descriptions[1]
    assert body.startswith("Closes #7\n")
    assert "(1 checked)" in body
    assert "@" not in title + body + message
    assert "fixes #9" not in body + message


def test_unknown_host_gets_the_branch(shop: RepositoryPeer, host: Host) -> None:
    task = land(shop, {"a": "1\n"})
    (publication,) = call(shop, "task", "merge", "--pr")["pull_requests"]
    assert publication["url"] is None
    assert call(shop, "task", "show", task.id)["merged"] is False
    run_git(shop.repo, "pull", "-q", "origin", publication["branch"])
    assert call(shop, "task", "show", task.id)["merged"] is True


def test_dashboard_releases_a_held_result_and_links_its_request(
    shop: RepositoryPeer, host: Host, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(launcher, "start_worker", lambda peer: False)
    options = TaskOptions(engine="hand", repo=str(shop.repo), pull_request=True)
    task = submit.add_task(shop.peer, "Fix it", options=options)
    land(shop, {".github/workflows/a.yml": "on: push\n"}, task=task)
    web = WebClient(shop.cli, "core").log_in()
    path = f"/tasks/{task.id}"
    web.post(f"{path}/accept", 303, **fill_decision(web.get(path)))

    url = host.publish().url

    page = web.get(path)
    assert f'href="{url}"' in page
    assert 'action="/merge"' not in page
    assert task.id in web.get("/requests")


def test_rebuild_on_a_private_commit_publishes_nothing(shop: RepositoryPeer, host: Host) -> None:
    """FORGE-15."""
    task = land(shop, {"a": "1\n"})
    host.publish()
    commit_file(shop.repo, "notes", "private\n")
    rebase_queues(shop.peer)
    shop.run_worker("true")
    assert shop.reload(task).code.landed not in ((), task.code.landed)
    accept_results(shop.peer, [shop.reload(task)])
    assert not host.publish().is_changed


def test_correction_of_a_pull_request_that_the_user_opened_is_screened(
    shop: RepositoryPeer,
) -> None:
    """GATE-1: such a correction is pushed without a command."""
    task = land(shop, {"settings.py": "TOKEN = 'ghp_" + "aB3dE6gH9jK2mN5pQ8sT1vW4yZ7cF0iL3oR6'"})
    gate.require_acceptance(shop.peer, [task])
    row = PullRequestRow("peer/a", "", "", "origin", "main", {task.id: []}, state="open")
    homes.add_pull_request(shop.peer, row)
    assert [finding.reason for finding in gate.list_findings(shop.peer, [task])] == ["secret"]
