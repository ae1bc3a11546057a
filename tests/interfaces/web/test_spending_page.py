"""The page Spending with the reports of other machines."""

from __future__ import annotations

import time
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from peer.home.storage.usage import RunUsage
from tests.support import homes
from tests.support.agent_machines import create_laptop
from tests.support.web_client import WebClient


@pytest.fixture
def _in_lagos() -> Iterator[None]:
    """Put the machine one hour ahead of UTC."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "Africa/Lagos")
        time.tzset()
        yield
    time.tzset()


@pytest.mark.costly
@pytest.mark.usefixtures("_in_lagos")
def test_reported_day_counts_for_the_local_day_that_it_overlaps_most(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    laptop = create_laptop(tmp_path, monkeypatch)
    server = laptop.invite("server", "--mine")
    day = datetime.now(UTC) - timedelta(5)
    with server.open("server") as worker:
        for hour in (9, 15, 23):  # The last run is after midnight in Lagos.
            at_ms = int(day.replace(hour=hour).timestamp() * 1000)
            homes.add_run(worker.home, at_ms, RunUsage(1, 1_000_000))
    server("tick")
    laptop("tick")
    web = WebClient(laptop).log_in()
    page = web.get(f"/spending?from={day.date()}&to={day.date()}")
    assert ("<h1>$3.00 " in page, "a neighbouring day" in page) == (True, True)
    assert "only their last 35 days" not in page
    page = web.get("/spending?from=1990-01-01&to=2999-01-01")
    assert ("only their last 35 days" in page, "Cost per month" in page) == (True, True)
