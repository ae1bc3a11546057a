"""`peer init`: create a network with a steward and a scheduled mailbox in one step."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import click

from peer.home.schedule import describe_schedule
from peer.interfaces.cli.arguments import parse_shared_folder
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.networks import NO_ENCRYPTION_OPTION, create_and_describe_network
from peer.interfaces.cli.options import PeerCommand
from peer.interfaces.cli.scheduling import EVERY_OPTION, schedule_and_tick
from peer.interfaces.cli.signing import new_passphrase_options
from peer.interfaces.formatting import output
from peer.interfaces.installation.network import get_login_name, name_cluster


@click.command(
    cls=PeerCommand,
    examples=[
        "peer init /mnt/team/peers",
        "peer init git@github.com:me/team.git",
        "peer init --passphrase-file F",
    ],
)
@click.argument("dir", required=False)
@click.option("--cluster", metavar="C", help="The network's name  [default: FOLDER-USER]")
@EVERY_OPTION
@NO_ENCRYPTION_OPTION
@new_passphrase_options
def command(
    invocation: Invocation,
    dir: str | None,
    cluster: str | None,
    every: str | None,
    no_encryption: bool,
    no_passphrase: bool,
    passphrase_file: str | None,
) -> None:
    """Create a network in DIR, with an inbox for you that syncs automatically.

    DIR is a new or empty folder, by default the current one, or the URL of a private git
    repository.

    Note: All your machines must be able to reach DIR. You get the key that admits members, and are
    asked for a passphrase if the system has no keychain to protect it.
    """
    share = parse_shared_folder(dir or invocation.network or ".")
    steward = invocation.name or get_login_name()
    cluster = cluster or name_cluster(share, steward)
    value = create_and_describe_network(
        invocation,
        share,
        cluster,
        steward,
        no_passphrase=no_passphrase,
        passphrase_file=passphrase_file,
        encrypted=not no_encryption,
    )
    mailbox = Invocation(home=invocation.home, network=share, name=steward, json=invocation.json)
    value["every"] = schedule_and_tick(invocation, mailbox.identity()[1], every)
    output.print_committed(invocation, value, lambda: _format_network(value))


def _format_network(network: dict[str, Any]) -> Iterator[str]:
    """Yield a summary of the new network and the next steps."""
    steward = network["steward"]
    yield f"created the network {output.bold(network['cluster'])} in {network['share']}"
    schedule = f" that syncs {describe_schedule(network['every'])}" if network["every"] else ""
    yield f"you are {steward}, with an inbox{schedule}: `peer inbox`"
    yield "next, add an agent: peer agent add NAME DIR"
    yield "or another machine: peer member invite NAME --mine"
