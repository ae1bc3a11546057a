"""Whom to ask first: who most likely knows, is alive, and was not asked too much already.

Reads the home alone. Not here: the ranking (`soma_protocol.expertise`), and who answers what.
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

MAX_TOPIC_SOURCE_INSIGHTS = 5  # insights whose topics stand for a question that names none


def select_first_responders(
    peer: Context, text: str, topics: Sequence[str], names: Iterable[str] | None
) -> tuple[str, ...]:
    """The full addresses of who should be asked first; none where nobody is known.

    `named` wins (bare names; none of them: nobody first). A question without topics has those of
    what comes to mind. Where nobody is known to know, a newcomer asks its mentor.
    """
    if names is not None:
        return _resolve_members(peer, names)
    known = Beliefs(peer.home, peer.address, peer.clock.wall_ms())
    alive = list_live_members(peer)
    topics = topics or _infer_topics(build_reader_beliefs(peer, ()), text)
    found = select_experts(known.find_experts(topics, alive), limits.first_max)
    if not found:
        mentor = find_active_mentor(mentoring.list_current_relations(peer.home, peer.age_ms))
        found = [mentor] if mentor in alive and mentor is not None else []
    return tuple(found)


def _infer_topics(beliefs: Beliefs, text: str) -> list[str]:
    """The topics of what everybody may know and fits a text best."""
    hits = beliefs.find_matching_insights(text, (), MAX_TOPIC_SOURCE_INSIGHTS)
    topics = dict.fromkeys(topic for hit in hits for topic in hit.topics)
    return list(topics)[: limits.topics_max]


def _resolve_members(peer: Context, names: Iterable[str]) -> tuple[str, ...]:
    several = dict.fromkeys(map(peer.full_address, [names] if isinstance(names, str) else names))
    for name in map(peer.short_name, several):
        if name == peer.name:
            raise UsageError("a peer cannot ask itself; name another one")
        if name not in get_authorization(peer).other_members:
            raise NotFoundError(
                f"no peer {name} in {peer.identity.cluster}; `peer peers` lists them"
            )
    if len(several) > limits.first_max:
        raise UsageError(f"{len(several)} names to ask first; give at most {limits.first_max}")
    return tuple(several)
