"""Select the experts that a broadcast question is addressed to first.

This module reads only the home. The ranking is defined in `soma_protocol.expertise`.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from peer.core.context import Context
from peer.governance.authorization import get_authorization, list_live_members
from peer.knowledge.beliefs import Beliefs
from peer.knowledge.visibility import build_reader_beliefs
from peer.storage import mentoring
from soma_protocol import limits
from soma_protocol.errors import NotFoundError, UsageError
from soma_protocol.expertise import select_experts
from soma_protocol.mentoring import find_active_mentor

MAX_TOPIC_SOURCE_INSIGHTS = 5  # Insights used to infer the topics of a question.


def select_first_responders(
    peer: Context, text: str, topics: Sequence[str], names: Iterable[str] | None
) -> tuple[str, ...]:
    """Choose the live peers that are most likely to be able to answer a question.

    If no expert is known, the peer's mentor is chosen.

    Args:
        peer: The asking peer.
        text: The question.
        topics: Its topics. If empty, they are inferred from matching insights.
        names: Peers chosen by the user, which override the selection even if the list is empty.

    Returns:
        Full addresses; empty if there is no candidate.

    Raises:
        UsageError: `names` is too long or includes the local peer.
        NotFoundError: A named peer is not a member.
    """
    if names is not None:
        return _resolve_members(peer, names)
    beliefs = Beliefs(peer.home, peer.address, peer.clock.wall_ms())
    live_members = list_live_members(peer)
    topics = topics or _infer_topics(build_reader_beliefs(peer, ()), text)
    responders = select_experts(beliefs.find_experts(topics, live_members), limits.first_max)
    if not responders:
        mentor = find_active_mentor(mentoring.list_current_relations(peer.home, peer.age_ms))
        responders = [mentor] if mentor in live_members and mentor is not None else []
    return tuple(responders)


def _infer_topics(beliefs: Beliefs, text: str) -> list[str]:
    """Return the topics of the public insights that best match a text."""
    hits = beliefs.find_matching_insights(text, (), MAX_TOPIC_SOURCE_INSIGHTS)
    topics = dict.fromkeys(topic for hit in hits for topic in hit.topics)
    return list(topics)[: limits.topics_max]


def _resolve_members(peer: Context, names: Iterable[str]) -> tuple[str, ...]:
    addresses = dict.fromkeys(map(peer.full_address, [names] if isinstance(names, str) else names))
    for name in map(peer.short_name, addresses):
        if name == peer.name:
            raise UsageError("a peer cannot ask itself; specify another peer")
        if name not in get_authorization(peer).other_members:
            raise NotFoundError(
                f"no peer named {name} in {peer.identity.cluster}; list the members with `peer "
                "peers`"
            )
    if len(addresses) > limits.first_max:
        raise UsageError(
            f"too many peers to ask first ({len(addresses)}); specify at most {limits.first_max}"
        )
    return tuple(addresses)
