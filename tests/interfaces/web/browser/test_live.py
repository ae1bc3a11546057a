"""An open page is current or says that it is not, and an update loses no input."""

from __future__ import annotations

import time
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from threading import Event

import pytest

from peer.agents.requests.board import Board
from peer.home.clock import SystemClock
from peer.interfaces.api.peer import Peer
from peer.interfaces.web import pages, requests
from soma_protocol import HOUR_MS
from soma_protocol.errors import SomaError
from tests.support.browser import NEEDS_BROWSER, Browser, open_dashboard, serve_without_ticks
from tests.support.peer_cli import PeerCli, make_network

pytestmark = [pytest.mark.integration, NEEDS_BROWSER]
FAST_TIMERS = """
const {setInterval: repeat, setTimeout: delay} = window;
window.setInterval = (action, ms, ...rest) => repeat(action, ms / 20, ...rest);
window.setTimeout = (action, ms, ...rest) => delay(action, ms / 4, ...rest);
"""
POST_FORM = """
const body = new URLSearchParams(arguments[1]);
const reply = await fetch(arguments[0], {method: "POST", body, headers: {"x-no-redirect": "1"}});
return reply.headers.get("location");
"""


@pytest.fixture(scope="module")
def cli(tmp_path_factory: pytest.TempPathFactory) -> PeerCli:
    return make_network(tmp_path_factory.mktemp("live"))


@pytest.fixture(scope="module")
def browser(cli: PeerCli) -> Iterator[Browser]:
    with serve_without_ticks(cli, "core") as window:
        script = {"source": FAST_TIMERS}
        window.driver.execute_cdp_cmd("Page.addScriptToEvaluateOnNewDocument", script)
        yield window


@pytest.fixture
def late_evening(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Choose a zone in which it is half past eleven at night."""
    now = datetime.now(UTC)
    behind_minutes = (now.hour * 60 + now.minute + 30) % 1440 or 1
    with monkeypatch.context() as patch:
        patch.setenv("TZ", f"LATE{behind_minutes // 60}:{behind_minutes % 60:02}")
        time.tzset()
        yield
    time.tzset()


def ask(cli: PeerCli, text: str) -> str:
    with Peer.open(home=str(cli.home), name="scout") as scout:
        message_id = scout.send("core", text, kind="question").ids[0]
    cli("tick", "--as", "core")
    return message_id


def test_update_keeps_each_answer_with_its_question(cli: PeerCli, browser: Browser) -> None:
    browser.visit("/")
    first = ask(cli, "Which drive may I empty?")
    browser.wait_until(lambda: "may I empty" in browser.read("#attention"))
    browser.find(f"#a-{first}").send_keys("the old one")
    second = ask(cli, "Which one may I fill?")
    browser.wait_until(lambda: "may I fill" in browser.read("#attention"))
    field = browser.find(f"#a-{second}")
    field.send_keys("the sec")

    cli("message", "reply", first, "none", "--as", "core")
    browser.wait_until(lambda: "may I empty" not in browser.read("#attention"))
    assert "the old one" in browser.read("#notices")
    assert browser.driver.switch_to.active_element == field
    field.send_keys("ond\n")
    browser.wait_until(lambda: "may I fill" not in browser.read("#attention"))
    assert "the sec" not in browser.read("#notices")
    with Peer.open(home=str(cli.home), name="scout") as scout:
        scout.tick()
        assert {message.text for message in scout.inbox()} == {"none", "the second"}
    assert browser.console_messages == []


def test_confirmation_goes_and_does_not_return(cli: PeerCli, browser: Browser) -> None:
    question = ask(cli, "Is the kiln hot?")
    browser.visit("/")
    browser.find(f"#a-{question}").send_keys("yes\n")
    browser.wait_until(lambda: browser.read(".form-result"))
    browser.wait_until(lambda: not browser.read(".form-result"))
    ask(cli, "Then it is time.")
    browser.wait_until(lambda: "Then it is time." in browser.text)
    assert not browser.read(".form-result")
    browser.driver.refresh()
    assert not browser.read(".form-result")


@pytest.mark.posix
@pytest.mark.usefixtures("late_evening")
def test_today_changes_at_midnight_without_an_event(
    cli: PeerCli, browser: Browser, monkeypatch: pytest.MonkeyPatch
) -> None:
    cli("send", "scout", "Good night.", "--as", "core")
    browser.visit("/messages")
    assert browser.read(".threads time").startswith("23:")
    assert "Times are in LATE (UTC-" in browser.text
    weekday = time.strftime("%a")
    read_clock = SystemClock.wall_ms
    monkeypatch.setattr(SystemClock, "wall_ms", lambda clock: read_clock(clock) + HOUR_MS)
    browser.wait_until(lambda: browser.read(".threads time").startswith(f"{weekday} 23:"))


@pytest.mark.posix
@pytest.mark.usefixtures("late_evening")
def test_time_inside_a_sentence_is_in_the_zone_of_the_page(
    browser: Browser, monkeypatch: pytest.MonkeyPatch
) -> None:
    gap = f"The copy of clerk is from {datetime.now(UTC):%Y-%m-%d %H:%M} UTC."
    monkeypatch.setattr(requests, "load_board", lambda *_, **__: Board([], [gap]))
    browser.visit("/requests")
    assert ", 23:" in browser.read(".gap")
    assert " UTC" not in browser.text


def test_message_is_queued_during_an_outage_and_then_delivered(
    cli: PeerCli, browser: Browser
) -> None:
    browser.visit("/messages/new?to=scout")
    browser.find("#text").send_keys("The drive is off.")
    unmounted = cli.share.rename(cli.base / "unmounted")
    try:
        browser.press("Send", ".message .delivery")
        assert browser.read(".message .delivery b") == "queued"
    finally:
        unmounted.rename(cli.share)
    cli("tick", "--as", "core")
    browser.wait_until(lambda: browser.read(".message .delivery b") == "delivered")
    browser.wait_until(lambda: "queued" not in browser.text)


def test_page_says_when_the_server_hangs_or_fails(
    browser: Browser, monkeypatch: pytest.MonkeyPatch
) -> None:
    browser.visit("/knowledge")
    released = Event()

    def hang_and_fail(*_: object) -> None:
        released.wait(60)
        raise SomaError("the home is locked")

    with monkeypatch.context() as patch:
        patch.setattr(pages, "build_page", hang_and_fail)
        browser.wait_until(lambda: "does not answer" in browser.read("#sync"))
        released.set()
        browser.wait_until(lambda: "out of date: the home is locked" in browser.read("#sync"))
    browser.wait_until(lambda: not browser.read("#sync"))
    assert all("409" in message for message in browser.console_messages)


def test_nine_open_dashboard_tabs_do_not_stop_a_tenth_from_loading(browser: Browser) -> None:
    """A browser allows six connections per host, and each visible page holds one."""
    first = browser.driver.current_window_handle
    for _ in range(9):
        browser.driver.switch_to.new_window("tab")
        browser.visit("/knowledge")
        assert browser.read("nav [aria-current]") == "Knowledge"
    for handle in browser.driver.window_handles:
        if handle != first:
            browser.driver.switch_to.window(handle)
            browser.driver.close()
    browser.driver.switch_to.window(first)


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


def test_failure_stays_until_it_is_dismissed_and_a_warning_goes(
    cli: PeerCli, browser: Browser
) -> None:
    browser.visit("/")
    fields = {"id": "aaaa, bbbb, cccc, dddd", "next": "/"}
    browser.visit(browser.driver.execute_script(POST_FORM, "/run/request/cancel", fields))
    browser.wait_until(lambda: "4 of 4 are not cancelled" in browser.read(".has-problem"))
    browser.check_layout("failure")
    question = ask(cli, "Is the drive back?")
    browser.wait_until(lambda: browser.count(f"#a-{question}"))
    unmounted = cli.share.rename(cli.base / "unmounted")
    browser.find(f"#a-{question}").send_keys("no\n")
    browser.wait_until(lambda: browser.count(".form-result") == 2)
    unmounted.rename(cli.share)
    assert "queued" in browser.read(".form-result")
    browser.wait_until(lambda: browser.count(".form-result") == 1)
    assert "4 of 4 are not cancelled" in browser.read(".has-problem")
    browser.find(".form-result button").send_keys("\n")
    assert not browser.count(".form-result")
