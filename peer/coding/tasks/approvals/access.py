"""The approvals of the hosts and ports that a repository requests."""

from __future__ import annotations

from collections.abc import Iterator

from peer.coding.tasks.dispatch.launcher import start_worker
from peer.coding.tasks.policy.permissions import is_sandbox_disabled
from peer.coding.tasks.repository import network_access
from peer.coding.tasks.repository.mirrors import name_trial_queue
from peer.coding.tasks.storage.merge_queues import MergeQueueStore
from peer.coding.tasks.storage.store import TaskStore
from peer.trust.approvals.kinds import ApprovalKind, store_decision
from peer.trust.approvals.store import Approval
from soma_protocol.records import replace


class HostApprovals(ApprovalKind):
    """The hosts and ports of each repository. Running commands keep their access after a denial."""

    def release(self, approval: Approval) -> None:
        """Resume the tasks whose requests are now all approved."""
        network_access.resume_tasks(self.peer)

    def start_work(self) -> None:
        """Start a worker for the resumed tasks."""
        start_worker(self.peer)

    def list_approvals(self) -> Iterator[Approval]:
        """Yield the request of each merge queue. A merge may need one for which no task waits."""
        approvals: dict[str, Approval] = {}
        for queue in self.peer.home[MergeQueueStore].list_all():
            if not (queue.state.config.hosts or queue.state.config.ports):
                continue
            approval = network_access.build_access_approval(self.peer, queue)
            tasks = self.peer.home[TaskStore].list_by_queue(queue.id)
            is_trial = queue.id == name_trial_queue(self.peer.address, queue.state.repository)
            is_needed = is_trial or any(
                not (task.is_finished or is_sandbox_disabled(self.peer, task)) for task in tasks
            )
            if is_needed or approval.state != "open":
                approvals[approval.id] = approval
            else:
                unused = replace(approval, state="withdrawn", reason="no task waits for it")
                approvals.setdefault(approval.id, unused)
        yield from approvals.values()

    def decide(self, approval: Approval) -> None:
        """Store the decision, and resume the tasks."""
        with self.peer.home.transaction():
            store_decision(self.peer, approval)
            if approval.state == "approved":
                self.release(approval)
