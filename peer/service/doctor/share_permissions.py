"""Check that other accounts can use the files and directories of a shared folder.

LAYOUT-5 gives the modes. The check walks only the network's own directories, because a user may
keep other, private files beside them. Anyone can change the folder, so nothing is repaired.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator
from contextlib import suppress
from itertools import islice

from peer.home.findings import Findings, finding_warn
from peer.home.storage.paths import Identity
from peer.home.text import format_count
from peer.platform.files import (
    HAS_PERMISSION_BITS,
)
from peer.platform.shell import quote_argument
from soma_registry import layout
from soma_registry.interface import is_listed

_CHECK = "shared folder"
_MAX_PATHS = 20_000
_MAX_PATHS_SHOWN = 5
_OPEN_FOLDERS = (layout.CHARTER, layout.ORDERS, layout.PEERS)


def check_share_permissions(identity: Identity) -> Findings:
    """Warn of the paths in an identity's shared folder that other accounts cannot use."""
    root = identity.share
    if not HAS_PERMISSION_BITS or not os.path.exists(os.path.join(root, layout.MARKER)):
        return
    mode = os.stat(root).st_mode
    if not mode & (stat.S_IXGRP | stat.S_IXOTH):
        yield finding_warn(
            _CHECK,
            f"only the owner can access the shared folder {root}",
            f"if members use other accounts, its owner runs `chmod go+rx {quote_argument(root)}`",
        )
    if mode & stat.S_IWOTH and not mode & stat.S_ISVTX:
        text = f"any user can move or delete whole folders in {root}"
        yield finding_warn(_CHECK, text, f"its owner runs `chmod +t {quote_argument(root)}`")
    if commands := list(_list_repairs(root)):
        yield finding_warn(
            _CHECK,
            f"other accounts cannot use {format_count(len(commands), 'path')} in {root}",
            "if members use other accounts, the owners run "
            f"`{' && '.join(commands[:_MAX_PATHS_SHOWN])}`; then check again",
        )


def _list_repairs(root: str) -> Iterator[str]:
    """Yield a `chmod` for each wrong mode, breadth first so that a flood hides no directory."""
    names = [layout.MARKER, *_OPEN_FOLDERS]
    for name in islice(names, _MAX_PATHS):  # The list grows as directories are found.
        path = os.path.join(root, name)
        with suppress(OSError):
            status = os.lstat(path)
            if is_folder := stat.S_ISDIR(status.st_mode):
                is_open = name in _OPEN_FOLDERS or name.split("/")[2:] == ["inbox"]
                required = 0o1777 if is_open else 0o755
            else:  # Another account may have linked a private file here.
                required = 0o644 if stat.S_ISREG(status.st_mode) and status.st_nlink == 1 else 0
            if required & ~status.st_mode:
                yield f"chmod {stat.S_IMODE(status.st_mode) | required:o} {quote_argument(path)}"
            if is_folder and len(names) < _MAX_PATHS:
                names += [f"{name}/{entry}" for entry in os.listdir(path) if is_listed(entry)]
