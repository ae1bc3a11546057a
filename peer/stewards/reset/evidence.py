"""Collect the documents that a home has seen, and when it first saw each, for a reset.

The thief may have deleted anything in the shared folder, so the steward's archive and the databases
of the home's peers count as well. Superseded rosters are loaded only if the reset needs them.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager, suppress
from functools import cached_property, partial

from peer.core.effective_documents import summarize_documents
from peer.core.shared_folder import call_with_timeout, open_share
from peer.stewards.catalog import DocumentCatalog, build_catalog
from peer.stewards.keep_list import find_document
from peer.stewards.known_admissions import open_network_homes
from peer.stewards.signing import SigningSession
from peer.stewards.texts import TextKeys
from peer.storage import Home
from soma_protocol.errors import ShareError, UsageError
from soma_protocol.governance.documents import ROOT, ROSTER, Root
from soma_protocol.governance.effective import DocumentSummary, is_void
from soma_protocol.governance.remote_roster import to_document_summary
from soma_protocol.governance.verify import StewardDocument


class ResetEvidence:
    """The steward documents that were valid when this home saw them, and that no reset has voided.

    Attributes:
        catalog: The steward's current view.
        documents: The available documents, by digest.
        first_seen_ms: The local time at which each digest was first seen.
        clusters: The clusters whose own shared folder was read.
    """

    def __init__(self, signing: SigningSession) -> None:
        self.catalog = signing.load_readable_catalog()
        self.documents: dict[str, DocumentSummary] = {}
        self.clusters = {signing.identity.cluster} if signing.has_read_share else set()
        self._signing = signing
        self._sightings = signing.first_seen.read_all()
        self._readers: dict[str, Callable[[], bytes]] = {}
        self._former_trusts = self.catalog.list_former_trusts()
        self.first_seen_ms = {digest: entry.at_ms for digest, entry in self._sightings.items()}
        self._add_catalog(self.catalog)
        # The catalog omits the documents of stewards who have been revoked since, maybe by a thief.
        for digest in sorted(self._sightings.keys() - self.documents.keys()):
            if self._sightings[digest].type != ROSTER:
                self._add_document(find_document(self.catalog, digest, self._former_trusts))

    def read(self, digest: str) -> bytes:
        """Return the signed file of a document."""
        return self._readers[digest]()

    def add_home(self, home: Home) -> None:
        """Add the documents of a local peer, whose database must stay open."""
        times = home.documents.get_first_seen_times()
        for document in summarize_documents(home):
            if document.hash in times:  # A concurrent tick may have stored more.
                read = partial(_read_stored, home, document.hash)
                self._add(document, read, times[document.hash])

    def add_folder(self, location: str, cluster: str) -> None:
        """Add the documents in another cluster's shared folder, if it can be read."""
        signing = self._signing
        first_root = self.catalog.documents[signing.identity.network]
        with suppress(ShareError, UsageError):
            share = open_share(location, signing.identity.name, signing.entropy, home=signing.home)
            build = partial(
                build_catalog,
                signing.archive.read_all(),
                share,
                first_root,
                signing.clock.wall_ms(),
            )
            catalog = call_with_timeout(build, share=share)
            TextKeys(catalog, signing.home, None, ()).decrypt_catalog()
            self._add_catalog(catalog)
            self.clusters.add(cluster)

    def get_generation_start_ms(self) -> int:
        """Return the first time after this home saw the previous reset, or 0 if there was none."""
        generation = self.catalog.trust.root.generation
        if generation is None:
            return 0
        return 1 + min(
            self.first_seen_ms[digest]
            for digest in self.catalog.effective.roots
            if self.documents[digest].load_body().generation == generation
        )

    def find_first_use_ms(self, keys: Collection[str]) -> int | None:
        """Return when this home first saw a document that one of these keys signed elsewhere."""
        start_ms = self.get_generation_start_ms()
        return min(
            (
                self.first_seen_ms[digest]
                for digest, entry in (self._sightings | self.documents).items()
                if not entry.keys.isdisjoint(keys)
                and not self.is_signed_here(digest)
                and (entry.type != ROOT or entry.keys.issubset(keys))
                and not self.is_reviewed(digest)
                and (digest in self.documents or self.first_seen_ms[digest] >= start_ms)
            ),
            default=None,
        )

    def is_signed_here(self, digest: str) -> bool:
        """Return whether a document came from this home."""
        return digest in self._sightings and bool(self._sightings[digest].signed_here)

    def has_gap_before(self, cut_ms: int) -> bool:
        """Return whether this home saw a version before a time, but not the one that it extends.

        An honest version repeats its predecessor, which the thief may have signed and then hidden.
        """
        earlier = {
            digest: entry
            for digest, entry in (self._sightings | self.documents).items()
            if self.first_seen_ms[digest] < cut_ms or self.is_reviewed(digest)
        }
        versions = {(entry.type, entry.scope, entry.number) for entry in earlier.values()}
        start_ms = self.get_generation_start_ms()

        def lacks_predecessor(digest: str) -> bool:
            entry = earlier[digest]
            if isinstance(entry, DocumentSummary):
                return getattr(entry.load_body(), "prev", None) not in earlier
            previous = (entry.type, entry.scope, entry.number - 1)
            return entry.at_ms >= start_ms and previous not in versions

        return any(
            lacks_predecessor(digest)
            for digest, entry in earlier.items()
            if entry.number > 1 and not (self.is_reviewed(digest) or self.is_signed_here(digest))
        )

    def find_limiting_reset(self, keys: Collection[str], since_ms: int | None) -> int | None:
        """Return the root version of the previous reset, if it may have kept the thief's work.

        Args:
            keys: The stolen keys.
            since_ms: The earliest possible time of the theft, if known.
        """
        if self.catalog.trust.root.generation is None:
            return None
        *_, digest = filter(self.is_reviewed, self.catalog.effective.roots)
        reset = self.documents[digest]
        if since_ms is None:
            is_suspect = not (reset.keys.isdisjoint(keys) or self.is_signed_here(digest))
        else:
            is_suspect = since_ms <= self.first_seen_ms[digest]
        return reset.number if is_suspect else None

    def knows_own_documents(self) -> bool:
        """Return whether the home can tell its own signatures from those by a copy of its key."""
        return not any(
            entry.signed_here is None
            and self._signing.identity.key in entry.keys
            and not self.is_reviewed(digest)
            for digest, entry in self._sightings.items()
        )

    def is_reviewed(self, digest: str) -> bool:
        """Return whether a document is the first root, or was settled by the previous reset."""
        return digest in self._reviewed

    @cached_property
    def _reviewed(self) -> frozenset[str]:
        digests = set()
        for digest in self.catalog.effective.roots:
            root = self.catalog.documents[digest].body
            assert isinstance(root, Root)
            digests.add(digest)
            if root.generation == self.catalog.trust.root.generation:
                digests.update(entry.hash for entry in root.keep or ())
                break
        return frozenset(digests)

    def recover_rosters(self, cut_ms: int) -> None:
        """Add each cluster's last roster before a time, which may have left the shared folder."""
        recovered = set()
        for digest, entry in sorted(self._sightings.items(), key=lambda pair: -pair[1].number):
            series = (entry.scope, entry.keys)
            if entry.type != ROSTER or series in recovered or self.first_seen_ms[digest] >= cut_ms:
                continue
            if digest not in self.documents and entry.at_ms >= self.get_generation_start_ms() - 1:
                with suppress(ShareError):
                    self._add_document(find_document(self.catalog, digest, self._former_trusts))
            if digest in self.documents:
                recovered.add(series)

    def _add_catalog(self, catalog: DocumentCatalog) -> None:
        now_ms = self._signing.clock.wall_ms()
        for document in catalog.list_confirmed():
            file = catalog.documents.get_entry(document.hash).file
            self._add(document, partial(catalog.cache.read, file.key), now_ms)

    def _add_document(self, document: StewardDocument | None) -> None:
        if document is not None:
            summary = to_document_summary(document)
            self._add(summary, lambda: document.data, self.first_seen_ms[document.hash])

    def _add(self, document: DocumentSummary, read: Callable[[], bytes], seen_ms: int) -> None:
        digest = document.hash
        self.first_seen_ms[digest] = min(seen_ms, self.first_seen_ms.get(digest, seen_ms))
        is_rival_root = document.type == ROOT and digest not in self.catalog.effective.roots
        if digest in self.documents or is_rival_root:
            return
        if self.is_reviewed(digest) or not is_void(document, self.catalog.trust):
            self.documents[digest] = document
            self._readers[digest] = read


def _read_stored(home: Home, digest: str) -> bytes:
    stored = home.documents.get(digest)
    assert stored is not None
    return stored.data


@contextmanager
def collect_evidence(signing: SigningSession) -> Iterator[ResetEvidence]:
    """Yield everything that a steward and the peers in the same home have seen."""
    evidence = ResetEvidence(signing)
    with open_network_homes(signing.home, signing.identity.network) as homes:
        for home, identity in homes:
            evidence.add_home(home)
            if identity.cluster not in (signing.identity.cluster, *evidence.clusters):
                evidence.add_folder(identity.share, identity.cluster)
        yield evidence
