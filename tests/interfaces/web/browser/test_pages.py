"""Tests of the dashboard in a real browser. They need Chromium and its driver.

Without those the tests are skipped, unless REQUIRE_BROWSER is set.
Set WEB_SHOTS to a directory to save screenshots of every page at two widths, light and dark.
"""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from selenium.webdriver import ActionChains, Keys

from peer.interfaces.api.peer import Peer
from tests.support.browser import NEEDS_BROWSER, Browser, open_dashboard
from tests.support.peer_cli import PeerCli, make_network

pytestmark = [pytest.mark.integration, NEEDS_BROWSER]


@pytest.fixture(scope="module")
def cli(tmp_path_factory: pytest.TempPathFactory) -> PeerCli:
    network_cli = make_network(tmp_path_factory.mktemp("browser"))
    for name in ("kay", "smith", "warden"):
        network_cli("join", str(network_cli.share), "--name", name)
        network_cli("member", "admit", name, *(["--steward"] if name == "kay" else []))
    network_cli("tick", "--all")
    with Peer.open(home=str(network_cli.home), name="core") as core:
        insight = core.share("On SMB an open file cannot be replaced.", topics=["drives"]).ids[0]
        core.send("kay", "A name\u202e that turns, and https://example.org/" + "long" * 60)
    network_cli("tick", "--all")
    network_cli("knowledge", "rate", insight, "helped", "--as", "scout")
    network_cli("knowledge", "rate", insight, "wrong", "--reason", "mine can", "--as", "smith")
    network_cli("tick", "--all")
    return network_cli


@pytest.fixture(scope="module")
def browser(cli: PeerCli) -> Iterator[Browser]:
    with open_dashboard(cli, "kay") as window:
        yield window


def list_page_paths(browser: Browser) -> list[str]:
    """Return the path of every page, including an insight and a thread found through links."""
    paths = ["/", "/messages", "/messages/new", "/knowledge", "/network", "/spending"]
    paths += ["/requests", "/run", "/knowledge/graph", "/knowledge?q=file"]
    browser.visit("/knowledge")
    paths.append(
        browser.find("#insights .rows a").get_attribute("href").removeprefix(browser.base_url)
    )
    browser.visit("/messages")
    paths.append(browser.find(".threads a").get_attribute("href").removeprefix(browser.base_url))
    return paths


def test_every_dashboard_page_fits_phone_and_desktop_without_console_errors(
    browser: Browser,
) -> None:
    for path in list_page_paths(browser):
        browser.visit(path)
        browser.check_layout(path.strip("/").replace("/", "-")[:20] or "team")
    assert browser.console_messages == []


def test_tab_key_reaches_every_control_with_a_visible_focus(browser: Browser) -> None:
    for path in list_page_paths(browser):
        browser.visit(path)
        assert (path, browser.list_keyboard_faults()) == (path, [])


def test_first_tab_stop_skips_the_menu(browser: Browser) -> None:
    browser.visit("/knowledge")
    ActionChains(browser.driver).send_keys(Keys.TAB, Keys.ENTER, Keys.TAB).perform()
    assert browser.count("main :focus") == 1


@pytest.mark.slow
@pytest.mark.parametrize(
    ("change", "fault"),
    [
        ("link.style.translate = '400px'", "is off the screen"),
        ("link.nextElementSibling.style.translate = '-100%'", "is covered by"),
        (
            "Object.assign(heading.style, {width: '9px', overflow: 'hidden', textWrap: 'nowrap'})",
            "is clipped",
        ),
        ("link.id = 'main'", "the id main is repeated"),
        ("link.style.color = '#777'", "color-contrast"),
    ],
)
def test_layout_check_reports_a_planted_fault(browser: Browser, change: str, fault: str) -> None:
    browser.visit("/messages/new")
    # A refresh would repair the page.
    browser.driver.execute_script(
        "Idiomorph.morph = () => {};"
        "const [link, heading] = ['#menu a', 'h1'].map((css) => document.querySelector(css));"
        + change
    )
    with pytest.raises(AssertionError, match=fault):
        browser.check_layout("planted")
