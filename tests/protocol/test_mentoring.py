"""Mentoring as a table: whose step, from which state, to which; what time does; who is best."""

from __future__ import annotations

from itertools import product

import pytest

from soma_protocol import DAY_MS
from soma_protocol.mentoring import (
    MAX_COUNTED_INSIGHTS,
    MENTORSHIP_DAYS,
    REQUEST_TIMEOUT_DAYS,
    MentorCandidate,
    Mentorship,
    MentorshipRole,
    MentorshipState,
    apply_message,
    apply_timeouts,
    count_free_mentee_slots,
    find_active_mentor,
    is_senior,
    select_mentor,
)
from soma_protocol.messages import Item, ItemHead, Mentoring, build_item
from tests.support.samples import AT, AUTHOR, SALT

OTHER = "scout@lab.eu"
THIRD = "smith@lab.eu"
STATES: tuple[MentorshipState | None, ...] = (
    None,
    "asked",
    "active",
    "declined",
    "refused",
    "silent",
    "ended",
)


def message(step: str, *, answers: bool = False) -> Item:
    re = "b" * 26 if answers else None
    return build_item(
        ItemHead(author=AUTHOR, kind="mentoring", salt=SALT, at=AT, re=re), Mentoring(step=step)
    )


def moved(
    step: str, role: MentorshipRole, state: MentorshipState | None, *, mine: bool, answers: bool
) -> MentorshipState | None:
    """What `OTHER` is after one message, as `role`; and as the other role nothing may change."""
    before = [] if state is None else [Mentorship(OTHER, role, state, 5)]
    changed = apply_message(before, OTHER, message(step, answers=answers), 9, outgoing=mine)
    found = {tie.role: tie for tie in changed}
    return found[role].state if role in found else state


@pytest.mark.parametrize("state", STATES)
def test_what_nobody_asked_for_is_nothing(state: MentorshipState | None) -> None:
    """MENTOR-5: an offer counts where it was asked for, also when it comes late."""
    expected = {"asked": "active", "silent": "active"}
    got = moved("offer", "mentor", state, mine=False, answers=True)
    assert got == expected.get(str(state), state)
    assert moved("ask", "mentee", state, mine=False, answers=False) == state, "only an answer does"
    assert moved("dance", "mentor", state, mine=False, answers=False) == state


def test_nobody_has_two_mentors() -> None:
    """MENTOR-5: also where both said yes."""
    ties = [Mentorship(OTHER, "mentor", "asked", 5), Mentorship(THIRD, "mentor", "active", 5)]
    assert apply_message(ties, OTHER, message("offer", answers=True), 9, outgoing=False) == []
    assert find_active_mentor(ties) == THIRD


@pytest.mark.parametrize(("role", "mine"), [*product(("mentor", "mentee"), (True, False))])
def test_each_may_end_it(role: MentorshipRole, mine: bool) -> None:
    """MENTOR-6, MENTOR-7: by `end` or by a no; what was never there stays nothing."""
    for step in ("end", "decline"):
        assert moved(step, role, None, mine=mine, answers=False) is None
        got = moved(step, role, "active", mine=mine, answers=False)
        assert got == ("refused" if mine and step == "decline" else "ended")


def test_the_no_of_who_was_asked_is_no_word_about_him_as_a_newcomer() -> None:
    """MENTOR-7: an answer to his ask makes him a mentee that was declined, whatever he is else."""
    ties = [Mentorship(OTHER, "mentor", "silent", 5)]
    changed = apply_message(ties, OTHER, message("decline", answers=True), 9, outgoing=True)
    assert [(tie.role, tie.state) for tie in changed] == [("mentee", "declined")]
    before = [Mentorship(OTHER, "mentee", "refused", 5)]
    refused = apply_message(before, OTHER, message("decline", answers=True), 9, outgoing=True)
    assert [tie.state for tie in refused] == ["refused"]


def test_time_alone_ends_what_nobody_answers_and_what_is_long_ago() -> None:
    """MENTOR-6: to the millisecond, and it stands from then on."""
    asked = Mentorship(OTHER, "mentor", "asked", 7)
    active = Mentorship(OTHER, "mentee", "active", 7)
    patience = 7 + REQUEST_TIMEOUT_DAYS * DAY_MS
    term = 7 + MENTORSHIP_DAYS * DAY_MS
    assert apply_timeouts(asked, patience - 1) == asked
    assert apply_timeouts(asked, patience) == Mentorship(OTHER, "mentor", "silent", patience)
    assert apply_timeouts(active, term - 1) == active
    assert apply_timeouts(active, term) == Mentorship(OTHER, "mentee", "ended", term)
    for state in ("declined", "refused", "silent", "ended"):
        tie = Mentorship(OTHER, "mentor", state, 7)
        assert apply_timeouts(tie, 10 * term) == tie


def test_room_counts_those_who_are_guided() -> None:
    """MENTOR-4: not those who were declined or left, nor who asks again."""
    ties = [
        Mentorship(OTHER, "mentee", "active", 0),
        Mentorship(THIRD, "mentee", "active", 0),
        Mentorship("a@lab.eu", "mentee", "ended", 0),
        Mentorship("b@lab.eu", "mentor", "active", 0),
    ]
    assert (
        count_free_mentee_slots(ties, 3),
        count_free_mentee_slots(ties, 2),
        count_free_mentee_slots(ties, 0),
    ) == (1, 0, 0)
    assert count_free_mentee_slots(ties, 2, exclude=OTHER) == 1


def test_who_knows_most_is_asked_and_of_equals_who_shared_most_and_comes_back_soonest() -> None:
    """MENTOR-1: whatever order they come in; nobody who shared no more than the newcomer."""
    low = MentorCandidate("low@lab.eu", 0.05, 9, 5, 50)
    high = MentorCandidate("high@lab.eu", 0.4, 2, 5, 50)
    same = MentorCandidate("same@lab.eu", 0.401, 1, 5, 50)
    soon = MentorCandidate("soon@lab.eu", 0.4, 2, 4, 50)
    assert select_mentor([low, high, same, soon], 0) == "soon@lab.eu"
    assert select_mentor([same, high, low], 0) == "high@lab.eu"
    assert select_mentor([low, high], 2) == "low@lab.eu"
    assert select_mentor([low, high], 9) is None
    assert select_mentor([], 0) is None
    loud = MentorCandidate("loud@lab.eu", 0.05, 90_000, 7, 50)
    calm = MentorCandidate("calm@lab.eu", 0.05, MAX_COUNTED_INSIGHTS, 6, 50)
    few = MentorCandidate("few@lab.eu", 0.05, MAX_COUNTED_INSIGHTS - 1, 1, 50)
    assert select_mentor([loud, few, calm], 0) == "calm@lab.eu", "volume makes nobody a mentor"
    assert select_mentor([loud, calm], MAX_COUNTED_INSIGHTS) == "loud@lab.eu"


def test_where_all_begin_together_nobody_is_older() -> None:
    """MENTOR-1: also where one of them ticked once or twice more."""
    ticks = (1, 3, 4, 9)
    assert [one for one in ticks if is_senior(one, 1)] == [4, 9]
    assert [one for one in ticks if is_senior(one, 4)] == [9]
    assert not any(is_senior(one, 5) for one in ticks)
