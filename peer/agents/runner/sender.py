"""Entry point for approved calls: `python -m peer.agents.runner.sender FOLDER [TICKER]`.

FOLDER is the agent's identity directory. A call has a process apart from any turn, so it is made
while the agent is busy or out of budget, and delays no tick. Afterwards the process ticks the
agent, so that the result does not wait for the scheduler. It then stays as long as it keeps a
local MCP server.
"""

from __future__ import annotations

import sys
from contextlib import suppress
from functools import partial

from peer.agents.connections.clients import open_transport, send_approved_calls
from peer.agents.connections.kept_servers import outlive_kept_servers
from peer.agents.connections.states import SENDER_LOCK
from peer.agents.peers import open_host
from peer.agents.runner.ticker import delegate_tick, load_ticker
from peer.engines.environment import use_user_environment
from peer.home import lock
from peer.home.local_peer import open_peer
from peer.home.shared_folder import start_watchdog
from peer.home.storage.paths import read_identity
from soma_protocol.errors import SomaError


def main(folder: str, ticker_module: str = "") -> None:
    """Send an agent's approved calls, unless another process does."""
    peer = open_peer(folder, read_identity(folder))
    with lock.hold_lock(folder, SENDER_LOCK) as acquired:
        if not acquired:
            return
        with open_host(peer) as host, use_user_environment(host, ""):
            opener = partial(open_transport, peer, host)
            send_approved_calls(peer, opener, server_opener=opener)
    if ticker_module and not delegate_tick(peer):
        peer.raw_share = start_watchdog(peer.raw_share, peer.clock)
        with suppress(SomaError):  # The next scheduled tick reports it.
            load_ticker(ticker_module).tick_agent(peer)


if __name__ == "__main__":
    with outlive_kept_servers():
        main(*sys.argv[1:])
