"""Describe an agent's teammates, so that it can delegate work and notice overlap.

A row is built from a teammate's heartbeat and from the items that the agent has received, so it
needs no effort of the teammate. Only the titles of `team_requests` quote a message to another peer.
"""

from __future__ import annotations

import json
from collections import Counter, defaultdict

from peer.agents.briefing.models import Teammate, TopicRecord
from peer.agents.briefing.team_requests import TeamRequest, load_team_requests
from peer.agents.turns.causes import get_text
from peer.agents.turns.hooks import TurnHooks
from peer.agents.turns.store import Request, TurnStore
from peer.bus.mail.sender import find_message
from peer.home.agent_facts import list_named_people
from peer.home.extension_points import list_hooks
from peer.home.local_peer import LocalPeer
from peer.home.storage.nodes import KnowledgeNode
from peer.home.text import Row, one_line
from peer.knowledge.insights.beliefs import Beliefs
from peer.knowledge.insights.team_work import MAX_OVERLAPS, AnnouncedWork, measure_overlap
from peer.knowledge.insights.visibility import build_owner_beliefs
from peer.knowledge.reputation.scores import ReputationScorer
from peer.knowledge.storage.graph import KnowledgeStore
from peer.trust.governance.authorization import get_authorization
from peer.trust.policy import OWNERS, Action, allows, classify, list_writers
from soma_protocol.governance.documents import LINK_ROLE_PREFIX
from soma_protocol.knowledge import extract_topics
from soma_protocol.relay import LOCAL_TOPIC, OFFER_TOPIC

MAX_TEAMMATES = 20
MAX_TOPICS = 3
MAX_TITLES = 5  # For each teammate.
NO_TOPIC = "general"
_COLLEAGUE = "your owner's colleague, who does not have your owner's authority"
_LINE_CHARS = 120
_SCANNED_ITEMS = 200
_COUNTS = ("insights", "answers", "helped", "wrong")


def list_team(peer: LocalPeer, request_id: str) -> tuple[list[Teammate], int]:
    """Return the rows of `TurnBriefing.team`, the agents first, and the number left out.

    Args:
        peer: The agent.
        request_id: The request that its turn serves, with which the teammates' are compared.
    """
    neighbours = peer.home.neighbours.all()
    authorization = get_authorization(peer)
    bridges = {
        member.name
        for member in (authorization.roster.members if authorization.roster else ())
        if member.roles and all(role.startswith(LINK_ROLE_PREFIX) for role in member.roles)
    }
    names = [
        name
        for name in sorted(authorization.active_members - bridges - {peer.name})
        if allows(peer, Action.SHOW_TEXT, name)
    ]
    names.sort(key=lambda name: not (name in neighbours and neighbours[name].agent))
    beliefs = build_owner_beliefs(peer.home, peer.identity, peer.clock.wall_ms(), peer)
    scorer = ReputationScorer(peer.home, peer.address)
    titles = {work.id: work.text for work in _list_team_work(peer)}
    contributions = _list_contributions(peer, beliefs, names[:MAX_TEAMMATES])
    own = peer.home[TurnStore].find_request(request_id)
    requests = load_team_requests(peer, names[:MAX_TEAMMATES])
    rows = []
    for name in names[:MAX_TEAMMATES]:
        address = peer.full_address(name)
        neighbour = neighbours.get(name)
        status = json.loads(neighbour.agent) if neighbour and neighbour.agent else {}
        state = neighbour.state if neighbour else "unknown"
        is_alive = state in ("alive", "late")
        work = []
        if is_alive and scorer.classifier.accepts(name):
            work += [titles.get(status.get("task", ""), ""), status.get("work", "")]
        role = _COLLEAGUE if scorer.classifier.is_named_person(name) else ""
        role = "your owner" if classify(peer, name) in OWNERS else role
        rows.append(
            Teammate(
                name=name,
                is_agent=bool(status),
                role=one_line(status.get("role", role), _LINE_CHARS),
                state=status.get("state", state) if is_alive else state,
                work="; ".join(one_line(text, _LINE_CHARS) for text in work if text),
                reputation=round(scorer.get_reputation(address).expectation, 2),
                record=_build_record(peer, contributions[name], scorer, address),
                **_describe_requests(peer, own, requests.get(name, [])),
            )
        )
    return [*rows, *_list_invited_people(peer)], len(names) - len(rows)


def _list_invited_people(peer: LocalPeer) -> list[Teammate]:
    """Return a row for each of an agent's `people` who is no member."""
    return [
        Teammate(
            name=name,
            is_agent=False,
            role=_COLLEAGUE,
            state="unknown",
            work="",
            reputation=0.5,
            record=[],
            **_describe_requests(peer, None, []),
        )
        for name in list_named_people(peer.home)
        if get_authorization(peer).find_member(name) is None
    ]


def _describe_requests(peer: LocalPeer, own: Request | None, requests: list[TeamRequest]) -> Row:
    """Return the fields of a `Teammate` about its requests. The similar ones come first."""
    message = find_message(peer, own.id) if own and own.requester and requests else None
    text = get_text(message) if message else ""
    # Delegated work resembles its origin by design.
    similar = [
        each
        for each in requests
        if own and own.parent_id != each.request.id != own.id != each.request.parent_id
        if not each.request.routine and measure_overlap(text, each.title)
    ][:MAX_OVERLAPS]
    shown = [*similar, *(each for each in requests if each not in similar)][:MAX_TITLES]
    return {
        "open_requests": [one_line(each.title, _LINE_CHARS) for each in shown],
        "similar_requests": [one_line(each.title, _LINE_CHARS) for each in similar],
        "omitted_requests": len(requests) - len(shown),
    }


def _list_team_work(peer: LocalPeer) -> list[AnnouncedWork]:
    return [work for hooks in list_hooks(TurnHooks) for work in hooks.list_team_work(peer)]


def _list_contributions(
    peer: LocalPeer, beliefs: Beliefs, names: list[str]
) -> dict[str, list[KnowledgeNode]]:
    """Return each teammate's latest visible insights and answers, filtered in one pass."""
    knowledge = peer.home[KnowledgeStore]
    latest = {
        name: knowledge.list_by_author(
            peer.full_address(name), ("insight", "answer"), _SCANNED_ITEMS
        )
        for name in names
    }
    visible = beliefs.select_visible([node for nodes in latest.values() for node in nodes])
    visible_ids = {node.id for node in visible}
    return {name: [node for node in latest[name] if node.id in visible_ids] for name in names}


def _build_record(
    peer: LocalPeer, nodes: list[KnowledgeNode], scorer: ReputationScorer, address: str
) -> list[TopicRecord]:
    """Count a teammate's insights, answers and their ratings on its strongest topics."""
    knowledge = peer.home[KnowledgeStore]
    nodes = [node for node in nodes if scorer.classifier.accepts(address, item_id=node.id)]
    if not nodes:
        return []
    topics_by_id = {node.id: _list_topics(peer, node) for node in nodes}
    counts: dict[str, Counter[str]] = defaultdict(Counter)
    for node in nodes:
        for topic in topics_by_id[node.id]:
            counts[topic]["insights" if node.kind == "insight" else "answers"] += 1
    opinions = scorer.filter_credible(knowledge.list_opinions_on(list(topics_by_id)))
    opinions = [opinion for opinion in opinions if not opinion.is_outdated]
    for opinion in {(entry.target, entry.witness): entry for entry in opinions}.values():
        for topic in topics_by_id[opinion.target]:
            counts[topic][opinion.verdict] += 1
    topics = sorted(counts, key=lambda topic: (-counts[topic].total(), topic))[:MAX_TOPICS]
    return [
        TopicRecord(topic=topic, **{name: counts[topic][name] for name in _COUNTS})
        for topic in topics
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
        topics = extract_topics(question.item)
    return [topic for topic in topics if topic != LOCAL_TOPIC] or [NO_TOPIC]
