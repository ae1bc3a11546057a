"""Let the owner of a machine approve the hosts and ports that a repository requests.

An approval belongs to one repository, submitter and coordinator, and covers every request that is
no larger. The user's own repositories need it too, because `.peer.toml` may come from a clone. A
request's ID is a hash of its content, so the owner approves exactly what the problem has shown.

Nothing here runs git or the sandbox, so ticks may call it.
"""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from typing import NamedTuple

from peer.extensions.engines.sandbox.ports import CAN_FORWARD_PORTS
from peer.extensions.engines.settings import WORK
from peer.extensions.tasks.repository.config_rules import (
    CONFIG_FILE,
    find_host_problem,
    find_port_problem,
)
from peer.extensions.tasks.repository.repository_data import name_repository
from peer.extensions.tasks.state_keys import ACCESS_APPROVAL
from peer.extensions.tasks.storage.merge_queues import MergeQueue, MergeQueueStore
from peer.extensions.tasks.storage.rows import Task
from peer.extensions.tasks.storage.store import TaskStore
from peer.extensions.tasks.tool_servers import approvals
from peer.extensions.tasks.wire.tasks import ReasonCode
from peer.kernel.base.caller import require_user
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.base.text import one_line
from peer.trust.governance.squads import is_pool_worker
from soma_protocol import canonical
from soma_protocol.errors import NotFoundError
from soma_protocol.records import record, replace

_ID_CHARS = 16
_COMMAND = "peer task allow"


@record(kw_only=True)
class AccessRequest:
    """The hosts and ports that one repository requests.

    Attributes:
        id: The argument of `peer task allow`.
        key: The repository's key on this machine.
        origin: A description of the repository and its submitter.
        hosts: The requested hosts.
        ports: The requested TCP ports of this machine.
        is_approved: Whether the owner has approved all of them.
    """

    id: str
    key: str
    origin: str
    hosts: tuple[str, ...]
    ports: tuple[int, ...]
    is_approved: bool = False

    def describe_targets(self) -> str:
        """Return the hosts and ports as a list for a sentence."""
        return ", ".join([*self.hosts, *(f"localhost:{port}" for port in self.ports)])


class AccessBlocker(NamedTuple):
    """The reason why commands may not run. Its code is `access_needed` if an approval helps."""

    reason: str
    reason_code: ReasonCode = ""


def find_access_blocker(peer: LocalPeer, queue: MergeQueue) -> AccessBlocker | None:
    """Return why a queue's commands may not run in the sandbox here yet, or None if they may.

    If an approval is missing, this also asks the owner for it with a problem.
    """
    config = queue.state.config
    if not (config.hosts or config.ports):
        return None
    # The queue may come from another peer, which need not have validated it.
    if any([*map(find_host_problem, config.hosts), *map(find_port_problem, config.ports)]):
        return AccessBlocker(
            f"{CONFIG_FILE} requests an invalid host or port; correct it and submit again"
        )
    if config.ports and not CAN_FORWARD_PORTS:
        return AccessBlocker(
            f"`ports` in {CONFIG_FILE} needs Linux; use another machine than {peer.name}"
        )
    if is_pool_worker(peer.name):
        return _find_pool_blocker(peer, config.hosts, config.ports)
    request = _build_request(peer, queue)
    if request.is_approved:
        return None
    command = f"{_COMMAND} {request.id}"
    with peer.home.db.atomic():
        peer.home.problems.open_or_update(
            "network_access",
            "critical",
            f"tasks in {request.origin} wait for access to {request.describe_targets()}",
            f"to approve it, run `{command}`",
            peer.clock.wall_ms(),
            request.key,
        )
    return AccessBlocker(
        f"waiting for approval of hosts or ports; run `{command}` on {peer.name}", "access_needed"
    )


def _find_pool_blocker(
    peer: LocalPeer, hosts: Sequence[str], ports: Sequence[int]
) -> AccessBlocker | None:
    """Decide by the settings alone, because a pool worker runs unattended (POOL-51)."""
    if ports:
        return AccessBlocker(f"a pool worker opens no `ports` of {CONFIG_FILE}; use --on MEMBER")
    if missing := " ".join(sorted({*hosts} - {*peer.settings[WORK].hosts.split()})):
        return AccessBlocker(f"{CONFIG_FILE} needs more hosts; add {missing} to PEER_WORK_HOSTS")
    return None


def find_attempt_blocker(peer: LocalPeer, task: Task) -> AccessBlocker | None:
    """Return why a task may not run here yet, for lack of hosts, ports or MCP servers."""
    tool_blocker = approvals.find_tool_blocker(peer, approvals.list_task_requests(peer, task))
    blocker = _find_network_blocker(peer, task)
    return blocker or (AccessBlocker(*tool_blocker) if tool_blocker else None)


def _find_network_blocker(peer: LocalPeer, task: Task) -> AccessBlocker | None:
    """Apply `find_access_blocker` to a task's queue, unless the sandbox is turned off."""
    queue = peer.home[MergeQueueStore].find(task.code.queue)
    if queue is None or (peer.settings[WORK].sandbox == "off" and not task.origin.requires_sandbox):
        return None
    return find_access_blocker(peer, queue)


def list_access_requests(peer: LocalPeer) -> list[AccessRequest]:
    """Return the approved requests, then the pending ones."""
    keys = peer.home.state.list_suffixes(ACCESS_APPROVAL)
    approved = [approval for key in keys if (approval := _load_approval(peer, key))]
    requests = [_build_request(peer, queue) for queue in peer.home[MergeQueueStore].list_all()]
    pending = {request.id: request for request in requests if not request.is_approved}
    return [*approved, *pending.values()]


def decide_access(peer: LocalPeer, request_id: str, *, is_approved: bool) -> AccessRequest:
    """Approve a request, or revoke its repository's approval, and return the request.

    An approval replaces the earlier one. Commands that are already running keep their access.

    Raises:
        HumanNeededError: An agent made the call.
        NotFoundError: There is no request with exactly this ID.
    """
    require_user(peer.caller, "approve hosts and ports")
    with peer.home.transaction():
        requests = {request.id: request for request in list_access_requests(peer)}
        if (request := requests.get(request_id)) is None:
            raise NotFoundError(
                f"no repository has the request {one_line(request_id, 40)}; list the current"
                " requests with `peer task allow`"
            )
        key = ACCESS_APPROVAL[request.key]
        if is_approved:
            approval = [request.id, request.origin, list(request.hosts), list(request.ports)]
            peer.home.state.put(key, canonical.encode({"request": approval}))
        else:
            peer.home.state.delete(key)
        peer.home.problems.resolve("network_access", peer.clock.wall_ms(), request.key)
        if is_approved:
            resume_tasks(peer, _list_tasks(peer, request.key))
    return replace(request, is_approved=is_approved)


def withdraw_obsolete_requests(peer: LocalPeer) -> None:
    """Stop asking for approvals that no task needs any more, as after a rebase."""
    home = peer.home
    for key in sorted(home.problems.get_subjects("network_access")):
        if not any(
            not task.is_finished and _find_network_blocker(peer, task)
            for task in _list_tasks(peer, key)
        ):
            with home.transaction():
                home.problems.resolve("network_access", peer.clock.wall_ms(), key)
                resume_tasks(peer, _list_tasks(peer, key))
    for key in approvals.list_obsolete_keys(peer):
        with home.transaction():
            approvals.resolve_problems(peer, key)
            resume_tasks(peer, home[TaskStore].list_by_state(("waiting",)))


def get_approved_access(peer: LocalPeer, queue: MergeQueue) -> tuple[Sequence[str], Sequence[int]]:
    """Return a queue's hosts and ports if the owner has approved them, and otherwise none."""
    request = _build_request(peer, queue)
    return (request.hosts, request.ports) if request.is_approved else ((), ())


def _list_tasks(peer: LocalPeer, key: str) -> list[Task]:
    """Return the tasks of the repository with this key."""
    queues = [
        queue for queue in peer.home[MergeQueueStore].list_all() if name_repository(queue) == key
    ]
    return [task for queue in queues for task in peer.home[TaskStore].list_by_queue(queue.id)]


def resume_tasks(peer: LocalPeer, tasks: Sequence[Task]) -> None:
    """Resume those tasks whose requests are now all approved here. Call inside a transaction."""
    store = peer.home[TaskStore]
    for task in tasks:
        if not task.is_awaiting_access:
            continue
        is_check = task.reason_code == "check_access_needed"  # A check uses no MCP server.
        if blocker := (_find_network_blocker if is_check else find_attempt_blocker)(peer, task):
            if task.runs_here and not is_check:  # The reason must name the next approval.
                store.update(task.row_id, reason=blocker.reason, reason_code=task.reason_code)
            continue
        if task.is_replica and task.runs_here:  # This is an attempt that is held here.
            store.approve(task.id, peer.clock.wall_ms())
        elif task.is_coordinated_here and task.state != "running":
            store.update(task.row_id, reason="", not_before_ms=0)


def _build_request(peer: LocalPeer, queue: MergeQueue) -> AccessRequest:
    config = queue.state.config
    hosts = tuple(sorted(host for host in config.hosts if not find_host_problem(host)))
    ports = tuple(sorted(port for port in config.ports if not find_port_problem(port)))
    key = name_repository(queue)
    origin = one_line(queue.path, 200) or f"a repository of {queue.submitter}"
    if queue.coordinator not in ("", queue.submitter):
        origin += f" (coordinated by {queue.coordinator})"
    approval = _load_approval(peer, key)
    approved = {*approval.hosts, *approval.ports} if approval else set()
    digest = hashlib.sha256(repr((key, hosts, ports)).encode()).digest()
    return AccessRequest(
        id=canonical.encode_base32(digest)[:_ID_CHARS],
        key=key,
        origin=origin,
        hosts=hosts,
        ports=ports,
        is_approved={*hosts, *ports} <= approved,
    )


def _load_approval(peer: LocalPeer, key: str) -> AccessRequest | None:
    stored = peer.home.state.get(ACCESS_APPROVAL[key])
    if stored is None:
        return None
    request_id, origin, hosts, ports = canonical.decode(stored)["request"]
    return AccessRequest(
        id=request_id,
        key=key,
        origin=origin,
        hosts=tuple(hosts),
        ports=tuple(ports),
        is_approved=True,
    )
