"""The shared folder of a simulated cluster, and the view that one machine has of it."""

from __future__ import annotations

from collections.abc import Callable
from copy import deepcopy

from soma_registry.memory import MemoryShare, Node

_Folder = dict[str, Node]


class ClusterShare(MemoryShare):
    """A shared folder that passes the path of each written file to `on_write`."""

    on_write: Callable[[str], None] | None = None

    @property
    def tree(self) -> _Folder:
        """The root folder itself, and no copy."""
        return self._root

    def write(self, path: str, data: bytes) -> None:
        """Write a file, and report it."""
        super().write(path, data)
        if self.on_write is not None:
            self.on_write(path)


class MachineShare(MemoryShare):
    """A machine's replica of a synchronised folder, which keeps working while it is cut off."""

    def __init__(self, origin: ClusterShare) -> None:
        self._origin = origin
        self._root = origin.tree
        self._base: _Folder = {}  # The content at the time of the cut.

    @property
    def is_cut_off(self) -> bool:
        """Whether it neither sends nor receives changes."""
        return self._root is not self._origin.tree

    @property
    def gone(self) -> bool:  # type: ignore[override]
        """Whether the folder is unreachable."""
        return self._origin.gone and not self.is_cut_off

    def write(self, path: str, data: bytes) -> None:
        """Write a file, and report it if the other peers can see it."""
        if self.is_cut_off:
            super().write(path, data)
        else:
            self._origin.write(path, data)

    def set_cut_off(self, *, is_cut_off: bool) -> None:
        """Stop synchronising, or exchange the changes that both sides have made meanwhile."""
        if is_cut_off and not self.is_cut_off:
            self._base, self._root = deepcopy(self._root), deepcopy(self._root)
        elif self.is_cut_off and not is_cut_off:
            _merge_changes(self._base, self._root, self._origin.tree)
            self._base, self._root = {}, self._origin.tree


def _merge_changes(base: _Folder, replica: _Folder, origin: _Folder) -> None:
    """Apply a replica's changes since `base` to the origin, whose own changes win a conflict."""
    for name in sorted({*base, *replica}):
        old, new, current = base.get(name), replica.get(name), origin.get(name)
        if isinstance(new, dict) and isinstance(current, dict):
            _merge_changes(old if isinstance(old, dict) else {}, new, current)
        elif current == old and new is None:
            del origin[name]
        elif current == old:
            origin[name] = new
