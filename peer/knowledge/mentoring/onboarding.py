"""Build the onboarding digest for a newcomer, and score possible mentors.

This module only reads the home. `peer.knowledge.mentoring.search` decides when to ask for a mentor.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence

from peer.core.local_peer import LocalPeer
from peer.core.text import one_line
from peer.governance.authorization import list_live_members
from peer.governance.squads import list_squads_of
from peer.knowledge import models
from peer.knowledge.beliefs import Beliefs, SearchHit
from peer.knowledge.relevance import RelevantInsight, Scope, list_best_supported_insights
from peer.knowledge.trust import filter_trustworthy
from peer.knowledge.visibility import build_reader_beliefs
from peer.storage.neighbours import Neighbour
from soma_protocol import limits
from soma_protocol.expertise import select_experts
from soma_protocol.governance.documents import Goal
from soma_protocol.mentoring import MAX_COUNTED_INSIGHTS, MentorCandidate, OnboardingDigest
from soma_protocol.messages import Announcement, Insight, Question
from soma_protocol.relay import LOCAL_TOPIC

MAX_TOPICS = 8
MAX_INSIGHTS_PER_TOPIC = 3
MAX_EXPERTS_PER_TOPIC = 3
MAX_INSIGHTS = min(16, limits.cited_insights_max)


def list_interests(beliefs: Beliefs) -> tuple[str, ...]:
    """Return the topics of the local peer's recent announcements, questions and insights."""
    kinds = (Announcement.kind, Question.kind, Insight.kind)
    nodes = beliefs.home.knowledge.list_by_author(beliefs.address, kinds, 20)
    topics = beliefs.home.knowledge.get_topics([node.row_id for node in nodes])
    interests = dict.fromkeys(topic for node in nodes for topic in topics.get(node.row_id, ()))
    return tuple(interests)[:MAX_TOPICS]


def score_mentor_candidates(
    beliefs: Beliefs, neighbours: Iterable[Neighbour]
) -> list[MentorCandidate]:
    """Score neighbours as mentors by their expertise in the peer's interests and popular topics.

    Peers that are discredited, or have published no insight, are left out.
    """
    scores = beliefs.score_expertise(_select_topics(beliefs, list_interests(beliefs)))
    cluster = beliefs.address.partition("@")[2]
    candidates = []
    for neighbour in neighbours:
        address = f"{neighbour.name}@{cluster}"
        insights = beliefs.home.knowledge.list_by_author(
            address, (Insight.kind,), MAX_COUNTED_INSIGHTS
        )
        if insights and not beliefs.evidence.is_discredited(address):
            score = scores.get(address, 0.0)
            candidates.append(
                MentorCandidate(
                    address, score, len(insights), neighbour.next_tick_ms, neighbour.tick
                )
            )
    return candidates


def build_onboarding_digest(
    peer: LocalPeer,
    goals: Sequence[Goal],
    requested_topics: Sequence[str],
    recipient: str,
    readers: Collection[str],
) -> OnboardingDigest:
    """Summarize the best insights, the experts and the goals for a new mentee.

    Args:
        peer: The mentor.
        goals: The goals that apply to the recipient.
        requested_topics: The recipient's interests, which come before the most popular topics.
        recipient: The mentee's full address.
        readers: The full addresses of all peers that may see the digest, including the mentee.
    """
    beliefs = build_reader_beliefs(peer, readers)
    insights_by_topic: dict[str, list[SearchHit | RelevantInsight]] = {}
    insight_ids: list[str] = []

    def add_insights(
        topic: str, insights: Iterable[SearchHit | RelevantInsight], limit: int
    ) -> None:
        chosen = [
            insight
            for insight in insights
            if insight.belief.state == "current"
            and insight.belief.opinion.certainty >= 0.5
            and insight.node.author != recipient
            and insight.node.id not in insight_ids
        ][: min(limit, MAX_INSIGHTS - len(insight_ids))]
        if chosen:
            insights_by_topic[topic] = chosen
            insight_ids.extend(insight.node.id for insight in chosen)

    for topic in _select_topics(beliefs, requested_topics):
        hits = beliefs.list_topic_insights([topic], MAX_INSIGHTS_PER_TOPIC * 4)
        trustworthy = filter_trustworthy(peer, [hit.node for hit in hits])
        add_insights(
            topic, [hit for hit in hits if hit.node in trustworthy], MAX_INSIGHTS_PER_TOPIC
        )
    topics = tuple(insights_by_topic)
    scope = Scope(squads=list_squads_of(peer, recipient), any_repository=True)
    best = list_best_supported_insights(peer, scope, 2 * MAX_INSIGHTS, readers=readers)
    others = [insight.correction or insight for insight in best]
    add_insights(
        "Other insights" if topics else "Insights",
        [insight for insight in others if set(topics).isdisjoint(insight.topics)],
        MAX_INSIGHTS,
    )
    experts = {*list_live_members(peer), peer.address} - {recipient}
    lines = [
        *(
            line
            for entry in insights_by_topic.items()
            for line in _format_insights(beliefs, *entry)
        ),
        *_format_experts(beliefs, topics, experts),
        *_format_goals(goals),
        (
            "Ask me with `peer send NAME --kind question TEXT`, or all with `peer knowledge ask "
            "TEXT --topic T`."
        ),
    ]
    return OnboardingDigest("\n".join(lines), topics, tuple(insight_ids))


def _select_topics(beliefs: Beliefs, preferred: Sequence[str]) -> list[str]:
    """Return the preferred topics, followed by those with the most insights."""
    popular = (topic for topic, _ in beliefs.home.knowledge.count_by_topic())
    topics = dict.fromkeys([*preferred, *popular])
    return [topic for topic in topics if topic != LOCAL_TOPIC][:MAX_TOPICS]


def _format_insights(
    beliefs: Beliefs, topic: str, insights: Sequence[SearchHit | RelevantInsight]
) -> Iterator[str]:
    yield f"{topic}:"
    for insight in insights:
        node = insight.node
        author = models.label_author(beliefs, node)
        certainty = models.format_certainty(insight.belief)
        yield f"- {models.summarize_item(node)} ({author}, {certainty}, {node.id[:8]})"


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
    return ["Current goals:", *lines] if lines else []
