"""A new home looks for a mentor: one message, at most three in all, each to somebody else.

Rules: only while the home is new, admitted, no mailbox, has no mentor and waits for nobody's
answer, and only where its settings and the charters let it. Everything is read from the home; that
somebody was asked is committed with the message. Who answers how is
`peer.knowledge.mentoring_handlers`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from peer.core.context import Context
from peer.governance import policy
from peer.governance.approvals import compose_automatic
from peer.governance.in_force import Authorization, living_members
from peer.storage import mentoring
from protocol import DAY_MS
from protocol.mentoring import ASKED_MAX, NEW_DAYS, Tie, best, is_older
from protocol.messages import Mentoring

if TYPE_CHECKING:
    from peer.knowledge.beliefs import Beliefs
    from peer.storage.neighbours import Neighbour

UNWANTED = "mentor_unwanted"  # a person said so
ASKS = "I am new here; would you be my mentor?"


def guide(peer: Context, authorization: Authorization) -> None:
    """Ask whoever seems best to be my mentor, if one is to be asked now."""
    ticks = peer.home.state.number("tick")
    if not _is_due(peer, authorization):
        return
    eldest = max((row.tick for row in peer.home.neighbours.all().values()), default=0)
    if not is_older(eldest, ticks) or not _unasked(peer, ticks):
        return
    from peer.knowledge.beliefs import Beliefs
    from peer.storage import remember

    known = Beliefs(peer.home, peer.address, peer.clock.wall_ms())
    name = candidate(peer, known, ticks)
    if name is None or policy.judge(peer, [Mentoring.kind], name).verdict not in _UNASKED:
        return
    if not policy.has_room(peer, name) or policy.over_budget(peer, "send", 1):
        return
    item = compose_automatic(peer, asking(known), priority=2)
    with peer.home.transaction():
        peer.home.sent.add([item], name, peer.clock.wall_ms(), due_ms=peer.due_ms(peer.term_ms()))
        remember.keep_knowledge(peer, item, name)


_UNASKED = ("free", "notice")  # no steward is bothered with it


def asking(known: Beliefs) -> Mentoring:
    """The words in which somebody is asked, with what this peer is interested in."""
    from peer.knowledge import starter

    return Mentoring(step="ask", text=ASKS, topics=starter.interests(known))


def candidate(peer: Context, known: Beliefs, ticks: int | None = None) -> str | None:
    """The full address of who should be asked: alive, and never asked or told no before.

    By itself (`ticks`: so often it ticked) it asks only those who were here long before.
    """
    among = _unasked(peer, ticks)
    if not among:
        return None
    from peer.knowledge import starter

    prospects, shared = starter.prospects(known, among)
    return best(prospects, shared)


def _unasked(peer: Context, ticks: int | None) -> list[Neighbour]:
    spoken_to = {tie.peer for tie in mentoring.ties(peer.home, peer.lived_ms)}
    return [
        row
        for address, row in living_members(peer).items()
        if address not in spoken_to and (ticks is None or is_older(row.tick, ticks))
    ]


def _is_due(peer: Context, authorization: Authorization) -> bool:
    """Cheap for everybody who is not new."""
    if peer.lived_ms >= NEW_DAYS * DAY_MS or peer.settings.mentor.wanted != "auto":
        return False
    if peer.home.state.earlier_epochs:
        return False  # it had a life before, and may have asked in it
    if authorization.member is None or authorization.is_mailbox or peer.home.state.number(UNWANTED):
        return False
    return _is_free(mentoring.ties(peer.home, peer.lived_ms))


def _is_free(ties: list[Tie]) -> bool:
    mentors = [tie for tie in ties if tie.role == "mentor"]
    if len(mentors) >= ASKED_MAX:
        return False
    return not any(tie.state in ("asked", "active", "ended") for tie in mentors)
