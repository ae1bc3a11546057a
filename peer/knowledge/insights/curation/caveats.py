"""Describe the reasons to doubt an insight, for prompts and search results.

`peer.knowledge.insights.disputes` finds the objections.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Literal

from peer.home.text import JsonModel, TypedRow
from peer.home.untrusted import quote_untrusted
from soma_protocol.messages import Insight
from soma_protocol.records import record

if TYPE_CHECKING:
    from peer.home.storage.nodes import KnowledgeNode
    from peer.knowledge.hooks import PathHistory


class Objection(TypedRow):
    """A trusted peer's rating against an insight.

    Attributes:
        sender: That peer.
        verdict: `wrong` or `outdated`.
        reason: Its reason as one line, which is data. Empty if the reader may not see it.
    """

    sender: str
    verdict: Literal["outdated", "wrong"]
    reason: str


def describe_objection(objection: Objection) -> str:
    """Return an objection as one line, which is untrusted text."""
    summary = f"Disputed by {objection.sender} as {objection.verdict}"
    return f"{summary}: {objection.reason}" if objection.reason else f"{summary}."


def append_objections(text: str, objections: Iterable[Objection]) -> str:
    """Return an insight's text with an indented line for each objection. It must be quoted."""
    return "\n  ".join([text, *map(describe_objection, objections)])


@record
class Caveat(JsonModel):
    """A reason to doubt an insight.

    Attributes:
        summary: A phrase that follows the insight's name. No other peer chose any of its words.
        detail: The paths concerned, which are untrusted data.
    """

    summary: str
    detail: str = ""


def list_caveats(node: KnowledgeNode, history: PathHistory | None) -> tuple[Caveat, ...]:
    """Return a warning if an insight cites paths that the reader's repository no longer has."""
    body = node.item.body
    if history and isinstance(body, Insight) and (detail := history.describe_removed(body)):
        return (Caveat("may be outdated; a path in it no longer exists:", detail),)
    return ()


def append_caveats(text: str, insight_id: str, caveats: Iterable[Caveat]) -> str:
    """Add an insight's warnings to its entry in a prompt."""
    lines = [text]
    for caveat in caveats:
        lines.append(f"Warning: {insight_id[:8]} {caveat.summary}")
        if caveat.detail:
            lines.append(quote_untrusted(caveat.detail))
    return "\n".join(lines)
