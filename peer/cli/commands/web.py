"""`peer web`: serve the dashboard and open it in a browser."""

from __future__ import annotations

import os
import sys
import webbrowser
from contextlib import suppress

import click

from peer.api.peer import Peer
from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.core import lock
from peer.formatting import output
from peer.integrations import a2a
from peer.platform.terminal import is_terminal
from peer.web import auth, background

DEFAULT_PORT = 8420


@click.command(
    epilog=output.format_examples("peer web", "peer web --no-open", "peer web --port 8421")
)
@click.option(
    "--port",
    type=click.IntRange(1024, 65535),
    default=DEFAULT_PORT,
    metavar="N",
    help=f"Local port to listen on  [default: {DEFAULT_PORT}]",
)
@click.option("--no-open", is_flag=True, help="Print the login link without opening a browser")
@click.option(
    "--plain-address",
    is_flag=True,
    help="Use 127.0.0.1, for Safari; every local web server is then sent your cookie",
)
@click.option(
    "--a2a",
    "for_a2a",
    is_flag=True,
    help="Print a new token for an A2A client instead of a link; this revokes the previous token",
)
@click.option("--kept", is_flag=True, hidden=True)  # Set by `peer run --web`.
@common_options
def command(
    invocation: Invocation,
    port: int,
    *,
    no_open: bool,
    plain_address: bool,
    for_a2a: bool,
    kept: bool,
) -> None:
    """Open the dashboard, which shows peers, issues, messages, knowledge and tasks.

    The login link works once, within two minutes, and the browser then stays logged in for 30 days.
    The dashboard is reachable only from this machine. If it is already running, this prints a new
    link.
    """
    from peer.web import server  # Deferred: the web framework is slow to import.

    folder, identity = invocation.find_approval_identity()
    with lock.try_acquire(folder, lock.WEB_LOCK) as is_server:
        with Peer(folder, identity) as peer:
            if for_a2a:
                a2a.check_client_peer(peer)
            clock = peer.context.clock
            entropy = peer.context.entropy
            host = auth.get_dashboard_host(peer.home, entropy, identity.cluster)
            own_address = f"{server.ADDRESS if plain_address else host}:{port}"
            server_socket = server.open_listening_socket(port) if is_server else None
            address = (
                auth.sync_dashboard_address(peer.home, own_address if is_server else None)
                or own_address
            )
            if for_a2a:
                token = auth.issue_a2a_token(peer.home, clock, entropy)
                credential = {"url": f"http://{address}/a2a", "token": token}
            else:
                code = auth.issue_login_token(peer.home, clock, entropy)
                credential = {"link": f"http://{address}/enter?t={code}"}
        output.print_committed(invocation, credential | {"name": identity.name}, credential.values)
        if plain_address and not address.startswith(f"{server.ADDRESS}:"):
            output.print_note(
                "peer: the dashboard is already running at another address; stop the `peer web` "
                "or `peer run --web` that serves it, then try again"
            )
        if not (no_open or for_a2a) and is_terminal(sys.stdout):
            _open_browser(credential["link"])
        if server_socket is not None:
            if is_terminal(sys.stdin):
                output.print_note("press Ctrl-C to stop the dashboard")
            if kept:
                background.exit_with_parent()
            server.serve_dashboard(server.Dashboard(folder, identity, address), server_socket)


def _open_browser(link: str) -> None:
    """Open a link in a graphical browser only; a text browser would take over the terminal."""
    if sys.platform == "win32":
        # `webbrowser` would also try browsers that it finds in the current directory.
        with suppress(OSError):
            os.startfile(link)
    elif sys.platform == "darwin" or {"DISPLAY", "WAYLAND_DISPLAY"} & os.environ.keys():
        webbrowser.open(link)
