"""`peer message quarantine`: inspect and retry rejected files and messages."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Annotated

from peer.bus.mail import quarantine
from peer.home.storage.mail.quarantine import QuarantineEntry
from peer.home.text import Row, format_minute, format_timestamp
from peer.interfaces.formatting import output
from peer.interfaces.handle import PeerHandle
from peer.interfaces.operation import Result, operation
from peer.interfaces.parameters import Param

PREVIEW_CHARS = 4_000
EntryId = Annotated[int, Param(metavar="N", bounds=(1, 2**63 - 1))]


@operation(
    "message quarantine list",
    is_query=True,
    examples=["peer message quarantine list", "peer message quarantine list 3"],
)
def list_entries(peer: PeerHandle, entry: EntryId | None = None) -> Result[list[Row]]:
    """List the quarantined entries.

    With N, show that entry's content.

    Note: Each entry names the requirement of SPEC.md that was violated, and the claimed author.
    """
    if entry is None:
        rows = [_entry_to_json(each) for each in peer.home.quarantine.list_all()]
        return Result(rows, _format_entries(rows))
    stored = quarantine.get_entry(peer.home, entry)
    text = stored.data.decode("utf-8", "backslashreplace")
    row = _entry_to_json(stored) | {"content": text}
    return Result([row], [*_format_entry(row), *_format_content(text)])


@operation("message quarantine retry", examples=["peer message quarantine retry 3"])
def retry_entry(peer: PeerHandle, entry: EntryId) -> Result[Row]:
    """Remove entry N from quarantine, and retry it at the next tick.

    Note: A message is processed again. A file is checked again if it still exists or its sender
    rewrites it.
    """
    stored, requeued = quarantine.release_entry(peer.home, entry)
    next_step = (
        "the message is processed again" if requeued else "the file is checked again, if it exists"
    )
    return Result(
        {"id": entry, "file": stored.file, "state": "retried", "item": stored.item},
        [f"entry {entry} was released from quarantine; at the next tick {next_step}"],
    )


def _entry_to_json(entry: QuarantineEntry) -> Row:
    return {
        "id": entry.row_id,
        "file": entry.file,
        "author": entry.author,
        "rule": entry.rule,
        "reason": entry.reason.reveal(),
        "at": format_timestamp(entry.at),
        "size": entry.size,
        "occurrences": entry.occurrences,
        "item": entry.item,
    }


def _format_entries(rows: list[Row]) -> Iterator[str]:
    for row in rows:
        yield from _format_entry(row)
    if rows:
        yield "These have no effect, and their authors rewrite damaged files by themselves."
        yield output.dim("after an upgrade or an admission: peer message quarantine retry N")
    else:
        yield "Nothing in quarantine"


def _format_entry(row: Row) -> Iterator[str]:
    """Yield one entry's file, violated rule and origin."""
    repeats = f", {row['occurrences']} times" if row["occurrences"] > 1 else ""
    yield f"{output.bold(str(row['id']))}  {output.sanitize_line(row['file'])}"
    yield f"   {row['rule']}: {output.sanitize_line(row['reason'])}"
    author = output.sanitize_line(row["author"] or "an unknown author")
    yield output.dim(
        f"   {row['size']} bytes, allegedly from {author}, {format_minute(row['at'])} UTC{repeats}"
    )


def _format_content(text: str) -> Iterator[str]:
    """Yield the start of an entry's content behind the quote margin."""
    for part in text[:PREVIEW_CHARS].split("\n"):
        yield f"  | {output.sanitize_text(part)}"
    if len(text) > PREVIEW_CHARS:
        yield output.dim("  … truncated; use --json for the full content")
