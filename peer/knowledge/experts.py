"""Whom to ask first: who most likely knows, is alive, and was not asked too much already.

Reads the home alone. Not here: the ranking (`protocol.expertise`), and who answers what.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from peer.core.context import Context
from peer.governance.in_force import authorization, living_members
from peer.knowledge.beliefs import Beliefs
from peer.knowledge.visibility import build_reader_beliefs
from peer.storage import mentoring
from protocol import limits
from protocol.errors import NotFoundError, UsageError
from protocol.expertise import whom_to_ask
from protocol.mentoring import guided

RECALLED_MAX = 5  # insights whose topics stand for a question that names none


def first(
    peer: Context, text: str, topics: Sequence[str], named: Iterable[str] | None
) -> tuple[str, ...]:
    """The full addresses of who should be asked first; none where nobody is known.

    `named` wins (bare names; none of them: nobody first). A question without topics has those of
    what comes to mind. Where nobody is known to know, a newcomer asks its mentor.
    """
    if named is not None:
        return _members(peer, named)
    known = Beliefs(peer.home, peer.address, peer.clock.wall_ms())
    alive = living_members(peer)
    topics = topics or _recalled(build_reader_beliefs(peer, ()), text)
    found = whom_to_ask(known.experts(topics, alive), limits.first_max)
    if not found:
        mentor = guided(mentoring.ties(peer.home, peer.lived_ms))
        found = [mentor] if mentor in alive and mentor is not None else []
    return tuple(found)


def _recalled(known: Beliefs, text: str) -> list[str]:
    """The topics of what everybody may know and fits a text best."""
    hits = known.fitting(text, (), RECALLED_MAX)
    topics = dict.fromkeys(topic for hit in hits for topic in hit.topics)
    return list(topics)[: limits.topics_max]


def _members(peer: Context, names: Iterable[str]) -> tuple[str, ...]:
    several = dict.fromkeys(map(peer.full, [names] if isinstance(names, str) else names))
    for name in map(peer.bare, several):
        if name == peer.name:
            raise UsageError("a peer cannot ask itself; name another one")
        if name not in authorization(peer).others:
            raise NotFoundError(
                f"no peer {name} in {peer.identity.cluster}; `peer peers` lists them"
            )
    if len(several) > limits.first_max:
        raise UsageError(f"{len(several)} names to ask first; give at most {limits.first_max}")
    return tuple(several)
