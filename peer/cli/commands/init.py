"""`peer init`: create a network with a steward and a scheduled mailbox in one step."""

from __future__ import annotations

import getpass
import os
import re
import unicodedata
from collections.abc import Iterator
from typing import Any

import click

from peer.cli.arguments import parse_shared_folder
from peer.cli.invocation import Invocation
from peer.cli.networks import create_and_describe_network
from peer.cli.options import PeerCommand
from peer.cli.scheduling import EVERY_OPTION, schedule_and_tick
from peer.cli.signing import new_passphrase_options
from peer.formatting import output
from peer.scheduling.install import (
    describe_cron,
)
from peer.storage.paths import is_git_url
from soma_protocol import limits
from soma_protocol.errors import UsageError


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
@new_passphrase_options
def command(
    invocation: Invocation,
    dir: str | None,
    cluster: str | None,
    every: str | None,
    no_passphrase: bool,
    passphrase_file: str | None,
) -> None:
    """Create a network in DIR, with you as its steward and a mailbox that syncs automatically.

    DIR is a new or empty folder that all your machines can reach, or the URL of a private git
    repository; it defaults to the current folder. The steward's key controls membership. You are
    asked for a passphrase if the system has no keychain to protect it.
    """
    share = parse_shared_folder(dir or invocation.network or ".")
    steward = invocation.name or _get_login_name()
    folder_name = os.path.basename(share)
    if is_git_url(share):
        folder_name = re.split("[:/]", share.partition("#")[0])[-1].removesuffix(".git")
    cluster = cluster or _slugify_label(f"{folder_name}-{steward}")
    value = create_and_describe_network(
        invocation,
        share,
        cluster,
        steward,
        no_passphrase=no_passphrase,
        passphrase_file=passphrase_file,
    )
    mailbox = Invocation(home=invocation.home, network=share, name=steward, json=invocation.json)
    value["every"] = schedule_and_tick(invocation, mailbox.identity()[1], every)
    output.print_committed(invocation, value, lambda: _format_network(value))


def _format_network(network: dict[str, Any]) -> Iterator[str]:
    """Yield a summary of the new network and the next steps."""
    steward = network["steward"]
    yield f"created the network {output.bold(network['cluster'])} in {network['share']}"
    schedule = f" that syncs {describe_cron(network['every'])}" if network["every"] else ""
    yield f"you are {steward}, its steward, with an inbox{schedule}: `peer inbox --as {steward}`"
    yield "only your key can admit or halt peers; back it up: `peer steward backup DIR`"
    yield "next, for each other machine: peer member invite NAME"


def _get_login_name() -> str:
    """Return the operating system's user name as a valid peer name."""
    try:
        return _slugify_label(getpass.getuser())
    except (OSError, KeyError) as error:  # Python before 3.13 raises KeyError.
        raise UsageError("cannot determine your user name; specify one with --as NAME") from error


def _slugify_label(text: str) -> str:
    """Convert text to an address label, replacing invalid characters with hyphens."""
    ascii_text = unicodedata.normalize("NFKD", text).encode("ascii", "ignore").decode().lower()
    return re.sub("[^a-z0-9]+", "-", ascii_text)[: limits.name_chars_max].strip("-")
