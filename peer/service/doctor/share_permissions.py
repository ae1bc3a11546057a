"""Check that other accounts can use the files and directories of a shared folder.

SHARE-12 gives the modes. The check walks only the names of the layout, because a user may keep
other, private files in the same folder. A repair only adds missing bits, and only to paths that
this account owns. For all other paths the finding shows the command that their owner must run.

Anyone can change the folder between the check and the repair, so the repair follows no link and
checks the opened file again. The mode of the shared folder's own directory is never changed: it is
how a team keeps other accounts out. A setgid directory with full group access serves the same
purpose, so it is reported but not opened to other accounts.
"""

from __future__ import annotations

import os
import stat
from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, suppress
from fnmatch import fnmatchcase
from functools import partial
from typing import NamedTuple

from peer.kernel.base.shared_folder import fetch_marker
from peer.kernel.platform.files import (
    HAS_PERMISSION_BITS,
    O_DIRECTORY,
    SAFE_OPEN_FLAGS,
    set_file_mode,
)
from peer.kernel.platform.shell import quote_argument
from peer.kernel.platform.system import get_user_id
from peer.kernel.storage.paths import Identity, is_url
from peer.service.findings import Finding, Findings, finding_critical, finding_warn
from peer.trust.governance.verify_documents import verify_network_marker
from soma_protocol.errors import ShareDeniedError, ShareError
from soma_registry import layout
from soma_registry.interface import is_listed

_CHECK = "shared folder"
_MAX_PATHS = 20_000
_MAX_PATHS_SHOWN = 5
_GROUP_SHARED = stat.S_ISGID | stat.S_IRWXG
_OTHERS_ENTER = stat.S_IROTH | stat.S_IXOTH


class _Rule(NamedTuple):
    """The required mode of a path and, for a directory, the rules of its entries by glob."""

    mode: int
    entries: Mapping[str, _Rule] | None = None


class _Defect(NamedTuple):
    """A path, relative to the shared folder, that lacks some of its required mode bits."""

    parts: tuple[str, ...]
    status: os.stat_result
    rule: _Rule

    @property
    def check(self) -> str:
        if self.parts[0] == layout.PEERS and len(self.parts) > 1:
            return f"{self.parts[1]}: folder"
        return _CHECK

    @property
    def is_group_restricted(self) -> bool:
        """Whether this directory is set up for one group, and a repair would admit others."""
        mode = self.status.st_mode
        is_set_up_for_group = stat.S_ISDIR(mode) and mode & _GROUP_SHARED == _GROUP_SHARED
        return is_set_up_for_group and bool(self.rule.mode & stat.S_IRWXO & ~mode)

    @property
    def repaired_mode(self) -> int:
        return stat.S_IMODE(self.status.st_mode) | self.rule.mode


_FILE = _Rule(0o644)
_DOCUMENTS = _Rule(0o1777, {"*.json": _FILE})
_INBOX = _Rule(0o1777, {"*.page": _FILE})
_PAGES = _Rule(0o755, {"*.page": _FILE})
_JSON_FILES = _Rule(0o755, {"*.json": _FILE})
_PEER = _Rule(
    0o755,
    {
        "card.json": _FILE,
        "heartbeat.json": _FILE,
        "inbox": _INBOX,
        "outbox": _Rule(0o755, {"feed": _PAGES, "mail": _Rule(0o755, {"*": _PAGES})}),
        "receipts": _Rule(0o755, {"*": _JSON_FILES}),
        "links": _JSON_FILES,
        "blobs": _Rule(0o755, {"[0-9a-f]" * 64: _FILE}),
    },
)
_LAYOUT = {
    layout.MARKER: _FILE,
    layout.CHARTER: _DOCUMENTS,
    layout.ORDERS: _DOCUMENTS,
    layout.PEERS: _Rule(0o1777, {"*": _PEER}),
}


def check_share_permissions(identity: Identity) -> Findings:
    """Report the paths in an identity's shared folder that other accounts cannot use."""
    root = identity.share
    if not HAS_PERMISSION_BITS or is_url(root):
        return
    try:
        with suppress(ShareDeniedError):  # The marker's own mode may be the defect.
            verify_network_marker(fetch_marker(root), identity.network, identity.cluster)
        root_mode = os.stat(root).st_mode
    except (ShareError, OSError):
        return  # The folder check reports a folder that is missing or holds another network.
    is_shared = bool(root_mode & (stat.S_IXGRP | stat.S_IXOTH))
    if not is_shared:
        yield finding_warn(
            _CHECK,
            f"only the owner can access the shared folder {root}",
            f"if members use other accounts, its owner runs `chmod go+rx {quote_argument(root)}`",
        )
    groups: dict[tuple[str, int, bool], list[_Defect]] = {}
    for defect in _find_defects(root):
        key = (defect.check, defect.status.st_uid, defect.is_group_restricted)
        groups.setdefault(key, []).append(defect)
    for defects in groups.values():
        yield _describe_defects(root, defects, is_shared=is_shared)


def _find_defects(root: str) -> Iterator[_Defect]:
    """Walk the layout breadth first, so that a flooded inbox cannot hide the top directories."""
    pending: deque[tuple[tuple[str, ...], Mapping[str, _Rule]]] = deque([((), _LAYOUT)])
    visited = 0
    while pending:
        parent, rules = pending.popleft()
        with suppress(OSError), os.scandir(os.path.join(root, *parent)) as entries:
            for entry in entries:
                visited += 1
                if visited > _MAX_PATHS:
                    return
                rule = next((rules[glob] for glob in rules if fnmatchcase(entry.name, glob)), None)
                if rule is None or not is_listed(entry.name):
                    continue
                try:
                    status = entry.stat(follow_symlinks=False)
                except OSError:
                    continue
                if not _matches_type(status, rule):
                    continue
                parts = (*parent, entry.name)
                if rule.mode & ~status.st_mode:
                    yield _Defect(parts, status, rule)
                if rule.entries is not None:
                    pending.append((parts, rule.entries))


def _matches_type(status: os.stat_result, rule: _Rule) -> bool:
    if rule.entries is not None:
        return stat.S_ISDIR(status.st_mode)
    # A file with a second hard link may be a private file that another account linked here.
    return stat.S_ISREG(status.st_mode) and status.st_nlink == 1


def _describe_defects(root: str, defects: Sequence[_Defect], *, is_shared: bool) -> Finding:
    """Build one finding from defects with the same check name, owner and group restriction."""
    check = defects[0].check
    owner = defects[0].status.st_uid
    shown = defects[:_MAX_PATHS_SHOWN]
    names = ", ".join("/".join(defect.parts) for defect in shown)
    commands = " && ".join(
        f"chmod {defect.repaired_mode:o} {quote_argument(os.path.join(root, *defect.parts))}"
        for defect in shown
    )
    if len(defects) > len(shown):
        names += f" and {len(defects) - len(shown)} more"
    if defects[0].is_group_restricted:
        return finding_warn(
            check,
            f"accounts outside the directory's group lack access in {root}: {names}",
            f"if a member's account is not in that group, the owner runs `{commands}`",
        )
    text = f"wrong permissions for sharing with other accounts in {root}: {names}"
    report = finding_critical if is_shared and any(map(_blocks_reading, defects)) else finding_warn
    if owner == get_user_id():
        return report(check, text, f"`{commands}`", partial(_repair_defects, root, defects))
    return report(check, text, f"the owner (user id {owner}) runs `{commands}`")


def _blocks_reading(defect: _Defect) -> bool:
    """Return whether other accounts lose data. A closed inbox has a fallback (SEND-6)."""
    return defect.rule is not _INBOX and bool(
        defect.rule.mode & _OTHERS_ENTER & ~defect.status.st_mode
    )


def _repair_defects(root: str, defects: Sequence[_Defect]) -> None:
    """Repair every path that can be repaired, then raise the first OSError, if any."""
    errors = []
    for defect in defects:
        try:
            _repair_defect(root, defect)
        except FileNotFoundError:
            continue  # Recipients delete messages all the time.
        except OSError as error:
            errors.append(error)
    if errors:
        raise errors[0]


def _repair_defect(root: str, defect: _Defect) -> None:
    path = os.path.join(root, *defect.parts)
    with ExitStack() as descriptors:
        descriptor = os.open(root, os.O_RDONLY | O_DIRECTORY)
        descriptors.callback(os.close, descriptor)
        for name in defect.parts:
            flags = os.O_RDONLY | SAFE_OPEN_FLAGS
            descriptor = os.open(name, flags, dir_fd=descriptor)
            descriptors.callback(os.close, descriptor)
        status = os.fstat(descriptor)
        if status.st_uid != get_user_id() or not _matches_type(status, defect.rule):
            raise OSError(f"{path} was replaced after the check; run `peer doctor` again")
        set_file_mode(descriptor, stat.S_IMODE(status.st_mode) | defect.rule.mode)
        if defect.rule.mode & ~os.fstat(descriptor).st_mode:
            raise OSError(f"the drive ignores the mode of {path}; check its mount options")
