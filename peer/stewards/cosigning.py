"""Documents that wait for more signatures: which there are, who has to sign, and signing them.

A document waits in the shared folder as parts, or travels as a file. When a root waits, what has to
be signed again under it waits with it, so that each steward signs once.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import replace
from typing import Any, NamedTuple

from peer.stewards.known import Known, order_of_signing
from peer.stewards.resigning import is_lost, is_stop, may_sign, to_sign_again, upcoming
from peer.stewards.signing import Signing, describe_again
from peer.stewards.words import describe_next, title
from protocol.errors import RuleError, UsageError, WaitingError
from protocol.governance.authority import (
    Lacking,
    StewardDocument,
    joined,
    lacking,
    open_part,
    says_more,
    split,
)
from protocol.governance.documents import CHARTER, ROSTER, Decision, Order, Root
from protocol.governance.in_force import CHANGES_TRUST
from protocol.governance.trust import Trust
from registry import steward_documents


class Waiting(NamedTuple):
    """A document that waits, as far as it is signed, what it lacks, and under which trust."""

    document: StewardDocument
    lacking: Lacking
    trust: Trust

    def lacks(self, key: str) -> bool:
        """Whether this key may sign it, and has not."""
        return key not in self.document.keys and may_sign(self.document, self.trust, key)


class Signed(NamedTuple):
    """What came of a signature; `waits_for`: what is still lacking, None where it holds now."""

    document: StewardDocument
    waits_for: str | None


def waiting(known: Known, now_ms: int) -> list[Waiting]:
    """Every document that waits, in the order of signing."""
    soon = upcoming(known, now_ms)
    found = {
        part.digest: Waiting(part, lacking(part, known.trust), known.trust)
        for part in known.parts
        if not _is_stale(part, known, now_ms)
    }
    begun = {part.digest: part for part in known.parts_under(soon)}
    for document in to_sign_again(known, soon, now_ms):
        part = begun.get(document.digest)
        if part is not None or not _is_suspect(document, known, soon):
            part = part or replace(document, keys=frozenset())
            found[document.digest] = Waiting(part, lacking(part, soon), soon)
    return sorted(found.values(), key=lambda one: order_of_signing(one.document))


def _is_suspect(document: StewardDocument, known: Known, soon: Trust) -> bool:
    """Whether it may be a thief's, so that it waits only if some steward has begun to sign it.

    He goes on signing while the root waits that disowns him. Yet a command that was killed must
    not leave a scope without any charter or roster that newcomers accept.
    """
    before = known.documents.get(soon.root.prev or "")
    former = before.body if before else None
    if is_stop(document) or not isinstance(former, Root) or former.disowned == soon.root.disowned:
        return False
    if not any(former.steward_of(key) and not soon.root.steward_of(key) for key in document.keys):
        return False
    place = (document.type, document.scope)
    is_begun = any((part.type, part.scope) == place for part in known.parts_under(soon))
    return is_begun or document.type not in (CHARTER, ROSTER)


def _is_stale(part: StewardDocument, known: Known, now_ms: int) -> bool:
    """Whether it would change nothing any more."""
    body = part.body
    if isinstance(body, Order):
        return body.order == "resume" and not known.ruling.halts.keys() & set(body.lifts)
    if isinstance(body, Decision):
        return body.until is not None and body.until < now_ms
    newest = known.newest(part.type, part.scope)
    if not part.number or newest is None or newest.digest == part.digest:
        return False
    if known.trust.root.disowned and (part.type, part.scope) in known.ruling.unsure:
        return False  # the newest may be the thief's
    return part.number <= newest.number


def cosign(
    signing: Signing,
    only: Collection[str] = (),
    agree: Callable[[StewardDocument], bool] = lambda document: True,
) -> list[Signed]:
    """Sign what waits and this steward may sign; `only`: those whose hash begins so, if any.

    Each is told before it is signed, and `agree` is asked of it. What is enough with it is put into
    the shared folder.
    """
    done: dict[str, Signed | None] = {}  # None: somebody did not agree
    first = signing.known()
    signing.keep(first)
    while True:
        known, now = signing.known(), signing.clock.wall_ms()
        one = next((w for w in waiting(known, now) if is_mine(signing, w, only, done)), None)
        if one is None:
            break
        document, waits_for = one.document, None
        _check_known(document)
        # Under a root that came meanwhile former versions may count no more; they are compared.
        if (former := known.documents.get(document.digest)) is not None:
            signing.tell_again(former, known, first)
        else:
            signing.tell(document.body, known, first)
        if not agree(document):
            done[document.digest] = None
            continue
        try:
            signing.put(
                signing.parts(document.body, one.trust, [signing.unlock()]), known, one.trust
            )
        except WaitingError as error:
            waits_for = str(error)
        done[document.digest] = Signed(document, waits_for)
    complete_now = complete(signing)
    return [
        one._replace(waits_for=None) if digest in complete_now else one
        for digest, one in done.items()
        if one is not None
    ]


def _opened(signing: Signing, known: Known, data: bytes) -> tuple[StewardDocument, Trust]:
    """A document that came as a file, and under whom it counts: the present root or the next."""
    try:
        return open_part(data, known.trust), known.trust
    except RuleError:
        trust = upcoming(known, signing.clock.wall_ms())
        return open_part(data, trust), trust


def cosign_file(signing: Signing, data: bytes) -> tuple[StewardDocument, Lacking]:
    """A document that came as a file, with this steward's signature; nothing is placed.

    Raises RuleError where it is none, HumanNeededError where this steward may not sign it.
    """
    signing.files.append(data)
    known = signing.known()
    part, trust = _opened(signing, known, data)
    _check_known(part)
    signing.tell(part.body, known)
    parts = signing.parts(part.body, trust, [signing.unlock()])
    others = [one for one in known.parts_under(trust) if one.digest == part.digest]
    whole = open_part(joined([part, *others, *parts]), trust)
    return whole, lacking(whole, trust)


def _check_known(document: StewardDocument) -> None:
    if says_more(document):
        raise UsageError("a newer version wrote what waits; upgrade soma-network to sign it")


def is_mine(
    signing: Signing, one: Waiting, only: Collection[str] = (), done: Collection[str] = ()
) -> bool:
    """Whether this steward may sign it, and has not; `only` as in `cosign`, without `done`."""
    document = one.document
    if document.digest in done:
        return False
    if only and not any(document.digest.startswith(prefix) for prefix in only):
        return False
    return one.lacks(signing.identity.key)


def complete(signing: Signing) -> list[str]:
    """Put together in the shared folder whatever has enough parts there; returns the digests."""
    digests: list[str] = []
    while True:
        known = signing.known()
        ready = [part for part in known.ready if part.digest not in digests]
        if any(part.type in CHANGES_TRUST for part in known.parts):
            # Joined now, what is signed again would keep the signature that is about to end.
            ready = [part for part in ready if not _holds_already(part, known)]
        if not ready:
            return digests
        for part in ready:
            signing.put([part], known, known.trust)
            digests.append(part.digest)
            if part.type in CHANGES_TRUST:
                break  # what is enough is another thing now


def _holds_already(part: StewardDocument, known: Known) -> bool:
    whole = known.documents.get(part.digest)
    return whole is not None and not is_lost(whole, known.trust)


def place_file(signing: Signing, data: bytes) -> tuple[StewardDocument, bool]:
    """Place a document that came as a file: whole if it is enough, else its parts.

    Raises RuleError where nobody would accept it.
    """
    known = signing.known()
    part, trust = _opened(signing, known, data)
    for one in split(part, trust):
        steward_documents.place_part(signing.share, one)
    return part, part.digest in complete(signing) or part.digest in known.documents


def waiting_rows(signing: Signing) -> list[dict[str, Any]]:
    """What waits, as `peer charter waiting --json` has it."""
    known = signing.known()
    signing.keep(known)
    rows = []
    for one in waiting(known, signing.clock.wall_ms()):
        document, former = one.document, known.documents.get(one.document.digest)
        lines = (
            describe_next(document.body, known.documents.values())
            if former is None
            else describe_again(former, known, known)
        )
        rows.append(
            {
                "document": title(document.body),
                "hash": document.digest,
                "signed": sorted(one.trust.name_of(key) for key in document.keys),
                "more": one.lacking.more,
                "missing": sorted(one.lacking.names),
                "lines": lines,
            }
        )
    return rows
