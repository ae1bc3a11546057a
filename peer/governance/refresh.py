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
from peer.governance import in_force, quotas, unknown_files, withheld
from peer.governance.in_force import (
    authorization,
    documents_in_force,
    orphaned_documents,
    other_documents,
)
from peer.storage import open_home
from peer.storage.documents import Stored
from peer.storage.paths import DATABASE, in_other_clusters, read_private, signed_here
from peer.storage.quarantine import BY_TRUST, unreadable
from protocol import DAY_MS, limits
from protocol.errors import (
    HomeError,
    MissingError,
    OversizedError,
    RuleError,
    ShareDeniedError,
    ShareError,
    SpecialFileError,
    WrongShareError,
)
from protocol.governance.documents import Order, Revocation, contains
from protocol.governance.in_force import CHANGES_TRUST
from protocol.governance.trust import Trust
from protocol.records import replace
from registry import layout, steward_documents

if TYPE_CHECKING:
    from protocol.governance.authority import StewardDocument
    from protocol.governance.documents import Head


root_warning_ms = 30 * DAY_MS
anew_looks_max = 4


def refresh_documents(peer: Context, *, hasty: bool = False) -> list[str]:
    """Read marker and documents, unless that was done less than a second ago; returns problems.

    `hasty`: a shared folder that does not answer within seconds counts as away
    (ShareUnavailableError).
    """
    if peer.saw_lately("stewards"):
        return []
    try:
        problems = read_signed_here(peer)
        read_marker(peer, hasty=hasty)
        return problems + read_documents(peer)
    except BaseException:  # also a death: whoever goes on must look again
        peer.looked.pop("stewards")
        raise


def read_signed_here(peer: Context) -> list[str]:
    """Learn what this machine knows of stewards beside the shared folder; returns problems."""
    signed = signed_here(peer.folder, peer.identity.network)
    here: dict[str, Callable[[], bytes]] = {
        path: partial(read_private, file) for path, file in signed.items()
    }
    for folder in in_other_clusters(peer.folder):
        here |= _in_force_there(peer, folder)
    problems: list[str] = []
    learned = peer.identity.network in peer.home.documents.digests()
    while learned and (new := here.keys() - in_force.paths(peer.home)):
        trust, learned, told = authorization(peer).trust, False, []
        for path in sorted(new, key=_by_rank):  # what one says may make another one valid
            try:
                _, said, document = _learn(peer, trust, path, here[path]())
            except HomeError as error:  # a steward's trouble stops no peer
                said, document = [str(error)], None
            told += said
            if document is not None:
                learned = True
                if _may_change(trust, document):
                    trust = authorization(peer).trust
        problems += told
    return problems


def _in_force_there(peer: Context, folder: str) -> dict[str, Callable[[], bytes]]:
    """What is in force for me in the home of a peer of another cluster, and news: path → bytes."""
    found: dict[str, Callable[[], bytes]] = {}
    known = peer.home.documents.digests()
    with suppress(HomeError), closing(open_home(join(folder, DATABASE))) as home:
        new = {
            one.digest
            for one in home.documents.everything()
            if one.digest not in known and contains(one.scope, peer.address)
        }
        there = replace(peer, home=home)
        new -= orphaned_documents(there) if new else set()
        for one in (*documents_in_force(there), *other_documents(there)) if new else ():
            if one.digest in new:
                path = layout.document_path(one.type, one.number, one.digest)
                found[path] = partial(bytes, one.data)
    return found


def _by_rank(path: str) -> tuple[bool, bool, str]:
    """Roots first, then delegations: they say who may sign the others."""
    return ".root." not in path, ".delegation." not in path, path


def read_marker(peer: Context, *, hasty: bool = False) -> None:
    """The shared folder is the network that this home pinned, or WrongShareError."""
    look = partial(steward_documents.fetch_marker, peer.share)
    try:
        data = peer.quick_look(look) if hasty else look()
    except WrongShareError:
        data = _restored_marker(peer)
    known = peer.identity.network in peer.home.documents.digests()
    if known and data == peer.home.state.data("marker"):
        return
    from peer.governance.verify import open_marker

    _, document = open_marker(data, peer.identity.network, peer.identity.cluster)
    with peer.home.transaction():
        peer.home.documents.remember(document, peer.clock.wall_ms())
        peer.home.state.put("marker", data)


def _restored_marker(peer: Context) -> bytes:
    """Put back a marker that somebody deleted; WrongShareError where this is another folder.

    It is the network where the first root stands there, or my last heartbeat, as I know them.
    """
    marker, root = peer.home.state.data("marker"), peer.home.documents.get(peer.identity.network)
    known = {layout.heartbeat(peer.name): peer.home.state.data("beat")}
    if root is not None:
        known[layout.document_path(root.type, root.number, root.digest)] = root.data
    for path, data in known.items():
        with suppress(MissingError, SpecialFileError, OversizedError):
            if marker and data and peer.share.read(path, len(data)) == data:
                peer.share.place(layout.MARKER, marker)
                return marker
    return steward_documents.fetch_marker(peer.share)


def read_documents(peer: Context, heads: Iterable[Head] = ()) -> list[str]:
    """Learn every new document in the shared folder and mend the known ones; returns problems.

    In a flood of files that are named like documents and are none: first those that these heads
    name, and of the others so many at each look, in turn (`unknown_files`).
    """
    known = in_force.paths(peer.home)
    flood = unknown_files.Flood(peer, heads)
    paths = steward_documents.listed(peer.share, flood.names_max(known), flood.rank(known))
    problems: list[str] = []
    for _ in range(limits.delegation_depth_max):
        told, trust, learned = [], authorization(peer).trust, False
        now = trust
        known = in_force.paths(peer.home)
        for path in flood.chosen([path for path in paths if path not in known]):
            size, said, document = _read(peer, now, path)
            told += said
            learned |= document is not None
            if document is not None and _may_change(now, document):
                now = authorization(
                    peer
                ).trust  # worked out from everything, so only where it must be
            if flood.has_read(path, size):
                break
        _look_again(peer, set(paths))
        if authorization(peer).trust == trust and not (learned and quotas.left_out_files(peer)):
            break  # else what was refused may say something now
    withheld.forget_withheld(peer)
    problems += [*told, *flood.told()]
    holds = authorization(peer)
    if holds.member is not None and not holds.hidden_orders:
        _put_back(peer, set(paths))
    _tell_rivals(peer)
    _tell_of_end(peer, holds.trust)
    return problems


def _remember(peer: Context, document: StewardDocument) -> None:
    """Keep it; and where it says who may sign, look again at what was refused for that (AUTH-20).

    Both or neither: who dies in between would never look again.
    """
    now = peer.clock.wall_ms()
    if isinstance(document.body, Order) and document.body.ms is not None:
        peer.home.state.put(f"paused:{document.digest}", peer.lived_ms)
    for digest in peer.home.documents.remember(document, now):
        peer.home.concerns.resolve(f"hidden:{digest}", now)
    if document.type in CHANGES_TRUST:
        peer.home.quarantine.reconsider(steward_documents.FOLDERS, BY_TRUST)
        peer.home.concerns.resolve("left-out", now)


def _may_change(trust: Trust, document: StewardDocument) -> bool:
    """Whether others may be worth something else once this one is known."""
    body = document.body
    if isinstance(body, Revocation):
        named = any(body.key in grant.keys for grant in trust.grants)
        return named and not trust.is_void(body.key, body.scope)
    return document.type in CHANGES_TRUST


Learned = tuple[int | None, list[str], "StewardDocument | None"]


def _read(peer: Context, trust: Trust, path: str) -> Learned:
    """Read a file of the shared folder that I do not know.

    Returns how many bytes of junk it has, None if it is none; problems; the document.
    """
    try:
        data = steward_documents.fetch_document(peer.share, path)
    except ShareError as error:
        rule = unreadable(error)
        if rule is not None:
            with peer.home.transaction(durable=False):
                peer.home.quarantine.add(path, b"", rule, peer.clock.wall_ms())
        size = limits.steward_bytes_max if isinstance(error, OversizedError) else 0
        return size, [f"{path}: {rule or error}"], None
    return _learn(peer, trust, path, data)


def _learn(peer: Context, trust: Trust, path: str, data: bytes) -> Learned:
    """The same for bytes that were read: remember them, or put them into quarantine."""
    from peer.governance.verify import open_at

    if peer.home.quarantine.holds(path, data):
        return len(data), [], None
    document, now = None, peer.clock.wall_ms()
    try:
        document = open_at(data, path, trust)
        quotas.check_quota(peer, document, trust)
    except RuleError as error:
        with peer.home.transaction(durable=False):
            tick = peer.home.state.number("tick")
            done = peer.home.quarantine.refuse(path, data, error, tick, now, None)
            if document is not None:
                quotas.report_left_out(peer)
                withheld.release_heads(peer, [document.digest])
        _tell_rival_root(peer, data, error)
        return len(data), [f"{path}: {error}"] if done else [], None
    with peer.home.transaction():
        _remember(peer, document)
    return None, [], document


def _look_again(peer: Context, present: set[str]) -> None:
    """What is by nobody who may sign it now may be signed anew, by those who may.

    Where something else is in force all the same, some in each tick, in turn: a thief whose key was
    withdrawn may have left many that nobody signs ever again.
    """
    first, others = in_force.maybe_signed_anew(peer.home, peer.identity.network)
    turn = peer.home.state.number("tick") * anew_looks_max % max(len(others), 1)
    chosen = [*others[turn:], *others[:turn]][:anew_looks_max]
    for stored in (*first, *chosen):
        path = layout.document_path(stored.type, stored.number, stored.digest)
        if path in present:
            whole = peer.home.documents.get(stored.digest)
            assert whole is not None
            _stands(peer, path, whole)


def _tell_rival_root(peer: Context, data: bytes, error: RuleError) -> None:
    """Two roots that follow one: what I follow stays, and its stewards have to know."""
    if error.rule != "ROOT-7":
        return
    from peer.governance.verify import rival_root

    chain = in_force.ruling(peer.home, peer.identity.network).roots
    found = rival_root(data, [(digest, peer.home.documents.get(digest)) for digest in chain])
    if found is None:
        return
    with peer.home.transaction(durable=False):
        peer.home.concerns.open(
            f"rival-root:{found.digest}",
            "human",
            f"another root {found.number} ({found.digest[:8]}…) was signed by stewards of root"
            f" {found.number - 1}; the one that I saw first holds",
            "ask the stewards which one is theirs; if it is the other one, keys of theirs were"
            " stolen or they signed at once, and peers that follow different roots must join again",
            peer.clock.wall_ms(),
        )


def _put_back(peer: Context, present: set[str]) -> None:
    """Documents in force that vanished or rotted are placed again, where I can."""
    left = orphaned_documents(peer)
    for stored in documents_in_force(peer):
        path = layout.document_path(stored.type, stored.number, stored.digest)
        try:
            if path in present and _stands(peer, path, stored):
                continue
            if stored.digest not in left:
                _place_over(peer, path, stored.data)
        except (ShareDeniedError, MissingError, SpecialFileError, OversizedError):
            continue  # somebody else can, or a person must
    for stored in other_documents(peer):
        path = layout.document_path(stored.type, stored.number, stored.digest)
        if path not in present and stored.digest not in left:
            with suppress(ShareDeniedError, MissingError, SpecialFileError):
                peer.share.place(path, stored.data)


def _place_over(peer: Context, path: str, data: bytes) -> None:
    try:
        peer.share.place(path, data)
    except SpecialFileError:
        peer.share.remove(path)  # no document is a folder
        peer.share.place(path, data)


def _stands(peer: Context, path: str, stored: Stored) -> bool:
    """Whether the document stands there, with my signatures or with others that hold as well."""
    try:
        data = steward_documents.fetch_document(peer.share, path)
    except (MissingError, SpecialFileError, OversizedError):
        return False
    return data == stored.data or _adopted(peer, path, stored, data)


def _adopted(peer: Context, path: str, stored: Stored, data: bytes) -> bool:
    """Other bytes in the place of a document that I hold: whether they are better than mine.

    Of two forms that verify, all keep the one with more signatures, then the lower bytes.
    """
    from peer.governance.verify import is_document_valid, open_at, same_signed

    trust = authorization(peer).trust
    mine = is_document_valid(stored.data, path, trust)
    try:
        found = open_at(data, path, trust)
    except RuleError:
        return not mine and same_signed(data, stored.data)  # neither helps anybody: no quarrel
    if found.digest != stored.digest:
        return False
    if mine and (-len(stored.keys.split()), stored.data) < (-len(found.keys), data):
        return False
    with peer.home.transaction():
        peer.home.documents.remember(found, peer.clock.wall_ms())
        if found.type in CHANGES_TRUST:  # others signed it than I knew
            peer.home.quarantine.reconsider(steward_documents.FOLDERS, BY_TRUST)
    return True


def _tell_rivals(peer: Context) -> None:
    for type_, scope, number, digest in peer.home.documents.rivals():
        word = type_.split("/")[1]
        newest = in_force.newest_document(peer.home, peer.identity.network, type_, scope)
        if newest is None or newest.number != number or newest.digest == digest:
            continue
        with peer.home.transaction(durable=False):
            peer.home.concerns.open(
                f"rivals:{type_}:{scope}:{number}",
                "human",
                f"two {word} documents of {scope} carry number {number}; the lower hash holds,"
                f" and {layout.document_path(type_, number, digest)} does not",
                "ask the stewards who signed that one, and sign its changes again",
                peer.clock.wall_ms(),
            )


def _tell_of_end(peer: Context, trust: Trust) -> None:
    """A root with an end is told of 30 days before; nothing new counts two days after it."""
    key, now = f"root-ends:{trust.digest}", peer.clock.wall_ms()
    left = None if trust.root.until is None else trust.root.until - now
    if left is None or left > root_warning_ms:
        return
    days = max(left, 0) // DAY_MS
    text = f"root {trust.root.version} ends in {days} days" if left > 0 else "the root has ended"
    with peer.home.transaction(durable=False):
        peer.home.concerns.renew(
            key,
            "human",
            f"{text}; then only halts and the next root are accepted",
            "its stewards run `peer steward rotate --until 365d`",
            now,
        )
