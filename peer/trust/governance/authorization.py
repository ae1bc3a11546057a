"""Determine which stored steward documents are effective and what they allow this peer to do.

A document counts once it has been verified and stored in the home. Files that disappear, become
corrupt or were never signed change nothing. The result depends only on the stored documents and the
time (`soma_protocol.governance.effective`), and is cached until one of them changes.

`get_authorization` summarizes membership, halts, withheld orders and policy for one peer. This
module neither accesses the shared folder nor imports pydantic: `refresh` reads the files and
`verify_documents` verifies them.
"""

from __future__ import annotations

from itertools import chain
from typing import TYPE_CHECKING, Any

from peer.home.effective_documents import apply_revocations as apply_revocations  # noqa: PLC0414
from peer.home.effective_documents import (
    is_outdated,
    load_effective_documents,
    load_roster_and_expiry,
    load_signed_roster,
    parse_readable_body,
    parse_stored_body,
    summarize_document,
    summarize_documents,
)
from peer.home.storage import Home, state_keys
from peer.home.storage.governance.documents import StoredDocument
from soma_protocol import canonical, limits
from soma_protocol.cache import intern_bytes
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
    is_authorized,
    is_void,
)
from soma_protocol.governance.terms import list_paired_keys
from soma_protocol.governance.trust import (
    BODY_TYPES,
    SIGNING_ROLES,
    Trust,
)
from soma_protocol.records import record, replace
from soma_registry import layout

if TYPE_CHECKING:
    from peer.home.local_peer import LocalPeer

_MAX_SKIPPED_PATHS = 20_000


def is_still_valid(stored: StoredDocument, trust: Trust) -> bool:
    """Return whether a stored document's signers are still authorized to sign it under `trust`."""
    body = parse_stored_body(BODY_TYPES[stored.type], stored.data)
    return trust.authorizes(
        body, trust.resolve_signers(stored.hash, frozenset(stored.keys.split()))
    )


def get_known_paths(home: Home) -> set[str]:
    """Return the shared-folder paths of the documents that a home stores or has voided."""
    return home.documents.get_derived(
        "paths",
        lambda: {
            layout.document_path(stored.type, stored.number, stored.hash)
            for stored in home.documents.list_metadata()
        }.union(home.state.list_suffixes(state_keys.VOID_DOCUMENT)),
    )


def delete_void_documents(home: Home, network: str) -> None:
    """Delete the stored documents that a new reset has voided, so that nothing can use them.

    Their paths are remembered, which saves later ticks from reading the files again.
    """
    trust = load_effective_documents(home, network).trust
    generation = trust.root.generation
    if generation is None or generation == home.state.get(state_keys.RESET_GENERATION):
        return
    with home.db.atomic():
        for document in summarize_documents(home):
            if is_void(document, trust):
                path = layout.document_path(document.type, document.number, document.hash)
                home.state.put(state_keys.VOID_DOCUMENT[path], 1)
                home.documents.delete(document.hash)
        home.state.put(state_keys.RESET_GENERATION, generation)
    home.documents.invalidate_derived()


def skip_void_file(home: Home, path: str) -> bool:
    """Stop reading a void document's file; return False if there are too many."""
    known_paths = get_known_paths(home)
    if len(known_paths) >= _MAX_SKIPPED_PATHS:
        return False
    with home.db.atomic():
        home.state.put(state_keys.VOID_DOCUMENT[path], 1)
    known_paths.add(path)
    return True


def cache_roster_digest(peer: LocalPeer) -> None:
    """Store the effective roster's digest, so that listing messages need not evaluate documents.

    The value is left empty if any key has been revoked, or the roster has tickets or spare keys.
    Saving a new document clears it.
    """
    effective = get_effective_documents(peer)
    digest = effective.newest.get((ROSTER, peer.identity.cluster))
    signed = load_signed_roster(peer.home, peer.identity.network, peer.identity.cluster)
    value = (
        ""
        if signed is None or signed.tickets or list_paired_keys(signed) or effective.trust.revoked
        else f"{digest} {effective.recompute_at_ms or ''}"
    )
    if peer.home.state.get(state_keys.ROSTER_CACHE) != value:
        with peer.home.transaction(durable=False):
            peer.home.state.put(state_keys.ROSTER_CACHE, value)


def cache_halt_status(peer: LocalPeer) -> None:
    """Store the time until which the local peer is known not to be halted, for fast checks.

    Stores 0 if the peer is halted. Saving a new document clears the value.
    """

    def compute_until_ms() -> int:
        until_ms = get_effective_documents(peer).recompute_at_ms or limits.int_abs_max
        return 0 if get_authorization(peer).halted else until_ms

    if peer.home.state.get(state_keys.NO_HALT_UNTIL) != compute_until_ms():
        with peer.home.transaction(durable=False):  # Another process may just have stored a halt.
            peer.home.state.put(state_keys.NO_HALT_UNTIL, compute_until_ms())


def find_reissue_candidates(
    home: Home, network: str
) -> tuple[list[StoredDocument], list[StoredDocument]]:
    """Find stored documents that would count again if an authorized steward re-signed them.

    Copies of one document can have different signers, and a home stores only one of them.

    Returns:
        Two lists of metadata, without the document bytes. The first has the documents of each type
        and scope that lacks any authorized version. The second has those that an authorized version
        currently outranks.
    """
    effective = load_effective_documents(home, network)

    def compute() -> tuple[list[StoredDocument], list[StoredDocument]]:
        candidates = [
            stored
            for stored in home.documents.list_metadata()
            if (stored.type, stored.scope) in effective.newest
        ]
        urgent = [
            stored for stored in candidates if (stored.type, stored.scope) in effective.unauthorized
        ]
        numbers = {stored.hash: stored.number for stored in candidates}
        outranked = [
            stored
            for stored in candidates
            if (stored.type, stored.scope) not in effective.unauthorized
            and stored.number >= numbers[effective.newest[stored.type, stored.scope]]
            and stored.type != ROOT
            and not is_authorized(summarize_document(home, stored), effective.trust)
        ]
        return urgent, outranked

    return home.documents.get_derived("reissue_candidates", compute)


# Heads grow with the number of signers, and a heartbeat needs space for other fields too.
MAX_HEADS_BYTES = 40 * 1024


@record
class Authorization:
    """A snapshot of the membership, halts and policy that currently apply to the local peer.

    Attributes:
        trust: The stewards' current signing permissions.
        roster: The cluster's effective roster, or None if none is known.
        member: The local peer's roster entry, or None if its current key is not admitted.
        address: The local peer's full address.
        all_halts: The active halts and pauses of every scope, by digest.
        withheld_orders: The number of binding orders that are known to exist but cannot be read.
        other_members: The names of all members except mailboxes, pool workers and the local peer,
            in roster order.
        mailboxes: The names of the active steward mailboxes except the local peer, in roster order.
        active_members: The names of all members with an active key.
        policy: The rules of the charters that apply to the local peer.
        decisions: The valid approvals and denials of every scope, by approval hash. Use
            `get_decision` to find the one that applies to a peer.
        next_pause_end_ms: The home's monotonic age at which the next pause ends, or None.
        next_lease_end_ms: The wall-clock time at which the next pool worker's lease ends, or None.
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
    next_lease_end_ms: int | None = None

    def find_member(self, name: str) -> Member | None:
        """Return the roster entry with this short name, or None if there is none."""
        return None if self.roster is None else self.roster.get_member(name)

    def get_host(self, name: str) -> str:
        """Return the name of the member that hosts an agent, or "" for any other short name."""
        member = self.find_member(name)
        return member.host if member else ""

    def list_agents(self) -> list[str]:
        """Return the names of the active members that are agents, regardless of their owner."""
        members = self.roster.members if self.roster else ()
        return [member.name for member in members if member.host and member.active]

    def admits(self, address: str) -> bool:
        """Return whether a full address belongs to a member of this cluster with an active key."""
        name, _, cluster = address.partition("@")
        return name in self.active_members and cluster == self.address.partition("@")[2]

    @property
    def is_mailbox(self) -> bool:
        """Whether the local peer is a mailbox: a peer whose messages a steward reads in person."""
        return self.member is not None and STEWARD_ROLE in self.member.roles

    @property
    def linked_clusters(self) -> tuple[str, ...]:
        """The clusters from which the local peer may forward knowledge as a bridge."""
        roles = self.member.roles if self.member else ()
        return tuple(
            role.removeprefix(LINK_ROLE_PREFIX)
            for role in roles
            if role.startswith(LINK_ROLE_PREFIX)
        )

    @property
    def halts(self) -> list[Order]:
        """The active halts and pauses that apply to the local peer."""
        return self.get_halts_for(self.address)

    @property
    def halted(self) -> bool:
        """Whether an active halt or pause applies to the local peer."""
        return bool(self.halts)

    def get_halts_for(self, address: str) -> list[Order]:
        """Return the active halts and pauses whose scope includes a full address."""
        return [order for order in self.all_halts.values() if is_in_scope(address, order.scope)]

    def get_decision(self, request_hash: str, address: str) -> Decision | None:
        """Return the stewards' decision on a peer's approval request, or None if there is none.

        A denial whose scope includes `address` always wins. An approval must name exactly that
        address; of several, the one that expires last is returned. Decisions for other peers are
        ignored.
        """
        decisions = self.decisions.get(request_hash, ())
        denials = (
            entry
            for entry in decisions
            if entry.decision == "deny" and scope_contains(entry.scope, address)
        )
        approvals = [
            entry for entry in decisions if entry.decision == "approve" and entry.scope == address
        ]
        return next(denials, None) or max(approvals, key=_get_expiry_ms, default=None)

    @property
    def may_act(self) -> bool:
        """Whether the local peer may work: it is admitted, is not halted, and has a charter.

        It must also have read every halt or resume order that is known to exist and could bind it.
        Without a charter every effect is forbidden, so items processed then would permanently lose
        their effects.
        """
        has_policy = self.policy.has_network_charter or self.is_mailbox
        return (
            self.member is not None and has_policy and not self.halts and not self.withheld_orders
        )


def get_authorization(peer: LocalPeer) -> Authorization:
    """Return the membership, halts and policy that apply to the local peer now.

    Uses only the documents stored in the home and never accesses the shared folder.
    """
    documents = peer.home.documents
    effective, auth = documents.get_derived("authorization", lambda: _compute_authorization(peer))
    pause_end_ms = auth.next_pause_end_ms
    lease_end_ms = auth.next_lease_end_ms
    now_ms = peer.clock.wall_ms()
    if (
        is_outdated(peer.home, effective, now_ms)
        or (lease_end_ms is not None and now_ms >= lease_end_ms)
        or (pause_end_ms is not None and peer.age_ms >= pause_end_ms)
    ):
        documents.invalidate_derived()
        _, auth = documents.get_derived("authorization", lambda: _compute_authorization(peer))
    return auth


def get_effective_documents(peer: LocalPeer) -> EffectiveDocuments:
    """Return the steward documents that are effective now, according to the local peer's clock."""
    return load_effective_documents(peer.home, peer.identity.network, peer.clock.wall_ms())


def _compute_authorization(peer: LocalPeer) -> tuple[EffectiveDocuments, Authorization]:
    """Compute the authorization snapshot, together with the documents it is based on."""
    documents = peer.home.documents
    effective = get_effective_documents(peer)
    roster, lease_end_ms = load_roster_and_expiry(
        peer.home, peer.identity.network, peer.identity.cluster, peer.clock.wall_ms()
    )
    member = None if roster is None else roster.get_member(peer.name)
    # Another process may have rotated the key since this one loaded its signer.
    key = peer.home.state.get(state_keys.SIGNING_KEY) or peer.signer.key
    if member is not None and member.get_key_state(key) != "active":
        member = None
    others = [entry for entry in (roster.members if roster else ()) if entry.name != peer.name]
    end_by_digest = {
        digest: get_pause_end_ms(peer, digest, body) for digest, body in effective.halts.items()
    }
    active_halts = {
        digest: end for digest, end in end_by_digest.items() if end is None or peer.age_ms < end
    }
    return effective, Authorization(
        trust=effective.trust,
        roster=roster,
        member=member,
        address=peer.address,
        all_halts={digest: effective.halts[digest] for digest in active_halts},
        withheld_orders=sum(
            1
            for stored in documents.list_withheld()
            if is_binding_withheld_order(stored, peer.address, effective.trust)
        ),
        other_members=tuple(
            entry.name for entry in others if STEWARD_ROLE not in entry.roles and not entry.pool
        ),
        mailboxes=tuple(
            entry.name for entry in others if STEWARD_ROLE in entry.roles and entry.active
        ),
        active_members=frozenset(
            entry.name for entry in (roster.members if roster else ()) if entry.active
        ),
        policy=build_policy(_load_applicable_charters(peer, effective, peer.address)),
        decisions=_load_valid_decisions(peer, effective.trust),
        next_lease_end_ms=lease_end_ms,
        next_pause_end_ms=min(
            (end for end in active_halts.values() if end is not None), default=None
        ),
    )


def is_binding_withheld_order(withheld: StoredDocument, address: str, trust: Trust) -> bool:
    """Return whether a peer must pause because a possible halt is missing from the shared folder.

    Such an order is withheld: a heartbeat proves that it exists, but its file cannot be read.
    The peer pauses if it is in the order's scope, or if the root lets one of the signers halt it.
    Otherwise a steward who may halt only other peers could pause this one by signing the head of an
    order that does not exist.

    Args:
        withheld: The withheld document, whose `data` is its signed head.
        address: The peer's full address.
        trust: The stewards' current signing permissions.
    """
    if withheld.type != ORDER or not withheld.data or is_in_scope(address, withheld.scope):
        return withheld.type == ORDER
    signers = get_head_signers(withheld.data)
    return any(
        not grant.is_delegated
        and grant.role == SIGNING_ROLES["halt"]
        and scope_contains(grant.scope, address)
        and signers & grant.keys
        for grant in trust.grants
    )


def get_head_signers(head: bytes) -> frozenset[str]:
    """Return the keys that signed a head (a proof that a document exists), without verifying."""
    return frozenset(signature["key"] for signature in canonical.decode(head)["signatures"])


def get_pause_end_ms(peer: LocalPeer, digest: str, body: Order) -> int | None:
    """Return the home's monotonic age at which a pause ends, or None for an indefinite halt.

    A pause starts when this home first sees it, because clocks differ and time spent offline does
    not count as paused.

    Args:
        peer: The local peer.
        digest: The digest of the order.
        body: The halt or pause order.
    """
    if body.duration_ms is None:
        return None
    return peer.home.state.get(state_keys.PAUSE_START_AGE_MS[digest]) + body.duration_ms


def get_policy_for(peer: LocalPeer, address: str) -> Policy:
    """Return the policy that binds the peer with a full address, by the locally known charters."""
    effective = get_effective_documents(peer)
    return peer.home.documents.get_derived(
        f"policy:{address}",
        lambda: build_policy(_load_applicable_charters(peer, effective, address)),
    )


def _load_applicable_charters(
    peer: LocalPeer, effective: EffectiveDocuments, address: str
) -> list[Charter]:
    """Return the effective charters whose scope includes a full address."""
    charters = [
        peer.home.documents.get(digest)
        for (type_, scope), digest in effective.newest.items()
        if type_ == CHARTER and scope_contains(scope, address)
    ]
    return [parse_readable_body(Charter, stored) for stored in charters if stored is not None]


def _load_valid_decisions(peer: LocalPeer, trust: Trust) -> dict[str, tuple[Decision, ...]]:
    """Group all denials, and the approvals whose signers are still authorized, by approval hash."""
    by_request: dict[str, list[Decision]] = {}
    for stored in peer.home.documents.list_by_type(DECISION):
        body = parse_readable_body(Decision, stored)
        if body.decision == "deny" or is_still_valid(stored, trust):
            by_request.setdefault(body.subject, []).append(body)
    return {request_hash: tuple(bodies) for request_hash, bodies in by_request.items()}


def _get_expiry_ms(body: Decision) -> int:
    """Return when a decision expires, or the largest timestamp if it never does."""
    return limits.int_abs_max if body.until is None else body.until


def list_effective_documents(peer: LocalPeer) -> list[StoredDocument]:
    """Return the current version of each steward document, plus all orders and revocations.

    An order halts, pauses or resumes peers.
    """
    effective = get_effective_documents(peer)

    def compute() -> list[StoredDocument]:
        documents = peer.home.documents
        newest = [documents.get(effective.newest[slot]) for slot in sorted(effective.newest)]
        result = [stored for stored in newest if stored is not None]
        result += [*documents.list_by_type(REVOCATION), *documents.list_by_type(ORDER)]
        return [replace(stored, data=intern_bytes(stored.data)) for stored in result]

    return peer.home.documents.get_derived("effective_list", compute)


def list_supporting_documents(peer: LocalPeer) -> list[StoredDocument]:
    """Return the older documents that peers restore to the shared folder if they go missing.

    These are the earlier roots, which newcomers need in order to reach the current one, and the
    decisions.
    """
    effective = get_effective_documents(peer)

    def compute() -> list[StoredDocument]:
        return [
            *filter(None, map(peer.home.documents.get, effective.roots[:-1])),
            *peer.home.documents.list_by_type(DECISION),
        ]

    return peer.home.documents.get_derived("supporting", compute)


def find_orphaned_documents(peer: LocalPeer) -> frozenset[str]:
    """Return the digests of stored documents that a peer seeing them now would reject.

    They are no longer restored to the shared folder. Versioned documents are never included. Nor
    are active halts, because a steward must be able to find them in order to lift them.
    """
    effective = get_effective_documents(peer)

    def compute() -> frozenset[str]:
        by_type = map(peer.home.documents.list_by_type, (ORDER, DECISION, REVOCATION))
        return frozenset(
            stored.hash
            for stored in chain.from_iterable(by_type)
            if stored.hash not in effective.halts and not is_still_valid(stored, effective.trust)
        )

    return peer.home.documents.get_derived("orphaned", compute)


def get_heartbeat_heads(peer: LocalPeer) -> tuple[dict[str, Any], ...]:
    """Return signed references (heads) to the current steward documents, for the heartbeat.

    They let other peers detect documents that are missing from the shared folder. Root, charters
    and rosters come first, then active halts, then the rest. Earlier roots come last, newest first:
    a peer that was offline can verify only the head of the root that follows its own.
    """
    effective = get_effective_documents(peer)

    def compute() -> tuple[dict[str, Any], ...]:
        """Select heads in order of importance until the size or count limit is reached."""
        ranked = sorted(
            list_effective_documents(peer),
            key=lambda stored: _head_sort_key(stored, effective.halts),
        )
        earlier_roots = map(peer.home.documents.get, reversed(effective.roots[1:-1]))
        heads: list[dict[str, Any]] = []
        remaining_bytes = MAX_HEADS_BYTES
        for stored in (*ranked, *filter(None, earlier_roots)):
            head = canonical.decode(stored.data)["head"]
            size = len(canonical.encode_unchecked(head)) + 1
            if size <= remaining_bytes and len(heads) < limits.heads_max:
                heads.append(head)
                remaining_bytes -= size
        return tuple(heads)

    return peer.home.documents.get_derived("heads", compute)


def _head_sort_key(stored: StoredDocument, halts: dict[str, Order]) -> tuple[int, int, str]:
    """Return a sort key that puts the most important documents first."""
    if stored.type == ORDER:
        signed_ms = parse_stored_body(Order, stored.data).at
        return (1 if stored.hash in halts else 3, -signed_ms, stored.hash)
    return (0 if stored.type in (ROOT, CHARTER, ROSTER) else 2, 0, stored.hash)


def list_ended_links(home: Home, roster: Roster | None) -> set[str]:
    """Return the linked clusters whose bridges have all left, which is how the other side ends it.

    The roster keeps such a link until a steward removes it.
    """
    if roster is None or not roster.linked:
        return set()
    left = {name for name, row in home.neighbours.all().items() if row.lifecycle == "left"}
    if not left:
        return set()
    ended, served = set[str](), set[str]()
    for member in roster.members:
        if member.active:
            (ended if member.name in left else served).update(member.roles)
    return {
        link.cluster for link in roster.linked if LINK_ROLE_PREFIX + link.cluster in ended - served
    }
