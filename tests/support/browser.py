"""Drive the dashboard in Chromium."""

from __future__ import annotations

import json
import os
import shutil
import socket
import subprocess
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from threading import Thread
from typing import Any

import pytest

from peer.interfaces.locator import Locator
from peer.interfaces.web import auth
from peer.interfaces.web.server import Dashboard, serve_dashboard
from peer.interfaces.web.sync import DashboardSync
from tests.support.peer_cli import PeerCli
from tests.support.polling import wait_until
from tests.support.processes import ChildProcess
from tests.support.servers.ports import reserve_port
from tests.support.web_crawl import PAGE_LIMIT_BYTES

BROWSER = shutil.which("chromium") or shutil.which("google-chrome")
DRIVER = shutil.which("chromedriver")
AXE = Path(__file__).parents[2] / "build/axe/node_modules/axe-core/axe.min.js"
NEEDS_BROWSER = pytest.mark.skipif(
    not (BROWSER and DRIVER and AXE.exists()) and not os.environ.get("REQUIRE_BROWSER"),
    reason="needs the packages chromium and chromium-driver, and `make axe`",
)
VIEWPORTS = [(1280, "light"), (1280, "dark"), (390, "light"), (390, "dark")]
# Two runs of axe-core see both widths and both colour schemes.
_AUDITED_VIEWPORTS = [(390, "dark"), (1280, "light")]
_LAYOUT_FAULTS = Path(__file__).with_name("layout_faults.js")
_MARKUP = """
    return {
      bytes: new Blob([document.documentElement.outerHTML]).size,
      ids: [...document.querySelectorAll("[id]")].map((element) => element.getAttribute("id")),
      headings: document.querySelectorAll("h1").length,
    }"""
_AXE_FAULTS = """
    const rules = {"target-size": {enabled: true}};
    const {violations} = await axe.run({resultTypes: ["violations"], preload: false, rules});
    return violations
      .filter(({impact}) => impact === "serious" || impact === "critical")
      .flatMap(({id, nodes}) => nodes.slice(0, 3).map(
        (node) => `${id}: ${node.html.slice(0, 200)} ${node.failureSummary}`))"""
# The Tab key stops at only one button of a radio group.
_WATCH_FOCUS = """
    const controls = "a[href], button, input:not([type=radio]), select, textarea, summary";
    window.unreached = new Set([...document.querySelectorAll(controls)]
      .filter((control) => control.checkVisibility() && !control.disabled));
    window.unmarked = new Set();
    addEventListener("focusin", ({target}) => {
      unreached.delete(target);
      if (getComputedStyle(target).outlineStyle === "none") unmarked.add(target);
    });
    return unreached.size"""
_FOCUS_FAULTS = """
    const describe = (fault) => (control) => `${fault}: ${control.outerHTML.slice(0, 200)}`;
    return [
      ...[...unreached].filter((control) => control.isConnected).map(describe("not reached")),
      ...[...unmarked].map(describe("focus not visible")),
    ]"""
# A new document has no `submission`. A script that submits the form prevents the default action.
_WATCH_SUBMISSION = """
    window.submission = null;
    addEventListener("submit", (event) => { window.submission = event }, {capture: true})"""
_IS_SUBMITTED = """
    return window.submission === undefined
      || Boolean(window.submission?.defaultPrevented && !document.querySelector("form[aria-busy]"))
"""


class Browser:
    """A browser window that is logged in to a dashboard."""

    def __init__(self, link: str) -> None:
        from selenium import webdriver

        assert BROWSER, "install the package chromium"
        assert DRIVER, "install the package chromium-driver"
        options = webdriver.ChromeOptions()
        options.binary_location = BROWSER
        for flag in ("--headless=new", "--disable-gpu", "--hide-scrollbars"):
            options.add_argument(flag)
        if os.geteuid() == 0:  # Chromium needs this to start as root.
            options.add_argument("--no-sandbox")
        options.set_capability("goog:loggingPrefs", {"browser": "ALL"})
        service = webdriver.ChromeService(executable_path=DRIVER)
        self.driver = webdriver.Chrome(options=options, service=service)
        self.base_url = link.partition("/enter")[0]
        self.driver.get(link)
        self.wait_until(lambda: " · " in self.driver.title and self.read("nav"))

    def wait_until(self, condition: Callable[[], object]) -> None:
        """Wait for a condition to become true, and show the page on failure."""
        wait_until(condition, lambda: self.text)

    def visit(self, path: str) -> None:
        self.driver.get(self.base_url + path)

    def find(self, css: str) -> Any:
        return self.driver.find_element("css selector", css)

    def count(self, css: str) -> int:
        script = "return document.querySelectorAll(arguments[0]).length"
        return int(self.driver.execute_script(script, css))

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

    def set_viewport(self, width: int, colours: str, height: int = 900) -> None:
        """Set the window's size and its preferred colour scheme."""
        size = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": width < 500}
        self.driver.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", size)
        media = {"features": [{"name": "prefers-color-scheme", "value": colours}]}
        self.driver.execute_cdp_cmd("Emulation.setEmulatedMedia", media)

    def press(self, label: str, awaited: str = ".form-result", within: str = "body") -> None:
        """Submit a form with the keyboard, and wait for its outcome.

        Args:
            label: The text of the button. The first visible one is pressed.
            awaited: A selector for the expected outcome, such as `.field-error`.
            within: A selector for the part of the page that has the button.
        """
        buttons = self.find(within).find_elements(
            "xpath", f'.//button[normalize-space()="{label}"]'
        )
        button = next((button for button in buttons if button.is_displayed()), None)
        assert button is not None, f"no visible button {label!r} in:\n{self.read(within)}"
        self.driver.execute_script(_WATCH_SUBMISSION)
        button.send_keys("\n")
        self.wait_until(lambda: self.driver.execute_script(_IS_SUBMITTED))
        if awaited == ".form-result":
            assert not self.read(f"{within} .field-error")
        self.wait_until(lambda: self.read(awaited))

    def list_layout_faults(self, width: int, colours: str = "light") -> list[str]:
        """Return the covered and off-screen controls, and the clipped and overlapping texts."""
        self.set_viewport(width, colours)
        faults = self.driver.execute_script(_LAYOUT_FAULTS.read_text(), width)
        return [f"at {width} px: {fault}" for fault in faults]

    def list_keyboard_faults(self) -> list[str]:
        """Tab through the page, and return the controls that are skipped or show no focus."""
        from selenium.webdriver import ActionChains, Keys

        remaining = self.driver.execute_script(_WATCH_FOCUS)
        while remaining:
            # A date field or a scrolling box takes further presses.
            ActionChains(self.driver).send_keys(Keys.TAB * (remaining + 10)).perform()
            before, remaining = remaining, self.driver.execute_script("return unreached.size")
            if remaining == before:
                break
        return list(self.driver.execute_script(_FOCUS_FAULTS))

    def _list_markup_faults(self) -> Iterator[str]:
        markup = self.driver.execute_script(_MARKUP)
        if markup["bytes"] > PAGE_LIMIT_BYTES:
            yield f"the page has {markup['bytes']:,} bytes"
        if markup["headings"] != 1:
            yield f"the page has {markup['headings']} h1 elements"
        yield from (f"the id {id} is repeated" for id, n in Counter(markup["ids"]).items() if n > 1)

    def _list_accessibility_faults(self) -> list[str]:
        if not self.driver.execute_script("return 'axe' in window"):
            assert AXE.exists(), "axe-core is missing; run `make axe`"
            self.driver.execute_cdp_cmd("Runtime.evaluate", {"expression": AXE.read_text()})
        return list(self.driver.execute_script(_AXE_FAULTS))

    def _save_screenshots(self, folder: Path, name: str) -> None:
        for width, colours in VIEWPORTS:
            self.set_viewport(width, colours)
            height = self.driver.execute_script("return document.documentElement.scrollHeight")
            self.set_viewport(width, colours, height)
            self.driver.save_screenshot(str(folder / f"{name}-{width}-{colours}.png"))

    def check_layout(self, name: str) -> None:
        """Assert that the open page is small, accessible and legible on a phone and a desktop.

        If WEB_SHOTS names a directory, screenshots are saved in it first.
        """
        if shots := os.environ.get("WEB_SHOTS"):
            self._save_screenshots(Path(shots), name)
        faults = list(self._list_markup_faults())
        for width, colours in _AUDITED_VIEWPORTS:
            faults += self.list_layout_faults(width, colours)
            faults += [f"at {width} px: {fault}" for fault in self._list_accessibility_faults()]
        assert not faults, "\n".join([name, *faults])


@contextmanager
def open_dashboard(cli: PeerCli, name: str) -> Iterator[Browser]:
    """Start a peer's dashboard, and log a browser in to it."""
    argv = cli.build_argv("web", "--as", name, "--no-open", "--json", "--port", str(reserve_port()))
    with ChildProcess(argv, env=cli.environment, cwd=cli.base, stdout=subprocess.PIPE) as server:
        assert server.stdout is not None
        window = Browser(json.loads(server.stdout.readline())["link"])
        try:
            yield window
        finally:
            window.driver.quit()


@contextmanager
def serve_without_ticks(cli: PeerCli, name: str) -> Iterator[Browser]:
    """Do the same in this process and without a sync, so that a test controls the data."""
    folder, identity = Locator(home=str(cli.home), name=name, environment={}).identity()
    with pytest.MonkeyPatch.context() as patch, socket.create_server(("127.0.0.1", 0)) as listener:
        patch.setattr(DashboardSync, "poll", lambda *_: "")
        site = Dashboard(folder, identity, f"127.0.0.1:{listener.getsockname()[1]}")
        with site.open_peer() as peer:
            token = auth.issue_login_token(peer.home, site.clock, site.entropy)
        thread = Thread(target=serve_dashboard, args=(site, listener))
        thread.start()
        try:
            window = Browser(f"{site.origin}/enter?t={token}")
            with window.driver:
                yield window
        finally:
            assert site.server is not None
            site.server.should_exit = True
            thread.join()
