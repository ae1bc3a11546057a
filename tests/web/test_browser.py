"""Tests of the dashboard in a real browser. They need Chromium and its driver.

Set WEB_SHOTS to a directory to save screenshots of every page at two widths, light and dark.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from peer.api.peer import Peer
from tests.support.peer_cli import PeerCli, make_network
from tests.support.web_client import find_free_port

BROWSER = shutil.which("chromium") or shutil.which("google-chrome")
DRIVER = shutil.which("chromedriver")
pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(
        not (BROWSER and DRIVER), reason="needs the packages chromium and chromium-driver"
    ),
]
VIEWPORTS = [(1280, "light"), (1280, "dark"), (390, "light"), (390, "dark")]


class Browser:
    """A browser window that is logged in to kay's dashboard."""

    def __init__(self, link: str) -> None:
        from selenium import webdriver

        options = webdriver.ChromeOptions()
        options.binary_location = str(BROWSER)
        for flag in ("--headless=new", "--disable-gpu", "--hide-scrollbars"):
            options.add_argument(flag)
        if os.geteuid() == 0:  # Chromium needs this to start as root.
            options.add_argument("--no-sandbox")
        options.set_capability("goog:loggingPrefs", {"browser": "ALL"})
        service = webdriver.ChromeService(executable_path=str(DRIVER))
        self.driver = webdriver.Chrome(options=options, service=service)
        self.base_url = link.partition("/enter")[0]
        self.driver.get(link)
        self.wait_until(lambda: self.driver.title.endswith("· lab"))

    def wait_until(self, condition: Callable[[], object]) -> None:
        """Wait at most a minute for a condition to become true."""
        deadline = time.monotonic() + 60
        while not condition():
            assert time.monotonic() < deadline, self.text
            time.sleep(0.02)

    def visit(self, path: str) -> None:
        self.driver.get(self.base_url + path)

    def find(self, css: str) -> Any:
        return self.driver.find_element("css selector", css)

    def read(self, css: str) -> str:
        """Return an element's text in one step, because a live page may replace the element."""
        script = "return document.querySelector(arguments[0])?.innerText ?? ''"
        return str(self.driver.execute_script(script, css))

    @property
    def text(self) -> str:
        return self.read("body")

    @property
    def console_messages(self) -> list[str]:
        """The messages logged to the browser's console since the last access."""
        return [entry["message"] for entry in self.driver.get_log("browser")]

    def set_viewport(self, width: int, colours: str) -> None:
        """Set the window's width and its preferred colour scheme."""
        size = {"width": width, "height": 900, "deviceScaleFactor": 1, "mobile": width < 500}
        self.driver.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", size)
        media = {"features": [{"name": "prefers-color-scheme", "value": colours}]}
        self.driver.execute_cdp_cmd("Emulation.setEmulatedMedia", media)


@pytest.fixture(scope="module")
def cli(tmp_path_factory: pytest.TempPathFactory) -> PeerCli:
    network_cli = make_network(tmp_path_factory.mktemp("browser"))
    for name in ("kay", "smith", "warden"):
        network_cli("join", str(network_cli.share), "--name", name)
        network_cli("admit", name, *(["--steward"] if name == "kay" else []))
    network_cli("tick", "--all")
    with Peer.open(home=str(network_cli.home), name="core") as core:
        claim = core.share("On SMB an open file cannot be replaced.", topics=["drives"]).ids[0]
        core.send("kay", "A name\u202e that turns, and https://example.org/" + "long" * 60)
    network_cli("tick", "--all")
    network_cli("knowledge", "endorse", claim, "--as", "scout")
    network_cli("knowledge", "dispute", claim, "--because", "mine can", "--as", "smith")
    network_cli("tick", "--all")
    return network_cli


@pytest.fixture(scope="module")
def browser(cli: PeerCli) -> Iterator[Browser]:
    argv = cli.build_argv("web", "--as", "kay", "--no-open", "--json", "--port", find_free_port())
    with subprocess.Popen(
        argv, env=cli.environment, cwd=cli.base, stdout=subprocess.PIPE
    ) as server:
        assert server.stdout is not None
        window = Browser(json.loads(server.stdout.readline())["link"])
        try:
            yield window
        finally:
            window.driver.quit()
            server.terminate()


def list_page_paths(browser: Browser) -> list[str]:
    """Return the path of every page, including a claim and a thread found through links."""
    paths = ["/", "/messages", "/messages/new", "/tasks", "/knowledge", "/network", "/spending"]
    browser.visit("/knowledge")
    paths.append(
        browser.find("#known .rows a").get_attribute("href").removeprefix(browser.base_url)
    )
    browser.visit("/messages")
    paths.append(browser.find(".threads a").get_attribute("href").removeprefix(browser.base_url))
    return paths


def test_every_dashboard_page_fits_phone_and_desktop_without_console_errors(
    browser: Browser,
) -> None:
    shots = os.environ.get("WEB_SHOTS")
    for path in list_page_paths(browser):
        for width, colours in VIEWPORTS:
            browser.set_viewport(width, colours)
            browser.visit(path)
            page_width = browser.driver.execute_script(
                "return document.documentElement.scrollWidth"
            )
            assert page_width <= width, path
            if shots:
                name = f"{path.strip('/').replace('/', '-')[:20] or 'now'}-{width}-{colours}.png"
                browser.driver.save_screenshot(str(Path(shots) / name))
    browser.set_viewport(1280, "light")
    assert browser.console_messages == []


def test_live_update_shows_question_and_preserves_typed_reply(
    cli: PeerCli, browser: Browser
) -> None:
    browser.visit("/")
    assert "asks you" not in browser.text
    with Peer.open(home=str(cli.home), name="core") as core:
        core.send("kay", "Which drive may I empty?", kind="question")
        cli("tick", "--as", "kay")
        browser.wait_until(lambda: "Which drive may I empty?" in browser.text)
        assert "1 item needs your attention" in browser.driver.title
        field = browser.find("#you input.answer")
        field.send_keys("the sec")
        core.send("kay", "And which one may I fill?", kind="question")
        cli("tick", "--as", "kay")
        browser.wait_until(lambda: "2 items need your attention" in browser.driver.title)
        field.send_keys("ond\n")
        browser.wait_until(lambda: "was sent" in browser.text)
        core.tick()
        assert [message.text for message in core.inbox()] == ["the second"]
    assert browser.console_messages == []


def test_dashboard_task_view_updates_live_until_the_task_is_done(
    cli: PeerCli, browser: Browser
) -> None:
    browser.visit("/")
    browser.find("body").send_keys("/")  # This key focuses the task field.
    browser.driver.switch_to.active_element.send_keys("sleep 1 second")
    browser.find("form.do button").click()
    browser.wait_until(lambda: "peer do" in browser.text)
    browser.wait_until(lambda: "done, " in browser.read("#task"))
    assert browser.console_messages == []


def test_steward_can_halt_and_resume_peer_with_keyboard_only(
    cli: PeerCli, browser: Browser
) -> None:
    browser.visit("/network#scout")
    for label, expected in (
        ("Sign and halt", "halted by a steward"),
        ("Sign and resume", "peer resume scout"),
    ):
        line = "return document.querySelector('#scout > summary')"
        browser.driver.execute_script(line).send_keys("\n")
        browser.find("#scout details > summary").send_keys("\n")
        button = browser.find("#scout details[open] button")
        assert button.text == label
        button.send_keys("\n")
        browser.wait_until(lambda expected=expected: expected in browser.text)  # type: ignore[misc]
    halts = cli("network", "show", "--json").json["halts"]
    assert halts == []


def test_nine_open_dashboard_tabs_do_not_stop_a_tenth_from_loading(browser: Browser) -> None:
    """A browser allows six connections per host, and each visible page holds one."""
    first = browser.driver.current_window_handle
    for _ in range(9):
        browser.driver.switch_to.new_window("tab")
        started = time.monotonic()
        browser.visit("/network")
        assert "Peers of lab" in browser.text
        assert time.monotonic() - started < 8
    for handle in browser.driver.window_handles:
        if handle != first:
            browser.driver.switch_to.window(handle)
            browser.driver.close()
    browser.driver.switch_to.window(first)
