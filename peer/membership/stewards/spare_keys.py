"""List an agent's spare key in its roster entry (STANDBY-1)."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress

from peer.membership.stewards.confirmations import iter_heartbeats
from peer.membership.stewards.roster_keys import derive_steward_keys
from peer.membership.stewards.signing import SigningSession
from peer.trust.policy import may_inherit_agent
from soma_protocol import limits
from soma_protocol.encrypted_fields import decrypt_heartbeat, read_heartbeat_key_id
from soma_protocol.errors import HumanNeededError, RuleError, UsageError
from soma_protocol.file_encryption import FileKey
from soma_protocol.governance.cluster_keys import open_all_keys
from soma_protocol.governance.documents import Member, MemberKey, Roster
from soma_protocol.peer_documents import Card, Heartbeat
from soma_protocol.records import replace


class OutdatedMembersError(HumanNeededError):
    """Some members would reject a roster with a spare key."""


def require_upgraded_members(signing: SigningSession, roster: Roster) -> None:
    """Raise `OutdatedMembersError` if a member's last heartbeat is from version 0.7 or earlier."""
    names = [member.name for member in roster.members if member.active and not member.host]
    cluster_keys = open_all_keys([roster], derive_steward_keys([signing.unlock()]))
    heartbeats = iter_heartbeats(signing.share, roster, names)
    if outdated := [name for name, beat in heartbeats if _is_outdated(beat, roster, cluster_keys)]:
        raise OutdatedMembersError(
            f"a standby needs the present version on these members: {', '.join(outdated)}",
            "upgrade soma-network there and run `peer tick`, or remove a lost machine with `peer "
            "member revoke NAME`",
        )


def _is_outdated(heartbeat: Heartbeat, roster: Roster, cluster_keys: Mapping[str, FileKey]) -> bool:
    """Return whether a heartbeat of this software lacks a field that came with the spare keys."""
    if heartbeat.lifecycle == "left" or not heartbeat.software.startswith("soma-network "):
        return False
    if roster.cluster_key is None:
        return not heartbeat.lists_tasks
    with suppress(RuleError):
        if key := cluster_keys.get(read_heartbeat_key_id(heartbeat).hex()):
            return not decrypt_heartbeat(heartbeat, key).lists_tasks
    return False  # Its author was holding back its private fields.


def add_spare_key(roster: Roster, agent: Member | None, card: Card, host: Member | None) -> Member:
    """Return an agent with a card's key as its spare. An earlier spare key is retired.

    Args:
        roster: The roster, with its revocations applied.
        agent: The agent's entry in it.
        card: The card of an unlisted key, with `is_spare`.
        host: The machine that has vouched for the card.

    Raises:
        HumanNeededError: That machine may not be its standby.
        UsageError: The agent has too many keys.
    """
    is_agent = agent is not None and agent.active and agent.host
    if not (agent and host and is_agent and may_inherit_agent(roster, agent.host, host.name)):
        raise HumanNeededError(
            f"a spare key asks to stand by for {card.name}, which is not an agent of its user",
            "do not admit it",
        )
    if host.name == agent.host:
        raise UsageError(f"{agent.name} has moved to {host.name}, so that cannot be its standby")
    if len(agent.keys) >= limits.member_keys_max:
        raise UsageError(f"{agent.name} has reached the limit of {len(agent.keys)} keys")
    spare = MemberKey(key=card.key, state="spare", encryption=card.encryption, host=host.name)
    active = [entry for entry in agent.keys if entry.state == "active"]
    # A former key must name its machine, because a takeover changes the agent's host.
    former = [
        replace(
            entry,
            state="retired" if entry.state == "spare" else entry.state,
            host=entry.host or agent.host,
        )
        for entry in agent.keys
        if entry.state != "active"
    ]
    return replace(agent, keys=(*former, spare, *active))
