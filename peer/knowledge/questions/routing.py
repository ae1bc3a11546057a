"""Choose the peer that is most likely to be able to answer a question.

Only trusted peers are chosen, because no other peer would start its agent for the asker.

They are ranked by their insights and answers that resemble the question, and then by reputation.
This module reads only the home.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Mapping

from peer.home.local_peer import LocalPeer
from peer.knowledge.insights.beliefs import RATED_KINDS
from peer.knowledge.questions.history import (
    MAX_ASSIGNMENTS,
    QuestionHistory,
    is_silent,
)
from peer.knowledge.reputation.scores import ReputationScorer
from peer.knowledge.storage.graph import KnowledgeStore
from peer.knowledge.storage.index import KnowledgeIndex, NodeFilter
from peer.knowledge.storage.tokenizer import stem_words
from peer.trust.governance.authorization import get_authorization, list_live_members
from peer.trust.governance.squads import list_memberships
from peer.trust.policy import Action, allows
from soma_protocol import limits
from soma_protocol.errors import NotFoundError, UsageError
from soma_protocol.messages import Question
from soma_protocol.words import split_query, split_words

MAX_SILENCES_PER_PEER = 2  # A silent peer is asked once more, and a busy one repeatedly.
MAX_SIMILAR_ITEMS = 10
LOAD_DAYS = 7  # The questions of this period count as a peer's load.
MAX_EXTRA_LOAD = 1  # The open questions that a better record outweighs.


def select_researcher(
    peer: LocalPeer, question: Question, history: QuestionHistory | None
) -> str | None:
    """Return the full address of the next agent that should get a question, or None (ASKED-2).

    Args:
        peer: The asker.
        question: The question.
        history: Its history, or None if it has not been published yet.
    """
    assignments = history.assignments if history else []
    silences = Counter(entry.researcher for entry in assignments if not entry.outcome)
    excluded = {address for address in silences if silences[address] >= MAX_SILENCES_PER_PEER}
    excluded |= {
        entry.researcher
        for entry in assignments
        if entry.outcome and not (entry.outcome == "busy" and is_silent(peer, entry))
    }
    if history and history.pending_assignment:
        excluded.add(history.pending_assignment.researcher)
    scorer = ReputationScorer(peer.home, peer.address)
    candidates = [
        address
        for address, neighbour in list_live_members(peer).items()
        if neighbour.agent and address not in excluded
        if allows(peer, Action.SHOW_TEXT, address) and not scorer.is_discredited(address)
        if question.squad in (None, *list_memberships(peer, address))
    ]
    if not candidates or len(assignments) >= MAX_ASSIGNMENTS:
        return None
    attempts = Counter(entry.researcher for entry in assignments)
    rank_record = _prepare_record_ranking(peer, question)
    since_day = peer.home.state.age_days - LOAD_DAYS
    load = peer.home[KnowledgeStore].count_recent_questions(peer.address, since_day)
    return min(
        sorted(candidates),
        key=lambda address: (
            attempts[address],
            address not in question.preferred_peers,
            rank_record(address),
            load.get(address, 0),
        ),
    )


def rank_members(
    peer: LocalPeer, question: Question, roles: Mapping[str, str], loads: Mapping[str, int]
) -> list[str]:
    """Return the full addresses of a squad's members by role, record and load, the best first.

    Args:
        peer: The asker.
        question: The question.
        roles: The role of each member, by its full address.
        loads: The number of its open questions.
    """
    words = _list_stems(" ".join([question.text, *question.topics]))
    rank_record = _prepare_record_ranking(peer, question)
    least_load = min(loads.values())
    return sorted(
        sorted(roles),
        key=lambda address: (
            -len(words & _list_stems(roles[address])),
            # Otherwise the first member to answer would get all similar questions for good.
            loads[address] > least_load + MAX_EXTRA_LOAD,
            rank_record(address),
            loads[address],
        ),
    )


def _list_stems(text: str) -> set[str]:
    return set(stem_words(word.text for word in split_words(text)).values())


def _prepare_record_ranking(
    peer: LocalPeer, question: Question
) -> Callable[[str], tuple[int, float]]:
    """Return the sort key of a full address: its similar work, and then its reputation."""
    authors = _list_similar_authors(peer, question)
    scorer = ReputationScorer(peer.home, peer.address)
    return lambda address: (
        [*authors, address].index(address),
        -round(scorer.get_reputation(address).expectation, 1),
    )


def _list_similar_authors(peer: LocalPeer, question: Question) -> list[str]:
    """Return the authors of the insights and answers that resemble a question, best first."""
    node_filter = NodeFilter(kinds=RATED_KINDS)
    node_filter.exclude_withdrawn()
    words = split_query(" ".join([question.text, *question.topics]))
    row_ids = [*peer.home[KnowledgeIndex].search(words, node_filter, MAX_SIMILAR_ITEMS)]
    nodes = peer.home.nodes.get_by_row_ids(row_ids)
    return [nodes[row_id].author for row_id in row_ids if row_id in nodes]


def resolve_responders(
    peer: LocalPeer, names: Iterable[str], squad: str | None = None
) -> tuple[str, ...]:
    """Return the full addresses of the peers that the user wants to ask first.

    Args:
        peer: The asker.
        names: The peers' names.
        squad: The squad that is asked, if any.

    Raises:
        UsageError: There are too many names, or one is the local peer or outside the squad.
        NotFoundError: A named peer is not a member.
    """
    addresses = dict.fromkeys(map(peer.full_address, [names] if isinstance(names, str) else names))
    for name in map(peer.short_name, addresses):
        if name == peer.name:
            raise UsageError("a peer cannot ask itself; specify another peer")
        if name not in get_authorization(peer).other_members:
            raise NotFoundError(
                f"no peer named {name} in {peer.identity.cluster}; list the members with `peer "
                "member list`"
            )
        if squad and squad not in list_memberships(peer, peer.full_address(name)):
            raise UsageError(f"{name} is not in the squad {squad}; name one of its members")
    if len(addresses) > limits.preferred_peers_max:
        raise UsageError(
            f"too many peers to ask first ({len(addresses)}); specify at most "
            f"{limits.preferred_peers_max}"
        )
    return tuple(addresses)
