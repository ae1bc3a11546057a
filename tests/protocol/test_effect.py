"""Effects are a closed set of named, immutable values."""

from __future__ import annotations

from dataclasses import FrozenInstanceError
from typing import get_args

import pytest

from soma_protocol.effect import (
    Effect,
    Escalate,
    Publish,
    RecordEscalation,
    ResolveAlert,
    Send,
    StoreKnowledge,
)
from tests.support.samples import BODIES, RECIPIENT

EFFECTS: list[Effect] = [
    Send(to=RECIPIENT, body=BODIES[0]),
    Publish(body=BODIES[0]),
    StoreKnowledge(),
    Escalate(text="The disk is full.", remedy="Make room."),
    ResolveAlert(target="a" * 26),
    RecordEscalation(topic="escalation:files"),
]


def test_every_type_of_message_handler_effect_has_its_expected_name() -> None:
    """AUTO-1."""
    assert tuple(map(type, EFFECTS)) == get_args(Effect)
    names = [effect.name for effect in EFFECTS]
    assert names == [
        *(
            "send",
            "publish",
            "store-knowledge",
            "escalate",
        ),
        *("resolve-alert", "record-escalation"),
    ]


def test_message_handler_effects_are_immutable_hashable_values() -> None:
    assert Send(to=RECIPIENT, body=BODIES[0]) == EFFECTS[0] != Send(to=RECIPIENT, body=BODIES[1])
    assert len(set(EFFECTS)) == len(EFFECTS)
    with pytest.raises(FrozenInstanceError):
        EFFECTS[0].to = "core@lab.eu"  # type: ignore[misc]


def test_escalation_to_a_human_has_warning_level_by_default() -> None:
    assert Escalate(text="x", remedy="y").severity == "warn"
