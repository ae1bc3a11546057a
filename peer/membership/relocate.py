"""Switch a peer to the new shared folder after the stewards have moved the cluster.

No files are copied. Each peer rewrites whatever is missing in the new location, as it would after
data loss. A peer may therefore follow late, and the old location is needed only until it has.
"""

from __future__ import annotations

from peer.bus.delivery.card import publish_card
from peer.bus.delivery.key_state import load_pending_key
from peer.home.local_peer import LocalPeer
from peer.home.shared_folder import WatchdogShare
from peer.home.storage.join_files import is_joining
from peer.home.storage.paths import get_home_root, save_identity
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.relocation import find_new_location, relocate_stewards
from soma_protocol.errors import ShareUnavailableError
from soma_registry import peer_folder
from soma_registry.batch import get_batching


def follow_relocation(peer: LocalPeer) -> bool:
    """Switch the peer to the shared folder that the roster names, if it has moved. Idempotent.

    If this machine cannot use the new location, the peer stays and a problem is opened.

    Returns:
        Whether the peer switched.
    """
    previous = peer.identity
    now = peer.clock.wall_ms()
    try:
        location = find_new_location(
            previous, get_authorization(peer).roster, peer.entropy, peer.home_root
        )
    except ShareUnavailableError as error:
        with peer.home.transaction():
            peer.home.problems.open_or_update(
                "relocation", "critical", error.problem, error.remedy, now
            )
        return False
    with peer.home.transaction(durable=False):
        peer.home.problems.resolve("relocation", now)
    if location is None or peer.folder is None:
        return False
    # The card must repeat a pending key request.
    pending_key = load_pending_key(peer)
    if not is_joining(peer.folder):
        with get_batching(location.share).batch():
            peer_folder.ensure_peer_folders(location.share, peer.name)
            publish_card(location.identity, location.share, peer.signer, peer.clock, pending_key)
    home = get_home_root(peer.folder)
    relocate_stewards(home, previous, location.identity.share)
    save_identity(home, "peers", location.identity)
    peer.identity = location.identity
    if isinstance(peer.raw_share, WatchdogShare):
        peer.raw_share.switch_backend(location.share)
    else:
        peer.raw_share = location.share
    peer.last_polled_ms.clear()
    return True
