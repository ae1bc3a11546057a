"""`Peer.recall` and its kin: what is known here, by words and by what it means."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING

from peer.api.identity import PeerBase

if TYPE_CHECKING:
    from peer.knowledge.recall import RecallResult, SizeFunction


def _ignore_progress(done: int, total: int, label: str) -> None:
    """Nobody watches."""


class RecallApi(PeerBase):
    """What a peer recalls."""

    def recall(
        self,
        query: str = "",
        *,
        topic: str | None = None,
        author: str | None = None,
        since: str | None = None,
        until: str | None = None,
        kinds: Iterable[str] = (),
        cluster: str | None = None,
        limit: int = 20,
        budget: int | None = None,
        hybrid: bool | None = None,
        embed_all: bool = False,
        progress: Callable[[int, int, str], None] = _ignore_progress,
        size: SizeFunction | None = None,
    ) -> RecallResult:
        """What is known of `query`, in plain words of which not all need to match; best first.

        Insights, answers, questions and announcements (`kinds` of them), by everybody or by
        `author` (a name, or an address), on a topic, of a cluster. `since` is a time such as 7d
        or a cursor that an earlier answer gave; with a cursor and no query what came after it, in
        order. `hybrid`: by what it means, too (the extra `embed`); None: where that is installed;
        `embed_all` first makes every vector that is missing. `budget` bounds the whole answer, in
        tokens of 3 bytes of UTF-8 of its JSON, or of what `size` says. UsageError for what cannot
        be asked, SomaError where `hybrid` is wanted and the extra is not there.
        If `hybrid` is None and the model fails, the search uses words only and logs a warning.
        """
        from peer.core.clock import SystemClock
        from peer.core.validation import validate_topics
        from peer.knowledge.recall import KnowledgeSearch, Query

        if topic is not None:
            validate_topics(topic)
        asked = Query(
            text=query,
            topic=topic,
            author=author,
            since=since,
            until=until,
            kinds=(kinds,) if isinstance(kinds, str) else tuple(kinds),
            cluster=cluster,
            limit=limit,
            budget_tokens=budget,
            meaning=hybrid,
            embed_all=embed_all,
        )
        found = KnowledgeSearch(self.home, self.address, SystemClock().wall_ms())
        return found.run(asked, progress, size or _json_bytes)


def _json_bytes(answer: RecallResult) -> int:
    import orjson

    return len(orjson.dumps(answer.to_json()))
