"""A new home looks for a mentor: one message, at most three in all, each to somebody else.

Rules: only while the home is new, admitted, no mailbox, has no mentor and waits for nobody's
answer, and only where its settings and the charters let it. Everything is read from the home; that
somebody was asked is committed with the message. Who answers how is
`peer.knowledge.mentoring.handlers`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from peer.core.context import Context
from peer.governance import policy
from peer.governance.approval_requests import compose_automatic
from peer.governance.authorization import Authorization, list_live_members
from peer.storage import mentoring
from soma_protocol import DAY_MS
from soma_protocol.mentoring import MAX_AUTOMATIC_REQUESTS, NEWCOMER_DAYS, Mentorship, is_senior
from soma_protocol.mentoring import select_mentor as best
from soma_protocol.messages import Mentoring

if TYPE_CHECKING:
    from peer.knowledge.beliefs import Beliefs
    from peer.storage.neighbours import Neighbour

OPT_OUT_KEY = "mentor_unwanted"  # a person said so
REQUEST_TEXT = "I am new here; would you be my mentor?"


def request_mentor_if_due(peer: Context, authorization: Authorization) -> None:
    """Ask whoever seems best to be my mentor, if one is to be asked now."""
    ticks = peer.home.state.get_int("tick")
    if not _should_request_mentor(peer, authorization):
        return
    eldest = max((row.tick for row in peer.home.neighbours.all().values()), default=0)
    if not is_senior(eldest, ticks) or not _list_candidates(peer, ticks):
        return
    from peer.knowledge.beliefs import Beliefs
    from peer.storage import ingest

    known = Beliefs(peer.home, peer.address, peer.clock.wall_ms())
    name = select_mentor(peer, known, ticks)
    if (
        name is None
        or policy.evaluate_policy(peer, [Mentoring.kind], name).verdict not in _NO_APPROVAL_VERDICTS
    ):
        return
    if not policy.is_within_auto_send_limit(peer, name) or policy.find_exceeded_budget(
        peer, "send", 1
    ):
        return
    item = compose_automatic(peer, build_mentor_request(known), priority=2)
    with peer.home.transaction():
        peer.home.sent.add(
            [item], name, peer.clock.wall_ms(), due_ms=peer.expiry_age_ms(peer.resolve_ttl_ms())
        )
        ingest.ingest_knowledge(peer, item, name)


_NO_APPROVAL_VERDICTS = ("free", "notice")  # no steward is bothered with it


def build_mentor_request(beliefs: Beliefs) -> Mentoring:
    """The words in which somebody is asked, with what this peer is interested in."""
    from peer.knowledge.mentoring import onboarding

    return Mentoring(step="ask", text=REQUEST_TEXT, topics=onboarding.list_interests(beliefs))


def select_mentor(peer: Context, beliefs: Beliefs, local_ticks: int | None = None) -> str | None:
    """The full address of who should be asked: alive, and never asked or told no before.

    By itself (`ticks`: so often it ticked) it asks only those who were here long before.
    """
    among = _list_candidates(peer, local_ticks)
    if not among:
        return None
    from peer.knowledge.mentoring import onboarding

    prospects, shared = onboarding.score_mentor_candidates(beliefs, among)
    return best(prospects, shared)


def _list_candidates(peer: Context, local_ticks: int | None) -> list[Neighbour]:
    spoken_to = {tie.peer for tie in mentoring.list_current_relations(peer.home, peer.age_ms)}
    return [
        row
        for address, row in list_live_members(peer).items()
        if address not in spoken_to and (local_ticks is None or is_senior(row.tick, local_ticks))
    ]


def _should_request_mentor(peer: Context, authorization: Authorization) -> bool:
    """Cheap for everybody who is not new."""
    if peer.age_ms >= NEWCOMER_DAYS * DAY_MS or peer.settings.mentor.wanted != "auto":
        return False
    if peer.home.state.earlier_epochs:
        return False  # it had a life before, and may have asked in it
    if (
        authorization.member is None
        or authorization.is_mailbox
        or peer.home.state.get_int(OPT_OUT_KEY)
    ):
        return False
    return _needs_mentor(mentoring.list_current_relations(peer.home, peer.age_ms))


def _needs_mentor(relations: list[Mentorship]) -> bool:
    mentors = [tie for tie in relations if tie.role == "mentor"]
    if len(mentors) >= MAX_AUTOMATIC_REQUESTS:
        return False
    return not any(tie.state in ("asked", "active", "ended") for tie in mentors)
