"""Collect all that linked clusters have supplied for one of the local peer's questions.

The asker ranks the insights in its own home, so the matches that a bridge has brought compete with
those that it already had. The question goes to at most one linked agent, its *expert*, as a direct
question that replies to the published one (ASKED-131). This module only reads.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import cached_property

from peer.bus.mail.exports import list_linked_clusters
from peer.bus.mail.sender import load_readable_head
from peer.home.agent_facts import exports_insights, is_agent_home, reads_linked_insights
from peer.home.local_peer import LocalPeer
from peer.home.storage.mail.messages import StoredMessage
from peer.home.storage.nodes import KnowledgeNode
from peer.knowledge.insights.search import rank_insights, rank_offers
from peer.knowledge.insights.trust import admits_linked_author, filter_for_person
from peer.knowledge.insights.visibility import filter_visible, is_blocked_by_charter, is_external
from peer.knowledge.questions.linked import find_offers, list_upward_bridges
from peer.knowledge.storage.tokenizer import stem_words
from peer.trust.policy import Action, find_allowed_ids
from soma_protocol.knowledge import extract_keywords
from soma_protocol.messages import Answer, Question
from soma_protocol.relay import LOCAL_TOPIC

CLOSE_COVERAGE = 0.5


def reaches_links(peer: LocalPeer, question: Question | None = None) -> bool:
    """Return whether a peer's published question crosses links, and the peer may read the result.

    Args:
        peer: The asker.
        question: The question, or None for any that is not limited to the team.
    """
    home = peer.home
    return (
        (question is None or LOCAL_TOPIC not in question.topics)
        and bool(list_linked_clusters(peer))
        and (not is_agent_home(home) or (exports_insights(home) and reads_linked_insights(home)))
        and not is_blocked_by_charter(peer, peer.address, Question.kind)
    )


def is_searched_above(peer: LocalPeer) -> bool:
    """Return whether `reaches_links` holds, and a bridge searches a region for each question."""
    return bool(list_upward_bridges(peer)) and reaches_links(peer)


def has_left_cluster(peer: LocalPeer, node: KnowledgeNode) -> bool:
    """Return whether `reaches_links` holds for a stored question, and held when it was asked."""
    head = node.item.head
    body = node.item.body
    is_released = head.is_exported if is_agent_home(peer.home) else head.is_by_user
    return bool(
        node.is_public and is_released and isinstance(body, Question) and reaches_links(peer, body)
    )


class QuestionMatches:
    """The insights in a home that match a question, which are ranked on first use."""

    def __init__(self, peer: LocalPeer, text: str) -> None:
        self._peer = peer
        self._text = text
        self._keep = None if is_agent_home(peer.home) else self._keep_for_person

    @cached_property
    def nodes(self) -> list[KnowledgeNode]:
        """The best matches that the asker may read, best first."""
        return [hit.node for hit in rank_insights(self._peer, self._text, keep=self._keep)]

    def _keep_for_person(self, nodes: Iterable[KnowledgeNode]) -> list[KnowledgeNode]:
        return filter_for_person(self._peer, filter_visible(self._peer, (), nodes))

    @property
    def linked(self) -> list[KnowledgeNode]:
        """The best matches whose authors are in other clusters."""
        return [node for node in self.nodes if is_external(self._peer, node.author)]

    @property
    def is_best_linked(self) -> bool:
        """Whether the best match is from another cluster."""
        return bool(self.nodes) and is_external(self._peer, self.nodes[0].author)

    @cached_property
    def coverage(self) -> float:
        """The share of the question's keywords that the best match has, from 0 to 1."""
        words = extract_keywords(self._text)
        if not (words and self.nodes):
            return 0.0
        matched = {*stem_words(extract_keywords(self.nodes[0].text)).values()}
        return sum(stem in matched for stem in stem_words(words).values()) / len(words)

    @cached_property
    def expert(self) -> str | None:
        """The full address of the best match's author among those who offer to answer.

        Without one, their roles decide.
        """
        authors = [*find_offers(self._peer, [node.author for node in self.linked])]
        if not authors:
            offers = rank_offers(self._peer, self._text, self._keep)
            authors = [node.author for node in offers if is_external(self._peer, node.author)]
        return next(
            (author for author in authors if admits_linked_author(self._peer, author)), None
        )


def find_referral(
    peer: LocalPeer, question_id: str
) -> tuple[StoredMessage | None, StoredMessage | None]:
    """Return the direct question to a published question's expert, and its first reply, or None."""
    referral = None
    for message in peer.home.messages.list_thread(question_id):
        head = load_readable_head(message)
        if head is None:
            continue
        if referral is None:
            is_referral = message.is_local and message.auto and message.kind == Question.kind
            referral = message if is_referral and head.re == question_id else None
        elif (head.re, message.author) == (referral.id, referral.audience) and find_allowed_ids(
            peer, Action.SHOW_REPLY, [message]
        ):
            return referral, message
    return referral, None


def find_expert_answer(peer: LocalPeer, question_id: str) -> StoredMessage | None:
    """Return the answer of a published question's expert if it may be shown now, or None."""
    _, reply = find_referral(peer, question_id)
    is_shown = reply and reply.kind == Answer.kind and admits_linked_author(peer, reply.author)
    return reply if is_shown else None
