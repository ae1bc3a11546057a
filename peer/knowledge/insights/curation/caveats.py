"""Describe the reasons to doubt an insight, for prompts and search results."""

from __future__ import annotations

from collections.abc import Iterable

from peer.home.storage.nodes import KnowledgeNode
from peer.home.text import JsonModel
from peer.home.untrusted import quote_untrusted
from peer.knowledge.hooks import PathHistory
from peer.knowledge.insights.beliefs import ID_CHARS
from soma_protocol.messages import Insight
from soma_protocol.records import record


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
        lines.append(f"Warning: {insight_id[:ID_CHARS]} {caveat.summary}")
        if caveat.detail:
            lines.append(quote_untrusted(caveat.detail))
    return "\n".join(lines)
