"""Add insights to the prompts of agents (INJECT-1 to INJECT-3).

`peer.knowledge.relevance` decides which insights qualify. This module limits their number and size,
names their origin, quotes them as untrusted, and remembers which ones a conversation has seen.

The prompt hook imports this module, so it must not load pydantic, click or numpy.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from hashlib import sha256

from peer.core.local_peer import LocalPeer
from peer.core.text import one_line
from peer.core.untrusted import UNTRUSTED_NOTICE, quote_untrusted
from peer.governance.squads import list_own_squads
from peer.knowledge.beliefs import ID_CHARS
from peer.knowledge.relevance import RelevantInsight, Scope

MAX_INSIGHTS = 3
MAX_TOKENS = 400
_BYTES_PER_TOKEN = 3  # A conservative estimate for UTF-8 text in any language.
_MAX_REPOSITORY_CHARS = 60
_HEADING = f"Your team's insights. {UNTRUSTED_NOTICE}"
_CUT_MARK = "… (`recall` has the rest)"


def build_scope(peer: LocalPeer, repository: str | None, *, any_repository: bool = False) -> Scope:
    """Return the scope of the local peer's agent when it works in a repository, or in none."""
    return Scope(repository, list_own_squads(peer), any_repository)


def format_insights(
    insights: Sequence[RelevantInsight], *, repository: str | None = None, closing: str = ""
) -> str:
    """Return the section of a prompt that shows the first few insights, or "" if there are none.

    The section has at most `MAX_INSIGHTS` texts, corrections included, and `MAX_TOKENS` tokens. The
    longest texts are shortened to fit.

    Args:
        insights: The insights, most important first.
        repository: The repository in which the agent works. Any other is named with its insight.
        closing: An instruction to put after the insights. It counts towards the limit.
    """
    entries = [entry for insight in _limit_count(insights) for entry in _list_entries(insight)]
    if not entries:
        return ""
    introductions = [introduction for introduction, _ in entries]
    fixed_text = "\n".join([_HEADING, *introductions, closing])
    quotations = _shorten_evenly(
        [
            quote_insight_text(insight.text, insight.repository, repository)
            for _, insight in entries
        ],
        MAX_TOKENS * _BYTES_PER_TOKEN - len(fixed_text.encode()) - len(entries),
    )
    blocks = map("\n".join, zip(introductions, quotations, strict=True))
    return "\n".join(filter(None, [_HEADING, *blocks, closing]))


def select_unseen(
    peer: LocalPeer, conversation: str, insights: Sequence[RelevantInsight]
) -> list[RelevantInsight]:
    """Return the insights that fit into one prompt and that a conversation has not seen.

    An insight counts as new again once it has a correction that the conversation has not seen.
    """
    seen = peer.home.shown_insights.list_digests(conversation)
    return _limit_count([insight for insight in insights if not seen >= _digest_texts(insight)])


def record_shown(peer: LocalPeer, conversation: str, insights: Sequence[RelevantInsight]) -> None:
    """Remember that a conversation has seen these insights and their corrections."""
    digests = {digest for insight in insights for digest in _digest_texts(insight)}
    with peer.home.transaction(durable=False):
        peer.home.shown_insights.add(conversation, digests, peer.clock.wall_ms())


def _limit_count(insights: Sequence[RelevantInsight]) -> list[RelevantInsight]:
    """Keep the first insights that fit. One is never separated from its correction."""
    selected = []
    remaining = MAX_INSIGHTS
    for insight in insights:
        size = 2 if insight.correction else 1
        if size <= remaining:
            selected.append(insight)
            remaining -= size
    return selected


def _digest_texts(insight: RelevantInsight) -> set[str]:
    return {_digest_text(part.text) for part in (insight, insight.correction) if part is not None}


def _digest_text(text: str) -> str:
    """Return the key under which an insight's text is recorded as shown."""
    return sha256(" ".join(text.split()).encode()).hexdigest()[:32]


def list_shown_ids(insights: Sequence[RelevantInsight]) -> list[str]:
    """Return the ids of the insights and corrections that `format_insights` shows."""
    return [shown.id for insight in _limit_count(insights) for _, shown in _list_entries(insight)]


def _list_entries(insight: RelevantInsight) -> Iterator[tuple[str, RelevantInsight]]:
    """Yield an insight's correction and then the insight, each with the line that introduces it."""
    correction = insight.correction
    if correction is None:
        yield f"{_describe_origin(insight)}:", insight
        return
    yield f"{_describe_origin(correction)}, which corrects the next one:", correction
    yield f"{_describe_origin(insight)}, corrected above:", insight


def _describe_origin(insight: RelevantInsight) -> str:
    """Name an insight's id, author and bridge. Only forwarded insights need full addresses."""
    author = insight.authors[0] if insight.via else insight.authors[0].partition("@")[0]
    origin = f"Insight {insight.id[:ID_CHARS]} from {author}"
    if len(insight.authors) > 1:
        origin += f" and {len(insight.authors) - 1} more"
    return f"{origin} via {insight.via[0].partition('@')[0]}" if insight.via else origin


def quote_insight_text(text: str, repository: str | None, agent_repository: str | None) -> str:
    """Quote an insight. Its repository is part of the quotation, because its author chose it."""
    if repository is None or repository == agent_repository:
        return quote_untrusted(text.strip())
    name = one_line(repository, _MAX_REPOSITORY_CHARS)
    return quote_untrusted(f"[repository {name}] {text.strip()}")


def _shorten_evenly(texts: Sequence[str], max_bytes: int) -> list[str]:
    """Fit texts into a total size. The space that short ones leave goes to the long ones."""
    results = list(texts)
    by_size = sorted(range(len(texts)), key=lambda index: len(texts[index].encode()))
    for position, index in enumerate(by_size):
        share = max_bytes // (len(texts) - position)
        encoded = texts[index].encode()
        if len(encoded) > share:
            kept = encoded[: max(share - len(_CUT_MARK.encode()), 2)].decode(errors="ignore")
            # A cut in the margin of a line would leave the mark outside the quotation.
            results[index] = kept.removesuffix("|").removesuffix("\n") + _CUT_MARK
        max_bytes -= len(results[index].encode())
    return results
