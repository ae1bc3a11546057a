"""Doctor checks that offer automatic fixes: permissions, folders, the card and leftover files.

Each function yields findings and changes nothing. A finding's `fix` touches only this user's files:
those in the home, and those in the peer's own folder or under its own name in the shared folder. No
fix makes a decision for the user.
"""

from __future__ import annotations

import os
import re
import stat
from collections.abc import Iterator
from functools import partial

from peer.kernel.base import keys
from peer.kernel.base.agent_access import HOME_ENTRIES
from peer.kernel.base.clock import Clock
from peer.kernel.delivery.card import publish_card
from peer.kernel.extension_points import list_hooks
from peer.kernel.platform.files import HAS_PERMISSION_BITS
from peer.kernel.platform.shell import quote_argument
from peer.kernel.platform.system import get_user_id
from peer.kernel.storage import Home, state_keys
from peer.kernel.storage.paths import Identity, is_url
from peer.service.findings import Findings, finding_critical, finding_ok, finding_warn
from peer.service.hooks import ServiceHooks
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

MAX_SCANNED_PATHS = 20_000
MIN_LEFTOVER_AGE_NS = 3600 * 10**9  # Younger files may still be in use.
_HOME_LEFTOVER = re.compile(r".*\.[0-9]+\.new\Z").match
_ROLE_FOLDERS = ("peers", "stewards")


def check_home_permissions(home: str) -> Findings:
    """Check that only the owner can access the home's top-level directories."""
    if not HAS_PERMISSION_BITS:
        return
    for path in (home, *(os.path.join(home, role) for role in _ROLE_FOLDERS)):
        if not os.path.isdir(path) or (path != home and os.path.islink(path)):
            continue
        status = os.stat(path)
        mode = stat.S_IMODE(status.st_mode)
        if not mode & 0o077:
            continue
        if status.st_uid != get_user_id():
            yield finding_warn(
                "home", f"{path} is owned by another user", "run the command as the file's owner"
            )
            continue
        # Do not change the mode of a directory that the user also keeps other files in.
        is_dedicated = path != home or set(os.listdir(home)) <= HOME_ENTRIES
        fix = partial(os.chmod, path, 0o700) if is_dedicated else None
        make_finding = finding_critical if mode & 0o022 else finding_warn
        text = f"other users can {'write to' if mode & 0o022 else 'access'} {path}"
        yield make_finding("home", text, f"`chmod 700 {quote_argument(path)}`", fix)


def check_identity_permissions(name: str, folder: str) -> Findings:
    """Check that only the owner can read or write the files in an identity's directory.

    Args:
        name: The identity's name, used to label the findings.
        folder: The identity's directory.
    """
    check = f"{name}: permissions"
    if not HAS_PERMISSION_BITS:
        yield finding_ok(
            check,
            "not checked on this platform; the home inherits the permissions of its parent folder",
        )
        return
    paths = list(_walk_paths(folder))
    if foreign := [path for path in paths if os.lstat(path).st_uid != get_user_id()]:
        yield finding_critical(
            check, f"{foreign[0]} is owned by another user", _format_chown_command(folder)
        )
        return
    exposed = [path for path in paths if _get_mode(path) & 0o077]
    if not exposed:
        yield finding_ok(check, "only the owner can read and write the files")
        return
    for path in exposed:
        safe_mode = 0o700 if os.path.isdir(path) else 0o600
        text = f"other users can read {path}"
        if os.path.basename(path).startswith(keys.KEY_FILE):
            text += (
                "; anyone who has read it can sign as this identity: see `peer join --rekey "
                "--compromised`"
            )
        yield finding_warn(
            check,
            text,
            f"`chmod {safe_mode:o} {quote_argument(path)}`",
            partial(os.chmod, path, safe_mode),
        )


def check_own_folders(share: Share, identity: Identity) -> Findings:
    """Check that a peer's folders exist in the shared folder and that it can write to them."""
    check = f"{identity.name}: folder"
    name = identity.name
    peer_path = layout.peer_folder(name)
    required = (
        layout.inbox_folder(name),
        layout.feed_folder(name),
        f"{peer_path}/outbox/mail",
        f"{peer_path}/receipts",
    )
    if missing := [path for path in required if not _folder_exists(share, path)]:
        text = f"the peer's folders are missing from the shared folder: {', '.join(missing)}"
        fix = partial(peer_folder.ensure_peer_folders, share, name)
        yield finding_warn(check, text, "the next tick recreates the missing folders", fix)
        return
    if is_url(identity.share):
        return
    if unwritable := [
        path
        for path in _walk_paths(_to_local_path(identity, peer_path))
        if _is_unwritable_folder(path)
    ]:
        yield finding_critical(
            check,
            f"{unwritable[0]} is not writable by this user",
            _format_chown_command(_to_local_path(identity, peer_path)),
        )


def check_card(share: Share, identity: Identity, folder: str, clock: Clock) -> Findings:
    """Check the peer's card, the published file from which a steward admits its key.

    Args:
        share: The shared folder.
        identity: The peer.
        folder: The peer's directory in the home.
        clock: The clock used if the card has to be rewritten.
    """
    check = f"{identity.name}: public key"
    try:
        signer = keys.find_key(folder, identity.key)
        next_signer = keys.load_next_key(folder)
    except HomeError:
        return  # The key check reports this.
    expected_key = (next_signer or signer).key
    fix = partial(publish_card, identity, share, signer, clock, next_signer)
    remedy = (
        "publish the peer's public key again with `peer join "
        f"{quote_argument(identity.share)} --name {identity.name}`"
    )
    try:
        data = peer_folder.fetch_card(share, identity.name)
        card_key = verify_card(data, identity.network, identity.name, identity.cluster).key
    except (MissingError, SpecialFileError):
        yield finding_warn(
            check,
            "the file with this peer's public key is missing from the shared folder",
            remedy,
            fix,
        )
        return
    except RuleError as error:
        yield finding_warn(
            check,
            f"the file with this peer's public key in the shared folder is invalid ({error})",
            remedy,
            fix,
        )
        return
    if card_key == signer.key != expected_key:
        rekey_remedy = f"request the new key again with `peer join --rekey --as {identity.name}`"
        yield finding_warn(
            check,
            "this peer has a new key, but the shared folder has no request to admit that key",
            rekey_remedy,
        )
    elif card_key != expected_key:
        yield finding_warn(
            check,
            "the shared folder has a different public key for this peer",
            remedy,
            fix,
        )
    elif next_signer is not None:
        yield finding_ok(check, "this peer requests a new key, which a steward must admit")
    else:
        yield finding_ok(check, "the shared folder has this peer's correct public key")


def check_heartbeat(share: Share, identity: Identity, home: Home) -> Findings:
    """Check that the peer's heartbeat file is in the shared folder, if it ever wrote one."""
    if home.state.get(state_keys.HEARTBEAT) is None:
        return
    check = f"{identity.name}: heartbeat"
    remedy = f"rewrite the heartbeat with `peer tick --as {identity.name}`"
    try:
        share.read(layout.heartbeat_path(identity.name), limits.document_bytes_max)
    except MissingError:
        yield finding_warn(check, "the heartbeat is missing from the shared folder", remedy)
    except (OversizedError, SpecialFileError) as error:
        yield finding_warn(
            check, f"the heartbeat was replaced by an invalid file ({error})", remedy
        )


def check_share_root(identity: Identity) -> Findings:
    """Warn if the shared folder is world-writable without the sticky bit."""
    mode = _get_mode(identity.share)
    if HAS_PERMISSION_BITS and mode & 0o002 and not mode & stat.S_ISVTX:
        yield finding_warn(
            f"{identity.name}: folder",
            f"any user can move or delete whole folders in {identity.share}",
            "this can disrupt delivery but loses no data; if the drive supports permissions, its "
            f"owner should run `chmod +t {quote_argument(identity.share)}`",
        )


def check_leftover_files(identity: Identity, folder: str) -> Findings:
    """Report the temporary files that crashed processes of this peer left behind."""
    is_own_temporary = re.compile(rf"\.{re.escape(identity.name)}\.[a-z2-7]{{16}}\Z").match
    peer_path = _to_local_path(identity, layout.peer_folder(identity.name))
    common = [os.path.join(identity.share, name) for name in (layout.CHARTER, layout.ORDERS)]
    directories = [peer_path, *_list_other_inboxes(identity), *common]
    on_share = [
        path
        for directory in directories
        for path in _walk_paths(directory)
        if is_own_temporary(os.path.basename(path))
    ]
    at_home = [path for path in _walk_paths(folder) if _HOME_LEFTOVER(path)]
    stale = _filter_stale(at_home, folder) + _filter_stale(on_share, peer_path)
    if stale:
        yield finding_warn(
            f"{identity.name}: leftovers",
            f"{len(stale)} temporary files were left by a crashed process: {stale[0]}"
            + (" …" if len(stale) > 1 else ""),
            "the temporary files are harmless and can be deleted to free space",
            partial(_remove_files, stale),
        )


def _filter_stale(paths: list[str], folder: str) -> list[str]:
    """Return the paths older than `MIN_LEFTOVER_AGE_NS`, by the clock of the folder's drive."""
    if not paths:
        return []
    probe = os.path.join(folder, f".doctor.{os.getpid()}")
    with open(probe, "xb"):
        pass
    try:
        now_ns = os.lstat(probe).st_mtime_ns
    finally:
        os.unlink(probe)
    return [path for path in paths if now_ns - _get_mtime_ns(path) > MIN_LEFTOVER_AGE_NS]


def _get_mtime_ns(path: str) -> int:
    try:
        return os.lstat(path).st_mtime_ns
    except FileNotFoundError:
        return 1 << 62  # The write has just finished, so the file is not stale.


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
    """Yield a folder and at most `MAX_SCANNED_PATHS` paths below it, without following links.

    The content of the extensions' `foreign_folders` is left out. Other programs choose the names
    and modes in there, and only the owner can enter those directories.
    """
    if not os.path.isdir(folder):
        return
    yield folder
    remaining = MAX_SCANNED_PATHS
    for parent, folders, files in os.walk(folder):
        for name in (*folders, *files):
            path = os.path.join(parent, name)
            if remaining and not os.path.islink(path):
                remaining -= 1
                yield path
        if parent == folder:
            foreign = {name for hooks in list_hooks(ServiceHooks) for name in hooks.foreign_folders}
            folders[:] = [name for name in folders if name not in foreign]


def _get_mode(path: str) -> int:
    try:
        return os.lstat(path).st_mode
    except FileNotFoundError:
        return 0


def _is_unwritable_folder(path: str) -> bool:
    """Return whether this user cannot write to a directory, for example one created by root."""
    return os.path.isdir(path) and not os.access(path, os.W_OK | os.X_OK)


def _format_chown_command(path: str) -> str:
    return f"`sudo chown -R {get_user_id()} {quote_argument(path)}`"


def _folder_exists(share: Share, path: str) -> bool:
    try:
        share.list_names(path, 1)
    except (MissingError, SpecialFileError):
        return False
    return True


def _to_local_path(identity: Identity, path: str) -> str:
    return os.path.join(identity.share, *path.split("/"))
