"""What is in force by the steward documents that a home remembers, and what it means for this peer.

Rules: in force is what was verified once and is remembered; nothing that vanishes, rots or was
never signed changes it. The answer follows from the documents and the time alone
(`soma_protocol.governance.effective`), and is worked out again only where one of them changed.
`authorization` sums it up for a peer: who belongs, what is halted or hidden, what it may do. No
drive is touched here, and no pydantic loaded: `refresh` reads the shared folder, `verify` opens
documents.
"""

from __future__ import annotations

from itertools import chain
from typing import TYPE_CHECKING, Any, TypeVar

from peer.storage import Home
from peer.storage.documents import StoredDocument
from soma_protocol import canonical, limits, wire
from soma_protocol.cache import intern_bytes, memoized
from soma_protocol.errors import HomeError
from soma_protocol.governance.documents import (
    CHARTER,
    DECISION,
    LINK_ROLE_PREFIX,
    ORDER,
    REVOCATION,
    ROOT,
    ROSTER,
    STEWARD_ROLE,
    Charter,
    Decision,
    Member,
    Order,
    Roster,
    is_in_scope,
    scope_contains,
)
from soma_protocol.governance.effective import (
    EffectiveDocuments,
    Policy,
    build_policy,
    compute_effective_documents,
    find_voting_dependencies,
    is_authorized,
)
from soma_protocol.governance.effective import StoredDocument as Held
from soma_protocol.governance.trust import (
    BODY_TYPES,
    SIGNING_RULES,
    StewardBody,
    Trust,
    find_authorization_error,
)
from soma_protocol.records import record, replace
from soma_registry import layout

if TYPE_CHECKING:
    from peer.core.context import Context
    from peer.storage.neighbours import Neighbour

T = TypeVar("T")


def load_effective_documents(home: Home, network: str, now_ms: int = 0) -> EffectiveDocuments:
    """What is in force now; HomeError where the home has lost its root.

    `now_ms`: the own clock, where somebody has one; time that the home knew before never goes back.
    """
    found = home.documents.get_derived(
        "ruling", lambda: _compute_effective_documents(home, network, now_ms)
    )
    if is_outdated(home, found, now_ms):
        home.documents.invalidate_derived()
        found = home.documents.get_derived(
            "ruling", lambda: _compute_effective_documents(home, network, now_ms)
        )
    return found


def is_outdated(home: Home, effective: EffectiveDocuments, now_ms: int) -> bool:
    """Whether something else may be in force by now, though no document is new."""
    return (
        effective.recompute_at_ms is not None
        and _latest_time_ms(home, now_ms) >= effective.recompute_at_ms
    )


def _latest_time_ms(home: Home, now_ms: int) -> int:
    return max(now_ms, home.state.get_int("last_wall"))


def _compute_effective_documents(home: Home, network: str, now_ms: int) -> EffectiveDocuments:
    found = compute_effective_documents(
        network, _summarize_all_documents(home), _latest_time_ms(home, now_ms)
    )
    if found is None:
        raise HomeError(
            "this home has lost its root; run `peer tick` while the shared folder is there"
        )
    return found


def _summarize_document(home: Home, stored: StoredDocument) -> Held:
    def read() -> StewardBody:
        stored_ = home.documents.get(stored.digest)
        assert stored_ is not None
        return parse_stored_body(BODY_TYPES[stored.type], stored_.data)

    return Held(
        stored.type,
        stored.scope,
        stored.number,
        stored.digest,
        frozenset(stored.keys.split()),
        read,
    )


def is_still_valid(stored: StoredDocument, trust: Trust) -> bool:
    """Whether those who signed a document, whose bytes are at hand, may sign it together now."""
    body = parse_stored_body(BODY_TYPES[stored.type], stored.data)
    return (
        find_authorization_error(body, stored.scope, frozenset(stored.keys.split()), trust) is None
    )


@memoized
def parse_stored_body(body_type: type[T], data: bytes) -> T:
    """What is signed in a document that this home verified before."""
    return wire.trusted(body_type, canonical.decode(data)["signed"])


def get_known_paths(home: Home) -> set[str]:
    """Where in the shared folder the documents stand that a home remembers."""
    return home.documents.get_derived(
        "paths",
        lambda: {
            layout.document_path(d.type, d.number, d.digest) for d in home.documents.list_metadata()
        },
    )


def get_effective_document(
    home: Home, network: str, type_: str, scope: str, now_ms: int = 0
) -> StoredDocument | None:
    """The document of a type and scope that is in force, or None."""
    digest = load_effective_documents(home, network, now_ms).newest.get((type_, scope))
    return None if digest is None else home.documents.get(digest)


def load_effective_roster(home: Home, network: str, cluster: str, now_ms: int = 0) -> Roster | None:
    """The roster in force of a cluster; keys that were revoked there count as compromised."""
    trust = load_effective_documents(home, network, now_ms).trust
    return home.documents.get_derived(
        f"roster:{cluster}", lambda: _load_roster(home, trust, cluster)
    )


def cache_roster_digest(peer: Context) -> None:
    """Note which roster is in force, so that whoever shows messages need not weigh all documents.

    Not where a key was revoked since. `Documents.remember` forgets it.
    """
    found = get_effective_documents(peer)
    digest = found.newest.get((ROSTER, peer.identity.cluster))
    noted = (
        "" if digest is None or found.trust.revoked else f"{digest} {found.recompute_at_ms or ''}"
    )
    if peer.home.state.get_text("roster") != noted:
        with peer.home.transaction(durable=False):
            peer.home.state.put("roster", noted)


def cache_halt_status(peer: Context) -> None:
    """Note up to when no halt covers me by what is known, for whoever has to ask very often.

    Nothing is noted where one does. `Documents.remember` forgets it.
    """
    free = not get_authorization(peer).halted
    until = (get_effective_documents(peer).recompute_at_ms or limits.int_abs_max) if free else 0
    if peer.home.state.get_int("free_until") != until:
        with peer.home.transaction(durable=False):
            peer.home.state.put("free_until", until)


def get_voting_documents(home: Home, network: str) -> frozenset[str]:
    """The documents by which votes are judged, by their digests."""
    found = load_effective_documents(home, network)
    return home.documents.get_derived(
        "for votes", lambda: find_voting_dependencies(_summarize_all_documents(home), found)
    )


def find_reissue_candidates(
    home: Home, network: str
) -> tuple[list[StoredDocument], list[StoredDocument]]:
    """What would count if somebody signed it again who may sign it now; without the bytes.

    First where nothing else is in force that counts now, then what only stands back behind
    something else, and what votes rest on.
    """
    found = load_effective_documents(home, network)
    return home.documents.get_derived("anew", lambda: _find_reissue_candidates(home, found))


def _find_reissue_candidates(
    home: Home, effective: EffectiveDocuments
) -> tuple[list[StoredDocument], list[StoredDocument]]:
    every = [
        one for one in home.documents.list_metadata() if (one.type, one.scope) in effective.newest
    ]
    first = [one for one in every if (one.type, one.scope) in effective.unauthorized]
    numbers = {one.digest: one.number for one in every}
    votes = get_voting_documents(home, effective.trust.network)
    others = [
        one
        for one in every
        if (one.type, one.scope) not in effective.unauthorized
        and (one.number >= numbers[effective.newest[one.type, one.scope]] or one.digest in votes)
        and one.type != ROOT
        and not is_authorized(_summarize_document(home, one), effective.trust)
    ]
    return first, others


def _summarize_all_documents(home: Home) -> list[Held]:
    return [_summarize_document(home, one) for one in home.documents.list_metadata()]


def _load_roster(home: Home, trust: Trust, cluster: str) -> Roster | None:
    stored = get_effective_document(home, trust.network, ROSTER, cluster)
    if stored is None:
        return None
    found = parse_stored_body(Roster, stored.data)
    return apply_revocations(trust, found) if trust.revoked else found


def apply_revocations(trust: Trust, roster: Roster) -> Roster:
    """A roster as it counts after revocations."""
    return replace(
        roster, members=tuple(_mark_revoked_keys(trust, m, roster.cluster) for m in roster.members)
    )


def _mark_revoked_keys(trust: Trust, member: Member, cluster: str) -> Member:
    address = f"{member.name}@{cluster}"
    if not any(trust.is_revoked(known.key, address) for known in member.keys):
        return member
    kept = [
        replace(known, state="compromised") if trust.is_revoked(known.key, address) else known
        for known in member.keys
    ]
    return replace(member, keys=tuple(kept))


# Many signers make a head long, and a heartbeat has to hold other things, too.
MAX_HEADS_BYTES = 40 * 1024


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
    withheld_orders: int
    other_members: tuple[str, ...]
    mailboxes: tuple[str, ...]
    active_members: frozenset[str]
    policy: Policy
    decisions: dict[str, tuple[Decision, ...]]
    next_pause_end_ms: int | None

    def find_member(self, name: str) -> Member | None:
        """The member called `name`, or None."""
        return None if self.roster is None else self.roster.get_member(name)

    def admits(self, address: str) -> bool:
        """Whether a full address is a member's who has an active key."""
        name, _, cluster = address.partition("@")
        return name in self.active_members and cluster == self.address.partition("@")[2]

    @property
    def is_mailbox(self) -> bool:
        """Whether I am the mailbox of a steward."""
        return self.member is not None and STEWARD_ROLE in self.member.roles

    @property
    def linked_clusters(self) -> tuple[str, ...]:
        """The clusters from which I may bring knowledge."""
        roles = self.member.roles if self.member else ()
        return tuple(
            role.removeprefix(LINK_ROLE_PREFIX)
            for role in roles
            if role.startswith(LINK_ROLE_PREFIX)
        )

    @property
    def halts(self) -> list[Order]:
        """The halts in force that cover me."""
        return self.get_halts_for(self.address)

    @property
    def halted(self) -> bool:
        """Whether a halt in force covers me."""
        return bool(self.halts)

    def get_halts_for(self, address: str) -> list[Order]:
        """The halts in force that cover an address."""
        return [order for order in self.all_halts.values() if is_in_scope(address, order.scope)]

    def get_decision(self, request_hash: str, address: str) -> Decision | None:
        """What stewards said to `address` of a hash: a no of whoever speaks for it, else a yes.

        A yes is for exactly who asked; of several the one that ends last. What is said for somebody
        else neither is an answer nor hides one.
        """
        said = self.decisions.get(request_hash, ())
        no = (d for d in said if d.decision == "deny" and scope_contains(d.scope, address))
        yes = [d for d in said if d.decision == "approve" and d.scope == address]
        return next(no, None) or max(yes, key=_get_expiry_ms, default=None)

    @property
    def may_act(self) -> bool:
        """Whether I may act: admitted, not halted, and neither orders nor the charter are hidden.

        What is processed without a charter would have no effect, and never gets one.
        """
        ruled = self.policy.has_network_charter or self.is_mailbox
        return self.member is not None and ruled and not self.halts and not self.withheld_orders


def get_authorization(peer: Context) -> Authorization:
    """What holds by the documents that the home remembers; the shared folder is not touched."""
    documents = peer.home.documents
    ruling, found = documents.get_derived("standing", lambda: _compute_authorization(peer))
    ends = found.next_pause_end_ms
    if is_outdated(peer.home, ruling, peer.clock.wall_ms()) or (
        ends is not None and peer.age_ms >= ends
    ):
        documents.invalidate_derived()
        _, found = documents.get_derived("standing", lambda: _compute_authorization(peer))
    return found


def list_live_members(peer: Context) -> dict[str, Neighbour]:
    """The other members who seem alive and have a key to act with, by their full addresses.

    No mailbox of a steward is among them: a person reads there, and nothing answers by itself.
    """
    holds = get_authorization(peer)
    rows = peer.home.neighbours.all()
    return {
        peer.full_address(name): row
        for name, row in rows.items()
        if row.state == "alive"
        and row.lifecycle != "left"
        and name in holds.other_members
        and holds.admits(peer.full_address(name))
    }


def get_effective_documents(peer: Context) -> EffectiveDocuments:
    """The ruling of a peer's own network, by its clock."""
    return load_effective_documents(peer.home, peer.identity.network, peer.clock.wall_ms())


def _compute_authorization(peer: Context) -> tuple[EffectiveDocuments, Authorization]:
    documents = peer.home.documents
    ruling = get_effective_documents(peer)
    found = load_effective_roster(peer.home, peer.identity.network, peer.identity.cluster)
    member = None if found is None else found.get_member(peer.name)
    if member is not None and member.get_key_state(peer.signer.key) != "active":
        member = None
    others = [m for m in (found.members if found else ()) if m.name != peer.name]
    ends = {digest: get_pause_end_ms(peer, digest, body) for digest, body in ruling.halts.items()}
    open_ = {d: end for d, end in ends.items() if end is None or peer.age_ms < end}
    return ruling, Authorization(
        trust=ruling.trust,
        roster=found,
        member=member,
        address=peer.address,
        all_halts={digest: ruling.halts[digest] for digest in open_},
        withheld_orders=sum(
            1
            for one in documents.list_withheld()
            if is_binding_withheld_order(one, peer.address, ruling.trust)
        ),
        other_members=tuple(m.name for m in others if STEWARD_ROLE not in m.roles),
        mailboxes=tuple(m.name for m in others if STEWARD_ROLE in m.roles and m.active),
        active_members=frozenset(m.name for m in (found.members if found else ()) if m.active),
        policy=build_policy(_load_applicable_charters(peer, ruling)),
        decisions=_load_valid_decisions(peer, ruling.trust),
        next_pause_end_ms=min((end for end in open_.values() if end is not None), default=None),
    )


def is_binding_withheld_order(withheld: StoredDocument, address: str, trust: Trust) -> bool:
    """Whether a hidden order pauses me: one for me, or one by whom the root lets halt me.

    Who may halt others only could else pause me by the head of an order that is none.
    """
    if withheld.type != ORDER or not withheld.data or is_in_scope(address, withheld.scope):
        return withheld.type == ORDER
    signers = get_head_signers(withheld.data)
    return any(
        not grant.depth
        and grant.role == SIGNING_RULES["halt"].role
        and scope_contains(grant.scope, address)
        and signers & grant.keys
        for grant in trust.grants
    )


def get_head_signers(head: bytes) -> frozenset[str]:
    """The keys whose signatures a signed head carries."""
    return frozenset(one["key"] for one in canonical.decode(head)["signatures"])


def get_pause_end_ms(peer: Context, digest: str, body: Order) -> int | None:
    """What this home will have lived when a pause is over; None for a halt.

    It began when I saw it first: clocks differ, and whoever slept has not paused.
    """
    if body.ms is None:
        return None
    return peer.home.state.get_int(f"paused:{digest}") + body.ms


def _load_applicable_charters(peer: Context, effective: EffectiveDocuments) -> list[Charter]:
    """The charters in force that speak for me."""
    found = [
        peer.home.documents.get(digest)
        for (type_, scope), digest in effective.newest.items()
        if type_ == CHARTER and scope_contains(scope, peer.address)
    ]
    return [parse_stored_body(Charter, stored.data) for stored in found if stored is not None]


def _load_valid_decisions(peer: Context, trust: Trust) -> dict[str, tuple[Decision, ...]]:
    """A yes counts while those who signed it may say it; a no stays."""
    found: dict[str, list[Decision]] = {}
    for stored in peer.home.documents.list_by_type(DECISION):
        body = parse_stored_body(Decision, stored.data)
        if body.decision == "deny" or trust.find_grant(
            "approve", body.scope, frozenset(stored.keys.split())
        ):
            found.setdefault(body.of, []).append(body)
    return {of: tuple(bodies) for of, bodies in found.items()}


def _get_expiry_ms(body: Decision) -> int:
    return limits.int_abs_max if body.until is None else body.until


def list_effective_documents(peer: Context) -> list[StoredDocument]:
    """The documents in force: the newest of each type and scope, every order and revocation."""
    ruling = get_effective_documents(peer)
    return peer.home.documents.get_derived(
        "in force", lambda: _list_effective_documents(peer, ruling)
    )


def _list_effective_documents(peer: Context, effective: EffectiveDocuments) -> list[StoredDocument]:
    documents = peer.home.documents
    newest = [documents.get(effective.newest[place]) for place in sorted(effective.newest)]
    found = [stored for stored in newest if stored is not None]
    found += [*documents.list_by_type(REVOCATION), *documents.list_by_type(ORDER)]
    return [replace(stored, data=intern_bytes(stored.data)) for stored in found]


def list_supporting_documents(peer: Context) -> list[StoredDocument]:
    """What is put back where its file is gone, though nothing new follows from it.

    Former roots, by which newcomers find the present one, decisions, and what votes rest on.
    """
    ruling = get_effective_documents(peer)
    return peer.home.documents.get_derived(
        "also kept", lambda: _list_supporting_documents(peer, ruling)
    )


def _list_supporting_documents(
    peer: Context, effective: EffectiveDocuments
) -> list[StoredDocument]:
    votes = get_voting_documents(peer.home, peer.identity.network)
    former = [*effective.roots[:-1], *sorted(votes - set(effective.newest.values()))]
    return [
        *filter(None, map(peer.home.documents.get, former)),
        *peer.home.documents.list_by_type(DECISION),
    ]


def find_orphaned_documents(peer: Context) -> frozenset[str]:
    """The digests of what nobody would believe any more who does not hold it: put back no more.

    Not halts in force, since who is to lift them must find them; and nothing that has a number.
    """
    ruling = get_effective_documents(peer)
    return peer.home.documents.get_derived(
        "orphaned", lambda: _find_orphaned_documents(peer, ruling)
    )


def _find_orphaned_documents(peer: Context, effective: EffectiveDocuments) -> frozenset[str]:
    found = map(peer.home.documents.list_by_type, (ORDER, DECISION, REVOCATION))
    return frozenset(
        stored.digest
        for stored in chain.from_iterable(found)
        if stored.digest not in effective.halts and not is_still_valid(stored, effective.trust)
    )


def get_heartbeat_heads(peer: Context) -> tuple[dict[str, Any], ...]:
    """The stewards' signed heads of what I hold in force, for my heartbeat.

    Root, charter, roster come first, then the halts in force, then others; at last the former
    roots, newest first: whoever slept can check only the head of the root that follows.
    """
    ruling = get_effective_documents(peer)
    return peer.home.documents.get_derived("heads", lambda: _select_heartbeat_heads(peer, ruling))


def _select_heartbeat_heads(
    peer: Context, effective: EffectiveDocuments
) -> tuple[dict[str, Any], ...]:
    ranked = sorted(
        list_effective_documents(peer), key=lambda stored: _head_sort_key(stored, effective.halts)
    )
    former = map(peer.home.documents.get, reversed(effective.roots[1:-1]))
    found: list[dict[str, Any]] = []
    room = MAX_HEADS_BYTES
    for stored in (*ranked, *filter(None, former)):
        head = canonical.decode(stored.data)["head"]
        size = len(canonical.encode_unchecked(head)) + 1
        if size <= room and len(found) < limits.heads_max:
            found.append(head)
            room -= size
    return tuple(found)


def _head_sort_key(stored: StoredDocument, halts: dict[str, Order]) -> tuple[int, int, str]:
    if stored.type == ORDER:
        at = parse_stored_body(Order, stored.data).at
        return (1 if stored.digest in halts else 3, -at, stored.digest)
    return (0 if stored.type in (ROOT, CHARTER, ROSTER) else 2, 0, stored.digest)
