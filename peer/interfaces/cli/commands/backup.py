"""`peer backup`: write this machine's home and agents to one encrypted file."""

from __future__ import annotations

import click

from peer.home.clock import SystemClock, SystemEntropy
from peer.home.storage.paths import expand_user_path
from peer.home.text import format_count
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.options import PeerCommand
from peer.interfaces.cli.passphrases import BACKUP_PASSPHRASE_OPTION, obtain_backup_passphrase
from peer.interfaces.formatting import output
from peer.service.backup.writing import write_backup

_SHORT_PASSPHRASE_CHARS = 12


@click.command(
    cls=PeerCommand,
    examples=["peer backup ~/usb/team.backup", "peer backup team.backup --passphrase-file F"],
)
@click.argument("file", type=expand_user_path)
@BACKUP_PASSPHRASE_OPTION
def command(invocation: Invocation, file: str, passphrase_file: str | None) -> None:
    """Write the home, its keys and secrets, and the agents' directories to one encrypted file.

    Granted folders are left out. Exits with 1 if a file could not be stored.

    Note: Agents can go on working meanwhile. An earlier backup at FILE is replaced only by a
    complete one. The command names all that it leaves out. `peer restore FILE` brings the contents
    back.
    """
    passphrase = obtain_backup_passphrase(passphrase_file, is_new=True)
    report = write_backup(invocation.home, file, passphrase, SystemClock(), SystemEntropy())
    value = {
        "file": file,
        "bytes": report.size_bytes,
        "agents": report.agents,
        "omissions": report.omissions,
        "complete": report.is_complete,
    }
    agents = format_count(len(report.agents), "agent")
    summary = f"wrote the home and {agents} to {file} ({report.size_bytes / 2**20:.1f} MiB)"
    lines = [summary, *report.omissions]
    output.print_committed(invocation, value, lambda: map(output.sanitize_line, lines))
    if len(passphrase) < _SHORT_PASSPHRASE_CHARS:
        output.print_warning("a thief could guess so short a passphrase; use several random words")
    if not report.is_complete:
        output.print_warning("the backup lacks files that it should have; fix that and repeat it")
        raise click.exceptions.Exit(1)
