"""Tests of the dashboard in a real browser. They need Chromium and its driver.

Without those the tests are skipped, unless REQUIRE_BROWSER is set.
Set WEB_SHOTS to a directory to save screenshots of every page at two widths, light and dark.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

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
    paths += ["/knowledge/graph", "/knowledge?q=file"]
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


def test_live_update_shows_question_and_preserves_typed_reply(
    cli: PeerCli, browser: Browser
) -> None:
    browser.visit("/")
    assert "asks you" not in browser.text
    with Peer.open(home=str(cli.home), name="core") as core:
        core.send("kay", "Which drive may I empty?", kind="question")
        cli("tick", "--as", "kay")
        # The conversations may show the question earlier, because its sender is in this home.
        browser.wait_until(lambda: "1 item needs your attention" in browser.driver.title)
        assert "Which drive may I empty?" in browser.find("#attention").text
        field = browser.find("#attention input[name=text]")
        field.send_keys("the sec")
        core.send("kay", "And which one may I fill?", kind="question")
        cli("tick", "--as", "kay")
        browser.wait_until(lambda: "2 items need your attention" in browser.driver.title)
        field.send_keys("ond\n")
        browser.wait_until(lambda: "delivered to core" in browser.text)
        core.tick()
        assert [message.text for message in core.inbox()] == ["the second"]
    assert browser.console_messages == []


def test_steward_can_halt_and_resume_peer_with_keyboard_only(
    cli: PeerCli, browser: Browser
) -> None:
    browser.visit("/network#scout")
    for label, expected in (
        ("Sign and halt", "halted"),
        ("Sign and resume", "peer resume scout"),
    ):
        line = "return document.querySelector('#scout > summary')"
        browser.driver.execute_script(line).send_keys("\n")
        browser.find("#scout details > summary").send_keys("\n")
        button = browser.find("#scout details[open] button")
        assert button.text == label
        button.send_keys("\n")
        browser.wait_until(lambda expected=expected: expected in browser.text)  # type: ignore[misc]
    browser.wait_until(lambda: cli("network", "show", "--json").json["halts"] == [])


def test_open_page_syncs_shows_an_outage_and_logs_out(tmp_path: Path) -> None:
    cli = make_network(tmp_path)
    with open_dashboard(cli, "core") as window:
        window.visit("/messages")
        cli("send", "core", "The kiln is hot.", "--as", "scout")
        window.wait_until(lambda: window.read("nav [href='/messages'] .attention"))
        unmounted = cli.share.rename(tmp_path / "unmounted")
        window.wait_until(lambda: window.read("#sync"))
        window.check_layout("sync-failed")
        unmounted.rename(cli.share)
        window.wait_until(lambda: not window.read("#sync"))
        window.find(".logout button").click()
        window.wait_until(lambda: window.driver.current_url.endswith("/logout"))
        window.visit("/messages")
        assert not window.read("nav")


def test_nine_open_dashboard_tabs_do_not_stop_a_tenth_from_loading(browser: Browser) -> None:
    """A browser allows six connections per host, and each visible page holds one."""
    first = browser.driver.current_window_handle
    for _ in range(9):
        browser.driver.switch_to.new_window("tab")
        browser.visit("/network")
        assert "Peers of lab" in browser.text
    for handle in browser.driver.window_handles:
        if handle != first:
            browser.driver.switch_to.window(handle)
            browser.driver.close()
    browser.driver.switch_to.window(first)
