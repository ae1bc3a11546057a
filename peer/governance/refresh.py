"""Reading what stewards signed: the marker, their documents, and heads in heartbeats.

Rules: what verifies is remembered for good; what does not changes nothing and goes to quarantine;
what is in force and missing in the shared folder is put back. What a steward of this machine signed
is read from that steward's directory, too: whoever deletes it in the shared folder stops nothing.
So is what peers of this machine in other clusters of the network hold in force for this one: that
is how a halt gets from one shared folder to the next. `verify` opens it, and is imported only where
there is something new: a tick that finds nothing new pays for no validation.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import closing, suppress
from functools import partial
from os.path import join
from typing import TYPE_CHECKING

from peer.core.context import Context
from peer.governance import authorization, quotas, scan, withheld
from peer.governance.authorization import (
    find_orphaned_documents,
    get_authorization,
    list_effective_documents,
    list_supporting_documents,
)
from peer.storage import open_home
from peer.storage.documents import StoredDocument
from peer.storage.paths import (
    DATABASE_FILE,
    find_local_steward_documents,
    find_sibling_identities,
    read_private,
)
from peer.storage.quarantine import TRUST_DEPENDENT_RULES, to_rule_violation
from soma_protocol import DAY_MS, limits
from soma_protocol.errors import (
    HomeError,
    MissingError,
    OversizedError,
    RuleError,
    ShareDeniedError,
    ShareError,
    SpecialFileError,
    WrongShareError,
)
from soma_protocol.governance.documents import Order, Revocation, scope_contains
from soma_protocol.governance.effective import TRUST_DOCUMENT_TYPES
from soma_protocol.governance.trust import Trust
from soma_protocol.records import replace
from soma_registry import layout, steward_documents

if TYPE_CHECKING:
    from soma_protocol.governance.documents import DocumentHead
    from soma_protocol.governance.verify import StewardDocument


ROOT_EXPIRY_WARNING_MS = 30 * DAY_MS
MAX_REISSUE_CHECKS = 4


def refresh_documents(peer: Context, *, fail_fast: bool = False) -> list[str]:
    """Read marker and documents, unless that was done less than a second ago; returns problems.

    `hasty`: a shared folder that does not answer within seconds counts as away
    (ShareUnavailableError).
    """
    if peer.should_skip_poll("stewards"):
        return []
    try:
        problems = read_local_documents(peer)
        verify_marker(peer, fail_fast=fail_fast)
        return problems + read_shared_documents(peer)
    except BaseException:  # also a death: whoever goes on must look again
        peer.last_polled_ms.pop("stewards")
        raise


def read_local_documents(peer: Context) -> list[str]:
    """Learn what this machine knows of stewards beside the shared folder; returns problems."""
    signed = find_local_steward_documents(peer.folder, peer.identity.network)
    here: dict[str, Callable[[], bytes]] = {
        path: partial(read_private, file) for path, file in signed.items()
    }
    for folder in find_sibling_identities(peer.folder):
        here |= _find_documents_in_other_home(peer, folder)
    problems: list[str] = []
    learned = peer.identity.network in peer.home.documents.get_digests()
    while learned and (new := here.keys() - authorization.get_known_paths(peer.home)):
        trust = get_authorization(peer).trust
        learned = False
        told = []
        for path in sorted(new, key=_trust_order_key):  # what one says may make another one valid
            try:
                _, said, document = _ingest_bytes(peer, trust, path, here[path]())
            except HomeError as error:  # a steward's trouble stops no peer
                said = [str(error)]
                document = None
            told += said
            if document is not None:
                learned = True
                if _may_change_trust(trust, document):
                    trust = get_authorization(peer).trust
        problems += told
    return problems


def _find_documents_in_other_home(peer: Context, folder: str) -> dict[str, Callable[[], bytes]]:
    """What is in force for me in the home of a peer of another cluster, and news: path → bytes."""
    found: dict[str, Callable[[], bytes]] = {}
    known = peer.home.documents.get_digests()
    with suppress(HomeError), closing(open_home(join(folder, DATABASE_FILE))) as home:
        new = {
            one.digest
            for one in home.documents.list_metadata()
            if one.digest not in known and scope_contains(one.scope, peer.address)
        }
        there = replace(peer, home=home)
        new -= find_orphaned_documents(there) if new else set()
        for one in (
            (*list_effective_documents(there), *list_supporting_documents(there)) if new else ()
        ):
            if one.digest in new:
                path = layout.document_path(one.type, one.number, one.digest)
                found[path] = partial(bytes, one.data)
    return found


def _trust_order_key(path: str) -> tuple[bool, bool, str]:
    """Roots first, then delegations: they say who may sign the others."""
    return ".root." not in path, ".delegation." not in path, path


def verify_marker(peer: Context, *, fail_fast: bool = False) -> None:
    """The shared folder is the network that this home pinned, or WrongShareError."""
    look = partial(steward_documents.fetch_marker, peer.share)
    try:
        data = peer.call_with_timeout(look) if fail_fast else look()
    except WrongShareError:
        data = _restore_marker(peer)
    known = peer.identity.network in peer.home.documents.get_digests()
    if known and data == peer.home.state.get_bytes("marker"):
        return
    from peer.governance.verify_documents import open_marker

    _, document = open_marker(data, peer.identity.network, peer.identity.cluster)
    with peer.home.transaction():
        peer.home.documents.save(document, peer.clock.wall_ms())
        peer.home.state.put("marker", data)


def _restore_marker(peer: Context) -> bytes:
    """Put back a marker that somebody deleted; WrongShareError where this is another folder.

    It is the network where the first root stands there, or my last heartbeat, as I know them.
    """
    marker = peer.home.state.get_bytes("marker")
    root = peer.home.documents.get(peer.identity.network)
    known = {layout.heartbeat_path(peer.name): peer.home.state.get_bytes("beat")}
    if root is not None:
        known[layout.document_path(root.type, root.number, root.digest)] = root.data
    for path, data in known.items():
        with suppress(MissingError, SpecialFileError, OversizedError):
            if marker and data and peer.share.read(path, len(data)) == data:
                peer.share.write(layout.MARKER, marker)
                return marker
    return steward_documents.fetch_marker(peer.share)


def read_shared_documents(peer: Context, heads: Iterable[DocumentHead] = ()) -> list[str]:
    """Learn every new document in the shared folder and mend the known ones; returns problems.

    In a flood of files that are named like documents and are none: first those that these heads
    name, and of the others so many at each look, in turn (`unknown_files`).
    """
    known = authorization.get_known_paths(peer.home)
    flood = scan.DocumentScan(peer, heads)
    paths = steward_documents.list_document_paths(
        peer.share, flood.get_listing_limit(known), flood.make_sort_key(known)
    )
    problems: list[str] = []
    for _ in range(limits.delegation_depth_max):
        told = []
        trust = get_authorization(peer).trust
        learned = False
        now = trust
        known = authorization.get_known_paths(peer.home)
        for path in flood.order_paths([path for path in paths if path not in known]):
            size, said, document = _ingest_file(peer, now, path)
            told += said
            learned |= document is not None
            if document is not None and _may_change_trust(now, document):
                now = get_authorization(
                    peer
                ).trust  # worked out from everything, so only where it must be
            if flood.record_read(path, size):
                break
        _check_for_reissues(peer, set(paths))
        if get_authorization(peer).trust == trust and not (
            learned and quotas.get_over_quota_paths(peer)
        ):
            break  # else what was refused may say something now
    withheld.prune_withheld(peer)
    problems += [*told, *flood.finish()]
    holds = get_authorization(peer)
    if holds.member is not None and not holds.withheld_orders:
        _restore_missing_documents(peer, set(paths))
    _report_conflicting_versions(peer)
    _report_root_expiry(peer, holds.trust)
    return problems


def _store_document(peer: Context, document: StewardDocument) -> None:
    """Keep it; and where it says who may sign, look again at what was refused for that (AUTH-20).

    Both or neither: who dies in between would never look again.
    """
    now = peer.clock.wall_ms()
    if isinstance(document.body, Order) and document.body.ms is not None:
        peer.home.state.put(f"paused:{document.digest}", peer.age_ms)
    for digest in peer.home.documents.save(document, now):
        peer.home.notices.resolve(f"hidden:{digest}", now)
    if document.type in TRUST_DOCUMENT_TYPES:
        peer.home.quarantine.clear_by_rules(steward_documents.FOLDERS, TRUST_DEPENDENT_RULES)
        peer.home.notices.resolve("left-out", now)


def _may_change_trust(trust: Trust, document: StewardDocument) -> bool:
    """Whether others may be worth something else once this one is known."""
    body = document.body
    if isinstance(body, Revocation):
        named = any(body.key in grant.keys for grant in trust.grants)
        return named and not trust.is_revoked(body.key, body.scope)
    return document.type in TRUST_DOCUMENT_TYPES


IngestResult = tuple[int | None, list[str], "StewardDocument | None"]


def _ingest_file(peer: Context, trust: Trust, path: str) -> IngestResult:
    """Read a file of the shared folder that I do not know.

    Returns how many bytes of junk it has, None if it is none; problems; the document.
    """
    try:
        data = steward_documents.fetch_document(peer.share, path)
    except ShareError as error:
        rule = to_rule_violation(error)
        if rule is not None:
            with peer.home.transaction(durable=False):
                peer.home.quarantine.add(path, b"", rule, peer.clock.wall_ms())
        size = limits.steward_bytes_max if isinstance(error, OversizedError) else 0
        return size, [f"{path}: {rule or error}"], None
    return _ingest_bytes(peer, trust, path, data)


def _ingest_bytes(peer: Context, trust: Trust, path: str, data: bytes) -> IngestResult:
    """The same for bytes that were read: remember them, or put them into quarantine."""
    from peer.governance.verify_documents import open_document_at

    if peer.home.quarantine.contains(path, data):
        return len(data), [], None
    document = None
    now = peer.clock.wall_ms()
    try:
        document = open_document_at(data, path, trust)
        quotas.check_quota(peer, document, trust)
    except RuleError as error:
        with peer.home.transaction(durable=False):
            tick = peer.home.state.get_int("tick")
            done = peer.home.quarantine.add_unless_incomplete(path, data, error, tick, now, None)
            if document is not None:
                quotas.report_quota_exceeded(peer)
                withheld.clear_withheld(peer, [document.digest])
        _report_conflicting_root(peer, data, error)
        return len(data), [f"{path}: {error}"] if done else [], None
    with peer.home.transaction():
        _store_document(peer, document)
    return None, [], document


def _check_for_reissues(peer: Context, present: set[str]) -> None:
    """What is by nobody who may sign it now may be signed anew, by those who may.

    Where something else is in force all the same, some in each tick, in turn: a thief whose key was
    withdrawn may have left many that nobody signs ever again.
    """
    first, others = authorization.find_reissue_candidates(peer.home, peer.identity.network)
    turn = peer.home.state.get_int("tick") * MAX_REISSUE_CHECKS % max(len(others), 1)
    chosen = [*others[turn:], *others[:turn]][:MAX_REISSUE_CHECKS]
    for stored in (*first, *chosen):
        path = layout.document_path(stored.type, stored.number, stored.digest)
        if path in present:
            whole = peer.home.documents.get(stored.digest)
            assert whole is not None
            _reconcile_shared_copy(peer, path, whole)


def _report_conflicting_root(peer: Context, data: bytes, error: RuleError) -> None:
    """Two roots that follow one: what I follow stays, and its stewards have to know."""
    if error.rule != "ROOT-7":
        return
    from peer.governance.verify_documents import find_conflicting_root

    chain = authorization.load_effective_documents(peer.home, peer.identity.network).roots
    found = find_conflicting_root(
        data, [(digest, peer.home.documents.get(digest)) for digest in chain]
    )
    if found is None:
        return
    with peer.home.transaction(durable=False):
        peer.home.notices.open(
            f"rival-root:{found.digest}",
            "human",
            f"another root {found.number} ({found.digest[:8]}…) was signed by stewards of root"
            f" {found.number - 1}; the one that I saw first holds",
            "ask the stewards which one is theirs; if it is the other one, keys of theirs were"
            " stolen or they signed at once, and peers that follow different roots must join again",
            peer.clock.wall_ms(),
        )


def _restore_missing_documents(peer: Context, present: set[str]) -> None:
    """Documents in force that vanished or rotted are placed again, where I can."""
    left = find_orphaned_documents(peer)
    for stored in list_effective_documents(peer):
        path = layout.document_path(stored.type, stored.number, stored.digest)
        try:
            if path in present and _reconcile_shared_copy(peer, path, stored):
                continue
            if stored.digest not in left:
                _overwrite_file(peer, path, stored.data)
        except (ShareDeniedError, MissingError, SpecialFileError, OversizedError):
            continue  # somebody else can, or a person must
    for stored in list_supporting_documents(peer):
        path = layout.document_path(stored.type, stored.number, stored.digest)
        if path not in present and stored.digest not in left:
            with suppress(ShareDeniedError, MissingError, SpecialFileError):
                peer.share.write(path, stored.data)


def _overwrite_file(peer: Context, path: str, data: bytes) -> None:
    try:
        peer.share.write(path, data)
    except SpecialFileError:
        peer.share.remove(path)  # no document is a folder
        peer.share.write(path, data)


def _reconcile_shared_copy(peer: Context, path: str, stored: StoredDocument) -> bool:
    """Whether the document stands there, with my signatures or with others that hold as well."""
    try:
        data = steward_documents.fetch_document(peer.share, path)
    except (MissingError, SpecialFileError, OversizedError):
        return False
    return data == stored.data or _adopt_shared_copy(peer, path, stored, data)


def _adopt_shared_copy(peer: Context, path: str, stored: StoredDocument, data: bytes) -> bool:
    """Other bytes in the place of a document that I hold: whether they are better than mine.

    Of two forms that verify, all keep the one with more signatures, then the lower bytes.
    """
    from peer.governance.verify_documents import (
        has_same_signed_content,
        is_document_valid,
        open_document_at,
    )

    trust = get_authorization(peer).trust
    mine = is_document_valid(stored.data, path, trust)
    try:
        found = open_document_at(data, path, trust)
    except RuleError:
        return not mine and has_same_signed_content(
            data, stored.data
        )  # neither helps anybody: no quarrel
    if found.digest != stored.digest:
        return False
    if mine and (-len(stored.keys.split()), stored.data) < (-len(found.keys), data):
        return False
    with peer.home.transaction():
        peer.home.documents.save(found, peer.clock.wall_ms())
        if found.type in TRUST_DOCUMENT_TYPES:  # others signed it than I knew
            peer.home.quarantine.clear_by_rules(steward_documents.FOLDERS, TRUST_DEPENDENT_RULES)
    return True


def _report_conflicting_versions(peer: Context) -> None:
    for type_, scope, number, digest in peer.home.documents.list_conflicts():
        word = type_.split("/")[1]
        newest = authorization.get_effective_document(
            peer.home, peer.identity.network, type_, scope
        )
        if newest is None or newest.number != number or newest.digest == digest:
            continue
        with peer.home.transaction(durable=False):
            peer.home.notices.open(
                f"rivals:{type_}:{scope}:{number}",
                "human",
                f"two {word} documents of {scope} carry number {number}; the lower hash holds,"
                f" and {layout.document_path(type_, number, digest)} does not",
                "ask the stewards who signed that one, and sign its changes again",
                peer.clock.wall_ms(),
            )


def _report_root_expiry(peer: Context, trust: Trust) -> None:
    """A root with an end is told of 30 days before; nothing new counts two days after it."""
    key = f"root-ends:{trust.digest}"
    now = peer.clock.wall_ms()
    left = None if trust.root.until is None else trust.root.until - now
    if left is None or left > ROOT_EXPIRY_WARNING_MS:
        return
    days = max(left, 0) // DAY_MS
    text = f"root {trust.root.version} ends in {days} days" if left > 0 else "the root has ended"
    with peer.home.transaction(durable=False):
        peer.home.notices.open_or_update(
            key,
            "human",
            f"{text}; then only halts and the next root are accepted",
            "its stewards run `peer steward rotate --until 365d`",
            now,
        )
