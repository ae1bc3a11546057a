"""Check before sending that the shared folder responds and has no new steward documents."""

from __future__ import annotations

from peer.bus.delivery import key_state
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.storage.paths import find_local_steward_documents
from peer.trust.governance.authorization import get_known_paths
from soma_protocol.errors import (
    ShareError,
    WrongShareError,
)
from soma_registry import steward_documents


def refresh_if_reachable(peer: LocalPeer, errors: list[ShareError] | None = None) -> bool:
    """Refresh the steward documents and return whether the shared folder is available.

    A hung folder counts as unavailable, because a sender must not wait for it.

    Args:
        peer: The local peer.
        errors: If given, receives the reason why the folder is unavailable.

    Raises:
        WrongShareError: The folder belongs to another network.
    """
    try:
        if _are_documents_current(peer):
            return True
        from peer.trust.governance import refresh

        refresh.refresh_documents(peer, fail_fast=True)
    except WrongShareError:
        raise
    except ShareError as error:
        if errors is not None:
            errors.append(error)
        return False
    return True


def _are_documents_current(peer: LocalPeer) -> bool:
    """Return whether the home already has every steward document in the shared folder.

    Only file names are compared. Ticks check that the known files are intact.
    """
    if peer.should_skip_poll("stewards"):
        return True
    polled_ms = peer.last_polled_ms.pop("stewards")
    # A paused peer must not restore documents to the shared folder.
    key_state.require_not_paused(peer)
    known_paths = get_known_paths(peer.home)
    if not known_paths.issuperset(find_local_steward_documents(peer.folder, peer.identity.network)):
        return False
    share = peer.share
    marker = peer.home.state.get(state_keys.NETWORK_MARKER)

    def rank(path: str) -> tuple[bool, str]:
        return path in known_paths, path

    def is_known() -> bool:
        # Check both under one timeout: a hung drive may still serve the marker from its cache.
        if steward_documents.fetch_marker(share) != marker:
            return False
        return known_paths.issuperset(
            steward_documents.list_document_paths(share, len(known_paths) + 1, rank)
        )

    try:
        if not peer.call_with_timeout(is_known):
            return False
    except WrongShareError:  # The marker may have been deleted; a full refresh decides.
        return False
    peer.last_polled_ms["stewards"] = polled_ms
    return True
