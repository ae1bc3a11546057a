"""Choose the member that gets a question to all or to a squad (ASKED-2, ASSIGN-1).

One ranking serves both. A member *fits* a question by the words that it shares with the member's
name and role, with one of its insights, or with a question that it has answered. A word counts for
less the more members have it. Equal fits are ranked by reputation, and then by load.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Sequence
from typing import Literal, NamedTuple

from peer.agents.teammates.team import Team, open_team
from peer.bus.mail.assignments import AssignmentStore
from peer.home.local_peer import LocalPeer
from peer.home.storage.nodes import KnowledgeNode
from peer.knowledge.questions.history import MAX_ASSIGNMENTS, QuestionHistory, is_silent
from peer.knowledge.storage.graph import KnowledgeStore
from peer.knowledge.storage.index import KnowledgeIndex, NodeFilter
from peer.knowledge.storage.tokenizer import stem_words
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.squads import list_memberships
from peer.trust.policy import Action
from soma_protocol.knowledge import extract_topics
from soma_protocol.messages import Question
from soma_protocol.words import split_query, split_words

MAX_SILENCES_PER_PEER = 2  # A silent peer is asked once more, and a busy one repeatedly.
MAX_SIMILAR_ITEMS = 30
LOAD_DAYS = 7  # The questions of this period count as a peer's load.
MAX_EXTRA_LOAD = 1  # The open questions that earlier answers outweigh.
_COMPARED_CHARS = 600  # Of one text, so that a long one does not match everything.
_SHORTEST_ROOT = 5  # `write` matches `writer`, but `post` does not match `postgres`.
# The owner has chosen a role's few words, whereas most words of another text are incidental.
_WEIGHTS = {"role": 1.5, "insight": 1.0, "answer": 0.8}
_HELPED_FACTOR = 1.25


class _Evidence(NamedTuple):
    """A text that shows what a member knows."""

    address: str
    kind: Literal["role", "insight", "answer"]
    text: str
    has_helped: bool = False


def select_researcher(
    peer: LocalPeer, question: Question, history: QuestionHistory | None
) -> str | None:
    """Return the full address of the next agent that should get a question to all, or None.

    Only trusted agents are chosen, because no other would start a turn for the asker.

    Args:
        peer: The asker.
        question: The question.
        history: Its history, or None if it has not been published yet.
    """
    assignments = history.assignments if history else []
    if len(assignments) >= MAX_ASSIGNMENTS:
        return None
    silences = Counter(entry.researcher for entry in assignments if not entry.outcome)
    excluded = {address for address in silences if silences[address] >= MAX_SILENCES_PER_PEER}
    excluded |= {
        entry.researcher
        for entry in assignments
        if entry.outcome and not (entry.outcome == "busy" and is_silent(peer, entry))
    }
    if history and history.pending_assignment:
        excluded.add(history.pending_assignment.researcher)
    attempts = Counter(entry.researcher for entry in assignments)
    with open_team(peer) as team:
        candidates = [
            address
            for name in get_authorization(peer).other_members
            if (address := peer.full_address(name)) not in excluded
            if team.classifier.allows(Action.SHOW_TEXT, name) and team.observer.assess(name).status
            if not team.scorer.is_discredited(address)
            if question.squad in (None, *list_memberships(peer, address))
        ]
        ranked = _rank_available(team, question, candidates)
        ranked.sort(key=lambda each: (attempts[each], each not in question.preferred_peers))
        hearing = (each for each in ranked if not team.needs_approval(peer.short_name(each)))
        return next(hearing, None)


def rank_members(peer: LocalPeer, question: Question, addresses: Sequence[str]) -> list[str]:
    """Return those full addresses of a squad that could get a question now, the best first.

    An agent that would need an approval comes last, so that a squad of such agents is served too.
    """
    with open_team(peer) as team:
        ranked = _rank_available(team, question, addresses)
        return sorted(ranked, key=lambda each: team.needs_approval(peer.short_name(each)))


def _rank_available(team: Team, question: Question, addresses: Sequence[str]) -> list[str]:
    peer = team.reader
    presences = {each: team.observer.assess(peer.short_name(each)) for each in addresses}
    statuses = {each: known.status for each, known in presences.items() if known.is_available}
    if len(statuses) < 2:
        return [*statuses]
    # A status does not show the latest assignments yet, but it shows the other requesters'.
    loads = Counter(entry.assignee for entry in peer.home[AssignmentStore].list_open())
    loads.update({each: status.open_questions for each, status in statuses.items() if status})
    load_limit = min(loads[each] for each in statuses) + MAX_EXTRA_LOAD
    words = split_query(" ".join([question.text, *question.topics]))
    evidence = [
        each
        for each in _list_evidence(team, words, statuses)
        # Otherwise the first member to answer would get all similar questions for good.
        if each.kind != "answer" or loads[each.address] <= load_limit
    ]
    fits = _measure_fits(words, evidence)
    since_day = peer.home.state.age_days - LOAD_DAYS
    asked = peer.home[KnowledgeStore].count_recent_questions(peer.address, since_day)
    return sorted(
        sorted(statuses),
        key=lambda address: (
            -round(fits.get(address, 0), 2),
            loads[address] > load_limit,
            -round(team.scorer.get_reputation(address).expectation, 1),
            loads[address],
            asked.get(address, 0),
        ),
    )


def _list_evidence(
    team: Team, words: Sequence[str], addresses: Collection[str]
) -> Iterator[_Evidence]:
    peer = team.reader
    for address in addresses:
        name = peer.short_name(address)
        status = team.observer.assess(name).status
        yield _Evidence(address, "role", f"{name} {status.role if status else ''}")
        for answer in team.list_answers(name):
            yield _Evidence(address, "answer", " ".join([*answer.topics, answer.text]))
    nodes = _find_similar_items(peer, words)
    opinions = peer.home[KnowledgeStore].list_opinions_on([node.id for node in nodes])
    verdicts = defaultdict(set)
    for opinion in team.scorer.filter_credible(opinions):
        verdicts[opinion.target].add(opinion.verdict)
    for node in nodes:
        if node.author in addresses and verdicts[node.id] <= {"helped"}:
            asked = peer.home.nodes.get(node.item.head.re or "") if node.kind == "answer" else None
            topics = extract_topics((asked or node).item)
            text = " ".join([*topics, asked.text if asked else "", node.text])
            kind: Literal["insight", "answer"] = "insight" if node.kind == "insight" else "answer"
            yield _Evidence(node.author, kind, text, bool(verdicts[node.id]))


def _find_similar_items(peer: LocalPeer, words: Sequence[str]) -> list[KnowledgeNode]:
    """Return the insights and answers that have some words, and the answers to such questions."""
    row_ids: list[int] = []
    for kinds in (("insight", "answer"), ("question",)):
        node_filter = NodeFilter(kinds=kinds)
        node_filter.exclude_withdrawn()
        row_ids += peer.home[KnowledgeIndex].search(words, node_filter, MAX_SIMILAR_ITEMS)
    nodes = {node.id: node for node in peer.home.nodes.get_by_row_ids(row_ids).values()}
    question_ids = [key for key, node in nodes.items() if node.kind == "question"]
    links = peer.home.nodes.get_incoming_links(question_ids, ("answers",))
    nodes |= peer.home.nodes.get_many([link.id for each in links.values() for link in each])
    return [node for node in nodes.values() if node.kind != "question"]


def _measure_fits(words: Sequence[str], evidence: Sequence[_Evidence]) -> dict[str, float]:
    """Return each member's fit: the sum of its best match of each kind of evidence."""
    texts = [
        {
            part
            for word in split_words(each.text[:_COMPARED_CHARS])
            for part in (word.text, *word.parts)
        }
        for each in evidence
    ]
    stems = stem_words(sorted({*words}.union(*texts)))
    wanted = {stems[word] for word in words}
    matching = {
        word: {each for each in wanted if _is_same_word(each, stems[word])} for word in stems
    }
    matches = [set[str]().union(*(matching[word] for word in text)) for text in texts]
    holders = defaultdict(set)
    for each, match in zip(evidence, matches, strict=True):
        for stem in match:
            holders[stem].add(each.address)
    best: dict[str, dict[str, float]] = defaultdict(dict)
    for each, match in zip(evidence, matches, strict=True):
        weight = _WEIGHTS[each.kind] * (_HELPED_FACTOR if each.has_helped else 1)
        score = weight * sum(_weigh_word(stem, len(holders[stem])) for stem in sorted(match))
        best[each.address][each.kind] = max(score, best[each.address].get(each.kind, 0))
    return {address: sum(scores.values()) for address, scores in best.items()}


def _weigh_word(stem: str, member_count: int) -> float:
    """Weigh a word that some members have. A short one, such as `out`, says a little less."""
    return float(min(len(stem) / _SHORTEST_ROOT, 1) ** 0.25 / member_count**0.5)


def _is_same_word(first: str, second: str) -> bool:
    # The stem of `deploys` ends with i, but that of `deployment` with y.
    shorter, longer = sorted((first.replace("y", "i"), second.replace("y", "i")), key=len)
    return first == second or (len(shorter) >= _SHORTEST_ROOT and longer.startswith(shorter))
