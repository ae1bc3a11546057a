"""Recognise an insight that only repeats one that its author was shown (KNOW-113).

Such a *copy* names its sources in `derived_from`. It is withdrawn with them, reaches no reader from
which they are withheld, and earns its author no score.

A wrong match could hide a correction, so every doubtful text counts as a statement of its own. A
copy that adds a word at either end is shown beside its source, because it may say "... is over".
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from difflib import SequenceMatcher

from peer.home.local_peer import LocalPeer
from peer.home.storage.nodes import KnowledgeNode
from peer.knowledge.insights.curation.usage import ShowingStore
from peer.knowledge.insights.search import InsightSearch
from peer.knowledge.storage.graph import KnowledgeStore
from peer.knowledge.storage.tokenizer import stem_words
from soma_protocol import limits
from soma_protocol.messages import Insight
from soma_protocol.words import STOP_WORDS, split_words

_COMPARED_INSIGHTS = 500  # Those that were shown last.
_MIN_SHARED = 0.75  # The share of a copy's content words that its source has.
_MIN_SHARED_WORDS = 3
_MAX_COMPARED_CHARS = 2_000  # Aligning two texts takes quadratic time.
_NUMBER = re.compile(r"(?<!\w)-?\d+(?:[.,:]\d+)*|\d+")
# `t` remains of "isn't". A language that is missing here is compared by its other words.
_NEGATIONS = frozenset(("no", "not", "nor", "t", "cannot", "never", "nicht", "kein", "pas", "não"))
# Other stop words can carry the meaning, as "before" and "after" do.
_FILLERS = frozenset(("a", "an", "the", "is", "are"))


def find_sources(peer: LocalPeer, body: Insight, turn_started_ms: int) -> tuple[str, ...]:
    """Return the value of `derived_from` for an agent's new insight, which is usually empty.

    Args:
        peer: The agent.
        body: Its new insight.
        turn_started_ms: The start of its running turn. An insight that was last shown before it,
            and has since been withdrawn or disputed, is no source, because a fact can return.
    """
    shown_ms = {id: at_ms for at_ms, id in peer.home[ShowingStore].list_latest(_COMPARED_INSIGHTS)}
    knowledge = peer.home[KnowledgeStore]
    matches = [
        node for node in knowledge.get_many(shown_ms).values() if is_copy(body.text, node.text)
    ]
    ids = [node.id for node in matches]
    current = InsightSearch(peer).beliefs.select_visible(matches)
    disputed_ids = {
        opinion.target
        for opinion in knowledge.list_opinions_on(ids)
        if opinion.witness == peer.address and not opinion.is_positive
    }
    for node in sorted(matches, key=lambda node: (node not in current, node.row_id)):
        sources = (*_list_sources(node), node.id)
        # A teammate's copy of the agent's own insight must not withdraw that insight's revision.
        is_own = any(each.author == peer.address for each in knowledge.get_many(sources).values())
        is_shown_now = shown_ms[node.id] >= turn_started_ms
        if (node in current or is_shown_now) and not (is_own or node.id in disputed_ids):
            return sources[-limits.cited_insights_max :]
    return ()


def _list_sources(node: KnowledgeNode) -> tuple[str, ...]:
    body = node.item.body
    return body.derived_from if isinstance(body, Insight) else ()


def is_copy(text: str, source: str) -> bool:
    """Return whether a text repeats a source, perhaps shortened, reordered or with a few additions.

    A new number, a negation, a word in the place of another or one between two of the source's
    words makes it a different statement.
    """
    if text.split() == source.split():
        return True
    if max(len(text), len(source)) > _MAX_COMPARED_CHARS:
        return False
    numbers = iter(_NUMBER.findall(source))
    if not all(number in numbers for number in _NUMBER.findall(text)):  # In the same order.
        return False
    new, old = _split_terms(text), _split_terms(source)
    if _NEGATIONS.intersection(new) != _NEGATIONS.intersection(old):
        return False
    content = _select_content(new)
    shared = content & _select_content(old)
    if len(shared) < max(_MIN_SHARED_WORDS, _MIN_SHARED * len(content)):
        return False
    # A text that drops a word and brings a new name is about something else, in any word order.
    names = _select_content(
        _split_terms(" ".join(word for word in text.split() if word[0].isupper()))
    )
    if names - shared and _select_content(old) - shared:
        return False
    return not _changes_meaning(old, new)


def _changes_meaning(old: Sequence[str], new: Sequence[str]) -> bool:
    """Return whether a text replaces a word of its source, or inserts one between two of them."""
    changes = SequenceMatcher(a=old, b=new, autojunk=False).get_opcodes()
    for change, start, end, first, last in changes:
        added = {*new[first:last]} - _FILLERS
        if change == "replace" and added and {*old[start:end]} - _FILLERS:
            return True
        if change == "insert" and added - {*old} and first > 0 and last < len(new):
            return True
    return False


def _split_terms(text: str) -> list[str]:
    """Return a text's words in order. Stop words and negations are kept, and the others stemmed."""
    words = [word.text for word in split_words(text, keep_stop_words=True)]
    stems = stem_words(words)
    return [word if word in STOP_WORDS or word in _NEGATIONS else stems[word] for word in words]


def _select_content(terms: Sequence[str]) -> set[str]:
    return set(terms) - STOP_WORDS
