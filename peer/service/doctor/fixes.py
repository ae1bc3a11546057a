"""Check that a home is private, and offer to fix its permissions.

Each function yields findings and changes nothing. A finding's `fix` touches only this user's files
in the home.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator
from functools import partial

from peer.home import keys
from peer.home.agent_access import HOME_ENTRIES
from peer.home.extension_points import list_hooks
from peer.home.findings import Findings, finding_critical, finding_ok, finding_warn
from peer.platform.files import HAS_PERMISSION_BITS
from peer.platform.shell import quote_argument
from peer.platform.system import get_user_id
from peer.service.hooks import ServiceHooks

MAX_SCANNED_PATHS = 20_000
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
