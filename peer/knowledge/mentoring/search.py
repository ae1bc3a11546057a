"""Look for a mentor automatically while a peer is new.

A new peer asks one candidate at a time, and at most three in total. It asks only if it is admitted,
is neither a steward's mailbox nor an agent, has no mentor or pending request, and its settings and
the charters allow it. The request and the record of it are committed in one transaction.
`peer.knowledge.mentoring.handlers` handles the responses.

Every tick imports this module, so the knowledge modules are imported only when they are needed.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from peer.core.local_peer import LocalPeer
from peer.governance import policy
from peer.governance.approval_requests import compose_automatic
from peer.governance.authorization import Authorization, list_live_members
from peer.governance.trusted_peers import is_trusted_name
from peer.storage import state_keys
from soma_protocol import DAY_MS
from soma_protocol.mentoring import (
    MAX_AUTOMATIC_REQUESTS,
    NEWCOMER_DAYS,
    Mentorship,
    is_senior,
    select_mentor,
)
from soma_protocol.messages import Mentoring

if TYPE_CHECKING:
    from peer.knowledge.beliefs import Beliefs
    from peer.storage.neighbours import Neighbour

REQUEST_TEXT = "I am new here; would you be my mentor?"


def request_mentor_if_due(peer: LocalPeer, authorization: Authorization) -> None:
    """Queue a mentoring request to the best candidate if this new peer needs a mentor."""
    ticks = peer.home.state.get(state_keys.TICK)
    if not _should_request_mentor(peer, authorization):
        return
    highest_tick = max(
        (neighbour.tick for neighbour in peer.home.neighbours.all().values()), default=0
    )
    if not is_senior(highest_tick, ticks) or not _list_candidates(peer, ticks):
        return
    from peer.core import ingest
    from peer.knowledge.beliefs import Beliefs

    beliefs = Beliefs(peer.home, peer.address, peer.clock.wall_ms())
    address = find_best_mentor(peer, beliefs, ticks)
    if (
        address is None
        or policy.evaluate_policy(peer, Mentoring.kind, address).verdict
        not in _NO_APPROVAL_VERDICTS
    ):
        return
    if not policy.is_within_auto_send_limit(peer, address) or policy.find_exceeded_budget(
        peer, "send", 1
    ):
        return
    item = compose_automatic(peer, build_mentor_request(beliefs), priority=2)
    with peer.home.transaction():
        peer.home.sent.add(
            [item], address, peer.clock.wall_ms(), due_ms=peer.expiry_age_ms(peer.resolve_ttl_ms())
        )
        ingest.ingest_knowledge(peer, item, address)


_NO_APPROVAL_VERDICTS = (
    "allowed",
    "notice",
)  # A mentoring request is not worth a steward's approval.


def build_mentor_request(beliefs: Beliefs) -> Mentoring:
    """Build a mentoring request that lists the local peer's topics of interest."""
    from peer.knowledge.mentoring import onboarding

    return Mentoring(step="ask", text=REQUEST_TEXT, topics=onboarding.list_interests(beliefs))


def find_best_mentor(
    peer: LocalPeer, beliefs: Beliefs, local_ticks: int | None = None
) -> str | None:
    """Return the full address of the best live peer to ask for mentoring, or None.

    Peers that were asked or refused before are skipped.

    Args:
        peer: The local peer.
        beliefs: Its knowledge.
        local_ticks: Its tick count. If set, only peers that have run much longer are considered.
    """
    neighbours = _list_candidates(peer, local_ticks)
    if not neighbours:
        return None
    from peer.knowledge.mentoring import onboarding

    candidates = onboarding.score_mentor_candidates(beliefs, neighbours)
    # The peer's agents are shown only the insights of trusted peers.
    trusted = [
        entry for entry in candidates if is_trusted_name(peer, peer.short_name(entry.address))
    ]
    return select_mentor(trusted or candidates)


def _list_candidates(peer: LocalPeer, local_ticks: int | None) -> list[Neighbour]:
    contacted = {relation.peer for relation in peer.home.mentoring.list_current(peer.age_ms)}
    return [
        neighbour
        for address, neighbour in list_live_members(peer).items()
        if address not in contacted
        and not neighbour.agent
        and (local_ticks is None or is_senior(neighbour.tick, local_ticks))
    ]


def _should_request_mentor(peer: LocalPeer, authorization: Authorization) -> bool:
    """Return whether an automatic request is allowed. Cheap for peers that are not new."""
    if peer.age_ms >= NEWCOMER_DAYS * DAY_MS or peer.settings.mentor.wanted != "auto":
        return False
    if peer.home.state.earlier_epochs:
        return False  # The peer may already have asked in an earlier epoch.
    if (
        authorization.member is None
        or authorization.is_mailbox
        or authorization.member.host
        or peer.home.state.get(state_keys.MENTOR_DECLINED)
    ):
        return False
    return _needs_mentor(peer.home.mentoring.list_current(peer.age_ms))


def _needs_mentor(relations: list[Mentorship]) -> bool:
    mentors = [relation for relation in relations if relation.role == "mentor"]
    if len(mentors) >= MAX_AUTOMATIC_REQUESTS:
        return False
    return not any(relation.state in ("asked", "active", "ended") for relation in mentors)
