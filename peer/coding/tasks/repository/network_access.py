"""Let the owner of a machine approve the hosts and ports that a repository requests.

An approval belongs to one repository, submitter and coordinator, and covers every request that is
no larger. The user's own repositories need it too, because `.peer.toml` may come from a clone.

Nothing here runs git or the sandbox, so ticks may call it.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from peer.coding.tasks.repository.config_rules import (
    CONFIG_FILE,
    find_host_problem,
    find_port_problem,
)
from peer.coding.tasks.repository.repository_data import name_repository
from peer.coding.tasks.storage.merge_queues import MergeQueue, MergeQueueStore
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.wire.tasks import ReasonCode
from peer.engines.sandbox.ports import CAN_FORWARD_PORTS
from peer.engines.settings import WORK
from peer.home.local_peer import LocalPeer
from peer.home.text import one_line
from peer.trust.approvals.kinds import (
    build_approval,
    require_approval,
)
from peer.trust.approvals.store import Approval, ApprovalStore
from peer.trust.governance.squads import is_pool_worker
from soma_protocol.records import replace


class AccessBlocker(NamedTuple):
    """The reason why commands may not run. Its code is `access_needed` if an approval helps."""

    reason: str
    reason_code: ReasonCode = ""


def find_access_blocker(peer: LocalPeer, queue: MergeQueue) -> AccessBlocker | None:
    """Return why a queue's commands may not run in the sandbox here yet, or None if they may.

    If an approval is missing, this also asks the owner for it.
    """
    config = queue.state.config
    if not (config.hosts or config.ports):
        return None
    # The queue may come from another peer, which need not have validated it.
    if any([*map(find_host_problem, config.hosts), *map(find_port_problem, config.ports)]):
        return AccessBlocker(
            f"{CONFIG_FILE} names an invalid host or port; correct it and submit again"
        )
    if config.ports and not CAN_FORWARD_PORTS:
        return AccessBlocker(
            f"`ports` in {CONFIG_FILE} needs Linux; use another machine than {peer.name}"
        )
    if is_pool_worker(peer.name):
        return _find_pool_blocker(peer, config.hosts, config.ports)
    request = build_access_approval(peer, queue)
    if require_approval(peer, request):
        return None
    remedy = f"run `peer approve {request.id}` on {peer.name}"
    return AccessBlocker(f"waiting for approval of hosts or ports; {remedy}", "access_needed")


def _find_pool_blocker(
    peer: LocalPeer, hosts: Sequence[str], ports: Sequence[int]
) -> AccessBlocker | None:
    """Decide by the settings alone, because a pool worker runs unattended (POOL-50)."""
    if ports:
        return AccessBlocker(f"a pool worker opens no `ports` of {CONFIG_FILE}; use --on MEMBER")
    if missing := " ".join(sorted({*hosts} - {*peer.settings[WORK].hosts.split()})):
        return AccessBlocker(f"{CONFIG_FILE} needs more hosts; add {missing} to PEER_WORK_HOSTS")
    return None


def find_attempt_blocker(peer: LocalPeer, task: Task) -> AccessBlocker | None:
    """Apply `find_access_blocker` to a task's queue, unless the sandbox is turned off."""
    queue = peer.home[MergeQueueStore].find(task.code.queue)
    if queue is None or (peer.settings[WORK].sandbox == "off" and not task.origin.requires_sandbox):
        return None
    return find_access_blocker(peer, queue)


def build_access_approval(peer: LocalPeer, queue: MergeQueue) -> Approval:
    """Return the request for a queue's valid hosts and ports. A larger approval covers it too."""
    config = queue.state.config
    hosts = sorted(host for host in config.hosts if not find_host_problem(host))
    ports = sorted(port for port in config.ports if not find_port_problem(port))
    request = build_approval(
        peer,
        "hosts",
        name_repository(queue),
        f"tasks in {_describe_repository(queue)} need network access",
        ", ".join([*hosts, *(f"localhost:{port}" for port in ports)]),
        details={"hosts": hosts, "ports": ports},
    )
    store = peer.home[ApprovalStore]
    for approval in store.select(kind="hosts", subject=request.subject, state="approved"):
        if {*hosts, *ports} <= {*approval.details["hosts"], *approval.details["ports"]}:
            return replace(request, state="approved")
    return request


def get_approved_access(peer: LocalPeer, queue: MergeQueue) -> tuple[Sequence[str], Sequence[int]]:
    """Return a queue's hosts and ports if the owner has approved them, and otherwise none."""
    request = build_access_approval(peer, queue)
    is_approved = request.state == "approved"
    return (request.details["hosts"], request.details["ports"]) if is_approved else ((), ())


def resume_tasks(peer: LocalPeer) -> None:
    """Resume the tasks whose requests are now all approved here. Call inside a transaction."""
    store = peer.home[TaskStore]
    for task in store.list_by_state(("waiting", "open", "merging")):
        if not task.is_awaiting_access:
            continue
        if find_attempt_blocker(peer, task):
            continue
        if task.is_replica and task.runs_here:  # This is an attempt that is held here.
            store.approve(task.id, peer.clock.wall_ms())
        elif task.is_coordinated_here:
            store.update(task.row_id, reason="", not_before_ms=0)


def _describe_repository(queue: MergeQueue) -> str:
    """Name a repository with its submitter and coordinator, without quoting them."""
    name = one_line(queue.path, 200) or f"a repository of {queue.submitter}"
    is_moved = queue.coordinator not in ("", queue.submitter)
    return f"{name} (coordinated by {queue.coordinator})" if is_moved else name
