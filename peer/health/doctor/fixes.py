"""What is safe to mend: rights of a home, own folders and card, leftover temporaries.

Rules: each function yields findings and changes nothing; the `fix` of a finding does, and touches
only what this user wrote: files of the home, and what lies below the own folder or under own names
in the shared folder. Nothing is mended that decides something for a person. Not here: what can only
be told (`doctor`).
"""

from __future__ import annotations

import os
import re
import stat
from collections.abc import Iterator, Sequence
from functools import partial
from shlex import quote

from peer.core import keys
from peer.core.clock import Clock
from peer.delivery.card import publish_card
from peer.health.doctor import textfile
from peer.health.doctor.findings import Findings, finding_bad, finding_ok, finding_warn
from peer.storage import Home
from peer.storage.paths import Identity, is_nats_url
from soma_protocol import limits
from soma_protocol.errors import (
    HomeError,
    MissingError,
    OversizedError,
    RuleError,
    SpecialFileError,
)
from soma_protocol.peer_documents import verify_card
from soma_registry import layout, peer_folder
from soma_registry.interface import Share

POSIX = os.name == "posix"
MAX_SCANNED_PATHS = 20_000
MIN_LEFTOVER_AGE_NS = 3600 * 10**9  # what is being written now is younger
_HOME_LEFTOVER = re.compile(r".*\.[0-9]+\.(?:new|export(?:-wal|-shm)?)\Z").match
_PARTS = ("peers", "stewards")


def check_home_permissions(home: str, metrics_paths: Sequence[str] = ()) -> Findings:
    """Nobody but its owner can look into a home; `shown`: see `textfile.for_others`."""
    if not POSIX:
        return
    for path in (home, *(os.path.join(home, part) for part in _PARTS)):
        if not os.path.isdir(path) or (path != home and os.path.islink(path)):
            continue
        found = os.stat(path)
        others = textfile.get_allowed_mode_bits(path, metrics_paths)
        mode = stat.S_IMODE(found.st_mode)
        if not mode & 0o077 & ~others:
            continue
        if found.st_uid != os.geteuid():
            yield finding_warn("home", f"{path} belongs to somebody else", "run this as its owner")
            continue
        wanted = 0o700 | mode & others
        # Somebody may have named a folder as home in which it keeps other things, too.
        alone = path != home or set(os.listdir(home)) <= set(_PARTS)
        fix = partial(os.chmod, path, wanted) if alone else None
        say = finding_bad if mode & 0o022 else finding_warn
        text = f"others can {'write' if mode & 0o022 else 'look into'} {path}"
        yield say("home", text, f"`chmod {wanted:o} {path}`", fix)


def check_identity_permissions(
    name: str, folder: str, metrics_paths: Sequence[str] = ()
) -> Findings:
    """Nobody but its owner can read or write what lies in a directory of the home.

    `shown`: see `textfile.for_others`.
    """
    check = f"{name}: rights"
    if not POSIX:
        yield finding_ok(
            check, "not checked here: a home has the rights of the folder that it lies in"
        )
        return
    mine = list(_walk_paths(folder))
    if foreign := [path for path in mine if os.lstat(path).st_uid != os.geteuid()]:
        yield finding_bad(
            check, f"{foreign[0]} belongs to somebody else", _format_chown_command(folder)
        )
        return
    open_ones = [
        path
        for path in mine
        if _get_mode(path) & 0o077 & ~textfile.get_allowed_mode_bits(path, metrics_paths)
    ]
    if not open_ones:
        yield finding_ok(check, "its owner alone can read and write it")
        return
    for path in open_ones:
        right = 0o700 if os.path.isdir(path) else 0o600
        right |= _get_mode(path) & textfile.get_allowed_mode_bits(path, metrics_paths)
        text = f"others can read {path}"
        if os.path.basename(path).startswith(keys.KEY_FILE):
            text += "; whoever did can sign for it: see `peer rekey --compromised`"
        yield finding_warn(check, text, f"`chmod {right:o} {path}`", partial(os.chmod, path, right))


def check_own_folders(share: Share, identity: Identity) -> Findings:
    """Check that a peer's folders exist in the shared folder and that it can write to them."""
    check = f"{identity.name}: folder"
    name = identity.name
    top = layout.peer_folder(name)
    wanted = (
        layout.inbox_folder(name),
        layout.feed_folder(name),
        f"{top}/outbox/mail",
        f"{top}/receipts",
    )
    if missing := [path for path in wanted if not _folder_exists(share, path)]:
        text = f"folders of mine are missing in the shared folder: {', '.join(missing)}"
        fix = partial(peer_folder.ensure_peer_folders, share, name)
        yield finding_warn(check, text, "the next tick makes them anew", fix)
        return
    if is_nats_url(identity.share):
        return
    if foreign := [
        path for path in _walk_paths(_to_local_path(identity, top)) if _is_unwritable_folder(path)
    ]:
        yield finding_bad(
            check,
            f"{foreign[0]} takes nothing that I write",
            _format_chown_command(_to_local_path(identity, top)),
        )


def check_card(share: Share, identity: Identity, folder: str, clock: Clock) -> Findings:
    """The own card, by which a steward admits a key."""
    check = f"{identity.name}: card"
    try:
        signer = keys.find_key(folder, identity.key)
        asked = keys.load_next_key(folder)
    except HomeError:
        return  # told where keys are looked at
    wanted = (asked or signer).key
    fix = partial(publish_card, identity, share, signer, clock, asked)
    mend = f"`peer join {quote(identity.share)} --name {identity.name}` writes it again"
    try:
        data = peer_folder.fetch_card(share, identity.name)
        found = verify_card(data, identity.network, identity.name, identity.cluster).key
    except (MissingError, SpecialFileError):
        yield finding_warn(check, "it is missing in the shared folder", mend, fix)
        return
    except RuleError as error:
        yield finding_warn(check, f"what stands at its place is none ({error})", mend, fix)
        return
    if found == signer.key != wanted:
        # Not to be mended without a person: so a peer says that two came with its code.
        again = f"`peer rekey --as {identity.name}` asks again"
        yield finding_warn(check, "it does not ask for the new key that this home has", again)
    elif found != wanted:
        yield finding_warn(check, "what stands at its place shows another key than mine", mend, fix)
    elif asked is not None:
        yield finding_ok(check, "it asks for a new key, which a steward has to admit")
    else:
        yield finding_ok(check, "it shows my key")


def check_heartbeat(share: Share, identity: Identity, home: Home) -> Findings:
    """The own heartbeat, where one was written."""
    if home.state.get_bytes("beat") is None:
        return
    check = f"{identity.name}: heartbeat"
    mend = f"`peer tick --as {identity.name}` writes it again"
    try:
        share.read(layout.heartbeat_path(identity.name), limits.document_bytes_max)
    except MissingError:
        yield finding_warn(check, "it is missing in the shared folder", mend)
    except (OversizedError, SpecialFileError) as error:
        yield finding_warn(check, f"something else stands at its place ({error})", mend)


def check_share_root(identity: Identity) -> Findings:
    """Whether everybody could rename what lies at the top of the shared folder."""
    mode = _get_mode(identity.share)
    if POSIX and mode & 0o002 and not mode & stat.S_ISVTX:
        yield finding_warn(
            f"{identity.name}: folder",
            f"everybody can move or remove whole folders in {identity.share}",
            "nothing is lost by that, it only makes trouble; where the drive knows users, let its"
            f" owner run `chmod +t {identity.share}`",
        )


def check_leftover_files(identity: Identity, folder: str) -> Findings:
    """Files that a process of this peer was writing when it died."""
    mine = re.compile(rf"\.{re.escape(identity.name)}\.[a-z2-7]{{16}}\Z").match
    own = _to_local_path(identity, layout.peer_folder(identity.name))
    common = [os.path.join(identity.share, name) for name in (layout.CHARTER, layout.ORDERS)]
    places = [own, *_list_other_inboxes(identity), *common]
    on_share = [
        path for place in places for path in _walk_paths(place) if mine(os.path.basename(path))
    ]
    at_home = [path for path in _walk_paths(folder) if _HOME_LEFTOVER(path)]
    old = _filter_stale(at_home, folder) + _filter_stale(on_share, own)
    if old:
        yield finding_warn(
            f"{identity.name}: leftovers",
            f"{len(old)} files were being written by a process that died: {old[0]}"
            + (" …" if len(old) > 1 else ""),
            "they do no harm, and take room",
            partial(_remove_files, old),
        )


def _filter_stale(paths: list[str], folder: str) -> list[str]:
    """Those that are much older than what is written into a folder now, by the drive's clock."""
    if not paths:
        return []
    probe = os.path.join(folder, f".doctor.{os.getpid()}")
    with open(probe, "xb"):
        pass
    try:
        now = os.lstat(probe).st_mtime_ns
    finally:
        os.unlink(probe)
    return [path for path in paths if now - _get_mtime_ns(path) > MIN_LEFTOVER_AGE_NS]


def _get_mtime_ns(path: str) -> int:
    try:
        return os.lstat(path).st_mtime_ns
    except FileNotFoundError:
        return 1 << 62  # it was being written, and is done


def _remove_files(paths: list[str]) -> None:
    for path in paths:
        if os.path.lexists(path):
            os.unlink(path)


def _list_other_inboxes(identity: Identity) -> Iterator[str]:
    peers = os.path.join(identity.share, layout.PEERS)
    for name in sorted(os.listdir(peers)):
        if name != identity.name:
            yield os.path.join(peers, name, "inbox")


def _walk_paths(folder: str) -> Iterator[str]:
    """Yield a folder and at most `paths_max` paths below it, without following links.

    The content of `tasks` and `mirrors` is left out. Agents and git choose the names and modes in
    there, and only the owner can enter those two directories.
    """
    if not os.path.isdir(folder):
        return
    yield folder
    left = MAX_SCANNED_PATHS
    for where, folders, files in os.walk(folder):
        for name in (*folders, *files):
            path = os.path.join(where, name)
            if left and not os.path.islink(path):
                left -= 1
                yield path
        if where == folder:
            folders[:] = [name for name in folders if name not in ("tasks", "mirrors")]


def _get_mode(path: str) -> int:
    try:
        return os.lstat(path).st_mode
    except FileNotFoundError:
        return 0


def _is_unwritable_folder(path: str) -> bool:
    """Whether a folder is closed to this user, as root leaves it behind who works for others."""
    return os.path.isdir(path) and not os.access(path, os.W_OK | os.X_OK)


def _format_chown_command(path: str) -> str:
    return f"`sudo chown -R {os.geteuid()} {quote(path)}`"


def _folder_exists(share: Share, path: str) -> bool:
    try:
        share.list_names(path, 1)
    except (MissingError, SpecialFileError):
        return False
    return True


def _to_local_path(identity: Identity, path: str) -> str:
    return os.path.join(identity.share, *path.split("/"))
