"""Search an agent's past, and decide what may be recalled (PAST-2) and by whom (PAST-4)."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import chain, islice, zip_longest
from os.path import realpath
from pathlib import PurePath
from typing import NamedTuple

from peer.agents.journal.store import JournalStore
from peer.agents.memory.indexing import index_files, index_history
from peer.agents.memory.store import MemoryStore, Passage, PassageFilter
from peer.agents.peers import iter_hosted_agents
from peer.agents.turns.sight import Sight, load_callers_sight
from peer.agents.turns.store import WITHHELD, TurnRecord, TurnStore
from peer.home.agent_facts import is_agent_home
from peer.home.caller import TURN_PROGRAM, get_agent_name, get_turn_path
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.storage.mail.messages import StoredMessage
from peer.home.text import one_line
from peer.knowledge.hooks import PrivateRecord, Similarity, open_similarity
from peer.knowledge.insights.private_search import TURN, RecordFilter
from peer.trust.policy import Action, find_allowed_ids
from soma_protocol.errors import HomeError
from soma_protocol.page import ALL
from soma_protocol.words import split_query

MAX_RANKED_MATCHES = 30_000  # Ranking takes several microseconds for each.
_MAX_WORDS = 128
_ACTION_CHARS = 400
# These are stop words in questions about code, but not in "Who works in May?".
_EVERYDAY_WORDS = r"\b(?:may|won(?!['\u2019])|work(?:s|ing)?)\b"
_UNSENT_STATES = ("held", "dropped", "expired")


class Memory(NamedTuple):
    """A passage that may be recalled.

    Attributes:
        id: The id of its message, the number of its turn, or the path of its file.
        audience: For a message, the result of `StoredMessage.recipient`.
        similarity: The cosine similarity to the query, if it matches by meaning.
    """

    id: str
    passage: Passage
    audience: str = ""
    similarity: float | None = None


def search_memory(
    peer: LocalPeer, text: str, wanted: RecordFilter, limit: int, *, hybrid: bool = True
) -> list[PrivateRecord]:
    """Return the best passages that a peer's caller may find.

    An agent's turn, and the user acting as that agent, find all of its past. On its host, the user
    finds its summaries. Sessions, tasks and other agents find nothing.

    Args:
        peer: The local peer.
        text: The query, or "" for the newest passages.
        wanted: Further conditions.
        limit: The maximum number of results from each agent.
        hybrid: Whether to compare meanings too, if the agent's briefings do.
    """
    if wanted.topic or not may_search_past(peer):
        return []
    conditions = PassageFilter(wanted.kinds, wanted.author or "", wanted.since_ms or 0)
    if is_agent_home(peer.home):
        index_files(peer)
        return _list_records(peer, text, conditions, limit, hybrid)
    records = []
    for agent in iter_hosted_agents(peer) if TURN in wanted.kinds else ():
        with suppress(HomeError):  # `peer status` reports a damaged agent.
            records += _list_records(agent, text, conditions._replace(kinds=[TURN]), limit, hybrid)
    return sorted(records, key=lambda record: (-len(record.words), -record.at))


def may_search_past(peer: LocalPeer) -> bool:
    """Return whether the caller is the user, or a turn of the agent whose home this is."""
    return not (peer.caller.is_agent or get_agent_name(peer.caller)) or _is_own_turn(peer)


def _is_own_turn(peer: LocalPeer) -> bool:
    if peer.caller.task or get_agent_name(peer.caller) != TURN_PROGRAM:
        return False
    path = get_turn_path()  # A turn in this process has none.
    if path and peer.folder and not PurePath(realpath(path)).is_relative_to(realpath(peer.folder)):
        return False
    return is_agent_home(peer.home)


def _list_records(
    agent: LocalPeer, text: str, wanted: PassageFilter, limit: int, hybrid: bool
) -> list[PrivateRecord]:
    index_history(agent)
    words = select_words(text)
    similarity = open_similarity(agent) if hybrid else None
    sight = load_callers_sight(agent)
    memories = iter_memories(agent, text, wanted, MAX_RANKED_MATCHES, similarity, sight)
    return [
        PrivateRecord(
            id=id,
            kind=passage.kind,
            heading="",
            text=passage.text,
            author=passage.author,
            topics=(),
            at=passage.at,
            words=agent.home[MemoryStore].list_matched_words(passage, words),
            is_part=bool(passage.is_part),
            similarity=cosine,
        )
        for id, passage, _, cosine in islice(memories, limit)
    ]


def select_words(text: str) -> list[str]:
    """Return the words to search for. A long text has its request at the start or at the end."""
    words = [*dict.fromkeys([*split_query(text), *re.findall(_EVERYDAY_WORDS, text.lower())])]
    half = _MAX_WORDS // 2
    return [*words[:half], *words[half:][-half:]]


def iter_memories(
    agent: LocalPeer,
    text: str,
    wanted: PassageFilter,
    max_ranked: int,
    similarity: Similarity | None,
    sight: Sight | None,
) -> Iterator[Memory]:
    """Yield the passages that match a text and may be recalled, each text once.

    The best matches by words and by meaning take turns, because their scores are not comparable.
    See `MemoryStore.search` for the limit `max_ranked`. A confined turn has a `sight`.
    """
    store = agent.home[MemoryStore]
    words = select_words(text)
    cosines = similarity.find_passages(text) if similarity and words else {}
    turn = agent.home[TurnStore].get_running_turn()
    authors = defaultdict[str, set[str]](set)  # Of the texts so far.

    def iter_new(passages: Iterable[Passage]) -> Iterator[Memory]:
        for passage in passages:
            earlier = authors[passage.text]
            is_repeated = passage.author in earlier or (earlier and passage.author == agent.address)
            if not is_repeated and (memory := _open_passage(agent, passage, turn, sight)):
                earlier.add(passage.author)
                yield memory._replace(similarity=cosines.get(passage.id))

    rankings = store.search(words, wanted, max_ranked), store.rank_similar(cosines, wanted)
    return filter(None, chain.from_iterable(zip_longest(*map(iter_new, rankings))))


def _open_passage(
    agent: LocalPeer, passage: Passage, turn: TurnRecord | None, sight: Sight | None
) -> Memory | None:
    """Return a passage with its origin, or None if the running turn may not recall it."""
    if passage.source == "item":
        for message in agent.home.messages.get_by_row_ids([int(passage.key)]):
            if _may_recall(agent, message) and (not sight or sight.has_message(agent, message)):
                return Memory(
                    message.id, passage._replace(author=message.sender), message.recipient
                )
        return None
    if passage.source == "journal_entry":
        entry = agent.home[JournalStore].find_entry(int(passage.key))
        is_past = entry is not None and not (turn and turn.id == entry.turn_id)
        if entry is None or not is_past or (sight and entry.turn_id not in sight.turn_ids):
            return None
        origin = agent.home[TurnStore].find_turn(entry.turn_id)
        if origin and origin.is_rejected:  # The result may have been the reason (CAUSE-150).
            action = one_line(entry.text, _ACTION_CHARS)
            passage = passage._replace(text=f"{action}\nResult: {WITHHELD}")
        return Memory(str(entry.turn_id), passage)
    if sight and passage.source != "file" and passage.key not in sight.turn_ids:
        return None
    return Memory(str(passage.key), passage)


def _may_recall(agent: LocalPeer, message: StoredMessage) -> bool:
    if not message.has_content or message.state in (*_UNSENT_STATES, "quarantined"):
        return False
    if message.is_local:
        return True
    store = agent.home[TurnStore]
    if cause := store.find_cause("message", message.id) or store.find_cause("alert", message.id):
        # A request that still gets a turn of its own would otherwise be acted on twice.
        is_past = bool(cause.journal_id) and cause.state not in ("pending", "arrived", "unaccepted")
        is_past = is_past and not store.is_withheld(message.id)
    else:
        is_knowledge = message.audience == ALL and message.kind in ("question", "answer")
        is_scanned = message.row_id <= agent.home.state.get(state_keys.TURN_ITEM_CURSOR)
        is_past = is_scanned and not is_knowledge
    return is_past and bool(find_allowed_ids(agent, Action.SHOW_TEXT, [message]))
