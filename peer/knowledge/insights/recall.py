"""Search a home's knowledge by full text, and by meaning if an extension offers that.

A query is plain words, without operators. Items that are erased or awaiting approval are
not indexed and are never found. Every hit shows its author, time and certainty, and outdated
insights rank below current ones; see `ranking`. The owner also finds private records; see
`private_search`.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass
from itertools import chain

from peer.home.agent_facts import is_agent_home
from peer.home.local_peer import LocalPeer
from peer.home.storage import Home
from peer.home.storage.nodes import SEARCHABLE_KINDS, KnowledgeNode
from peer.home.text import JsonModel
from peer.home.validation import check_utf8, parse_duration_ms
from peer.knowledge.hooks import (
    PathHistory,
    PrivateRecord,
    Progress,
    SemanticSearch,
)
from peer.knowledge.insights import models, private_search, ranking, relevance
from peer.knowledge.insights.beliefs import Beliefs, SearchHit, VisibilityFilter, label_author
from peer.knowledge.insights.curation.caveats import Caveat, Objection, list_caveats
from peer.knowledge.insights.disputes import Disputes
from peer.knowledge.insights.trust import explain_withheld
from peer.knowledge.insights.visibility import filter_by_squads
from peer.knowledge.storage.graph import KnowledgeStore
from peer.knowledge.storage.index import KnowledgeIndex, NodeFilter
from peer.knowledge.storage.tokenizer import MAX_QUERY_CHARS, MAX_QUERY_WORDS
from peer.trust.governance.muting import filter_unmuted, list_muted
from soma_protocol.errors import UsageError
from soma_protocol.messages import Insight
from soma_protocol.names import to_full_address
from soma_protocol.records import record, replace
from soma_protocol.relay import OFFER_TOPIC
from soma_protocol.words import split_query

MAX_HITS = 1_000
MAX_REVISIONS = 20  # The length of a chain of versions that is followed.
MAX_REPLACEMENTS = 3  # For each hit.
MIN_RANKED_CANDIDATES = 30  # More are ranked if the query asks for more hits.
_HALF_RELEVANCE_POSITION = 60  # In a list of the newest items.
_RATED_DOWN = ("outdated", "disputed")
MemorySearch = Callable[[str, private_search.RecordFilter, int], Iterable[PrivateRecord]]


@record
class RecallHit(models.KnowledgeItem):
    """A knowledge item that matches a search query.

    Attributes:
        score: `relevance` times (2 + `reputation`); higher is better.
        re: The id of the item that this one replies to.
        words: The query words that occur in the item.
        similarity: The cosine similarity to the query, or None if semantic search did not find it.
        truncated: Whether the text is only an excerpt of a private record.
        authors: All peers that published this text, the sender first.
        repository: The repository that it applies to, or None for all.
        squad: The squad that it applies to, or None for all.
        paths: The globs of the files that it applies to, if it is limited to some.
        replaced_by: The newest insights that supersede it. Those of other authors are only
            proposed corrections.
        caveats: Warnings about removed paths.
        objections: Trusted peers' ratings against it, with their reasons.
        relevance: How well it matches; the best match by words has 1. None for a private record.
        reputation: Its author's score, from 0 to 1. None for a private record.
        good: The evidence for its author, about 1 for each recent insight that was right.
        bad: The evidence against. `reputation` is (good + 1) / (good + bad + 2).
        hidden_reason: Why briefings leave an insight out however well it matches, or None: its
            `state`, `untrusted`, `discredited`, `outdated`, `disputed`, `unverified` or
            `outranked`.
        outranked_by: The id of an insight with the same `words` whose author's score is over 0.1
            higher. A briefing shows that one instead.
        is_reserved: Whether it is the best match of the team or of a proven author, and therefore
            among the first few shared hits.
    """

    score: float
    re: str | None
    words: tuple[str, ...]
    similarity: float | None
    truncated: bool
    authors: tuple[str, ...] = ()
    repository: str | None = None
    squad: str | None = None
    paths: tuple[str, ...] = ()
    replaced_by: tuple[models.ItemReference, ...] = ()
    caveats: tuple[Caveat, ...] = ()
    objections: tuple[Objection, ...] = ()
    relevance: float | None = None
    reputation: float | None = None
    good: float | None = None
    bad: float | None = None
    hidden_reason: str | None = None
    outranked_by: str | None = None
    is_reserved: bool = False


@record
class RecallResult(JsonModel):
    """The result of a knowledge search.

    Attributes:
        hits: The matches, best first.
        omitted: The number of ranked matches that exceeded the limit.
        unembedded: The number of items that the semantic search has yet to index.
        method: `full-text`, or `hybrid` if semantic search also ran.
    """

    hits: tuple[RecallHit, ...]
    omitted: int
    unembedded: int
    method: str


def ignore_progress(done: int, total: int, label: str) -> None:
    """Discard a progress update; the callback for callers that show no progress."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Query:
    """A knowledge search query. Fields that are None or empty do not restrict the search.

    Attributes:
        text: The words to search for. It is cut at `MAX_QUERY_CHARS`, and empty without words.
        author: A short name in the local cluster, or a full address.
        since: A duration such as `7d`. Times are those that the authors state.
        limit: The maximum number of hits.
        private: Whether to search the private records too. Never set it for another peer's agent.
    """

    text: str = ""
    topic: str | None = None
    author: str | None = None
    kinds: Sequence[str] = ()
    since: str | None = None
    limit: int = 20
    private: bool = False

    def __post_init__(self) -> None:
        """Normalize the text, and raise `UsageError` if the query is invalid."""
        check_utf8(self.text, "the query")
        check_utf8(self.author or "", "the author")
        known_kinds = (*SEARCHABLE_KINDS, *private_search.list_kinds())
        if unknown := [kind for kind in self.kinds if kind not in known_kinds]:
            raise UsageError(
                f"cannot search for items of kind {unknown[0][:40]!r}; choose from "
                f"{', '.join(known_kinds)}"
            )
        if not 1 <= self.limit <= MAX_HITS:
            raise UsageError(
                f"the number of hits must be between 1 and {MAX_HITS}, not {self.limit}"
            )
        text = self.text[:MAX_QUERY_CHARS]
        object.__setattr__(self, "text", text if split_query(text) else "")

    @property
    def words(self) -> list[str]:
        """The words to search for."""
        return split_query(self.text)[:MAX_QUERY_WORDS]

    @property
    def max_candidates(self) -> int:
        """The number of matches that each kind of search contributes to the ranking."""
        return max(MIN_RANKED_CANDIDATES, self.limit * 3 // 2)


@record
class _Matches:
    hits: list[SearchHit]
    total: int
    cosines: dict[int, float] | None = None
    unembedded: int = 0


class KnowledgeSearch:
    """Full-text and semantic search over one home's knowledge."""

    def __init__(
        self,
        home: Home,
        address: str,
        now_ms: int,
        visible: VisibilityFilter | None = None,
        *,
        squads: Collection[str] | None = None,
        semantic: SemanticSearch | None = None,
        history: PathHistory | None = None,
        memory: MemorySearch = lambda text, wanted, limit: (),
        omitted_ids: Collection[str] = (),
    ) -> None:
        """Open a search.

        Args:
            home: The home that stores the items.
            address: The full address of the home's peer.
            now_ms: The peer's wall clock.
            visible: Selects the items that may be returned; None returns all of them.
            squads: In the owner's search, its squads. The items of all others are left out.
            semantic: The search by meaning, which is combined with the full-text search.
            history: The reader's repository, in which cited paths are looked up.
            memory: Searches the private records, given a text, conditions and a limit.
            omitted_ids: The items to leave out, such as the question that a turn is answering.
        """
        self._memory = memory
        self._found: dict[str, SearchHit] = {}  # The shared hits of the last run, by id.
        self._omitted_ids = omitted_ids
        self._semantic = semantic
        self._history = history

        def select_for_owner(nodes: Iterable[KnowledgeNode]) -> list[KnowledgeNode]:
            return filter_by_squads(home, squads or (), visible(nodes) if visible else nodes)

        select = visible if squads is None else select_for_owner
        self._squads = squads
        self._home = home
        self._address = address
        self._cluster = address.partition("@")[2]
        self._now_ms = now_ms
        self._beliefs = Beliefs(home, address, now_ms, select, is_owner=squads is not None)

    def run(self, query: Query, progress: Progress) -> RecallResult:
        """Run a search and return the hits that fit the query's limit.

        Args:
            query: The search query.
            progress: Receives (done, total, label) while the indexes are updated.
        """
        matches = self._find(query, progress)
        shared = [hit for hit in matches.hits if hit.node.id not in self._omitted_ids]
        self._found = {hit.node.id: hit for hit in shared}
        with self._home.db.pin_data_version():
            hits = self._build_hits(shared[: query.limit], matches)
        shared_ids = {hit.node.id for hit in shared}
        private = [hit for hit in self._find_private_records(query) if hit.id not in shared_ids]
        if is_agent_home(self._home):
            hits = private_search.merge_memories(hits, private)[: query.limit]
        else:
            hits = private_search.merge_hits(hits, private, len(query.words))[: query.limit]
        total = matches.total - len(matches.hits) + len(shared) + len(private)
        return RecallResult(
            hits=tuple(hits),
            omitted=total - len(hits),
            unembedded=matches.unembedded,
            method="full-text" if matches.cosines is None else "hybrid",
        )

    def run_for(
        self, peer: LocalPeer, query: Query, disputes: Disputes, progress: Progress
    ) -> RecallResult:
        """Run a search for a reader, with corrections first and the reasons to doubt each hit."""
        result = self._explain_hidden(peer, self.run(query, progress))
        matched_ids = {*self._found}
        with self._home.db.pin_data_version():
            hits = self._put_corrections_first(peer, query, disputes, result.hits)
            added_ids = {hit.id for hit in hits} - {hit.id for hit in result.hits}
            shown = [
                self._add_objections(hit, disputes) if hit.id in self._found else hit
                for hit in hits[: query.limit]
            ]
        omitted = result.omitted - len(added_ids & matched_ids) + len(hits) - len(shown)
        return replace(result, hits=tuple(shown), omitted=max(omitted, 0))

    def _add_objections(self, hit: RecallHit, disputes: Disputes) -> RecallHit:
        found = self._found[hit.id]
        objections = disputes.list_objections(found.node, [node.id for node in found.copies])
        return replace(hit, objections=tuple(objections))

    def _put_corrections_first(
        self, peer: LocalPeer, query: Query, disputes: Disputes, hits: Sequence[RecallHit]
    ) -> list[RecallHit]:
        """Move or add the corrections of each hit before it. A filter admits no further ones."""
        found = self._found
        by_id = {hit.id: hit for hit in hits}
        originals = {node.id: hit.node for hit in found.values() for node in hit.nodes}
        scope = replace(relevance.build_scope(peer, None), any_repository=True)
        is_filtered = bool(query.topic or query.author or query.since)

        def list_corrections(node: KnowledgeNode) -> list[KnowledgeNode]:
            if not (hit := by_id.get(node.id)) or not hit.replaced_by:
                return []
            replacements = self._home.nodes.get_many([row.id for row in hit.replaced_by])
            nodes = [other for other in replacements.values() if other.author == node.author]
            copy_ids = [copy.id for copy in found[node.id].copies]
            nodes += self._beliefs.select_visible(disputes.list_corrections(node, scope, copy_ids))
            nodes = [originals.get(other.id, other) for other in nodes]
            return [other for other in nodes if other.id in originals or not is_filtered]

        def are_rivals(disputed: KnowledgeNode, other: KnowledgeNode) -> bool:
            hit = found[other.id]
            floor = ranking.MIN_SHARE_OF_BEST * found[disputed.id].relevance
            return bool(query.words) and hit.belief.state == "current" and hit.relevance >= floor

        nodes = [found[hit.id].node for hit in hits if hit.id in found]
        ordered = disputes.put_corrections_first(nodes, list_corrections, are_rivals)
        if added := [node for node in ordered if node.id not in by_id]:
            relevances = dict.fromkeys((node.row_id for node in added), 0.0)
            for hit in ranking.rank_hits(self._beliefs, added, relevances, {}):
                found.setdefault(hit.node.id, hit)
            built = self._build_hits([found[node.id] for node in added], _Matches([], 0))
            by_id |= {hit.id: hit for hit in built}
        # The private records keep their places.
        shared = (by_id[node.id] for node in ordered)
        return [*(next(shared) if hit.id in found else hit for hit in hits), *shared]

    def _explain_hidden(self, peer: LocalPeer, result: RecallResult) -> RecallResult:
        """Return a result of `run` with the `hidden_reason` of each insight, given the reader.

        Insights that ratings hide exchange places with the other current ones, and follow them.
        """
        hits = [hit for hit in result.hits if hit.kind == Insight.kind]
        ids = {item_id for hit in hits for item_id in (hit.id, hit.outranked_by) if item_id}
        with self._home.db.pin_data_version():
            nodes = [*self._home.nodes.get_many(ids).values()]
            withheld = explain_withheld(peer, nodes, self._beliefs.evidence)
        reasons: dict[str, str] = {}
        for hit in hits:
            if hit.state != "current":
                reasons[hit.id] = hit.state
            elif hit.id in withheld:
                reasons[hit.id] = withheld[hit.id]
            elif hit.outranked_by and hit.outranked_by not in withheld:
                reasons[hit.id] = "outranked"
        explained = [replace(hit, hidden_reason=reasons.get(hit.id)) for hit in result.hits]
        current = {
            place: hit
            for place, hit in enumerate(explained)
            if hit.words and (hit.kind, hit.state) == (Insight.kind, "current")
        }
        ordered = sorted(current.values(), key=lambda hit: hit.hidden_reason in _RATED_DOWN)
        for place, hit in zip(current, ordered, strict=True):
            explained[place] = hit
        return replace(result, hits=tuple(explained))

    def _find(self, query: Query, progress: Progress) -> _Matches:
        search_filter = self._build_filter(query)
        if self._squads is not None and self._home.nodes.has_squad_items():
            search_filter.restrict_scope("squad", self._squads)  # Keeps the count right.
        if not query.text.strip():
            return self._list_without_text(query, search_filter)
        self._home[KnowledgeIndex].update(progress)
        limit = query.max_candidates
        with self._home.db.pin_data_version():
            ranked = ranking.Ranking(self._beliefs, query.words, search_filter, limit)
        cosines, unembedded = None, 0
        if self._semantic is not None:
            cosines, unembedded = self._semantic(
                query.text, search_filter, limit, ranked.text_scores, progress
            )
        with self._home.db.pin_data_version():
            hits = ranking.reserve_places(ranking.protect_reserved(ranked.list_hits(cosines)))
        return _Matches(hits, len(hits), cosines=cosines, unembedded=unembedded)

    def _find_private_records(self, query: Query) -> list[RecallHit]:
        """Search the private records. Without words, a kind must be named."""
        if not query.private or not (query.text.strip() or query.kinds):
            return []
        record_filter = private_search.RecordFilter(
            kinds=query.kinds or (*SEARCHABLE_KINDS, *private_search.list_kinds()),
            topic=query.topic,
            author=query.author and to_full_address(query.author, self._cluster),
            since_ms=self._parse_since(query),
        )
        hits = list[RecallHit]()
        for entry in self._memory(query.text, record_filter, query.max_candidates):
            if record_filter.accepts(entry, self._address):
                trust = round(self._beliefs.get_trust(entry.author or self._address), 3)
                fields = private_search.build_record_fields(entry, self._address, self._now_ms)
                hits.append(RecallHit(**fields, trust=trust))
            if len(hits) >= query.max_candidates:
                break
        return hits

    def _parse_since(self, query: Query) -> int | None:
        return self._now_ms - parse_duration_ms(query.since, "--since") if query.since else None

    def _list_without_text(self, query: Query, search_filter: NodeFilter) -> _Matches:
        """List the newest items."""
        index = self._home[KnowledgeIndex]
        row_ids = index.list_newest(search_filter, query.limit)
        nodes = self._beliefs.select_visible(self._home.nodes.get_by_row_ids(row_ids).values())
        hits = ranking.rank_hits(self._beliefs, nodes, _score_by_recency(row_ids), {})
        return _Matches(hits, index.count(search_filter))

    def _build_filter(self, query: Query) -> NodeFilter:
        return NodeFilter(
            kinds=query.kinds,
            topic=query.topic,
            author=query.author and to_full_address(query.author, self._cluster),
            since_ms=self._parse_since(query),
            muted=[*list_muted(self._home), *([] if query.topic else [OFFER_TOPIC])],
            # An agent's direct messages are a part of its memory, which has rules of its own.
            public=self._beliefs.is_restricted
            or is_agent_home(self._home)
            or not (query.words or query.kinds),
        )

    def _list_replacements(self, hit: SearchHit) -> tuple[models.ItemReference, ...]:
        """Describe a hit's latest version, and then other peers' corrections of it (KNOW-7)."""
        author = hit.node.author
        replacements = self._load_replacements(hit.nodes)
        corrections = [node for node in replacements if node.author != author]
        latest = []
        for _ in range(MAX_REVISIONS):
            if own := [node for node in replacements if node.author == author]:
                latest, replacements = own, self._load_replacements(own)
        shown = [*latest, *corrections][:MAX_REPLACEMENTS]
        return tuple(models.refer_to(self._beliefs, node) for node in shown)

    def _load_replacements(self, nodes: Iterable[KnowledgeNode]) -> list[KnowledgeNode]:
        """Return the visible insights that supersede any of some items, newest first."""
        knowledge = self._home[KnowledgeStore]
        edges = knowledge.get_incoming_links([node.id for node in nodes], ("supersedes",))
        stored = knowledge.get_many({edge.id for edge in chain(*edges.values())})
        newest = sorted(stored.values(), key=lambda node: -node.at)
        return self._beliefs.select_visible(filter_unmuted(self._home, newest)) if newest else []

    def _build_hits(self, hits: Sequence[SearchHit], matches: _Matches) -> list[RecallHit]:
        ids = [node.id for hit in hits for node in hit.nodes]
        squads = self._home.nodes.find_squads(ids)
        replaced_ids = self._home.nodes.get_incoming_links(ids, ("supersedes",)).keys()
        return [
            self._build_hit(hit, matches, squads.get(hit.node.id, ()), replaced_ids) for hit in hits
        ]

    def _build_hit(
        self,
        hit: SearchHit,
        matches: _Matches,
        squads: Iterable[str],
        replaced_ids: Collection[str],
    ) -> RecallHit:
        cosine = (matches.cosines or {}).get(hit.node.row_id)
        body = hit.node.item.body
        authors = dict.fromkeys(label_author(self._beliefs, node) for node in hit.nodes)
        is_replaced = any(node.id in replaced_ids for node in hit.nodes)
        return RecallHit(
            **models.build_item_fields(self._beliefs, hit.node, hit.belief, hit.topics),
            score=round(hit.score, 5),
            re=hit.node.item.head.re,
            words=hit.words,
            relevance=round(hit.relevance, 5),
            reputation=round(hit.reputation.expectation, 3),
            good=round(hit.reputation.good, 2),
            bad=round(hit.reputation.bad, 2),
            outranked_by=hit.outranked_by,
            is_reserved=hit.is_reserved,
            similarity=None if cosine is None else round(cosine, 3),
            truncated=False,
            authors=tuple(authors),
            repository=body.repository if isinstance(body, Insight) else None,
            paths=body.triggers.paths if isinstance(body, Insight) and body.triggers else (),
            squad=min(squads, default=None),
            replaced_by=self._list_replacements(hit) if is_replaced else (),
            caveats=list_caveats(hit.node, self._history),
        )


def _score_by_recency(newest_first: Sequence[int]) -> dict[int, float]:
    """Return a relevance that falls slowly with age, so that reputation still matters."""
    return {
        row_id: _HALF_RELEVANCE_POSITION / (_HALF_RELEVANCE_POSITION + position)
        for position, row_id in enumerate(newest_first)
    }
