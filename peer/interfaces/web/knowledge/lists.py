"""The pages that list insights, topics and mutes."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from itertools import chain

from peer.home.local_peer import LocalPeer
from peer.home.text import Row
from peer.interfaces.api.peer import Peer
from peer.interfaces.formatting.messages import HIDDEN_LABELS
from peer.interfaces.views.insight_usage import describe_usage
from peer.interfaces.views.knowledge import open_disputes
from peer.interfaces.web import filters
from peer.interfaces.web.knowledge import publishing
from peer.interfaces.web.knowledge.selection import VIEWS, Listing, list_insights, open_beliefs
from peer.interfaces.web.models import Page, PageRequest
from peer.interfaces.web.paging import choose_paging
from peer.knowledge.insights.curation.activity import describe_activity
from peer.knowledge.insights.curation.caveats import describe_objection
from peer.knowledge.insights.models import describe_items
from peer.knowledge.insights.scope import list_insight_squads
from peer.knowledge.insights.trust import explain_withheld
from peer.knowledge.questions.history import find_closed_ids
from peer.knowledge.storage.graph import KnowledgeStore
from peer.knowledge.storage.index import KnowledgeIndex, NodeFilter
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.muting import list_muted
from soma_protocol import DAY_MS, limits
from soma_protocol.messages import Insight, Question
from soma_protocol.relay import OFFER_TOPIC

_PAGE_SIZE = 20
_SHORT_PAGE_SIZE = 5
_TOPICS_PAGE_SIZE = 100
_LEADING_TOPICS = 15


def build_knowledge_page(peer: Peer, request: PageRequest) -> Page:
    """Build the page that searches and lists insights, and adds one."""
    local = peer.local
    listing = list_insights(local, request, _PAGE_SIZE)
    selection = listing.selection
    ids = [item.id for item in listing.items]
    unpublished = publishing.list_unpublished(local)
    held = [entry for entry in unpublished if entry.is_held and entry.kind == Insight.kind]
    held_paging = choose_paging(request, len(held), _SHORT_PAGE_SIZE, "held")
    values = {
        "listing": listing,
        "views": VIEWS,
        "activities": describe_activity(local, ids),
        "unpublished": {id: publishing.select_concerning(unpublished, id) for id in ids},
        "held": held_paging.select(held),
        "held_paging": held_paging,
        "refusal": publishing.explain_refusal(local, Insight.kind),
        "squads": {"": "All squads"} | {name: name for name in list_insight_squads(local)},
        "mutable": _find_mutable(local, listing),
        "mute_count": len(list_muted(peer.home)),
        "topics": [],
        "questions": [],
    }
    values |= _describe_doubts(local, listing) | _summarize_usage(local, ids)
    if not (selection.words or selection.by or selection.topic or selection.view):
        topics = _count_topics(local)
        muted = list_muted(peer.home)
        values["topics"] = [row for row in topics if row[0] not in muted][:_LEADING_TOPICS]
        values |= {"topic_count": len(topics)} | _describe_open_questions(local, request)
    title = f"Results for {selection.q}" if selection.words else "Insights"
    title += f" by {selection.by}" if selection.by else ""
    title += f" about {selection.topic}" if selection.topic else ""
    title = "Knowledge" if title == "Insights" else filters.format_title(title)
    return Page("knowledge.html", "Knowledge", title, values)


def _find_mutable(peer: LocalPeer, listing: Listing) -> str:
    """Return the selected author or topic if `peer knowledge mute` would hide it, or ""."""
    selection = listing.selection
    if listing.mutes or not listing.items:
        return ""
    if selection.by:
        address = peer.full_address(selection.by)
        return "" if address == peer.address else address
    return "" if get_authorization(peer).find_member(selection.topic) else selection.topic


def _describe_doubts(peer: LocalPeer, listing: Listing) -> Row:
    """Return the objections to each listed insight, and the reason why briefings leave it out."""
    nodes = peer.home.nodes.get_many([item.id for item in listing.items])
    unranked = [
        node
        for node in nodes.values()
        if node.kind == Insight.kind and node.id not in listing.ranked
    ]
    withheld = explain_withheld(peer, unranked, open_beliefs(peer).evidence)
    reasons: dict[str, str | None] = {}
    for item in listing.items:
        if hit := listing.ranked.get(item.id):
            reasons[item.id] = hit.hidden_reason
        else:
            reasons[item.id] = withheld.get(item.id) if item.state == "current" else item.state
    disputes = open_disputes(peer)
    return {
        "hidden_reasons": reasons,
        "hidden_labels": HIDDEN_LABELS,
        "objections": {
            id: [*map(describe_objection, disputes.list_objections(node))]
            for id, node in nodes.items()
        },
    }


def _summarize_usage(peer: LocalPeer, ids: Sequence[str]) -> Row:
    """Return the usage of each listed insight, and the number of insights with each outcome."""
    usages = describe_usage(peer, ids)
    verdicts = [{reader.verdict for reader in usage.readers} for usage in usages.values()]
    return {
        "usages": usages,
        "shown_count": sum(map(bool, verdicts)),
        "verdict_counts": Counter(chain.from_iterable(verdicts)),
        "has_counts": any(usage.counted or usage.readers for usage in usages.values()),
        "uncounted": sorted({name for usage in usages.values() for name in usage.uncounted}),
        "is_linked": is_linked(peer),
    }


def is_linked(peer: LocalPeer) -> bool:
    """Return whether the peer's cluster is linked to another."""
    roster = get_authorization(peer).roster
    return bool(roster and roster.linked)


def _describe_open_questions(peer: LocalPeer, request: PageRequest) -> Row:
    """Return a page of the published questions that still wait for an answer."""
    since_ms = peer.clock.wall_ms() - limits.question_open_days * DAY_MS
    recent = NodeFilter(
        kinds=(Question.kind,), since_ms=since_ms, public=True, muted=list_muted(peer.home)
    )
    stored = peer.home.nodes.get_by_row_ids(peer.home[KnowledgeIndex].list_newest(recent, -1))
    nodes = [stored[row_id] for row_id in sorted(stored, reverse=True) if stored[row_id].is_public]
    closed_ids = find_closed_ids(peer, nodes)
    nodes = [node for node in nodes if node.id not in closed_ids]
    paging = choose_paging(request, len(nodes), _SHORT_PAGE_SIZE, "questions")
    questions = describe_items(open_beliefs(peer), paging.select(nodes))
    return {"questions": questions, "questions_paging": paging}


def _count_topics(peer: LocalPeer) -> list[tuple[str, int]]:
    return [row for row in peer.home[KnowledgeStore].count_by_topic() if row[0] != OFFER_TOPIC]


def build_topics_page(peer: Peer, request: PageRequest) -> Page:
    """Build the page that lists all topics in alphabetical order."""
    topics = sorted(_count_topics(peer.local))
    paging = choose_paging(request, len(topics), _TOPICS_PAGE_SIZE)
    values = {"topics": paging.select(topics), "paging": paging, "muted": list_muted(peer.home)}
    return Page("knowledge_topics.html", "Knowledge", "Topics", values)


def build_mutes_page(peer: Peer, request: PageRequest) -> Page:
    """Build the page that lists the mutes, with the number of insights that each hides."""
    muted = list_muted(peer.home)
    paging = choose_paging(request, len(muted), _PAGE_SIZE)
    store = peer.home[KnowledgeStore]
    counts = {subject: store.count_insights_of(subject) for subject in paging.select(muted)}
    return Page("knowledge_mutes.html", "Knowledge", "Muted", {"mutes": counts, "paging": paging})
