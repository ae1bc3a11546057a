"""A shared folder in memory that can hold what no `Share` would write."""

from __future__ import annotations

from soma_registry.memory import MemoryShare, Node


class EditableShare(MemoryShare):
    """A `MemoryShare` that a test can edit like the folder's host."""

    def put_special(self, path: str) -> None:
        """Create a special file, such as a link or FIFO, at `path`."""
        folder, name = self._resolve_parent(path)
        folder[name] = None

    def get_folder_nodes(self, folder: str) -> dict[str, Node]:
        """Return a folder's underlying dict, so that tests can add names that `write` rejects."""
        return self._resolve_folder(folder.split("/") if folder else [], folder)
