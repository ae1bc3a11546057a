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
from peer.core.share import open_share, quick_look
from peer.governance.moved import move_stewards, moved
from peer.governance.quotas import Quota
from peer.governance.verify import open_marker
from peer.stewards.known import Known, gather_documents
from peer.stewards.resigning import is_stolen, version_max
from peer.stewards.signed_documents import SignedDocuments, first_root
from peer.stewards.words import WARNING, describe_next, title
from peer.storage.paths import Identity
from protocol.errors import (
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
from protocol.governance import authority
from protocol.governance.authority import (
    StewardDocument,
    form_marker,
    joined,
    open_document,
    open_part,
)
from protocol.governance.documents import ORDER, ROSTER, Roster
from protocol.governance.in_force import votes_rest_on
from protocol.governance.trust import StewardBody, Trust, fault_under
from protocol.signing import Signer
from registry import layout, steward_documents
from registry.share import Share

T = TypeVar("T")
_rivals_max = 8


@dataclass(slots=True)
class Signing:
    """A steward at work: identity, documents kept, shared folder, and how to unlock the key.

    `home` is the PEER_HOME whose peers are admitted without a fingerprint. `show` is told in plain
    words what is about to be signed.
    """

    home: str
    identity: Identity
    archive: SignedDocuments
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
    may_be_away: bool = False
    is_away: bool = field(default=False, init=False)
    # Former places of the shared folder into which an order could not be put.
    unreached: set[str] = field(default_factory=set, init=False)
    # Where the shared folder is or went, though no marker there says that it is this network.
    _doubted: set[str] = field(default_factory=set, init=False, repr=False)
    # What was placed last, and what others placed under the same number at the same time.
    _placed: StewardDocument | None = field(default=None, init=False, repr=False)
    _rival: StewardDocument | None = field(default=None, init=False, repr=False)
    # What was kept last, so that it is not compared again for each of many documents.
    _kept: Known | None = field(default=None, init=False, repr=False)

    @property
    def has_signed(self) -> bool:
        """Whether this steward's key signed something here that is in force."""
        return self._placed is not None

    def known(self) -> Known:
        """Every document that verifies; WrongShareError where the shared folder is another network.

        Where a file came another way, or the shared folder `may_be_away`, what is kept here is
        enough.
        """
        found = self._known()
        return self._known() if self._follow(found) else found

    def _follow(self, known: Known) -> bool:
        """What is signed belongs where the others look, also before this home has followed."""
        newest = known.newest(ROSTER, self.identity.cluster)
        roster = newest.body if newest else None
        assert roster is None or isinstance(roster, Roster)
        try:
            found = moved(self.identity, roster, self.entropy)
        except ShareUnavailableError:
            if not self.may_be_away:
                raise
            assert roster is not None
            self._doubted.add(str(roster.share))
            return False
        if found is not None:
            before, (self.identity, self.share) = self.identity, found
            self.leave_word(known)
            move_stewards(self.home, before, self.identity.share)
        return found is not None

    def leave_word(self, known: Known) -> None:
        """Tell of a move in the new place, and in all former ones: some sleep through several."""
        for place in (self.identity.share, *self.identity.former):
            self._copy(known.binding(self.identity.cluster), place)

    def spread(self, orders: Sequence[StewardDocument]) -> None:
        """Put orders wherever else a peer may look: not all hear of a move, or can follow it."""
        for place in sorted(self._doubted):
            self._copy(orders, place)
        self.unreached.update(one for one in self.identity.former if not self._copy(orders, one))

    def _copy(self, documents: Iterable[StewardDocument], place: str) -> bool:
        """Whether they are there now; not where the first root is gone, as in a deleted folder."""
        with suppress(ShareError, UsageError):
            share = open_share(place, self.identity.name, self.entropy)
            root = first_root(self.archive, self.identity.network)
            if quick_look(partial(steward_documents.shows, share, root)):
                steward_documents.place_missing(share, documents)
                return True
        return False

    def _known(self) -> Known:
        share: Share | None = self.share
        try:
            identity = self.identity
            _, first = open_marker(self._marker(), identity.network, identity.cluster)
        except ShareError as error:
            is_wrong = isinstance(error, WrongShareError)
            if not self.may_be_away and (is_wrong or not self.files):
                raise
            if is_wrong:
                self._doubted.add(identity.share)
            share, first = None, first_root(self.archive, self.identity.network)
        kept = self.archive.everything()
        return gather_documents(kept, share, first, self.clock.wall_ms(), self.files)

    def _marker(self) -> bytes:
        """The marker, put back where somebody deleted it and the first root still stands there."""
        try:
            return steward_documents.fetch_marker(self.share)
        except WrongShareError:
            root = first_root(self.archive, self.identity.network)
            if not steward_documents.shows(self.share, root):
                raise
            data = form_marker(self.identity.cluster, root.data)
            self.share.place(layout.MARKER, data)
            return data

    def documents(self, type_: str) -> list[StewardDocument]:
        """The valid documents of a type, by scope, number and digest."""
        return sorted(self.known().documents.of(type_), key=lambda d: (d.scope, d.number, d.digest))

    def put_back(self) -> None:
        """Place again what this home keeps and the shared folder does not show.

        A drive that lied, or lost power, may have dropped it before any peer saw it; so whoever
        commands again what is done already by what is kept here, has a reason.
        """
        documents, mine = self.known().documents, self._shelved()
        for digest in documents:
            if documents.entry(digest).file.key in mine:
                document = documents[digest]
                if not steward_documents.shows(self.share, document):
                    steward_documents.place_document(self.share, document)

    def settled(self, work: Callable[[], tuple[T, bool]]) -> tuple[T, bool]:
        """Do `work`, again where another machine signed something else under the same number.

        Of two such documents the lower hash holds, so the next one says what both say. `work` tells
        whether it signed anything, and signs nothing where all is in force that it wants.
        """
        changed = False
        for _ in range(_rivals_max):
            found, signed = work()
            changed |= signed
            if not (signed and self._has_rival()):
                return found, changed
        raise HomeError("others sign at the same time, again and again; try it once more")

    def _has_rival(self) -> bool:
        """Whether somebody signed another document in the place of the one placed last."""
        mine = self._placed
        if mine is None or not mine.number:
            return False
        path = layout.document_path(mine.type, mine.number, mine.digest)
        start = path.removesuffix(f"{mine.digest[:8]}.json")
        try:
            names = steward_documents.documents(self.share)
            if not any(name.startswith(start) and name != path for name in names):
                return False
        except ShareError:  # it is signed all the same, and peers tell of rivals, too
            return False
        place, known = (mine.type, mine.scope, mine.number), self.known()
        self._rival = next(
            (
                one
                for one in known.documents.of(mine.type)
                if (one.type, one.scope, one.number) == place
                and one.digest != mine.digest
                # What a stolen key signed may lie there still, and counts no more.
                and fault_under(one.body, one.scope, one.keys, known.trust) is None
            ),
            None,
        )
        return self._rival is not None

    def newest(self, known: Known, type_: str, scope: str) -> StewardDocument | None:
        """What the next version is made over: what is in force, or its rival (see `settled`)."""
        found, rival = known.newest(type_, scope), self._rival
        if found is None or rival is None:
            return found
        place = (found.type, found.scope, found.number)
        return rival if (rival.type, rival.scope, rival.number) == place else found

    def after(self, base: StewardDocument | None) -> tuple[int, str | None]:
        """`version` and `prev` of what follows `base`; UsageError where nothing can follow it."""
        if base is not None and base.number < version_max:
            return base.number + 1, base.digest
        if base is None or (base.type, base.scope) in self.known().ruling.unsure:
            return 1, None  # AUTH-17: numbers that a withdrawn key used up count no more
        raise UsageError(
            f"whoever signed {title(base.body)} has used up all numbers; `peer audit` shows who:"
            " revoke that key, or disown the document"
        )

    def sign(self, body: StewardBody) -> StewardDocument:
        """Sign a document and place it; WaitingError where others have to sign it, too.

        HumanNeededError where this steward has no right to sign it.
        """
        return self.sign_all([body])[0]

    def sign_all(
        self, bodies: Sequence[StewardBody], also: Signer | None = None
    ) -> list[StewardDocument]:
        """Several at once, in this order, and all of them also where the first has to wait.

        `also` signs each beside this steward's key: the one that follows it.
        """
        known = self.known()
        placed, waiting = list[StewardDocument](), list[WaitingError]()
        for body in bodies:
            self.tell(body, known)
            try:
                signers = [self.unlock(), *([also] if also else [])]
                parts = self.parts(body, known.trust, signers)
                placed.append(self.put(parts, known, known.trust))
            except WaitingError as error:
                waiting.append(error)
        if waiting:
            raise waiting[0]
        return placed

    def tell(self, body: StewardBody, known: Known, before: Known | None = None) -> None:
        """Say in plain words what is about to be signed, and what is new in it.

        `before`: what was known when the command began, where others signed something since.
        """
        if self.show is not None:
            also = () if before is None else before.documents.values()
            self.show(describe_next(body, known.documents.values(), also))

    def tell_again(
        self, document: StewardDocument, known: Known, before: Known, disowned: str | None = None
    ) -> None:
        """The same of what was signed before; `disowned`: the hash of what gives way to it."""
        if self.show is None:
            return
        said = describe_again(document, known, before)
        if disowned:
            said.append(f"{WARNING}it takes the place of {disowned[:8]}, which is disowned")
        self.show(said)

    def parts(
        self, body: StewardBody, trust: Trust, signers: Sequence[Signer]
    ) -> list[StewardDocument]:
        """A document with one signature each; HumanNeededError where one may not sign it."""
        network = self.identity.network
        try:
            return [
                open_part(authority.sign_document(body, network, signer), trust)
                for signer in signers
            ]
        except RuleError as error:
            raise HumanNeededError(
                f"{self.identity.name} may not sign that ({error.reason}); `peer network show`"
                " lists who may"
            ) from error

    def put(self, ours: Sequence[StewardDocument], known: Known, trust: Trust) -> StewardDocument:
        """Place a document that these parts, and those that wait there, make whole.

        Under another trust than the present one, and where others have to sign, too, these parts
        are put there, and WaitingError is raised.
        """
        digest = ours[0].digest
        others = [part for part in known.parts_under(trust) if part.digest == digest]
        whole = open_part(joined([*others, *ours]), trust)
        lacking = authority.lacking(whole, trust)
        if lacking.more or trust != known.trust:
            for part in ours:
                steward_documents.place_part(self.share, part)
                self._withdraw(part, known)
            raise WaitingError(
                f"signed by {self.identity.name}; it waits for {_more(lacking)}:"
                " `peer charter sign`"
            )
        try:
            document = open_document(whole.data, known.trust)
        except RuleError as error:
            raise HumanNeededError(f"nobody would accept that: {error.reason}") from error
        # Placed first: what never came to the shared folder was not signed as far as anybody knows.
        self.is_away = bool(self._doubted)
        try:
            if self.identity.share not in self._doubted:
                steward_documents.place_document(self.share, document)
        except ShareError:
            if not self.may_be_away:
                raise
            self.is_away = True
        try:
            self._keep_signed(document, known)
        finally:  # last, for a former folder may hang
            if document.type == ORDER:
                self.spread([document])
        return document

    def _keep_signed(self, document: StewardDocument, known: Known) -> None:
        if self.is_away:
            self.archive.keep(document)  # from here the peers of this machine know it
            return
        self._placed = document
        steward_documents.clear_leftovers(self.share, self.identity.name)
        steward_documents.clear_parts(self.share, document)
        try:
            if self._kept is not known:
                self.keep(known)
                self._kept = known
            self.archive.keep(document)
        except HomeError as error:
            # It holds all the same: whoever believed that it failed would sign another one.
            raise HomeError(
                f"what was signed stands in the shared folder, and holds; yet {error}"
            ) from error

    def keep(self, known: Known) -> None:
        """Remember what is in force: whoever changes keys has to sign it again.

        Of each delegated steward no more than the quota, or one of them could fill the disk.
        """
        mine, documents = self._shelved(), known.documents
        votes = votes_rest_on(documents.held(), known.ruling)
        holds = {*known.ruling.newest.values(), *known.ruling.roots, *votes}
        quota = Quota(known.trust)
        others = list[str]()
        for one in documents.held():
            file = documents.entry(one.digest).file
            if file.key in mine:
                quota.count(one.keys, file.size)
            elif one.digest in holds or not (one.number or one.digest in known.hearsay):
                others.append(one.digest)
        for digest in sorted(others, key=lambda one: one not in holds):
            held, file, _ = documents.entry(digest)
            if quota.takes(held.keys, file.size):
                self.archive.keep(documents[digest])

    def _shelved(self) -> set[bytes]:
        """The SHA-256 of every document kept here."""
        return {sha256(data).digest() for data in self.archive.everything()}

    def still_waits(self, body: StewardBody) -> WaitingError:
        """What to raise where somebody asks again for what is signed already, but not by others."""
        known = self.known()
        more = [authority.lacking(part, known.trust) for part in known.parts if part.body == body]
        who = _more(more[0]) if more else "others"
        return WaitingError(
            f"{self.identity.name} signed that already; it waits for {who}: `peer charter sign`"
        )

    def _withdraw(self, newer: StewardDocument, known: Known) -> None:
        """What this steward signed before for the same place, and nobody completed, is given up."""
        for part in known.parts:
            same = (part.type, part.scope, part.number) == (newer.type, newer.scope, newer.number)
            if same and part.number and part.digest != newer.digest and part.keys == newer.keys:
                steward_documents.clear_parts(self.share, part)


def _more(lacking: authority.Lacking) -> str:
    if not lacking.more:
        return "the next root"
    who = ", ".join(sorted(lacking.names)) or "others"
    return f"{lacking.more} more of {who}" if lacking.more > 1 else f"one more of {who}"


def newest_roster(signing: Signing) -> StewardDocument:
    """The roster in force of the steward's cluster."""
    return _newest_roster(signing, signing.known())


def _newest_roster(signing: Signing, known: Known) -> StewardDocument:
    cluster = signing.identity.cluster
    found = signing.newest(known, ROSTER, cluster)
    if found is None:
        raise NotFoundError(
            f"the members' list of {cluster} is missing in the shared folder; restore charter/"
        )
    return found


def describe_again(document: StewardDocument, known: Known, before: Known) -> list[str]:
    """Lines for whoever signs what was signed before; `before` as in `Signing.tell`."""
    head, *lines = describe_next(document.body, known.documents.values(), before.documents.values())
    if is_stolen(document, known):
        lines.append(f"{WARNING}it rests on a key that was withdrawn; a thief may have signed it")
    return [head, "(unchanged; signed again so that newcomers accept it)", *lines]


def roster_base(signing: Signing, known: Known) -> tuple[StewardDocument, Roster]:
    """The roster in force, and what the next one is made from.

    That is what this steward signed already where it waits for others, so that two admissions are
    one document to sign.
    """
    current = _newest_roster(signing, known)
    draft = draft_after(signing, known, current)
    assert isinstance(draft, Roster)
    return current, draft


def draft_after(signing: Signing, known: Known, current: StewardDocument) -> StewardBody:
    """What this steward made of the document in force already, where that waits; else itself."""
    drafts = [
        part
        for part in known.parts
        if (part.type, part.scope, part.number) == (current.type, current.scope, current.number + 1)
        and signing.identity.key in part.keys
    ]
    newest = max(drafts, key=lambda part: getattr(part.body, "at", 0), default=current)
    return newest.body
