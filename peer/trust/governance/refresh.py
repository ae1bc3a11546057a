"""Read new steward documents from the shared folder and restore missing ones.

A document that verifies is stored until a reset voids it. One that does not is quarantined and
changes nothing. An effective document that is missing from the shared folder is written back.

Two local sources are read as well. Documents that a steward signed on this machine are read from
that steward's directory, so deleting them from the shared folder does not suppress them. Documents
that apply to this peer, and orders for the clusters beyond it, are read from local peers of the
network's other clusters. This is how a halt passes from one shared folder to the next.

`verify_documents` is imported only when there is something new, so an idle tick does not pay for
loading the validator.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, suppress
from functools import partial
from os.path import join
from typing import TYPE_CHECKING

from peer.home.effective_documents import get_effective_document, load_effective_documents
from peer.home.local_peer import LocalPeer
from peer.home.storage import open_home, state_keys
from peer.home.storage.governance.documents import StoredDocument
from peer.home.storage.mail.quarantine import TRUST_DEPENDENT_RULES, to_rule_violation
from peer.home.storage.paths import (
    DATABASE_FILE,
    find_local_steward_documents,
    find_sibling_identities,
    get_folder_cluster,
    read_private,
)
from peer.trust.governance import (
    admissions,
    authorization,
    document_texts,
    quotas,
    scan,
    terms,
    withheld,
)
from peer.trust.governance.authorization import (
    find_orphaned_documents,
    get_authorization,
    list_effective_documents,
    list_supporting_documents,
)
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
from soma_protocol.governance.documents import (
    DELEGATION,
    ORDER,
    REVOCATION,
    ROOT,
    Order,
    Revocation,
    is_below,
    scope_contains,
)
from soma_protocol.governance.effective import TRUST_DOCUMENT_TYPES
from soma_protocol.governance.trust import Trust
from soma_protocol.records import replace
from soma_registry import layout, steward_documents
from soma_registry.batch import get_batching
from soma_registry.drive.access import iter_prefetched, prefetch, share_reads

if TYPE_CHECKING:
    from soma_protocol.governance.documents import DocumentHead
    from soma_protocol.governance.verify import StewardDocument


ROOT_EXPIRY_WARNING_MS = 30 * DAY_MS
MAX_REISSUE_CHECKS = 4
_MAX_SCAN_ROUNDS = 8  # A document that changes trust can make rejected ones valid.


def refresh_documents(peer: LocalPeer, *, fail_fast: bool = False) -> list[str]:
    """Verify the folder's `NETWORK.json` and load new steward documents, at most once a second.

    Args:
        peer: The local peer.
        fail_fast: Treat a shared folder that does not respond within seconds as unavailable.

    Returns:
        Descriptions of the problems found, such as invalid documents.

    Raises:
        WrongShareError: The shared folder belongs to another network.
        ShareUnavailableError: The shared folder cannot be reached.
    """
    if peer.should_skip_poll("stewards"):
        return []
    try:
        problems = read_local_documents(peer)
        with share_reads(peer.raw_share):
            prefetch(peer.raw_share, iter_document_keys(peer))
            verify_marker(peer, fail_fast=fail_fast)
            return problems + read_shared_documents(peer)
    except BaseException:
        # After any failure, even a simulated crash, the next call must poll again.
        peer.last_polled_ms.pop("stewards")
        raise


def iter_document_keys(peer: LocalPeer) -> Iterator[str]:
    """Yield, for `prefetch`, the keys that `refresh_documents` reads if no document is new."""
    yield from steward_documents.PREFETCH_KEYS
    if peer.identity.network in peer.home.documents.get_digests():
        for stored in list_effective_documents(peer):
            yield layout.document_path(stored.type, stored.number, stored.hash)
        yield from admissions.select_audited_paths(peer)


def read_local_documents(peer: LocalPeer) -> list[str]:
    """Load new steward documents from the stewards and other peers on this machine.

    Returns:
        Descriptions of the problems found.
    """
    archived = find_local_steward_documents(peer.folder, peer.identity.network)
    loaders: dict[str, Callable[[], bytes]] = {
        path: partial(read_private, file) for path, file in archived.items()
    }
    for folder in find_sibling_identities(peer.folder):
        loaders |= _find_documents_in_other_home(peer, folder)
    problems: list[str] = []
    made_progress = peer.identity.network in peer.home.documents.get_digests()
    while made_progress and (
        new_paths := loaders.keys() - authorization.get_known_paths(peer.home)
    ):
        trust = get_authorization(peer).trust
        made_progress = False
        round_problems = []
        # The order matters, because one document can make a later one valid.
        for path in sorted(new_paths, key=_trust_order_key):
            try:
                _, file_problems, document = _ingest_bytes(peer, trust, path, loaders[path]())
            except HomeError as error:  # A steward's unreadable directory must not stop the peer.
                file_problems = [str(error)]
                document = None
            round_problems += file_problems
            if document is not None:
                made_progress = True
                if _may_change_trust(trust, document):
                    trust = get_authorization(peer).trust
        problems += round_problems
    _decrypt_with_local_keys(peer)
    return problems


def _decrypt_with_local_keys(peer: LocalPeer) -> None:
    """Decrypt the texts of new documents without accessing the shared folder."""

    def may_cross(stored: StoredDocument, folder: str) -> bool:
        return scope_contains(stored.scope, peer.address) or _is_in_transit(peer, stored, folder)

    document_texts.decrypt_with_own_keys(peer)
    document_texts.decrypt_with_sibling_keys(peer, may_cross)


def _find_documents_in_other_home(peer: LocalPeer, folder: str) -> dict[str, Callable[[], bytes]]:
    """Return loaders, by path, for new documents that apply to this peer in a sibling's home."""
    loaders: dict[str, Callable[[], bytes]] = {}
    known_digests = peer.home.documents.get_digests()
    with suppress(HomeError), closing(open_home(join(folder, DATABASE_FILE))) as home:
        new_digests = {
            stored.hash
            for stored in home.documents.list_metadata()
            if stored.hash not in known_digests
            and (scope_contains(stored.scope, peer.address) or _is_in_transit(peer, stored, folder))
        }
        sibling = replace(peer, home=home)
        new_digests -= find_orphaned_documents(sibling) if new_digests else set()
        for stored in (
            (*list_effective_documents(sibling), *list_supporting_documents(sibling))
            if new_digests
            else ()
        ):
            if stored.hash in new_digests:
                path = layout.document_path(stored.type, stored.number, stored.hash)
                loaders[path] = partial(bytes, stored.data)
    return loaders


def _is_in_transit(peer: LocalPeer, stored: StoredDocument, source_folder: str) -> bool:
    """Return whether a sibling's document is needed to halt or resume a cluster beyond this one.

    Delegations and revocations travel with orders, because they decide who may sign (REGION-5).
    A cluster does not know the clusters inside other regions, so their names show the way.
    """
    if stored.type not in (ORDER, DELEGATION, REVOCATION) or "@" in stored.scope:
        return False
    if peer.identity.network not in peer.home.documents.get_digests():
        return False
    state = peer.home.state
    roster = get_authorization(peer).roster
    routes = [[link.cluster, link.cluster] for link in (roster and roster.linked) or ()]
    for bridge in state.list_suffixes(state_keys.BRIDGE_ROUTES):
        routes += [
            route.split(">") for route in str(state.get(state_keys.BRIDGE_ROUTES[bridge])).split()
        ]
    source = get_folder_cluster(source_folder)
    local = peer.identity.cluster
    scope = stored.scope
    return any(
        scope_contains(scope, cluster)
        or (
            not scope_contains(local, scope)
            if is_below(local, cluster)
            else is_below(scope, cluster)
        )
        for link, cluster in routes
        if link != source
    )


def _trust_order_key(path: str) -> tuple[bool, bool, str]:
    """Sort roots first and delegations next, because they authorize the other documents."""
    return ".root." not in path, ".delegation." not in path, path


def verify_marker(peer: LocalPeer, *, fail_fast: bool = False) -> None:
    """Check that the shared folder's `NETWORK.json` (marker) names the network this home joined.

    A deleted marker is restored if the folder can be recognized without it.

    Args:
        peer: The local peer.
        fail_fast: Treat a shared folder that does not respond within seconds as unavailable.

    Raises:
        WrongShareError: The folder holds another network, or none.
    """
    fetch = partial(steward_documents.fetch_marker, peer.share)
    try:
        data = peer.call_with_timeout(fetch) if fail_fast else fetch()
    except WrongShareError:
        data = _restore_marker(peer)
    has_root = peer.identity.network in peer.home.documents.get_digests()
    if has_root and data == peer.home.state.get(state_keys.NETWORK_MARKER):
        return
    from peer.trust.governance.verify_documents import verify_network_marker

    _, document = verify_network_marker(data, peer.identity.network, peer.identity.cluster)
    with peer.home.transaction():
        peer.home.documents.save(document, peer.clock.wall_ms())
        peer.home.state.put(state_keys.NETWORK_MARKER, data)


def _restore_marker(peer: LocalPeer) -> bytes:
    """Restore a deleted marker if the folder still has the first root or the last local heartbeat.

    Raises:
        WrongShareError: The folder has neither, so it is not the pinned network.
    """
    marker = peer.home.state.get(state_keys.NETWORK_MARKER)
    root = peer.home.documents.get(peer.identity.network)
    expected_files = {layout.heartbeat_path(peer.name): peer.home.state.get(state_keys.HEARTBEAT)}
    if root is not None:
        expected_files[layout.document_path(root.type, root.number, root.hash)] = root.data
    for path, data in expected_files.items():
        with suppress(MissingError, SpecialFileError, OversizedError):
            if marker and data and peer.share.read(path, len(data)) == data:
                peer.share.write(layout.MARKER, marker)
                return marker
    return steward_documents.fetch_marker(peer.share)


def read_shared_documents(peer: LocalPeer, heads: Iterable[DocumentHead] = ()) -> list[str]:
    """Load new steward documents from the shared folder and restore missing or corrupt ones.

    If the folder is flooded with junk files, each call reads only some of them (see `scan`).

    Args:
        peer: The local peer.
        heads: Signed heads from other peers' heartbeats. The documents that they name are read
            first.

    Returns:
        Descriptions of the problems found.
    """
    known_paths = authorization.get_known_paths(peer.home)
    document_scan = scan.DocumentScan(peer, heads)
    paths = steward_documents.list_document_paths(
        peer.share,
        document_scan.get_listing_limit(known_paths),
        document_scan.make_sort_key(known_paths),
    )
    problems: list[str] = []
    for _ in range(_MAX_SCAN_ROUNDS):
        round_problems = []
        trust = get_authorization(peer).trust
        made_progress = False
        current_trust = trust
        known_paths = authorization.get_known_paths(peer.home)
        unknown = document_scan.order_paths([path for path in paths if path not in known_paths])
        for path in iter_prefetched(peer.raw_share, unknown, str):
            junk_bytes, file_problems, document = _ingest_file(peer, current_trust, path)
            round_problems += file_problems
            made_progress |= document is not None
            if document is not None and _may_change_trust(current_trust, document):
                # Recomputing trust evaluates every document, so it is done only when necessary.
                current_trust = get_authorization(peer).trust
            if document_scan.record_read(path, junk_bytes):
                break
        _check_for_reissues(peer, set(paths))
        if get_authorization(peer).trust == trust and not (
            made_progress and quotas.get_over_quota_paths(peer)
        ):
            break  # Another round is needed only if a rejected document may now be accepted.
    withheld.prune_withheld(peer)
    admissions.sync_admissions(peer)
    admissions.read_lease_lists(peer)
    terms.sync_terms(peer)
    problems += [*round_problems, *document_scan.finish()]
    _decrypt_with_local_keys(peer)
    document_texts.decrypt_with_key_files(peer)
    auth = get_authorization(peer)
    if auth.member is not None and not auth.withheld_orders:
        with get_batching(peer.share).batch():
            _restore_missing_documents(peer, set(paths))
            document_texts.restore_key_files(peer)
    _report_conflicting_versions(peer)
    _report_root_expiry(peer, auth.trust)
    return problems


def _store_document(peer: LocalPeer, document: StewardDocument) -> None:
    """Store a document and, if it changes trust, release the files rejected under the old trust.

    Both steps must share one transaction; after a crash between them, the files would never be
    checked again (AUTH-20).
    """
    now = peer.clock.wall_ms()
    if isinstance(document.body, Order) and document.body.duration_ms is not None:
        peer.home.state.put(state_keys.PAUSE_START_AGE_MS[document.hash], peer.age_ms)
    for digest in peer.home.documents.save(document, now):
        peer.home.problems.resolve("withheld_document", now, digest)
    if document.type == ROOT:
        authorization.delete_void_documents(peer.home, peer.identity.network)
    if document.type in TRUST_DOCUMENT_TYPES:
        peer.home.quarantine.clear_by_rules(steward_documents.FOLDERS, TRUST_DEPENDENT_RULES)
        peer.home.problems.resolve("document_quota", now)


def _may_change_trust(trust: Trust, document: StewardDocument) -> bool:
    """Return whether storing this document can change the validity of other documents."""
    body = document.body
    if isinstance(body, Revocation):
        is_steward_key = any(body.key in grant.keys for grant in trust.grants)
        return is_steward_key and not trust.is_revoked(body.key, body.scope)
    return document.type in TRUST_DOCUMENT_TYPES


IngestResult = tuple[int | None, list[str], "StewardDocument | None"]


def _ingest_file(peer: LocalPeer, trust: Trust, path: str) -> IngestResult:
    """Read an unknown file from the shared folder, then store or quarantine it.

    Returns:
        The number of junk bytes (None for a valid document), the problems found, and the document
        if it was stored.
    """
    try:
        data = steward_documents.fetch_document(peer.share, path)
    except ShareError as error:
        violation = to_rule_violation(error)
        if violation is not None:
            with peer.home.transaction(durable=False):
                peer.home.quarantine.add(path, b"", violation, peer.clock.wall_ms())
        junk_bytes = limits.steward_bytes_max if isinstance(error, OversizedError) else 0
        return junk_bytes, [f"{path}: {violation or error}"], None
    return _ingest_bytes(peer, trust, path, data)


def _ingest_bytes(peer: LocalPeer, trust: Trust, path: str, data: bytes) -> IngestResult:
    """Store or quarantine the content of a file, and return the same as `_ingest_file`."""
    from peer.trust.governance.verify_documents import is_obsolete_file, verify_document_at

    if peer.home.quarantine.contains(path, data):
        return len(data), [], None
    document = None
    now = peer.clock.wall_ms()
    try:
        document = verify_document_at(data, path, trust)
        quotas.check_quota(peer, document, trust)
    except RuleError as error:
        if path in authorization.get_known_paths(peer.home):
            return len(data), [], None  # Another process has stored it since the caller looked.
        # Void documents stay in the folder, so finding one is not a problem.
        is_void = error.rule == "AUTH-28"
        if (
            is_void
            and is_obsolete_file(data, path, trust)
            and authorization.skip_void_file(peer.home, path)
        ):
            return len(data), [], None
        with peer.home.transaction(durable=False):
            tick = peer.home.state.get(state_keys.TICK)
            quarantined = peer.home.quarantine.add_unless_incomplete(
                path, data, error, tick, now, None
            )
            if document is not None:
                quotas.report_quota_exceeded(peer)
                withheld.clear_withheld(peer, [document.hash])
        _report_conflicting_root(peer, data, error)
        return len(data), [f"{path}: {error}"] if quarantined and not is_void else [], None
    with peer.home.transaction():
        _store_document(peer, document)
    return None, [], document


def _check_for_reissues(peer: LocalPeer, present: set[str]) -> None:
    """Check whether unauthorized documents have a shared copy with valid signers (AUTH-20).

    Outranked documents are checked a few per tick, in rotation, because a thief whose key was
    revoked may have left many that will never be re-signed.
    """
    urgent, outranked = authorization.find_reissue_candidates(peer.home, peer.identity.network)
    offset = peer.home.state.get(state_keys.TICK) * MAX_REISSUE_CHECKS % max(len(outranked), 1)
    chosen = [*outranked[offset:], *outranked[:offset]][:MAX_REISSUE_CHECKS]
    for stored in (*urgent, *chosen):
        path = layout.document_path(stored.type, stored.number, stored.hash)
        if path in present:
            document = peer.home.documents.get(stored.hash)
            assert document is not None
            _reconcile_shared_copy(peer, path, document)


def _report_conflicting_root(peer: LocalPeer, data: bytes, error: RuleError) -> None:
    """Open a problem if two roots have the same predecessor; the one seen first stays effective."""
    if error.rule != "ROOT-7":
        return
    from peer.trust.governance.verify_documents import find_conflicting_root

    chain = load_effective_documents(peer.home, peer.identity.network).roots
    conflicting = find_conflicting_root(
        data, [(digest, peer.home.documents.get(digest)) for digest in chain]
    )
    if conflicting is None:
        return
    with peer.home.transaction(durable=False):
        peer.home.problems.open(
            "conflicting_root",
            "critical",
            f"the stewards of root version {conflicting.number - 1} signed a second, conflicting "
            f"root version {conflicting.number} ({conflicting.hash[:8]}…); this peer keeps the "
            "one that it saw first",
            "ask the stewards which root is genuine; if it is the second, their keys were stolen "
            "or they signed concurrently, and peers that follow different roots must join again",
            peer.clock.wall_ms(),
            conflicting.hash,
        )


def _restore_missing_documents(peer: LocalPeer, present: set[str]) -> None:
    """Rewrite effective documents that are missing or corrupt in the shared folder, if possible."""
    orphaned = find_orphaned_documents(peer)
    for stored in list_effective_documents(peer):
        path = layout.document_path(stored.type, stored.number, stored.hash)
        try:
            if path in present and _reconcile_shared_copy(peer, path, stored):
                continue
            if stored.hash not in orphaned:
                steward_documents.overwrite_file(peer.share, path, stored.data)
        except ShareDeniedError, MissingError, SpecialFileError, OversizedError:
            continue  # Another peer may be able to write it; otherwise a human has to.
    for stored in list_supporting_documents(peer):
        path = layout.document_path(stored.type, stored.number, stored.hash)
        if path not in present and stored.hash not in orphaned:
            with suppress(ShareDeniedError, MissingError, SpecialFileError):
                peer.share.write(path, stored.data)


def _reconcile_shared_copy(peer: LocalPeer, path: str, stored: StoredDocument) -> bool:
    """Return whether a document's shared copy is intact, adopting better signatures from it."""
    try:
        data = steward_documents.fetch_document(peer.share, path)
    except MissingError, SpecialFileError, OversizedError:
        return False
    return data == stored.data or _adopt_shared_copy(peer, path, stored, data)


def _adopt_shared_copy(peer: LocalPeer, path: str, stored: StoredDocument, data: bytes) -> bool:
    """Store a differing shared copy if it is better, and return whether to leave the file alone.

    Of two valid copies, every peer prefers the one whose bytes sort first (AUTH-17).
    """
    from peer.trust.governance.verify_documents import (
        has_same_signed_content,
        is_document_valid,
        verify_document_at,
    )

    trust = get_authorization(peer).trust
    is_local_valid = is_document_valid(stored.data, path, trust)
    try:
        shared = verify_document_at(data, path, trust)
    except RuleError:
        # If neither copy verifies, peers must not keep overwriting each other's.
        return not is_local_valid and has_same_signed_content(data, stored.data)
    if shared.hash != stored.hash:
        return False
    if is_local_valid and stored.data < data:
        return False
    with peer.home.transaction():
        peer.home.documents.save(shared, peer.clock.wall_ms())
        if shared.type in TRUST_DOCUMENT_TYPES:  # Different signers can change who is trusted.
            peer.home.quarantine.clear_by_rules(steward_documents.FOLDERS, TRUST_DEPENDENT_RULES)
    return True


def _report_conflicting_versions(peer: LocalPeer) -> None:
    """Open a problem for each document that lost to another with the same version number."""
    for type_, scope, number, digest in peer.home.documents.list_conflicts():
        type_name = type_.split("/")[1]
        newest = get_effective_document(peer.home, peer.identity.network, type_, scope)
        if newest is None or newest.number != number or newest.hash == digest:
            continue
        with peer.home.transaction(durable=False):
            peer.home.problems.open(
                "conflicting_documents",
                "critical",
                f"two {type_name} documents for {scope} have version {number}; the one with the "
                f"lower hash applies, and {layout.document_path(type_, number, digest)} is ignored",
                "ask the stewards who signed the ignored document, and sign its changes again",
                peer.clock.wall_ms(),
                f"{type_}:{scope}:{number}",
            )


def _report_root_expiry(peer: LocalPeer, trust: Trust) -> None:
    """Open a problem 30 days before the root expires.

    Two days after it expires, peers stop accepting most new documents.
    """
    now = peer.clock.wall_ms()
    remaining_ms = None if trust.root.until is None else trust.root.until - now
    if remaining_ms is None or remaining_ms > ROOT_EXPIRY_WARNING_MS:
        return
    days = max(remaining_ms, 0) // DAY_MS
    text = (
        f"root {trust.root.version} expires in {days} days"
        if remaining_ms > 0
        else "the root has expired"
    )
    with peer.home.transaction(durable=False):
        peer.home.problems.open_or_update(
            "root_expiry",
            "critical",
            f"{text}; with an expired root, peers accept no new steward documents except halts "
            "and a renewed root",
            "the root's stewards must run `peer steward rotate --until 365d`",
            now,
            trust.hash,
        )
