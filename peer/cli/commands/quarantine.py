"""`peer quarantine list / show / retry / drop`: what was refused, and why."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

import click

from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.core.text import format_timestamp
from peer.formatting import output
from peer.mail import quarantine
from soma_protocol.errors import NotFoundError

if TYPE_CHECKING:
    from peer.storage import Home
    from peer.storage.quarantine import QuarantineEntry

PREVIEW_CHARS = 4_000


@click.group(epilog=output.format_examples("peer quarantine list", "peer quarantine show 3"))
@common_options
def command(invocation: Invocation) -> None:
    """Show what was refused, and why: bad files, and messages that cannot be processed."""


@command.command(
    "list", epilog=output.format_examples("peer quarantine list", "peer quarantine list --json")
)
@common_options
def list_(invocation: Invocation) -> None:
    """List everything in quarantine, and what to do about it.

    The oldest comes first. Each entry names the rule of SPEC.md that was broken, and the alleged
    author.
    """
    home, mine = invocation.open_home()
    rows = [_entry_to_json(caught, mine.address) for caught in home.quarantine.list_all()]
    output.print_result(invocation, rows, lambda: _format_entries(rows))


@command.command(
    epilog=output.format_examples("peer quarantine show 3", "peer quarantine show 3 --raw")
)
@click.argument("n", type=click.IntRange(min=1))
@click.option(
    "--raw", is_flag=True, help="Only the bytes themselves, for a file or another program"
)
@common_options
def show(invocation: Invocation, n: int, raw: bool) -> None:
    """Show entry N in full, with what was kept of its content."""
    home, mine = invocation.open_home()
    caught = _get_entry(home, n)
    if raw:
        sys.stdout.buffer.write(caught.data)
        return
    text = caught.data.decode("utf-8", "backslashreplace")
    value = _entry_to_json(caught, mine.address) | {"content": text}
    output.print_result(invocation, value, lambda: [*_format_entry(value), *_format_content(text)])


@command.command(epilog=output.format_examples("peer quarantine retry 3"))
@click.argument("n", type=click.IntRange(min=1))
@common_options
def retry(invocation: Invocation, n: int) -> None:
    """Try entry N again at the next tick.

    A message is processed again. A file is checked again, if it is still there or its sender puts
    it there again.
    """
    home, _ = invocation.open_home()
    with home.transaction():
        caught = _get_entry(home, n)
        again = caught.item is not None and home.received.requeue_quarantined(caught.item)
        home.quarantine.delete(n)
    said = "it is processed again" if again else "its next copy is checked again"
    value = {"n": n, "file": caught.file, "state": "retried", "item": caught.item}
    output.print_committed(
        invocation, value, lambda: [f"entry {n} is out of quarantine; at the next tick {said}"]
    )


@command.command(epilog=output.format_examples("peer quarantine drop 3"))
@click.argument("n", type=click.IntRange(min=1))
@common_options
def drop(invocation: Invocation, n: int) -> None:
    """Delete entry N, with what was kept of its content."""
    home, _ = invocation.open_home()
    with home.transaction():
        caught = _get_entry(home, n)
        home.quarantine.delete(n)
    value = {"n": n, "file": caught.file, "state": "dropped"}
    output.print_committed(invocation, value, lambda: [f"entry {n} is deleted"])


def _get_entry(home: Home, entry_id: int) -> QuarantineEntry:
    caught = home.quarantine.get(entry_id) if entry_id < 2**63 else None
    if caught is None:
        raise NotFoundError(f"there is no entry {entry_id}; `peer quarantine list` shows all")
    return caught


def _entry_to_json(entry: QuarantineEntry, local_address: str) -> dict[str, Any]:
    return {
        "n": entry.row_id,
        "file": entry.file,
        "author": entry.author,
        "rule": entry.rule,
        "reason": entry.reason,
        "at": format_timestamp(entry.timestamp_ms),
        "size": entry.size,
        "times": entry.times,
        "item": entry.item,
        "said_to_be_of": quarantine.get_claimed_author(entry),
        "looks_like": quarantine.describe_content(entry),
        "mend": quarantine.suggest_remedy(entry, local_address),
    }


def _format_entries(rows: list[dict[str, Any]]) -> Iterator[str]:
    for row in rows:
        yield from _format_entry(row)
    if rows:
        yield output.dim("peer quarantine show N · retry N · drop N")
    else:
        yield "Nothing in quarantine"


def _format_entry(row: dict[str, Any]) -> Iterator[str]:
    often = f", {row['times']} times" if row["times"] > 1 else ""
    yield f"{output.bold(str(row['n']))}  {output.sanitize_line(row['file'])}"
    yield f"   {row['rule']}: {output.sanitize_line(row['reason'])}"
    who = output.sanitize_line(row["said_to_be_of"])
    yield output.dim(f"   {row['size']} bytes, allegedly of {who}, {row['at']}{often}")
    yield f"   {output.sanitize_line(row['looks_like'])}"
    yield f"   → {output.sanitize_line(row['mend'])}"


def _format_content(text: str) -> Iterator[str]:
    for part in text[:PREVIEW_CHARS].split("\n"):
        yield f"  | {output.sanitize_text(part)}"
    if len(text) > PREVIEW_CHARS:
        yield output.dim("  … the rest: --raw")
