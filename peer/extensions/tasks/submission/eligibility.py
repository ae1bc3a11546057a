"""Predict whether a new task will have to wait for a steward or an engine."""

from __future__ import annotations

from peer.extensions.engines.selection.status import get_cooldown, list_installed_engines
from peer.extensions.tasks.dispatch.candidates import list_candidates
from peer.extensions.tasks.dispatch.engine_offers import describe_missing_engine, list_peer_engines
from peer.extensions.tasks.lifecycle.leases import get_advertised_capacity
from peer.extensions.tasks.lifecycle.methods import uses_agent
from peer.extensions.tasks.policy.permissions import list_shared_squads
from peer.extensions.tasks.policy.workers import list_possible_workers
from peer.extensions.tasks.progress.machines import describe_empty_pool
from peer.extensions.tasks.storage.options import USER_ORIGIN, TaskOptions, TaskOrigin
from peer.extensions.tasks.storage.rows import Task
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.base.text import format_minute, format_timestamp, one_line
from peer.kernel.delivery.cluster_budgets import find_exhausted_reason
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.squads import list_squad_workers
from soma_protocol import limits

_ENGINES_HINT = "`peer agent engines` on the worker shows the reason"
_MAX_REASON_CHARS = 200


def describe_blocker(
    peer: LocalPeer, method: str, options: TaskOptions, origin: TaskOrigin = USER_ORIGIN
) -> str | None:
    """Explain which steward action or engine a new task needs before it can start.

    The prediction uses only local state. The worker makes the actual decision.

    Args:
        peer: The submitting peer.
        method: The method that will run the task.
        options: The task options.
        origin: The task's origin.

    Returns:
        A message for the submitter, or None if nothing is expected to block the task.
    """
    if get_authorization(peer).halts:
        return f"{peer.name} is halted; the task starts after `peer resume`"
    if not uses_agent(peer, method):
        return None
    # The budget does not cover the members of another cluster.
    is_external = "@" in peer.short_name(peer.full_address(options.on or peer.name))
    if not is_external and (reason := find_exhausted_reason(peer)):
        return (
            f"{reason}\nthe task waits until it recovers or a steward raises it: `peer status "
            "spend`"
        )
    if not options.is_remote:
        return _describe_pause(peer, options, origin)
    if reason := describe_missing_engine(peer, options):
        return f"{reason}\nthe task waits until one does; {_ENGINES_HINT}"
    candidates = list_possible_workers(peer, options)
    if not candidates and (empty := describe_empty_pool(peer, options)):
        return f"{empty.reason}\n{empty.remedy}"
    if any(
        name == peer.name or "@" in name or list_shared_squads(peer, peer.full_address(name))
        for name in candidates
    ):
        return _describe_missing_offer(peer, candidates[0], method) if options.on else None
    squad_arguments = (
        f"{options.squad} {peer.name}" if options.squad else f"team {peer.name} {candidates[0]}"
    )
    return (
        f"{options.on or options.squad} needs a steward's approval first; see `peer steward "
        "approvals`\n"
        f"members of a squad need no approval: `peer squad add {squad_arguments}`"
    )


def _describe_pause(peer: LocalPeer, options: TaskOptions, origin: TaskOrigin) -> str | None:
    """Explain that every installed engine of a local task is paused, or return None."""
    candidates = list_candidates(peer, options, origin)
    installed = list_installed_engines(peer, [name for name, _ in candidates])
    pauses = []
    for name, model in candidates:
        if name in installed:
            if (cooldown := get_cooldown(peer, name, model)) is None:
                return None
            pauses.append((*cooldown, name))
    if not pauses or options.every:
        return None
    until_ms, reason, name = min(pauses)
    return (
        f"{name} is paused until {format_minute(format_timestamp(until_ms))} UTC: "
        f"{one_line(reason, _MAX_REASON_CHARS)}\n"
        "the task waits until then; `peer agent engines --retry` ends the pause now"
    )


def _describe_missing_offer(peer: LocalPeer, name: str, method: str) -> str | None:
    """Explain that another peer's last heartbeat lacks what a task needs, or return None."""
    engines = None if name == peer.name else list_peer_engines(peer, name)
    if engines is None:
        return None
    methods = get_advertised_capacity(peer.home.neighbours.all().get(name)).methods
    if method in methods or len(methods) == limits.held_tasks_max:  # A full list may be cut.
        return None
    if not engines:
        return (
            f"{name} offered no engine at its last sync, so the task may wait or fail\n"
            f"{_ENGINES_HINT}"
        )
    return (
        f"{name} did not offer the method {method} at its last sync, so it may refuse the task\n"
        "commit the skill to the repository, or copy it into `peer agent engines --skills-folder`"
        " there"
    )


def describe_reviewer_problem(peer: LocalPeer, task: Task) -> str | None:
    """Return a warning if a new task's reviewer is its author, or will need a steward."""
    options = task.options
    if not options.reviewer or task.is_finished:
        return None
    name = peer.short_name(options.reviewer)
    workers = {peer.full_address(options.on or peer.name)}
    if options.squad and not options.on:
        workers = {peer.full_address(member) for member in list_squad_workers(peer, options.squad)}
        workers -= {peer.address} if task.is_replica else set()
    if workers == {options.reviewer}:
        return f"warning: {name} will review its own work, in a new session; name another reviewer"
    if options.reviewer != peer.address and not list_shared_squads(peer, options.reviewer):
        return f"{name} shares no squad with you, so each review needs a steward's approval"
    return None
