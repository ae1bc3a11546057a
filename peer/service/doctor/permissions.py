"""Check that a home is private, and that other accounts can use the shared folder.

Each function yields findings and changes nothing. A finding's `fix` touches only this user's files
in the home. Anyone can change the shared folder, so nothing is repaired there. LAYOUT-5 gives its
modes. Only the network's own directories are walked, because a user may keep private files beside
them.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from itertools import islice

from peer.home import keys
from peer.home.agent_access import HOME_ENTRIES
from peer.home.extension_points import list_hooks
from peer.home.findings import Findings, finding_critical, finding_ok, finding_warn
from peer.home.shared_folder import map_on_drive
from peer.home.storage.paths import Identity
from peer.home.text import format_count
from peer.platform.files import HAS_PERMISSION_BITS
from peer.platform.shell import quote_argument
from peer.platform.system import get_user_id
from peer.service.hooks import ServiceHooks
from soma_registry import layout
from soma_registry.interface import is_listed

MAX_SCANNED_PATHS = 20_000
_ROLE_FOLDERS = ("peers", "stewards")
_SHARE_CHECK = "shared folder"
_MAX_SHARED_PATHS = 20_000
_MAX_PATHS_SHOWN = 5
_OPEN_FOLDERS = (layout.CHARTER, layout.ORDERS, layout.PEERS)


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


def _format_chown_command(path: str) -> str:
    return f"`sudo chown -R {get_user_id()} {quote_argument(path)}`"


def check_share_permissions(identity: Identity) -> Findings:
    """Warn of the paths in an identity's shared folder that other accounts cannot use."""
    root = identity.share
    if not HAS_PERMISSION_BITS or not os.path.exists(os.path.join(root, layout.MARKER)):
        return
    mode = os.stat(root).st_mode
    if not mode & (stat.S_IXGRP | stat.S_IXOTH):
        yield finding_warn(
            _SHARE_CHECK,
            f"only the owner can access the shared folder {root}",
            f"if members use other accounts, its owner runs `chmod go+rx {quote_argument(root)}`",
        )
    if mode & stat.S_IWOTH and not mode & stat.S_ISVTX:
        text = f"any user can move or delete whole folders in {root}"
        yield finding_warn(_SHARE_CHECK, text, f"its owner runs `chmod +t {quote_argument(root)}`")
    if commands := list(_list_repairs(root)):
        yield finding_warn(
            _SHARE_CHECK,
            f"other accounts cannot use {format_count(len(commands), 'path')} in {root}",
            "if members use other accounts, the owners run "
            f"`{' && '.join(commands[:_MAX_PATHS_SHOWN])}`; then check again",
        )


def _list_repairs(root: str) -> Iterator[str]:
    """Yield a `chmod` for each wrong mode, breadth first so that a flood hides no directory."""
    names, remaining_count = [layout.MARKER, *_OPEN_FOLDERS], _MAX_SHARED_PATHS
    while names := names[:remaining_count]:
        remaining_count -= len(names)
        results = map_on_drive(root, partial(_inspect_path, root), names)
        yield from (command for command, _ in results if command)
        names = [child for _, children in results for child in children]


def _inspect_path(root: str, name: str) -> tuple[str, list[str]]:
    """Return the `chmod` that a path in the shared folder needs or "", and the paths in it."""
    path, command = os.path.join(root, name), ""
    with suppress(OSError):
        status = os.lstat(path)
        if is_folder := stat.S_ISDIR(status.st_mode):
            is_open = name in _OPEN_FOLDERS or name.split("/")[2:] == ["inbox"]
            required = 0o1777 if is_open else 0o755
        else:  # Another account may have linked a private file here.
            required = 0o644 if stat.S_ISREG(status.st_mode) and status.st_nlink == 1 else 0
        if required & ~status.st_mode:
            command = f"chmod {stat.S_IMODE(status.st_mode) | required:o} {quote_argument(path)}"
        entries = filter(is_listed, os.listdir(path) if is_folder else ())
        return command, [f"{name}/{entry}" for entry in islice(entries, _MAX_SHARED_PATHS)]
    return command, []
