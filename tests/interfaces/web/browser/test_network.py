"""Tests of the page Network in a real browser.

With WEB_SHOTS set to a directory, the slow test saves the README's picture there as network.png.
"""

from __future__ import annotations

import base64
import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from peer import Peer
from peer.home.clock import SystemClock
from peer.interfaces.views.halts import list_order_progress
from peer.interfaces.web.network.page import MEMBERS_PER_PAGE
from peer.interfaces.web.stewards import run_as_steward
from peer.interfaces.web.sync import DashboardSync
from peer.service.tick.request import request_tick
from tests.support.agent_machines import create_laptop
from tests.support.browser import NEEDS_BROWSER, Browser, open_dashboard
from tests.support.studio import Studio, simulate_studio

pytestmark = [pytest.mark.integration, NEEDS_BROWSER]


@pytest.fixture(scope="module")
def studio(tmp_path_factory: pytest.TempPathFactory) -> Studio:
    """Return a studio whose workshop has been silent for two hours."""
    with simulate_studio(tmp_path_factory.mktemp("studio"), hours=3) as network:
        network.run(2)
        network.run(4, without="workshop")
    return network


@pytest.fixture(scope="module")
def browser(studio: Studio) -> Iterator[Browser]:
    with open_dashboard(studio.laptop, "laptop") as window:
        yield window


def read_state(browser: Browser, name: str) -> str:
    return browser.read(f"#peer-{name} .status")


def test_machines_are_shown_with_their_agents_and_guests_and_bridges_as_such(
    browser: Browser,
) -> None:
    browser.visit("/network")
    assert browser.count("[id='machine:server'] :is(#peer-books, #peer-support) .beats") == 2
    assert "this machine" in browser.read("#peer-laptop")
    assert "guest" in browser.read("#peer-maria")
    assert "bridge" in browser.read("[id='machine:laptop'] [data-kind=bridge]")
    assert "printworks" in browser.read(".link-map li .cluster")
    assert browser.count(".flow[data-tone=good]") == 2
    browser.check_layout("network-dead")
    assert browser.console_messages == []


def test_dead_machine_has_a_remedy_and_its_agents_are_unreachable(browser: Browser) -> None:
    browser.visit("/network#peer-builder")
    assert browser.read("h1") == "workshop is not responding."
    states = [read_state(browser, name) for name in ("workshop", "builder", "books")]
    assert states == ["not responding", "unreachable", "idle"]
    assert "workshop has stopped writing its heartbeat" in browser.read("#peer-builder")
    assert "peer agent move" in browser.read("[id='machine:workshop'] .remedy")
    assert "missing" in browser.find("#peer-builder .beats").get_attribute("aria-label")


def test_founder_can_halt_and_resume_an_agent_with_the_keyboard(
    studio: Studio, browser: Browser
) -> None:
    browser.visit("/network#peer-books")
    browser.find("#peer-books details > summary").send_keys("\n")
    browser.find("#peer-books [name=reason]").send_keys("wrong ledger")
    browser.press("Sign and halt", within="#peer-books")
    browser.wait_until(lambda: "Not confirmed yet by books." in browser.read(".order"))
    assert "wrong ledger" in browser.read(".order")
    assert read_state(browser, "books") == "halting"
    for path, row in (("/", "#agent-books"), ("/agents/books", "#headline")):
        browser.visit(path)
        assert browser.read(f"{row} .state") == "halting"
        assert "halted" not in browser.read(row)
    browser.visit("/network#peer-books")
    studio.machines["server"]("tick", "--as", "books")
    studio.laptop("tick")
    browser.wait_until(lambda: read_state(browser, "books") == "halted")
    assert "Not confirmed" not in browser.text
    browser.find("#peer-books details > summary").send_keys("\n")
    browser.press("Sign and resume", within="#peer-books")
    browser.wait_until(lambda: read_state(browser, "books") == "resuming")
    studio.machines["server"]("tick", "--as", "books")
    studio.laptop("tick")
    browser.wait_until(lambda: not browser.count(".order"))


def test_halt_of_everything_names_the_peers_that_have_not_confirmed(browser: Browser) -> None:
    browser.visit("/network")
    browser.find(".network-heading summary").send_keys("\n")
    assert browser.read(".network-heading select") == "The whole network\nThe cluster studio"
    browser.press("Sign and halt")
    confirmation = browser.read(".form-result")
    assert "is halted" in confirmation
    assert ("--" in confirmation, "peer network show" in confirmation) == (False, False)
    browser.visit("/")
    assert "peer status" not in browser.text
    browser.visit(browser.find("#headline a[href='/network']").get_dom_attribute("href"))
    assert "scout, server, support, workshop." in browser.read(".order")
    assert not browser.count(".member details")  # Only the whole halt can be lifted.
    browser.find(".order summary").send_keys("\n")
    browser.check_layout("network-halted")
    browser.press("Sign and resume")
    browser.wait_until(lambda: read_state(browser, "laptop") == "online")


def test_halt_without_the_service_is_named_and_confirmed_at_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    laptop = create_laptop(tmp_path, monkeypatch)
    laptop.add_agent("clerk")
    laptop("tick")
    with laptop.open("kay") as host:
        for _ in range(3):
            request_tick(host)
        run_as_steward(Peer.from_local(host), ["halt", "--"], "")
    sync = DashboardSync(lambda: Peer.open(home=str(laptop.home), name="kay"), SystemClock())
    for _ in range(3):
        assert sync._sync_peer().startswith("this machine is halted")
    with laptop.open("kay") as host:
        assert [list(order.unconfirmed) for order in list_order_progress(host)] == [[]]


def test_muted_peer_is_marked_and_can_be_unmuted(browser: Browser) -> None:
    browser.visit("/network#peer-maria")
    browser.press("Mute", within="#peer-maria")
    browser.wait_until(lambda: "muted" in browser.read("#peer-maria > summary"))
    browser.press("Unmute", within="#peer-maria")
    browser.wait_until(lambda: "muted" not in browser.read("#peer-maria > summary"))


@pytest.mark.slow
def test_new_user_sees_this_machine_and_links_reach_members_on_later_pages(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tests.support.peer_cli.is_unit_test_running", lambda: True)
    laptop = create_laptop(tmp_path, monkeypatch)
    with open_dashboard(laptop, "kay") as window:
        window.visit("/network")
        assert "this machine" in window.read("#peer-kay")
        assert "Halt everything" in window.text
        window.check_layout("network-empty")
        for index in range(MEMBERS_PER_PAGE):
            laptop.add_agent(f"agent{index:02}")
        window.visit("/")
        window.visit(f"/network#peer-agent{index}")
        window.wait_until(lambda: "Reputation" in window.read(f"#peer-agent{index}"))
        window.check_layout("network-second-page")


@pytest.mark.slow
def test_bars_show_a_day_with_an_outage(tmp_path: Path) -> None:
    with simulate_studio(tmp_path, hours=25) as network:
        network.run(18)
        network.run(7, without="workshop")
        network.run(10)
        network.run(14)
        network.laptop("knowledge", "add", "The new catalogue has 48 pages.")
        network.partner("knowledge", "add", "Matte paper needs a day to dry.", "--as", "press")
        network.run(1)
    with open_dashboard(network.laptop, "laptop") as window:
        window.visit("/network")
        window.wait_until(lambda: "2 peers online" in window.read(".link-map"))
        labels = [
            window.find(f"#peer-{name} .beats").get_attribute("aria-label")
            for name in ("server", "workshop")
        ]
        assert ["missing" in label for label in labels] == [False, True]
        window.check_layout("network")
        if shots := os.environ.get("WEB_SHOTS"):
            save_picture(window, Path(shots, "network.png"))


def save_picture(browser: Browser, path: Path) -> None:
    """Save the page down to its legend, without its margins."""
    main, legend = browser.find("main").rect, browser.find(".beats-legend").rect
    height = legend["y"] + legend["height"] + 20
    clip = {"x": main["x"], "y": 0, "width": main["width"], "height": height, "scale": 1}
    options = {"clip": clip, "captureBeyondViewport": True}
    picture = browser.driver.execute_cdp_cmd("Page.captureScreenshot", options)
    path.write_bytes(base64.b64decode(picture["data"]))
