"""`peer web`: serve the dashboard and open it in a browser, or serve A2A clients."""

from __future__ import annotations

import sys
from typing import Any, NamedTuple

import click

from peer.interfaces.api.peer import Peer
from peer.interfaces.cli.invocation import Invocation, fetch_updates
from peer.interfaces.cli.options import PeerCommand
from peer.interfaces.formatting import output
from peer.interfaces.web import auth
from peer.kernel.base import lock
from peer.kernel.platform.terminal import is_terminal
from peer.kernel.platform.web import open_browser
from soma_protocol.errors import NotFoundError, UsageError

DEFAULT_PORT = 8420
DEFAULT_A2A_PORT = 8421


class A2aOptions(NamedTuple):
    """The options of `peer web` that apply only with `--a2a`."""

    public_url: str
    exposed: tuple[str, ...]
    keep_token: bool


@click.command(
    cls=PeerCommand, examples=["peer web", "peer web --no-open", "peer web --a2a --as guest"]
)
@click.option(
    "--port",
    type=click.IntRange(1024, 65535),
    metavar="N",
    help=f"Local port to listen on  [default: {DEFAULT_PORT}, or {DEFAULT_A2A_PORT} with --a2a]",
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
    help="Serve A2A clients instead of the dashboard, and print a token that replaces the last one",
)
@click.option(
    "--public-url", default="", metavar="URL", help="With --a2a: the URL of your reverse proxy"
)
@click.option(
    "--expose",
    "exposed",
    multiple=True,
    metavar="NAME",
    help="With --a2a: a member that clients can reach; repeatable  [default: all]",
)
@click.option("--keep-token", is_flag=True, help="With --a2a: keep the current token")
def command(
    invocation: Invocation,
    /,
    port: int | None,
    *,
    no_open: bool,
    plain_address: bool,
    for_a2a: bool,
    **a2a_values: Any,
) -> None:
    """Open the dashboard, which shows peers, issues, messages, knowledge and tasks.

    The login link works once, within two minutes, and the browser then stays logged in for 30 days.
    The dashboard is reachable only from this machine. If it is already running, this prints a new
    link.
    """
    from peer.interfaces.web import server  # Deferred: the web framework is slow to import.

    a2a_options = A2aOptions(**a2a_values)
    if for_a2a:
        _serve_a2a(invocation, port or DEFAULT_A2A_PORT, a2a_options)
        return
    if any(a2a_options):
        raise UsageError("--public-url, --expose and --keep-token are for A2A clients; add --a2a")
    port = port or DEFAULT_PORT
    folder, identity = invocation.identity()
    with lock.try_acquire(folder, lock.WEB_LOCK) as is_server:
        with Peer(folder, identity) as peer:
            fetch_updates(peer)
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
                output.print_note("press Ctrl-C to stop the dashboard")
            server.serve_dashboard(server.Dashboard(folder, identity, address), server_socket)


def _serve_a2a(invocation: Invocation, port: int, options: A2aOptions) -> None:
    """Print the endpoint's URL and a token, and serve it unless another process already does."""
    from peer.extensions.a2a import rpc
    from peer.extensions.a2a import server as a2a_server
    from peer.interfaces.web import server

    public_url = options.public_url and a2a_server.validate_public_url(options.public_url)
    folder, identity = invocation.identity()
    address = f"{server.ADDRESS}:{port}"
    with lock.try_acquire(folder, lock.A2A_LOCK) as is_server:
        if not is_server and any(options):
            raise UsageError(
                "the A2A server is already running; stop it first, or pass only --a2a to replace "
                "its token"
            )
        with Peer(folder, identity) as peer:
            for name in set(options.exposed).difference(rpc.list_recipients(peer)):
                raise NotFoundError(f"no other member is named {name[:40]}; see `peer member list`")
            clock = peer.local.clock
            if options.keep_token and not auth.has_a2a_token(peer.home, clock):
                raise UsageError("there is no valid token to keep; remove --keep-token")
            listener = server.open_listening_socket(port) if is_server else None
            own_url = f"{public_url or f'http://{address}'}/a2a"
            values = {
                "url": auth.sync_a2a_url(peer.home, own_url if is_server else None) or own_url
            }
            if not options.keep_token:
                values["token"] = auth.issue_a2a_token(peer.home, clock, peer.local.entropy)
        output.print_committed(invocation, values | {"name": identity.name}, values.values)
        if public_url.startswith("http://"):
            output.print_note("warning: without https, the token crosses the network unencrypted")
        if listener is not None:
            if is_terminal(sys.stdin):
                output.print_note(f"listening on {address}; press Ctrl-C to stop")
            gateway = a2a_server.Gateway(folder, identity, address, public_url, options.exposed)
            gateway.server = server.create_server(gateway)
            server.run_server(gateway.server, listener)
