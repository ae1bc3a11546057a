"""The file operations of `Share` on the tree of a git ref.

Every member fetches the whole tree. A large attachment is therefore pushed to a ref of its own,
which only its readers fetch, and the tree holds a pointer to it (GIT-6). Symbolic links and
submodules count as special files.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from itertools import chain

from soma_protocol.errors import MissingError, OversizedError, ShareError
from soma_registry.git import objects
from soma_registry.git.objects import Folder, Node, Tree
from soma_registry.git.remote import InvalidRefError, LargeFile, MissingRefError, Remote
from soma_registry.git.sync import Clock, TreeSync
from soma_registry.interface import (
    Entry,
    Rank,
    check_entry_name,
    check_folder,
    is_listed,
    make_missing_error,
    make_oversized_error,
    make_special_file_error,
    read_sequentially,
    select_names,
    split_path,
)

# A ref of its own costs a push, which smaller attachments are not worth.
MAX_INLINE_ATTACHMENT_BYTES = 256 * 1024


class GitShare:
    """A `Share` on a ref that already exists.

    Attributes:
        batching: The snapshots and batches; see `soma_registry.batch`.
    """

    def __init__(self, remote: Remote, clock: Clock) -> None:
        self._remote = remote
        self.batching = self._sync = TreeSync(remote, clock)

    @property
    def on_progress(self) -> Callable[[], object]:
        """The callback that shows that a transfer is still running; see `ReportsProgress`."""
        return self._remote.on_progress

    @on_progress.setter
    def on_progress(self, callback: Callable[[], object]) -> None:
        self._remote.on_progress = callback

    def read(self, path: str, bytes_max: int) -> bytes:
        """Read a whole file; see `Share.read`."""
        content = self._open_file(path, bytes_max)
        if isinstance(content, LargeFile):  # Each planted pointer would otherwise cost a fetch.
            raise OversizedError("is a large attachment", "read it in ranges", path=path)
        return content

    def read_range(self, path: str, offset: int, bytes_max: int) -> bytes:
        """Read a byte range of a file; see `Share.read_range`."""
        content = self._open_file(path, objects.MAX_OBJECT_BYTES)
        if not isinstance(content, LargeFile):
            return content[offset : offset + bytes_max]
        try:
            return self._remote.large_files.read_range(content, offset, bytes_max)
        except (MissingRefError, InvalidRefError) as error:
            # The author notices the loss only if the pointer is gone too.
            self._sync.edit(lambda tree: tree.remove(split_path(path)))
            raise MissingError(
                "its content is missing from the git remote",
                "the author's next tick uploads it again",
                path=path,
            ) from error

    def read_many(
        self, paths: Sequence[str], bytes_max: int, known: Sequence[bytes | None] | None = None
    ) -> list[bytes | ShareError | None]:
        """Read several files, returning None for unchanged ones; see `Share.read_many`."""
        return read_sequentially(self.read, paths, bytes_max, known)

    def list_entries(self, folder: str, names_max: int, rank: Rank | None = None) -> list[Entry]:
        """List a folder's names with their file sizes; see `Share.list_entries`."""
        parts = check_folder(folder)

        def list_with_sizes(tree: Tree) -> list[Entry]:
            nodes = _resolve_folder(tree, parts, folder)
            names = select_names(nodes, names_max, rank, is_listed)
            return [Entry(name, self._get_size(nodes[name])) for name in names]

        return self._sync.read(list_with_sizes)

    def list_names(self, folder: str, names_max: int, rank: Rank | None = None) -> list[str]:
        """List the names in a folder; see `Share.list_names`."""
        nodes = self._read_folder(check_folder(folder), folder)
        return select_names(nodes, names_max, rank, is_listed)

    def write(self, path: str, data: bytes) -> None:
        """Create or replace a file; see `Share.write`."""
        self._check_writable(path)
        self._put_blob(path, objects.FILE, data)

    def write_chunks(self, path: str, parts: Iterable[bytes]) -> None:
        """Create or replace a file from chunks; see `Share.write_chunks`."""
        self._check_writable(path)
        chunks = iter(parts)
        start = b""
        for chunk in chunks:
            start += chunk
            if len(start) > MAX_INLINE_ATTACHMENT_BYTES:
                file = self._remote.large_files.upload(path, chain([start], chunks))
                self._put_blob(path, objects.POINTER, objects.encode_pointer(file))
                return
        self._put_blob(path, objects.FILE, start)

    def remove(self, path: str) -> None:
        """Remove a file or whole folder; see `Share.remove`."""
        names = split_path(path)
        file = self._sync.read(lambda tree: self._sync.resolve_pointer(_resolve_node(tree, path)))
        if file is not None:  # The home that uploaded it may have been lost since.
            self._remote.large_files.track(file.commit, path)
        self._sync.edit(lambda tree: tree.remove(names))

    def remove_many(self, folder: str, names: Sequence[str]) -> int:
        """Remove several entries of a folder and count them; see `Share.remove_many`."""
        parts = check_folder(folder)
        for name in names:
            check_entry_name(name)
        existing = self._read_folder(parts, folder).keys() & names

        def remove_existing(tree: Tree) -> None:
            for name in existing:
                tree.remove([*parts, name])

        self._sync.edit(remove_existing)
        return len(existing)

    def make_folder(self, path: str, shared: bool = False) -> None:
        """Create a folder, which is an empty tree, and its parents; see `Share.make_folder`."""
        names = split_path(path)
        try:
            self._read_folder(names, path)
        except MissingError:
            self._sync.edit(lambda tree: tree.make_folder(names))

    def _read_folder(self, names: Sequence[str], path: str) -> Folder:
        return self._sync.read(lambda tree: _resolve_folder(tree, names, path))

    def _open_file(self, path: str, bytes_max: int) -> bytes | LargeFile:
        """Return the content of a file in the tree, or the large file that it points to."""
        split_path(path)
        bytes_max = min(bytes_max, objects.MAX_OBJECT_BYTES)

        def open_in(tree: Tree) -> bytes | LargeFile:
            node = _resolve_node(tree, path)
            if file := self._sync.resolve_pointer(node):
                return file
            if not isinstance(node, Node) or node.mode != objects.FILE:
                raise make_special_file_error(path, "not a regular file")
            if self._sync.get_blob_size(node.id) > bytes_max:
                raise make_oversized_error(path, bytes_max)
            return self._sync.read_blob(node.id)

        return self._sync.read(open_in)

    def _get_size(self, node: Node | Folder) -> int | None:
        if isinstance(node, Node) and node.mode == objects.FILE:
            return self._sync.get_blob_size(node.id)
        file = self._sync.resolve_pointer(node)
        return file.size if file else None

    def _check_writable(self, path: str) -> None:
        *parents, name = split_path(path)
        node = self._read_folder(parents, path).get(name)
        if isinstance(node, dict) or (node is not None and node.mode == objects.FOLDER):
            raise make_special_file_error(path, "is a folder")

    def _put_blob(self, path: str, mode: bytes, content: bytes) -> None:
        blobs: dict[str, bytes] = {}
        node = Node(mode, objects.add_object(blobs, "blob", content))
        self._sync.edit(lambda tree: tree.put(split_path(path), node), blobs)


def _resolve_folder(tree: Tree, names: Sequence[str], path: str) -> Folder:
    folder = tree.root
    for name in names:
        if name not in folder:
            raise make_missing_error(path)
        child = tree.open_folder(folder, name)
        if child is None:
            raise make_special_file_error(path, "not a folder")
        folder = child
    return folder


def _resolve_node(tree: Tree, path: str) -> Node | Folder:
    *parents, name = split_path(path)
    node = _resolve_folder(tree, parents, path).get(name)
    if node is None:
        raise make_missing_error(path)
    return node
