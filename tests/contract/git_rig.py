"""The contract suite's rig for a git remote: a bare repository that checks every pushed object."""

from __future__ import annotations

import itertools
import subprocess
from contextlib import suppress
from pathlib import Path

from peer.home.clock import SystemClock
from peer.home.git_remote.mirror import RemoteMirror
from peer.home.git_remote.refs import create_ref
from soma_registry.git.objects import FILE, Node, add_object
from soma_registry.git.remote import GitError
from soma_registry.git.share import GitShare
from soma_registry.interface import Share

LINK = b"120000"
SUBMODULE = b"160000"


class GitRig:
    """A share on a file URL. The attacker is anyone who may push."""

    def __init__(self, home: Path) -> None:
        self.root = home / "team.git"
        self._away = home / "away.git"
        subprocess.run(["git", "init", "-q", "--bare", "--template=", self.root], check=True)
        with (self.root / "config").open("a") as config:
            config.write("[receive]\nfsckObjects = true\nautogc = false\n")
        self.mirror = RemoteMirror(self.root.as_uri(), home / "mirror")
        create_ref(self.mirror)
        self.git = GitShare(self.mirror, SystemClock())
        self.share: Share = self.git
        self._modes = itertools.cycle([LINK, SUBMODULE])

    def plant(self, path: str, mode: bytes, content: bytes) -> None:
        """Push a tree entry with any name and mode."""
        blobs: dict[str, bytes] = {}
        node = Node(mode, add_object(blobs, "blob", content))
        self.git.batching.edit(lambda tree: tree.put(path.split("/"), node), blobs)

    def put_special(self, path: str) -> None:
        self.plant(path, next(self._modes), b"/etc/passwd")

    def put_unlisted(self, folder: str) -> None:
        with self.git.batching.batch():
            for name in (".core.1f", "con.json", "a b", "new\nline", "\udcff", "dot.", "x" * 200):
                self.plant(f"{folder}/{name}".lstrip("/"), FILE, b"?")

    def set_gone(self, gone: bool) -> None:
        if gone and self.root.exists():
            self.root.rename(self._away)
        elif not gone and self._away.exists():
            self._away.rename(self.root)
        with suppress(GitError):  # Otherwise, reads would use the last fetch for another second.
            self.mirror.fetch()
