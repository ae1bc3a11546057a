"""What a newcomer is told first, and who could tell it: from what a home knows.

Reads the home and changes nothing. Not here: who is asked when (`peer.knowledge.mentoring.search`).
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
    """What this peer itself announced, asked or learned about, the newest first."""
    kinds = (Announcement.kind, Question.kind, Insight.kind)
    nodes = beliefs.home.knowledge.list_by_author(beliefs.address, kinds, 20)
    topics = beliefs.home.knowledge.get_topics([node.row_id for node in nodes])
    named = dict.fromkeys(topic for node in nodes for topic in topics.get(node.row_id, ()))
    return tuple(named)[:MAX_TOPICS]


def score_mentor_candidates(
    beliefs: Beliefs, neighbours: Iterable[Neighbour]
) -> tuple[list[MentorCandidate], int]:
    """Who could guide this peer, with what it knows of its interests and of what all talk about.

    The number is how many insights this peer has published on that itself.
    """
    topics = _select_topics(beliefs, list_interests(beliefs))
    scores = beliefs.score_expertise(topics)
    cluster = beliefs.address.partition("@")[2]
    known = beliefs.home.knowledge.list_by_topics(topics, MAX_NODES_PER_TOPIC) if topics else []
    shared = Counter(node.author for node in known if node.is_public)
    found = [
        MentorCandidate(address, scores.get(address, 0.0), shared[address], row.next_ms, row.tick)
        for row in neighbours
        for address in (f"{row.name}@{cluster}",)
    ]
    return found, shared[beliefs.address]


def build_onboarding_digest(
    beliefs: Beliefs,
    goals: Sequence[Goal],
    requested_topics: Sequence[str],
    recipient: str,
    live_members: Collection[str],
) -> OnboardingDigest | None:
    """What `reader` should know first, on the topics that it wants and on the main ones.

    Of others only those `alive` (full addresses) are named as who knows something. None where
    nothing is known that holds and everybody may know.
    """
    topics = _select_topics(beliefs, requested_topics)
    chosen: dict[str, list[SearchHit]] = {}
    taken: set[str] = set()
    for topic in topics:
        hits = [
            hit
            for hit in beliefs.list_topic_insights([topic], MAX_CLAIMS_PER_TOPIC * 4)
            if hit.belief.state == "current"
            and hit.belief.opinion.certainty >= 0.5
            and hit.node.author != recipient
            and hit.node.id not in taken
        ][: min(MAX_CLAIMS_PER_TOPIC, MAX_CLAIMS - len(taken))]
        if hits:
            chosen[topic] = hits
            taken |= {hit.node.id for hit in hits}
    if not chosen:
        return None
    claims = tuple(hit.node.id for hits in chosen.values() for hit in hits)
    lines = [
        *(line for found in chosen.items() for line in _format_claims(beliefs, *found)),
        *_format_experts(beliefs, list(chosen), {*live_members, beliefs.address} - {recipient}),
        *_format_goals(goals),
        "Ask me with `peer send NAME --kind question TEXT`, or all with `peer ask TEXT --topic T`.",
    ]
    return OnboardingDigest("\n".join(lines), tuple(chosen), claims)


def _select_topics(beliefs: Beliefs, preferred: Sequence[str]) -> list[str]:
    """These topics, and then those with most insights."""
    main = (topic for topic, _ in beliefs.home.knowledge.count_by_topic())
    return list(dict.fromkeys([*preferred, *main]))[:MAX_TOPICS]


def _format_claims(beliefs: Beliefs, topic: str, hits: Sequence[SearchHit]) -> Iterator[str]:
    yield f"{topic}:"
    for hit in hits:
        author = models.shorten_address(beliefs, hit.node.author)
        sure = models.format_certainty(hit.belief)
        yield f"- {models.summarize_item(hit.node)} ({author}, {sure}, {hit.node.id[:8]})"


def _format_experts(
    beliefs: Beliefs, topics: Sequence[str], addresses: Collection[str]
) -> list[str]:
    """Who of these knows what; of myself only what others say."""
    lines = []
    for topic in topics:
        names = select_experts(beliefs.find_experts([topic], addresses), MAX_EXPERTS_PER_TOPIC)
        if names:
            lines.append(
                f"- {topic}: {', '.join(models.shorten_address(beliefs, name) for name in names)}"
            )
    return ["Who knows what:", *lines] if lines else []


def _format_goals(goals: Sequence[Goal]) -> list[str]:
    lines = [
        f"- {goal.id}: {one_line(goal.text, models.MAX_SUMMARY_CHARS)}"
        for goal in goals[:MAX_TOPICS]
    ]
    return ["Goals in force:", *lines] if lines else []
