"""The approvals at which the user's own tasks stop: plans, results and an agent's permissions.

A decision is a command to the task, like `peer task accept`, `reject` or `answer`. These approvals
are states of their tasks, so the status shows them among the tasks' action items.
"""

from __future__ import annotations

from collections.abc import Iterator

from peer.coding.tasks.dispatch.assign import sync_tasks
from peer.coding.tasks.dispatch.launcher import start_worker
from peer.coding.tasks.git.path_text import format_paths
from peer.coding.tasks.lifecycle.evidence import derive_evidence, describe_evidence
from peer.coding.tasks.operations.task import accept_plan, reject_task
from peer.coding.tasks.policy.user_review import list_shown_commits
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.submission import drafts
from peer.coding.tasks.submission.accept import accept_results
from peer.coding.tasks.submission.commands import stage_command
from peer.coding.tasks.views.questions import is_awaiting_user
from peer.coding.tasks.views.results import list_gated_paths, needs_acceptance
from peer.coding.tasks.wire.tasks import PLAN
from peer.engines.acp.permissions import is_permission_question
from peer.home.text import one_line
from peer.trust.approvals.kinds import ApprovalKind, build_approval
from peer.trust.approvals.store import Approval, ApprovalStore
from soma_protocol.errors import HumanNeededError, UsageError
from soma_protocol.records import replace

_MAX_TITLE_CHARS = 70


class _TaskApprovals(ApprovalKind):
    def list_approvals(self) -> Iterator[Approval]:
        """Yield the approval of each task that waits for the user in this way."""
        store = self.peer.home[TaskStore]
        tasks = [*store.list_by_state(("review", "needs_input")), *store.list_checkable_results()]
        return filter(None, map(self._describe, filter(is_awaiting_user, tasks)))

    def decide(self, approval: Approval) -> None:
        """Accept the task's plan or result, or return it to its agent with the user's reason."""
        task = self._get_unchanged_task(approval)
        if approval.state == "denied":
            if not approval.reason:
                raise UsageError("the agent needs feedback that says what to change; add --reason")
            reject_task(self.peer, task.id, approval.reason)
        elif task.method == PLAN:
            accept_plan(self.peer, task.id, on_warning=self.warnings.append)
        else:
            accept_results(self.peer, [task])

    def start_work(self) -> None:
        """Start a worker for the tasks that can continue."""
        start_worker(self.peer)

    def _describe(self, task: Task) -> Approval | None:
        raise NotImplementedError

    def _get_unchanged_task(self, approval: Approval) -> Task:
        task = self.peer.home[TaskStore].get(approval.subject)
        if (current := self._describe(task)) is None or current.id != approval.id:
            raise HumanNeededError(f"task {task.id[:8]} has just changed; see `peer approve`")
        return task


class PlanApprovals(_TaskApprovals):
    """The drafted plans. The user has to read the whole text first (PLAN-3)."""

    def _describe(self, task: Task) -> Approval | None:
        if not drafts.is_open_draft(task):
            return None
        draft = drafts.load_draft(self.peer, task)
        summary = f"task {task.id[:8]} has drafted a plan"
        title = one_line(task.text, _MAX_TITLE_CHARS)
        content = [task.attempt, draft.hash]
        approval = build_approval(self.peer, "plan", task.id, summary, title, content=content)
        obstacle = f"read the plan first, with `peer task show {task.id[:8]}`"
        return approval if draft.shown_hash == draft.hash else replace(approval, obstacle=obstacle)


class PatternApprovals(ApprovalKind):
    """The patterns of generated files that the user has accepted with a result (GATE-4)."""

    def list_approvals(self) -> Iterator[Approval]:
        """Yield the accepted and the revoked patterns."""
        for approval in self.peer.home[ApprovalStore].select(kind="generated"):
            yield replace(approval, sender=self.peer.name)


class ResultApprovals(_TaskApprovals):
    """The results that await a review or have findings. A file is accepted by name (GATE-4)."""

    def _describe(self, task: Task) -> Approval | None:
        if task.method == PLAN or not (task.state == "review" or needs_acceptance(self.peer, task)):
            return None
        evidence = derive_evidence(task)
        facts = [describe_evidence(evidence)] if evidence else []
        show = f"peer task {'diff' if list_shown_commits(task) else 'show'} {task.id[:8]}"
        approval = build_approval(
            self.peer,
            "result",
            task.id,
            f"the result of task {task.id[:8]} needs your acceptance",
            one_line(task.text or task.method, _MAX_TITLE_CHARS),
            content=[task.attempt, task.result, list_shown_commits(task), evidence],
        )
        obstacle = ""
        if paths := list_gated_paths(self.peer, task):
            facts.append(f"files to accept by name: {format_paths(paths)}")
            obstacle = f"accept its files with the command that `{show}` prints"
        return replace(approval, notes=(*facts, f"read it with `{show}`"), obstacle=obstacle)


class PermissionApprovals(_TaskApprovals):
    """The tool calls for which an ACP agent has asked. The answer allows one identical call."""

    def decide(self, approval: Approval) -> None:
        """Answer the task's question."""
        answer = "yes" if approval.state == "approved" else f"no. {approval.reason}".strip()
        with self.peer.home.transaction():
            task = self._get_unchanged_task(approval)
            stage_command(self.peer, task, "answer", answer)
        sync_tasks(self.peer, [task])

    def _describe(self, task: Task) -> Approval | None:
        question = task.question or ""
        if task.state != "needs_input" or not is_permission_question(question):
            return None
        summary = f"the agent of task {task.id[:8]} asks for a permission"
        return build_approval(
            self.peer, "permission", task.id, summary, question, content=task.attempt
        )
