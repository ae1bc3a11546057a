"""Describe a document in plain language, and how it differs from its previous version.

Stewards see this text before they sign. A document is a list of lines, and a change is shown as the
lines that are new or removed.

The functions are pure. Text from other people is reduced to one line but not escaped, so callers
must sanitize it for display.
"""

from __future__ import annotations

from collections.abc import Iterator
from decimal import Decimal
from typing import Final

from peer.home.text import collapse_whitespace, format_exact_duration
from peer.membership.stewards.roster_keys import list_holders
from peer.platform.dates import MAX_TIMESTAMP_MS, format_utc
from soma_protocol.canonical import decode_base64
from soma_protocol.errors import RuleError
from soma_protocol.governance.documents import (
    AGENT_ROLE_PREFIX,
    OWNER_ROLE,
    SQUAD_ROLE_PREFIX,
    STEWARD_ROLE,
    Charter,
    Decision,
    Delegation,
    KeyState,
    Member,
    Order,
    Revocation,
    Root,
    Roster,
)
from soma_protocol.governance.effective import STRICTNESS
from soma_protocol.governance.texts import is_unreadable
from soma_protocol.governance.trust import StewardBody, get_document_scope
from soma_protocol.names import are_confusable, describe_scope
from soma_protocol.signing import compute_fingerprint, format_fingerprint

_TITLES: Final[dict[type[StewardBody], str]] = {
    Root: "stewards",
    Delegation: "stewards",
    Roster: "members",
    Charter: "charter",
}
_STATES: Final[dict[KeyState, str]] = {
    "active": "active",
    "spare": "spare; it can take over by signing a term",
    "retired": "retired; its earlier messages stay valid",
    "compromised": "compromised; its signatures are invalid, unless a revocation keeps them",
}
_MEMBER_ROLE_NOTES: Final = {
    STEWARD_ROLE: ", so it is exempt from the charter",
    OWNER_ROLE: ", so it can have machines of its own",
}


class WarningLine(str):
    """A line of a description that must stand out when it is shown."""

    __slots__ = ()


def format_warning(text: str) -> WarningLine:
    """Mark a line of a description as a warning."""
    return WarningLine(f"WARNING: {text}")


def format_title(body: StewardBody) -> str:
    """Return a document's title, such as "members of lab, version 2"."""
    target = _describe_target(get_document_scope(body))
    if isinstance(body, Revocation | Order | Decision):
        return f"{type(body).__name__.lower()} for {target}"
    return f"{_TITLES[type(body)]} of {target}, version {body.version}"


def describe_admissions(signed: Roster, effective: Roster) -> Iterator[str]:
    """Describe the uses of a signed roster's tickets, given that roster with its admissions."""
    for ticket in signed.invitations:
        member = effective.get_member(ticket.name)
        if member is None or effective.get_ticket(ticket.name) is not None:
            continue
        if member.active:
            fingerprint = format_key_fingerprint(member.keys[-1].key)
            yield f"{ticket.admitter} has admitted {ticket.name} with the key {fingerprint}"
        else:
            yield format_warning(
                f"the admission of {ticket.name} is void, because {ticket.admitter} was removed "
                "or accepted the code twice"
            )


def format_key_fingerprint(key: str) -> str:
    """Format a base64 public key as the fingerprint that users compare."""
    try:
        return format_fingerprint(compute_fingerprint(decode_base64(key, 32)))
    except RuleError:  # A valid document can list a key that is not canonical.
        return "(malformed)"


def _describe_target(scope: str, reason: str = "") -> str:
    """Describe a scope, followed by a reason if there is one."""
    target = describe_scope(scope)
    return f"{target}: {collapse_whitespace(reason)}" if reason else target


def _format_expiry(timestamp_ms: float) -> str:
    """Format an expiry time in UTC, or as "never" if it is out of range."""
    if timestamp_ms > MAX_TIMESTAMP_MS:
        return "never"
    return format_utc(int(timestamp_ms), "%Y-%m-%d %H:%M UTC")


def describe_document(body: StewardBody, previous: StewardBody | None = None) -> list[str]:
    """Return a title, and a document's content or its differences from `previous`."""
    if isinstance(body, Revocation | Order | Decision):
        return [_describe_unversioned(body)]
    lines = dict.fromkeys(_iter_lines(body))
    if previous is None:
        return [format_title(body), *(lines or ["the document is empty"])]
    old_lines = dict.fromkeys(_iter_lines(previous))
    changes = [f"removed: {line}" for line in old_lines if line not in lines]
    changes += [f"new: {line}" for line in lines if line not in old_lines]
    if isinstance(body, Roster) and isinstance(previous, Roster):
        changes += _compare_rosters(body, previous)
    return [format_title(body), *(changes or ["no entry changes"])]


def _compare_rosters(new: Roster, old: Roster) -> Iterator[str]:
    """Describe a change of the cluster key, and warn about new names that look like old ones."""
    if new.cluster_key and old.cluster_key:
        if new.cluster_key.id != old.cluster_key.id:
            yield "replaces the cluster key"
        before, after = list_holders(old), list_holders(new)
        for key in sorted(before ^ after):
            change = "gets" if key in after else "loses"
            yield f"{format_key_fingerprint(key)} {change} the cluster key"
    names = [member.name for member in old.members]
    for name in sorted({member.name for member in new.members}.difference(names)):
        for other in names:
            if are_confusable(name, other):
                yield format_warning(f"{name} looks like {other}, which is a different member")


def _describe_unversioned(body: Revocation | Order | Decision) -> str:
    target = _describe_target(body.scope, body.reason)
    if isinstance(body, Revocation):
        line = f"permanently revokes the key {format_key_fingerprint(body.key)} for {target}"
        if body.kept_until is None:
            return line
        return f"{line}; its owner keeps its items from before {_format_expiry(body.kept_until)}"
    if isinstance(body, Decision):
        verb = "approves" if body.decision == "approve" else "denies"
        until = "" if body.until is None else f" until {_format_expiry(body.until)}"
        return f"{verb} the item with the hash {body.subject}{until} for {target}"
    duration = f" ({format_exact_duration(body.duration_ms)})" if body.duration_ms else ""
    lifts = "".join(f"; lifts the order {digest[:8]}" for digest in body.lifts)
    return f"{body.order}s {target}{duration}{lifts}"


def _iter_lines(body: StewardBody) -> Iterator[str]:
    match body:
        case Charter():
            yield from _describe_charter(body)
        case Roster():
            yield from _describe_roster(body)
        case Root() | Delegation():
            yield from _describe_stewards(body)


def _describe_stewards(body: Root | Delegation) -> Iterator[str]:
    for steward in body.stewards:
        if isinstance(body, Root):
            held = (role for role in body.roles if steward.key in role.keys)
            roles = ", ".join(
                f"{role.role} for {role.scope}".removesuffix(" for *") for role in held
            )
        else:
            roles = ", ".join(body.roles)
        fingerprint = format_key_fingerprint(steward.key)
        yield f"steward {steward.name} with the key {fingerprint} may sign: {roles or 'nothing'}"
    if body.until is not None:
        yield f"expires: {_format_expiry(body.until)}"
    if isinstance(body, Delegation):
        yield f"at most {body.members_max} active members per cluster"
        return
    for kept in body.keep or ():
        yield f"document {kept.hash[:16]} of a former key stays valid"
    if body.generation:
        yield f"reset {body.generation}, which voids all earlier documents"
    for location in body.locations or ():
        yield f"the shared folder of {location.cluster}: {location.share}"


def _describe_roster(roster: Roster) -> Iterator[str]:
    if roster.cluster_key is not None:
        yield "has a cluster key"
    if roster.share is not None:
        yield f"the shared folder: {roster.share}"
    for member in roster.members:
        yield from _describe_keys(member)
        yield from (_describe_role(member.name, role, roster) for role in member.roles)
    for ticket in roster.tickets or ():
        label = f"invitation for {ticket.name}, which {ticket.admitter} admits"
        if ticket.pool:
            label = f"pool {ticket.name} of {ticket.size} workers"
        yield f"{label} until {_format_expiry(ticket.until)}"
        yield from (_describe_role(ticket.name, role, roster) for role in ticket.roles)
    for link in roster.linked or ():
        yield f"a link to {link.cluster}, with the fingerprint {format_fingerprint(link.root)}"
        if link.requires_endorsement:
            yield f"insights from {link.cluster} reach agents only after an endorsement"
    for cluster in roster.unlinked or ():
        yield f"a link to {cluster} has been removed"


def _describe_keys(member: Member) -> Iterator[str]:
    if not member.keys:
        yield f"{member.name} without a key"
    for entry in member.keys:
        fingerprint = format_key_fingerprint(entry.key)
        line = f"{member.name} with the key {fingerprint}: {_STATES[entry.state]}"
        if entry.encryption:
            line += f"; encryption key {format_key_fingerprint(entry.encryption)}"
        yield line
    if member.reuse_count:
        yield f"number of times the name {member.name} changed owner: {member.reuse_count}"


def _describe_role(name: str, role: str, roster: Roster) -> str:
    owner = role.partition("/")[2]
    if role.startswith(SQUAD_ROLE_PREFIX) and roster.is_owner(owner):
        return f"{name} is one of {owner}'s machines, which trust each other"
    if role.startswith(AGENT_ROLE_PREFIX):
        return f"{name} is an agent of {owner}, and is trusted like it"
    return f"{name} has the role {role}{_MEMBER_ROLE_NOTES.get(role, '')}"


def _describe_charter(body: Charter) -> Iterator[str]:
    if is_unreadable(body):
        yield f"goals, values and skills: encrypted (version {body.version})"
    for goal in body.goals:
        reason = f" because {goal.reason}" if goal.reason else ""
        state = f" ({goal.state}{reason})" if reason or goal.state != "active" else ""
        yield collapse_whitespace(f"goal {goal.id}: {goal.text}{state}")
    for value in body.values:
        yield collapse_whitespace(f"value: {value}")
    for number, rule in enumerate(body.policy, 1):
        note = "" if rule.verdict in STRICTNESS else " (unknown, so forbidden)"
        yield f"policy {number}: {rule.effect} {rule.kind}: {rule.verdict}{note}"
    for budget in body.budgets:
        amount = Decimal(budget.amount) / (1_000_000 if budget.resource == "money" else 1)
        note = "" if budget.resource in ("money", "tokens") else " (unknown, so not enforced)"
        window = format_exact_duration(budget.window_ms)
        yield f"limit: {budget.resource} at most {amount:,} in any {window}{note}"
    for skill in body.skills or ():
        yield collapse_whitespace(f"skill {skill.name} of the squad {skill.squad}: {skill.text}")
