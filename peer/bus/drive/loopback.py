"""Pass a page to a peer of the same machine without waiting for a network drive (SHARE-24)."""

from __future__ import annotations

from peer.home.agent_facts import find_host_folder
from peer.home.local_peer import LocalPeer
from peer.home.marks import is_served
from peer.home.processes.wakeups import wake_listeners
from peer.trust.governance.authorization import get_authorization
from soma_registry.drive.access import get_drive


def uses_loopback(peer: LocalPeer, recipient: str) -> bool:
    """Return whether a peer uses a network drive, and its machine's service runs a recipient."""
    if get_drive(peer.raw_share) is None:
        return False
    get_host = get_authorization(peer).get_host
    is_here = (get_host(recipient) or recipient) == (get_host(peer.name) or peer.name)
    return is_here and is_served(find_host_folder(peer.folder) or peer.folder)


def loop_back_page(peer: LocalPeer, recipient: str, path: str, data: bytes) -> None:
    """Give the service a page that is about to be written to an inbox, if it runs the recipient."""
    if (drive := get_drive(peer.raw_share)) and uses_loopback(peer, recipient):
        drive.loop_back(path, peer.share.encode(path, data))
        wake_listeners(peer.folder)
