"""`peer knowledge show`: show the evidence for and against an insight."""

from __future__ import annotations

from collections.abc import Iterator

from peer.home.agent_facts import is_agent_home
from peer.home.local_peer import LocalPeer
from peer.home.text import Row, format_count, format_minute
from peer.interfaces.formatting import output
from peer.interfaces.formatting.messages import OPINION_LABELS, format_caveats, format_insight
from peer.interfaces.operation import Result, operation
from peer.interfaces.parameters import Id
from peer.interfaces.views.insight_usage import describe_usage
from peer.interfaces.views.knowledge import explain_insight
from peer.knowledge.insights.curation.usage import InsightUsage
from peer.knowledge.insights.provenance import InsightExplanation
from soma_protocol.records import replace

_SOURCE_LABELS = {"derived-from": "taken from", "answers": "answers", "supersedes": "replaces"}
_PREVIEW_CHARS = 200


@operation(
    "knowledge show",
    callers=("agent", "outsider"),
    is_query=True,
    examples=["peer knowledge show k3vab2c7", "peer knowledge show k3vab2c7 --json"],
)
def why(peer: LocalPeer, id: Id) -> Result[InsightExplanation]:
    """Show the evidence for and against an insight.

    Your own opinion counts fully, and an unknown peer's counts half.

    Note: Its certainty follows from its endorsements, disputes and sources, each weighted by this
    peer's experience with its author. You also see which of your agents were shown it.

    Raises:
        NotFoundError: No item matches.
        UsageError: Several items match, or the item is not an insight.
    """
    explanation = explain_insight(peer, id)
    if not (peer.caller.is_agent or is_agent_home(peer.home)):
        usages = describe_usage(peer, [explanation.id])
        explanation = replace(explanation, usage=usages.get(explanation.id))
    return Result(explanation, _format_explanation(explanation))


def _format_explanation(explanation: InsightExplanation) -> Iterator[str]:
    """Yield the insight, the opinions on it and the related insights."""
    yield from format_insight(explanation)
    yield from format_caveats(explanation.caveats)
    yield ""
    yield (
        f"certainty {explanation.certainty:.2f}: {explanation.belief:.2f} for it, "
        f"{explanation.disbelief:.2f} against it, {explanation.uncertainty:.2f} unknown"
    )
    for opinion in explanation.opinions:
        sign = "+" if opinion["support"] >= opinion["dispute"] else "-"
        weight = max(opinion["support"], opinion["dispute"])
        signed_weight = f"{sign} {weight:.2f}" if opinion["counts"] else "0"
        text = (
            output.sanitize_line(opinion["text"])[:_PREVIEW_CHARS]
            if opinion["link"] != "asserts"
            else ""
        )
        note = f": {text}" if text else ""
        weight = output.dim(f"(weight {opinion['trust']:.2f})")
        yield (
            f"  {signed_weight:<8} {output.sanitize_line(opinion['from'])} "
            f"{OPINION_LABELS[opinion['link']]}{note}  {weight}"
        )
    yield from _format_omitted(explanation, "opinions")
    for row in explanation.sources:
        yield f"  {_SOURCE_LABELS[row['link']]} {_format_reference(row)}"
    yield from (f"  replaced by {_format_reference(item)}" for item in explanation.replaced_by)
    yield from _format_omitted(explanation, "replaced_by")
    yield from (f"  led to {_format_reference(item)}" for item in explanation.derived)
    yield from _format_omitted(explanation, "derived")
    if explanation.usage:
        yield from _format_usage(explanation.usage)


def _format_usage(usage: InsightUsage) -> Iterator[str]:
    """Yield the agents that were shown the insight, and their ratings."""
    shown = [reader for reader in usage.readers if reader.last_shown_at]
    for reader in shown:
        briefings = format_count(reader.briefings or 0, "briefing")
        searches = format_count(reader.searches or 0, "search", "searches")
        time = format_minute(reader.last_shown_at or "")
        yield f"shown to {reader.name} in {briefings} and {searches}, last {time} UTC"
        if reader.verdict:
            yield f"  its rating: {reader.verdict}"
    if usage.counted and not usage.readers:
        yield f"not yet shown to {usage.counted_label}"
    if usage.uncounted:
        yield output.dim(f"unknown whether it was shown to {', '.join(usage.uncounted)}")


def _format_omitted(explanation: InsightExplanation, section: str) -> Iterator[str]:
    """Yield the number of entries left out of a section, if any."""
    if count := explanation.omitted[section]:
        yield output.dim(f"  and {count:,} more")


def _format_reference(row: Row) -> str:
    """Format a related insight as its short ID, author and preview."""
    short_id = row["id"][: output.ID_CHARS]
    if row["from"] is None:
        return f"{short_id}, which has not been received"
    return (
        f"{short_id} by {output.sanitize_line(row['from'])}: "
        f"{output.sanitize_line(row['text'])[:_PREVIEW_CHARS]}"
    )
