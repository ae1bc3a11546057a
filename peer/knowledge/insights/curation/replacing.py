"""Prepare an insight that replaces earlier ones, and find those that it may have to replace.

No reader may be left with the original (KNOW-112). A replacement therefore follows it across links.
If the replacement must stay in its cluster or is private, a retraction without text goes instead.
"""

from __future__ import annotations

from collections.abc import Iterable

from peer.bus.mail.exports import decide_export, list_linked_clusters
from peer.bus.mail.publication import extend_superseded, queue_publication
from peer.bus.mail.replies import resolve_id_prefixes
from peer.bus.mail.restricted import choose_restriction
from peer.home.agent_facts import is_agent_home
from peer.home.local_peer import LocalPeer
from peer.home.storage.nodes import KnowledgeNode
from peer.knowledge.insights.beliefs import ID_CHARS
from peer.knowledge.insights.visibility import filter_readable
from peer.knowledge.storage.index import KnowledgeIndex, NodeFilter
from peer.knowledge.storage.tokenizer import MAX_QUERY_WORDS
from soma_protocol import limits
from soma_protocol.errors import NotFoundError, UsageError
from soma_protocol.knowledge import extract_keywords
from soma_protocol.messages import Insight, InsightTriggers, Retraction
from soma_protocol.records import replace
from soma_protocol.relay import LOCAL_TOPIC
from soma_protocol.words import split_query

MAX_SIMILAR = 3
_MIN_SHARED_KEYWORDS = 1 / 3  # As a share of the shorter text's.
_SCANNED_INSIGHTS = 50


def resolve_replaced_ids(peer: LocalPeer, prefixes: Iterable[str], text: str) -> tuple[str, ...]:
    """Return the full ids of the insights that a new one supersedes.

    Args:
        peer: The author.
        prefixes: The ids that it has named, which may be shortened.
        text: The text of the new insight.

    Raises:
        NotFoundError: An id is unknown.
        UsageError: A long-lived agent has named anything but its own insight.
    """
    try:
        ids = resolve_id_prefixes(peer, prefixes)
    except NotFoundError as error:
        raise NotFoundError(
            "an insight to supersede is unknown, so nothing was shared",
            "search for its words, and use the id that is shown with it",
        ) from error
    if not (ids and is_agent_home(peer.home)):
        return extend_superseded(peer, ids)
    for message in map(peer.home.messages.get, ids):
        short_id = message.id[:ID_CHARS]
        if message.kind != Insight.kind:
            raise UsageError(f"{short_id} is not an insight", "name one of your own insights")
        if message.author != peer.address:
            raise UsageError(
                f"another peer wrote {short_id}, and an agent can supersede only its own insights",
                "rate it as outdated or wrong, and share yours without supersedes",
            )
    return extend_superseded(peer, [*ids, *_find_first_attempt(peer, ids, text)])


def _find_first_attempt(peer: LocalPeer, ids: tuple[str, ...], text: str) -> list[str]:
    """Return the id of the same text if it was shared before its author knew the ids to replace.

    That copy would outlive the next replacement. Its state is ignored, so that a repeated turn
    builds the same item.
    """
    for node in peer.home.nodes.list_by_author(peer.address, (Insight.kind,), _SCANNED_INSIGHTS):
        if node.id in ids:
            break
        if node.text.strip() == text.strip() and not _get_body(node).supersedes:
            return [node.id]
    return []


def replaces_general_insight(peer: LocalPeer, ids: Iterable[str]) -> bool:
    """Return whether any of the peer's insights with these ids applies to all repositories."""
    return any(_get_body(node).repository is None for node in _list_originals(peer, ids))


def complete_replacement(peer: LocalPeer, body: Insight) -> Insight:
    """Give a replacement the topics and error triggers of its originals, unless it has any."""
    originals = [_get_body(node) for node in _list_originals(peer, body.supersedes)]
    topics = dict.fromkeys(topic for earlier in originals for topic in earlier.topics)
    errors = dict.fromkeys(
        error for earlier in originals if earlier.triggers for error in earlier.triggers.errors
    )
    inherited = InsightTriggers(errors=tuple(errors)[: limits.trigger_errors_max])
    return replace(
        body,
        topics=body.topics or tuple(topics)[: limits.topics_max],
        triggers=body.triggers or (inherited if errors else None),
    )


def list_stranded_ids(peer: LocalPeer, body: Insight) -> list[str]:
    """Return the ids of the originals that may have readers which a replacement cannot reach."""
    is_agent = is_agent_home(peer.home)
    originals = _list_originals(peer, body.supersedes)
    if originals and is_agent and choose_restriction(peer, body, None):
        return [node.id for node in originals if node.is_public]
    if not (originals and list_linked_clusters(peer)):
        return []
    exported_ids = [
        node.id
        for node in originals
        if node.is_public and not _is_local(_get_body(node))
        if node.item.head.is_exported or not is_agent
    ]
    may_cross = decide_export(peer, body, None) if is_agent else not _is_local(body)
    return [] if may_cross and len(exported_ids) == len(originals) else exported_ids


def queue_retractions(peer: LocalPeer, ids: Iterable[str]) -> None:
    """Retract some of the peer's insights without a reason. Requires a transaction."""
    for item_id in ids:
        queue_publication(peer, Retraction(), is_automatic=False, re=item_id)


def list_similar_insights(peer: LocalPeer, insight_id: str, text: str) -> list[KnowledgeNode]:
    """Return the peer's other current insights that most resemble a new one, best first."""
    node_filter = NodeFilter(kinds=(Insight.kind,), author=peer.address, public=True)
    node_filter.exclude_withdrawn()
    index = peer.home[KnowledgeIndex]
    index.update(peer.progress)
    row_ids = list(index.search(split_query(text)[:MAX_QUERY_WORDS], node_filter, 3 * MAX_SIMILAR))
    nodes = peer.home.nodes.get_by_row_ids(row_ids)
    keywords = extract_keywords(text)
    similar = []
    for node in filter_readable(peer, [nodes[row_id] for row_id in row_ids if row_id in nodes]):
        earlier = extract_keywords(node.text)
        needed = max(1, _MIN_SHARED_KEYWORDS * min(len(keywords), len(earlier)))
        if node.id != insight_id and len(keywords & earlier) >= needed:
            similar.append(node)
    return similar[:MAX_SIMILAR]


def _list_originals(peer: LocalPeer, ids: Iterable[str]) -> list[KnowledgeNode]:
    nodes = peer.home.nodes.get_many(list(ids)).values()
    return [node for node in nodes if (node.author, node.kind) == (peer.address, Insight.kind)]


def _is_local(body: Insight) -> bool:
    return bool(body.repository) or LOCAL_TOPIC in body.topics


def _get_body(node: KnowledgeNode) -> Insight:
    body = node.item.body
    assert isinstance(body, Insight)
    return body
