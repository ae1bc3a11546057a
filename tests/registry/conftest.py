"""A share with the folders of two peers."""

from __future__ import annotations

from pathlib import Path

import pytest

from soma_registry import layout, peer_folder, steward_documents
from soma_registry.folder import FolderShare
from soma_registry.interface import Share
from soma_registry.memory import MemoryShare


def populate_share(share: Share) -> None:
    """A marker, the common folders, and those of core and scout."""
    steward_documents.create_network_folders(share)
    share.write(layout.MARKER, b"{}")
    for name in ("core", "scout"):
        peer_folder.ensure_peer_folders(share, name)


@pytest.fixture
def share() -> MemoryShare:
    """In memory."""
    share = MemoryShare()
    populate_share(share)
    return share


@pytest.fixture
def folder(tmp_path: Path) -> FolderShare:
    """A real folder; `tmp_path` is its root."""
    numbers = iter(range(10**6))
    share = FolderShare(str(tmp_path), "core", lambda: str(next(numbers)))
    populate_share(share)
    return share
