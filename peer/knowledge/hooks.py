"""The places at which shared knowledge calls extensions, and the values that they supply.

Without extensions, knowledge is searched by its words, and reputation follows from opinions alone.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from typing import TYPE_CHECKING, NamedTuple, Protocol

from peer.home.extension_points import list_hooks
from peer.knowledge.settings import MEMORY

if TYPE_CHECKING:
    from peer.home.caller import Caller
    from peer.home.local_peer import LocalPeer
    from peer.home.storage import Home
    from peer.home.storage.paths import Identity
    from peer.knowledge.storage.index import NodeFilter
    from soma_protocol.messages import Insight

MAX_DESCRIPTION_CHARS = 400  # The keywords of a piece of work come from the start of its text.
MAX_SHOWN_CHARS = 800  # Of an insight in a briefing.
# The cosine from which a text matches by meaning alone. In SQuAD's development set, fewer than one
# in 1,000 unrelated pairs without a common word reach it. See `benchmarks.recall`.
MIN_SIMILARITY = 0.4

Progress = Callable[[int, int, str], None]


class WorkResult(NamedTuple):
    """The local peer's verdict on a piece of work.

    Attributes:
        id: The id of the work.
        worker: The worker's full address, or "" for the local peer.
        key: The newest key of the worker at the time, or None if none was known.
        is_accepted: Whether the result counts in its worker's favour.
        labels: The work's labels, which count as topics.
        keywords: The keywords of its text.
        day: The home's age in days at the time of the verdict.
    """

    id: str
    worker: str
    key: str | None
    is_accepted: bool
    labels: frozenset[str]
    keywords: frozenset[str]
    day: int


class PrivateRecord(NamedTuple):
    """A search result that is not an item, and that only the home's owner may find.

    Attributes:
        heading: Text that precedes every excerpt of `text`.
        author: A full address, or "" for the local peer.
        at: The time at which it was recorded, in Unix milliseconds.
        words: The query words that occur in it.
        is_part: Whether `text` is already an excerpt.
        similarity: The cosine similarity to the query, if it matches by meaning.
    """

    id: str
    kind: str
    heading: str
    text: str
    author: str
    topics: Sequence[str]
    at: int
    words: Sequence[str]
    is_part: bool = False
    similarity: float | None = None


class CallerContext(NamedTuple):
    """The circumstances of a calling agent.

    Attributes:
        directory: The directory in which it works.
        may_read_private: False if it acts for another peer, so that private records are hidden.
    """

    directory: str | None
    may_read_private: bool


class SemanticSearch(Protocol):
    """A search by meaning in one home."""

    def __call__(
        self,
        text: str,
        node_filter: NodeFilter,
        limit: int,
        row_ids: Collection[int],
        progress: Progress,
    ) -> tuple[dict[int, float] | None, int]:
        """Compare a text with the `limit` nearest items, and with those in `row_ids`.

        Returns:
            The cosine similarity by row id, or None if the search is unavailable, and the number of
            items that it has yet to index.
        """


class Similarity(Protocol):
    """A search by meaning for an agent's turn. Its work is limited, and a failure finds nothing.

    A result has the cosine of every indexed text that reaches `MIN_SIMILARITY`, whether or not the
    reader may see it.
    """

    def find_insights(
        self, text: str, node_filter: NodeFilter, row_ids: Collection[int]
    ) -> dict[int, float]:
        """Return the cosines of the similar items and of those in `row_ids`, by row id."""

    def find_passages(self, text: str) -> dict[int, float]:
        """Return the cosines of the similar passages of the agent's past, by id."""


class PathHistory(Protocol):
    """The present and former files of a reader's repository."""

    def describe_removed(self, insight: Insight) -> str:
        """Return a line for each path that an insight cites and that no longer exists, or ""."""


class KnowledgeHooks:
    """An extension's additions to the search, publication and rating of knowledge.

    Attributes:
        record_kinds: The kinds of its private records.
        result_tables: The tables on which `list_results` depends.
        protected_kinds: The kinds of items that no agent may withdraw, each with a relative clause
            that gives the reason.
    """

    record_kinds: Sequence[str] = ()
    result_tables: Sequence[str] = ()
    protected_kinds: Mapping[str, str] = {}

    def describe_caller(self, home: Home, caller: Caller) -> CallerContext | None:
        """Return the circumstances of a calling agent, or None if they are unknown."""
        return None

    def open_semantic_search(
        self, home: Home, folder: str, identity: Identity
    ) -> SemanticSearch | None:
        """Return the search by meaning for the explicit queries of the identity in `folder`."""
        return None

    def compare_meanings(
        self, peer: LocalPeer, text: str, node_filter: NodeFilter, row_ids: Collection[int]
    ) -> dict[int, float]:
        """Return cosine similarities by row id, for the automatic selection of insights.

        The result covers all of `row_ids` and the nearest insights, or else it is empty.
        """
        return {}

    def open_similarity(self, peer: LocalPeer, folder: str) -> Similarity | None:
        """Return the search by meaning for the turns of the agent in `folder`, if one is set up."""
        return None

    def open_history(
        self, caller: Caller, open_peer: Callable[[], LocalPeer]
    ) -> PathHistory | None:
        """Return the history of the repository in which a caller works, if there is one."""
        return None

    def search_records(self, peer: LocalPeer, words: Sequence[str]) -> Iterable[PrivateRecord]:
        """Return the caller's private records with any of the words, best first, or else all."""
        return ()

    def list_results(self, home: Home) -> Sequence[WorkResult]:
        """Return the verdicts that count for reputation and track records, oldest first."""
        return ()

    def prepare_insight(self, peer: LocalPeer, body: Insight) -> AbstractContextManager[Insight]:
        """Return a context that yields the insight to publish. It is published in that context."""
        return nullcontext(body)


def open_semantic_search(peer: LocalPeer) -> SemanticSearch | None:
    """Return the search by meaning for explicit queries, or None if no extension has one."""
    # A simulated peer must not depend on the models of this machine.
    if peer.folder is None or peer.identity.is_simulated:
        return None
    searches = (
        hooks.open_semantic_search(peer.home, peer.folder, peer.identity)
        for hooks in list_hooks(KnowledgeHooks)
    )
    return next(filter(None, searches), None)


def open_similarity(agent: LocalPeer) -> Similarity | None:
    """Return the search by meaning for an agent's turns, or None if they compare only words."""
    # A simulated peer must not depend on the models of this machine.
    if agent.folder is None or agent.settings[MEMORY].inject == "words":
        return None
    searches = (hooks.open_similarity(agent, agent.folder) for hooks in list_hooks(KnowledgeHooks))
    return next(filter(None, searches), None)
