"""Decide which of an agent's two keys is active, without a signature of a steward.

An agent with a *standby* has a *spare key* on a second machine, which the roster lists. That key
takes over by signing the next `Term`. Readers then swap the two keys (`apply_terms`), so none is
retired and the holders of the cluster key stay the same. The next roster absorbs the swap.

The result depends only on the highest term of each unrevoked key, so the order in which terms and
rosters arrive does not matter. Signatures are checked in `verify_tickets`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import Final, Literal

from soma_protocol import canonical, limits, wire
from soma_protocol.governance.documents import (
    AGENT_ROLE_PREFIX,
    KeyState,
    Member,
    MemberKey,
    Roster,
)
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
        resigns: True if the key instead ends its service as the spare, for good.
    """

    type: Literal["soma/term/1"] = TERM
    network: NetworkId
    agent: PeerName
    key: Key
    number: Seq
    at: Millis
    copy_at: Millis
    resigns: bool | None = None


def parse_term(data: bytes) -> Term:
    """Parse a term that has already been verified."""
    return wire.trusted(Term, canonical.decode(data)["signed"])


def list_paired_keys(roster: Roster) -> list[MemberKey]:
    """Return the keys that may sign terms: the active and the spare one of agents with both."""
    return [entry for member in roster.members if member.spare for entry in member.live_keys]


def apply_terms(roster: Roster, terms: Iterable[Term], trust: Trust) -> Roster:
    """Return a roster in which each agent's valid key with the highest term is active (SPARE-3).

    Args:
        roster: A signed roster, or the draft of one.
        terms: Verified terms. Those of other keys are ignored.
        trust: The current signing authority, which includes the revocations.
    """
    if not any(member.spare for member in roster.members):
        return roster
    ranked = sorted(terms, key=rank_term)
    highest = {term.key: term for term in ranked}
    members = (
        _apply_to_agent(roster, member, highest, trust) if member.spare else member
        for member in roster.members
    )
    return replace(roster, members=tuple(members))


def rank_term(term: Term) -> tuple[bool, int]:
    """Return the sort key of one key's terms, of which only the last counts."""
    return bool(term.resigns), term.number


def _apply_to_agent(
    roster: Roster, agent: Member, highest: Mapping[str, Term], trust: Trust
) -> Member:
    limit = max(entry.term or 0 for entry in agent.keys) + limits.term_lead_max
    live = {entry.key for entry in agent.live_keys}
    revoked = {key for key in live if trust.is_revoked(key, f"{agent.name}@{roster.cluster}")}
    if revoked == live:
        return agent
    terms = {key: highest[key] for key in live - revoked if key in highest}
    resigned = {key for key, term in terms.items() if term.resigns}
    keys = (
        replace(entry, term=max(entry.term or 0, min(terms[entry.key].number, limit)))
        if entry.key in terms.keys() - resigned
        else entry
        for entry in agent.keys
    )
    agent = end_keys(replace(agent, keys=tuple(keys)), revoked, "compromised")
    agent = end_keys(agent, resigned, "retired")
    if agent.spare is None or not roster.have_same_user(agent.host, agent.spare.host or ""):
        return agent

    def rank_key(entry: MemberKey) -> tuple[bool, int, bool]:
        # The revocation of a machine may arrive before that of the key on it.
        is_usable = _is_valid_machine(roster, entry.host or agent.host, trust)
        return is_usable, entry.term or 0, entry.state == "active"

    return _promote_spare(agent) if max(agent.live_keys, key=rank_key) == agent.spare else agent


def _is_valid_machine(roster: Roster, name: str, trust: Trust) -> bool:
    machine = roster.get_member(name)
    entries = machine.live_keys if machine else ()
    return any(not trust.is_revoked(entry.key, f"{name}@{roster.cluster}") for entry in entries)


def end_keys(member: Member, keys: Collection[str], state: KeyState) -> Member:
    """Return a member with some keys retired or compromised. A surviving spare becomes active."""
    if {entry.state for entry in member.live_keys if entry.key not in keys} == {"spare"}:
        member = _promote_spare(member)
    entries = (replace(entry, state=state) if entry.key in keys else entry for entry in member.keys)
    return replace(member, keys=tuple(entries))


def _promote_spare(agent: Member) -> Member:
    """Return an agent whose active and spare keys have swapped places."""
    spare = agent.spare
    assert spare is not None
    others = (
        replace(entry, state="spare", host=agent.host) if entry.state == "active" else entry
        for entry in agent.keys
        if entry != spare
    )
    roles = (
        f"{AGENT_ROLE_PREFIX}{spare.host}" if role.startswith(AGENT_ROLE_PREFIX) else role
        for role in agent.roles
    )
    keys = (*others, replace(spare, state="active", host=None))
    return replace(agent, keys=keys, roles=tuple(roles))
