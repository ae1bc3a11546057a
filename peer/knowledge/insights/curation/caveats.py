"""Describe the reasons to doubt an insight, for prompts and search results."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Literal

from peer.kernel.base.text import JsonModel, format_timestamp
from peer.kernel.base.untrusted import quote_untrusted
from peer.kernel.storage.knowledge.graph import KnowledgeNode
from peer.knowledge.hooks import PathHistory
from peer.knowledge.insights.beliefs import ID_CHARS
from soma_protocol.messages import Insight
from soma_protocol.records import record

MAX_CONFLICTS = 2


@record
class Caveat(JsonModel):
    """A reason to doubt an insight.

    Attributes:
        summary: A phrase that follows the insight's name. No other peer chose any of its words.
        detail: The paths concerned, which are untrusted data.
        other: The id of the insight with which it may conflict.
    """

    kind: Literal["stale", "conflict"]
    summary: str
    detail: str = ""
    other: str | None = None


def list_caveats(
    node: KnowledgeNode,
    history: PathHistory | None,
    conflicting: Iterable[KnowledgeNode],
    unreviewed_ids: Collection[str] = (),
) -> tuple[Caveat, ...]:
    """Return the warnings about an insight's removed paths and its newest conflicts.

    Args:
        node: The insight.
        history: The reader's repository, if there is one.
        conflicting: The insights that seem to disagree with it, and that the reader may see.
        unreviewed_ids: Those of them to describe as approved by no person.
    """
    caveats = []
    body = node.item.body
    if history and isinstance(body, Insight) and (detail := history.describe_removed(body)):
        caveats.append(Caveat("stale", "may be outdated; a path in it no longer exists:", detail))
    others = sorted(conflicting, key=lambda other: (other.id in unreviewed_ids, -other.at))
    for other in others[:MAX_CONFLICTS]:
        age = "newer" if (other.at, other.row_id) > (node.at, node.row_id) else "older"
        noun = "unreviewed insight" if other.id in unreviewed_ids else "insight"
        name = f"{age} {noun} {other.id[:ID_CHARS]} of {format_timestamp(other.at)[:10]}"
        caveats.append(Caveat("conflict", f"may conflict with the {name}", other=other.id))
    return tuple(caveats)


def append_caveats(text: str, insight_id: str, caveats: Iterable[Caveat]) -> str:
    """Add an insight's warnings to its entry in a prompt."""
    lines = [text]
    for caveat in caveats:
        lines.append(f"Warning: {insight_id[:ID_CHARS]} {caveat.summary}")
        if caveat.detail:
            lines.append(quote_untrusted(caveat.detail))
    return "\n".join(lines)
