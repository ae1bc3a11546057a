"""Let the extensions hand a stopped peer's unfinished work to the other peers.

    python -m peer.service.daemon.hand_back PEER_DIRECTORY

A supervisor uses that form, because it must not touch a shared folder itself.
"""

from __future__ import annotations

import sys
from contextlib import closing, suppress

from peer.home.extension_points import list_hooks
from peer.home.local_peer import open_peer
from peer.home.storage.paths import read_identity
from peer.service.hooks import ServiceHooks
from soma_protocol.errors import SomaError


def hand_back_work_in(folder: str) -> None:
    """Hand back the work of the peer in a directory, as far as its home and network allow."""
    with suppress(SomaError):
        peer = open_peer(folder, read_identity(folder))
        with closing(peer.home):
            for hooks in list_hooks(ServiceHooks):
                hooks.prepare_departure(peer)


if __name__ == "__main__":
    hand_back_work_in(sys.argv[1])
