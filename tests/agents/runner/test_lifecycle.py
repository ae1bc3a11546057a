"""The requests that a turn gets, and the effect of each result on them."""

from __future__ import annotations

import json
from typing import Any

import pytest

from peer.agents.runner import lifecycle
from peer.agents.turns.store import TurnResult
from soma_protocol import HOUR_MS
from soma_protocol.errors import UsageError
from soma_protocol.messages import Question
from tests.support import homes
from tests.support.agents.office import Office

CREDENTIAL = "ghp_" + "Zq7Xw3" * 6


@pytest.mark.parametrize(
    ("result", "failures", "delay_ms"),
    [
        ({}, 1, 8_000),
        ({"is_killed": True}, 1, 0),
        ({"is_stopped": True}, 0, 0),
        ({"is_unavailable": True}, 0, 15_000),
    ],
)
def test_failure_uses_up_a_retry_unless_the_turn_was_stopped_or_had_no_runner(
    office: Office, result: dict[str, Any], failures: int, delay_ms: int
) -> None:
    """CAUSE-3."""
    request_id = office.serve()
    office.end_turn(error="crash", **result)
    assert office.get_cause(request_id).failures == failures
    office.clock.advance(max(delay_ms - 1, 0))
    assert lifecycle.may_begin_turn(office.agent) == (not delay_ms)
    office.clock.advance(1)
    assert office.begin_turn().journal_id == 1


def test_outage_lasts_until_the_time_that_the_runner_names(office: Office) -> None:
    office.serve()
    office.end_turn(error="429", is_unavailable=True, retry_at_ms=office.clock.wall_ms() + HOUR_MS)
    office.clock.advance(HOUR_MS - 1)
    assert lifecycle.begin_turn(office.agent) is None
    office.clock.advance(1)
    office.begin_turn()


def test_one_turn_runs_at_a_time_and_only_its_own_result_ends_it(office: Office) -> None:
    """CAUSE-2."""
    office.serve()
    office.end_turn()
    request_id = office.serve()
    office.receive("kay", "More.")
    assert lifecycle.begin_turn(office.agent) is None
    lifecycle.end_turn(office.agent, 1, TurnResult(text="Late."))
    assert [turn.outcome for turn in homes.list_turns(office.agent)] == ["done", "running"]
    assert (office.get_state(request_id), office.list_mail("kay")) == ("pending", [])


def test_turn_takes_the_oldest_50_requests(office: Office) -> None:
    subjects = [office.network.send("kay", "clerk", str(number)).ids[0] for number in range(51)]
    office.tick()
    assert [row["id"] for row in json.loads(office.begin_turn().causes)] == subjects[:50]


def test_repeat_takes_on_no_new_request(office: Office) -> None:
    """CAUSE-2."""
    request_id = office.serve()
    office.end_turn(error="paused", is_stopped=True)
    office.receive("kay", "More.")
    assert [row["id"] for row in json.loads(office.begin_turn().causes)] == [request_id]


@pytest.mark.parametrize(("depths", "expected"), [((3, 5), 6), ((5, 0), 1)])
def test_turn_extends_its_longest_chain_unless_a_person_starts_a_new_one(
    office: Office, depths: tuple[int, int], expected: int
) -> None:
    """CAUSE-4."""
    for depth in depths:
        office.change_cause(office.receive("kay", "Work."), depth=depth)
    assert office.begin_turn().depth == expected


def test_summary_and_error_of_a_turn_are_masked(office: Office) -> None:
    office.serve()
    lifecycle.record_summary(office.agent, f"Used {CREDENTIAL}.")
    office.end_turn(error=f"{CREDENTIAL} was refused")
    [turn] = homes.list_turns(office.agent)
    assert (turn.summary, turn.error) == ("Used [secret].", "[secret] was refused")
    with pytest.raises(UsageError):
        lifecycle.record_summary(office.agent, "Late.")


def test_request_that_is_set_aside_gets_one_notice_and_no_fourth_turn(office: Office) -> None:
    """CAUSE-3."""
    request_id = office.receive("kay", Question(text="Price?"))
    for _ in range(3):
        office.begin_turn()
        office.end_turn(error="crash", is_killed=True)
    office.tick(HOUR_MS)
    assert (office.get_state(request_id), office.list_mail("kay")) == ("failed", ["note"])
    assert lifecycle.begin_turn(office.agent) is None
