"""Build the onboarding digest for a newcomer, and score possible mentors.

This module only reads the home. `peer.knowledge.mentoring.search` decides when to ask for a mentor.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence

from peer.core.text import one_line
from peer.knowledge import models
from peer.knowledge.beliefs import MAX_NODES_PER_TOPIC, Beliefs, SearchHit
from peer.storage.neighbours import Neighbour
from soma_protocol import limits
from soma_protocol.expertise import select_experts
from soma_protocol.governance.documents import Goal
from soma_protocol.mentoring import MentorCandidate, OnboardingDigest
from soma_protocol.messages import Announcement, Insight, Question

MAX_TOPICS = 8
MAX_CLAIMS_PER_TOPIC = 3
MAX_EXPERTS_PER_TOPIC = 3
MAX_CLAIMS = min(16, limits.claims_max)


def list_interests(beliefs: Beliefs) -> tuple[str, ...]:
    """Return the topics of the local peer's recent announcements, questions and insights."""
    kinds = (Announcement.kind, Question.kind, Insight.kind)
    nodes = beliefs.home.knowledge.list_by_author(beliefs.address, kinds, 20)
    topics = beliefs.home.knowledge.get_topics([node.row_id for node in nodes])
    interests = dict.fromkeys(topic for node in nodes for topic in topics.get(node.row_id, ()))
    return tuple(interests)[:MAX_TOPICS]


def score_mentor_candidates(
    beliefs: Beliefs, neighbours: Iterable[Neighbour]
) -> tuple[list[MentorCandidate], int]:
    """Score neighbours as mentors by their expertise in the peer's interests and popular topics.

    Returns:
        The candidates, and the number of insights that the local peer has published on those
        topics.
    """
    topics = _select_topics(beliefs, list_interests(beliefs))
    scores = beliefs.score_expertise(topics)
    cluster = beliefs.address.partition("@")[2]
    insights = beliefs.home.knowledge.list_by_topics(topics, MAX_NODES_PER_TOPIC) if topics else []
    insight_counts = Counter(node.author for node in insights if node.is_public)
    candidates = [
        MentorCandidate(
            address,
            scores.get(address, 0.0),
            insight_counts[address],
            neighbour.next_ms,
            neighbour.tick,
        )
        for neighbour in neighbours
        for address in (f"{neighbour.name}@{cluster}",)
    ]
    return candidates, insight_counts[beliefs.address]


def build_onboarding_digest(
    beliefs: Beliefs,
    goals: Sequence[Goal],
    requested_topics: Sequence[str],
    recipient: str,
    live_members: Collection[str],
) -> OnboardingDigest | None:
    """Summarize the best claims, the experts and the goals for a new mentee.

    Args:
        beliefs: The mentor's knowledge, restricted to the items that the recipient may see.
        goals: The goals that apply to the recipient.
        requested_topics: The recipient's interests, which come before the most popular topics.
        recipient: The mentee's full address.
        live_members: The full addresses of the peers that may be named as experts.

    Returns:
        The digest, or None if there is no current, credible claim to include.
    """
    topics = _select_topics(beliefs, requested_topics)
    hits_by_topic: dict[str, list[SearchHit]] = {}
    chosen_ids: set[str] = set()
    for topic in topics:
        hits = [
            hit
            for hit in beliefs.list_topic_insights([topic], MAX_CLAIMS_PER_TOPIC * 4)
            if hit.belief.state == "current"
            and hit.belief.opinion.certainty >= 0.5
            and hit.node.author != recipient
            and hit.node.id not in chosen_ids
        ][: min(MAX_CLAIMS_PER_TOPIC, MAX_CLAIMS - len(chosen_ids))]
        if hits:
            hits_by_topic[topic] = hits
            chosen_ids |= {hit.node.id for hit in hits}
    if not hits_by_topic:
        return None
    claims = tuple(hit.node.id for hits in hits_by_topic.values() for hit in hits)
    lines = [
        *(line for entry in hits_by_topic.items() for line in _format_claims(beliefs, *entry)),
        *_format_experts(
            beliefs, list(hits_by_topic), {*live_members, beliefs.address} - {recipient}
        ),
        *_format_goals(goals),
        (
            "Ask me with `peer send NAME --kind question TEXT`, or all with `peer ask TEXT "
            "--topic T`."
        ),
    ]
    return OnboardingDigest("\n".join(lines), tuple(hits_by_topic), claims)


def _select_topics(beliefs: Beliefs, preferred: Sequence[str]) -> list[str]:
    """Return the preferred topics, followed by those with the most insights."""
    popular = (topic for topic, _ in beliefs.home.knowledge.count_by_topic())
    return list(dict.fromkeys([*preferred, *popular]))[:MAX_TOPICS]


def _format_claims(beliefs: Beliefs, topic: str, hits: Sequence[SearchHit]) -> Iterator[str]:
    yield f"{topic}:"
    for hit in hits:
        author = models.shorten_address(beliefs, hit.node.author)
        certainty = models.format_certainty(hit.belief)
        yield f"- {models.summarize_item(hit.node)} ({author}, {certainty}, {hit.node.id[:8]})"


def _format_experts(
    beliefs: Beliefs, topics: Sequence[str], addresses: Collection[str]
) -> list[str]:
    """List the experts on each topic. The local peer qualifies only by others' endorsements."""
    lines = []
    for topic in topics:
        names = select_experts(beliefs.find_experts([topic], addresses), MAX_EXPERTS_PER_TOPIC)
        if names:
            lines.append(
                f"- {topic}: {', '.join(models.shorten_address(beliefs, name) for name in names)}"
            )
    return ["Experts by topic:", *lines] if lines else []


def _format_goals(goals: Sequence[Goal]) -> list[str]:
    lines = [
        f"- {goal.id}: {one_line(goal.text, models.MAX_SUMMARY_CHARS)}"
        for goal in goals[:MAX_TOPICS]
    ]
    # A signed receipt in `sample_network/` covers this heading.
    return ["Goals in force:", *lines] if lines else []
