"""Publish a question, and answer it from the asker's own home where that is possible.

An answer from the asker's own home is a message within that home. It therefore reaches the inbox
and the asking session like any other answer, and it cites the item that it repeats.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.mail.send import (
    ItemOptions,
    Sent,
    add_local_topic,
    build_message_body,
    compose_item,
    send_items,
)
from peer.knowledge.handlers import quote_insight
from peer.knowledge.insights import gate
from peer.knowledge.insights.beliefs import Beliefs
from peer.knowledge.insights.scope import check_own_squad
from peer.knowledge.insights.visibility import is_external
from peer.knowledge.questions.history import (
    QuestionHistory,
    QuestionLog,
    has_reliable_signer,
    is_discredited,
    is_disputed,
    list_researchers,
)
from peer.knowledge.questions.lookup import find_answering_insight, match_stored_insights
from peer.knowledge.questions.routing import resolve_responders, select_first_responders
from soma_protocol import limits
from soma_protocol.messages import Answer, Item, Question
from soma_protocol.page import ALL
from soma_protocol.records import replace

REFERENCE_PREFIX = "An insight from another cluster may answer this"


def ask_question(
    peer: LocalPeer,
    text: str,
    *,
    topics: Iterable[str] = (),
    preferred_peers: Iterable[str] | None = None,
    repository: str | None = None,
    squad: str | None = None,
) -> Sent:
    """Publish a question to all peers, and put any answer that this home has into the inbox.

    Must be called outside a transaction.

    Args:
        peer: The asker.
        text: The question.
        topics: Its topics.
        preferred_peers: The names of the peers to ask first, in order. By default they are chosen.
        repository: The identifier of the repository that the question is about, if any.
        squad: One of the asker's squads, if only its members should get the question.

    Returns:
        The result of publishing, with the fields `preferred_peers`, `answer` and `answer_id`.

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
    log = QuestionLog(peer)
    answer = repeat_researched_answer(peer, log.list_equivalent(question, peer.address))
    if preferred_peers is not None:
        question = replace(
            question, preferred_peers=resolve_responders(peer, preferred_peers, question.squad)
        )
    elif answer is None:
        question = replace(question, preferred_peers=select_first_responders(peer, question, log))
    if answer is None and (insight := find_answering_insight(peer, question)):
        answer = quote_insight(insight)

    sent = send_items(
        peer, [ALL], [replace(question, known_answer=answer.insights[0] if answer else None)]
    )
    answer_id = None
    if answer is not None:
        with peer.home.transaction():
            answer_id = store_own_answer(peer, sent.ids[0], answer)
    return replace(
        sent,
        preferred_peers=tuple(map(peer.short_name, question.preferred_peers)),
        answer=answer.text if answer else None,
        answer_id=answer_id,
    )


def repeat_researched_answer(
    peer: LocalPeer, equivalent: Sequence[QuestionHistory]
) -> Answer | None:
    """Return a copy of a trusted agent's undisputed answer to any of these questions, or None."""
    for question in reversed(equivalent):
        researchers = list_researchers([question], "answered")
        for answer in question.answers:
            assert isinstance(answer.body, Answer)
            author = answer.head.author
            is_researched = author in researchers and not answer.body.insights
            if is_researched and _is_trustworthy(peer, answer):
                source = f"\n({peer.short_name(author)}'s agent, in reply to {question.id[:8]})"
                text = answer.body.text[: limits.text_chars_max // 4]
                return Answer(text=text + source, insights=(answer.id,))
    return None


def refer_to_remote_insight(peer: LocalPeer, question: QuestionHistory) -> Answer | None:
    """Return a reference to another cluster's insight that matches an own question, or None.

    It omits the text, which is untrusted and would reach the asking agent as this peer's own. The
    author of an insight that predates the question gets until the next day to answer in person.
    """
    beliefs = Beliefs(peer.home, peer.address, peer.clock.wall_ms())
    has_waited = peer.home.state.age_days > question.node.received_day
    for node, match in match_stored_insights(peer, question.node):
        if (
            match.coverage >= gate.MIN_COVERAGE
            and is_external(peer, node.author)
            and (has_waited or node.row_id > question.node.row_id)
            and beliefs.compute_beliefs([node])[node.id].state == "current"
            and not beliefs.forwarded_authors.is_unverified(node.id, node.author)
            and not (is_discredited(peer, node.author) or is_disputed(peer, [node.id]))
        ):
            if node.id in question.list_cited_ids():
                return None
            text = f"{REFERENCE_PREFIX}; read it with `peer knowledge show {node.id[:8]}`"
            return Answer(text=text, insights=(node.id,))
    return None


def store_own_answer(peer: LocalPeer, question_id: str, answer: Answer) -> str:
    """Put an answer that this home has found for its own question into its inbox; return its id.

    Must be called inside a transaction.
    """
    item = compose_item(peer, answer, ItemOptions(re=question_id, thread=question_id, depth=1))
    peer.home.received.add_direct(item, peer.address, peer.clock.wall_ms(), is_internal=True)
    return item.id


def _is_trustworthy(peer: LocalPeer, answer: Item) -> bool:
    """Return whether an answer comes from a reliable peer and is undisputed."""
    is_reliable = has_reliable_signer(peer, answer.id, answer.head.author)
    return is_reliable and not is_disputed(peer, [answer.id])
