"""Sign and publish documents with a steward's key.

Once a network exists, a steward's key signs only here, and each document is described to the user
first. `peer.trust.governance` decides whether a peer accepts a document.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from hashlib import sha256
from itertools import chain

from peer.home.clock import Clock, Entropy
from peer.home.shared_folder import call_with_timeout, open_share
from peer.home.storage.paths import Identity, list_identities
from peer.membership.stewards.catalog import DocumentCatalog, build_catalog
from peer.membership.stewards.describe import (
    describe_admissions,
    describe_document,
    format_title,
)
from peer.membership.stewards.known_admissions import read_verified_documents
from peer.membership.stewards.roster_keys import attach_cluster_key, is_encrypted
from peer.membership.stewards.store import DocumentArchive, load_first_root
from peer.membership.stewards.texts import TextKeys
from peer.trust.governance.quotas import StewardQuota
from peer.trust.governance.relocation import find_local_share, find_new_location, relocate_stewards
from peer.trust.governance.verify_documents import verify_network_marker
from soma_protocol.errors import (
    HomeError,
    HumanNeededError,
    NotFoundError,
    OversizedError,
    RuleError,
    ShareDeniedError,
    ShareError,
    ShareUnavailableError,
    SpecialFileError,
    UsageError,
    WrongShareError,
)
from soma_protocol.governance.documents import (
    CHARTER,
    ORDER,
    REVOCATION,
    ROOT,
    ROSTER,
    Root,
    Roster,
)
from soma_protocol.governance.remote_roster import scope_overlaps
from soma_protocol.governance.texts import TextBody, has_texts, is_unreadable
from soma_protocol.governance.trust import StewardBody, Trust, build_root_trust
from soma_protocol.governance.verify import (
    StewardDocument,
    build_marker,
    sign_document,
    verify_document,
)
from soma_protocol.records import replace
from soma_protocol.signing import Signer
from soma_registry import layout, steward_documents
from soma_registry.batch import get_batching
from soma_registry.drive.access import prefetch, share_reads
from soma_registry.interface import Share

# Only a thief jumps to such a version, to keep others from signing a later one.
MAX_VERSION = 2**32
_MAX_CONFLICT_RETRIES = 8


@dataclass(slots=True)
class SigningSession:
    """The state that a steward needs in order to sign and publish documents.

    Attributes:
        home: The `PEER_HOME` directory. Its own peers can be admitted without a fingerprint.
        identity: The steward.
        archive: The steward's own copies of documents.
        share: The shared folder.
        clock: The source of time.
        unlock: Returns the steward's key, asking for the passphrase if necessary.
        entropy: The source of randomness.
        show: Called with a description of each document before it is signed.
        allow_offline: Sign orders even if the shared folder is unavailable. Peers on this machine
            obey them at once and publish them when the folder is back.
        root_signer: The steward's offline root key, if the user supplied it.
        signed_root: The last root that this session put into effect, if any.
        is_offline: Whether the last document may not have reached the cluster's shared folder.
        has_read_share: Whether the last catalog includes the shared folder.
        key_warnings: A message for each cluster whose key should be replaced, but was not.
        unreachable_locations: Other shared folders to which an order or root could not be copied.
    """

    home: str
    identity: Identity
    archive: DocumentArchive
    share: Share
    clock: Clock
    unlock: Callable[[], Signer]
    entropy: Entropy
    show: Callable[[list[str]], None] | None = None
    allow_offline: bool = False
    root_signer: Signer | None = None
    key_warnings: list[str] = field(default_factory=list)
    signed_root: StewardDocument | None = field(default=None, init=False)
    is_offline: bool = field(default=False, init=False)
    has_read_share: bool = field(default=False, init=False)
    unreachable_locations: set[str] = field(default_factory=set, init=False)
    _last_catalog: DocumentCatalog | None = field(default=None, init=False, repr=False)
    _unlocked: list[Signer] = field(default_factory=list, init=False, repr=False)
    # Current or new locations whose marker could not be verified.
    _unverified_locations: set[str] = field(default_factory=set, init=False, repr=False)
    # The last document published, and one signed concurrently with the same version.
    _last_published: StewardDocument | None = field(default=None, init=False, repr=False)
    _conflicting: StewardDocument | None = field(default=None, init=False, repr=False)
    # The last catalog archived, so that it is not compared again for every document.
    _archived_catalog: DocumentCatalog | None = field(default=None, init=False, repr=False)

    def load_catalog(self) -> DocumentCatalog:
        """Read and verify all steward documents, following the shared folder if it has moved.

        If `allow_offline` is set, the archive is enough when the folder is unavailable.

        Raises:
            WrongShareError: The shared folder belongs to another network.
        """
        catalog = self._read_catalog()
        if self._follow_relocation(catalog):
            catalog = self._read_catalog()
        return catalog

    def load_readable_catalog(self) -> DocumentCatalog:
        """Load the catalog, and unlock the steward's key if no local peer can read a charter."""
        catalog = self.load_catalog()
        newest = catalog.effective.newest.items()
        charters = [catalog.documents[digest] for (type_, _), digest in newest if type_ == CHARTER]
        if self._unlocked or not any(is_unreadable(charter.body) for charter in charters):
            return catalog
        self._unlocked = [self.unlock()]
        return self.load_catalog()

    def _follow_relocation(self, catalog: DocumentCatalog) -> bool:
        """Switch to the roster's location, where peers will look; return whether it changed."""
        newest = catalog.get_effective(ROSTER, self.identity.cluster)
        if newest is None:
            return False
        assert isinstance(newest.body, Roster)
        roster = catalog.trust.resolve_location(newest.body)
        localized = replace(roster, share=find_local_share(self.home, self.identity, roster.share))
        try:
            location = find_new_location(self.identity, localized, self.entropy, self.home)
        except ShareUnavailableError:
            if not self.allow_offline:
                raise
            self._unverified_locations.add(str(roster.share))
            return False
        if location is not None:
            previous = self.identity
            (self.identity, self.share) = location
            self.announce_move(catalog)
            relocate_stewards(self.home, previous, self.identity.share)
        return location is not None

    def announce_move(self, catalog: DocumentCatalog) -> None:
        """Copy the cluster's documents to the new and every former shared folder.

        A peer that was offline may have missed several moves.
        """
        for location in (self.identity.share, *self.identity.former_shares):
            self._copy_documents(catalog.iter_cluster_documents(self.identity.cluster), location)

    def copy_orders_to_other_locations(self, orders: Sequence[StewardDocument]) -> None:
        """Copy halt and resume orders to former and unverified shared folders.

        This reaches the peers that have not followed the cluster's move yet.
        """
        for location in sorted(self._unverified_locations):
            self._copy_documents(orders, location)
        self.unreachable_locations.update(
            location
            for location in self.identity.former_shares
            if not self._copy_documents(orders, location)
        )

    def list_locations(self) -> dict[str, str]:
        """Return the cluster of every shared folder that this home has used, oldest first."""
        peers = list_identities(self.home, "peers", errors=[]) if self.home else []
        return {
            location: identity.cluster
            for identity in (self.identity, *(identity for _, identity in peers))
            if identity.network == self.identity.network
            for location in (*identity.former_shares, identity.share)
        }

    def list_other_clusters(self) -> dict[str, str]:
        """Return the current shared folder of each other cluster that this home has joined."""
        locations = self.list_locations().items()
        return {cluster: path for path, cluster in locations if cluster != self.identity.cluster}

    def for_cluster(self, cluster: str) -> SigningSession:
        """Return a session for one of `list_other_clusters`."""
        location = self.list_other_clusters()[cluster]
        identity = replace(self.identity, cluster=cluster, share=location, former_shares=())
        share = open_share(location, identity.name, self.entropy, home=self.home)
        return dataclasses.replace(self, identity=identity, share=share)

    def copy_to_other_locations(self, documents: Sequence[StewardDocument]) -> None:
        """Copy documents to those of the home's other and former folders that they concern."""
        for location, cluster in self.list_locations().items():
            if location == self.identity.share and not self.is_offline:
                continue
            relevant = (entry for entry in documents if scope_overlaps(entry.scope, cluster))
            if not self._copy_documents(relevant, location):
                self.unreachable_locations.add(location)

    def _copy_documents(self, documents: Iterable[StewardDocument], location: str) -> bool:
        """Copy documents to a location that still has the first root; return whether it worked."""
        with suppress(ShareError, UsageError):
            share = open_share(location, self.identity.name, self.entropy, home=self.home)
            root = load_first_root(self.archive, self.identity.network)
            if call_with_timeout(partial(steward_documents.is_published, share, root), share=share):
                steward_documents.publish_missing_documents(share, documents)
                return True
        return False

    def _read_catalog(self) -> DocumentCatalog:
        """Build the catalog from the archive and, if possible, the shared folder."""
        with share_reads(self.share):
            prefetch(self.share, steward_documents.PREFETCH_KEYS)
            return self._build_catalog()

    def _build_catalog(self) -> DocumentCatalog:
        share: Share | None = self.share
        try:
            identity = self.identity
            _, first_root = verify_network_marker(
                self._read_marker(), identity.network, identity.cluster
            )
            if self.allow_offline:  # A blocked folder must not prevent a halt or a reset (HALT-5).
                with get_batching(self.share).batch():
                    steward_documents.restore_folders(self.share)
        except ShareError as error:
            if not self.allow_offline:
                raise
            if isinstance(error, WrongShareError):
                self._unverified_locations.add(identity.share)
            share = None
            first_root = load_first_root(self.archive, self.identity.network)
        archived = list(self.archive.read_all())
        catalog = build_catalog(
            chain(archived, read_verified_documents(self.home, self.identity, REVOCATION)),
            share,
            first_root,
            self.clock.wall_ms(),
            home=self.home,
            previous=self._last_catalog.cache if self._last_catalog else None,
        )
        for digest in catalog.effective.roots:
            root = catalog.documents[digest]
            if root.data not in archived:  # A rival that is seen later must not win (ROOT-12).
                with suppress(HomeError):  # A full disk must not prevent a halt.
                    self.archive.store(root)
        TextKeys(catalog, self.home, share, self._unlocked).decrypt_catalog()
        self._last_catalog = catalog
        self.has_read_share = share is not None
        return catalog

    def _read_marker(self) -> bytes:
        """Read the marker, restoring it if it was deleted but the first root is still there."""
        try:
            return steward_documents.fetch_marker(self.share)
        except WrongShareError:
            root = load_first_root(self.archive, self.identity.network)
            if not steward_documents.is_published(self.share, root):
                raise
            data = build_marker(self.identity.cluster, root.data)
            self.share.write(layout.MARKER, data)
            return data

    def list_documents(self, type_: str) -> list[StewardDocument]:
        """Return the valid documents of a type, sorted by scope, version and digest."""
        return sorted(
            self.load_catalog().documents.iter_by_type(type_),
            key=lambda document: (document.scope, document.number, document.hash),
        )

    def restore_missing(self) -> None:
        """Republish the archived documents that are missing from the shared folder.

        A drive may lose a write before any peer has seen it. Commands call this when the archive
        says that their change was already made, since the user may be repeating them for that
        reason.
        """
        documents = self.load_catalog().documents
        archived = self._get_archived_hashes()
        own = (digest for digest in documents if documents.get_entry(digest).file.key in archived)
        steward_documents.publish_missing_documents(self.share, (documents[each] for each in own))

    def retry_on_conflict[T](self, attempt: Callable[[], tuple[T, bool]]) -> tuple[T, bool]:
        """Run a signing step, repeating it if another machine signed the same version concurrently.

        Of two such documents the lower hash wins, so the next version has to combine both changes.

        Args:
            attempt: Returns a result and whether it signed anything. It must not sign if its change
                is already effective.

        Returns:
            The last result, and whether any attempt signed something.

        Raises:
            HomeError: Every attempt ran into a conflict.
        """
        changed = False
        for _ in range(_MAX_CONFLICT_RETRIES):
            result, signed = attempt()
            changed |= signed
            if not (signed and self._detect_conflict()):
                return result, changed
        raise HomeError(
            "other stewards keep signing conflicting versions at the same time; try again"
        )

    def _detect_conflict(self) -> bool:
        """Return whether another valid document may have displaced the last one published."""
        published = self._last_published
        if published is None or not published.number:
            return False
        path = layout.document_path(published.type, published.number, published.hash)
        prefix = path.removesuffix(f"{published.hash[:8]}.json")
        try:
            if not any(
                name.startswith(prefix) and name != path
                for name in steward_documents.iter_document_paths(self.share)
            ):
                return False
        except ShareError:  # The document is published anyway, and peers report conflicts too.
            return False
        slot = (published.type, published.scope, published.number)
        catalog = self.load_catalog()
        self._conflicting = next(
            (
                other
                for other in catalog.documents.iter_by_type(published.type)
                if (other.type, other.scope, other.number) == slot
                and other.hash != published.hash
                # A document signed with a stolen key may still be there, but is invalid.
                and catalog.trust.authorizes(other.body, other.keys)
            ),
            None,
        )
        return self._conflicting is not None

    def get_base_document(
        self, catalog: DocumentCatalog, type_: str, scope: str
    ) -> StewardDocument | None:
        """Return the document on which to base the next version, or None if there is none.

        This is the effective document, or the conflicting one that `retry_on_conflict` found.

        Args:
            catalog: The verified documents.
            type_: The document type.
            scope: The document's exact scope.
        """
        effective = catalog.get_effective(type_, scope)
        conflicting = self._conflicting
        if effective is None or conflicting is None:
            return effective
        slot = (effective.type, effective.scope, effective.number)
        return (
            conflicting
            if (conflicting.type, conflicting.scope, conflicting.number) == slot
            else effective
        )

    def get_next_version(self, base: StewardDocument | None) -> tuple[int, str | None]:
        """Return the `version` and `prev` fields for the document that follows `base`.

        Raises:
            UsageError: An authorized steward has exhausted the version numbers.
        """
        if base is not None and base.number < MAX_VERSION:
            return base.number + 1, base.hash
        if base is None or (base.type, base.scope) in self.load_catalog().effective.unauthorized:
            return 1, None  # Versions used up by a revoked key do not count (AUTH-17).
        raise UsageError(
            f"no version can follow {format_title(base.body)}, which has the highest possible "
            "number; if a key was stolen, run `peer steward reset`"
        )

    def sign(self, body: StewardBody) -> StewardDocument:
        """Preview, sign and publish one steward document.

        Raises:
            HumanNeededError: This steward may not sign the document.
        """
        return self.sign_all([body])[0]

    def sign_all(
        self, bodies: Sequence[StewardBody], extra_signer: Signer | None = None
    ) -> list[StewardDocument]:
        """Preview, sign and publish several documents in order.

        Args:
            bodies: The documents to sign.
            extra_signer: This steward's next key, which also signs a root if it is authorized.
        """
        catalog = self.load_catalog()
        published = list[StewardDocument]()
        for body in bodies:
            self.preview(body, catalog)
            signers = [self.get_signer(body)]
            if (
                extra_signer
                and isinstance(body, Root)
                and build_root_trust("", body, "").may_sign("root", "*", extra_signer.key)
            ):
                signers.append(extra_signer)
            complete = body
            if isinstance(body, Roster):
                complete = attach_cluster_key(body, catalog, signers, self.entropy)
            document = self.sign_and_verify(complete, catalog.trust, signers)
            published.append(self.publish(document, catalog))
        return published

    def preview(self, body: StewardBody, catalog: DocumentCatalog) -> None:
        """Show the user a description of a document that is about to be signed."""
        if self.show is not None:
            self.show(_describe_for_signing(body, catalog))

    def get_signer(self, body: StewardBody) -> Signer:
        """Return the key for a document: the offline key for a root, if one was supplied."""
        return self.root_signer if self.root_signer and isinstance(body, Root) else self.unlock()

    @property
    def root_key(self) -> str:
        """The public key with which this session signs roots."""
        return self.root_signer.key if self.root_signer else self.identity.key

    def require_root_role(self, trust: Trust, action: str) -> None:
        """Raise HumanNeededError unless this session may sign the root that `action` needs."""
        if not trust.may_sign("root", "*", self.root_key):
            raise HumanNeededError(
                f"only a root key may {action}",
                "ask a steward who has one, or pass your offline key with --root-key DIR",
            )

    def sign_and_verify(
        self, body: StewardBody, trust: Trust, signers: Sequence[Signer]
    ) -> StewardDocument:
        """Sign and verify a document, without publishing it.

        Args:
            body: The document to sign.
            trust: The signing permissions to check against.
            signers: The steward's key, and for a root also the key that replaces it, if any.

        Raises:
            HumanNeededError: Peers would reject the document, as when the key may not sign it.
        """
        if not isinstance(body, Root):
            body = replace(body, generation=trust.root.generation)
            self._unlocked = list(signers)
        if isinstance(body, TextBody) and has_texts(body):
            body = self._encrypt_texts(body, signers)
        try:
            return verify_document(sign_document(body, self.identity.network, *signers), trust)
        except RuleError as error:
            raise HumanNeededError(
                f"{self.identity.name} is not authorized to sign this document ({error.reason}); "
                "list the authorized stewards with `peer network show`"
            ) from error

    def _encrypt_texts(self, body: TextBody, signers: Sequence[Signer]) -> TextBody:
        """Encrypt a body's goals, values, skills or reason, unless the network is unencrypted."""
        catalog = self._last_catalog or self.load_catalog()
        if not is_encrypted(catalog):
            return body
        encrypted = TextKeys(catalog, self.home, None, signers).encrypt(body, self.identity.cluster)
        if encrypted.encrypted is None and self.show is not None:
            self.show(["without its reason, because you have no current key to encrypt it"])
        return encrypted

    def publish(self, document: StewardDocument, catalog: DocumentCatalog) -> StewardDocument:
        """Publish and archive a document that was signed under a catalog; return it decrypted."""
        # Publish before archiving, so that a document that never reached the shared folder counts
        # as unsigned.
        self.publish_if_reachable([document])
        try:
            self._archive_signed(document, catalog)
        finally:  # This comes last because a former folder may hang.
            if document.type == ORDER:
                self.copy_orders_to_other_locations([document])
        if document.type == ROOT:
            self.signed_root = document
            roots = [catalog.documents[digest] for digest in catalog.effective.roots]
            self.copy_to_other_locations([*roots, document])
        return TextKeys(catalog, self.home, None, self._unlocked).decrypt(document)

    def publish_if_reachable(self, documents: Iterable[StewardDocument]) -> None:
        """Write documents to the shared folder, or set `is_offline` if that is allowed."""
        self.is_offline = bool(self._unverified_locations)
        try:
            if self.identity.share not in self._unverified_locations:
                with get_batching(self.share).batch():
                    for document in documents:
                        self._publish_or_skip(document)
        except ShareError:
            if not self.allow_offline:
                raise
            self.is_offline = True

    def _publish_or_skip(self, document: StewardDocument) -> None:
        """Write a document, so that in an emergency one blocked path does not hold up the rest."""
        try:
            steward_documents.publish_document(self.share, document)
        except OversizedError, ShareDeniedError, SpecialFileError:
            if not self.allow_offline:
                raise
            self.is_offline = True

    def _archive_signed(self, document: StewardDocument, catalog: DocumentCatalog) -> None:
        """Archive a newly signed document, and the effective ones."""
        if self.is_offline:
            self.archive.store(document)  # Peers on this machine read it from the archive.
            return
        self._last_published = document
        steward_documents.remove_temporary_files(self.share, self.identity.name)
        try:
            if self._archived_catalog is not catalog:
                self.archive_effective(catalog)
                self._archived_catalog = catalog
            self.archive.store(document)
        except HomeError as error:
            # Say that it is effective, or the user would sign a second one.
            raise HomeError(f"the document was published and is in effect, but {error}") from error

    def archive_effective(self, catalog: DocumentCatalog) -> None:
        """Store the effective documents in the archive, so that deleting their files loses nothing.

        Each delegated steward's documents are limited by the quota, so that none can fill the disk.
        """
        archived = self._get_archived_hashes()
        documents = catalog.documents
        essential = {*catalog.effective.newest.values(), *catalog.effective.roots}
        quota = StewardQuota(catalog.trust)
        candidates = list[str]()
        for entry in documents.list_summaries():
            file = documents.get_entry(entry.hash).file
            if file.key in archived:
                quota.charge(entry.keys, file.size)
            elif entry.hash in essential or not (
                entry.number or entry.hash in catalog.unconfirmed_halts
            ):
                candidates.append(entry.hash)
        for digest in sorted(candidates, key=lambda candidate: candidate not in essential):
            summary, file, _ = documents.get_entry(digest)
            if quota.try_charge(summary.keys, file.size):
                self.archive.store(documents[digest])

    def _get_archived_hashes(self) -> set[bytes]:
        """Return the SHA-256 of every archived document."""
        return {sha256(data).digest() for data in self.archive.read_all()}


def _describe_for_signing(body: StewardBody, catalog: DocumentCatalog) -> list[str]:
    """Describe a document that is about to be signed, and the admissions that a roster absorbs."""
    previous = catalog.documents.get(getattr(body, "prev", None) or "")
    if previous is None or not isinstance(previous.body, Roster):
        return describe_document(body, previous.body if previous else None)
    before = catalog.apply_admissions(previous.body)
    after = catalog.apply_admissions(body)
    return [*describe_document(after, before), *describe_admissions(previous.body, before)]


def load_admitted_roster(signing: SigningSession) -> Roster:
    """Load the members of the steward's cluster, including those who joined by invitation."""
    catalog = signing.load_catalog()
    return catalog.apply_admissions(_get_current_roster(signing, catalog).body)


def _get_current_roster(signing: SigningSession, catalog: DocumentCatalog) -> StewardDocument:
    """Return the cluster's roster from a catalog, or raise NotFoundError."""
    cluster = signing.identity.cluster
    return require_roster(signing.get_base_document(catalog, ROSTER, cluster), cluster)


def require_roster(roster: StewardDocument | None, cluster: str) -> StewardDocument:
    """Return a cluster's roster, or raise NotFoundError if it is None."""
    if roster is None:
        raise NotFoundError(
            f"the roster of {cluster} is missing from the shared folder; restore the charter/ "
            "folder"
        )
    return roster


def get_roster_and_draft(
    signing: SigningSession, catalog: DocumentCatalog
) -> tuple[StewardDocument, Roster]:
    """Return the effective roster document and the roster on which to base the next version.

    The latter includes the peers that have joined by invitation.
    """
    current = _get_current_roster(signing, catalog)
    assert isinstance(current.body, Roster)
    # A location that a delegate wrote must not gain this steward's signature (PLACE-1).
    return current, catalog.apply_admissions(catalog.trust.resolve_location(current.body))
