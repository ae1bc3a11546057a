"""Recover from a stolen steward key with one root that lists the documents which stay valid.

1. The *cut* divides the documents by when this home first saw them, never by their own timestamps.
2. `ResetPlan` computes the state before the cut, and lists every later change.
3. The user keeps or drops each change (`select_changes`).
4. `sign_reset` publishes the surviving documents and then signs the root, which revokes the stolen
   keys and voids every document that it does not list, including those that are published later.

A changed roster is replaced with a new version. It has no effect until the root lists it, so a
reset takes effect all at once, however many stewards must sign it.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence

from peer.stewards.catalog import DocumentCatalog
from peer.stewards.delegation import RootChange, build_next_root
from peer.stewards.describe import (
    collect_labels,
    describe_document,
    format_key_fingerprint,
)
from peer.stewards.keep_list import (
    MAX_VERSION,
    build_keep_list,
    compute_state,
    is_restrictive,
    list_live_documents,
)
from peer.stewards.known_admissions import iter_local_peers
from peer.stewards.reset.changes import Change, RosterChanges
from peer.stewards.reset.evidence import ResetEvidence
from peer.stewards.roster_keys import attach_cluster_key, is_encrypted
from peer.stewards.signing import SigningSession
from soma_protocol import limits
from soma_protocol.errors import HumanNeededError, NotFoundError, UsageError
from soma_protocol.governance.documents import (
    CHARTER,
    DELEGATION,
    REVOCATION,
    ROOT,
    ROSTER,
    Delegation,
    Order,
    Revocation,
    Root,
    Roster,
    Ticket,
)
from soma_protocol.governance.effective import (
    DocumentSummary,
    EffectiveDocuments,
    is_authorized,
)
from soma_protocol.governance.tickets import apply_admissions, parse_admission
from soma_protocol.governance.trust import BODY_TYPES, Trust, build_root_trust
from soma_protocol.governance.verify import sign_document, verify_document
from soma_protocol.records import replace
from soma_protocol.signing import Signer, parse_envelope

ALL_CHANGES = "all"
_ID_CHARS = 16  # A thief could make two documents share a shorter prefix of their digests.
_MIN_PREFIX_CHARS = 8
_MAX_KEYS_PER_STEWARD = 16
_MAX_KEPT_VERSION = MAX_VERSION // 2  # Leaves room for later versions.


def resolve_steward_keys(catalog: DocumentCatalog, name_or_key: str) -> set[str]:
    """Return a given key, or all keys of a steward, who may have replaced the stolen one since.

    Raises:
        NotFoundError: No steward has this name or key.
        UsageError: The name is ambiguous, which a thief can arrange.
    """
    root = catalog.trust.root
    names: dict[str, set[str]] = {}
    for trust in (catalog.trust, *catalog.list_former_trusts()):
        stewards = [(steward.key, steward.name) for steward in trust.root.stewards]
        for key, name in (*stewards, *trust.delegate_names):
            # The current root's name wins, because a key is renamed when it moves offline.
            names.setdefault(key, set()).add(root.get_steward_name(key) or name)
    if name_or_key in names:
        return {name_or_key}
    keys = [key for key in names if name_or_key in names[key]]
    if not keys:
        raise NotFoundError(
            f"there is no steward named {name_or_key}", "list the stewards with `peer steward root`"
        )
    keys = [key for key in keys if key not in (root.revoked or ())] or keys[:1]
    current = {key for grant in catalog.trust.grants for key in grant.keys}.intersection(keys)
    if len(keys) > 1 and (
        len(current) > 1
        or len(keys) > _MAX_KEYS_PER_STEWARD
        or any(len(names[key]) > 1 for key in keys)
    ):
        raise UsageError(
            f"several stewards are or were named {name_or_key}",
            f"name the stolen keys instead: {', '.join(keys[:_MAX_KEYS_PER_STEWARD])}",
        )
    return set(keys)


class ResetPlan:
    """The state before a theft and the changes since.

    Attributes:
        evidence: The documents that this home has seen.
        stolen: The stolen keys.
        cut_ms: The documents first seen before this local time are trusted.
        changes: The later changes.
    """

    def __init__(
        self,
        signing: SigningSession,
        evidence: ResetEvidence,
        stolen: Collection[str],
        since_ms: int | None = None,
    ) -> None:
        """Draft a reset.

        Args:
            signing: The steward's session.
            evidence: The documents that this home has seen.
            stolen: The stolen keys.
            since_ms: The earliest possible time of the theft. By default, nothing that the keys
                signed outside this home is trusted.

        Raises:
            HumanNeededError: This home saw no roster or no charter before the cut, or cannot
                choose a cut.
        """
        self.evidence = evidence
        self.stolen = frozenset(stolen)
        self._signing = signing
        self._now_ms = signing.clock.wall_ms()
        if since_ms is None:
            if signing.identity.key in stolen and not evidence.knows_own_documents():
                raise HumanNeededError(
                    "this home has no record of which documents it signed",
                    "give the earliest possible time of the theft with --since",
                )
            since_ms = evidence.find_first_use_ms(stolen) or self._now_ms + 1
            if evidence.has_gap_before(since_ms):
                raise HumanNeededError(
                    "a steward built on a version that this home had not seen, maybe the thief's",
                    "give the earliest possible time of the theft with --since",
                )
        self.cut_ms = since_ms
        evidence.recover_rosters(self.cut_ms)
        self._earlier: list[DocumentSummary] = []
        self._later: list[DocumentSummary] = []
        for digest, document in evidence.documents.items():
            is_earlier = evidence.first_seen_ms[digest] < since_ms or evidence.is_reviewed(digest)
            (self._earlier if is_earlier else self._later).append(document)
        self._before = self._compute_state(self._earlier)
        self._current = self._compute_state([*self._earlier, *self._later])
        if not self._before.newest.keys() >= {(ROSTER, signing.identity.cluster), (CHARTER, "*")}:
            raise HumanNeededError(
                "this home has no roster and charter from before the theft",
                "give the time of the theft with --since, or run the reset in an older home",
            )
        self._rosters = {
            scope: self._compare_rosters(scope)
            for type_, scope in sorted(self._current.newest)
            if type_ == ROSTER
        }
        self._candidates = self._list_candidates()
        self._labels = self._collect_labels()
        self.changes = [
            *self._iter_root_changes(),
            *(change for changes in self._rosters.values() for change in changes),
            *map(self._describe_change, self._candidates),
        ]

    def list_unread_clusters(self) -> list[str]:
        """Return the clusters whose own shared folder may hold documents unknown to this home."""
        return sorted(self._rosters.keys() - self.evidence.clusters)

    def select_documents(self, kept: Collection[str]) -> list[DocumentSummary]:
        """Return the existing documents that survive, given the ids of the kept changes."""
        chosen = [entry for entry in self._candidates if entry.hash[:_ID_CHARS] in kept]
        newest = {
            (entry.type, entry.scope): entry
            for entry in sorted(chosen, key=lambda entry: entry.number)
            if entry.number
        }
        # A kept withdrawal or revocation also ends the delegations that depended on it.
        state = self._compute_state([*self._earlier, *chosen])
        documents = [
            entry
            for entry in list_live_documents(self._earlier, self._before, self._now_ms)
            if not _is_resume(entry)  # The halts that it lifted become void.
            and (entry.type != DELEGATION or is_authorized(entry, state.trust))
            and not (
                (entry.type, entry.scope) in newest
                and (
                    entry.type == DELEGATION
                    or entry.number >= newest[entry.type, entry.scope].number
                )
            )
        ]
        replaced = {roster.prev for roster in self.build_rosters(kept)}
        documents = [entry for entry in documents if entry.hash not in replaced]
        documents += [*newest.values(), *(entry for entry in chosen if not entry.number)]
        return [
            entry
            for entry in documents
            if not _is_withdrawal(entry)
            and not (entry.type == ROSTER and entry.number >= _MAX_KEPT_VERSION)
        ]

    def build_rosters(self, kept: Collection[str]) -> Iterator[Roster]:
        """Yield a new version of each roster that has changed since the cut, or needs a new key."""
        locations = self._get_restored_locations(kept)
        for cluster, changes in self._rosters.items():
            slot = (ROSTER, cluster)
            prev = self._before.newest.get(slot)
            roster = changes.apply(kept)
            numbers = [
                entry.number
                for entry in self.evidence.documents.values()
                if (entry.type, entry.scope) == slot
            ]
            is_unchanged = (
                prev == self._current.newest[slot]
                and roster == self._load_roster(self._current.newest[slot])
                and cluster not in locations
                and not is_encrypted(self.evidence.catalog)
            )
            if (
                is_unchanged
                and slot not in self._before.unauthorized
                and max(numbers) < _MAX_KEPT_VERSION
            ):
                continue
            if prev is None and not roster.members:
                continue
            # Outranking the thief's rosters also corrects peers that do not enforce resets.
            version = 1 + max(
                (number for number in numbers if number < _MAX_KEPT_VERSION), default=1
            )
            share = locations.get(cluster) or self._get_location(self._current, cluster)
            yield replace(
                roster,
                version=version,
                prev=prev or self._current.newest[slot],
                at=self._now_ms,
                share=share,
            )

    def iter_later_rosters(self, cluster: str) -> Iterator[Roster]:
        """Yield a cluster's rosters since the cut, whose keys its peers may have used."""
        for entry in self._later:
            if (entry.type, entry.scope) == (ROSTER, cluster):
                yield self._load_roster(entry.hash)

    def predict_trust(self, root: Root, kept: Collection[str]) -> Trust:
        """Return the signing authority after a reset, given the ids of the kept changes."""
        documents = self.select_documents(kept)
        body = replace(root, keep=build_keep_list({entry.hash: entry.keys for entry in documents}))
        draft = DocumentSummary(ROOT, "*", root.version, ROOT, frozenset(), lambda: body)
        roots = (
            self.evidence.documents[digest] for digest in self.evidence.catalog.effective.roots
        )
        return self._compute_state([*roots, draft, *documents]).trust

    def build_root(self, kept: Collection[str], change: RootChange) -> Root:
        """Return the reset without its `keep` list, given the kept changes and further ones."""
        trust = self.evidence.catalog.trust
        stewards = {steward.name: steward.key for steward in trust.root.stewards}
        earlier = self._get_changed_stewards()
        stewards |= {name: key for name, key in earlier.items() if f"steward:{name}" not in kept}
        stewards = {
            name: key for name, key in stewards.items() if key and key not in self.stolen
        } | dict(change.add)
        change = replace(
            change,
            add=stewards,
            remove={steward.name for steward in trust.root.stewards} - stewards.keys(),
            locations=self._get_restored_locations(kept),
        )
        revoked = dict.fromkeys((*(trust.root.revoked or ()), *sorted(self.stolen)))
        current = replace(
            trust.root,
            # A unique number keeps the rosters of an abandoned draft void.
            generation=max((trust.root.generation or 0) + 1, self._now_ms),
            revoked=tuple(revoked)[-limits.stolen_keys_max :],
        )
        return build_next_root(current, trust.hash, trust.network, change, self._now_ms)

    def _compute_state(self, documents: list[DocumentSummary]) -> EffectiveDocuments:
        return compute_state(self._signing.identity.network, documents, self._now_ms)

    def _load_roster(self, digest: str) -> Roster:
        body = self.evidence.documents[digest].load_body()
        assert isinstance(body, Roster)
        return body

    def _compare_rosters(self, cluster: str) -> RosterChanges:
        slot = (ROSTER, cluster)
        latest = self._load_roster(self._current.newest[slot])
        digest = self._before.newest.get(slot)
        before = (
            self._load_roster(digest)
            if digest
            else replace(latest, members=(), tickets=None, linked=None)
        )
        later = [entry for entry in self._later if (entry.type, entry.scope) == slot]
        if all(entry.hash != self._current.newest[slot] for entry in later):
            latest = before  # Revoking a key may have brought back an even older roster.
        honest = [
            entry.hash
            for entry in later
            if entry.number > before.version
            and (not entry.keys <= self.stolen or self.evidence.is_signed_here(entry.hash))
            and is_authorized(entry, self._before.trust)
        ]
        admitted = self.evidence.catalog.apply_admissions
        before = self._add_trusted_admissions(before)
        before = replace(before, tickets=self._list_own_tickets(digest) or None)
        return RosterChanges(
            before, admitted(latest), map(admitted, map(self._load_roster, honest))
        )

    def _list_own_tickets(self, digest: str | None) -> tuple[Ticket, ...]:
        """Return those of a roster's tickets that this home issued, unless its key was stolen."""
        if digest is None or self._signing.identity.key in self.stolen:
            return ()
        roster = self._load_roster(digest)
        tickets = roster.tickets or ()
        inherited, own = set(tickets), set[Ticket]()
        while inherited and (previous := self.evidence.documents.get(roster.prev or "")):
            if previous.type != ROSTER:
                break
            roster = self._load_roster(previous.hash)
            if self.evidence.is_signed_here(digest) and self.stolen.isdisjoint(
                self.evidence.documents[digest].keys
            ):
                own |= inherited.difference(roster.tickets or ())
            inherited.intersection_update(roster.tickets or ())
            digest = previous.hash
        return tuple(ticket for ticket in tickets if ticket in own)

    def _add_trusted_admissions(self, roster: Roster) -> Roster:
        """Apply the admissions that this home saw before the cut, or that its own peers signed.

        The thief of this steward's key may also have those peers' keys and the codes.
        """
        trusts_local_peers = self._signing.identity.key not in self.stolen
        ticket_keys = [ticket.key for ticket in roster.tickets or ()]
        admissions = []
        for identity, home in iter_local_peers(self._signing.home, roster) if ticket_keys else ():
            for stored in home.documents.list_admissions(ticket_keys):
                admission = parse_admission(stored.data)
                is_own = trusts_local_peers and admission.key == identity.key
                if is_own or stored.stored_at < self.cut_ms:
                    admissions.append(admission)
        return apply_admissions(roster, admissions, self._before.trust)

    def _list_candidates(self) -> list[DocumentSummary]:
        """Return the documents other than roots and rosters that need a decision, oldest first."""
        orphans = [
            self.evidence.documents[self._before.newest[slot]]
            for slot in self._before.unauthorized
            if slot[0] == CHARTER
        ]
        candidates = [
            entry
            for entry in (*orphans, *self._later)
            if entry.type not in (ROOT, ROSTER)
            and entry.number < _MAX_KEPT_VERSION
            and not (isinstance(body := entry.load_body(), Revocation) and body.key in self.stolen)
        ]
        return sorted(
            candidates,
            key=lambda entry: (
                self.evidence.first_seen_ms[entry.hash],
                entry.number,
                entry.hash,
            ),
        )

    def _collect_labels(self) -> dict[str, str]:
        """Return readable names for the keys and halts that the later documents mention."""
        wanted = set[str]()
        for entry in self._candidates:
            match entry.load_body():
                case Revocation(key=key):
                    wanted.add(key)
                case Order(lifts=lifts):
                    wanted.update(lifts)
        return collect_labels(wanted, self.evidence.catalog.documents.values())

    def _describe_change(self, document: DocumentSummary) -> Change:
        body = document.load_body()
        if document.number:
            # A version replaces the whole document, so it is compared with the one at the cut.
            digest = self._before.newest.get((document.type, document.scope), document.hash)
            previous = (
                None if digest == document.hash else self.evidence.documents[digest].load_body()
            )
            lines = describe_document(body, previous)
        else:
            lines = describe_document(body, labels=self._labels)
            lines = lines[:1] if document.type == REVOCATION else lines
        trust = self._current.trust
        restricts = is_restrictive(body) or (
            _is_withdrawal(document) and is_authorized(document, self._before.trust)
        )
        if isinstance(body, Revocation):
            # Whether it applies now is not enough, because the thief may have revoked its signer.
            is_honest = (
                document.keys.isdisjoint(self.stolen) or self.evidence.is_signed_here(document.hash)
            ) and is_authorized(document, self._before.trust)
            restricts = is_honest or (body.key, body.scope) in trust.revoked
        signers = sorted(
            trust.get_steward_name(key) + (" (stolen key)" if key in self.stolen else "")
            for key in document.keys
        )
        return Change(
            document.hash[:_ID_CHARS], (*lines, f"signed by {', '.join(signers)}"), restricts
        )

    def _iter_root_changes(self) -> Iterator[Change]:
        for name in self._get_changed_stewards():
            root = self._current.trust.root
            key = next((steward.key for steward in root.stewards if steward.name == name), None)
            summary = (
                f"gives the steward {name} the key {format_key_fingerprint(key)}"
                if key
                else f"removes the steward {name}"
            )
            yield Change(f"steward:{name}", (summary,), restricts=key is None)
        for cluster in self._get_restored_locations(()):
            location = self._get_location(self._current, cluster)
            yield Change(f"move:{cluster}", (f"moves {cluster} to {location}",))

    def _get_changed_stewards(self) -> dict[str, str]:
        """Return the key at the cut, or "", of each steward that a stolen root key changed."""
        if not any(
            entry.type == ROOT
            and entry.keys & self.stolen
            and not self.evidence.is_signed_here(entry.hash)
            for entry in self._later
        ):
            return {}
        before = {steward.name: steward.key for steward in self._before.trust.root.stewards}
        current = {steward.name: steward.key for steward in self._current.trust.root.stewards}
        settled = {self._signing.identity.key, self._signing.root_key, *self.stolen}
        return {
            name: before.get(name, "")
            for name in sorted(before.keys() | current.keys())
            if before.get(name) != current.get(name) and current.get(name) not in settled
        }

    def _get_location(self, state: EffectiveDocuments, cluster: str) -> str | None:
        """Return the folder to which a cluster had moved in a state, or None."""
        return state.trust.root.get_location(cluster)

    def _get_restored_locations(self, kept: Collection[str]) -> dict[str, str]:
        """Return the folder at the cut of each cluster whose later move is dropped."""
        originals = {
            cluster: location
            for location, cluster in reversed(self._signing.list_locations().items())
        }
        restored = {}
        for cluster in self._rosters:
            before = self._get_location(self._before, cluster) or originals.get(cluster)
            has_moved = self._get_location(self._current, cluster) not in (None, before)
            if before and has_moved and f"move:{cluster}" not in kept:
                restored[cluster] = before
        return restored


def _is_resume(document: DocumentSummary) -> bool:
    return (
        not document.number
        and isinstance(body := document.load_body(), Order)
        and body.order == "resume"
    )


def _is_withdrawal(document: DocumentSummary) -> bool:
    return isinstance(body := document.load_body(), Delegation) and not body.roles


def select_changes(
    changes: Sequence[Change],
    keep: Collection[str] = (),
    drop: Collection[str] = (),
    ask: Callable[[Change], bool] | None = None,
) -> set[str]:
    """Decide on every change, and return the ids of those that stay.

    Args:
        changes: The changes since the cut.
        keep: The names of changes to keep.
        drop: The names of changes to drop. `all` stands for those that `keep` does not name.
        ask: Asks the user about each other change. Without it, only restrictions stay.

    Raises:
        UsageError: A name matches no single change, or a change is both kept and dropped.
    """
    kept = {_resolve_change(changes, name) for name in keep}
    dropped = {_resolve_change(changes, name) for name in drop if name != ALL_CHANGES}
    if both := kept & dropped:
        raise UsageError(f"{min(both)} is given with both --keep and --drop", "choose one")
    for change in () if ALL_CHANGES in drop else changes:
        is_named = change.id in kept or change.id in dropped
        if not is_named and (change.restricts if ask is None else ask(change)):
            kept.add(change.id)
    return kept


def _resolve_change(changes: Sequence[Change], name: str) -> str:
    """Return the id that a name stands for, which may omit the cluster or shorten a digest."""
    matches = [
        change.id
        for change in changes
        if name in (change.id, change.id.partition("@")[0])
        or (
            change.id.isalnum()
            and len(name) >= _MIN_PREFIX_CHARS
            and change.id.startswith(name[:_ID_CHARS])
        )
    ]
    if len(matches) != 1:
        raise UsageError(f"{name} matches {len(matches)} changes", "list their ids with --dry-run")
    return matches[0]


def sign_reset(
    signing: SigningSession,
    plan: ResetPlan,
    kept: Collection[str],
    change: RootChange | None = None,
    new_signer: Signer | None = None,
) -> Root:
    """Publish the documents that survive a reset, then sign and return its root.

    Args:
        signing: The steward's session.
        plan: The drafted reset.
        kept: The ids of the changes that stay.
        change: Stewards to add in the same root.
        new_signer: The key that replaces this steward's own, if that was stolen.

    Raises:
        UsageError: The remaining stewards or members would be inconsistent.
    """
    change = change or RootChange()
    if new_signer is not None:
        change = replace(change, add={**change.add, signing.identity.name: new_signer.key})
    root = plan.build_root(kept, change)
    rosters = list(plan.build_rosters(kept))
    for roster in rosters:
        if inconsistency := roster.find_inconsistency():
            raise UsageError(f"the kept changes conflict: {inconsistency}", "keep fewer members")
    # Peers that do not enforce resets still understand a revocation.
    revocations = [
        Revocation(network=root.network, scope="*", key=key, at=root.at, reason="stolen")
        for key in sorted(plan.stolen)
    ]
    next_trust = plan.predict_trust(root, kept)
    rosters = [
        attach_cluster_key(
            roster,
            plan.evidence.catalog,
            [signing.unlock(), signing.get_signer(root)],
            signing.entropy,
            trust=next_trust,
            rotate=True,
            others=plan.iter_later_rosters(roster.cluster),
        )
        for roster in rosters
    ]
    bodies: list[Roster | Revocation] = [*rosters, *revocations]
    signer = new_signer or signing.unlock()
    files = [plan.evidence.read(document.hash) for document in plan.select_documents(kept)]
    files += [
        sign_document(replace(body, generation=root.generation), root.network, signer)
        for body in bodies
    ]
    root = replace(root, keep=build_keep_list(dict(map(_read_signers, files))))
    trust = build_root_trust(root.network, root, "")
    documents = [verify_document(data, trust) for data in files]
    # The thief can delete the shared copies, and the root would then keep a roster that is gone.
    for document in documents:
        signing.archive.store(document)
    signing.publish_if_reachable(documents)
    signing.sign_all([root], new_signer)
    return root


def _read_signers(data: bytes) -> tuple[str, frozenset[str]]:
    """Return the digest and signing keys of a verified file."""
    envelope = parse_envelope(data, tuple(BODY_TYPES), limits.steward_bytes_max, rest=("head",))
    return envelope.hash, frozenset(key for key, _ in envelope.signatures)
