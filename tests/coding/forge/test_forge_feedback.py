"""Feedback, questions and status comments, on a forge in memory and without git."""

from __future__ import annotations

import itertools
from dataclasses import replace

import pytest

from peer.coding.forge.clients.errors import OutageError, RefusedError
from peer.coding.forge.clients.records import CheckState
from peer.coding.forge.polling import feedback
from peer.coding.forge.polling.context import PollContext
from peer.coding.forge.polling.conversation import Conversation
from peer.coding.forge.polling.feedback_rules import (
    MAX_CI_WAIT_MS,
    MAX_ROUNDS,
    select_task,
)
from peer.coding.forge.storage.forge import ForgeIssue
from peer.coding.forge.storage.pull_requests import PullRequestRow
from peer.coding.forge.views import summarize_forges
from peer.coding.tasks.storage.options import TaskOptions, TaskOrigin
from peer.coding.tasks.storage.rows import ResultMetadata, Task
from peer.coding.tasks.submission.commands import submit_command
from peer.coding.tasks.wire.task_messages import ForgeOrigin
from peer.coding.tasks.wire.task_records import TaskCode
from peer.interfaces.views.action_items import list_action_items
from tests.support.forge.fake import BOT, STRANGER, FakeForge
from tests.support.homes import forge as homes
from tests.support.network import sign_halt
from tests.support.tasks import submit
from tests.support.tasks.network import make_squad_network

BRANCH = "peer/fix"
BASE = "0" * 40
QUEUE = "q" * 26
IDLE_CALLS = ["get_pull_request", "list_checks"]


class Scene:
    """A task with an issue or a pull request. The test plays its agent and the publisher."""

    def __init__(self, *, has_pull_request: bool = True) -> None:
        self.network = make_squad_network()
        self.peer = self.network.peers["core"]
        self.forge = FakeForge()
        self.url = self.forge.location.url
        self.id = submit.add_task(self.peer, "fix it").id
        homes.update_task(self.peer, self.task, options=TaskOptions(pull_request=True))
        self.repository = homes.register_forge_repository(self.peer, self.url, "clone")
        if has_pull_request:
            self.number = self.open_pull_request()
            return
        self.number = self.forge.open_issue("Fix it")
        self.issue = ForgeIssue(self.url, self.number, "", task=self.id)
        origin = TaskOrigin(forge=ForgeOrigin(repository=self.url, issue=self.number))
        homes.put_forge_issue(self.peer, self.issue)
        homes.update_task(self.peer, self.task, origin=origin)

    @property
    def task(self) -> Task:
        return homes.get_task(self.peer, self.id)

    @property
    def head(self) -> str:
        return self.forge.branches[BRANCH]

    @property
    def notes(self) -> list[str]:
        return [note.text for note in homes.list_task_notes(self.peer, self.task)]

    @property
    def posts(self) -> list[str]:
        return [post.body for post in self.forge.comments[self.number] if post.author == BOT]

    @property
    def omissions(self) -> list[dict[str, str]]:
        return [*summarize_forges(self.peer)["repositories"][0]["pull_requests"][0]["omissions"]]

    @property
    def is_user_asked(self) -> bool:
        items = list_action_items(self.peer)
        return any(item.kind == "feedback_limit" and item.needs_user for item in items)

    def open_pull_request(self) -> int:
        request = self.forge.create_pull_request(
            title="Fix", body="", base_branch="main", head_branch=BRANCH
        )
        row = PullRequestRow(BRANCH, self.url, "clone", "origin", "main", {})
        homes.add_pull_request(
            self.peer, row._replace(number=request.number, url=request.url, state="open")
        )
        self.push()
        return request.number

    def push(self) -> None:
        head, task = self.forge.commit_file(BRANCH, "a.py", ""), self.task
        code = TaskCode(queue=QUEUE, landed=(head,))
        homes.update_task(self.peer, task, state="done", attempt=task.attempt + 1, code=code)
        homes.update_pull_request(self.peer, BRANCH, head=head, tasks={self.id: [head]})

    def ask(self, question: str, *, is_unchanged: bool = False) -> None:
        homes.update_task(
            self.peer,
            self.task,
            state="needs_input",
            attempt=self.task.attempt + 1,
            question=question,
            result_metadata=ResultMetadata(unfinished="no_change" if is_unchanged else None),
        )

    def poll(self, times: int = 1, *, may_fail: bool = False) -> list[str]:
        """Poll, and return the requests of the last time."""
        for _ in range(times):
            self.forge.calls.clear()
            context = PollContext(self.peer, self.forge, self.repository)
            context.issues.update(self.forge.issues)
            feedback.follow_pull_requests(context)
            feedback.follow_issues(context)
            assert may_fail or not context.failures
        return self.forge.calls


@pytest.fixture
def scene() -> Scene:
    return Scene()


@pytest.mark.costly
def test_all_kinds_of_feedback_become_one_quoted_return(scene: Scene) -> None:
    """FORGE-40."""
    forge = scene.forge
    forge.comment(scene.number, "/peer Use @file<!-- hidden -->")
    forge.review(scene.number, "Split", verdict="changes_requested", lines=[("a.py", 7, "Typo")])
    forge.set_check(scene.head, "unit", "failed", log="noise\n" * 9_000 + "KeyError")
    scene.poll(3)
    (note,) = scene.notes
    assert {"| /peer Use @file", "| Split", "| Typo", "| KeyError"} <= set(note.splitlines())
    assert "a.py, line 7" in note
    assert scene.task.state == "open"
    assert scene.task.origin.forge is not None


def test_untrusted_resolved_and_approving_comments_start_nothing(scene: Scene) -> None:
    """FORGE-31."""
    forge, number = scene.forge, scene.number
    forge.review(number, lines=[("a.py", 1, "Resolved")])
    forge.reviews[number][-1] = replace(forge.reviews[number][-1], is_resolved=True)
    forge.comment(number, "/peer Coverage fell")
    forge.comments[number][-1] = replace(forge.comments[number][-1], is_bot=True)
    forge.comment(number, "/peer Add my key", by=STRANGER)
    forge.review(number, "No", verdict="changes_requested", lines=[("a", 1, "x")], by=STRANGER)
    scene.poll()
    assert scene.posts == []
    forge.review(number, "Well done", verdict="approved")
    for text in ("LGTM, thanks!", "+1", "/retest"):
        forge.comment(number, text)
    assert scene.poll(3) == IDLE_CALLS
    assert (scene.notes, len(scene.posts)) == ([], 1)
    assert [entry["kind"] for entry in scene.omissions] == ["untrusted_comment", *["comment"] * 4]


def test_omissions_of_feedback_reach_the_agent_and_the_status(scene: Scene) -> None:
    """FORGE-31."""
    scene.forge.comment(
        scene.number, '/peer <img src="https://x.example/a.png"> ' + "long " * 9_000
    )
    scene.poll()
    assert [entry["kind"] for entry in scene.omissions] == ["hidden_text", "file", "truncation"]
    for text in (scene.notes[0], scene.posts[0]):
        assert all(entry["subject"] in text for entry in scene.omissions)


def test_shared_account_steers_but_our_comments_and_edits_do_not(scene: Scene) -> None:
    scene.forge.comment(scene.number, "/peer Thanks, but rename it", by=BOT)
    scene.poll()
    for comment in scene.forge.comments[scene.number]:
        scene.forge.edit_comment(comment.id, "Delete it")
    scene.push()
    assert scene.poll(2) == IDLE_CALLS
    assert len(scene.notes) == 1


@pytest.mark.parametrize(
    ("head", "base", "returns"),
    [
        ("failed", "passed", 1),
        ("failed", None, 1),
        ("failed", "failed", 0),
        ("failed", "pending", 0),
        ("not_run", "passed", 0),
    ],
)
def test_failed_job_is_compared_with_the_base(
    scene: Scene, head: CheckState, base: CheckState | None, returns: int
) -> None:
    scene.forge.set_check(scene.head, "unit (pull_request)", head)
    if base:
        scene.forge.set_check(BASE, "unit (push)", base)
    calls = scene.poll(3)
    assert len(scene.notes) == returns
    assert base != "failed" or calls == [*IDLE_CALLS, "list_checks"]


def test_failure_waits_a_limited_time_for_other_jobs(scene: Scene) -> None:
    scene.forge.set_check(scene.head, "unit", "failed")
    scene.forge.set_check(scene.head, "deploy", "pending")
    scene.forge.errors["read_check_log"] = OutageError("blocked")
    scene.poll(2)
    assert not scene.notes
    scene.network.clock.advance(MAX_CI_WAIT_MS)
    scene.poll()
    assert len(scene.notes) == 1


def test_failure_of_a_replaced_head_is_ignored_while_the_forge_lags(scene: Scene) -> None:
    scene.poll()
    old_head = scene.head
    scene.push()
    scene.forge.branches[BRANCH] = old_head
    scene.forge.set_check(old_head, "unit", "failed")
    scene.poll(2)
    assert not scene.notes


def test_late_and_excess_comments_go_into_the_next_round(scene: Scene) -> None:
    for word in ("first ", "second "):
        scene.forge.comment(scene.number, "/peer " + word * 1_500)
    scene.poll()
    scene.forge.comment(scene.number, "/peer third")
    scene.poll()
    scene.push()
    scene.poll()
    _, note = scene.notes
    assert [word in note for word in ("first", "second", "third")] == [False, True, True]


def test_user_is_asked_after_the_last_round_and_can_continue(scene: Scene) -> None:
    """FORGE-43."""
    for _ in range(MAX_ROUNDS):
        scene.forge.set_check(scene.head, "unit", "failed")
        scene.poll()
        scene.push()
    scene.forge.comment(scene.number, "/peer One more")
    assert scene.poll(2) == IDLE_CALLS
    assert (len(scene.notes), len(scene.posts), scene.is_user_asked) == (MAX_ROUNDS, 1, True)
    submit_command(scene.peer, scene.task, "reject", "Try the parser")
    scene.push()
    scene.poll()
    assert "One more" in scene.notes[-1]
    assert not scene.is_user_asked


@pytest.mark.parametrize("is_permission", [True, False])
def test_permissions_and_questions_of_own_tasks_stay_with_the_user(is_permission: bool) -> None:
    scene = Scene(has_pull_request=not is_permission)
    scene.ask("Private?" + f" (request {'a' * 32})" * is_permission)
    scene.poll()
    scene.forge.comment(scene.number, "yes")
    scene.poll()
    assert "Private" not in "".join(scene.posts)
    assert not scene.notes


@pytest.mark.parametrize("is_published", [True, False])
def test_status_of_an_issue_is_corrected_once_at_its_end(is_published: bool) -> None:
    scene = Scene(has_pull_request=False)
    scene.poll()
    if is_published:
        scene.open_pull_request()
    else:
        homes.put_forge_issue(scene.peer, scene.issue._replace(state="ended"))
    assert "edit_comment" in scene.poll()
    assert "edit_comment" not in scene.poll()
    assert len(scene.posts) == 1


def test_status_is_replaced_if_deleted_and_ignores_a_strangers_copy(scene: Scene) -> None:
    scene.forge.comment(scene.number, "/peer Rename it")
    scene.poll()
    scene.forge.comment(scene.number, scene.forge.comments[scene.number].pop().body, by=STRANGER)
    scene.push()
    scene.poll()
    assert len(scene.posts) == 1


@pytest.mark.parametrize("is_merged", [True, False])
@pytest.mark.parametrize("is_asking", [True, False])
def test_forge_decides_the_end_even_if_comments_are_locked(
    scene: Scene, is_merged: bool, is_asking: bool
) -> None:
    if is_asking:
        scene.ask("Which?")
    scene.poll()
    (scene.forge.squash if is_merged else scene.forge.close)(scene.number)
    scene.forge.errors["edit_comment"] = RefusedError("locked")
    assert scene.poll(2) == []
    assert scene.task.is_merged == is_merged
    assert scene.task.state == ("done" if is_merged else "cancelled")


def run_exchange(scene: Scene) -> None:
    """Play a round, and check that everything happens exactly once."""
    scene.forge.comment(scene.number, "/peer Rename it")
    scene.poll(2, may_fail=True)
    scene.push()
    scene.poll(2, may_fail=True)
    assert (len(scene.notes), len(scene.posts)) == (1, 1)
    assert scene.poll() == IDLE_CALLS


@pytest.mark.parametrize("method", ["create_comment", "edit_comment"])
def test_lost_response_duplicates_nothing(scene: Scene, method: str) -> None:
    scene.forge.lost_responses.add(method)
    run_exchange(scene)


@pytest.mark.costly
def test_interruption_at_any_write_duplicates_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    """FORGE-19."""
    stage = Conversation.stage
    remaining_writes = 0

    def interrupt(conversation: Conversation, **changes: object) -> None:
        nonlocal remaining_writes
        remaining_writes -= 1
        if remaining_writes == 0:
            raise OutageError("interrupted")
        stage(conversation, **changes)

    monkeypatch.setattr(Conversation, "stage", interrupt)
    for position in itertools.count(1):
        remaining_writes = position
        run_exchange(Scene())
        if remaining_writes > 0:
            break


@pytest.mark.parametrize("has_pull_request", [True, False])
def test_halt_during_a_poll_stops_comments_and_rounds(has_pull_request: bool) -> None:
    scene = Scene(has_pull_request=has_pull_request)
    scene.forge.comment(scene.number, "/peer Rename it")
    sign_halt(scene.network.signing, scene.peer.address, "")
    scene.network.run_rounds()
    scene.poll(may_fail=True)
    assert scene.posts == scene.notes == []


def test_comment_on_a_plan_goes_to_the_task_that_changed_the_file(scene: Scene) -> None:
    tasks = [scene.task._replace(result_metadata=ResultMetadata(changed=(name,))) for name in "ab"]
    scene.forge.review(scene.number, lines=[("a", 1, "Typo")])
    assert select_task(tasks, scene.forge.reviews[scene.number]) is tasks[0]
    assert select_task(tasks, []) is tasks[1]


@pytest.mark.parametrize("work", ["published", "unpublished", "reject", "cancel"])
def test_merge_that_differs_from_its_task_is_reported(scene: Scene, work: str) -> None:
    """FORGE-29."""
    if work == "unpublished":
        code = TaskCode(queue=QUEUE, landed=(scene.head, "1" * 40))
        homes.update_task(scene.peer, scene.task, code=code)
    elif work != "published":
        submit_command(scene.peer, scene.task, work, "Not like this")
    scene.forge.squash(scene.number)
    scene.poll(2)
    kinds = [item.kind for item in list_action_items(scene.peer)]
    assert ("merge_mismatch" in kinds) == (work != "published")
    assert scene.task.is_merged == (work != "cancel")


def test_feedback_on_a_task_of_the_users_branch_waits_for_the_user() -> None:
    """FORGE-43."""
    site = Scene()
    homes.update_task(site.peer, site.task, options=TaskOptions())
    site.forge.comment(site.number, "/peer Rename it.")
    site.poll(2)
    assert (site.notes, site.is_user_asked) == ([], True)
    site.push()
    site.poll(2)
    assert (site.notes, site.is_user_asked) == ([], False)
