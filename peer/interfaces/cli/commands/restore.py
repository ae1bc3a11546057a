"""`peer restore`: bring a machine back from the file of `peer backup`."""

from __future__ import annotations

import sys

import click

from peer.home.clock import SystemClock, SystemEntropy
from peer.home.storage.paths import expand_user_path
from peer.home.text import format_minute, format_timestamp
from peer.interfaces.cli.arguments import parse_shared_folder
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.options import PeerCommand
from peer.interfaces.cli.passphrases import BACKUP_PASSPHRASE_OPTION, obtain_backup_passphrase
from peer.interfaces.cli.prompts import confirm_changes, shorten_paths
from peer.interfaces.formatting import output
from peer.platform.terminal import is_terminal
from peer.service.backup.confirmation import (
    confirm_restore,
    list_restored_folders,
    review_restore,
    set_shared_folder,
)
from peer.service.backup.restoring import Restoration, finish_restore, restore_backup
from soma_protocol.errors import UsageError

_WIDTH = 80


@click.command(
    cls=PeerCommand,
    examples=[
        "peer restore ~/usb/team.backup",
        "peer restore team.backup --network ~/drive/net --agents ~/agents",
        "peer restore",
    ],
)
@click.argument("file", type=expand_user_path, required=False)
@BACKUP_PASSPHRASE_OPTION
@click.option(
    "--agents",
    metavar="DIR",
    type=expand_user_path,
    help="Put each agent's directory in DIR  [default: its former place]",
)
@click.option("--yes", "-y", is_flag=True, help="Confirm that the old machine is off, and resume")
def command(
    invocation: Invocation,
    *,
    file: str | None,
    passphrase_file: str | None,
    agents: str | None,
    yes: bool,
) -> None:
    """Bring back the home and the agents in a file of `peer backup`, on an empty machine.

    Everything stays paused until you confirm that the old machine is off; to do that later, omit
    FILE. A missing shared folder is created again, at --network if given.

    Note: Nothing is overwritten. You see the agents' rules before you confirm.
    """
    home, clock = invocation.home, SystemClock()
    share = invocation.network and parse_shared_folder(invocation.network)
    if file is None:
        restoration = finish_restore(home)
        if not (restoration or list_restored_folders(home)):
            raise UsageError("no restore waits for you", "name a backup: `peer restore FILE`")
    else:
        passphrase = obtain_backup_passphrase(passphrase_file, is_new=False)
        restoration = restore_backup(home, file, passphrase, agents, clock)
    if share:
        set_shared_folder(home, share)
    if restoration:
        _print_contents(restoration)
    is_paused = file is not None and not (yes or is_terminal(sys.stdin))
    lines = ["everything is paused", "next, once the old machine is off: peer restore"]
    absent_agents: dict[str, str] = {}
    obstacles: list[str] = []
    if not is_paused:
        review = review_restore(home)
        try:
            confirm_changes(review.changes, review.warnings, yes=yes, default=False, width=_WIDTH)
        except click.ClickException as error:
            raise click.ClickException("; ".join(lines)) from error
        resumption = confirm_restore(home, clock, SystemEntropy())
        absent_agents, obstacles = resumption.absent_agents, resumption.obstacles
        for warning in resumption.warnings:
            output.print_warning(warning)
        lines = ["the restore is finished"]
        if obstacles:
            lines = ["the backup is restored, but your agents cannot do all of their work yet:"]
            lines += (f"  {output.sanitize_line(text)}" for text in obstacles)
        lines.append("next: peer tick --all, and then peer approve")
    directories = restoration.directories if restoration else {}
    value = {
        "paused": is_paused,
        "agents": {folder.partition(".")[0]: path for folder, path in directories.items()},
        "absent_agents": absent_agents,
        "obstacles": obstacles,
        "omissions": restoration.omissions if restoration else [],
    }
    output.print_committed(invocation, value, lambda: lines)


def _print_contents(restoration: Restoration) -> None:
    written_at = format_minute(format_timestamp(restoration.created_at))
    output.print_note(f"restored the backup of {written_at} UTC")
    for folder, path in restoration.directories.items():
        output.print_note("  " + shorten_paths(f"{folder.partition('.')[0]} is in {path}"))
    for text in restoration.omissions:
        output.print_note(f"  {shorten_paths(text)}")
