"""Admit a peer through a ticket, without another signature of a steward.

1. The stewards list a `Ticket` in the roster. Its private key is the code.
2. The joiner generates its own keys, and signs a `JoinRequest` with them and with the code.
3. A folder cannot decide which request came first, or whether it came in time. One member, the
   ticket's *admitter*, therefore decides, and signs an `Admission`.
4. Readers add the admitted peer to the roster (`apply_admissions`). The next roster *absorbs* it:
   it lists the member instead of the ticket.

A bridge's request also names the root of its own cluster, which its admission pins. The workers of
a pool make the same requests, but get leases instead of admissions (`pools`).

Neither the code nor the admitter's key is enough to admit a peer, and nothing is encrypted for the
code. Signatures are checked in `verify_tickets`, so this module needs no cryptography.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Any, Final, Literal

from soma_protocol import canonical, limits, wire
from soma_protocol.governance.documents import (
    COORDINATOR_ROLE_PREFIX,
    Box,
    KeyBox,
    KeyId,
    KeyState,
    Member,
    MemberKey,
    RootFingerprint,
    Roster,
    Ticket,
)
from soma_protocol.governance.trust import Trust
from soma_protocol.records import record, replace
from soma_protocol.wire import ClusterName, Key, Millis, NetworkId, PeerName

JOIN_REQUEST: Final = "soma/join/1"
ADMISSION: Final = "soma/admission/1"


@record(kw_only=True)
class JoinRequest:
    """A request to use a ticket, which both the ticket's key and the joiner's key sign.

    Attributes:
        ticket: The ticket's public key.
        key: The joiner's signing key.
        encryption: The joiner's X25519 public key.
        link_root: For a bridge, the root fingerprint of the cluster from which it forwards.
    """

    type: Literal["soma/join/1"] = JOIN_REQUEST
    network: NetworkId
    cluster: ClusterName
    name: PeerName
    ticket: Key
    key: Key
    encryption: Key
    link_root: RootFingerprint | None = None

    def conflicts_with_link(self, ticket: Ticket, roster: Roster) -> bool:
        """Return whether a bridge names another root than the one that a roster has pinned."""
        return roster.get_linked_root(ticket.link) not in (None, self.link_root)


@record(kw_only=True)
class Admission:
    """An admitter's decision that a request has used a ticket.

    Attributes:
        request: The signed `JoinRequest`.
        at: The time of the decision, by the admitter's clock.
        key: The admitter's signing key.
        key_id: The id of the cluster key, if the network is encrypted.
        box: That key, encrypted for the joiner.
    """

    type: Literal["soma/admission/1"] = ADMISSION
    request: dict[str, Any]
    at: Millis
    key: Key
    key_id: KeyId | None = None
    box: Box | None = None

    @property
    def joiner(self) -> JoinRequest:
        """The content of the request, which must have been verified."""
        return wire.trusted(JoinRequest, self.request["signed"])

    def uses(self, ticket: Ticket) -> bool:
        """Return whether this is the timely decision of a ticket's admitter about that ticket."""
        request = self.request["signed"]
        return (
            (request["ticket"], request["name"]) == (ticket.key, ticket.name)
            and self.key == ticket.admitter_key
            and self.at < ticket.until
        )


def parse_admission(data: bytes) -> Admission:
    """Parse an admission that has already been verified."""
    return wire.trusted(Admission, canonical.decode(data)["signed"])


def get_admitter_state(ticket: Ticket, roster: Roster, trust: Trust) -> KeyState:
    """Return the state of the key that decides on a ticket. An unlisted key is compromised."""
    admitter, key = roster.get_member(ticket.admitter or ""), ticket.admitter_key or ""
    if admitter is None or trust.is_revoked(key, f"{admitter.name}@{roster.cluster}"):
        return "compromised"
    return admitter.get_key_state(key) or "compromised"


def apply_admissions(roster: Roster, admissions: Collection[Admission], trust: Trust) -> Roster:
    """Return a roster that lists the admitted peers instead of their tickets (TICKET-4).

    A peer whose admission is void is listed with a compromised key, because it may have received
    the cluster key.

    Args:
        roster: A signed roster, or the draft of one.
        admissions: Verified admissions. Those for other tickets are ignored.
        trust: The current signing authority, which includes the revocations.
    """
    if not (roster.tickets and admissions):
        return roster
    members = {member.name: member for member in roster.members}
    listed_keys = {entry.key for member in roster.members for entry in member.keys}
    listed_keys.update(ticket.key for ticket in roster.tickets)
    unused = []
    applied = []
    for ticket in roster.tickets:
        uses = [admission for admission in admissions if admission.uses(ticket)]
        pairs = sorted({(use.joiner.key, use.joiner.encryption) for use in uses})
        is_valid = (
            len({use.joiner for use in uses}) == 1
            and get_admitter_state(ticket, roster, trust) == "active"
            and not uses[0].joiner.conflicts_with_link(ticket, roster)
        )
        state: KeyState = "active" if is_valid else "compromised"
        keys = [
            MemberKey(key=key, state=state, encryption=encryption, host=ticket.host)
            for key, encryption in dict(pairs).items()
            if key not in listed_keys
        ]
        if keys:
            members[ticket.name] = build_invited_member(ticket, keys, members.values())
            listed_keys.update(entry.key for entry in keys)
            applied += uses
            if is_valid and (root := uses[0].joiner.link_root):
                roster = roster.with_link(ticket.link, root, ticket.requires_endorsement)
        else:
            unused.append(ticket)
    updated = replace(
        roster,
        members=tuple(members[name] for name in sorted(members)),
        tickets=tuple(unused) or None,
    )
    return _add_boxes(updated, applied)


def _add_boxes(roster: Roster, admissions: Iterable[Admission]) -> Roster:
    """Return a roster that also has the admissions' boxes of its current cluster key."""
    field = roster.cluster_key
    if field is None:
        return roster
    boxes = {
        admission.joiner.key: KeyBox(key=admission.joiner.key, box=admission.box)
        for admission in admissions
        if admission.box and admission.key_id == field.id
    } | {entry.key: entry for entry in field.boxes}
    field = replace(field, boxes=tuple(boxes[key] for key in sorted(boxes)))
    return replace(roster, cluster_key=field)


def build_invited_member(
    ticket: Ticket, keys: Iterable[MemberKey], members: Collection[Member]
) -> Member:
    """Return the roster entry of the peer that uses a ticket.

    Args:
        ticket: The ticket.
        keys: The peer's keys.
        members: The other entries. They may include a former holder of the name, or a coordinator
            that was appointed after the invitation and keeps its role.
    """
    former = next((member for member in members if member.name == ticket.name), None)
    roles = tuple(
        role
        for role in ticket.roles
        if not role.startswith(COORDINATOR_ROLE_PREFIX)
        or not any(role in member.roles for member in members if member is not former)
    )
    former_keys = [replace(entry, state="compromised") for entry in former.keys] if former else []
    return Member(
        name=ticket.name,
        keys=(*former_keys, *keys)[-limits.member_keys_max :],
        roles=roles,
        reuse_count=min(former.reuse_count + 1, limits.int_abs_max) if former else 0,
    )
