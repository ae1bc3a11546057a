"""Mentoring: what there is between a newcomer and who guides it, and how steps change that.

What two peers are to each other is a function of the messages that went between them: `ask`, then
`offer` or `decline`, and `end` (`soma_protocol.messages.Mentoring`). Rules: an offer that nobody asked
for is nothing; nobody has two mentors; time alone ends what nobody answered, and what is long ago,
so no end need arrive. Times are ms that the own home has lived. Not here: who answers how.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from typing import Final, Literal

from soma_protocol import DAY_MS
from soma_protocol.messages import Item, Mentoring
from soma_protocol.records import record

MentorshipRole = Literal["mentor", "mentee"]
MentorshipState = Literal["asked", "active", "declined", "refused", "silent", "ended"]

NEWCOMER_DAYS: Final = 7  # so long a home counts as new
REQUEST_TIMEOUT_DAYS: Final = 2  # who has not answered by then is asked no more
MENTORSHIP_DAYS: Final = 30  # so long somebody is guided
MIN_TICK_LEAD: Final = 3  # so many more has a mentor seen, at least
MAX_COUNTED_INSIGHTS: Final = 5  # insights; who published more is no better a mentor for it
MAX_AUTOMATIC_REQUESTS: Final = 3  # so many are asked without a person saying so
REPLY_INTERVAL_MS: Final = DAY_MS  # one answer to one newcomer in that time
_ROLES: Final[tuple[MentorshipRole, ...]] = ("mentor", "mentee")
_TIMEOUTS: Final[tuple[tuple[MentorshipState, MentorshipState, int], ...]] = (
    ("asked", "silent", REQUEST_TIMEOUT_DAYS),
    ("active", "ended", MENTORSHIP_DAYS),
)

# (whose step it is, step, what the other is) → the state before → the state after. A `decline` that
# answers nothing is a `refuse` here: whoever was asked, guides or is guided says that it is over.
_ALL_STATES: Final[tuple[MentorshipState | None, ...]] = (
    None,
    "asked",
    "active",
    "declined",
    "refused",
    "silent",
    "ended",
)
_Transitions = dict[MentorshipState | None, MentorshipState]
_ENDED_BY_MENTOR: Final[_Transitions] = {
    "asked": "declined",
    "silent": "declined",
    "active": "ended",
}
_ENDED_BY_MENTEE: Final[_Transitions] = {"asked": "ended", "active": "ended", "silent": "ended"}
_TRANSITIONS: Final[dict[tuple[bool, str, MentorshipRole], _Transitions]] = {
    (True, "ask", "mentor"): dict.fromkeys(_ALL_STATES, "asked"),
    (True, "offer", "mentee"): dict.fromkeys(_ALL_STATES, "active"),
    (True, "decline", "mentee"): {**dict.fromkeys(_ALL_STATES, "declined"), "refused": "refused"},
    (True, "refuse", "mentor"): {"asked": "refused", "active": "refused", "silent": "refused"},
    (True, "refuse", "mentee"): {"active": "refused"},
    (True, "end", "mentor"): _ENDED_BY_MENTEE,
    (True, "end", "mentee"): {"active": "ended"},
    (False, "offer", "mentor"): {"asked": "active", "silent": "active"},
    (False, "decline", "mentor"): _ENDED_BY_MENTOR,
    (False, "refuse", "mentor"): _ENDED_BY_MENTOR,
    (False, "refuse", "mentee"): {"active": "ended"},
    (False, "end", "mentor"): _ENDED_BY_MENTOR,
    (False, "end", "mentee"): {"active": "ended"},
}


@record
class Mentorship:
    """What `peer` (full address) is to me, and how that stands since `since_ms`.

    `refused` is my own no, `declined` the no of whoever was asked. `item`: the message that last
    changed it.
    """

    peer: str
    role: MentorshipRole
    state: MentorshipState
    since_ms: int
    item: str | None = None


@record
class OnboardingDigest:
    """What a newcomer should know first, and the ids of the insights that say so."""

    text: str
    topics: tuple[str, ...]
    claims: tuple[str, ...]


@record
class MentorCandidate:
    """Somebody who could be a mentor.

    `score`: how much it knows, 0 to 1; `shared`: how many insights it published; `next_ms`: when it
    said it would beat again; `ticks`: how often it did.
    """

    address: str
    score: float
    insight_count: int
    next_ms: int
    ticks: int


def apply_timeouts(mentorship: Mentorship, age_ms: int) -> Mentorship:
    """The same after some time."""
    for state, then, days in _TIMEOUTS:
        end_ms = mentorship.since_ms + days * DAY_MS
        if mentorship.state == state and age_ms >= end_ms:
            return replace(mentorship, state=then, since_ms=end_ms)
    return mentorship


def apply_message(
    mentorships: Iterable[Mentorship], address: str, message: Item, age_ms: int, *, outgoing: bool
) -> list[Mentorship]:
    """The ties that a message changes; `ties` as they stand now, `mine`: I wrote it to `other`."""
    assert isinstance(message.body, Mentoring)
    step = message.body.step
    if step == "decline" and message.head.re is None:
        step = "refuse"
    known = list(mentorships)
    changed = []
    for role in _ROLES:
        moves = _TRANSITIONS.get((outgoing, step, role), {})
        state = next((t.state for t in known if (t.peer, t.role) == (address, role)), None)
        if state not in moves or (not outgoing and step == "offer" and find_active_mentor(known)):
            continue
        changed.append(Mentorship(address, role, moves[state], age_ms, message.id))
    return changed


def find_active_mentor(mentorships: Iterable[Mentorship]) -> str | None:
    """Who is my mentor."""
    return next((t.peer for t in mentorships if t.role == "mentor" and t.state == "active"), None)


def count_free_mentee_slots(
    mentorships: Iterable[Mentorship], mentees_max: int, exclude: str = ""
) -> int:
    """For how many more mentees there is room; `but` is not counted."""
    full = sum(
        t.role == "mentee" and t.state == "active" and t.peer != exclude for t in mentorships
    )
    return max(mentees_max - full, 0)


def is_senior(candidate_ticks: int, local_ticks: int) -> bool:
    """Whether one was here before who ticked so often; nobody was where all began at once."""
    return candidate_ticks >= max(local_ticks + MIN_TICK_LEAD, 2 * local_ticks)


def select_mentor(candidates: Iterable[MentorCandidate], local_insight_count: int) -> str | None:
    """Who should be asked, of those who published more than a newcomer that `shared` so much.

    Who knows most; of equals who published more, which counts up to `SHARED_ENOUGH`, as anybody can
    publish much; then who comes back soonest, and is here longest.
    """
    able = [one for one in candidates if one.insight_count > local_insight_count]

    def order(one: MentorCandidate) -> tuple[float, int, int, int, str]:
        enough = min(one.insight_count, MAX_COUNTED_INSIGHTS)
        return (-round(one.score, 2), -enough, one.next_ms, -one.ticks, one.address)

    return min(able, key=order).address if able else None
