"""Select the insights that an address of the dashboard asks for, one page at a time.

The database counts and orders them, so a page loads only its own insights. A search begins with its
ranked matches, and every other match follows. Like `peer knowledge search`, the dashboard shows
its user the insights of all squads.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple
from urllib.parse import urlencode

from peer.home.local_peer import LocalPeer
from peer.interfaces.views.insight_usage import list_shown_ids
from peer.interfaces.views.knowledge import search_knowledge
from peer.interfaces.web.models import PageRequest
from peer.interfaces.web.paging import Paging, choose_paging
from peer.knowledge.insights.beliefs import RATED_KINDS, Beliefs
from peer.knowledge.insights.models import KnowledgeItem, describe_items
from peer.knowledge.insights.recall import Query, RecallHit
from peer.knowledge.storage.index import KnowledgeIndex, NodeFilter
from peer.knowledge.storage.tokenizer import MAX_QUERY_CHARS
from peer.trust.governance.muting import list_muted, list_mutes_of
from soma_protocol.messages import Insight
from soma_protocol.names import to_full_address
from soma_protocol.relay import OFFER_TOPIC

VIEWS = {"": "Newest", "learned": "Learned by agents", "shown": "Shown to agents"}
_RANKED_HITS = 40


class Selection(NamedTuple):
    """The conditions in an address. An empty one selects everything.

    Attributes:
        q: The text to search for.
        by: An author's name or address.
        view: A key of `VIEWS`. A search has none.
    """

    q: str = ""
    by: str = ""
    topic: str = ""
    view: str = ""

    @property
    def words(self) -> list[str]:
        """The words to search for."""
        return Query(text=self.q).words

    def format_link(self, path: str = "/knowledge", **changes: str) -> str:
        """Return the address of a page with these conditions, after some changes."""
        fields = {name: value for name, value in (self._asdict() | changes).items() if value}
        return f"{path}?{urlencode(fields, safe='@/')}" if fields else path


class Listing(NamedTuple):
    """One page of the selected insights.

    Attributes:
        ranked: The best matches of a search, by id. They precede the others.
        muted_count: The number of further insights that a mute hides.
        mutes: The mutes of the selected author, of its cluster and of the selected topic.
    """

    selection: Selection
    items: Sequence[KnowledgeItem]
    paging: Paging
    ranked: dict[str, RecallHit]
    muted_count: int
    mutes: Sequence[str]


def open_beliefs(peer: LocalPeer) -> Beliefs:
    """Return the user's view of all stored knowledge."""
    return Beliefs(peer.home, peer.address, peer.clock.wall_ms())


def list_insights(peer: LocalPeer, request: PageRequest, size: int) -> Listing:
    """Return the page of insights that a request selects."""
    texts = {name: request.query.get(name, "") for name in Selection._fields}
    selection = Selection(*(text.strip()[:MAX_QUERY_CHARS] for text in texts.values()))
    if selection.words or selection.view not in VIEWS:
        selection = selection._replace(view="")
    conditions = {name: text for name, text in selection._asdict().items() if text}
    others = {name: text for name, text in request.query.items() if name not in texts}
    index, muted = peer.home[KnowledgeIndex], list_muted(peer.home)
    ranked = _rank_matches(peer, selection) if selection.words else {}
    shown_ids = list_shown_ids(peer) if selection.view == "shown" else None
    node_filter = _build_filter(peer, selection, shown_ids, muted)
    muted_count = 0
    if muted:
        unmuted_count = index.count(node_filter)
        muted_count = index.count(_build_filter(peer, selection, shown_ids, ())) - unmuted_count
    # These have an order of their own, and the others follow with the newest first.
    first_ids = list(ranked) if shown_ids is None else index.filter_ids(shown_ids, node_filter)
    node_filter.exclude_ids(first_ids)
    total = len(first_ids) + index.count(node_filter)
    paging = choose_paging(request._replace(query=conditions | others), total, size)
    ids = paging.select(first_ids)
    stored = peer.home.nodes.get_many(ids)
    row_ids = index.list_newest(node_filter, size - len(ids), max(paging.start - len(first_ids), 0))
    newest = peer.home.nodes.get_by_row_ids(row_ids)
    nodes = filter(None, [*map(stored.get, ids), *map(newest.get, row_ids)])
    author = selection.by and to_full_address(selection.by, peer.identity.cluster)
    mutes = list_mutes_of(peer.home, author, [selection.topic])
    items = describe_items(open_beliefs(peer), nodes)
    return Listing(selection, items, paging, ranked, muted_count, mutes)


def _rank_matches(peer: LocalPeer, selection: Selection) -> dict[str, RecallHit]:
    query = Query(
        text=selection.q,
        author=selection.by or None,
        topic=selection.topic or None,
        kinds=RATED_KINDS,
        limit=_RANKED_HITS,
    )
    # Use full-text search only, because the embedding model takes seconds to load.
    hits = search_knowledge(peer, query, hybrid=False, all_squads=True).hits
    return {hit.id: hit for hit in hits if hit.certainty is not None}  # Private replies are mail.


def _build_filter(
    peer: LocalPeer, selection: Selection, ids: Sequence[str] | None, muted: Sequence[str]
) -> NodeFilter:
    words = selection.words
    node_filter = NodeFilter(
        kinds=RATED_KINDS if words else (Insight.kind,),  # Agents' answers would bury the insights.
        topic=selection.topic or None,
        author=to_full_address(selection.by, peer.identity.cluster) if selection.by else None,
        muted=[*muted, *([] if selection.topic else [OFFER_TOPIC])],
    )
    node_filter.exclude_mail()
    if words:
        node_filter.restrict_to_words(words)
    if ids is not None:
        node_filter.restrict_to_ids(ids)
    if selection.view == "learned":
        node_filter.exclude_withdrawn()
        node_filter.restrict_to_learned()
    return node_filter
