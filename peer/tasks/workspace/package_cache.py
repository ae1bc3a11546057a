"""Keep one package cache for each repository, which no result can change.

Setup runs code from the checkout, so a shared writable cache would let one result plant packages
that make later checks pass. Instead, every checkout has a HOME of its own, which starts as a copy
of the cache. Only a successful setup of the submitter's own commit is saved as the new cache.

A saved cache is a *generation*, a directory that never changes and whose name is never used again.
Any number of runs can therefore copy it at once. Both copies are made inside the sandbox, because
the content may be hostile to the owner of this machine.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from peer.core.local_peer import LocalPeer
from peer.platform.deletion import delete_tree, make_accessible
from peer.platform.shell import quote_posix
from peer.storage.paths import make_private_folder
from peer.storage.tasks.merge_queues import MergeQueue
from peer.tasks.workspace.repository_data import KEEP_UNUSED_MS, PACKAGES, locate_repository_data

# Relative to HOME. `.cache` serves pip, uv, pnpm, Yarn 1, Corepack and Go's builds.
_CACHED_DIRECTORIES = (
    ".cache",
    "Library/Caches",
    ".local/share/uv/python",
    ".npm/_cacache",
    ".yarn/berry",
    ".cargo/registry",
    ".cargo/git",
    "go/pkg",
)
_COMPLETE = "complete"  # Created next to the saved directories once all of them are copied.

# HOME and the working directory are separate mounts, so hard links between them fail. pnpm would
# react by putting its store into the working directory, and uv by printing a warning. Yarn 1 avoids
# HOME if it runs as root.
_HOME_SETTINGS = {
    ".config/pnpm/rc": "store-dir=~/.cache/pnpm-store\n",
    ".config/pnpm/config.yaml": "storeDir: ~/.cache/pnpm-store\n",
    ".config/uv/uv.toml": 'link-mode = "copy"\n',
    ".yarnrc": "cache-folder ./.cache/yarn\n",
}


def prepare_home(directory: str) -> None:
    """Create a sandbox's HOME with the settings of package managers, unless it exists."""
    if os.path.lexists(directory):
        make_accessible(directory)
        return
    for name, text in _HOME_SETTINGS.items():
        path = Path(directory, name)
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text, encoding="ascii")


class PackageCache:
    """The package cache of one repository.

    Attributes:
        directory: The parent of the generations. A sandbox may read it.
    """

    def __init__(self, peer: LocalPeer, queue: MergeQueue) -> None:
        self._peer = peer
        self._root = queue.state.root
        directory = locate_repository_data(peer, queue, PACKAGES)
        make_private_folder(directory)
        self.directory = os.path.realpath(directory)

    def is_current(self) -> bool:
        """Return whether the cache was saved from the commit at which the queue starts."""
        return self._find_latest().endswith(self._root)

    def build_restore_script(self) -> str:
        """Return shell statements that copy the cache into a new HOME."""
        latest = self._find_latest()
        # Each generation inherits the packages of the last, so start afresh every 30 days.
        is_expired = not latest.startswith(self._name_generation()[:6])
        if not latest or (is_expired and not self.is_current()):
            return ""
        source = quote_posix(os.path.join(self.directory, latest, "home"))
        # If the generation was removed meanwhile, the copy may be incomplete.
        return (
            f'{{ cp -RPp {source}/. "$HOME" && [ -d {source} ]; }} 2>/dev/null ||'
            f' (cd "$HOME" && chmod -R u+w . && rm -rf {" ".join(_CACHED_DIRECTORIES)})\n'
        )

    @contextmanager
    def save_generation(self, staging: str) -> Iterator[str]:
        """Yield shell statements that save HOME after a successful setup; then publish the copy.

        Args:
            staging: A new directory in a trusted parent, which the sandbox must be able to write.
        """
        make_private_folder(staging)
        staging = os.path.realpath(staging)
        target = quote_posix(os.path.join(staging, "home"))
        yield (
            f'[ "$status" != 0 ] || (cd "$HOME" && mkdir {target} &&\n'
            f"for name in {' '.join(_CACHED_DIRECTORIES)}; do\n"
            f'  [ -d "$name" ] || continue\n'
            f'  mkdir -p {target}/"$name" && cp -RPp "$name"/. {target}/"$name" || exit\n'
            f"done && : >{quote_posix(os.path.join(staging, _COMPLETE))})\n"
        )
        if not os.path.lexists(os.path.join(staging, _COMPLETE)):
            return
        name = self._name_generation()
        with suppress(OSError):  # A concurrent run may publish or remove a generation too.
            os.rename(staging, os.path.join(self.directory, name))
            for older in [other for other in os.listdir(self.directory) if other < name]:
                os.rename(os.path.join(self.directory, older), staging)
                delete_tree(staging)

    def _find_latest(self) -> str:
        return max(os.listdir(self.directory), default="")

    def _name_generation(self) -> str:
        period, elapsed_ms = divmod(self._peer.clock.wall_ms(), KEEP_UNUSED_MS)
        return f"{period:06}-{elapsed_ms:010}-{self._root}"
