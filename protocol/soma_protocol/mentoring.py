"""The state machine for mentorships between a new peer and an experienced one.

The state is a function of the `Mentoring` messages that the two exchange: `ask`, then `offer` or
`decline`, and `end`. An unsolicited offer is ignored, and a peer has at most one mentor. Unanswered
requests and old mentorships time out, so no `end` message has to arrive. Times are the local home's
monotonic age in milliseconds.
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

NEWCOMER_DAYS: Final = 7  # A home counts as new for this long.
REQUEST_TIMEOUT_DAYS: Final = 2
MENTORSHIP_DAYS: Final = 30
MIN_TICK_LEAD: Final = 3  # A mentor must have run at least this many more ticks.
MAX_COUNTED_INSIGHTS: Final = 5  # Further insights do not improve a candidate's rank.
MAX_AUTOMATIC_REQUESTS: Final = 3  # Candidates that are asked without the user's involvement.
REPLY_INTERVAL_MS: Final = DAY_MS  # A new peer gets at most one reply in this time.
_ROLES: Final[tuple[MentorshipRole, ...]] = ("mentor", "mentee")
_TIMEOUTS: Final[tuple[tuple[MentorshipState, MentorshipState, int], ...]] = (
    ("asked", "silent", REQUEST_TIMEOUT_DAYS),
    ("active", "ended", MENTORSHIP_DAYS),
)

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
# Maps (is outgoing, step, role of the other peer) to {old state: new state}. A `decline` that is
# not a reply appears as `refuse`: either side ends the relation on its own initiative.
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
    """The local peer's mentoring relation with one other peer.

    Attributes:
        peer: The other peer's full address.
        role: The other peer's role.
        state: The state. `refused` means rejected locally, `declined` that a request was turned
            down, and `silent` that it timed out.
        since_ms: The home's age when the state was entered.
        item: The id of the message that last changed the state.
    """

    peer: str
    role: MentorshipRole
    state: MentorshipState
    since_ms: int
    item: str | None = None


@record
class OnboardingDigest:
    """A mentor's introduction for a new peer. `insights` are the ids of the cited insights."""

    text: str
    topics: tuple[str, ...]
    insights: tuple[str, ...]


@record
class MentorCandidate:
    """A peer that could be asked to be a mentor.

    Attributes:
        address: Its full address.
        score: Its expertise, from 0 to 1.
        insight_count: The number of insights that it has published.
        next_ms: The interval that it announced until its next heartbeat.
        ticks: The number of ticks that it has run.
    """

    address: str
    score: float
    insight_count: int
    next_ms: int
    ticks: int


def apply_timeouts(mentorship: Mentorship, age_ms: int) -> Mentorship:
    """Return the mentorship in its next state if its current state has timed out."""
    for state, next_state, days in _TIMEOUTS:
        end_ms = mentorship.since_ms + days * DAY_MS
        if mentorship.state == state and age_ms >= end_ms:
            return replace(mentorship, state=next_state, since_ms=end_ms)
    return mentorship


def apply_message(
    mentorships: Iterable[Mentorship], address: str, message: Item, age_ms: int, *, outgoing: bool
) -> list[Mentorship]:
    """Return the mentorships that a mentoring message changes, in their new state.

    Args:
        mentorships: The current mentorships.
        address: The other peer's full address.
        message: An item with a `Mentoring` body.
        age_ms: The home's age.
        outgoing: Whether the local peer sent the message.
    """
    assert isinstance(message.body, Mentoring)
    step = message.body.step
    if step == "decline" and message.head.re is None:
        step = "refuse"
    current = list(mentorships)
    changed = []
    for role in _ROLES:
        transitions = _TRANSITIONS.get((outgoing, step, role), {})
        state = next(
            (
                mentorship.state
                for mentorship in current
                if (mentorship.peer, mentorship.role) == (address, role)
            ),
            None,
        )
        if state not in transitions or (
            not outgoing and step == "offer" and find_active_mentor(current)
        ):
            continue
        changed.append(Mentorship(address, role, transitions[state], age_ms, message.id))
    return changed


def find_active_mentor(mentorships: Iterable[Mentorship]) -> str | None:
    """Return the address of the local peer's current mentor, or None."""
    return next(
        (
            mentorship.peer
            for mentorship in mentorships
            if mentorship.role == "mentor" and mentorship.state == "active"
        ),
        None,
    )


def count_free_mentee_slots(
    mentorships: Iterable[Mentorship], mentees_max: int, exclude: str = ""
) -> int:
    """Return how many more mentees the local peer can accept.

    Args:
        mentorships: The current mentorships.
        mentees_max: The maximum number of mentees.
        exclude: The address of a mentee that is not counted.
    """
    occupied = sum(
        mentorship.role == "mentee" and mentorship.state == "active" and mentorship.peer != exclude
        for mentorship in mentorships
    )
    return max(mentees_max - occupied, 0)


def is_senior(candidate_ticks: int, local_ticks: int) -> bool:
    """Return whether a candidate has run enough more ticks than the local peer to mentor it.

    Peers that started at the same time do not qualify.
    """
    return candidate_ticks >= max(local_ticks + MIN_TICK_LEAD, 2 * local_ticks)


def select_mentor(candidates: Iterable[MentorCandidate]) -> str | None:
    """Return the address of the best mentor, or None if there is no candidate.

    Candidates are ranked by expertise, then by insight count (capped, because publishing is cheap),
    then by the earliest next heartbeat, and then by the most ticks.
    """

    def sort_key(candidate: MentorCandidate) -> tuple[float, int, int, int, str]:
        counted_insights = min(candidate.insight_count, MAX_COUNTED_INSIGHTS)
        return (
            -round(candidate.score, 2),
            -counted_insights,
            candidate.next_ms,
            -candidate.ticks,
            candidate.address,
        )

    best = min(candidates, key=sort_key, default=None)
    return None if best is None else best.address
