"""Obtain the passphrase of a backup from a file or a prompt, and never from an argument."""

from __future__ import annotations

import sys

import click

from peer.home.storage.paths import expand_user_path
from peer.home.validation import check_utf8
from peer.interfaces.cli.prompts import review_pasted_secret
from peer.interfaces.cli.signing import read_passphrase
from peer.platform.terminal import is_terminal
from soma_protocol.errors import UsageError

BACKUP_PASSPHRASE_OPTION = click.option(
    "--passphrase-file",
    metavar="F",
    type=expand_user_path,
    help="File with the passphrase of the backup; - is stdin",
)


def obtain_backup_passphrase(file: str | None, *, is_new: bool) -> str:
    """Read a passphrase from a file, or ask for it. A new one is asked for twice.

    Raises:
        UsageError: There is neither a file nor a terminal, or the passphrase is not text.
    """
    if file is not None:
        passphrase = read_passphrase(file).decode(errors="surrogateescape")
    elif is_terminal(sys.stdin):
        label = "Passphrase of the backup"
        passphrase = click.prompt(label, hide_input=True, confirmation_prompt=is_new, err=True)
        passphrase = review_pasted_secret(passphrase) if is_new else passphrase
    else:
        raise UsageError(
            "a backup needs a passphrase", "run this at a terminal, or give --passphrase-file F"
        )
    check_utf8(passphrase, "the passphrase")
    return passphrase
