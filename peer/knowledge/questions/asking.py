"""Publish a question, and return the insights in the asker's own home that resemble it.

A match that a person's home finds later is a message within that home, which cites the insight.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import partial
from typing import TYPE_CHECKING

from peer.bus.mail.knowledge_bodies import add_local_topic
from peer.bus.mail.send import (
    InsightMatch,
    ItemOptions,
    Sent,
    build_message_body,
    compose_item,
    send_items,
)
from peer.home.agent_facts import is_agent_home
from peer.home.local_peer import LocalPeer
from peer.home.storage.nodes import KnowledgeNode
from peer.home.text import format_insight_time, truncate
from peer.knowledge.handlers import MATCH_LABEL, MAX_INSIGHT_CHARS, quote_insight
from peer.knowledge.insights.disputes import Disputes
from peer.knowledge.insights.relevance import build_scope
from peer.knowledge.insights.scope import check_own_squad
from peer.knowledge.objections import append_objections
from peer.knowledge.questions.findings import CLOSE_COVERAGE, QuestionMatches, reaches_links
from peer.knowledge.questions.linked import list_upward_bridges
from peer.knowledge.questions.lookup import list_matching_insights
from peer.knowledge.questions.routing import resolve_responders, select_researcher
from soma_protocol.messages import Answer, Note, Question, build_item
from soma_protocol.page import ALL
from soma_protocol.records import replace

if TYPE_CHECKING:
    from peer.bus.mail.attachments import AttachmentSource


def ask_question(
    peer: LocalPeer,
    text: str,
    *,
    topics: Iterable[str] = (),
    preferred_peers: Iterable[str] | None = None,
    repository: str | None = None,
    squad: str | None = None,
    files: Sequence[AttachmentSource] = (),
) -> Sent:
    """Publish a question to all peers, and look for similar insights in this home.

    Must be called outside a transaction.

    Args:
        peer: The asker.
        text: The question.
        topics: Its topics.
        preferred_peers: The names of the peers to ask first, in order. By default they are chosen.
        repository: The identifier of the repository that the question is about, if any.
        squad: One of the asker's squads, if only its members should get the question.
        files: Its attachments.

    Returns:
        The result of publishing, with the fields `preferred_peers` and `matches`.

    Raises:
        UsageError: An argument is invalid.
        NotFoundError: A named peer is not a member.
    """
    question = build_message_body("question", text, topics)
    assert isinstance(question, Question)
    question = replace(question, repository=repository)
    if squad:
        topics = add_local_topic(question.topics)
        question = replace(question, squad=check_own_squad(peer, squad), topics=topics)
    if preferred_peers is not None:
        question = replace(
            question, preferred_peers=resolve_responders(peer, preferred_peers, question.squad)
        )
    elif _is_team_first(peer, question) and (researcher := select_researcher(peer, question, None)):
        question = replace(question, preferred_peers=(researcher,))
    matches = tuple(
        InsightMatch(insight.item.id, quote_insight(insight).text)
        for insight in list_matching_insights(peer, question)
    )
    question = replace(question, known_answer=matches[0].id if matches else None)
    sent = send_items(peer, [ALL], [question], files=files)
    preferred_names = tuple(map(peer.short_name, question.preferred_peers))
    return replace(sent, preferred_peers=preferred_names, matches=matches)


def _is_team_first(peer: LocalPeer, question: Question) -> bool:
    """Return False if linked clusters come first, so that a tick assigns the question."""
    is_agent = is_agent_home(peer.home)
    if not reaches_links(peer, question) or (peer.caller.is_agent and not is_agent):
        return True
    matches = QuestionMatches(peer, question.text)
    if matches.is_best_linked and matches.expert:
        return False
    is_known_in_team = matches.coverage >= CLOSE_COVERAGE and not matches.is_best_linked
    return is_known_in_team or not list_upward_bridges(peer)


def store_findings(
    peer: LocalPeer, question_id: str, matches: Iterable[KnowledgeNode], summary: str
) -> None:
    """Put the result of a question into a person's inbox. Must be called inside a transaction.

    Args:
        peer: The asker.
        question_id: The question's id.
        matches: Linked insights. Each becomes an unsigned quotation in its author's name, so that
            no model gets it as the text of a trusted peer.
        summary: The text of a closing note, which quotes no other peer.
    """
    options = ItemOptions(re=question_id, thread=question_id, depth=1)
    note = compose_item(peer, Note(text=summary), options)
    now_ms = peer.clock.wall_ms()
    disputes = Disputes(peer)
    corrections = partial(disputes.list_corrections, scope=build_scope(peer, None))
    for node in disputes.put_corrections_first([*matches], corrections):
        source = f"insight {node.id[:8]}, {format_insight_time(node.at)}"
        text = f"{MATCH_LABEL} {truncate(node.text, MAX_INSIGHT_CHARS)} ({source})"
        text = append_objections(text, disputes.list_objections(node))
        head = replace(note.head, author=node.author, kind=Answer.kind, at=node.at)
        quotation = build_item(head, Answer(text=text, insights=(node.id,)))
        peer.home.received.add_direct(quotation, peer.address, now_ms)
    peer.home.received.add_direct(note, peer.address, now_ms, is_internal=True)


def store_own_match(peer: LocalPeer, question_id: str, match: Answer) -> None:
    """Put a new match for a person's question into their inbox. Requires a transaction."""
    item = compose_item(peer, match, ItemOptions(re=question_id, thread=question_id, depth=1))
    peer.home.received.add_direct(item, peer.address, peer.clock.wall_ms(), is_internal=True)
