"""`peer web`: serve the dashboard and open it in a browser."""

from __future__ import annotations

import sys

import click

from peer.home import lock
from peer.interfaces.api.peer import Peer
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.options import PeerCommand
from peer.interfaces.formatting import output
from peer.interfaces.operations.status.show import fetch_updates
from peer.interfaces.web import auth
from peer.platform.terminal import is_terminal
from peer.platform.web import open_browser

DEFAULT_PORT = 8420


@click.command(cls=PeerCommand, examples=["peer web", "peer web --no-open"])
@click.option(
    "--port",
    type=click.IntRange(1024, 65535),
    metavar="N",
    help=f"Local port to listen on  [default: {DEFAULT_PORT}]",
)
@click.option("--no-open", is_flag=True, help="Print the login link without opening a browser")
@click.option(
    "--plain-address",
    is_flag=True,
    help="Use 127.0.0.1, for Safari; every local web server is then sent your cookie",
)
def command(
    invocation: Invocation, *, port: int | None, no_open: bool, plain_address: bool
) -> None:
    """Open the dashboard, which shows peers, issues, messages and knowledge.

    It is reachable only from this machine. The login link works once, within two minutes, and a
    login lasts 30 days.

    Note: If the dashboard is already running, this prints a new link.
    """
    from peer.interfaces.web import server  # Deferred: the web framework is slow to import.

    port = port or DEFAULT_PORT
    folder, identity = invocation.identity()
    with lock.try_acquire(folder, lock.WEB_LOCK) as is_server:
        with Peer(folder, identity) as peer:
            fetch_updates(peer.local)
            clock = peer.local.clock
            entropy = peer.local.entropy
            host = auth.get_dashboard_host(peer.home, entropy, identity.cluster)
            own_address = f"{server.ADDRESS if plain_address else host}:{port}"
            server_socket = server.open_listening_socket(port) if is_server else None
            address = (
                auth.sync_dashboard_address(peer.home, own_address if is_server else None)
                or own_address
            )
            code = auth.issue_login_token(peer.home, clock, entropy)
            credential = {"link": f"http://{address}/enter?t={code}"}
        output.print_committed(invocation, credential | {"name": identity.name}, credential.values)
        if plain_address and not address.startswith(f"{server.ADDRESS}:"):
            output.print_note(
                "peer: the dashboard is already running at another address; stop the `peer web` "
                "that serves it, then try again"
            )
        if not no_open and is_terminal(sys.stdout):
            open_browser(credential["link"])
        if server_socket is not None:
            if is_terminal(sys.stdin):
                minutes = auth.LOGIN_LINK_TTL_MS // 60_000
                output.print_note(f"the link lasts {minutes} minutes; `peer web` prints a new one")
                output.print_note("press Ctrl-C to stop the dashboard")
            server.serve_dashboard(server.Dashboard(folder, identity, address), server_socket)
