"""Going on where the shared folder is now, once stewards have moved it.

Nothing is carried over: what is missing in the new place everybody puts there, as after a loss. So
a peer may follow late, and the old place is needed only until it has.
"""

from __future__ import annotations

from peer.core.context import Context
from peer.core.shared_folder import WatchdogShare
from peer.delivery.card import publish_card
from peer.delivery.key_state import load_pending_key
from peer.governance.authorization import get_authorization
from peer.governance.relocation import find_new_location, relocate_stewards
from peer.storage.paths import get_home_root, save_identity
from soma_protocol.errors import ShareUnavailableError
from soma_registry import peer_folder

UNREACHABLE_NOTICE_KEY = "moved-away"  # of what a person is told


def follow_relocation(peer: Context) -> bool:
    """Whether this peer works in another place from now on; again is harmless.

    One that this machine cannot use changes nothing, and a person is told.
    """
    before = peer.identity
    now = peer.clock.wall_ms()
    try:
        found = find_new_location(before, get_authorization(peer).roster, peer.entropy)
    except ShareUnavailableError as error:
        what, _, mend = str(error).rpartition("; ")
        with peer.home.transaction():
            peer.home.notices.open_or_update(UNREACHABLE_NOTICE_KEY, "human", what, mend, now)
        return False
    with peer.home.transaction(durable=False):
        peer.home.notices.resolve(UNREACHABLE_NOTICE_KEY, now)
    if found is None or peer.folder is None:
        return False
    peer_folder.ensure_peer_folders(found.share, peer.name)
    # The card must repeat a pending key request. Without it, an invited peer disputes its own code.
    publish_card(found.identity, found.share, peer.signer, peer.clock, load_pending_key(peer))
    home = get_home_root(peer.folder)
    relocate_stewards(home, before, found.identity.share)
    save_identity(home, "peers", found.identity)
    peer.identity = found.identity
    if isinstance(peer.share, WatchdogShare):
        peer.share.switch_backend(found.share)
    else:
        peer.share = found.share
    peer.last_polled_ms.clear()
    return True
