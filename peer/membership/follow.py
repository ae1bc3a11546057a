"""Going on where the shared folder is now, once stewards have moved it.

Nothing is carried over: what is missing in the new place everybody puts there, as after a loss. So
a peer may follow late, and the old place is needed only until it has.
"""

from __future__ import annotations

from peer.core.context import Context
from peer.core.share import WatchedShare
from peer.delivery.card import place_card
from peer.delivery.own_key import asked_key
from peer.governance.in_force import authorization
from peer.governance.moved import move_stewards, moved
from peer.storage.paths import home_of, save_identity
from protocol.errors import ShareUnavailableError
from registry import peer_folder

AWAY = "moved-away"  # of what a person is told


def follow(peer: Context) -> bool:
    """Whether this peer works in another place from now on; again is harmless.

    One that this machine cannot use changes nothing, and a person is told.
    """
    before, now = peer.identity, peer.clock.wall_ms()
    try:
        found = moved(before, authorization(peer).roster, peer.entropy)
    except ShareUnavailableError as error:
        what, _, mend = str(error).rpartition("; ")
        with peer.home.transaction():
            peer.home.concerns.renew(AWAY, "human", what, mend, now)
        return False
    with peer.home.transaction(durable=False):
        peer.home.concerns.resolve(AWAY, now)
    if found is None or peer.folder is None:
        return False
    peer_folder.make_folders(found.share, peer.name)
    # The card must repeat a pending key request. Without it, an invited peer disputes its own code.
    place_card(found.identity, found.share, peer.signer, peer.clock, asked_key(peer))
    home = home_of(peer.folder)
    move_stewards(home, before, found.identity.share)
    save_identity(home, "peers", found.identity)
    peer.identity = found.identity
    if isinstance(peer.share, WatchedShare):
        peer.share.move_to(found.share)
    else:
        peer.share = found.share
    peer.looked.clear()
    return True
