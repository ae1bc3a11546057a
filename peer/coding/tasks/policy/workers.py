"""Decide which machines run the tasks of other machines (SQUAD-9).

By default every member is a worker except a steward's mailbox, whose machine holds the steward key.
The setting `work.worker` overrides that, and heartbeats announce it. Any other machine takes only
the tasks of its own home, as their worker, reviewer or coordinator. No approval changes that.
"""

from __future__ import annotations

from peer.coding.tasks.lifecycle.leases import get_advertised_capacity
from peer.coding.tasks.storage.options import TaskOptions
from peer.engines.settings import WORK
from peer.home.agent_facts import is_agent_home
from peer.home.local_peer import LocalPeer
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.home_peers import is_in_this_home
from peer.trust.governance.squads import is_owner_squad, list_squad_members, list_squad_workers
from soma_protocol.errors import UsageError
from soma_protocol.governance.documents import STEWARD_ROLE


def get_worker_setting(peer: LocalPeer) -> bool | None:
    """Return whether the user has made this peer a worker, or None for `auto`. No agent is one."""
    if is_agent_home(peer.home):
        return False
    return {"yes": True, "no": False}.get(peer.settings[WORK].worker)


def is_worker(peer: LocalPeer, name: str) -> bool:
    """Return whether the peer with a short name runs other machines' tasks, as far as is known."""
    member = get_authorization(peer).find_member(name)
    if member is not None and member.host:
        return False
    if name == peer.name:
        choice = get_worker_setting(peer)
    else:
        choice = get_advertised_capacity(peer.home.neighbours.all().get(name)).worker
    if choice is not None:
        return choice
    return member is None or STEWARD_ROLE not in member.roles


def accepts_tasks(peer: LocalPeer, name: str, submitter: str = "") -> bool:
    """Return whether a peer is a worker, or else is on the same machine as a task's submitter.

    Args:
        peer: The local peer.
        name: The short name or full address of any peer.
        submitter: The submitter's full address, or "" for the local peer.
    """
    address = peer.full_address(name)
    if _is_agent(peer, name):
        return False
    if address == (submitter or peer.address) or is_worker(peer, peer.short_name(address)):
        return True
    return is_in_this_home(peer, address) and is_in_this_home(peer, submitter)


def _is_agent(peer: LocalPeer, name: str) -> bool:
    member = get_authorization(peer).find_member(peer.short_name(peer.full_address(name)))
    return member is not None and bool(member.host)


def refuse_agent(peer: LocalPeer, name: str) -> None:
    """Raise `UsageError` if a name or an address is an agent's, because no agent runs tasks."""
    if _is_agent(peer, name):
        raise UsageError(
            f"{name} is an agent, and only machines run tasks",
            f"give it work with `peer send {name} TEXT --kind question`",
        )


def may_use_pool(peer: LocalPeer, options: TaskOptions) -> bool:
    """Return whether a squad's task may go to a pool worker that it does not name (POOL-22).

    Private content for the user's own machines stays on them, because a token is easier to steal.
    """
    return not ((options.send_copies or options.private) and is_owner_squad(peer, options.squad))


def describe_non_worker(name: str) -> str:
    """Explain that a peer takes no tasks from other machines, and how to change that."""
    return (
        f"{name} is not a worker, so it runs only its own tasks; to change that, run `peer config "
        "set work.worker yes` there"
    )


def list_possible_workers(peer: LocalPeer, options: TaskOptions) -> list[str]:
    """Return the name of a remote task's pinned worker, or else those of its squad's members."""
    if options.on:
        return [peer.short_name(peer.full_address(options.on))]
    if may_use_pool(peer, options):
        return list_squad_workers(peer, options.squad)
    return list_squad_members(peer, options.squad)
