"""Call the URL in `ping.success`, so that an outside monitor notices when the ticks stop.

    python -m peer.channels.ping FOLDER

A successful tick starts this process and does not wait for it. The URL is a secret.
"""

from __future__ import annotations

import sys
from contextlib import closing
from threading import Thread

from peer.home.config.channel_settings import PING
from peer.home.http import HttpRequestError, send_request
from peer.home.local_peer import LocalPeer, open_peer
from peer.home.storage.paths import read_identity

TIMEOUT_S = 15


def send_ping(peer: LocalPeer) -> None:
    """Request the URL once, and keep a problem open while that fails."""
    url = peer.settings[PING].success
    errors = [f"the server did not answer in {TIMEOUT_S} seconds"]
    # A socket's timeout covers neither the lookup of a name nor a reply that trickles in.
    thread = Thread(target=lambda: errors.append(url and _request(url)), daemon=True)
    thread.start()
    thread.join(TIMEOUT_S)
    now_ms = peer.clock.wall_ms()
    with peer.home.transaction(durable=False):
        if error := errors[-1]:
            text = f"the last ping did not reach your monitor: {error}"
            remedy = "if this lasts, correct it with `peer config set ping.success URL`"
            peer.home.problems.open_or_update("ping", "warn", text, remedy, now_ms)
        else:
            peer.home.problems.resolve("ping", now_ms)


def _request(url: str) -> str:
    try:
        status = send_request(url, None, {}, TIMEOUT_S).status
    except HttpRequestError as error:
        return str(error)
    return "" if status in range(200, 300) else f"the server returned HTTP {status}"


def main(folder: str) -> None:
    """Send the ping of the peer in a directory."""
    peer = open_peer(folder, read_identity(folder), defer_key=True)
    with closing(peer.home):
        send_ping(peer)


if __name__ == "__main__":
    main(*sys.argv[1:])
