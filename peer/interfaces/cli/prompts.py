"""Ask the user for a confirmation or a secret. A secret is never printed, nor changed unasked."""

from __future__ import annotations

import os
import re
import string
import sys
import textwrap
from collections.abc import Iterable

import click

from peer.home.secret_files import MAX_SECRET_BYTES, clean_pasted_secret
from peer.home.secrets import MIN_DISTINCT_CHARS
from peer.home.validation import check_utf8
from peer.interfaces.formatting import output
from peer.platform.encoding import decode_bytes
from peer.platform.terminal import is_terminal
from soma_protocol.errors import HumanNeededError, UsageError

_TERMINAL_LINE_BYTES = 4_095  # Linux drops the rest of a longer line.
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


def warn_if_unmaskable(name: str, secret: str) -> None:
    """Print a warning if a secret of the agent `name` is too short to be found in replies."""
    if len(secret) < MIN_DISTINCT_CHARS:
        output.print_warning(
            f"a secret of under {MIN_DISTINCT_CHARS} characters cannot be masked reliably, so "
            f"{name} may see it if the server repeats it"
        )


def ask_secret(
    label: str, path: str | None, *, may_skip: bool = False, verbatim: bool | None = None
) -> str:
    """Read a secret from a file, or ask for it without echo. Spaces around it are dropped.

    Args:
        label: The question.
        path: The file, `-` for stdin, or None to ask.
        may_skip: Whether the user may enter nothing, which returns "".
        verbatim: The value of `--verbatim`, with which only a final line break is dropped, or None
            if the command lacks that option.

    Raises:
        UsageError: There is no terminal, or the value is unreadable or not text. Without a
            terminal, also if it seems to have been pasted with its surroundings.
    """
    if path in (None, "-") and is_terminal(sys.stdin):
        prompt, default = f"{label} (not shown)", "" if may_skip else None
        value = str(click.prompt(prompt, default, hide_input=True, show_default=False, err=True))
        if may_skip and not value.strip():
            return ""
        if len(value.encode(errors="replace")) == _TERMINAL_LINE_BYTES:
            raise UsageError("the terminal has cut the secret off", "give it in a file")
    elif path is None:
        raise UsageError("the secret cannot be asked for", "run this at a terminal, or give --file")
    else:
        value = read_secret_file(path)
    check_utf8(value, "the secret")
    if not value.strip() or re.search("[\0\ufffd]", value):
        raise UsageError("the secret is empty, or is not text", "give its value as text")
    if verbatim:
        return value.removesuffix("\n").removesuffix("\r")
    keep = "" if verbatim is None else ", or add --verbatim if that belongs to it"
    return review_pasted_secret(value.strip(string.whitespace), f"give only its value{keep}")


def review_pasted_secret(secret: str, fix: str = "") -> str:
    """Return a secret, or its bare value if it has extras and the user agrees to remove them.

    Raises:
        UsageError: It has extras and there is no terminal, or it has nothing else.
    """
    value, extras = clean_pasted_secret(secret)
    if not extras:
        return secret
    if not is_terminal(sys.stdin):
        raise UsageError(f"the secret has {extras}", fix)
    if not click.confirm(f"The secret has {extras}. Remove that?", default=True, err=True):
        return secret
    if not value:
        raise UsageError("the secret is empty", "give its value")
    return value


def read_secret_file(path: str) -> str:
    """Return the text of a file, or of stdin for `-`, or raise `UsageError`."""
    try:
        with click.open_file(path, "rb") as file:
            data = file.read(MAX_SECRET_BYTES + 1)
    except OSError as error:
        # The path is not shown, because the user may have given the secret in its place.
        problem = f"cannot read the secret's file ({error.strerror})"
        raise UsageError(problem, "check the path") from error
    if len(data) > MAX_SECRET_BYTES:
        raise UsageError(f"the secret exceeds {MAX_SECRET_BYTES >> 10} KiB", "check the path")
    decoded = decode_bytes(data)
    if decoded.remark:  # A guess at the encoding could alter the secret.
        raise UsageError("the secret is not in UTF-8", "save it in that encoding")
    return decoded.text
