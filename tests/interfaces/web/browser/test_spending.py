"""The page Spending in a real browser, on a machine in New York."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime, timedelta
from zoneinfo import ZoneInfo

import pytest
from selenium.webdriver.support.select import Select

from peer.home.storage.usage import RunUsage
from peer.interfaces.api.peer import Peer
from tests.support import homes
from tests.support.browser import NEEDS_BROWSER, Browser, open_dashboard
from tests.support.peer_cli import PeerCli, make_network

pytestmark = [pytest.mark.integration, NEEDS_BROWSER]
ZONE = ZoneInfo("America/New_York")
PROJECTS = 30
# The clocks went back on 2 November. The first two runs share a day in UTC, as do the last two.
OLD_RUNS = {(1, 23): 1, (2, 0): 2, (2, 23): 4, (3, 0): 8}


@pytest.fixture(scope="module")
def cli(tmp_path_factory: pytest.TempPathFactory) -> PeerCli:
    network = make_network(tmp_path_factory.mktemp("spending"))
    now = datetime.now(ZONE)
    runs = [
        (datetime(2025, 11, day, hour, 30, tzinfo=ZONE), dollars, "old")
        for (day, hour), dollars in OLD_RUNS.items()
    ]
    runs += [(now - timedelta(n % 20), n + 1, f"client {n + 1}") for n in range(PROJECTS)]
    with Peer.open(home=str(network.home), name="core") as peer:
        for time, dollars, project in runs:
            usage = RunUsage(1000 * dollars, 1_000_000 * dollars)
            homes.add_run(peer.home, int(time.timestamp() * 1000), usage, project)
    return network


@pytest.fixture(scope="module")
def browser(cli: PeerCli) -> Iterator[Browser]:
    with open_dashboard(PeerCli(cli.base, {**cli.env, "TZ": ZONE.key}), "core") as window:
        yield window


def show(browser: Browser, field: str, label: str) -> None:
    Select(browser.find(f"#{field}")).select_by_visible_text(label)
    address = browser.driver.current_url
    browser.find("#period-form button").send_keys("\n")
    browser.wait_until(lambda: browser.driver.current_url != address and browser.read("#groups"))


def test_all_projects_of_a_period_are_listed_with_the_figures_of_the_command(
    cli: PeerCli, browser: Browser
) -> None:
    total = cli("status", "spend", "--since", "30d", "--as", "core", "--json").json["cost"]
    browser.visit("/spending")
    show(browser, "by", "Project")
    assert "by=project&period=30d" in browser.driver.current_url
    assert browser.read("h1") == f"$22.00 today, ${total:.2f} in 30 days."
    assert f"of {PROJECTS}" in browser.read("#groups .pager")
    browser.check_layout("spending-projects")
    browser.find("#groups [rel=next]").send_keys("\n")
    browser.wait_until(lambda: "client 1\t" in browser.read("#groups"))
    show(browser, "period", "Last 7 days")
    assert (browser.count("#costs rect"), browser.count("#groups tbody tr")) == (7, 14)
    show(browser, "period", "Today")
    assert browser.read("h1") == "$22.00 today."


def test_days_are_local_ones_across_a_change_of_the_clocks(browser: Browser) -> None:
    browser.visit("/spending?from=2025-11-01&to=2025-11-03")
    browser.find("#cost-table summary").send_keys("\n")
    rows = [row.split("\t") for row in browser.read("#cost-table tbody").strip().splitlines()]
    assert [(day, cost) for day, _, cost in rows] == [
        ("3 Nov", "$8.00"),
        ("2 Nov", "$6.00"),
        ("1 Nov", "$1.00"),
    ]
    assert "only their last 35 days" not in browser.text  # All peers are on this machine.
    browser.check_layout("spending-dates")
    browser.visit("/spending?from=2025-11-02&to=2025-11-02")
    assert browser.read("h1").startswith("$6.00 ")


def test_invalid_period_keeps_its_dates_and_has_the_error_beside_the_field(
    browser: Browser,
) -> None:
    browser.visit("/spending?period=dates&from=2025-11-03&to=2025-11-01")
    assert "before the first" in browser.read("label:has(#day-to)")
    assert browser.find("#day-from").get_attribute("value") == "2025-11-03"
    browser.check_layout("spending-error")
    assert browser.console_messages == []
