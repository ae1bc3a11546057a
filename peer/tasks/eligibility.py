"""Predict whether a new task will have to wait for a steward or an engine."""

from __future__ import annotations

from peer.core.context import Context
from peer.governance.authorization import get_authorization
from peer.governance.squads import list_squad_members
from peer.storage.task_options import TaskOptions
from peer.storage.tasks import Task
from peer.tasks.engine_offers import describe_missing_engine
from peer.tasks.methods import uses_agent
from peer.tasks.permissions import list_shared_squads


def describe_blocker(peer: Context, method: str, options: TaskOptions) -> str | None:
    """Explain which steward action or engine a new task needs before it can start.

    The prediction uses only local state. The worker makes the actual decision.

    Args:
        peer: The submitting peer.
        method: The method that will run the task.
        options: The task options.

    Returns:
        A message for the submitter, or None if nothing is expected to block the task.
    """
    if get_authorization(peer).halts:
        return f"{peer.name} is halted; the task starts once a steward runs `peer resume`"
    if not options.is_remote or not uses_agent(peer, method):
        return None
    if reason := describe_missing_engine(peer, options):
        return f"{reason}\nthe task waits until one does; `peer peers` lists their engines"
    candidates = (
        [peer.short_name(peer.full_address(options.on))]
        if options.on
        else list_squad_members(peer, options.squad)
    )
    if any(
        name == peer.name or "@" in name or list_shared_squads(peer, peer.full_address(name))
        for name in candidates
    ):
        return None
    squad_arguments = (
        f"{options.squad} {peer.name}" if options.squad else f"team {peer.name} {candidates[0]}"
    )
    return (
        f"{options.on or options.squad} needs a steward's approval first; see `peer approvals`\n"
        f"members of a squad need no approval: `peer squad add {squad_arguments}`"
    )


def describe_reviewer_problem(peer: Context, task: Task) -> str | None:
    """Return a warning if a new task's reviewer is its author, or will need a steward."""
    options = task.options
    if not options.reviewer or task.is_finished:
        return None
    name = peer.short_name(options.reviewer)
    workers = {peer.full_address(options.on or peer.name)}
    if options.squad and not options.on:
        workers = {peer.full_address(member) for member in list_squad_members(peer, options.squad)}
        workers -= {peer.address} if task.coordinator else set()
    if workers == {options.reviewer}:
        return f"warning: {name} will review its own work, in a new session; name another reviewer"
    if options.reviewer != peer.address and not list_shared_squads(peer, options.reviewer):
        return f"{name} shares no squad with you, so each review needs a steward's approval"
    return None
