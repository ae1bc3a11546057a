"""Make every directory pass for a network drive, whose operations a test can count and hold up."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from fnmatch import fnmatch
from typing import Any

import pytest

from soma_registry.folder import FolderShare

_VERBS = {
    "read": "read",
    "list_names": "list",
    "list_entries": "list",
    "write_chunks": "write",
    "remove": "remove",
}
_MAX_HOLD_S = 30


class FileServer:
    """The operations that reach any `FolderShare`, each as its verb, a space and its path.

    Attributes:
        begun: The operations in the order in which they have begun.
        ended: Those that have succeeded.
        errors: The exception for the operations that match a pattern.
    """

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.begun: list[str] = []
        self.ended: list[str] = []
        self.errors: dict[str, Exception] = {}
        self._gates: dict[str, threading.Event] = {}
        monkeypatch.setattr("peer.home.shared_folder.find_remote_mount_type", lambda path: "nfs4")
        for method, verb in _VERBS.items():
            monkeypatch.setattr(FolderShare, method, self._wrap(verb, getattr(FolderShare, method)))

    def _wrap(self, verb: str, method: Callable[..., Any]) -> Callable[..., Any]:
        def serve(share: FolderShare, path: str, *arguments: Any) -> Any:
            self.begun.append(operation := f"{verb} {path}")
            for pattern, gate in self._gates.copy().items():
                if fnmatch(operation, pattern):
                    assert gate.wait(_MAX_HOLD_S), f"{operation} was never released"
            for pattern, error in self.errors.copy().items():
                if fnmatch(operation, pattern):
                    raise error
            result = method(share, path, *arguments)
            self.ended.append(operation)
            return result

        return serve

    @contextmanager
    def holding(self, pattern: str) -> Iterator[None]:
        """Let the matching operations hang until the block ends."""
        gate = self._gates[pattern] = threading.Event()
        try:
            yield
        finally:
            del self._gates[pattern]
            gate.set()

    def list_begun(self, pattern: str) -> list[str]:
        """Return the matching operations that have begun."""
        return [operation for operation in self.begun.copy() if fnmatch(operation, pattern)]

    def list_ended(self, pattern: str) -> list[str]:
        """Return the matching operations that have succeeded."""
        return [operation for operation in self.ended.copy() if fnmatch(operation, pattern)]

    def clear(self) -> None:
        """Forget the operations so far."""
        self.begun, self.ended = [], []
