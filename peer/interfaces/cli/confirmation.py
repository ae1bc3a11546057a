"""Show the changes that a command will make to the machine, and ask once."""

from __future__ import annotations

import os
import re
import sys
import textwrap
from collections.abc import Iterable

import click

from peer.home.secrets import MIN_DISTINCT_CHARS
from peer.home.validation import check_utf8
from peer.interfaces.formatting import output
from peer.platform.encoding import decode_text
from peer.platform.terminal import is_terminal
from soma_protocol.errors import HumanNeededError, UsageError

YES_OPTION = click.option("--yes", "-y", is_flag=True, help="Make the changes without asking")

_MAX_SECRET_BYTES = 16 * 1024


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


def warn_if_unmaskable(name: str, secret: str) -> None:
    """Print a warning if a secret of the agent `name` is too short to be found in replies."""
    if len(secret) < MIN_DISTINCT_CHARS:
        output.print_warning(
            f"a secret of under {MIN_DISTINCT_CHARS} characters cannot be masked reliably, so "
            f"{name} may see it if the service repeats it"
        )


def ask_secret(label: str, path: str | None, *, may_skip: bool = False) -> str:
    """Read a secret from a file, or ask for it without echo.

    Args:
        label: The question.
        path: The file, `-` for stdin, or None to ask.
        may_skip: Whether the user may enter nothing, which returns "".

    Raises:
        UsageError: There is no terminal, or the value is unreadable or not text.
    """
    if path in (None, "-") and is_terminal(sys.stdin):
        prompt, default = f"{label} (not shown)", "" if may_skip else None
        value = str(click.prompt(prompt, default, hide_input=True, show_default=False, err=True))
        if may_skip and not value.strip():
            return ""
    elif path is None:
        raise UsageError("the secret cannot be asked for", "run this at a terminal, or give --file")
    else:
        try:
            with click.open_file(path, "rb") as file:
                data = file.read(_MAX_SECRET_BYTES + 1)
        except OSError as error:
            raise UsageError(f"cannot read {path} ({error.strerror})", "check the path") from error
        if len(data) > _MAX_SECRET_BYTES:
            raise UsageError(f"the secret exceeds {_MAX_SECRET_BYTES >> 10} KiB", "check the path")
        value = decode_text(data, "replace")
    check_utf8(value, "the secret")
    if not value.strip() or re.search("[\0\ufffd]", value):
        raise UsageError("the secret is empty, or is not text", "give its value as text")
    return value.strip()
