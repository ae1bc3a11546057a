"""In a simulation, a function stands in for a connection."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from peer import (
    AgentGroup,
    Call,
    CallError,
    OwnerMessage,
    Scenario,
    StandIn,
    Turn,
    UsageError,
    simulate,
)

AGENT = """\
def turn(turn):
    return turn.call("mail", "send", data={"to": "kay"})

def mail(call):
    return {"sent": call.data}
"""
SCENARIO = """\
duration = "1h"
messages = [{ to = "clerk", text = "Write." }]
[[agents]]
name = "clerk"
function = "agent.py:turn"
connections.mail = { function = "agent.py:%s", mcp = true }
"""


def refund(turn: Turn) -> str:
    try:
        return str(turn.call("shop", "POST", "/refunds", data="order=1042"))
    except CallError as error:
        return f"{error.state} {error.status}"


@pytest.mark.parametrize(
    ("options", "outcome", "call_count", "summaries"),
    [
        ({"allow": ["POST /refunds"]}, "paid", 1, ["paid"]),
        ({"allow": ["*"]}, (409, "late"), 1, ["done 409"]),
        ({"allow": ["*"]}, ConnectionRefusedError(), 1, ["failed 0"]),
        ({"allow": ["*"]}, TimeoutError(), 1, ["", "denied 0"]),
        ({}, "paid", 1, ["", "paid"]),
        ({"owner": "denies"}, "paid", 0, ["", "denied 0"]),
        ({"owner": "ignores"}, "paid", 0, [""]),
    ],
)
def test_call_passes_the_real_rules(
    options: dict[str, Any], outcome: object, call_count: int, summaries: list[str]
) -> None:
    calls: list[Call] = []

    def shop(call: Call) -> object:
        calls.append(call)
        if isinstance(outcome, Exception):
            raise outcome
        return outcome

    clerk = AgentGroup("clerk", refund, connections={"shop": StandIn(shop, **options)})
    messages = [OwnerMessage("clerk", "Refund it.")]
    result = simulate(Scenario(agents=[clerk], messages=messages, duration="1h"))
    assert (len(calls), [turn.summary for turn in result.turns]) == (call_count, summaries)


def test_scenario_file_names_the_function(tmp_path: Path) -> None:
    (tmp_path / "agent.py").write_text(AGENT)
    path = tmp_path / "scenario.toml"
    path.write_text(SCENARIO % "mail")
    assert "kay" in simulate(path).turns[-1].summary
    path.write_text(SCENARIO % "absent")
    with pytest.raises(UsageError, match=r"scenario\.toml, line 6"):
        simulate(path)
