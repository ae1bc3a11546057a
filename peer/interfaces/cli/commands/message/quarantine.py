"""`peer message quarantine`: inspect, retry and delete rejected files and messages."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from typing import Any

import click

from peer.interfaces.cli.commands.message import group
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.formatting import output
from peer.kernel.base.text import format_minute, format_timestamp
from peer.kernel.mail import quarantine
from peer.kernel.storage.mail.quarantine import QuarantineEntry

PREVIEW_CHARS = 4_000


@group.group(
    "quarantine",
    short_help="Inspect rejected files and messages.",
    examples=["peer message quarantine list", "peer message quarantine show 3"],
)
def command(invocation: Invocation) -> None:
    """Inspect invalid files and messages that could not be processed."""


@command.command(
    "list",
    short_help="List the quarantined entries with suggested fixes.",
    examples=["peer message quarantine list", "peer message quarantine list --json"],
)
def list_entries(invocation: Invocation) -> None:
    """List the quarantined entries, oldest first, each with a suggested fix.

    Each entry names the rule of SPEC.md that was violated, and the claimed author.
    """
    home, identity = invocation.open_home()
    rows = [_entry_to_json(entry, identity.address) for entry in home.quarantine.list_all()]
    output.print_result(invocation, rows, lambda: _format_entries(rows))


@command.command(
    "show", examples=["peer message quarantine show 3", "peer message quarantine show 3 --raw"]
)
@click.argument("entry_id", metavar="N", type=click.IntRange(min=1))
@click.option("--raw", is_flag=True, help="Write only the raw bytes, for a file or a pipe")
def show_entry(invocation: Invocation, entry_id: int, raw: bool) -> None:
    """Show entry N in full, including its stored content."""
    home, identity = invocation.open_home()
    entry = quarantine.get_entry(home, entry_id)
    if raw:
        sys.stdout.buffer.write(entry.data)
        return
    text = entry.data.decode("utf-8", "backslashreplace")
    value = _entry_to_json(entry, identity.address) | {"content": text}
    output.print_result(invocation, value, lambda: [*_format_entry(value), *_format_content(text)])


@command.command("retry", examples=["peer message quarantine retry 3"])
@click.argument("entry_id", metavar="N", type=click.IntRange(min=1))
def retry_entry(invocation: Invocation, entry_id: int) -> None:
    """Retry entry N at the next tick.

    A message is processed again. A file is checked again if it still exists or its sender rewrites
    it.
    """
    home, _ = invocation.open_home()
    entry, requeued = quarantine.release_entry(home, entry_id)
    next_step = (
        "the message is processed again" if requeued else "the file is checked again, if it exists"
    )
    value = {"id": entry_id, "file": entry.file, "state": "retried", "item": entry.item}
    output.print_committed(
        invocation,
        value,
        lambda: [f"entry {entry_id} was released from quarantine; at the next tick {next_step}"],
    )


@command.command("drop", examples=["peer message quarantine drop 3"])
@click.argument("entry_id", metavar="N", type=click.IntRange(min=1))
def drop_entry(invocation: Invocation, entry_id: int) -> None:
    """Delete entry N and its stored content."""
    home, _ = invocation.open_home()
    entry = quarantine.delete_entry(home, entry_id)
    value = {"id": entry_id, "file": entry.file, "state": "dropped"}
    output.print_committed(invocation, value, lambda: [f"quarantine entry {entry_id} was deleted"])


def _entry_to_json(entry: QuarantineEntry, local_address: str) -> dict[str, Any]:
    return {
        "id": entry.row_id,
        "file": entry.file,
        "author": entry.author,
        "rule": entry.rule,
        "reason": entry.reason,
        "at": format_timestamp(entry.at),
        "size": entry.size,
        "occurrences": entry.occurrences,
        "item": entry.item,
        "claimed_author": quarantine.get_claimed_author(entry),
        "content_summary": quarantine.describe_content(entry),
        "remedy": quarantine.suggest_remedy(entry, local_address),
    }


def _format_entries(rows: list[dict[str, Any]]) -> Iterator[str]:
    for row in rows:
        yield from _format_entry(row)
    if rows:
        yield output.dim("peer message quarantine show N · retry N · drop N")
    else:
        yield "Nothing in quarantine"


def _format_entry(row: dict[str, Any]) -> Iterator[str]:
    """Yield one entry's file, violated rule, origin and remedy."""
    repeats = f", {row['occurrences']} times" if row["occurrences"] > 1 else ""
    yield f"{output.bold(str(row['id']))}  {output.sanitize_line(row['file'])}"
    yield f"   {row['rule']}: {output.sanitize_line(row['reason'])}"
    author = output.sanitize_line(row["claimed_author"])
    yield output.dim(
        f"   {row['size']} bytes, allegedly from {author}, {format_minute(row['at'])} UTC{repeats}"
    )
    yield f"   {output.sanitize_line(row['content_summary'])}"
    yield f"   → {output.sanitize_line(row['remedy'])}"


def _format_content(text: str) -> Iterator[str]:
    """Yield the start of an entry's content behind the quote margin."""
    for part in text[:PREVIEW_CHARS].split("\n"):
        yield f"  | {output.sanitize_text(part)}"
    if len(text) > PREVIEW_CHARS:
        yield output.dim("  … truncated; use --raw for the full content")
