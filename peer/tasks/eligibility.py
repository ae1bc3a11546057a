"""TODO."""

from __future__ import annotations

from peer.core.context import Context
from peer.governance.authorization import get_authorization
from peer.storage.task_options import TaskOptions
from peer.tasks.dispatch import list_squad_members
from peer.tasks.methods import uses_agent
from peer.tasks.permissions import list_shared_squads


def describe_blocker(peer: Context, method: str, options: TaskOptions) -> str | None:
    """What a steward will have to do before a new task begins, as far as is known here."""

    if get_authorization(peer).halts:
        return f"{peer.name} is halted; it begins after a steward's `peer resume`"
    if not options.is_remote or not uses_agent(peer, method):
        return None
    meant = (
        [peer.short_name(peer.full_address(options.on))]
        if options.on
        else list_squad_members(peer, options.squad)
    )
    if any(
        one == peer.name or "@" in one or list_shared_squads(peer, peer.full_address(one))
        for one in meant
    ):
        return None
    squad = f"{options.squad} {peer.name}" if options.squad else f"team {peer.name} {meant[0]}"
    return (
        f"{options.on or options.squad} will ask a steward first: `peer approvals` shows it then\n"
        f"within a squad nobody has to ask: `peer squad add {squad}`"
    )
