"""Find private records for `recall`, and merge them into its hits from shared knowledge.

The two have separate indexes, whose scores cannot be compared. They are merged by the number of
query words that each hit contains.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, Protocol

from peer.home.extension_points import list_hooks
from peer.home.text import Row, format_timestamp
from peer.knowledge.hooks import KnowledgeHooks, PrivateRecord
from soma_protocol.names import to_short_name
from soma_protocol.records import record

TURN: Final = "turn"  # The kind of a record that is the summary of an agent's turn.
_MEMORY_KINDS = (TURN, "action", "file", "note", "alert")  # Besides questions and answers.
_MAX_MEMORIES_IN_A_ROW = 4
MAX_EXCERPT_CHARS = 1_200
_LEADING_CHARS = 200  # Shown before the first match in a long text.


class _Hit(Protocol):
    @property
    def words(self) -> tuple[str, ...]: ...


@record(kw_only=True)
class RecordFilter:
    """The conditions of a search, as in `NodeFilter`."""

    kinds: Sequence[str]
    topic: str | None
    author: str | None
    since_ms: int | None

    def accepts(self, entry: PrivateRecord, address: str) -> bool:
        """Return whether a record meets all conditions. `address` is that of the local peer."""
        author = entry.author or address
        return (
            entry.kind in self.kinds
            and self.topic in (None, *entry.topics)
            and self.author in (None, author)
            and (self.since_ms is None or entry.at >= self.since_ms)
        )


def list_kinds() -> list[str]:
    """Return the kinds of private records."""
    added = [kind for hooks in list_hooks(KnowledgeHooks) for kind in hooks.record_kinds]
    return [*added, *_MEMORY_KINDS]


def build_record_fields(entry: PrivateRecord, address: str, now_ms: int) -> Row:
    """Return the field values of the `RecallHit` for a private record, except `trust`.

    Args:
        entry: The record.
        address: The local peer's full address.
        now_ms: Its wall clock.
    """
    excerpt = _make_excerpt(entry.text, entry.words)
    return {
        "id": entry.id,
        "agent": None,
        "sender": to_short_name(entry.author or address, address.partition("@")[2]),
        "kind": entry.kind,
        "text": entry.heading + excerpt,
        "topics": tuple(entry.topics),
        "at": format_timestamp(entry.at),
        "at_ms": entry.at,
        "age_s": max(now_ms - entry.at, 0) // 1000,
        "confidence": None,
        "certainty": None,
        "state": "current",
        "contested": False,
        "support": 0,
        "disputes": 0,
        "outdated": 0,
        "private": True,
        "via": (),
        "unverified": False,
        "score": 0.0,
        "re": None,
        "words": tuple(entry.words),
        "similarity": entry.similarity and round(entry.similarity, 3),
        "truncated": entry.is_part or excerpt != entry.text,
    }


def _make_excerpt(text: str, words: Sequence[str]) -> str:
    """Return the part of a long text that contains the most of the words."""
    if len(text) <= MAX_EXCERPT_CHARS:
        return text
    lowered = text.lower()

    def count_words(start: int) -> int:
        return sum(word in lowered[start : start + MAX_EXCERPT_CHARS] for word in words)

    offsets = {offset for word in words for offset in (lowered.find(word), lowered.rfind(word))}
    starts = sorted(max(offset - _LEADING_CHARS, 0) for offset in offsets)
    start = max(starts, key=count_words, default=0)
    end = start + MAX_EXCERPT_CHARS
    return f"{'… ' if start else ''}{text[start:end]}{' …' if end < len(text) else ''}"


def merge_memories[HitT: _Hit](shared: Sequence[HitT], memories: Sequence[HitT]) -> list[HitT]:
    """Merge an agent's own past into the shared hits, keeping the order of each.

    A few memories precede each shared hit, as long as one of them has more of the query's words.
    """
    merged = list[HitT]()
    waiting = list(memories)
    for hit in shared:
        upcoming = enumerate(waiting[:_MAX_MEMORIES_IN_A_ROW], 1)
        better = [place for place, memory in upcoming if len(memory.words) > len(hit.words)]
        count = max(better, default=int(bool(merged)))  # Equally good hits alternate.
        merged += [*waiting[:count], hit]
        del waiting[:count]
    return merged + waiting


def merge_hits[HitT: _Hit](
    shared: Sequence[HitT], private: Sequence[HitT], word_count: int
) -> list[HitT]:
    """Merge two rankings, keeping the order of each.

    A record precedes a shared hit if it has at least as many of the query's words, and at least
    half of them. It needs more words to come first of all. Only one record precedes each shared
    hit, so that records cannot crowd out the others.

    Args:
        shared: The hits from shared knowledge, best first.
        private: The hits from private records, best first.
        word_count: The number of words in the query.
    """
    merged = list[HitT]()
    waiting = list(private)
    for position, hit in enumerate(shared):
        required = max(len(hit.words) + (position == 0), word_count / 2)
        if waiting and len(waiting[0].words) >= required:
            merged.append(waiting.pop(0))
        merged.append(hit)
    return merged + waiting
