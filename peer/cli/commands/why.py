"""`peer why ID`: where a belief comes from."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

import click

from peer.cli.arguments import id_argument
from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.formatting import output

if TYPE_CHECKING:
    from peer.core.text import Row
    from peer.knowledge.provenance import ClaimExplanation

_OPINION_LABELS = {
    "claims": "claims it",
    "supports": "endorses it",
    "refutes": "disputes it",
    "supersedes": "replaced it",
}
_SOURCE_LABELS = {"derived-from": "concluded from", "answers": "answers", "supersedes": "replaces"}
_PREVIEW_CHARS = 200


@click.command(epilog=output.format_examples("peer why k3vab2c7", "peer why k3vab2c7 --json"))
@id_argument
@common_options
def command(invocation: Invocation, id: str) -> None:
    """Explain how certain a claim is: who is for and against it, and what it rests on.

    How much a word counts depends on how far you rely on its author (`peer reputation`): your own
    counts fully, that of a stranger by half.
    """
    found = invocation.open_peer().why(id)
    output.print_result(invocation, found, lambda: _format_explanation(found))


def _format_explanation(explanation: ClaimExplanation) -> Iterator[str]:
    from peer.formatting.messages import format_claim

    yield from format_claim(explanation)
    yield ""
    yield (
        f"certainty {explanation.certainty:.2f}: {explanation.belief:.2f} for it, {explanation.disbelief:.2f} against"
        f" it, {explanation.uncertainty:.2f} unknown"
    )
    for word in explanation.words:
        sign = "+" if word["support"] >= word["dispute"] else "-"
        worth = max(word["support"], word["dispute"])
        said = f"{sign} {worth:.2f}" if word["counts"] else "0"
        text = (
            output.sanitize_line(word["text"])[:_PREVIEW_CHARS] if word["link"] != "claims" else ""
        )
        note = f": {text}" if text else ""
        trust = output.dim(f"(trust {word['trust']:.2f})")
        yield f"  {said:<8} {output.sanitize_line(word['from'])} {_OPINION_LABELS[word['link']]}{note}  {trust}"
    yield from _format_omitted(explanation, "words")
    yield from _format_sources(explanation.rests_on, 1)
    yield from (f"  replaced by {_format_reference(one)}" for one in explanation.replaced_by)
    yield from _format_omitted(explanation, "replaced_by")
    yield from (f"  led to {_format_reference(one)}" for one in explanation.led_to)
    yield from _format_omitted(explanation, "led_to")
    from peer.core.text import format_minute

    for one in explanation.carried:
        if one["until"] is None:
            yield f"  carried to {one['to']}"
        else:
            yield f"  waits until {format_minute(one['until'])} to go to {one['to']}, {one['because']}"


def _format_omitted(explanation: ClaimExplanation, section: str) -> Iterator[str]:
    if more := explanation.more[section]:
        yield output.dim(f"  and {more:,} more")


def _format_sources(rows: Sequence[Row], level: int) -> Iterator[str]:
    for row in rows:
        yield f"{'  ' * level}{_SOURCE_LABELS[row['link']]} {_format_reference(row)}"
        yield from _format_sources(row["rests_on"], level + 1)


def _format_reference(row: Row) -> str:
    short = row["id"][: output.ID_CHARS]
    if row["from"] is None:
        return f"{short}, which is not known here"
    return f"{short} of {output.sanitize_line(row['from'])}: {output.sanitize_line(row['text'])[:_PREVIEW_CHARS]}"
