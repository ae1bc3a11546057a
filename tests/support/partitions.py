"""Cut a machine off from a shared folder that a sync tool copies."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from peer.home.shared_folder import open_share
from soma_registry.interface import Share
from tests.support.agent_machines import Machine
from tests.support.moves import Shop


@contextmanager
def cut_off(shop: Shop, machine: Machine) -> Iterator[Path]:
    """Give a machine its own copy of the folder, and yield that. Then merge its changes back.

    If both sides have changed a file, the version of the other machines wins.
    """
    shared, island = shop.laptop.share, machine.base / "island"
    before = _read_files(shared)
    shutil.copytree(shared, island)

    def open_island(location: str, *arguments: Any, **options: Any) -> Share:
        is_cut_off = options.get("home") == str(machine.home)
        return open_share(str(island) if is_cut_off else location, *arguments, **options)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("peer.home.local_peer.open_share", open_island)
        yield island
    present = _read_files(shared)
    for path, content in _read_files(island).items():
        if content != before.get(path) == present.get(path):
            (shared / path).parent.mkdir(parents=True, exist_ok=True)
            (shared / path).write_bytes(content)
    shutil.rmtree(island)


def _read_files(folder: Path) -> dict[Path, bytes]:
    files = (path for path in folder.rglob("*") if path.is_file())
    return {path.relative_to(folder): path.read_bytes() for path in files}
