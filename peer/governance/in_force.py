"""What is in force by the steward documents that a home remembers, and what it means for this peer.

Rules: in force is what was verified once and is remembered; nothing that vanishes, rots or was
never signed changes it. The answer follows from the documents and the time alone
(`protocol.governance.in_force`), and is worked out again only where one of them changed.
`authorization` sums it up for a peer: who belongs, what is halted or hidden, what it may do. No
drive is touched here, and no pydantic loaded: `refresh` reads the shared folder, `verify` opens
documents.
"""

from __future__ import annotations

from itertools import chain
from typing import TYPE_CHECKING, Any, TypeVar

from peer.storage import Home
from peer.storage.documents import Stored
from protocol import canonical, limits, wire
from protocol.cache import remembered, shared
from protocol.errors import HomeError
from protocol.governance.documents import (
    CHARTER,
    DECISION,
    LINK,
    ORDER,
    REVOCATION,
    ROOT,
    ROSTER,
    STEWARD,
    Charter,
    Decision,
    Member,
    Order,
    Roster,
    contains,
    within,
)
from protocol.governance.in_force import (
    Held,
    Policy,
    Ruling,
    holds,
    policy_of,
    ruling_of,
    votes_rest_on,
)
from protocol.governance.trust import FORMS, RIGHTS, StewardBody, Trust, fault_under
from protocol.records import record, replace
from registry import layout

if TYPE_CHECKING:
    from peer.core.context import Context
    from peer.storage.neighbours import Neighbour

T = TypeVar("T")


def ruling(home: Home, network: str, now_ms: int = 0) -> Ruling:
    """What is in force now; HomeError where the home has lost its root.

    `now_ms`: the own clock, where somebody has one; time that the home knew before never goes back.
    """
    found = home.documents.derived("ruling", lambda: _ruling(home, network, now_ms))
    if is_over(home, found, now_ms):
        home.documents.derive_again()
        found = home.documents.derived("ruling", lambda: _ruling(home, network, now_ms))
    return found


def is_over(home: Home, found: Ruling, now_ms: int) -> bool:
    """Whether something else may be in force by now, though no document is new."""
    return found.until is not None and _latest(home, now_ms) >= found.until


def _latest(home: Home, now_ms: int) -> int:
    return max(now_ms, home.state.number("last_wall"))


def _ruling(home: Home, network: str, now_ms: int) -> Ruling:
    found = ruling_of(network, _all_held(home), _latest(home, now_ms))
    if found is None:
        raise HomeError(
            "this home has lost its root; run `peer tick` while the shared folder is there"
        )
    return found


def _held(home: Home, one: Stored) -> Held:
    def read() -> StewardBody:
        stored = home.documents.get(one.digest)
        assert stored is not None
        return body_of(FORMS[one.type], stored.data)

    return Held(
        one.type, one.scope, one.number, one.digest, frozenset(one.keys.split()), read
    )  # fmt: skip


def still_counts(one: Stored, trust: Trust) -> bool:
    """Whether those who signed a document, whose bytes are at hand, may sign it together now."""
    body = body_of(FORMS[one.type], one.data)
    return fault_under(body, one.scope, frozenset(one.keys.split()), trust) is None


@remembered
def body_of(form: type[T], data: bytes) -> T:
    """What is signed in a document that this home verified before."""
    return wire.trusted(form, canonical.decode(data)["signed"])


def paths(home: Home) -> set[str]:
    """Where in the shared folder the documents stand that a home remembers."""
    return home.documents.derived(
        "paths",
        lambda: {
            layout.document_path(d.type, d.number, d.digest) for d in home.documents.everything()
        },
    )


def newest_document(
    home: Home, network: str, type_: str, scope: str, now_ms: int = 0
) -> Stored | None:
    """The document of a type and scope that is in force, or None."""
    digest = ruling(home, network, now_ms).newest.get((type_, scope))
    return None if digest is None else home.documents.get(digest)


def roster_in_force(home: Home, network: str, cluster: str, now_ms: int = 0) -> Roster | None:
    """The roster in force of a cluster; keys that were revoked there count as compromised."""
    trust = ruling(home, network, now_ms).trust
    return home.documents.derived(f"roster:{cluster}", lambda: _members(home, trust, cluster))


def note_roster(peer: Context) -> None:
    """Note which roster is in force, so that whoever shows messages need not weigh all documents.

    Not where a key was revoked since. `Documents.remember` forgets it.
    """
    found = ruling_now(peer)
    digest = found.newest.get((ROSTER, peer.identity.cluster))
    noted = "" if digest is None or found.trust.void else f"{digest} {found.until or ''}"
    if peer.home.state.text("roster") != noted:
        with peer.home.transaction(durable=False):
            peer.home.state.put("roster", noted)


def note_free(peer: Context) -> None:
    """Note up to when no halt covers me by what is known, for whoever has to ask very often.

    Nothing is noted where one does. `Documents.remember` forgets it.
    """
    free = not authorization(peer).halted
    until = (ruling_now(peer).until or limits.int_abs_max) if free else 0
    if peer.home.state.number("free_until") != until:
        with peer.home.transaction(durable=False):
            peer.home.state.put("free_until", until)


def documents_for_votes(home: Home, network: str) -> frozenset[str]:
    """The documents by which votes are judged, by their digests."""
    found = ruling(home, network)
    return home.documents.derived("for votes", lambda: votes_rest_on(_all_held(home), found))


def maybe_signed_anew(home: Home, network: str) -> tuple[list[Stored], list[Stored]]:
    """What would count if somebody signed it again who may sign it now; without the bytes.

    First where nothing else is in force that counts now, then what only stands back behind
    something else, and what votes rest on.
    """
    found = ruling(home, network)
    return home.documents.derived("anew", lambda: _maybe_signed_anew(home, found))


def _maybe_signed_anew(home: Home, found: Ruling) -> tuple[list[Stored], list[Stored]]:
    every = [one for one in home.documents.everything() if (one.type, one.scope) in found.newest]
    first = [one for one in every if (one.type, one.scope) in found.unsure]
    numbers = {one.digest: one.number for one in every}
    votes = documents_for_votes(home, found.trust.network)
    others = [
        one
        for one in every
        if (one.type, one.scope) not in found.unsure
        and (one.number >= numbers[found.newest[one.type, one.scope]] or one.digest in votes)
        and one.type != ROOT
        and not holds(_held(home, one), found.trust)
    ]
    return first, others


def _all_held(home: Home) -> list[Held]:
    return [_held(home, one) for one in home.documents.everything()]


def _members(home: Home, trust: Trust, cluster: str) -> Roster | None:
    stored = newest_document(home, trust.network, ROSTER, cluster)
    if stored is None:
        return None
    found = body_of(Roster, stored.data)
    return without_void_keys(trust, found) if trust.void else found


def without_void_keys(trust: Trust, found: Roster) -> Roster:
    """A roster as it counts after revocations."""
    return replace(found, members=tuple(_sound(trust, m, found.cluster) for m in found.members))


def _sound(trust: Trust, member: Member, cluster: str) -> Member:
    address = f"{member.name}@{cluster}"
    if not any(trust.is_void(known.key, address) for known in member.keys):
        return member
    kept = [
        replace(known, state="compromised") if trust.is_void(known.key, address) else known
        for known in member.keys
    ]
    return replace(member, keys=tuple(kept))


# Many signers make a head long, and a heartbeat has to hold other things, too.
heads_bytes_max = 40 * 1024


@record
class Authorization:
    """What holds for this peer now. `member` None: not admitted under this key.

    `mailboxes` are the names of stewards' mailboxes, `others` those of all other members, both
    without me, as the roster orders them; `active` of all who have an active key. `decisions` are
    by what they decide, every one that counts somewhere: `decided` says which does where.
    `ends_lived_ms`: what this home will have lived when the next pause is over; None: there is
    none.
    """

    trust: Trust
    roster: Roster | None
    member: Member | None
    address: str
    all_halts: dict[str, Order]
    hidden_orders: int
    others: tuple[str, ...]
    mailboxes: tuple[str, ...]
    active: frozenset[str]
    policy: Policy
    decisions: dict[str, tuple[Decision, ...]]
    ends_lived_ms: int | None

    def find(self, name: str) -> Member | None:
        """The member called `name`, or None."""
        return None if self.roster is None else self.roster.member(name)

    def admits(self, address: str) -> bool:
        """Whether a full address is a member's who has an active key."""
        name, _, cluster = address.partition("@")
        return name in self.active and cluster == self.address.partition("@")[2]

    @property
    def is_mailbox(self) -> bool:
        """Whether I am the mailbox of a steward."""
        return self.member is not None and STEWARD in self.member.roles

    @property
    def carries(self) -> tuple[str, ...]:
        """The clusters from which I may bring knowledge."""
        roles = self.member.roles if self.member else ()
        return tuple(role.removeprefix(LINK) for role in roles if role.startswith(LINK))

    @property
    def halts(self) -> list[Order]:
        """The halts in force that cover me."""
        return self.halts_of(self.address)

    @property
    def halted(self) -> bool:
        """Whether a halt in force covers me."""
        return bool(self.halts)

    def halts_of(self, address: str) -> list[Order]:
        """The halts in force that cover an address."""
        return [order for order in self.all_halts.values() if within(address, order.scope)]

    def decided(self, of: str, address: str) -> Decision | None:
        """What stewards said to `address` of a hash: a no of whoever speaks for it, else a yes.

        A yes is for exactly who asked; of several the one that ends last. What is said for somebody
        else neither is an answer nor hides one.
        """
        said = self.decisions.get(of, ())
        no = (d for d in said if d.decision == "deny" and contains(d.scope, address))
        yes = [d for d in said if d.decision == "approve" and d.scope == address]
        return next(no, None) or max(yes, key=_ends, default=None)

    @property
    def may_act(self) -> bool:
        """Whether I may act: admitted, not halted, and neither orders nor the charter are hidden.

        What is processed without a charter would have no effect, and never gets one.
        """
        ruled = self.policy.is_known or self.is_mailbox
        return self.member is not None and ruled and not self.halts and not self.hidden_orders


def authorization(peer: Context) -> Authorization:
    """What holds by the documents that the home remembers; the shared folder is not touched."""
    documents = peer.home.documents
    ruling, found = documents.derived("standing", lambda: _sum_up(peer))
    ends = found.ends_lived_ms
    if is_over(peer.home, ruling, peer.clock.wall_ms()) or (
        ends is not None and peer.lived_ms >= ends
    ):
        documents.derive_again()
        _, found = documents.derived("standing", lambda: _sum_up(peer))
    return found


def living_members(peer: Context) -> dict[str, Neighbour]:
    """The other members who seem alive and have a key to act with, by their full addresses.

    No mailbox of a steward is among them: a person reads there, and nothing answers by itself.
    """
    holds, rows = authorization(peer), peer.home.neighbours.all()
    return {
        peer.full(name): row
        for name, row in rows.items()
        if row.state == "alive" and row.lifecycle != "left"
        and name in holds.others and holds.admits(peer.full(name))
    }  # fmt: skip


def ruling_now(peer: Context) -> Ruling:
    """The ruling of a peer's own network, by its clock."""
    return ruling(peer.home, peer.identity.network, peer.clock.wall_ms())


def _sum_up(peer: Context) -> tuple[Ruling, Authorization]:
    documents, ruling = peer.home.documents, ruling_now(peer)
    found = roster_in_force(peer.home, peer.identity.network, peer.identity.cluster)
    member = None if found is None else found.member(peer.name)
    if member is not None and member.state_of(peer.signer.key) != "active":
        member = None
    others = [m for m in (found.members if found else ()) if m.name != peer.name]
    ends = {digest: paused_until(peer, digest, body) for digest, body in ruling.halts.items()}
    open_ = {d: end for d, end in ends.items() if end is None or peer.lived_ms < end}
    return ruling, Authorization(
        trust=ruling.trust,
        roster=found,
        member=member,
        address=peer.address,
        all_halts={digest: ruling.halts[digest] for digest in open_},
        hidden_orders=sum(
            1 for one in documents.hidden() if binds(one, peer.address, ruling.trust)
        ),
        others=tuple(m.name for m in others if STEWARD not in m.roles),
        mailboxes=tuple(m.name for m in others if STEWARD in m.roles and m.active),
        active=frozenset(m.name for m in (found.members if found else ()) if m.active),
        policy=policy_of(_charters(peer, ruling)),
        decisions=_decisions(peer, ruling.trust),
        ends_lived_ms=min((end for end in open_.values() if end is not None), default=None),
    )


def binds(hidden: Stored, address: str, trust: Trust) -> bool:
    """Whether a hidden order pauses me: one for me, or one by whom the root lets halt me.

    Who may halt others only could else pause me by the head of an order that is none.
    """
    if hidden.type != ORDER or not hidden.data or within(address, hidden.scope):
        return hidden.type == ORDER
    signers = signers_of(hidden.data)
    return any(
        not grant.depth
        and grant.role == RIGHTS["halt"].role
        and contains(grant.scope, address)
        and signers & grant.keys
        for grant in trust.grants
    )


def signers_of(head: bytes) -> frozenset[str]:
    """The keys whose signatures a signed head carries."""
    return frozenset(one["key"] for one in canonical.decode(head)["signatures"])


def paused_until(peer: Context, digest: str, body: Order) -> int | None:
    """What this home will have lived when a pause is over; None for a halt.

    It began when I saw it first: clocks differ, and whoever slept has not paused.
    """
    if body.ms is None:
        return None
    return peer.home.state.number(f"paused:{digest}") + body.ms


def _charters(peer: Context, ruling: Ruling) -> list[Charter]:
    """The charters in force that speak for me."""
    found = [
        peer.home.documents.get(digest)
        for (type_, scope), digest in ruling.newest.items()
        if type_ == CHARTER and contains(scope, peer.address)
    ]
    return [body_of(Charter, stored.data) for stored in found if stored is not None]


def _decisions(peer: Context, trust: Trust) -> dict[str, tuple[Decision, ...]]:
    """A yes counts while those who signed it may say it; a no stays."""
    found: dict[str, list[Decision]] = {}
    for stored in peer.home.documents.all(DECISION):
        body = body_of(Decision, stored.data)
        if body.decision == "deny" or trust.grant(
            "approve", body.scope, frozenset(stored.keys.split())
        ):
            found.setdefault(body.of, []).append(body)
    return {of: tuple(bodies) for of, bodies in found.items()}


def _ends(body: Decision) -> int:
    return limits.int_abs_max if body.until is None else body.until


def documents_in_force(peer: Context) -> list[Stored]:
    """The documents in force: the newest of each type and scope, every order and revocation."""
    ruling = ruling_now(peer)
    return peer.home.documents.derived("in force", lambda: _in_force(peer, ruling))


def _in_force(peer: Context, ruling: Ruling) -> list[Stored]:
    documents = peer.home.documents
    newest = [documents.get(ruling.newest[place]) for place in sorted(ruling.newest)]
    found = [stored for stored in newest if stored is not None]
    found += [*documents.all(REVOCATION), *documents.all(ORDER)]
    return [replace(stored, data=shared(stored.data)) for stored in found]


def other_documents(peer: Context) -> list[Stored]:
    """What is put back where its file is gone, though nothing new follows from it.

    Former roots, by which newcomers find the present one, decisions, and what votes rest on.
    """
    ruling = ruling_now(peer)
    return peer.home.documents.derived("also kept", lambda: _also_kept(peer, ruling))


def _also_kept(peer: Context, ruling: Ruling) -> list[Stored]:
    votes = documents_for_votes(peer.home, peer.identity.network)
    former = [*ruling.roots[:-1], *sorted(votes - set(ruling.newest.values()))]
    return [
        *filter(None, map(peer.home.documents.get, former)),
        *peer.home.documents.all(DECISION),
    ]


def orphaned_documents(peer: Context) -> frozenset[str]:
    """The digests of what nobody would believe any more who does not hold it: put back no more.

    Not halts in force, since who is to lift them must find them; and nothing that has a number.
    """
    ruling = ruling_now(peer)
    return peer.home.documents.derived("orphaned", lambda: _orphaned(peer, ruling))


def _orphaned(peer: Context, ruling: Ruling) -> frozenset[str]:
    found = map(peer.home.documents.all, (ORDER, DECISION, REVOCATION))
    return frozenset(
        stored.digest
        for stored in chain.from_iterable(found)
        if stored.digest not in ruling.halts and not still_counts(stored, ruling.trust)
    )


def heads_in_force(peer: Context) -> tuple[dict[str, Any], ...]:
    """The stewards' signed heads of what I hold in force, for my heartbeat.

    Root, charter, roster come first, then the halts in force, then others; at last the former
    roots, newest first: whoever slept can check only the head of the root that follows.
    """
    ruling = ruling_now(peer)
    return peer.home.documents.derived("heads", lambda: _heads(peer, ruling))


def _heads(peer: Context, ruling: Ruling) -> tuple[dict[str, Any], ...]:
    ranked = sorted(documents_in_force(peer), key=lambda stored: _rank(stored, ruling.halts))
    former = map(peer.home.documents.get, reversed(ruling.roots[1:-1]))
    found: list[dict[str, Any]] = []
    room = heads_bytes_max
    for stored in (*ranked, *filter(None, former)):
        head = canonical.decode(stored.data)["head"]
        size = len(canonical.reencode(head)) + 1
        if size <= room and len(found) < limits.heads_max:
            found.append(head)
            room -= size
    return tuple(found)


def _rank(stored: Stored, halts: dict[str, Order]) -> tuple[int, int, str]:
    if stored.type == ORDER:
        at = body_of(Order, stored.data).at
        return (1 if stored.digest in halts else 3, -at, stored.digest)
    return (0 if stored.type in (ROOT, CHARTER, ROSTER) else 2, 0, stored.digest)
