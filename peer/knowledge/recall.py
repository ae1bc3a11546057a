"""Finding what is known: what is asked, what is answered, and how much of it fits into a budget.

Rules: whatever is typed are plain words. Nothing encrypted, erased, or waiting for a yes is known,
so nothing of it is found. Who said it, when, and how far that is believed stands beside every hit;
what does not hold any more stands below what does. A cursor is a place in the order of arrival in
this home: nothing that comes after it is missed, and after a repair everything counts as new.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace

from peer.core.text import JsonModel
from peer.core.validation import check_utf8, parse_duration_ms
from peer.knowledge import embedding, models
from peer.knowledge.beliefs import Beliefs, NodeFilter, SearchHit, split_query_words
from peer.knowledge.cursor import decode_cursor, encode_cursor, is_cursor
from peer.knowledge.muting import list_muted
from peer.knowledge.semantic import MIN_RELATIVE_TEXT_SCORE, SemanticIndex
from peer.storage import Home
from peer.storage.knowledge_index import SEARCHABLE_KINDS
from peer.storage.knowledge_index import NodeFilter as Filter
from peer.storage.tokenizer import MAX_QUERY_CHARS
from soma_protocol.errors import UsageError
from soma_protocol.names import to_full_address
from soma_protocol.records import record

MAX_HITS = 1_000
MIN_RANKED_CANDIDATES = (
    60  # are ranked by what may be believed of them, or as many as are asked for
)
MAX_EMBEDDINGS_PER_SEARCH = 500  # in one call, about ten seconds; `embed_all` does all of them
BYTES_PER_TOKEN = 3  # UTF-8; a model's token is seldom shorter, so no budget is exceeded
MIN_BUDGET_TOKENS = 400
_TRUNCATION_MARKER = " …"
_MIN_TRUNCATED_CHARS = 80  # less of a text is not worth its frame, but for the first hit

Progress = Callable[[int, int, str], None]


@record
class RecallHit(models.KnowledgeItem):
    """Something known that was looked for.

    `words` are those of the question that stand in it, `meaning` the cosine to it, None where it
    was not found by that. `cut`: the text is only its beginning.
    """

    score: float
    re: str | None
    words: tuple[str, ...]
    meaning: float | None
    cut: bool


@record
class RecallResult(JsonModel):
    """Hits, the best first; what came after `cursor` was not looked at yet.

    `left_out` more were ranked (60 are, or as many as were asked for) and did not fit in;
    `unembedded` have no vector yet, so only their words were looked at. `by`: words, or words and
    meaning.
    """

    hits: tuple[RecallHit, ...]
    cursor: str
    left_out: int
    unembedded: int
    by: str


SizeFunction = Callable[[RecallResult], int]  # bytes of a whole answer


def ignore_progress(done: int, total: int, label: str) -> None:
    """Nobody watches."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Query:
    """What is looked for; what is None or empty does not matter.

    `author` is a bare name of my cluster or a full address. `since` is a time such as 7d or a
    cursor, `until` a time; times are those that authors claim. `meaning`: by vectors, too; None
    where the extra for it is installed. `budget_tokens` bounds the whole answer.
    """

    text: str = ""
    topic: str | None = None
    author: str | None = None
    cluster: str | None = None
    kinds: Sequence[str] = ()
    since: str | None = None
    until: str | None = None
    limit: int = 20
    budget_tokens: int | None = None
    meaning: bool | None = None
    embed_all: bool = False

    def __post_init__(self) -> None:
        """UsageError for what cannot be asked."""
        for what, text in (
            ("the query", self.text),
            ("the author", self.author),
            ("the cluster", self.cluster),
        ):
            check_utf8(text or "", what)
        if unknown := [kind for kind in self.kinds if kind not in SEARCHABLE_KINDS]:
            raise UsageError(
                f"{unknown[0][:40]!r} cannot be recalled; choose among {', '.join(SEARCHABLE_KINDS)}"
            )
        if not 1 <= self.limit <= MAX_HITS:
            raise UsageError(f"ask for 1 to {MAX_HITS} hits, not {self.limit}")
        if self.budget_tokens is not None and self.budget_tokens < MIN_BUDGET_TOKENS:
            raise UsageError(f"a budget is at least {MIN_BUDGET_TOKENS} tokens")
        if len(self.text) > MAX_QUERY_CHARS:
            raise UsageError(f"the query is too long; give at most {MAX_QUERY_CHARS} characters")
        if self.text.strip() and not split_query_words(self.text):
            raise UsageError("the query has no words; give letters or digits")

    @property
    def cursor(self) -> str | None:
        """The cursor in `since`, where it is one."""
        return self.since if self.since is not None and is_cursor(self.since) else None


@record
class _Matches:
    hits: list[SearchHit]
    total: int
    newest_row_id: int
    in_arrival_order: bool = False
    cosines: dict[int, float] | None = None
    unembedded: int = 0


class KnowledgeSearch:
    """A search of one home's knowledge."""

    def __init__(
        self, home: Home, address: str, now_ms: int, visible: NodeFilter | None = None
    ) -> None:
        """Open a search; the arguments are those of `Beliefs`."""
        self._home = home
        self._address = address
        self._cluster = address.partition("@")[2]
        self._now_ms = now_ms
        self._beliefs = Beliefs(home, address, now_ms, visible)

    def run(self, query: Query, progress: Progress, measure_bytes: SizeFunction) -> RecallResult:
        """The hits, where to go on, and how much was left out; within the budget by `size`."""
        found = self._find(query, progress)
        with self._home.db.pin_data_version():
            hits = self._build_hits(query, found)
        frame = RecallResult(
            hits=(),
            cursor=encode_cursor(self._home, found.newest_row_id),
            left_out=found.total,
            unembedded=found.unembedded,
            by="words" if found.cosines is None else "words and meaning",
        )
        if query.budget_tokens is not None:
            hits = fit_to_budget(frame, hits, query.budget_tokens * BYTES_PER_TOKEN, measure_bytes)
        left = found.total - len(hits)
        if found.in_arrival_order and hits and left > 0:
            last = found.hits[len(hits) - 1].node.row_id
            frame = replace(frame, cursor=encode_cursor(self._home, last))
        return replace(frame, hits=tuple(hits), left_out=left)

    # ----------------------------------------------------------------------------------- finding

    def _find(self, query: Query, progress: Progress) -> _Matches:
        newest = (
            self._home.knowledge.get_newest_row_id()
        )  # before looking: what comes meanwhile is new
        which = self._build_filter(query)
        pool = max(MIN_RANKED_CANDIDATES, query.limit)
        cosines, left = self._search_semantically(query, which, pool, progress)
        if not query.text.strip():
            return replace(self._list_without_text(query, which, newest), unembedded=left)
        recalled = self._home.knowledge_index
        recalled.update(progress)
        words = split_query_words(query.text)
        if cosines is None:
            lists: list[Sequence[int]] = [recalled.search(words, which, pool)]
        else:
            lists = [
                recalled.search(words, which, pool, min_relative_score=MIN_RELATIVE_TEXT_SCORE),
                list(cosines),
            ]
        with self._home.db.pin_data_version():
            hits = self._beliefs.fuse_rankings(lists)
        return _Matches(hits, len(hits), newest, cosines=cosines, unembedded=left)

    def _list_without_text(
        self, query: Query, search_filter: Filter, newest_row_id: int
    ) -> _Matches:
        """Without words: what is new in the order in which it came, or else what is newest."""
        if query.embed_all and search_filter.is_empty:
            return _Matches([], 0, newest_row_id)  # it was the vectors that were asked for
        recalled = self._home.knowledge_index
        knowing = self._beliefs
        total = recalled.count(search_filter)
        if query.cursor is None:
            hits = knowing.fuse_rankings([recalled.list_newest(search_filter, query.limit)])
            return _Matches(hits, total, newest_row_id)
        hits = knowing.fuse_rankings([recalled.list_oldest(search_filter, query.limit)])
        hits.sort(key=lambda hit: hit.node.row_id)
        return _Matches(hits, total, newest_row_id, in_arrival_order=True)

    def _search_semantically(
        self, query: Query, search_filter: Filter, max_hits: int, progress: Progress
    ) -> tuple[dict[int, float] | None, int]:
        """Embed new items and run the semantic search, or warn if the model fails.

        Returns:
            The cosine similarity by node number, or None if no semantic search ran, and the number
            of items that still have no vector.

        Raises:
            SomaError: The query demands the model, and it is missing or has failed.
        """
        try:
            with embedding.wrap_model_errors():
                index = self._open_semantic_index(query)
                if index is None:
                    return None, 0
                unembedded = index.embed_pending(
                    10**9 if query.embed_all else MAX_EMBEDDINGS_PER_SEARCH, progress
                )
                if not query.text.strip():
                    return None, unembedded
                return index.find_similar(
                    index.embed_text(query.text), search_filter, max_hits
                ), unembedded
        except embedding.ModelError as error:
            if query.meaning or query.embed_all:
                raise
            import logging  # Slow to import. Unless configured otherwise, it writes to stderr.

            logging.getLogger(__name__).warning("peer: searching by words only, because %s", error)
            return None, 0

    def _open_semantic_index(self, query: Query) -> SemanticIndex | None:
        wanted = query.meaning or query.embed_all
        if query.meaning is False or (not wanted and embedding.list_missing_requirements()):
            return None
        # Without words there is nothing to compare.
        return SemanticIndex(self._home) if query.text.strip() or wanted else None

    def _build_filter(self, query: Query) -> Filter:
        author = query.author
        since_ms = None
        above = None
        if author is not None:
            author = to_full_address(author, self._cluster)
        if query.cursor is not None:
            above = decode_cursor(self._home, query.cursor)
        elif query.since is not None:
            since_ms = self._now_ms - parse_duration_ms(
                query.since, "--since (a time, or a cursor)"
            )
        until_ms = None
        if query.until is not None:
            until_ms = self._now_ms - parse_duration_ms(query.until, "--until")
        return Filter(
            kinds=query.kinds,
            topic=query.topic,
            author=author,
            cluster=query.cluster,
            since_ms=since_ms,
            until_ms=until_ms,
            above=above,
            muted=list_muted(self._home),
            public=self._beliefs.is_restricted,
        )

    # -------------------------------------------------------------------------------------- hits

    def _build_hits(self, query: Query, matches: _Matches) -> list[RecallHit]:
        hits = matches.hits[: query.limit]
        words = split_query_words(query.text)
        found_words = self._home.knowledge_index.get_matched_words(
            words, [hit.node.row_id for hit in hits]
        )
        cosines = matches.cosines or {}
        return [
            self._build_hit(hit, found_words.get(hit.node.row_id, []), cosines.get(hit.node.row_id))
            for hit in hits
        ]

    def _build_hit(self, hit: SearchHit, words: list[str], cosine: float | None) -> RecallHit:
        return RecallHit(
            **models.build_item_fields(self._beliefs, hit.node, hit.belief, hit.topics),
            score=round(hit.score, 5),
            re=hit.node.item.head.re,
            words=tuple(words),
            meaning=None if cosine is None else round(cosine, 3),
            cut=False,
        )


def fit_to_budget(
    empty_result: RecallResult,
    hits: Sequence[RecallHit],
    max_bytes: int,
    measure_bytes: SizeFunction,
) -> list[RecallHit]:
    """As many hits as fit into an answer of so many bytes, from the first on, and at least one.

    The last of them may be cut. `size` tells the bytes of a whole answer.
    """
    empty = measure_bytes(empty_result)
    used = empty
    kept = list[RecallHit]()

    def cost(hit: RecallHit) -> int:
        return (
            measure_bytes(replace(empty_result, hits=(hit,))) - empty + 2
        )  # and ", " before the next

    for hit in hits:
        room = max_bytes - used
        whole = cost(hit)
        if whole > room:
            shorter = _truncate_hit(hit, room, cost, min_chars=_MIN_TRUNCATED_CHARS if kept else 0)
            kept += [] if shorter is None else [shorter]
            break
        kept.append(hit)
        used += whole
    return kept


def _truncate_hit(
    hit: RecallHit, max_bytes: int, cost: Callable[[RecallHit], int], min_chars: int
) -> RecallHit | None:
    """A hit with as much of its text as there is room for; None where that is less than `least`."""

    def begin(chars: int) -> RecallHit:
        return replace(hit, text=hit.text[:chars] + _TRUNCATION_MARKER, cut=True)

    if cost(begin(0)) > max_bytes:
        if min_chars:
            return None
        # The first hit stays, whatever its frame: what can be asked again goes.
        hit = replace(hit, topics=(), words=())
    low = 0
    high = len(hit.text)
    while low < high:
        middle = (low + high + 1) // 2
        low, high = (middle, high) if cost(begin(middle)) <= max_bytes else (low, middle - 1)
    return begin(low) if low >= min_chars else None
