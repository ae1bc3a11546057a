"""An in-memory `Share` backend, on which `peer simulate` runs its clusters.

Folders are dicts, files are bytes, and special files (links, FIFOs, sockets, devices) are None. It
follows SHARE-1 to SHARE-15, and a stateful test in `tests/contract` checks
that it matches the folder backend. It has no modes, space limits or power cuts.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import lru_cache

from soma_protocol.errors import (
    ShareError,
    ShareUnavailableError,
)
from soma_registry.interface import (
    Entry,
    Rank,
    check_entry_name,
    check_folder,
    check_path,
    is_listed,
    make_missing_error,
    make_oversized_error,
    make_special_file_error,
    read_sequentially,
    select_names,
    split_path,
)

_is_listed_cached = lru_cache(maxsize=16_384)(is_listed)

Node = dict[str, "Node"] | bytes | None


class MemoryShare:
    """An in-memory `Share`. Set `gone` to True to simulate an unmounted drive."""

    def __init__(self) -> None:
        self.gone = False
        self._root: dict[str, Node] = {}

    def read(self, path: str, bytes_max: int) -> bytes:
        """Read a whole file; see `Share.read`."""
        node = self._resolve_node(split_path(path), path)
        if not isinstance(node, bytes):
            raise make_special_file_error(path, "not a regular file")
        if len(node) > bytes_max:
            raise make_oversized_error(path, bytes_max)
        return node

    def read_range(self, path: str, offset: int, bytes_max: int) -> bytes:
        """Read a byte range of a file; see `Share.read_range`."""
        node = self._resolve_node(split_path(path), path)
        if not isinstance(node, bytes):
            raise make_special_file_error(path, "not a regular file")
        return node[offset : offset + bytes_max]

    def read_many(
        self, paths: Sequence[str], bytes_max: int, known: Sequence[bytes | None] | None = None
    ) -> list[bytes | ShareError | None]:
        """Read several files, returning None for unchanged ones; see `Share.read_many`."""
        return read_sequentially(self.read, paths, bytes_max, known)

    def list_entries(self, folder: str, names_max: int, rank: Rank | None = None) -> list[Entry]:
        """List a folder's names with their file sizes; see `Share.list_entries`."""
        nodes = self._resolve_folder(check_folder(folder), folder)
        return [
            Entry(name, len(node) if isinstance(node, bytes) else None)
            for name in _list_visible_names(nodes, names_max, rank)
            for node in [nodes[name]]
        ]

    def list_names(self, folder: str, names_max: int, rank: Rank | None = None) -> list[str]:
        """List the names in a folder; see `Share.list_names`."""
        return _list_visible_names(
            self._resolve_folder(check_folder(folder), folder), names_max, rank
        )

    def write(self, path: str, data: bytes) -> None:
        """Create or replace a file; see `Share.write`."""
        folder, name = self._resolve_parent(path)
        if isinstance(folder.get(name), dict):
            raise make_special_file_error(path, "is a folder")
        folder[name] = bytes(data)

    def write_chunks(self, path: str, parts: Iterable[bytes]) -> None:
        """Create or replace a file from chunks; see `Share.write_chunks`."""
        self._resolve_parent(path)
        self.write(path, b"".join(parts))

    def remove(self, path: str) -> None:
        """Remove a file or whole folder; see `Share.remove`."""
        folder, name = self._resolve_parent(path)
        if name not in folder:
            raise make_missing_error(path)
        del folder[name]

    def remove_many(self, folder: str, names: Sequence[str]) -> int:
        """Remove several entries of a folder and count them; see `Share.remove_many`."""
        parts = check_folder(folder)
        for name in names:
            check_entry_name(name)
        nodes = self._resolve_folder(parts, folder)
        existing = [name for name in dict.fromkeys(names) if name in nodes]
        for name in existing:
            del nodes[name]
        return len(existing)

    def make_folder(self, path: str, shared: bool = False) -> None:
        """Create a folder and its missing parents; see `Share.make_folder`."""
        parts = check_path(path)
        for depth, name in enumerate(parts):
            self._resolve_folder(parts[:depth], path).setdefault(name, {})
        self._resolve_folder(parts, path)

    def _resolve_parent(self, path: str) -> tuple[dict[str, Node], str]:
        parts = split_path(path)
        return self._resolve_folder(parts[:-1], path), parts[-1]

    def _resolve_folder(self, parts: Sequence[str], path: str) -> dict[str, Node]:
        node = self._resolve_node(parts, path)
        if not isinstance(node, dict):
            raise make_special_file_error(path, "not a folder")
        return node

    def _resolve_node(self, parts: Sequence[str], path: str) -> Node:
        if self.gone:
            raise ShareUnavailableError(
                "the shared folder is missing", "check that the drive is mounted"
            )
        node: Node = self._root
        for name in parts:
            if not isinstance(node, dict):
                raise make_special_file_error(path, "not a folder")
            try:
                node = node[name]
            except KeyError:
                raise make_missing_error(path) from None
        return node


def _list_visible_names(nodes: dict[str, Node], names_max: int, rank: Rank | None) -> list[str]:
    if rank is None and names_max >= len(nodes):
        return sorted(filter(_is_listed_cached, nodes))
    return select_names(nodes, names_max, rank, _is_listed_cached)
