"""Times at the edges of the range that a system can convert."""

from __future__ import annotations

from datetime import datetime, timedelta

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from peer.home.schedule import Schedule
from peer.home.text import format_timestamp
from peer.platform.dates import MAX_TIMESTAMP_MS, convert_to_local_time
from soma_protocol import DAY_MS, HOUR_MS


@given(st.integers(0, MAX_TIMESTAMP_MS))
@example(MAX_TIMESTAMP_MS)
@example(0)
@example(-DAY_MS)
def test_any_timestamp_can_be_shown_in_utc_and_local_time(timestamp_ms: int) -> None:
    moment = datetime.fromisoformat("1970-01-01T00:00Z") + timedelta(seconds=timestamp_ms // 1000)
    assert datetime.fromisoformat(format_timestamp(timestamp_ms)) == moment
    assert convert_to_local_time(moment) == moment


@pytest.mark.parametrize("zone", ["", "Europe/Berlin"])
def test_cron_schedule_has_a_next_tick(zone: str) -> None:
    now_ms = 1_800_000_000_000
    assert now_ms < Schedule("0 */6 * * *", zone).next_ms(now_ms) <= now_ms + 6 * HOUR_MS
