"""Count a member's insights, answers and their ratings by topic, so that specialists emerge."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence

from peer.agents.teammates.models import TopicRecord
from peer.agents.teammates.team import Team
from peer.home.local_peer import LocalPeer
from peer.home.storage.nodes import KnowledgeNode
from peer.knowledge.insights.visibility import build_owner_beliefs
from peer.knowledge.storage.graph import KnowledgeStore
from peer.trust.policy import Action, allows, list_writers
from soma_protocol.knowledge import extract_topics
from soma_protocol.messages import Question
from soma_protocol.relay import LOCAL_TOPIC, OFFER_TOPIC

MAX_TOPICS = 5
NO_TOPIC = "general"
_SCANNED_ITEMS = 200
_COUNTS = ("insights", "answers", "helped", "wrong")


def build_records(team: Team, names: Sequence[str]) -> dict[str, list[TopicRecord]]:
    """Return the strongest topics of each member, among the items that the reader may see."""
    peer = team.reader
    latest = {
        name: peer.home.nodes.list_by_author(
            peer.full_address(name), ("insight", "answer"), _SCANNED_ITEMS
        )
        for name in names
    }
    now_ms, agent = peer.clock.wall_ms(), peer if team.is_for_model else None
    beliefs = build_owner_beliefs(peer.home, peer.identity, now_ms, agent)
    visible = beliefs.select_visible([node for nodes in latest.values() for node in nodes])
    visible_ids = {
        node.id for node in visible if team.classifier.accepts(node.author, item_id=node.id)
    }
    return {
        name: _build_record(team, name, [n for n in latest[name] if n.id in visible_ids])
        for name in names
    }


def _build_record(team: Team, name: str, nodes: Sequence[KnowledgeNode]) -> list[TopicRecord]:
    peer = team.reader
    topics_by_id = {node.id: _list_topics(peer, node) for node in nodes}
    answers = {each.id: _select_topics(each.topics) for each in team.list_answers(name)}
    counts: dict[str, Counter[str]] = defaultdict(Counter)
    for node in nodes:
        if node.kind == "answer":
            topics = topics_by_id[node.id]
            topics_by_id[node.id] = answers.setdefault(node.item.head.re or node.id, topics)
            continue
        for topic in topics_by_id[node.id]:
            counts[topic]["insights"] += 1
    for topic in (topic for topics in answers.values() for topic in topics):
        counts[topic]["answers"] += 1
    opinions = peer.home[KnowledgeStore].list_opinions_on(list(topics_by_id)) if nodes else []
    opinions = [each for each in team.scorer.filter_credible(opinions) if not each.is_outdated]
    for opinion in {(entry.target, entry.witness): entry for entry in opinions}.values():
        for topic in topics_by_id[opinion.target]:
            counts[topic][opinion.verdict] += 1
    ranked = sorted(counts, key=lambda topic: (topic == NO_TOPIC, -counts[topic].total(), topic))
    return [
        TopicRecord(topic=topic, **{count: counts[topic][count] for count in _COUNTS})
        for topic in ranked[:MAX_TOPICS]
    ]


def _list_topics(peer: LocalPeer, node: KnowledgeNode) -> list[str]:
    """Return an insight's topics, or for an answer those of a teammate's question."""
    topics = extract_topics(node.item)
    if OFFER_TOPIC in topics:
        return []
    question = peer.home.nodes.get(node.item.head.re or "") if node.kind == "answer" else None
    if question is not None and allows(
        peer, Action.SHOW_TEXT, *list_writers(question), item_id=question.id
    ):
        body = question.item.body
        goals = (body.goal,) if isinstance(body, Question) and body.goal else ()
        topics = extract_topics(question.item) or goals
    return _select_topics(topics)


def _select_topics(topics: Iterable[str]) -> list[str]:
    return [topic for topic in topics if topic != LOCAL_TOPIC] or [NO_TOPIC]
