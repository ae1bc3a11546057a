"""A wider grant needs a new confirmation on the standby, and a narrower one none (STANDBY-2)."""

from __future__ import annotations

import pytest

from peer.agents.definition.config import AgentConfig, Condition, Connection, Routine, Rule
from peer.agents.standby.grants import list_wider_keys
from soma_protocol.records import replace


def refunds(per_day=10, limit="50"):
    return Rule(call="POST /refunds", per_day=per_day, fields=(Condition(name="sum", max=limit),))


def shop(**fields):
    base = Connection(name="shop", url="https://shop.example", allow=(refunds(),), tools=("a", "b"))
    return {"connections": (replace(base, **fields),)}


def routine(**fields):
    base = Routine(name="sales", text="Report.", every="1h", when="check", mail="post")
    return {"routines": (replace(base, **fields),)}


BEFORE = AgentConfig(
    directory="/agents/books",
    engines=("claude", "codex"),
    accept_from=("ann", "bob"),
    hosts=("a.example",),
    lead=True,
    **shop(),
    **routine(),
)


@pytest.mark.parametrize(
    "change",
    [
        {"accept_from": ()},
        {"accept_from": ("ann", "eve")},
        {"accept_from": ("all",)},
        {"engines": ("gemini",)},
        {"engines": (), "command": "cat"},
        {"hosts": ("b.example",)},
        {"is_unconfined": True},
        {"max_turns": 101},
        {"linked_insights": True},
        {"connections": ()},  # It then reads the insights of linked clusters.
        shop(url="https://other.example"),
        shop(tools=()),
        shop(reads=("POST /refunds",)),
        shop(allow=("POST /refunds",)),
        shop(allow=(refunds(per_day=0),)),
        shop(allow=(refunds(limit="100"),)),
        shop(allow=(refunds(per_day=9), refunds(per_day=8))),
        routine(when="other"),
        routine(every="1m"),
        routine(engines=("gemini",)),
    ],
)
def test_wider_grant_needs_a_confirmation(change):
    assert list_wider_keys(BEFORE, replace(BEFORE, **change))


@pytest.mark.parametrize(
    "change",
    [
        {},
        {"accept_from": ("ann",)},
        {"engines": ("codex",)},
        {"hosts": (), "lead": False, "max_turns": 5},
        {"role": "Another role.", "project": "birch", "keep_days": 30},
        {"connections": (), "linked_insights": False},
        {"routines": ()},
        shop(description="Be careful.", tools=("a",)),
        shop(allow=()),
        shop(allow=(refunds(per_day=5, limit="9.5"),)),
        routine(text="Another text."),
        routine(when="", every="2h", mail=""),
    ],
)
def test_narrower_grant_or_changed_text_needs_no_confirmation(change):
    assert list_wider_keys(BEFORE, replace(BEFORE, **change)) == []
