"""Show the changes that a command will make to the machine, and ask once."""

from __future__ import annotations

import os
import sys
import textwrap
from collections.abc import Iterable

import click

from peer.interfaces.formatting import output
from peer.platform.terminal import is_terminal
from soma_protocol.errors import HumanNeededError

YES_OPTION = click.option("--yes", "-y", is_flag=True, help="Make the changes without asking")


def shorten_paths(text: str) -> str:
    """Sanitize a line, and write the user's directory as `~` in it."""
    return output.sanitize_line(text.replace(f" {os.path.expanduser('~')}/", " ~/"))


def confirm_changes(
    changes: Iterable[str],
    warnings: Iterable[str],
    *,
    yes: bool,
    default: bool,
    width: int = sys.maxsize,
) -> None:
    """Print changes and warnings on stderr, and return only if the user agrees.

    Args:
        changes: Imperative phrases. An empty one separates groups.
        warnings: Facts that may change the user's decision.
        yes: Whether `--yes` was given.
        default: The answer that the Enter key gives.
        width: The column at which lines are wrapped. Paths stay whole.

    Raises:
        HumanNeededError: There is no terminal to ask at.
        click.ClickException: The user declined.
    """
    wrapper = textwrap.TextWrapper(
        width, subsequent_indent="    ", break_long_words=False, break_on_hyphens=False
    )
    output.print_note("This will:")
    for mark, lines in (("-", changes), ("!", warnings)):
        for line in lines:
            output.print_note(wrapper.fill(f"  {mark} {shorten_paths(line)}") if line else "")
    if yes:
        return
    if not is_terminal(sys.stdin):
        raise HumanNeededError("nothing was changed; run this at a terminal, or add --yes")
    if not click.confirm("Continue?", default=default, err=True):
        raise click.ClickException("nothing was changed")
