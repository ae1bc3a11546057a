"""Identify a task's work across attempts and rebases, to notice that it has failed before."""

from __future__ import annotations

import hashlib
import io
import os
import re
from collections.abc import Sequence
from contextlib import suppress
from itertools import islice

from peer.coding.tasks.git.command import Git
from peer.platform.untrusted_files import copy_untrusted_file
from soma_protocol.errors import UsageError

COMMIT_PREFIX = "commit:"  # Marks a fingerprint that is a failed commit in the local mirror.
_MAX_PATCH_BYTES = 16 << 20
_MAX_FILES = 1_000
_MAX_FILE_BYTES = 1 << 20


def fingerprint_change(git: Git, base: str, tree: str, commands: Sequence[str]) -> str:
    """Hash the check's commands and the changed lines, without their positions or neighbours."""
    options = ("-p", "-U0", "--text", "--no-renames")
    patch = git.run_bounded("diff-tree", *options, base, tree, max_bytes=_MAX_PATCH_BYTES)
    change = tree.encode() if patch.error else re.sub(rb"(?m)^(@@|index ).*", b"", patch.stdout)
    return hashlib.sha256(ascii(commands).encode() + change).hexdigest()


def list_failed_commits(git: Git, fingerprints: Sequence[str]) -> list[str]:
    """Return the commits that some untrusted fingerprints name, if this repository has them."""
    names = re.findall(rf"{COMMIT_PREFIX}([0-9a-f]{{40,64}})", " ".join(fingerprints))
    return [name for name in names if git.resolve_commit(f"{name}^")]


def fingerprint_directory(directory: str) -> str:
    """Hash an untrusted directory's files; return "" if there are none or too many."""
    walk = (os.path.join(parent, name) for parent, _, names in os.walk(directory) for name in names)
    paths = sorted(islice(walk, _MAX_FILES + 1))
    if not 0 < len(paths) <= _MAX_FILES:
        return ""
    digest = hashlib.sha256()
    for path in paths:
        name = os.path.relpath(path, directory)
        content = io.BytesIO()
        with suppress(OSError):
            status = os.lstat(path)
            try:
                copy_untrusted_file(directory, name, content, _MAX_FILE_BYTES)
            except UsageError:  # It is large, or not a regular file.
                content.write(str(status.st_mtime_ns).encode())
            digest.update(ascii((name, status.st_mode, status.st_size)).encode())
        digest.update(content.getvalue())
    return digest.hexdigest()
