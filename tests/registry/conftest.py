"""Fixtures for a share that holds the folders of two peers."""

from __future__ import annotations

from pathlib import Path

import pytest

from soma_registry import layout, peer_folder, steward_documents
from soma_registry.folder import FolderShare
from soma_registry.interface import Share
from tests.support.editable_share import EditableShare


def populate_share(share: Share) -> None:
    """Create a marker, the network's folders and the folders of core and scout."""
    steward_documents.create_network_folders(share)
    share.write(layout.MARKER, b"{}")
    for name in ("core", "scout"):
        peer_folder.ensure_peer_folders(share, name)


@pytest.fixture
def share() -> EditableShare:
    """Return a populated in-memory share."""
    share = EditableShare()
    populate_share(share)
    return share


@pytest.fixture
def folder(tmp_path: Path) -> FolderShare:
    """Return a populated folder share whose root is `tmp_path`."""
    numbers = iter(range(10**6))
    share = FolderShare(str(tmp_path), "core", lambda: str(next(numbers)))
    populate_share(share)
    return share
