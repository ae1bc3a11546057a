"""Baselines that store one file per message: raw files and `mailbox.Maildir`."""

from __future__ import annotations

import mailbox
import os
from collections.abc import Sequence


def sync_folder(path: str) -> None:
    """Flush a directory's entries to disk."""
    sync_file(path, os.O_RDONLY | os.O_DIRECTORY)


def sync_file(path: str, flags: int = os.O_RDONLY) -> None:
    """Flush a file to disk."""
    descriptor = os.open(path, flags)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


class RawFiles:
    """The minimum cost of a durable file: write, fsync, rename, fsync file and directory."""

    def __init__(self, folder: str) -> None:
        os.mkdir(folder)
        self._folder = folder
        self._sent = 0
        self._received = 0

    def send(self, bodies: Sequence[bytes]) -> None:
        for body in bodies:
            self._sent += 1
            self._write_durably(f"{self._folder}/{self._sent}", body)

    def _write_durably(self, path: str, body: bytes) -> None:
        temporary = f"{path}.new"
        descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o644)
        try:
            os.write(descriptor, body)
            os.fsync(descriptor)
        finally:
            os.close(descriptor)
        os.rename(temporary, path)
        sync_file(path)
        sync_folder(self._folder)

    def receive(self, count: int) -> None:
        for _ in range(count):
            self._received += 1
            path = f"{self._folder}/{self._received}"
            with open(path, "rb") as file:
                file.read()
            os.unlink(path)

    def close(self) -> None:
        pass


class Maildir:
    """`mailbox.Maildir` with its defaults: `add` syncs the file but not its directory."""

    def __init__(self, folder: str) -> None:
        self._maildir = mailbox.Maildir(folder)

    def send(self, bodies: Sequence[bytes]) -> None:
        for body in bodies:
            self._maildir.add(body)

    def receive(self, count: int) -> None:
        keys = self._maildir.keys()
        if len(keys) != count:
            raise RuntimeError(f"{len(keys)} messages in the Maildir, not {count}")
        for key in keys:
            self._maildir.get_bytes(key)
            self._maildir.remove(key)

    def close(self) -> None:
        self._maildir.close()
