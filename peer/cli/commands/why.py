"""`peer why ID`: where a belief comes from."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

import click

from peer.cli import output
from peer.cli.options import common
from peer.cli.typed import id_argument
from peer.cli.where import Where

if TYPE_CHECKING:
    from peer.core.rows import Row
    from peer.knowledge.provenance import Explained

_WORDS = {
    "claims": "claims it",
    "supports": "endorses it",
    "refutes": "disputes it",
    "supersedes": "replaced it",
}
_LINKS = {"derived-from": "concluded from", "answers": "answers", "supersedes": "replaces"}
_SAID_CHARS = 200


@click.command(epilog=output.examples("peer why k3vab2c7", "peer why k3vab2c7 --json"))
@id_argument
@common
def command(where: Where, id: str) -> None:
    """Explain how certain a claim is: who is for and against it, and what it rests on.

    How much a word counts depends on how far you rely on its author (`peer reputation`): your own
    counts fully, that of a stranger by half.
    """
    found = where.peer().why(id)
    output.answer(where, found, lambda: _lines(found))


def _lines(found: Explained) -> Iterator[str]:
    from peer.cli.items import claim_lines

    yield from claim_lines(found)
    yield ""
    yield (
        f"certainty {found.certainty:.2f}: {found.belief:.2f} for it, {found.disbelief:.2f} against"
        f" it, {found.uncertainty:.2f} unknown"
    )
    for word in found.words:
        sign = "+" if word["support"] >= word["dispute"] else "-"
        worth = max(word["support"], word["dispute"])
        said = f"{sign} {worth:.2f}" if word["counts"] else "0"
        text = output.line(word["text"])[:_SAID_CHARS] if word["link"] != "claims" else ""
        note = f": {text}" if text else ""
        trust = output.dim(f"(trust {word['trust']:.2f})")
        yield f"  {said:<8} {output.line(word['from'])} {_WORDS[word['link']]}{note}  {trust}"
    yield from _more(found, "words")
    yield from _sources(found.rests_on, 1)
    yield from (f"  replaced by {_named(one)}" for one in found.replaced_by)
    yield from _more(found, "replaced_by")
    yield from (f"  led to {_named(one)}" for one in found.led_to)
    yield from _more(found, "led_to")
    from peer.core.rows import minute

    for one in found.carried:
        if one["until"] is None:
            yield f"  carried to {one['to']}"
        else:
            yield f"  waits until {minute(one['until'])} to go to {one['to']}, {one['because']}"


def _more(found: Explained, what: str) -> Iterator[str]:
    if more := found.more[what]:
        yield output.dim(f"  and {more:,} more")


def _sources(rows: Sequence[Row], level: int) -> Iterator[str]:
    for row in rows:
        yield f"{'  ' * level}{_LINKS[row['link']]} {_named(row)}"
        yield from _sources(row["rests_on"], level + 1)


def _named(row: Row) -> str:
    short = row["id"][: output.ID_CHARS]
    if row["from"] is None:
        return f"{short}, which is not known here"
    return f"{short} of {output.line(row['from'])}: {output.line(row['text'])[:_SAID_CHARS]}"
