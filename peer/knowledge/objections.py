"""An objection to an insight, and its wording. `peer.knowledge.insights.disputes` finds them."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Literal

from peer.home.text import TypedRow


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
