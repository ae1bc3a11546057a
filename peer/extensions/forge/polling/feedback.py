"""Pass feedback from a forge to the agents, and report their questions and progress there.

A *round* returns a task with all of its pull request's new comments, failed jobs and conflicts. It
starts only when all earlier work is published, so feedback that arrives meanwhile waits on the
forge. Feedback is marked as handled in the transaction that returns or answers the task.

Comments are read only after new activity, and results of comparisons with the base are stored.
An idle poll therefore reads only each pull request and the checks of one commit.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from contextlib import suppress

from peer.extensions.engines.acp.permissions import is_permission_question
from peer.extensions.forge.clients.errors import NotFoundError, OutageError, RefusedError
from peer.extensions.forge.clients.records import Check, Comment, PullRequest
from peer.extensions.forge.polling import feedback_rules as rules
from peer.extensions.forge.polling.context import PollContext
from peer.extensions.forge.polling.conversation import Conversation, list_status_comments
from peer.extensions.forge.polling.intake import cancel_duplicate
from peer.extensions.forge.polling.issues import find_current_task, is_started_by_label
from peer.extensions.forge.pull_requests import rounds
from peer.extensions.forge.pull_requests.state import has_unpublished_work
from peer.extensions.forge.storage.forge import ForgeIssue, ForgeIssueStore
from peer.extensions.forge.storage.pull_requests import PullRequestRow, PullRequestStore
from peer.extensions.tasks.dispatch import assign
from peer.extensions.tasks.lifecycle.merge_state import is_paused_by_baseline
from peer.extensions.tasks.lifecycle.states import is_ready
from peer.extensions.tasks.storage.rows import Task
from peer.extensions.tasks.storage.store import TaskStore
from peer.extensions.tasks.submission.commands import stage_command
from peer.extensions.tasks.wire.task_messages import ForgeOrigin
from peer.kernel.base.local_peer import LocalPeer
from soma_protocol import wire
from soma_protocol.errors import UsageError
from soma_protocol.records import replace

# A status gives no reasons, because they can name the team's machines and files.
_OWNER = "the person who runs `peer`"
_WORKING = "The task is queued or in progress."
_CANCELLED = "The task was cancelled, so no agent acts on further comments."
_PUBLISHED = "The work is in pull request #"
_READY = "The agent's work is pushed and awaits review."


def follow_pull_requests(context: PollContext) -> None:
    """Act on the state, the checks and the comments of each open pull request of a repository."""
    for row in context.peer.home[PullRequestStore].list_open(context.repository.url):
        with context.isolate(f"pull request {row.number}"):
            _PullRequestFollower(context, row).follow()


def follow_issues(context: PollContext) -> None:
    """Report on each issue's task, and relay its questions, until it has a pull request."""
    for issue in context.peer.home[ForgeIssueStore].list_followed(context.repository.url):
        with context.isolate(f"issue {issue.number}"):
            _follow_issue(context, issue)


def refuse_duplicate_work(context: PollContext, number: int) -> None:
    """Raise UsageError if an issue has another account's task or another peer's pull request."""
    own = context.peer.home[ForgeIssueStore].find(context.repository.url, number)
    if find_current_task(context.peer, own):
        return
    for comment in list_status_comments(context, number):
        if own and own.task and comment.author == context.account:
            continue
        if _WORKING in comment.body and comment.author != context.account:
            raise UsageError(
                f"{comment.author} already has a task for issue {number}",
                "if that has stopped, delete its status comment on the issue",
            )
        if match := re.search(rf"{_PUBLISHED}(\d+)", comment.body):
            with suppress(NotFoundError):
                request = context.forge.get_pull_request(int(match[1]))
                if request.state == "open":
                    raise UsageError(
                        f"issue {number} already has the pull request {request.url}",
                        "request changes there, or close it first",
                    )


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
        _set_final_status(conversation, f"{_PUBLISHED}{row.number}.")
    elif issue.state == "ended":
        _set_final_status(conversation, "Work on this issue has ended.")
    elif home[TaskStore].exists(issue.task):
        is_watched = is_started_by_label(home[TaskStore].get(issue.task), issue)
        if is_watched and (other := conversation.claim(issue.label_event, issue.task, _WORKING)):
            _set_final_status(conversation, "Another machine is working on this issue.")
            cancel_duplicate(context, issue, other)
            return
        conversation.save(is_unfinished=True)
        current = context.issues.get(issue.number)
        activity = str(current.updated_ms) if current else conversation.state.activity
        _relay_question(conversation, [home[TaskStore].get(issue.task)], activity)
        status = _describe_unfinished(peer, conversation, [home[TaskStore].get(issue.task)])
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


def _may_ask_on_forge(conversation: Conversation, task: Task) -> bool:
    """Return whether a task has a question that the forge may show and answer.

    Only the user grants permissions, or reads the questions of a task that has the user's rights.
    A question can disclose as much as a result, so it stays here if the result would be held.
    """
    origin = task.origin.forge
    return (
        _is_paused(task)
        and origin is not None
        and not origin.by_stranger
        and not (is_paused_by_baseline(task) or is_permission_question(task.question or ""))
        and conversation.state.answers < rules.MAX_ANSWERS
        and (
            not origin.is_private
            or conversation.state.question == task.lease_id
            or conversation.context.settings.is_private
        )
    )


def _describe_unfinished(peer: LocalPeer, conversation: Conversation, tasks: Sequence[Task]) -> str:
    """Return the status of some tasks, or "" if they are done and their work is published."""
    if all(map(_is_cancelled, tasks)):
        return _CANCELLED
    if any(_may_ask_on_forge(conversation, task) for task in tasks):
        return "The agent is waiting for an answer."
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


def _relay_question(
    conversation: Conversation, tasks: Sequence[Task], activity: str | None
) -> None:
    """Post one open question, and answer it with the trusted comments that follow it."""
    asking = {task.lease_id: task for task in tasks if _may_ask_on_forge(conversation, task)}
    if not asking:
        return
    task = asking.get(conversation.state.question)
    if task is None:
        task = next(iter(asking.values()))
        question = conversation.screen(task.question or "")
        text = rules.format_question(question, has_stopped=task.is_stopped_short)
        conversation.post_question(task.lease_id, text)
    elif activity != conversation.state.activity:
        # Agreement that nothing has to change needs no further attempt.
        is_unchanged = task.result_metadata.unfinished == "no_change"
        if replies := conversation.read_replies(only_requests=is_unchanged):
            _answer_question(conversation, task, rules.select_fitting_comments(replies))
        # Comments from before the question belong to the next round.
        conversation.save(activity=activity, has_waiting_comments=True)


def _build_command_data(context: PollContext) -> dict[str, object]:
    """Return the data that restricts a task when a command brings it text from the forge."""
    origin = ForgeOrigin(repository=context.repository.url, is_private=context.settings.is_private)
    return {"forge": wire.dump(origin)}


def _answer_question(conversation: Conversation, task: Task, replies: Sequence[Comment]) -> None:
    peer, state = conversation.context.peer, conversation.state
    data = _build_command_data(conversation.context)
    conversation.check_halt()
    with peer.home.transaction():
        current = peer.home[TaskStore].get_by_row_id(task.row_id)
        if current.lease_id != task.lease_id or not _is_paused(current):
            return  # The user has answered first.
        text = rules.append_omissions(rules.format_comments(replies), state.omissions)
        stage_command(peer, task, "answer", text, data)
        handled = (*state.handled, *(reply.id for reply in replies))
        conversation.stage(handled=handled, answers=state.answers + 1)
    assign.sync_tasks(peer, [task])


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
            has_reviews=True,
        )

    def follow(self) -> None:
        """Record the end of the pull request, or else pass on its feedback and set its status."""
        conversation = self._conversation
        if self._request.state != "open":
            self._finish()
            return
        _relay_question(conversation, self._list_tasks(), self._request.activity)
        tasks = self._list_tasks()
        if 0 < conversation.state.attempts_at_limit < sum(task.attempt for task in tasks):
            conversation.save(rounds=0, answers=0, attempts_at_limit=0)  # The user has returned it.
        if status := _describe_unfinished(self._peer, conversation, tasks):
            self._resolve_problem()
        else:
            status = self._handle_feedback(tasks)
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
            rounds.record_merged(self._peer, self._list_tasks())
        else:
            rounds.record_closed(self._peer, self._list_tasks(), "its pull request was closed")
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

    def _handle_feedback(self, tasks: Sequence[Task]) -> str:
        """Start a round or ask the user if there is feedback, and return the new status."""
        conversation = self._conversation
        state, activity = conversation.state, self._request.activity
        comments: list[Comment] = []
        can_deliver = state.has_waiting_comments and state.rounds < rules.MAX_ROUNDS
        if activity != state.activity or can_deliver:
            comments = conversation.read_requests()
            conversation.save(activity=activity, has_waiting_comments=bool(comments))
        feedback = replace(
            self._examine_head(), has_comments=conversation.state.has_waiting_comments
        )
        decision = rules.decide_round(feedback, state.rounds)
        if decision == "ask_user":
            self._ask_user(tasks)
            return f"There is more feedback, which is waiting for {_OWNER}."
        self._resolve_problem()
        if decision == "return":
            self._start_round(tasks, feedback, rules.select_fitting_comments(comments))
            return _WORKING
        if conversation.state.base_failures:
            return f"{_READY} Jobs that also fail on the base branch were not sent to the agent."
        return _READY

    def _examine_head(self) -> rules.Feedback:
        """Return the failed jobs and the conflict of the head that have caused no round yet."""
        conversation, head, pushed = self._conversation, self._request.head_commit, self._row.head
        if head != conversation.state.head:
            conversation.save(head=head, failing_since_ms=0, is_base_next=False)
        elif pushed not in (head, conversation.state.pushed_head):
            return rules.Feedback()  # The forge has not noticed our push yet.
        if self._is_waiting_for_base():
            return rules.Feedback(has_conflict=self._has_new_conflict())
        checks = self._context.forge.list_checks(head)
        failures = self._exclude_base_failures(
            [
                check
                for check in checks
                if check.state == "failed"
                and self._identify_failure(check) not in conversation.state.handled
            ]
        )
        now_ms = self._peer.clock.wall_ms()
        since_ms = conversation.state.failing_since_ms or now_ms
        conversation.save(
            pushed_head=pushed,
            failing_since_ms=since_ms if failures else 0,
            is_base_next=bool(conversation.state.base_pending) and not failures,
        )
        return rules.Feedback(
            failures=failures,
            has_conflict=self._has_new_conflict(),
            is_ci_running=bool(rules.select_jobs(checks, "pending")),
            failing_for_ms=now_ms - since_ms,
        )

    def _is_waiting_for_base(self) -> bool:
        """Read the base's checks if it is their turn, and return whether they are still pending.

        Polls alternate between the head and the base, to stay within the limit on idle requests.
        """
        state = self._conversation.state
        if not state.is_base_next or state.has_waiting_comments:
            return False
        checks = self._context.forge.list_checks(self._request.base_commit)
        is_pending = rules.select_jobs(checks, "pending").issuperset(state.base_pending)
        comparison_key = state.comparison_key if is_pending else ""
        self._conversation.save(is_base_next=False, comparison_key=comparison_key)
        return is_pending

    def _identify_failure(self, check: Check) -> str:
        return f"check {self._request.head_commit} {check.id}"

    def _exclude_base_failures(self, failures: Sequence[Check]) -> tuple[Check, ...]:
        """Drop the jobs that fail or are pending on the base.

        A job without any result there is kept, because many workflows run only for pull requests.
        """
        conversation, base = self._conversation, self._request.base_commit
        comparison = " ".join([base, *sorted(map(self._identify_failure, failures))])
        names = rules.select_jobs(failures, "failed")
        if comparison != conversation.state.comparison_key:
            checks = self._context.forge.list_checks(base) if failures else []
            conversation.save(
                comparison_key=comparison,
                base_pending=tuple(sorted(names & rules.select_jobs(checks, "pending"))),
                base_failures=tuple(sorted(names & rules.select_jobs(checks, "failed"))),
            )
        excluded = {*conversation.state.base_pending, *conversation.state.base_failures}
        return tuple(check for check in failures if rules.get_job_name(check) not in excluded)

    @property
    def _conflict_id(self) -> str:
        return f"conflict {self._request.head_commit} {self._request.base_commit}"

    def _has_new_conflict(self) -> bool:
        conversation = self._conversation
        if self._request.is_mergeable is not False:
            return False
        if conversation.state.conflict_key != self._conflict_id:
            has_conflict = rounds.has_conflict(self._peer, self._row)
            conversation.save(conflict_key=self._conflict_id, has_conflict=has_conflict)
        state = conversation.state
        return state.has_conflict and self._conflict_id not in state.handled

    def _start_round(
        self, tasks: Sequence[Task], feedback: rules.Feedback, comments: Sequence[Comment]
    ) -> None:
        context, conversation = self._context, self._conversation
        logs = {check.id: self._read_log(check) for check in feedback.failures[: rules.MAX_LOGS]}
        handled = (
            *conversation.state.handled,
            *(comment.id for comment in comments),
            *map(self._identify_failure, feedback.failures),
            *([self._conflict_id] if feedback.has_conflict else []),
        )
        data = _build_command_data(context)
        note = rules.format_note(feedback, comments, logs)
        count = conversation.state.rounds + 1
        conversation.check_halt()
        rounds.return_task(
            self._peer,
            rules.select_task(tasks, comments),
            rules.append_omissions(note, conversation.state.omissions),
            data=data,
            in_transaction=lambda: conversation.stage(handled=handled, rounds=count),
        )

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
                f"{url} has more feedback after {rules.MAX_ROUNDS} automatic rounds",
                f"finish it by hand, or continue with `peer task reject {tasks[-1].id[:8]} TEXT`",
                self._peer.clock.wall_ms(),
                url,
            )

    def _resolve_problem(self) -> None:
        home = self._peer.home
        if self._row.url in home.problems.get_subjects("feedback_limit"):
            with home.transaction():
                home.problems.resolve("feedback_limit", self._peer.clock.wall_ms(), self._row.url)
