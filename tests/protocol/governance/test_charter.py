"""Field validation of the charter's goals, values and scope."""

from __future__ import annotations

from typing import Any

import pytest

from soma_protocol import limits, wire
from soma_protocol.canonical import encode
from soma_protocol.errors import RuleError
from soma_protocol.governance.documents import Charter, Goal
from tests.support.samples import CHARTER

GOAL = {"id": "g", "text": "A goal."}
REQUIRED_FIELDS = {"type", "network", "version", "at"}


def parse_with(**overrides: Any) -> Charter:
    return wire.validate(Charter, encode({**wire.dump(CHARTER), **overrides}), "AUTH-1")


def test_parsed_charter_keeps_goals_in_order_even_with_unknown_goal_states() -> None:
    """AUTH-1."""
    assert parse_with() == CHARTER
    charter = parse_with(goals=[GOAL, {**GOAL, "state": "retired"}, {**GOAL, "state": "paused"}])
    assert [goal.state for goal in charter.goals] == ["active", "retired", "paused"]
    assert charter.goals[0] == Goal(id="g", text="A goal.")


@pytest.mark.parametrize(
    "overrides",
    [
        {"scope": ""},
        {"scope": "Lab"},
        {"scope": "core@"},
        {"version": 0},
        {"at": "now"},
        {"goals": [{"id": "g"}]},
        {"goals": [{"text": "A goal."}]},
        {"goals": [{**GOAL, "id": ""}]},
        {"goals": [{**GOAL, "state": "Active"}]},
        {"goals": [GOAL] * (limits.goals_max + 1)},
        {"goals": "g"},
        {"values": ["a\nb"]},
        {"values": [1]},
        {"values": ["v" * 501]},
        {"values": ["v"] * (limits.goals_max + 1)},
    ],
    ids=lambda overrides: repr(overrides)[:50],
)
def test_charter_with_malformed_field_is_rejected(overrides: dict[str, Any]) -> None:
    """AUTH-1."""
    with pytest.raises(RuleError) as caught:
        parse_with(**overrides)
    assert caught.value.rule == "AUTH-1"


def test_charter_defaults_optional_fields_and_may_apply_to_one_region_or_peer() -> None:
    """AUTH-1."""
    minimal = {name: value for name, value in wire.dump(CHARTER).items() if name in REQUIRED_FIELDS}
    empty = wire.validate(Charter, encode(minimal), "AUTH-1")
    assert (empty.scope, empty.prev, empty.goals, empty.values) == ("*", None, (), ())
    assert [parse_with(scope=scope).scope for scope in ("eu.acme", "core@lab.eu")]
