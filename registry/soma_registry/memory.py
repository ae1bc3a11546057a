"""A shared folder in memory, for tests and the simulator: the contract with nothing underneath.

Folders are dicts, files are bytes, everything else (link, FIFO, socket, device) is None. It keeps
SHARE-1 to SHARE-17 and SHARE-19 to SHARE-21 in the simplest words; the state machine in
tests/contract proves that `folder` says the same.
It does *not* know modes, space or power cuts; `faulty` adds what goes wrong.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import lru_cache

from soma_protocol.errors import (
    MissingError,
    OversizedError,
    ShareError,
    ShareUnavailableError,
    SpecialFileError,
)
from soma_registry.interface import (
    Entry,
    Rank,
    check_entry_name,
    check_folder,
    check_path,
    is_listed,
    read_sequentially,
    select_names,
    split_path,
)

_is_listed_cached = lru_cache(maxsize=16_384)(is_listed)

Node = dict[str, "Node"] | bytes | None


class MemoryShare:
    """A `Share` whose root is a dict. Set `gone` to take it away, clear it to bring it back."""

    def __init__(self) -> None:
        self.gone = False
        self._root: dict[str, Node] = {}

    def read(self, path: str, bytes_max: int) -> bytes:
        """See `Share.read`."""
        node = self._resolve_node(split_path(path), path)
        if not isinstance(node, bytes):
            raise SpecialFileError(f"{path}: not a regular file; its owner can remove it")
        if len(node) > bytes_max:
            raise OversizedError(f"{path}: more than {bytes_max} bytes; ignored until replaced")
        return node

    def read_range(self, path: str, offset: int, bytes_max: int) -> bytes:
        """See `Share.read_part`."""
        node = self._resolve_node(split_path(path), path)
        if not isinstance(node, bytes):
            raise SpecialFileError(f"{path}: not a regular file; its owner can remove it")
        return node[offset : offset + bytes_max]

    def read_many(
        self, paths: Sequence[str], bytes_max: int, known: Sequence[bytes | None] | None = None
    ) -> list[bytes | ShareError | None]:
        """See `Share.read_many`."""
        return read_sequentially(self.read, paths, bytes_max, known)

    def list_entries(self, folder: str, names_max: int, rank: Rank | None = None) -> list[Entry]:
        """See `Share.entries`."""
        nodes = self._resolve_folder(check_folder(folder), folder)
        return [
            Entry(name, len(node) if isinstance(node, bytes) else None)
            for name in _list_visible_names(nodes, names_max, rank)
            for node in [nodes[name]]
        ]

    def list_names(self, folder: str, names_max: int, rank: Rank | None = None) -> list[str]:
        """See `Share.names`."""
        return _list_visible_names(
            self._resolve_folder(check_folder(folder), folder), names_max, rank
        )

    def write(self, path: str, data: bytes) -> None:
        """See `Share.place`."""
        folder, name = self._resolve_parent(path)
        if isinstance(folder.get(name), dict):
            raise SpecialFileError(f"{path}: a folder stands there; its owner can remove it")
        folder[name] = bytes(data)

    def write_chunks(self, path: str, parts: Iterable[bytes]) -> None:
        """See `Share.place_file`."""
        self._resolve_parent(path)
        self.write(path, b"".join(parts))

    def remove(self, path: str) -> None:
        """See `Share.remove`."""
        folder, name = self._resolve_parent(path)
        if name not in folder:
            raise _missing_error(path)
        del folder[name]

    def remove_many(self, folder: str, names: Sequence[str]) -> int:
        """See `Share.clear`."""
        parts = check_folder(folder)
        for name in names:
            check_entry_name(name)
        nodes = self._resolve_folder(parts, folder)
        there = [name for name in dict.fromkeys(names) if name in nodes]
        for name in there:
            del nodes[name]
        return len(there)

    def make_folder(self, path: str, shared: bool = False) -> None:
        """See `Share.make_folder`."""
        parts = check_path(path)
        for depth, name in enumerate(parts):
            self._resolve_folder(parts[:depth], path).setdefault(name, {})
        self._resolve_folder(parts, path)

    def put_special(self, path: str) -> None:
        """Let something that is neither file nor folder stand at `path`: what tests need."""
        folder, name = self._resolve_parent(path)
        folder[name] = None

    def get_folder_nodes(self, folder: str) -> dict[str, Node]:
        """The dict of a folder itself, for tests that put there what the port refuses."""
        return self._resolve_folder(folder.split("/") if folder else [], folder)

    def _resolve_parent(self, path: str) -> tuple[dict[str, Node], str]:
        parts = split_path(path)
        return self._resolve_folder(parts[:-1], path), parts[-1]

    def _resolve_folder(self, parts: Sequence[str], path: str) -> dict[str, Node]:
        node = self._resolve_node(parts, path)
        if not isinstance(node, dict):
            raise _not_a_folder_error(path)
        return node

    def _resolve_node(self, parts: Sequence[str], path: str) -> Node:
        if self.gone:
            raise ShareUnavailableError("the root is gone; is the drive mounted?")
        node: Node = self._root
        for name in parts:
            if not isinstance(node, dict):
                raise _not_a_folder_error(path)
            try:
                node = node[name]
            except KeyError:
                raise _missing_error(path) from None
        return node


def _not_a_folder_error(path: str) -> SpecialFileError:
    return SpecialFileError(f"{path}: not a folder; its owner can remove what stands there")


def _missing_error(path: str) -> MissingError:
    return MissingError(f"{path}: no such name; it may appear later")


def _list_visible_names(nodes: dict[str, Node], names_max: int, rank: Rank | None) -> list[str]:
    if rank is None and names_max >= len(nodes):
        return sorted(filter(_is_listed_cached, nodes))
    return select_names(nodes, names_max, rank, _is_listed_cached)
