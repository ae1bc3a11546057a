"""A steward at work: what is known, and the one place where a steward's key signs.

Rules: the key of a steward signs here and nowhere else; what is signed is told first, in words. A
document that needs more signatures waits in the shared folder, and any steward's program puts the
parts together once they are enough. Not here: whether a document holds at a peer
(`peer.governance`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from hashlib import sha256
from typing import TypeVar

from peer.core.clock import Clock, Entropy
from peer.core.shared_folder import call_with_timeout, open_share
from peer.governance.quotas import StewardQuota
from peer.governance.relocation import find_new_location, relocate_stewards
from peer.governance.verify_documents import open_marker
from peer.stewards.catalog import DocumentCatalog, build_catalog
from peer.stewards.describe import WARNING, describe_new_version, format_title
from peer.stewards.reissue import MAX_VERSION, is_signed_by_stolen_key
from peer.stewards.store import DocumentArchive, load_first_root
from peer.storage.paths import Identity
from soma_protocol.errors import (
    HomeError,
    HumanNeededError,
    NotFoundError,
    RuleError,
    ShareError,
    ShareUnavailableError,
    UsageError,
    WaitingError,
    WrongShareError,
)
from soma_protocol.governance import verify
from soma_protocol.governance.documents import ORDER, ROSTER, Roster
from soma_protocol.governance.effective import find_voting_dependencies
from soma_protocol.governance.trust import StewardBody, Trust, find_authorization_error
from soma_protocol.governance.verify import (
    StewardDocument,
    build_marker,
    merge_partial_documents,
    verify_document,
    verify_partial_document,
)
from soma_protocol.signing import Signer
from soma_registry import layout, steward_documents
from soma_registry.interface import Share

T = TypeVar("T")
_MAX_CONFLICT_RETRIES = 8


@dataclass(slots=True)
class SigningSession:
    """A steward at work: identity, documents kept, shared folder, and how to unlock the key.

    `home` is the PEER_HOME whose peers are admitted without a fingerprint. `show` is told in plain
    words what is about to be signed.
    """

    home: str
    identity: Identity
    archive: DocumentArchive
    share: Share
    clock: Clock
    unlock: Callable[[], Signer]
    entropy: Entropy
    # Told in plain words what is about to be signed.
    show: Callable[[list[str]], None] | None = None
    # Documents that came another way than over the shared folder.
    files: list[bytes] = field(default_factory=list)
    # Orders are signed also while the shared folder is away: peers of this machine obey them at
    # once, and place them as soon as it is back.
    allow_offline: bool = False
    is_offline: bool = field(default=False, init=False)
    # Former places of the shared folder into which an order could not be put.
    unreachable_locations: set[str] = field(default_factory=set, init=False)
    # Where the shared folder is or went, though no marker there says that it is this network.
    _unverified_locations: set[str] = field(default_factory=set, init=False, repr=False)
    # What was placed last, and what others placed under the same number at the same time.
    _last_published: StewardDocument | None = field(default=None, init=False, repr=False)
    _conflicting: StewardDocument | None = field(default=None, init=False, repr=False)
    # What was kept last, so that it is not compared again for each of many documents.
    _archived_catalog: DocumentCatalog | None = field(default=None, init=False, repr=False)

    @property
    def has_signed(self) -> bool:
        """Whether this steward's key signed something here that is in force."""
        return self._last_published is not None

    def load_catalog(self) -> DocumentCatalog:
        """Every document that verifies; WrongShareError where the shared folder is another network.

        Where a file came another way, or the shared folder `may_be_away`, what is kept here is
        enough.
        """
        found = self._read_catalog()
        return self._read_catalog() if self._follow_relocation(found) else found

    def _follow_relocation(self, catalog: DocumentCatalog) -> bool:
        """What is signed belongs where the others look, also before this home has followed."""
        newest = catalog.get_effective(ROSTER, self.identity.cluster)
        roster = newest.body if newest else None
        assert roster is None or isinstance(roster, Roster)
        try:
            found = find_new_location(self.identity, roster, self.entropy)
        except ShareUnavailableError:
            if not self.allow_offline:
                raise
            assert roster is not None
            self._unverified_locations.add(str(roster.share))
            return False
        if found is not None:
            before = self.identity
            (self.identity, self.share) = found
            self.announce_move(catalog)
            relocate_stewards(self.home, before, self.identity.share)
        return found is not None

    def announce_move(self, catalog: DocumentCatalog) -> None:
        """Tell of a move in the new place, and in all former ones: some sleep through several."""
        for place in (self.identity.share, *self.identity.former):
            self._copy_documents(catalog.iter_cluster_documents(self.identity.cluster), place)

    def copy_orders_to_other_locations(self, orders: Sequence[StewardDocument]) -> None:
        """Put orders wherever else a peer may look: not all hear of a move, or can follow it."""
        for place in sorted(self._unverified_locations):
            self._copy_documents(orders, place)
        self.unreachable_locations.update(
            one for one in self.identity.former if not self._copy_documents(orders, one)
        )

    def _copy_documents(self, documents: Iterable[StewardDocument], location: str) -> bool:
        """Whether they are there now; not where the first root is gone, as in a deleted folder."""
        with suppress(ShareError, UsageError):
            share = open_share(location, self.identity.name, self.entropy)
            root = load_first_root(self.archive, self.identity.network)
            if call_with_timeout(partial(steward_documents.is_published, share, root)):
                steward_documents.publish_missing_documents(share, documents)
                return True
        return False

    def _read_catalog(self) -> DocumentCatalog:
        share: Share | None = self.share
        try:
            identity = self.identity
            _, first = open_marker(self._read_marker(), identity.network, identity.cluster)
        except ShareError as error:
            is_wrong = isinstance(error, WrongShareError)
            if not self.allow_offline and (is_wrong or not self.files):
                raise
            if is_wrong:
                self._unverified_locations.add(identity.share)
            share = None
            first = load_first_root(self.archive, self.identity.network)
        kept = self.archive.read_all()
        return build_catalog(kept, share, first, self.clock.wall_ms(), self.files)

    def _read_marker(self) -> bytes:
        """The marker, put back where somebody deleted it and the first root still stands there."""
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
        """The valid documents of a type, by scope, number and digest."""
        return sorted(
            self.load_catalog().documents.iter_by_type(type_),
            key=lambda d: (d.scope, d.number, d.digest),
        )

    def restore_missing(self) -> None:
        """Place again what this home keeps and the shared folder does not show.

        A drive that lied, or lost power, may have dropped it before any peer saw it; so whoever
        commands again what is done already by what is kept here, has a reason.
        """
        documents = self.load_catalog().documents
        mine = self._get_archived_hashes()
        for digest in documents:
            if documents.get_entry(digest).file.key in mine:
                document = documents[digest]
                if not steward_documents.is_published(self.share, document):
                    steward_documents.publish_document(self.share, document)

    def retry_on_conflict(self, attempt: Callable[[], tuple[T, bool]]) -> tuple[T, bool]:
        """Do `work`, again where another machine signed something else under the same number.

        Of two such documents the lower hash holds, so the next one says what both say. `work` tells
        whether it signed anything, and signs nothing where all is in force that it wants.
        """
        changed = False
        for _ in range(_MAX_CONFLICT_RETRIES):
            found, signed = attempt()
            changed |= signed
            if not (signed and self._detect_conflict()):
                return found, changed
        raise HomeError("others sign at the same time, again and again; try it once more")

    def _detect_conflict(self) -> bool:
        """Whether somebody signed another document in the place of the one placed last."""
        mine = self._last_published
        if mine is None or not mine.number:
            return False
        path = layout.document_path(mine.type, mine.number, mine.digest)
        start = path.removesuffix(f"{mine.digest[:8]}.json")
        try:
            names = steward_documents.iter_document_paths(self.share)
            if not any(name.startswith(start) and name != path for name in names):
                return False
        except ShareError:  # it is signed all the same, and peers tell of rivals, too
            return False
        place = (mine.type, mine.scope, mine.number)
        known = self.load_catalog()
        self._conflicting = next(
            (
                one
                for one in known.documents.iter_by_type(mine.type)
                if (one.type, one.scope, one.number) == place
                and one.digest != mine.digest
                # What a stolen key signed may lie there still, and counts no more.
                and find_authorization_error(one.body, one.scope, one.keys, known.trust) is None
            ),
            None,
        )
        return self._conflicting is not None

    def get_base_document(
        self, catalog: DocumentCatalog, type_: str, scope: str
    ) -> StewardDocument | None:
        """What the next version is made over: what is in force, or its rival (see `settled`)."""
        found = catalog.get_effective(type_, scope)
        rival = self._conflicting
        if found is None or rival is None:
            return found
        place = (found.type, found.scope, found.number)
        return rival if (rival.type, rival.scope, rival.number) == place else found

    def get_next_version(self, base: StewardDocument | None) -> tuple[int, str | None]:
        """`version` and `prev` of what follows `base`; UsageError where nothing can follow it."""
        if base is not None and base.number < MAX_VERSION:
            return base.number + 1, base.digest
        if base is None or (base.type, base.scope) in self.load_catalog().effective.unauthorized:
            return 1, None  # AUTH-17: numbers that a withdrawn key used up count no more
        raise UsageError(
            f"whoever signed {format_title(base.body)} has used up all numbers; `peer audit` shows who:"
            " revoke that key, or disown the document"
        )

    def sign(self, body: StewardBody) -> StewardDocument:
        """Sign a document and place it; WaitingError where others have to sign it, too.

        HumanNeededError where this steward has no right to sign it.
        """
        return self.sign_all([body])[0]

    def sign_all(
        self, bodies: Sequence[StewardBody], extra_signer: Signer | None = None
    ) -> list[StewardDocument]:
        """Several at once, in this order, and all of them also where the first has to wait.

        `also` signs each beside this steward's key: the one that follows it.
        """
        known = self.load_catalog()
        placed = list[StewardDocument]()
        waiting = list[WaitingError]()
        for body in bodies:
            self.preview(body, known)
            try:
                signers = [self.unlock(), *([extra_signer] if extra_signer else [])]
                parts = self.sign_parts(body, known.trust, signers)
                placed.append(self.publish(parts, known, known.trust))
            except WaitingError as error:
                waiting.append(error)
        if waiting:
            raise waiting[0]
        return placed

    def preview(
        self, body: StewardBody, catalog: DocumentCatalog, before: DocumentCatalog | None = None
    ) -> None:
        """Say in plain words what is about to be signed, and what is new in it.

        `before`: what was known when the command began, where others signed something since.
        """
        if self.show is not None:
            also = () if before is None else before.documents.values()
            self.show(describe_new_version(body, catalog.documents.values(), also))

    def preview_reissue(
        self,
        document: StewardDocument,
        catalog: DocumentCatalog,
        before: DocumentCatalog,
        disowned: str | None = None,
    ) -> None:
        """The same of what was signed before; `disowned`: the hash of what gives way to it."""
        if self.show is None:
            return
        said = describe_reissue(document, catalog, before)
        if disowned:
            said.append(f"{WARNING}it takes the place of {disowned[:8]}, which is disowned")
        self.show(said)

    def sign_parts(
        self, body: StewardBody, trust: Trust, signers: Sequence[Signer]
    ) -> list[StewardDocument]:
        """A document with one signature each; HumanNeededError where one may not sign it."""
        network = self.identity.network
        try:
            return [
                verify_partial_document(verify.sign_document(body, network, signer), trust)
                for signer in signers
            ]
        except RuleError as error:
            raise HumanNeededError(
                f"{self.identity.name} may not sign that ({error.reason}); `peer network show`"
                " lists who may"
            ) from error

    def publish(
        self, own_parts: Sequence[StewardDocument], catalog: DocumentCatalog, trust: Trust
    ) -> StewardDocument:
        """Place a document that these parts, and those that wait there, make whole.

        Under another trust than the present one, and where others have to sign, too, these parts
        are put there, and WaitingError is raised.
        """
        digest = own_parts[0].digest
        others = [part for part in catalog.list_incomplete_under(trust) if part.digest == digest]
        whole = verify_partial_document(merge_partial_documents([*others, *own_parts]), trust)
        lacking = verify.find_missing_signatures(whole, trust)
        if lacking.more or trust != catalog.trust:
            for part in own_parts:
                steward_documents.publish_partial_document(self.share, part)
                self._withdraw_older_drafts(part, catalog)
            raise WaitingError(
                f"signed by {self.identity.name}; it waits for {_describe_missing_signers(lacking)}:"
                " `peer charter sign`"
            )
        try:
            document = verify_document(whole.data, catalog.trust)
        except RuleError as error:
            raise HumanNeededError(f"nobody would accept that: {error.reason}") from error
        # Placed first: what never came to the shared folder was not signed as far as anybody knows.
        self.is_offline = bool(self._unverified_locations)
        try:
            if self.identity.share not in self._unverified_locations:
                steward_documents.publish_document(self.share, document)
        except ShareError:
            if not self.allow_offline:
                raise
            self.is_offline = True
        try:
            self._archive_signed(document, catalog)
        finally:  # last, for a former folder may hang
            if document.type == ORDER:
                self.copy_orders_to_other_locations([document])
        return document

    def _archive_signed(self, document: StewardDocument, catalog: DocumentCatalog) -> None:
        if self.is_offline:
            self.archive.store(document)  # from here the peers of this machine know it
            return
        self._last_published = document
        steward_documents.remove_temporary_files(self.share, self.identity.name)
        steward_documents.remove_partial_documents(self.share, document)
        try:
            if self._archived_catalog is not catalog:
                self.archive_effective(catalog)
                self._archived_catalog = catalog
            self.archive.store(document)
        except HomeError as error:
            # It holds all the same: whoever believed that it failed would sign another one.
            raise HomeError(
                f"what was signed stands in the shared folder, and holds; yet {error}"
            ) from error

    def archive_effective(self, catalog: DocumentCatalog) -> None:
        """Remember what is in force: whoever changes keys has to sign it again.

        Of each delegated steward no more than the quota, or one of them could fill the disk.
        """
        mine = self._get_archived_hashes()
        documents = catalog.documents
        votes = find_voting_dependencies(documents.list_summaries(), catalog.effective)
        holds = {*catalog.effective.newest.values(), *catalog.effective.roots, *votes}
        quota = StewardQuota(catalog.trust)
        others = list[str]()
        for one in documents.list_summaries():
            file = documents.get_entry(one.digest).file
            if file.key in mine:
                quota.charge(one.keys, file.size)
            elif one.digest in holds or not (one.number or one.digest in catalog.unconfirmed_halts):
                others.append(one.digest)
        for digest in sorted(others, key=lambda one: one not in holds):
            held, file, _ = documents.get_entry(digest)
            if quota.try_charge(held.keys, file.size):
                self.archive.store(documents[digest])

    def _get_archived_hashes(self) -> set[bytes]:
        """The SHA-256 of every document kept here."""
        return {sha256(data).digest() for data in self.archive.read_all()}

    def make_waiting_error(self, body: StewardBody) -> WaitingError:
        """What to raise where somebody asks again for what is signed already, but not by others."""
        known = self.load_catalog()
        more = [
            verify.find_missing_signatures(part, known.trust)
            for part in known.incomplete
            if part.body == body
        ]
        who = _describe_missing_signers(more[0]) if more else "others"
        return WaitingError(
            f"{self.identity.name} signed that already; it waits for {who}: `peer charter sign`"
        )

    def _withdraw_older_drafts(self, newer: StewardDocument, catalog: DocumentCatalog) -> None:
        """What this steward signed before for the same place, and nobody completed, is given up."""
        for part in catalog.incomplete:
            same = (part.type, part.scope, part.number) == (newer.type, newer.scope, newer.number)
            if same and part.number and part.digest != newer.digest and part.keys == newer.keys:
                steward_documents.remove_partial_documents(self.share, part)


def _describe_missing_signers(missing: verify.MissingSignatures) -> str:
    if not missing.more:
        return "the next root"
    who = ", ".join(sorted(missing.names)) or "others"
    return f"{missing.more} more of {who}" if missing.more > 1 else f"one more of {who}"


def load_current_roster(signing: SigningSession) -> StewardDocument:
    """The roster in force of the steward's cluster."""
    return _get_current_roster(signing, signing.load_catalog())


def _get_current_roster(signing: SigningSession, catalog: DocumentCatalog) -> StewardDocument:
    cluster = signing.identity.cluster
    found = signing.get_base_document(catalog, ROSTER, cluster)
    if found is None:
        raise NotFoundError(
            f"the members' list of {cluster} is missing in the shared folder; restore charter/"
        )
    return found


def describe_reissue(
    document: StewardDocument, catalog: DocumentCatalog, before: DocumentCatalog
) -> list[str]:
    """Lines for whoever signs what was signed before; `before` as in `Signing.tell`."""
    head, *lines = describe_new_version(
        document.body, catalog.documents.values(), before.documents.values()
    )
    if is_signed_by_stolen_key(document, catalog):
        lines.append(f"{WARNING}it rests on a key that was withdrawn; a thief may have signed it")
    return [head, "(unchanged; signed again so that newcomers accept it)", *lines]


def get_roster_and_draft(
    signing: SigningSession, catalog: DocumentCatalog
) -> tuple[StewardDocument, Roster]:
    """The roster in force, and what the next one is made from.

    That is what this steward signed already where it waits for others, so that two admissions are
    one document to sign.
    """
    current = _get_current_roster(signing, catalog)
    draft = get_pending_draft(signing, catalog, current)
    assert isinstance(draft, Roster)
    return current, draft


def get_pending_draft(
    signing: SigningSession, catalog: DocumentCatalog, current: StewardDocument
) -> StewardBody:
    """What this steward made of the document in force already, where that waits; else itself."""
    drafts = [
        part
        for part in catalog.incomplete
        if (part.type, part.scope, part.number) == (current.type, current.scope, current.number + 1)
        and signing.identity.key in part.keys
    ]
    newest = max(drafts, key=lambda part: getattr(part.body, "at", 0), default=current)
    return newest.body
