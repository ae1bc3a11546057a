"""Drive the dashboard in Chromium."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from tests.support.peer_cli import PeerCli
from tests.support.polling import wait_until
from tests.support.processes import ChildProcess
from tests.support.servers.ports import reserve_port

BROWSER = shutil.which("chromium") or shutil.which("google-chrome")
DRIVER = shutil.which("chromedriver")
NEEDS_BROWSER = pytest.mark.skipif(
    not (BROWSER and DRIVER) and not os.environ.get("REQUIRE_BROWSER"),
    reason="needs the packages chromium and chromium-driver",
)
VIEWPORTS = [(1280, "light"), (1280, "dark"), (390, "light"), (390, "dark")]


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

    def press(self, label: str, awaited: str = ".form-result") -> None:
        """Submit a form with the button that has a label, and wait for a part of the next page."""
        url = self.driver.current_url if awaited == ".form-result" else ""
        button = self.driver.find_element("xpath", f"//button[text()='{label}']")
        button.send_keys("\n")
        self.wait_until(lambda: self.driver.current_url != url and self.read(awaited))

    def check_layout(self, name: str) -> None:
        """Assert that the open page fits every viewport, and save screenshots if asked to."""
        for width, colours in VIEWPORTS:
            self.set_viewport(width, colours)
            page = self.driver.execute_script(
                "const {scrollWidth: width, scrollHeight: height} = document.documentElement;"
                "return {width, height}"
            )
            assert page["width"] <= width, name
            if shots := os.environ.get("WEB_SHOTS"):
                self.set_viewport(width, colours, page["height"])
                self.driver.save_screenshot(str(Path(shots) / f"{name}-{width}-{colours}.png"))
        self.set_viewport(1280, "light")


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
