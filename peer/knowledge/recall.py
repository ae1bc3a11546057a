"""Finding what is known: what is asked, what is answered, and how much of it fits into a budget.

Rules: whatever is typed are plain words. Nothing encrypted, erased, or waiting for a yes is known,
so nothing of it is found. Who said it, when, and how far that is believed stands beside every hit;
what does not hold any more stands below what does. A cursor is a place in the order of arrival in
this home: nothing that comes after it is missed, and after a repair everything counts as new.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace

from peer.core.rows import Shown
from peer.core.validation import check_utf8, duration
from peer.knowledge import claims, embedding
from peer.knowledge.beliefs import Beliefs, Hit, NodeFilter, query_words
from peer.knowledge.cursors import cursor, is_cursor, place
from peer.knowledge.muting import muted
from peer.knowledge.semantic import WORDS_LEAST, SemanticIndex
from peer.storage import Home
from peer.storage.knowledge_index import RECALLABLE, Filter
from peer.storage.tokens import query_chars_max
from protocol.errors import UsageError
from protocol.names import full
from protocol.records import record

hits_max = 1_000
pool_hits = 60  # are ranked by what may be believed of them, or as many as are asked for
embedded_max = 500  # in one call, about ten seconds; `embed_all` does all of them
token_bytes = 3  # UTF-8; a model's token is seldom shorter, so no budget is exceeded
budget_tokens_min = 400
_CUT = " …"
_CUT_CHARS_MIN = 80  # less of a text is not worth its frame, but for the first hit

Progress = Callable[[int, int, str], None]


@record
class Remembered(claims.Known):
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
class Recall(Shown):
    """Hits, the best first; what came after `cursor` was not looked at yet.

    `left_out` more were ranked (60 are, or as many as were asked for) and did not fit in;
    `unembedded` have no vector yet, so only their words were looked at. `by`: words, or words and
    meaning.
    """

    hits: tuple[Remembered, ...]
    cursor: str
    left_out: int
    unembedded: int
    by: str


Size = Callable[[Recall], int]  # bytes of a whole answer


def silently(done: int, of: int, what: str) -> None:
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
        if unknown := [kind for kind in self.kinds if kind not in RECALLABLE]:
            raise UsageError(
                f"{unknown[0][:40]!r} cannot be recalled; choose among {', '.join(RECALLABLE)}"
            )
        if not 1 <= self.limit <= hits_max:
            raise UsageError(f"ask for 1 to {hits_max} hits, not {self.limit}")
        if self.budget_tokens is not None and self.budget_tokens < budget_tokens_min:
            raise UsageError(f"a budget is at least {budget_tokens_min} tokens")
        if len(self.text) > query_chars_max:
            raise UsageError(f"the query is too long; give at most {query_chars_max} characters")
        if self.text.strip() and not query_words(self.text):
            raise UsageError("the query has no words; give letters or digits")

    @property
    def cursor(self) -> str | None:
        """The cursor in `since`, where it is one."""
        return self.since if self.since is not None and is_cursor(self.since) else None


@record
class _Found:
    hits: list[Hit]
    total: int
    newest: int
    in_order: bool = False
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
        self._knowing = Beliefs(home, address, now_ms, visible)

    def answer(self, asked: Query, progress: Progress, size: Size) -> Recall:
        """The hits, where to go on, and how much was left out; within the budget by `size`."""
        found = self._find(asked, progress)
        with self._home.db.glance():
            hits = self._hits(asked, found)
        frame = Recall(
            hits=(),
            cursor=cursor(self._home, found.newest),
            left_out=found.total,
            unembedded=found.unembedded,
            by="words" if found.cosines is None else "words and meaning",
        )
        if asked.budget_tokens is not None:
            hits = fitting(frame, hits, asked.budget_tokens * token_bytes, size)
        left = found.total - len(hits)
        if found.in_order and hits and left > 0:
            last = found.hits[len(hits) - 1].node.n
            frame = replace(frame, cursor=cursor(self._home, last))
        return replace(frame, hits=tuple(hits), left_out=left)

    # ----------------------------------------------------------------------------------- finding

    def _find(self, asked: Query, progress: Progress) -> _Found:
        newest = self._home.knowledge.newest()  # before looking: what comes meanwhile is new
        which, pool = self._filter(asked), max(pool_hits, asked.limit)
        cosines, left = self._search_by_meaning(asked, which, pool, progress)
        if not asked.text.strip():
            return replace(self._unasked(asked, which, newest), unembedded=left)
        recalled = self._home.knowledge_index
        recalled.catch_up(progress)
        words = query_words(asked.text)
        if cosines is None:
            lists: list[Sequence[int]] = [recalled.find(words, which, pool)]
        else:
            lists = [recalled.find(words, which, pool, least=WORDS_LEAST), list(cosines)]
        with self._home.db.glance():
            hits = self._knowing.ranked(lists)
        return _Found(hits, len(hits), newest, cosines=cosines, unembedded=left)

    def _unasked(self, asked: Query, which: Filter, newest: int) -> _Found:
        """Without words: what is new in the order in which it came, or else what is newest."""
        if asked.embed_all and which.nothing:
            return _Found([], 0, newest)  # it was the vectors that were asked for
        recalled, knowing = self._home.knowledge_index, self._knowing
        total = recalled.count(which)
        if asked.cursor is None:
            hits = knowing.ranked([recalled.newest(which, asked.limit)])
            return _Found(hits, total, newest)
        hits = knowing.ranked([recalled.oldest(which, asked.limit)])
        hits.sort(key=lambda hit: hit.node.n)
        return _Found(hits, total, newest, in_order=True)

    def _search_by_meaning(
        self, query: Query, which: Filter, max_hits: int, progress: Progress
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
                index = self._by_meaning(query)
                if index is None:
                    return None, 0
                unembedded = index.catch_up(10**9 if query.embed_all else embedded_max, progress)
                if not query.text.strip():
                    return None, unembedded
                return index.find(index.vector(query.text), which, max_hits), unembedded
        except embedding.ModelError as error:
            if query.meaning or query.embed_all:
                raise
            import logging  # Slow to import. Unless configured otherwise, it writes to stderr.

            logging.getLogger(__name__).warning("peer: searching by words only, because %s", error)
            return None, 0

    def _by_meaning(self, asked: Query) -> SemanticIndex | None:
        wanted = asked.meaning or asked.embed_all
        if asked.meaning is False or (not wanted and embedding.missing()):
            return None
        # Without words there is nothing to compare.
        return SemanticIndex(self._home) if asked.text.strip() or wanted else None

    def _filter(self, asked: Query) -> Filter:
        author, since_ms, above = asked.author, None, None
        if author is not None:
            author = full(author, self._cluster)
        if asked.cursor is not None:
            above = place(self._home, asked.cursor)
        elif asked.since is not None:
            since_ms = self._now_ms - duration(asked.since, "--since (a time, or a cursor)")
        until_ms = None
        if asked.until is not None:
            until_ms = self._now_ms - duration(asked.until, "--until")
        return Filter(
            kinds=asked.kinds, topic=asked.topic, author=author, cluster=asked.cluster,
            since_ms=since_ms, until_ms=until_ms, above=above, muted=muted(self._home),
            public=self._knowing.is_restricted,
        )  # fmt: skip

    # -------------------------------------------------------------------------------------- hits

    def _hits(self, asked: Query, found: _Found) -> list[Remembered]:
        hits = found.hits[: asked.limit]
        words = query_words(asked.text)
        found_words = self._home.knowledge_index.standing_in(words, [hit.node.n for hit in hits])
        cosines = found.cosines or {}
        return [
            self._hit(hit, found_words.get(hit.node.n, []), cosines.get(hit.node.n)) for hit in hits
        ]

    def _hit(self, hit: Hit, words: list[str], cosine: float | None) -> Remembered:
        return Remembered(
            **claims.members(self._knowing, hit.node, hit.belief, hit.topics),
            score=round(hit.score, 5),
            re=hit.node.item.head.re,
            words=tuple(words),
            meaning=None if cosine is None else round(cosine, 3),
            cut=False,
        )


def fitting(
    frame: Recall, hits: Sequence[Remembered], bytes_max: int, size: Size
) -> list[Remembered]:
    """As many hits as fit into an answer of so many bytes, from the first on, and at least one.

    The last of them may be cut. `size` tells the bytes of a whole answer.
    """
    empty = size(frame)
    used, kept = empty, list[Remembered]()

    def cost(hit: Remembered) -> int:
        return size(replace(frame, hits=(hit,))) - empty + 2  # and ", " before the next

    for hit in hits:
        room = bytes_max - used
        whole = cost(hit)
        if whole > room:
            shorter = _shortened(hit, room, cost, least=_CUT_CHARS_MIN if kept else 0)
            kept += [] if shorter is None else [shorter]
            break
        kept.append(hit)
        used += whole
    return kept


def _shortened(
    hit: Remembered, room: int, cost: Callable[[Remembered], int], least: int
) -> Remembered | None:
    """A hit with as much of its text as there is room for; None where that is less than `least`."""

    def begin(chars: int) -> Remembered:
        return replace(hit, text=hit.text[:chars] + _CUT, cut=True)

    if cost(begin(0)) > room:
        if least:
            return None
        # The first hit stays, whatever its frame: what can be asked again goes.
        hit = replace(hit, topics=(), words=())
    low, high = 0, len(hit.text)
    while low < high:
        middle = (low + high + 1) // 2
        low, high = (middle, high) if cost(begin(middle)) <= room else (low, middle - 1)
    return begin(low) if low >= least else None
