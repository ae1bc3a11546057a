"""`peer web --a2a`: serve A2A clients."""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import Any, NamedTuple

import click

from peer.extensions.a2a import tokens
from peer.home import lock
from peer.interfaces.api.peer import Peer
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.options import ExtraOptions
from peer.interfaces.formatting import output
from peer.platform.terminal import is_terminal
from soma_protocol.errors import NotFoundError, UsageError

DEFAULT_A2A_PORT = 8421

A2A_LOCK = "a2a.lock"  # Held by the server for A2A clients.


class A2aOptions(NamedTuple):
    """The options of `peer web` that apply only with `--a2a`."""

    public_url: str
    exposed: tuple[str, ...]
    keep_token: bool


@click.command(cls=ExtraOptions, examples=["peer web --a2a --as guest"])
@click.option(
    "--a2a",
    "for_a2a",
    is_flag=True,
    help="Serve A2A clients instead of the dashboard",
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
def options(
    serve_dashboard: Callable[..., None], invocation: Invocation, /, *, for_a2a: bool, **values: Any
) -> None:
    """With --a2a, the default port is 8421, and the printed token replaces the last one."""
    a2a_options = A2aOptions(*(values.pop(name) for name in A2aOptions._fields))
    if for_a2a:
        _serve_a2a(invocation, values["port"] or DEFAULT_A2A_PORT, a2a_options)
    elif any(a2a_options):
        raise UsageError("--public-url, --expose and --keep-token are for A2A clients; add --a2a")
    else:
        serve_dashboard(invocation, **values)


def _serve_a2a(invocation: Invocation, port: int, options: A2aOptions) -> None:
    """Print the endpoint's URL and a token, and serve it unless another process already does."""
    # Deferred: the web framework is slow to import.
    from peer.extensions.a2a import rpc
    from peer.extensions.a2a import server as a2a_server
    from peer.interfaces.web import server

    public_url = options.public_url and a2a_server.validate_public_url(options.public_url)
    folder, identity = invocation.identity()
    address = f"{server.ADDRESS}:{port}"
    with lock.try_acquire(folder, A2A_LOCK) as is_server:
        if not is_server and any(options):
            raise UsageError(
                "the A2A server is already running; stop it first, or pass only --a2a to replace "
                "its token"
            )
        with Peer(folder, identity) as peer:
            for name in set(options.exposed).difference(rpc.list_recipients(peer)):
                raise NotFoundError(f"no other member is named {name[:40]}; see `peer member list`")
            clock = peer.local.clock
            if options.keep_token and not tokens.has_a2a_token(peer.home, clock):
                raise UsageError("there is no valid token to keep; remove --keep-token")
            listener = server.open_listening_socket(port) if is_server else None
            own_url = f"{public_url or f'http://{address}'}/a2a"
            values = {
                "url": tokens.sync_a2a_url(peer.home, own_url if is_server else None) or own_url
            }
            if not options.keep_token:
                values["token"] = tokens.issue_a2a_token(peer.home, clock, peer.local.entropy)
        output.print_committed(invocation, values | {"name": identity.name}, values.values)
        if public_url.startswith("http://"):
            output.print_note("warning: without https, the token crosses the network unencrypted")
        if listener is not None:
            if is_terminal(sys.stdin):
                output.print_note(f"listening on {address}; press Ctrl-C to stop")
            gateway = a2a_server.Gateway(folder, identity, address, public_url, options.exposed)
            gateway.server = server.create_server(gateway)
            server.run_server(gateway.server, listener)
