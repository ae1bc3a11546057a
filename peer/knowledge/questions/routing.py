"""Choose the peer that is most likely to be able to answer a question.

Only trusted peers are chosen, because no other peer would start its agent for the asker.

They are ranked by their record on the question's topics and on related questions, and by whether
they have published insights that resemble the question. This module reads only the home.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable

from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.storage.knowledge.index import NodeFilter
from peer.kernel.storage.neighbours import Neighbour
from peer.knowledge.insights.beliefs import Beliefs
from peer.knowledge.insights.visibility import filter_visible
from peer.knowledge.questions.history import (
    MAX_ASSIGNMENTS,
    QuestionHistory,
    QuestionLog,
    is_discredited,
    is_silent,
    list_researchers,
)
from peer.knowledge.questions.track_record import (
    RECENT_DAYS,
    TrackRecord,
    find_experts,
    rank_by_record,
)
from peer.trust.governance.authorization import get_authorization, list_live_members
from peer.trust.governance.squads import list_squads_of
from peer.trust.policy import Action, allows
from soma_protocol import limits
from soma_protocol.errors import NotFoundError, UsageError
from soma_protocol.messages import Insight, Question
from soma_protocol.records import replace
from soma_protocol.relay import LOCAL_TOPIC
from soma_protocol.words import split_query

MAX_SILENCES_PER_PEER = 2  # A silent peer is asked once more, and a busy one repeatedly.
MAX_SIMILAR_INSIGHTS = 5
# The author of the most similar insight gains this much on a record's score, which is 0 to 1.
KNOWLEDGE_BONUS = 0.15
# A report on a related question weighs this much. A peer can claim to have answered, so the total
# weight of such reports is limited.
OUTCOME_WEIGHT = 0.5
MAX_ANSWERED_WEIGHT = 1.0


def select_first_responders(
    peer: LocalPeer, question: Question, log: QuestionLog
) -> tuple[str, ...]:
    """Choose the peers that a new question lists in `preferred_peers` (ASKED-2).

    That is the best agent. If there is none, it is the experts on the
    question's topics.

    Args:
        peer: The asker.
        question: The new question.
        log: The earlier questions.

    Returns:
        Full addresses; empty if there is no candidate.
    """
    if researcher := select_researcher(peer, question, None, log):
        return (researcher,)
    beliefs = Beliefs(peer.home, peer.address, peer.clock.wall_ms())
    live_members = _list_live_recipients(peer, question)
    topics, _ = _describe_similar_insights(peer, question)
    return tuple(find_experts(peer, beliefs, topics, live_members)[: limits.preferred_peers_max])


def select_researcher(
    peer: LocalPeer,
    question: Question,
    history: QuestionHistory | None,
    log: QuestionLog,
) -> str | None:
    """Return the full address of the next peer whose agent should get a question, or None.

    Args:
        peer: The asker.
        question: The question.
        history: Its history, or None if it has not been published yet.
        log: The questions in the asker's home.
    """
    equivalent = log.list_equivalent(question, peer.address)
    assignments = history.assignments if history else []
    if len(assignments) >= MAX_ASSIGNMENTS:
        return None
    counts = Counter(assignment.researcher for assignment in assignments)
    excluded = list_researchers([other for other in equivalent if other.is_recent], "unknown")
    excluded |= {
        assignment.researcher
        for assignment in assignments
        if assignment.outcome in ("answered", "withdrawn")
    }
    silences = Counter(entry.researcher for entry in assignments if not entry.outcome)
    excluded |= {address for address in silences if silences[address] >= MAX_SILENCES_PER_PEER}
    excluded |= {
        assignment.researcher
        for assignment in assignments
        if assignment.outcome == "busy" and not is_silent(peer, assignment)
    }
    if history and history.pending_assignment:
        excluded.add(history.pending_assignment.researcher)

    candidates = [
        address
        for address, neighbour in _list_live_recipients(peer, question).items()
        if neighbour.agent
        if address not in excluded
        and allows(peer, Action.SHOW_TEXT, address)
        and not is_discredited(peer, address)
    ]
    if not candidates:
        return None
    # `min` keeps the order of the ranking among otherwise equal candidates.
    return min(
        _rank_candidates(peer, question, candidates, log),
        key=lambda address: (counts[address], address not in question.preferred_peers),
    )


def _list_live_recipients(peer: LocalPeer, question: Question) -> dict[str, Neighbour]:
    """Return the live members that a question is for, by full address."""
    return {
        address: neighbour
        for address, neighbour in list_live_members(peer).items()
        if question.squad is None or question.squad in list_squads_of(peer, address)
    }


def _rank_candidates(
    peer: LocalPeer, question: Question, candidates: Collection[str], log: QuestionLog
) -> list[str]:
    """Rank peers by how likely they are to know. Ties go to the least asked."""
    knowledge = peer.home.knowledge
    load = knowledge.count_recent_questions(peer.address, peer.home.state.age_days - RECENT_DAYS)
    addresses = sorted(candidates, key=lambda address: (load.get(address, 0), address))
    topics, authors = _describe_similar_insights(peer, question)
    records = rank_by_record(peer, addresses, topics, question.text, seed=question.text)
    related = log.list_related(question)

    def score(record: TrackRecord) -> tuple[bool, float]:
        outcomes = Counter(
            assignment.outcome
            for other in related
            for assignment in other.assignments
            if assignment.researcher == record.address
        )
        good = record.good + min(OUTCOME_WEIGHT * outcomes["answered"], MAX_ANSWERED_WEIGHT)
        bad = record.bad + OUTCOME_WEIGHT * (outcomes["unknown"] + outcomes["withdrawn"])
        estimate = replace(record, good=good, bad=bad).score
        if record.address in authors:
            estimate += KNOWLEDGE_BONUS / (1 + authors.index(record.address))
        return record.is_exploration, estimate

    return [record.address for record in sorted(records, key=score, reverse=True)]


def _describe_similar_insights(peer: LocalPeer, question: Question) -> tuple[list[str], list[str]]:
    """Return a question's topics, and the authors of the insights that resemble it, best first.

    A question without topics gets those of the insights.
    """
    search_filter = NodeFilter(kinds=(Insight.kind,), public=True)
    knowledge = peer.home.knowledge
    words = split_query(question.text)
    scores = peer.home.knowledge_index.search(words, search_filter, MAX_SIMILAR_INSIGHTS)
    nodes = filter_visible(peer, (), knowledge.get_by_row_ids([*scores]).values())
    nodes.sort(key=lambda node: -scores[node.row_id])
    topics_by_row_id = knowledge.get_topics([node.row_id for node in nodes])
    topics = dict.fromkeys(
        question.topics or (topic for node in nodes for topic in topics_by_row_id[node.row_id])
    )
    topics.pop(LOCAL_TOPIC, None)
    return list(topics)[: limits.topics_max], [node.author for node in nodes]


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
        if squad and squad not in list_squads_of(peer, peer.full_address(name)):
            raise UsageError(f"{name} is not in the squad {squad}; name one of its members")
    if len(addresses) > limits.preferred_peers_max:
        raise UsageError(
            f"too many peers to ask first ({len(addresses)}); specify at most "
            f"{limits.preferred_peers_max}"
        )
    return tuple(addresses)
