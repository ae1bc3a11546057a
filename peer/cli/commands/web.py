"""`peer web`: what agents do, in a browser."""

from __future__ import annotations

import os
import sys
from contextlib import suppress

import click

from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.core.version import format_install_command
from peer.formatting import output
from soma_protocol.errors import SomaError

DEFAULT_PORT = 8420


@click.command(
    epilog=output.format_examples("peer web", "peer web --no-open", "peer web --port 8421")
)
@click.option(
    "--port",
    type=click.IntRange(1024, 65535),
    default=DEFAULT_PORT,
    help=f"[default: {DEFAULT_PORT}]",
)
@click.option("--no-open", is_flag=True, help="Print the link, and open no browser")
@click.option(
    "--plain-address",
    is_flag=True,
    help="Use 127.0.0.1, for Safari; then every program with a page on this machine is sent your"
    " cookie",
)
@click.option(
    "--a2a",
    "for_a2a",
    is_flag=True,
    help="Print a new token for an A2A client instead of a link; this revokes the previous token",
)
@click.option("--kept", is_flag=True, hidden=True)  # by `peer run --web`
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
    """Open your network in a browser: who is well, what needs you, what was said, known and done.

    The link lets one browser in, once, within two minutes; that browser stays welcome for 30 days.
    Nobody else can reach the pages: they are on this machine alone. Where they are open already,
    this prints another link. It needs the extra `web`.
    """
    try:
        from peer.web import server
    except ImportError as error:
        raise SomaError(f"this needs a web server: {format_install_command('web')}") from error
    from peer.api.peer import Peer
    from peer.core import lock
    from peer.integrations import a2a
    from peer.web import auth, background

    folder, identity = invocation.find_approval_identity()
    with lock.try_acquire(folder, lock.WEB_LOCK) as mine:
        with Peer(folder, identity) as peer:
            if for_a2a:
                a2a.check_client_peer(peer)
            clock = peer.context.clock
            entropy = peer.context.entropy
            host = auth.get_dashboard_host(peer.home, entropy, identity.cluster)
            here = f"{server.ADDRESS if plain_address else host}:{port}"
            listening = server.open_listening_socket(port) if mine else None
            address = auth.sync_dashboard_address(peer.home, here if mine else None) or here
            if for_a2a:
                token = auth.issue_a2a_token(peer.home, clock, entropy)
                credential = {"url": f"http://{address}/a2a", "token": token}
            else:
                code = auth.issue_login_token(peer.home, clock, entropy)
                credential = {"link": f"http://{address}/enter?t={code}"}
        output.print_committed(invocation, credential | {"name": identity.name}, credential.values)
        if plain_address and not address.startswith(f"{server.ADDRESS}:"):
            output.print_note(
                "peer: the pages are open under another address; end the `peer web` or `peer run"
                " --web` that keeps them, and type this again"
            )
        if not (no_open or for_a2a) and sys.stdout.isatty():
            _open_browser(credential["link"])
        if listening is not None:
            if sys.stdin.isatty():
                output.print_note("Ctrl-C ends it")
            if kept:
                background.exit_with_parent()
            server.serve_dashboard(server.Dashboard(folder, identity, address), listening)


def _open_browser(link: str) -> None:
    """In a window, where there are any: what reads in this terminal would take it away."""
    import webbrowser

    if sys.platform == "win32":
        # `webbrowser` would also try browsers that it finds in the current directory.
        with suppress(OSError):
            os.startfile(link)
    elif sys.platform == "darwin" or {"DISPLAY", "WAYLAND_DISPLAY"} & os.environ.keys():
        webbrowser.open(link)
