"""`peer forge login`: store the token for a repository's server."""

from __future__ import annotations

import os
import sys

import click

from peer.coding.forge.clients.connection import describe_token_page, log_in
from peer.coding.forge.commands import group
from peer.coding.forge.polling.poll import poll_now
from peer.coding.forge.polling.repositories import locate_source
from peer.coding.tasks.dispatch.launcher import start_worker
from peer.home.caller import require_user
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.prompts import ask_secret
from peer.interfaces.formatting import output
from peer.platform.terminal import is_terminal


@group.command(
    "login",
    short_help="Store the token for a repository's server.",
    examples=["peer forge login", "peer forge login https://github.com/OWNER/NAME"],
)
@click.argument("source", metavar="[DIR|URL]", default=os.curdir)
def login(invocation: Invocation, source: str) -> None:
    """Verify a token from standard input or a prompt, and store it for a repository's server.

    It replaces the token for all repositories on that server.

    Note: Polls and pull requests that were waiting for it continue at once.
    """
    peer = invocation.open_peer().local
    require_user(peer.caller, "store a forge's token")
    location = locate_source(peer, source)
    if is_terminal(sys.stdin):
        click.echo(f"Create a token at {describe_token_page(location)}.", err=True)
    token = ask_secret("Token", "-")
    account = log_in(location, peer.folder or "", token)
    poll_now(peer)
    start_worker(peer)
    output.print_committed(
        invocation,
        {"server_url": location.server_url, "account": account},
        lambda: [f"Logged in to {location.server_url} as {output.sanitize_line(account)}"],
    )
