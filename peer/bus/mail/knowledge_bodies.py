"""Validate user input, and build the body of an insight or a dispute."""

from __future__ import annotations

from collections.abc import Iterable

from peer.home.validation import to_permille, validate_text, validate_topics
from soma_protocol import limits
from soma_protocol.errors import UsageError
from soma_protocol.messages import Dispute, Insight
from soma_protocol.relay import LOCAL_TOPIC

DEFAULT_REASON = "An agent tried this and reported it as wrong."


def build_insight(
    text: str,
    topics: Iterable[str],
    confidence: float,
    *,
    supersedes: tuple[str, ...] = (),
    repository: str | None = None,
    squad: str | None = None,
) -> Insight:
    """Validate user input and build the body of an insight.

    Args:
        text: The insight.
        topics: Its topics.
        confidence: The author's confidence, from 0 to 1.
        supersedes: The full ids of the insights that it replaces.
        repository: The identifier of the repository that it applies to, or None for all.
        squad: The squad that it applies to, or None for all peers.

    Raises:
        UsageError: An argument is invalid.
    """
    valid_topics = validate_topics(topics)
    if squad is not None:
        valid_topics = add_local_topic(valid_topics)
    permille = to_permille(confidence)
    if len(supersedes) > limits.cited_insights_max:
        raise UsageError(f"an insight can supersede at most {limits.cited_insights_max} insights")
    return Insight(
        text=validate_text(text),
        topics=valid_topics,
        confidence=permille,
        supersedes=supersedes,
        repository=repository,
        squad=squad,
    )


def add_local_topic(topics: Iterable[str]) -> tuple[str, ...]:
    """Return the topics of an item with `local`, which bridges do not forward."""
    other_topics = [topic for topic in topics if topic != LOCAL_TOPIC]
    return (*other_topics[: limits.topics_max - 1], LOCAL_TOPIC)


def build_dispute(reason: str) -> Dispute:
    """Validate the reason and build the body of an item that disputes an insight."""
    return Dispute(reason=validate_text(reason))
