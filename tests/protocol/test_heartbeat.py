"""Field validation of heartbeats. Shared rules are in `test_peer_documents`."""

from __future__ import annotations

from typing import Any

import pytest

from soma_protocol import limits
from soma_protocol.canonical import encode
from soma_protocol.errors import RuleError
from soma_protocol.peer_documents import (
    FeedHead,
    Heartbeat,
    validate_extra_fields,
    verify_heartbeat,
)
from soma_protocol.records import record
from tests.support.samples import (
    AUTHOR,
    CORE,
    EPOCH,
    HASH,
    HEARTBEAT,
    LATER_EPOCH,
    NETWORK,
    sign_with_overrides,
)

FEED: dict[str, Any] = {"epoch": LATER_EPOCH, "seq": 3, "hash": HASH, "floor": 1}
NAMES = [f"peer-{number}" for number in range(limits.pending_recipients_max)]


def verify_with(**overrides: Any) -> Heartbeat:
    return verify_heartbeat(
        encode(sign_with_overrides(HEARTBEAT, CORE, **overrides)), NETWORK, AUTHOR
    )


def test_omitted_optional_heartbeat_fields_get_defaults() -> None:
    """HB-1."""
    heartbeat = verify_with(
        earlier_epochs=None,
        halted=None,
        software=None,
        feed=None,
        pending_recipients=None,
        heads=None,
    )
    assert (heartbeat.earlier_epochs, heartbeat.halted, heartbeat.software) == ((), False, "")
    assert (heartbeat.feed, heartbeat.pending_recipients, heartbeat.heads) == (None, (), ())
    assert verify_with(feed={"epoch": LATER_EPOCH, "seq": 3, "hash": HASH}).feed == FeedHead(**FEED)


def test_heartbeat_with_unknown_lifecycle_state_is_accepted() -> None:
    """HB-1: a peer that runs a newer version must not appear dead."""
    assert verify_with(lifecycle="dreaming").lifecycle == "dreaming"


@pytest.mark.parametrize(
    "overrides",
    [
        {"author": AUTHOR + "\n"},
        {"epoch": EPOCH[1:]},
        {"epoch": EPOCH.upper()},
        {"earlier_epochs": [EPOCH[1:]]},
        {"earlier_epochs": [EPOCH] * (limits.earlier_epochs_max + 1)},
        {"seq": 0},
        {"seq": "7"},
        {"seq": True},
        {"tick": -1},
        {"at": -1},
        {"next_tick_ms": -1},
        {"lifecycle": "Idle"},
        {"lifecycle": ""},
        {"halted": 1},
        {"halted": "no"},
        {"software": "a\nb"},
        {"software": "x" * 501},
        {"feed": []},
        {"feed": {**FEED, "seq": 0}},
        {"feed": {**FEED, "hash": HASH[1:]}},
        {"feed": {"epoch": LATER_EPOCH, "seq": 3}},
        {"pending_recipients": ["Core"]},
        {"pending_recipients": "librarian"},
        {"pending_recipients": [*NAMES, "core"]},
        {"heads": [1]},
        {"heads": {}},
        {"heads": [{}] * (limits.heads_max + 1)},
    ],
    ids=lambda overrides: repr(overrides)[:60],
)
def test_heartbeat_with_malformed_field_is_rejected(overrides: dict[str, Any]) -> None:
    """HB-1."""
    with pytest.raises(RuleError) as caught:
        verify_with(**overrides)
    assert caught.value.rule == "HB-1"


def test_heartbeat_with_fields_at_their_size_limits_is_accepted() -> None:
    """HB-1."""
    heartbeat = verify_with(
        pending_recipients=NAMES,
        heads=[{}] * limits.heads_max,
        earlier_epochs=[EPOCH] * 64,
        software="x" * 500,
    )
    assert len(heartbeat.pending_recipients) == limits.pending_recipients_max


@pytest.mark.parametrize(("name", "rule"), [("nul", "NAME-3"), ("all", "NAME-4")])
def test_heartbeat_listing_a_reserved_name_as_mail_recipient_is_rejected(
    name: str, rule: str
) -> None:
    """NAME-3, NAME-4."""
    with pytest.raises(RuleError) as caught:
        verify_with(pending_recipients=[name])
    assert caught.value.rule == rule


@record(kw_only=True)
class MoodField:
    mood: FeedHead | None = None


def validate_with(**overrides: Any) -> Heartbeat:
    return validate_extra_fields(verify_with(**overrides), {"mood": MoodField}.get)


def test_extra_field_is_validated_only_if_its_type_is_known() -> None:
    """HB-1."""
    assert validate_with(mood=FEED, other=7).extra_fields == {"mood": FeedHead(**FEED)}
    assert validate_with(extra_fields=7) == validate_with(extra_fields={"mood": FEED})
    with pytest.raises(RuleError, match=r"HB-1.*mood\.seq"):
        validate_with(mood={**FEED, "seq": 0})


def test_heartbeat_of_version_0_4_is_read_as_that_of_no_agent() -> None:
    """FORMAT-3."""
    use = {"id": "a" * 26, "trigger": "start", "times": 1, "at": 0}
    assert validate_with(insight_uses=[use]) == validate_with()
    assert validate_with().agent is None
