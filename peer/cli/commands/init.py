"""`peer init`: from an empty folder to a network with a mailbox, in one command."""

from __future__ import annotations

import getpass
import os
import re
import unicodedata
from collections.abc import Iterator
from typing import Any

import click

from peer.cli.arguments import parse_shared_folder
from peer.cli.commands import schedule
from peer.cli.commands.network import create_and_describe_network
from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.cli.signing import new_passphrase_options
from peer.formatting import output
from soma_protocol import limits
from soma_protocol.errors import UsageError


@click.command(
    epilog=output.format_examples("peer init /mnt/team/peers", "peer init --no-passphrase")
)
@click.argument("dir", required=False)
@click.option("--cluster", metavar="C", help="The network's name  [default: folder and person]")
@schedule.EVERY_OPTION
@new_passphrase_options
@common_options
def command(
    invocation: Invocation,
    dir: str | None,
    cluster: str | None,
    every: str | None,
    no_passphrase: bool,
    passphrase_file: str | None,
) -> None:
    """Create a network in DIR, with you as its steward, and a mailbox for you that syncs by itself.

    DIR is a new or empty folder that all your machines can reach; without it, the one that you are
    in. A steward's key decides who belongs to the network: you are asked for a passphrase for it,
    unless you give one of the options.
    """
    share = parse_shared_folder(dir or invocation.network or ".")
    me = invocation.name or _get_login_name()
    cluster = cluster or _slugify_label(f"{os.path.basename(share)}-{me}")
    value = create_and_describe_network(
        invocation, share, cluster, me, no_passphrase=no_passphrase, passphrase_file=passphrase_file
    )
    there = Invocation(home=invocation.home, network=share, name=me, json=invocation.json)
    value["every"] = schedule.schedule_and_tick(invocation, there.identity()[1], every)
    output.print_committed(invocation, value, lambda: _format_network(value))


def _format_network(network: dict[str, Any]) -> Iterator[str]:
    me = network["steward"]
    yield f"{output.bold(network['cluster'])} is a network now, in {network['share']}"
    syncs = f" that syncs {schedule.describe_cron(network['every'])}" if network["every"] else ""
    yield f"you are {me}, its steward, with a mailbox{syncs}: `peer inbox --as {me}`"
    yield "without your key nobody is admitted or stopped; to back it up: `peer steward backup DIR`"
    yield "next, for each other machine: peer invite NAME"


def _get_login_name() -> str:
    """What this person is called on this machine, as a name."""
    try:
        return _slugify_label(getpass.getuser())
    except (OSError, KeyError) as error:  # the latter before Python 3.13
        raise UsageError("this machine does not know your name; give one with --as NAME") from error


def _slugify_label(text: str) -> str:
    """A text as one label of an address: what may not stand there is a hyphen."""
    plain = unicodedata.normalize("NFKD", text).encode("ascii", "ignore").decode().lower()
    return re.sub("[^a-z0-9]+", "-", plain)[: limits.name_chars_max].strip("-")
