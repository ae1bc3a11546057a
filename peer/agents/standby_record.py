"""Store a machine's record of each agent for which it is the standby. Every tick imports this."""

from __future__ import annotations

import json
from typing import Any

from peer.home.agent_facts import list_agent_folders
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.storage.paths import get_home_root, get_identity_dir
from peer.trust.approvals.kinds import request_rule_update
from peer.trust.governance.authorization import get_authorization
from soma_protocol import wire
from soma_protocol.governance.documents import Member
from soma_protocol.records import record


@record(kw_only=True)
class Confirmation:
    """The grants that the owner has confirmed on this machine. See `MovePlan` for the fields.

    Attributes:
        config: The configuration, as `encode_agent_config` returns it.
    """

    config: str
    approved_grants: tuple[str, ...]
    self_running: tuple[str, ...]


@record(kw_only=True)
class Standby:
    """The state of this machine as an agent's standby. Times are wall-clock milliseconds.

    Attributes:
        key: The spare key.
        directory: The directory in which the agent would work.
        obstacles: A problem and its fix for each thing that the agent would lack here.
        wider_grants: A phrase for each grant that the owner has not confirmed here.
        checked: Identifies the facts from which these two were last computed, or is "".
        is_scheduled: Whether a job or a service ticks this machine. A tick does not need that.
        is_removed: Whether the host has announced the agent's removal.
        alone_at: The latest tick in which this machine had no sign of any third one.
        is_replaced: Whether it was the host, and has lost the agent without a handover.
        unsure_at: When it stepped down for a host that still seemed dead, or 0.
        loss: Identifies the host's present silence while the owner is asked about it, or "".
        reason: Why the owner is asked.
        signed_term: The term of a takeover that has begun, or 0.
    """

    name: str
    key: str
    directory: str
    confirmed: Confirmation
    obstacles: tuple[str, ...] = ()
    wider_grants: tuple[str, ...] = ()
    checked: str = ""
    is_scheduled: bool = True
    is_removed: bool = False
    alone_at: int = 0
    is_replaced: bool = False
    unsure_at: int = 0
    loss: str = ""
    reason: str = ""
    signed_term: int = 0


def find_standby(host: LocalPeer, name: str) -> Standby | None:
    """Return a machine's record as the standby of an agent, or None."""
    data = host.home.state.get(state_keys.STANDBY[name])
    fields: dict[str, Any] | None = json.loads(data) if data else None
    return wire.trusted(Standby, fields) if fields else None


def list_standbys(host: LocalPeer) -> list[Standby]:
    """Return the records of all agents for which a machine is the standby."""
    names = host.home.state.list_suffixes(state_keys.STANDBY)
    return [standby for name in names if (standby := find_standby(host, name))]


def save_standby(host: LocalPeer, standby: Standby) -> None:
    """Store a record, and tell the other machines of any news. Requires a transaction."""
    stored = find_standby(host, standby.name)
    if stored is None or _select_news(stored) != _select_news(standby):
        request_rule_update(host)
    host.home.state.put(state_keys.STANDBY[standby.name], json.dumps(wire.dump(standby)).encode())


def _select_news(standby: Standby) -> object:
    flags = (standby.is_scheduled, bool(standby.checked), bool(standby.loss), standby.is_replaced)
    return standby.key, standby.directory, standby.obstacles, standby.wider_grants, flags


def list_spared_agents(host: LocalPeer) -> list[Member]:
    """Return the agents whose spare key the roster lists on a machine."""
    roster = get_authorization(host).roster
    members = roster.members if roster else ()
    return [member for member in members if member.spare and member.spare.host == host.name]


def list_departed_agents(host: LocalPeer) -> list[Member]:
    """Return the agents that have a term, and a database on a machine that is not their host."""
    roster = get_authorization(host).roster
    members = roster.members if roster else ()
    elsewhere = [member for member in members if member.host not in ("", host.name) and member.term]
    if not (elsewhere and host.folder):
        return []
    folders = list_agent_folders(host.folder)
    home, network = get_home_root(host.folder), host.identity.network
    return [
        member
        for member in elsewhere
        if get_identity_dir(home, "peers", host.full_address(member.name), network) in folders
    ]


def is_review_due(peer: LocalPeer) -> bool:
    """Return whether a peer is a standby, must become one, or may owe a stop report."""
    has_record = bool(peer.home.state.list_suffixes(state_keys.STANDBY))
    is_due = has_record or list_spared_agents(peer) or list_departed_agents(peer)
    return peer.folder is not None and bool(is_due)


def find_live_standby(host: LocalPeer, member: Member) -> Standby | None:
    """Return a machine's record for an agent if its key can sign a term, or else None."""
    standby = find_standby(host, member.name)
    is_live = standby is not None and any(entry.key == standby.key for entry in member.live_keys)
    return standby if is_live else None
