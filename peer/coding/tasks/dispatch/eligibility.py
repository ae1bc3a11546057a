"""Decide which peers may be given a task, whether or not they are free."""

from __future__ import annotations

from peer.coding.tasks.policy.workers import accepts_tasks, may_use_pool
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.wire.task_messages import TaskSubmission
from peer.home.local_peer import LocalPeer
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.charter_rules import evaluate_policy
from peer.trust.governance.squads import (
    is_pool_worker,
    list_squads_of,
)


def is_eligible_worker(peer: LocalPeer, task: Task, address: str) -> bool:
    """Return whether the peer with this full address may work on a task, even if it is busy."""
    options = task.options
    name = peer.short_name(address)
    if is_halted(peer, name) or not can_assign_to(peer, name):
        return False
    if options.on:
        return peer.full_address(options.on) == address
    if is_pool_worker(name) and not may_use_pool(peer, options):
        return False
    return (
        "@" not in name
        and options.squad in list_squads_of(peer, address)
        and accepts_tasks(peer, name, task.submitter)
        and (address != task.submitter or options.on_submitter)
    )


def can_assign_to(peer: LocalPeer, to: str) -> bool:
    """Return whether a peer is a member that may receive tasks without a steward's approval.

    A peer that needs approval is excluded because the assignment would time out during the wait.
    """
    verdict = (
        "allowed"
        if to == peer.name
        else evaluate_policy(peer, TaskSubmission.kind, peer.full_address(to), by_user=True).verdict
    )
    is_member = "@" in peer.short_name(to) or get_authorization(peer).admits(peer.full_address(to))
    return is_member and verdict == "allowed"


def is_halted(peer: LocalPeer, name: str) -> bool:
    """Return whether a halt applies to a member. Its liveness shows that only after a tick."""
    return "@" not in name and bool(get_authorization(peer).get_halts_for(peer.full_address(name)))
