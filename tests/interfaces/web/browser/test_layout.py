"""Every page of a busy dashboard is small, legible and accessible, and so is its menu."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer import Peer
from tests.support.agent_machines import Machine, create_laptop
from tests.support.browser import NEEDS_BROWSER, serve_without_ticks
from tests.support.busy_dashboard import BUSY_PATHS, create_busy_laptop
from tests.support.web_client import WebClient
from tests.support.web_crawl import PAGE_LIMIT_BYTES, CrawledPage, crawl_pages

pytestmark = pytest.mark.integration

LONG_CLUSTER = "northern-workshop-and-warehouse"
WIDTHS = (320, 390, 640, 641, 860, 861, 1135, 1136, 1280)
# An extension's entries are links like those of the core. A refresh of the page removes these.
ADD_ENTRIES = """
    const menu = document.querySelector("#menu");
    while (menu.children.length < 10) menu.append(menu.lastElementChild.cloneNode(true))"""
SMALLEST_SIDE = """
    const boxes = [...document.querySelectorAll("#menu a")].map((a) => a.getBoundingClientRect());
    return Math.min(...boxes.flatMap(({width, height}) => [width, height]))"""
# Ten times the usual data takes about five minutes to build.
TENFOLD = pytest.param(10, marks=[pytest.mark.slow, pytest.mark.timeout(1_800)])


@pytest.fixture(scope="module", params=[1, TENFOLD])
def laptop(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Machine:
    with pytest.MonkeyPatch.context() as patch:
        return create_busy_laptop(tmp_path_factory.mktemp("busy"), patch, request.param)


@pytest.fixture(scope="module")
def pages(laptop: Machine) -> list[CrawledPage]:
    return crawl_pages(WebClient(laptop).log_in(), per_form=1, starts=BUSY_PATHS)


def test_every_route_of_a_busy_dashboard_is_linked_and_small(pages: list[CrawledPage]) -> None:
    assert [page for page in pages if page.size > PAGE_LIMIT_BYTES] == []


@pytest.mark.slow
@NEEDS_BROWSER
def test_every_page_of_a_busy_dashboard_is_legible_and_works_by_keyboard(
    laptop: Machine, pages: list[CrawledPage], subtests: pytest.Subtests
) -> None:
    with serve_without_ticks(laptop, "kay") as browser:
        for number, page in enumerate(pages):
            browser.visit(page.path)
            with subtests.test(page.path):
                browser.check_layout(f"busy-{number}")
                assert browser.list_layout_faults(320) + browser.list_keyboard_faults() == []
        assert browser.console_messages == []


@NEEDS_BROWSER
def test_menu_shows_every_entry_with_large_counts_and_a_long_name(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tests.support.peer_cli.is_unit_test_running", lambda: True)
    laptop = create_laptop(tmp_path, monkeypatch, "--cluster", LONG_CLUSTER)
    with laptop.invite("server", "--mine").open("server") as server:
        questions = [f"Has order {number} left?" for number in range(120)]
        Peer.from_local(server).send("kay", questions, kind="question")
    laptop("tick")
    with serve_without_ticks(laptop, "kay") as browser:
        browser.visit("/spending")
        assert browser.read("header b") == LONG_CLUSTER
        assert browser.read("#menu [href='/messages'] .attention").startswith("120")
        for width in WIDTHS:
            browser.driver.execute_script(ADD_ENTRIES)
            assert browser.list_layout_faults(width) == []
            if width <= 860:
                assert browser.driver.execute_script(SMALLEST_SIDE) >= 44
        browser.check_layout("menu")
