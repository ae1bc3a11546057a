"""Publish a question, and return the insights in the asker's own home that resemble it."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING

from peer.agents.teammates.routing import select_researcher
from peer.bus.mail.knowledge_bodies import add_local_topic
from peer.bus.mail.send import (
    InsightMatch,
    Sent,
    build_message_body,
    send_items,
)
from peer.home.agent_facts import is_agent_home
from peer.home.local_peer import LocalPeer
from peer.knowledge.handlers import quote_insight
from peer.knowledge.insights.scope import check_own_squad
from peer.knowledge.questions.findings import CLOSE_COVERAGE, QuestionMatches, reaches_links
from peer.knowledge.questions.linked import list_upward_bridges
from peer.knowledge.questions.lookup import list_matching_insights
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.squads import list_memberships
from soma_protocol import limits
from soma_protocol.errors import NotFoundError, UsageError
from soma_protocol.messages import Question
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
            question, preferred_peers=_resolve_responders(peer, preferred_peers, question.squad)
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


def _resolve_responders(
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
