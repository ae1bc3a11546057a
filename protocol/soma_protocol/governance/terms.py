"""Decide which of an agent's two keys is active, without a signature of a steward.

An agent with a *standby* has a *spare key* on a second machine, which the roster lists. That key
takes over by signing the next `Term`. Readers then swap the two keys (`apply_terms`), so none is
retired and the holders of the cluster key stay the same. The next roster absorbs the swap.

The result depends only on the highest term of each unrevoked key, so the order in which terms and
rosters arrive does not matter. Signatures are checked in `verify_tickets`.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final, Literal

from soma_protocol import canonical, wire
from soma_protocol.governance.documents import AGENT_ROLE_PREFIX, Member, MemberKey, Roster
from soma_protocol.governance.trust import Trust
from soma_protocol.records import record, replace
from soma_protocol.wire import Key, Millis, NetworkId, PeerName, Seq

TERM: Final = "soma/term/1"


@record(kw_only=True)
class Term:
    """A key's statement that it now acts for an agent.

    Attributes:
        key: The signer, which the roster lists as the agent's active or spare key.
        number: One more than the highest term that the signer knows of that agent.
        copy_at: The time of the copy from which it continues, by the other machine's clock.
    """

    type: Literal["soma/term/1"] = TERM
    network: NetworkId
    agent: PeerName
    key: Key
    number: Seq
    at: Millis
    copy_at: Millis


def parse_term(data: bytes) -> Term:
    """Parse a term that has already been verified."""
    return wire.trusted(Term, canonical.decode(data)["signed"])


def list_paired_keys(roster: Roster) -> list[MemberKey]:
    """Return the keys that may sign terms: the active and the spare one of agents with both."""
    return [entry for member in roster.members if member.spare for entry in member.live_keys]


def apply_terms(roster: Roster, terms: Iterable[Term], trust: Trust) -> Roster:
    """Return a roster in which each agent's unrevoked key with the highest term is active (TERM-3).

    Args:
        roster: A signed roster, or the draft of one.
        terms: Verified terms. Those of other keys are ignored.
        trust: The current signing authority, which includes the revocations.
    """
    if not any(member.spare for member in roster.members):
        return roster
    numbers = {term.key: term.number for term in sorted(terms, key=lambda term: term.number)}
    members = (
        _elect_key(member, numbers, trust, f"{member.name}@{roster.cluster}")
        if member.spare
        else member
        for member in roster.members
    )
    return replace(roster, members=tuple(members))


def _elect_key(agent: Member, numbers: Mapping[str, int], trust: Trust, address: str) -> Member:
    candidates = [
        replace(entry, term=max(entry.term or 0, numbers.get(entry.key, 0)) or None)
        for entry in agent.live_keys
        if not trust.is_revoked(entry.key, address)
    ]
    if not candidates:
        return agent
    winner = max(candidates, key=lambda entry: (entry.term or 0, entry.state == "active"))
    updated = {entry.key: entry for entry in candidates}
    others = [updated.get(entry.key, entry) for entry in agent.keys if entry.key != winner.key]
    if winner.state == "active":
        return replace(agent, keys=(*others, winner))
    demoted = (
        replace(entry, state="spare", host=agent.host) if entry.state == "active" else entry
        for entry in others
    )
    roles = (
        f"{AGENT_ROLE_PREFIX}{winner.host}" if role.startswith(AGENT_ROLE_PREFIX) else role
        for role in agent.roles
    )
    keys = (*demoted, replace(winner, state="active", host=None))
    return replace(agent, keys=keys, roles=tuple(roles))
