"""Validators for the values of settings. Each raises `ValueError` with advice for the user."""

from __future__ import annotations

import os
import re
from collections.abc import Callable

is_custom_name = re.compile(r"[a-z0-9][a-z0-9_-]{0,39}").fullmatch


def one_of(*choices: str) -> Callable[[str], None]:
    """Return a validator that accepts only the given values."""

    def check(value: str) -> None:
        if value not in choices:
            raise ValueError(f"choose from {', '.join(choices)}")

    return check


def in_range(low: int, high: int) -> Callable[[int], None]:
    """Return a validator that accepts integers from `low` to `high`, inclusive."""

    def check(value: int) -> None:
        if not low <= value <= high:
            raise ValueError(f"use a whole number from {low} to {high}")

    return check


def check_url(value: str) -> None:
    """Accept an HTTP or HTTPS URL, or an empty value."""
    from urllib.parse import urlsplit

    parts = urlsplit(value)
    if value and (parts.scheme not in ("http", "https") or not parts.hostname):
        raise ValueError("use a URL that starts with http:// or https://")
    if "@" in parts.netloc:  # These settings are shown, and their requests send no login.
        raise ValueError("remove the user name and password from the URL")


def check_postgres_url(value: str) -> None:
    """Accept a PostgreSQL URL, or an empty value.

    libpq takes part of a password with `@` or `/` for the host, and shows that in its errors.
    """
    if value and not re.fullmatch(r"postgres(ql)?://([^@/\s]*@)?[^@\s]*", value):
        raise ValueError(
            "use a URL such as postgresql://USER:PASSWORD@HOST/DATABASE, and percent-encode"
            " special characters in the password"
        )


def check_cron_expression(value: str) -> None:
    """Accept a cron expression."""
    from peer.kernel.base.schedule import check_cron

    check_cron(value)


def check_time_zone(value: str) -> None:
    """Accept the name of a time zone."""
    from peer.kernel.base.schedule import check_zone

    check_zone(value)


def check_price(value: str) -> None:
    """Accept the prices of input and output tokens, such as `3/15`, or an empty value."""
    if value and not re.fullmatch(r"\d+(\.\d+)?/\d+(\.\d+)?", value):
        raise ValueError("use INPUT/OUTPUT prices, such as 3/15")


def check_command(value: str) -> None:
    """Accept a command that can be split like a shell command line. No shell runs it."""
    from peer.kernel.platform.shell import split_command

    try:
        split_command(value)
    except ValueError as error:
        raise ValueError(f"the command has an unclosed quote ({error})") from error


def check_engine_list(value: str) -> None:
    """Accept space-separated entries of the form `ENGINE` or `ENGINE:MODEL`."""
    for entry in value.split():
        if not is_custom_name(entry.partition(":")[0]):
            raise ValueError("use engine names separated by spaces, such as claude:haiku codex")


def check_labels(value: str) -> None:
    """Accept space-separated labels that are valid in a heartbeat."""
    from peer.kernel.base.validation import validate_topics

    validate_topics(value.split())


def check_absolute_paths(value: str) -> None:
    """Accept absolute paths without wildcards, quoted as in a shell."""
    from peer.kernel.platform.shell import split_command

    for path in split_command(value):
        if not os.path.isabs(os.path.expanduser(path)) or re.search(r"[*?\[\]]", path):
            raise ValueError("use absolute paths without wildcards, such as ~/sdk '/srv/my data'")


def _words_matching(pattern: str, advice: str) -> Callable[[str], None]:
    """Return a check that every word of a value matches a pattern."""

    def check(value: str) -> None:
        if not all(re.fullmatch(pattern, word) for word in value.split()):
            raise ValueError(advice)

    return check


check_host_names = _words_matching(
    r"localhost|(\*\.)?[a-z0-9-]+(\.[a-z0-9-]+)+", "use host names such as github.com *.example.org"
)
check_variable_names = _words_matching(
    r"[A-Za-z_]\w*\*?", "use names of variables, such as CC MY_*"
)


def check_required_command(value: str) -> None:
    """Accept a command that is not empty."""
    check_command(value)
    if not value.strip():
        raise ValueError("the command is empty")
