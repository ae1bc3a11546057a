"""The approvals of the hosts, ports and MCP servers that a repository requests."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from peer.extensions.tasks.dispatch.launcher import start_worker
from peer.extensions.tasks.policy.permissions import is_sandbox_disabled
from peer.extensions.tasks.repository import network_access
from peer.extensions.tasks.repository.mirrors import name_trial_queue
from peer.extensions.tasks.storage.merge_queues import MergeQueueStore
from peer.extensions.tasks.storage.store import TaskStore
from peer.extensions.tasks.tool_servers.approvals import list_tool_requests, store_tools
from peer.trust.approvals.kinds import ApprovalKind, store_decision
from peer.trust.approvals.store import Approval
from soma_protocol.errors import NotFoundError
from soma_protocol.records import replace


class _AccessApprovals(ApprovalKind):
    def release(self, request: Approval) -> None:
        """Resume the tasks whose requests are now all approved."""
        network_access.resume_tasks(self.peer)

    def start_work(self) -> None:
        """Start a worker for the resumed tasks."""
        start_worker(self.peer)


class HostApprovals(_AccessApprovals):
    """The hosts and ports of each repository. Running commands keep their access after a denial."""

    def list_requests(self) -> Iterator[Approval]:
        """Yield the request of each merge queue. A merge may need one for which no task waits."""
        requests: dict[str, Approval] = {}
        for queue in self.peer.home[MergeQueueStore].list_all():
            if not (queue.state.config.hosts or queue.state.config.ports):
                continue
            request = network_access.build_access_request(self.peer, queue)
            tasks = self.peer.home[TaskStore].list_by_queue(queue.id)
            is_trial = queue.id == name_trial_queue(self.peer.address, queue.state.repository)
            is_needed = is_trial or any(
                not (task.is_finished or is_sandbox_disabled(self.peer, task)) for task in tasks
            )
            if is_needed or request.state != "open":
                requests[request.id] = request
            else:
                unused = replace(request, state="withdrawn", reason="no task waits for it")
                requests.setdefault(request.id, unused)
        yield from requests.values()

    def decide(self, approval: Approval, parts: Sequence[str]) -> None:
        """Store the decision, and resume the tasks."""
        with self.peer.home.transaction():
            store_decision(self.peer, approval)
            if approval.state == "approved":
                self.release(approval)


class ServerApprovals(_AccessApprovals):
    """The MCP servers of each repository. The parts of a server are its tools."""

    has_parts = True

    def list_requests(self) -> Iterator[Approval]:
        """Yield the requests of the unfinished tasks that may run here."""
        return (request.approval for request in list_tool_requests(self.peer))

    def decide(self, approval: Approval, parts: Sequence[str]) -> None:
        """Try a server and approve the tools that match `parts`, or deny it."""
        # Deferred: ticks load this module.
        from peer.extensions.tasks.worker.tool_servers import approve_server

        if approval.state == "denied":
            store_tools(self.peer, approval, ())
            return
        for request in list_tool_requests(self.peer):
            if request.approval.id == approval.id:
                approve_server(self.peer, request, parts)
                return
        raise NotFoundError("the server's definition has just changed; see `peer approve`")
