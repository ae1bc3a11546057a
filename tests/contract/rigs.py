"""Test rigs that let the contract suite run against every share backend.

A rig holds a share and simulates what an attacker or a failing drive can do to it: plant special
files, plant unsafe names and remove the root. To run the whole suite against a new backend, add its
rig to `RIG_FACTORIES`.
"""

from __future__ import annotations

import itertools
import os
from collections.abc import Callable
from pathlib import Path
from typing import Protocol

import pytest

from peer.home.storage.paths import Identity
from soma_protocol.file_encryption import make_cluster_key
from soma_registry.drive.share import DriveShare
from soma_registry.encrypted import EncryptedShare
from soma_registry.folder import FolderShare
from soma_registry.interface import Share
from soma_registry.platform import SUPPORTS_DIR_FD
from tests.contract.git_rig import GitRig
from tests.simulation.simulator.batching import BatchingView
from tests.simulation.simulator.drive import Drive
from tests.simulation.simulator.rng import SeededRng
from tests.support.editable_share import EditableShare
from tests.support.faulty_share import FaultyShare
from tests.support.plaintext import AllKeys

FOLDER_ACCESS_MODES = [
    pytest.param(True, id="by descriptor", marks=pytest.mark.posix),
    pytest.param(False, id="by path"),
]


class Rig(Protocol):
    """A share together with the ways to tamper with it."""

    share: Share

    def put_special(self, path: str) -> None:
        """Create a link or FIFO at `path`, whose parent exists and which is not a folder."""

    def put_unlisted(self, folder: str) -> None:
        """Create hidden and unsafe names in `folder`, which listings must omit."""

    def set_gone(self, gone: bool) -> None:
        """Remove the root, or restore it unchanged."""


class MemoryRig:
    def __init__(self) -> None:
        self.memory = EditableShare()
        self.share: Share = self.memory

    def put_special(self, path: str) -> None:
        self.memory.put_special(path)

    def put_unlisted(self, folder: str) -> None:
        prefix = f"{folder}/" if folder else ""
        self.memory.write(f"{prefix}.core.1f", b"half a pa")
        node = self.memory.get_folder_nodes(folder)
        node.update(dict.fromkeys(["con.json", "a b", "ä", "new\nline", "dot.", "x" * 200], b"?"))

    def set_gone(self, gone: bool) -> None:
        self.memory.gone = gone


class FaultyRig(MemoryRig):
    def __init__(self) -> None:
        super().__init__()
        self.share = FaultyShare(self.memory)


class EncryptedRig(MemoryRig):
    def __init__(self) -> None:
        super().__init__()
        identity = Identity(name="core", cluster="lab", network="", share="", key="")
        keys = AllKeys(identity, {}, lambda: [make_cluster_key(bytes(32))])
        self.share = EncryptedShare(self.memory, keys)


class ViewRig(MemoryRig):
    """One machine's view of a healthy simulated drive."""

    def __init__(self, *, defers_writes: bool = False) -> None:
        super().__init__()
        drive = Drive(lambda: 0, lambda ms: None)
        drive.store = self.memory
        view = drive.mount("core", SeededRng("contract"))
        self.share = BatchingView(view) if defers_writes else view


class FolderRig:
    """A folder share, accessed by descriptor (POSIX) or by path (Windows)."""

    def __init__(self, home: Path, by_descriptor: bool = SUPPORTS_DIR_FD) -> None:
        self.root = home / "share"
        self.away = home / "away"
        self.target = home / "secret"
        self.target.write_bytes(b"not yours")
        counter = itertools.count()
        self.folder = FolderShare.create(str(self.root), "core", lambda: f"{next(counter):08x}")
        self.folder.by_descriptor = by_descriptor
        self.share: Share = self.folder
        self._kinds = itertools.cycle(["link", "fifo", "dangling", "to a folder"])

    def put_special(self, path: str) -> None:
        if os.name != "posix":
            pytest.skip("needs posix")
        location = self.root / path
        if location.is_symlink() or location.exists():
            location.unlink()
        match next(self._kinds):
            case "link":
                location.symlink_to(self.target)
            case "fifo":
                os.mkfifo(location)
            case "dangling":
                location.symlink_to("nowhere")
            case _:
                location.symlink_to(self.root)

    def put_unlisted(self, folder: str) -> None:
        names = [".core.1f", "a b", "a;b", "ä", "x" * 200]
        if os.name == "posix":
            names += ["con.json", "new\nline", os.fsdecode(b"\xff"), "dot."]
        for name in names:
            (self.root / folder / name).write_bytes(b"?")

    def set_gone(self, gone: bool) -> None:
        if gone and self.root.exists():
            self.root.rename(self.away)
        elif not gone and self.away.exists():
            self.away.rename(self.root)


class DriveRig(FolderRig):
    """A folder share that is taken for a network drive."""

    def __init__(self, home: Path) -> None:
        super().__init__(home)
        counter = itertools.count()
        remote = FolderShare(str(self.root), "core", lambda: f"{next(counter):08x}", is_remote=True)
        self.share = self.drive = DriveShare(remote, lambda: 0)


def make_nats_rig() -> Rig:
    """Create a NATS rig, or skip the test if the client or server is not installed."""
    pytest.importorskip("nats")
    from tests.contract.nats_rig import NatsRig

    return NatsRig()


def make_rig(name: str, home: Path) -> Rig:
    """Create the rig of the named backend, with an empty share."""
    return RIG_FACTORIES[name](home)


RIG_FACTORIES: dict[str, Callable[[Path], Rig]] = {
    "memory": lambda home: MemoryRig(),
    "faulty": lambda home: FaultyRig(),
    "encrypted": lambda home: EncryptedRig(),
    "simulated view": lambda home: ViewRig(),
    "simulated batches": lambda home: ViewRig(defers_writes=True),
    "folder": FolderRig,
    "folder by path": lambda home: FolderRig(home, by_descriptor=False),
    "drive": DriveRig,
    "git": GitRig,
    "nats": lambda home: make_nats_rig(),
}
RIG_PARAMS = [
    pytest.param(name, marks=pytest.mark.integration if name in ("git", "nats") else ())
    for name in RIG_FACTORIES
]
