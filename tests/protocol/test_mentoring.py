"""The mentorship state machine, its timeouts and the selection of a mentor."""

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


def make_message(step: str, *, answers: bool = False) -> Item:
    re = "b" * 26 if answers else None
    return build_item(
        ItemHead(author=AUTHOR, kind="mentoring", salt=SALT, at=AT, re=re), Mentoring(step=step)
    )


def get_next_state(
    step: str, role: MentorshipRole, state: MentorshipState | None, *, outgoing: bool, answers: bool
) -> MentorshipState | None:
    """Return the state of `OTHER` in `role` after one message."""
    before = [] if state is None else [Mentorship(OTHER, role, state, 5)]
    changed = apply_message(
        before, OTHER, make_message(step, answers=answers), 9, outgoing=outgoing
    )
    by_role = {mentorship.role: mentorship for mentorship in changed}
    return by_role[role].state if role in by_role else state


@pytest.mark.parametrize("state", STATES)
def test_mentoring_offer_is_accepted_only_if_requested(state: MentorshipState | None) -> None:
    """MENTOR-5: a late offer is still accepted."""
    expected = {"asked": "active", "silent": "active"}
    new_state = get_next_state("offer", "mentor", state, outgoing=False, answers=True)
    assert new_state == expected.get(str(state), state)
    assert get_next_state("ask", "mentee", state, outgoing=False, answers=False) == state, (
        "only a reply changes the state"
    )
    assert get_next_state("dance", "mentor", state, outgoing=False, answers=False) == state


def test_mentoring_offer_is_ignored_if_peer_already_has_a_mentor() -> None:
    """MENTOR-5."""
    mentorships = [
        Mentorship(OTHER, "mentor", "asked", 5),
        Mentorship(THIRD, "mentor", "active", 5),
    ]
    assert (
        apply_message(mentorships, OTHER, make_message("offer", answers=True), 9, outgoing=False)
        == []
    )
    assert find_active_mentor(mentorships) == THIRD


@pytest.mark.parametrize(("role", "outgoing"), [*product(("mentor", "mentee"), (True, False))])
def test_either_side_can_end_mentorship(role: MentorshipRole, outgoing: bool) -> None:
    """MENTOR-6, MENTOR-7."""
    for step in ("end", "decline"):
        assert get_next_state(step, role, None, outgoing=outgoing, answers=False) is None
        new_state = get_next_state(step, role, "active", outgoing=outgoing, answers=False)
        assert new_state == ("refused" if outgoing and step == "decline" else "ended")


def test_declining_to_mentor_a_peer_does_not_affect_own_request_to_be_mentored_by_it() -> None:
    """MENTOR-7."""
    mentorships = [Mentorship(OTHER, "mentor", "silent", 5)]
    changed = apply_message(
        mentorships, OTHER, make_message("decline", answers=True), 9, outgoing=True
    )
    assert [(mentorship.role, mentorship.state) for mentorship in changed] == [
        ("mentee", "declined")
    ]
    before = [Mentorship(OTHER, "mentee", "refused", 5)]
    refused = apply_message(before, OTHER, make_message("decline", answers=True), 9, outgoing=True)
    assert [mentorship.state for mentorship in refused] == ["refused"]


def test_unanswered_mentoring_request_and_old_mentorship_time_out() -> None:
    """MENTOR-6."""
    asked = Mentorship(OTHER, "mentor", "asked", 7)
    active = Mentorship(OTHER, "mentee", "active", 7)
    request_deadline = 7 + REQUEST_TIMEOUT_DAYS * DAY_MS
    mentorship_end = 7 + MENTORSHIP_DAYS * DAY_MS
    assert apply_timeouts(asked, request_deadline - 1) == asked
    assert apply_timeouts(asked, request_deadline) == Mentorship(
        OTHER, "mentor", "silent", request_deadline
    )
    assert apply_timeouts(active, mentorship_end - 1) == active
    assert apply_timeouts(active, mentorship_end) == Mentorship(
        OTHER, "mentee", "ended", mentorship_end
    )
    for state in ("declined", "refused", "silent", "ended"):
        mentorship = Mentorship(OTHER, "mentor", state, 7)
        assert apply_timeouts(mentorship, 10 * mentorship_end) == mentorship


def test_only_active_mentees_reduce_a_mentors_free_capacity() -> None:
    """MENTOR-4."""
    mentorships = [
        Mentorship(OTHER, "mentee", "active", 0),
        Mentorship(THIRD, "mentee", "active", 0),
        Mentorship("a@lab.eu", "mentee", "ended", 0),
        Mentorship("b@lab.eu", "mentor", "active", 0),
    ]
    assert (
        count_free_mentee_slots(mentorships, 3),
        count_free_mentee_slots(mentorships, 2),
        count_free_mentee_slots(mentorships, 0),
    ) == (1, 0, 0)
    assert count_free_mentee_slots(mentorships, 2, exclude=OTHER) == 1


def test_mentor_is_ranked_by_score_then_insights_then_next_heartbeat() -> None:
    """MENTOR-1."""
    low = MentorCandidate("low@lab.eu", 0.05, 9, 5, 50)
    high = MentorCandidate("high@lab.eu", 0.4, 2, 5, 50)
    same = MentorCandidate("same@lab.eu", 0.401, 1, 5, 50)
    soon = MentorCandidate("soon@lab.eu", 0.4, 2, 4, 50)
    assert select_mentor([low, high, same, soon]) == "soon@lab.eu"
    assert select_mentor([same, high, low]) == "high@lab.eu"
    assert select_mentor([]) is None
    loud = MentorCandidate("loud@lab.eu", 0.05, 90_000, 7, 50)
    calm = MentorCandidate("calm@lab.eu", 0.05, MAX_COUNTED_INSIGHTS, 6, 50)
    few = MentorCandidate("few@lab.eu", 0.05, MAX_COUNTED_INSIGHTS - 1, 1, 50)
    assert select_mentor([loud, few, calm]) == "calm@lab.eu", "the insight count is capped"


def test_peer_is_senior_enough_to_mentor_only_if_it_ran_many_more_ticks_than_newcomer() -> None:
    """MENTOR-1."""
    ticks = (1, 3, 4, 9)
    assert [tick_count for tick_count in ticks if is_senior(tick_count, 1)] == [4, 9]
    assert [tick_count for tick_count in ticks if is_senior(tick_count, 4)] == [9]
    assert not any(is_senior(tick_count, 5) for tick_count in ticks)
