"""Pass feedback from a forge to the agents, and report their progress there.

A *round* returns a task with all of its pull request's new comments and failed jobs. It
starts only when all earlier work is published, so feedback that arrives meanwhile waits on the
forge. Feedback is marked as handled in the transaction that returns the task.

Only a task that was submitted for a pull request gets rounds. The checkout of any other has the
user's unpublished commits, which text from a forge could draw into a correction.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from peer.coding.forge.clients.errors import NotFoundError, OutageError, RefusedError
from peer.coding.forge.clients.records import Check, Comment, PullRequest
from peer.coding.forge.polling import feedback_rules as rules
from peer.coding.forge.polling.context import PollContext
from peer.coding.forge.polling.conversation import Conversation
from peer.coding.forge.pull_requests.state import has_unpublished_work
from peer.coding.forge.storage.forge import ForgeIssue, ForgeIssueStore
from peer.coding.forge.storage.pull_requests import PullRequestRow, PullRequestStore
from peer.coding.tasks.dispatch import assign
from peer.coding.tasks.lifecycle.states import is_ready
from peer.coding.tasks.lifecycle.transitions import is_allowed
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.submission.commands import stage_command
from peer.coding.tasks.wire.task_messages import ForgeOrigin
from peer.home.local_peer import LocalPeer
from soma_protocol import wire
from soma_protocol.records import replace

# A status gives no reasons, because they can name the team's machines and files.
_OWNER = "the person who runs `peer`"
_WORKING = "The task is queued or in progress."
_CANCELLED = "The task was cancelled, so no agent acts on further comments."
_READY = "The agent's work is pushed and awaits review."


def follow_pull_requests(context: PollContext) -> None:
    """Act on the state, the checks and the comments of each open pull request of a repository."""
    for row in context.peer.home[PullRequestStore].list_open(context.repository.url):
        with context.isolate(f"pull request {row.number}"):
            _PullRequestFollower(context, row).follow()


def follow_issues(context: PollContext) -> None:
    """Report on each issue's task until it has a pull request."""
    for issue in context.peer.home[ForgeIssueStore].list_followed(context.repository.url):
        with context.isolate(f"issue {issue.number}"):
            _follow_issue(context, issue)


def end_tasks(peer: LocalPeer, tasks: Sequence[Task], *, is_merged: bool) -> None:
    """Finish the tasks of a merged pull request in any state, or cancel those of a closed one."""
    with peer.home.transaction():
        # Dependents are merged last, and cancelled first.
        for row_id in sorted((task.row_id for task in tasks), reverse=not is_merged):
            task = peer.home[TaskStore].get_by_row_id(row_id)
            if task.is_merged or _is_cancelled(task):
                continue
            if is_merged:
                stage_command(peer, task, "merged", data={"final": True})
            elif task.state == "submitted" or is_allowed(task, "cancelled"):
                stage_command(peer, task, "cancel", "its pull request was closed")
    assign.sync_tasks(peer, tasks)


def _follow_issue(context: PollContext, issue: ForgeIssue) -> None:
    peer, home = context.peer, context.peer.home
    conversation = Conversation(
        context,
        issue.number,
        issue.feedback,
        lambda text: home[ForgeIssueStore].update(issue, feedback=text),
    )
    row = home[PullRequestStore].find_by_task(issue.task)
    if row is not None and row.number:
        _set_final_status(conversation, f"The work is in pull request #{row.number}.")
    elif issue.state == "ended":
        _set_final_status(conversation, "Work on this issue has ended.")
    elif home[TaskStore].exists(issue.task):
        conversation.save(is_unfinished=True)
        status = _describe_unfinished(peer, [home[TaskStore].get(issue.task)])
        conversation.set_status(status or "The task has finished without a pull request.")


def _set_final_status(conversation: Conversation, text: str) -> None:
    """Correct the status comment, if there is one, unless its issue is deleted or locked."""
    if conversation.state.status_id or conversation.state.is_unfinished:
        with suppress(NotFoundError, RefusedError):
            conversation.set_status(text)
    conversation.save(is_unfinished=False)


def _is_cancelled(task: Task) -> bool:
    return task.state == "cancelled" or task.pending_action == "cancel"


def _is_paused(task: Task) -> bool:
    actions = {command.action for command in task.pending_commands}
    return task.state == "needs_input" and actions <= {"tell"}


def _describe_unfinished(peer: LocalPeer, tasks: Sequence[Task]) -> str:
    """Return the status of some tasks, or "" if they are done and their work is published."""
    if all(map(_is_cancelled, tasks)):
        return _CANCELLED
    for task in tasks:
        if task.state == "failed":
            return f"Task `{task.id[:8]}` has failed, and {_OWNER} can retry it."
        if _is_paused(task):
            return f"Task `{task.id[:8]}` is waiting for {_OWNER}."
    if not all(map(is_ready, tasks)):
        return _WORKING
    if any(has_unpublished_work(peer, task) for task in tasks):
        return f"The result is not pushed yet. It may need a review by {_OWNER}."
    return ""


class _PullRequestFollower:
    """One poll of one pull request."""

    def __init__(self, context: PollContext, row: PullRequestRow) -> None:
        self._context = context
        self._peer = context.peer
        self._row = row
        self._request: PullRequest = context.forge.get_pull_request(row.number)
        self._conversation = Conversation(
            context,
            row.number,
            row.feedback,
            lambda text: context.peer.home[PullRequestStore].update(row.branch, feedback=text),
        )

    def follow(self) -> None:
        """Record the end of the pull request, or else pass on its feedback and set its status."""
        conversation = self._conversation
        if self._request.state != "open":
            self._finish()
            return
        tasks = self._list_tasks()
        is_automatic = all(task.options.pull_request for task in tasks)
        if 0 < conversation.state.attempts_at_limit < sum(task.attempt for task in tasks):
            # The user has returned it. Without rounds, that is the answer to the waiting comments.
            answered = [] if is_automatic else [each.id for each in conversation.read_requests()]
            handled = (*conversation.state.handled, *answered)
            conversation.save(rounds=0, attempts_at_limit=0, handled=handled, activity=None)
        if status := _describe_unfinished(self._peer, tasks):
            self._resolve_problem()
        else:
            status = self._handle_feedback(tasks, is_automatic=is_automatic)
        if count := conversation.state.rounds:
            status += f"\n\nAutomatic rounds of feedback: {count} of {rules.MAX_ROUNDS}."
        # A stranger must not be able to cause a comment.
        omissions = set(conversation.state.omissions) - {rules.UNTRUSTED_COMMENTS}
        if status != _READY or omissions or conversation.state.status_id:
            conversation.set_status(status)

    def _list_tasks(self) -> list[Task]:
        store = self._peer.home[TaskStore]
        tasks = map(store.get, filter(store.exists, self._row.tasks))
        return [task for task in tasks if not _is_cancelled(task)]

    def _finish(self) -> None:
        # The row changes last, so that the next poll completes an interrupted call.
        state = self._request.state
        if state == "merged":
            self._warn_of_mismatches()
        end_tasks(self._peer, self._list_tasks(), is_merged=state == "merged")
        self._resolve_problem()
        _set_final_status(self._conversation, f"The pull request was {state}, so work has ended.")
        with self._peer.home.transaction():
            self._peer.home[PullRequestStore].update(self._row.branch, state=state)

    def _warn_of_mismatches(self) -> None:
        """Tell the user if the merge has omitted a correction or included a cancelled task."""
        peer, store = self._peer, self._peer.home[TaskStore]
        for task in map(store.get, filter(store.exists, self._row.tasks)):
            short_id = task.id[:8]
            if _is_cancelled(task):
                detail = f"although task {short_id} was cancelled"
                remedy = "revert the pull request if you do not want its changes"
            elif has_unpublished_work(peer, task):
                detail = f"without the last correction of task {short_id}"
                remedy = f"`peer task fetch {short_id}` puts the correction on a local branch"
            elif is_ready(task) or task.is_merged or task.result_metadata.unfinished == "no_change":
                continue
            else:
                detail = f"before task {short_id} had finished its correction"
                remedy = "submit a new task if you still need the correction"
            text, now_ms = f"{self._row.url} was merged {detail}", peer.clock.wall_ms()
            with peer.home.transaction():
                peer.home.problems.open("merge_mismatch", "warn", text, remedy, now_ms, short_id)

    def _handle_feedback(self, tasks: Sequence[Task], *, is_automatic: bool) -> str:
        """Start a round or ask the user if there is feedback, and return the new status."""
        conversation = self._conversation
        state, activity = conversation.state, self._request.activity
        comments: list[Comment] = []
        used_rounds = state.rounds if is_automatic else rules.MAX_ROUNDS
        can_deliver = state.has_waiting_comments and used_rounds < rules.MAX_ROUNDS
        if activity != state.activity or can_deliver:
            comments = conversation.read_requests()
            conversation.save(activity=activity, has_waiting_comments=bool(comments))
        feedback = replace(
            self._examine_head(), has_comments=conversation.state.has_waiting_comments
        )
        decision = rules.decide_round(feedback, used_rounds)
        if decision == "ask_user":
            self._ask_user(tasks)
            return f"There is more feedback, which is waiting for {_OWNER}."
        self._resolve_problem()
        if decision == "return":
            self._start_round(tasks, feedback, rules.select_fitting_comments(comments))
            return _WORKING
        if feedback.is_base_failing:
            return f"{_READY} Jobs that fail or are pending on the base branch start no round."
        return _READY

    def _examine_head(self) -> rules.Feedback:
        """Return the failed jobs of the head that have caused no round yet."""
        conversation, head, pushed = self._conversation, self._request.head_commit, self._row.head
        if head != conversation.state.head:
            conversation.save(head=head, failing_since_ms=0)
        elif pushed not in (head, conversation.state.pushed_head):
            return rules.Feedback()  # The forge has not noticed our push yet.
        checks = self._context.forge.list_checks(head)
        failed = [
            check
            for check in checks
            if check.state == "failed"
            and self._identify_failure(check) not in conversation.state.handled
        ]
        # A job without a result on the base is kept, as many workflows run only for pull requests.
        base = self._context.forge.list_checks(self._request.base_commit) if failed else []
        excluded = rules.select_jobs(base, "failed") | rules.select_jobs(base, "pending")
        failures = tuple(check for check in failed if rules.get_job_name(check) not in excluded)
        now_ms = self._peer.clock.wall_ms()
        since_ms = conversation.state.failing_since_ms or now_ms
        conversation.save(pushed_head=pushed, failing_since_ms=since_ms if failures else 0)
        return rules.Feedback(
            failures=failures,
            is_base_failing=len(failures) < len(failed),
            is_ci_running=bool(rules.select_jobs(checks, "pending")),
            failing_for_ms=now_ms - since_ms,
        )

    def _identify_failure(self, check: Check) -> str:
        return f"check {self._request.head_commit} {check.id}"

    def _start_round(
        self, tasks: Sequence[Task], feedback: rules.Feedback, comments: Sequence[Comment]
    ) -> None:
        context, conversation = self._context, self._conversation
        logs = {check.id: self._read_log(check) for check in feedback.failures[: rules.MAX_LOGS]}
        handled = (
            *conversation.state.handled,
            *(comment.id for comment in comments),
            *map(self._identify_failure, feedback.failures),
        )
        url, is_private = context.repository.url, context.settings.is_private
        # This restricts the task, which now gets text from the forge.
        data = {"forge": wire.dump(ForgeOrigin(repository=url, is_private=is_private))}
        note = rules.format_note(feedback, comments, logs)
        note = rules.append_omissions(note, conversation.state.omissions)
        task = rules.select_task(tasks, comments)
        conversation.check_halt()
        with self._peer.home.transaction():
            stage_command(self._peer, self._peer.home[TaskStore].get(task.id), "reject", note, data)
            conversation.stage(handled=handled, rounds=conversation.state.rounds + 1)
        assign.sync_tasks(self._peer, [task])

    def _read_log(self, check: Check) -> str:
        # Logs come from another host, which a firewall may block for good.
        with suppress(NotFoundError, OutageError, RefusedError):
            return self._context.forge.read_check_log(check)
        return ""

    def _ask_user(self, tasks: Sequence[Task]) -> None:
        home, url = self._peer.home, self._row.url
        if url in home.problems.get_subjects("feedback_limit"):
            return
        with home.transaction():
            self._conversation.stage(attempts_at_limit=sum(task.attempt for task in tasks))
            home.problems.open_or_update(
                "feedback_limit",
                "critical",
                f"{url} has feedback that gets no automatic round",
                f"finish it by hand, or continue with `peer task reject {tasks[-1].id[:8]} TEXT`",
                self._peer.clock.wall_ms(),
                url,
            )

    def _resolve_problem(self) -> None:
        home = self._peer.home
        if self._row.url in home.problems.get_subjects("feedback_limit"):
            with home.transaction():
                home.problems.resolve("feedback_limit", self._peer.clock.wall_ms(), self._row.url)
