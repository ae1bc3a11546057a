"""Write the answers for which a turn's request has waited as a part of its briefing."""

from __future__ import annotations

from collections.abc import Iterator

from peer.agents.briefing.models import TurnBriefing
from peer.home.untrusted import quote_untrusted

MAX_EARLIER_ANSWER_CHARS = 32_000  # Of all texts in one prompt. `$PEER_TURN` has them whole.
TITLE = "Answers to the earlier steps, for which this request has waited"


def format_earlier_answers(briefing: TurnBriefing, *, has_tools: bool) -> Iterator[str]:
    """Yield each answer as data. The longest ones are cut until all fit."""
    lengths = sorted(len(row.text) for row in briefing.earlier_answers)
    max_chars = left = MAX_EARLIER_ANSWER_CHARS
    for position, length in enumerate(lengths):
        max_chars = left // (len(lengths) - position)
        left -= min(length, max_chars)
    for row in briefing.earlier_answers:
        yield f"Answer {row.id[:8]} from {row.sender}, to request {row.request[:8]}:"
        yield quote_untrusted(row.text[:max_chars])
        if len(row.text) > max_chars:
            means = "`read_message`" if has_tools else "peer message show"
            yield f"({len(row.text) - max_chars} more characters; read all with {means})"
        yield from (quote_untrusted(f"Attached file: {path}") for path in row.attachments)
