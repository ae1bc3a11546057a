"""`peer web` in a real browser, where Chromium and its driver are installed.

WEB_SHOTS names a folder for pictures of every page: at two widths, light and dark.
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
LOOKS = [(1280, "light"), (1280, "dark"), (390, "light"), (390, "dark")]


class Screen:
    """A window of a browser on the pages of kay."""

    def __init__(self, link: str) -> None:
        from selenium import webdriver

        options = webdriver.ChromeOptions()
        options.binary_location = str(BROWSER)
        for word in ("--headless=new", "--disable-gpu", "--hide-scrollbars"):
            options.add_argument(word)
        if os.geteuid() == 0:  # as root it does not start otherwise
            options.add_argument("--no-sandbox")
        options.set_capability("goog:loggingPrefs", {"browser": "ALL"})
        service = webdriver.ChromeService(executable_path=str(DRIVER))
        self.driver = webdriver.Chrome(options=options, service=service)
        self.home = link.partition("/enter")[0]
        self.driver.get(link)
        self.until(lambda: self.driver.title.endswith("· lab"))

    def until(self, true: Callable[[], object]) -> None:
        """Wait until something is so, a minute at most."""
        end = time.monotonic() + 60
        while not true():
            assert time.monotonic() < end, self.text
            time.sleep(0.02)

    def go(self, path: str) -> None:
        self.driver.get(self.home + path)

    def find(self, css: str) -> Any:
        return self.driver.find_element("css selector", css)

    def read(self, css: str) -> str:
        """Found and read in one step: a live page replaces its parts between two."""
        script = "return document.querySelector(arguments[0])?.innerText ?? ''"
        return str(self.driver.execute_script(script, css))

    @property
    def text(self) -> str:
        return self.read("body")

    @property
    def complaints(self) -> list[str]:
        """What the browser wrote into its console since the last time."""
        return [one["message"] for one in self.driver.get_log("browser")]

    def look(self, width: int, colours: str) -> None:
        """A window of this width, for somebody who likes it light or dark."""
        size = {"width": width, "height": 900, "deviceScaleFactor": 1, "mobile": width < 500}
        self.driver.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", size)
        media = {"features": [{"name": "prefers-color-scheme", "value": colours}]}
        self.driver.execute_cdp_cmd("Emulation.setEmulatedMedia", media)


@pytest.fixture(scope="module")
def typist(tmp_path_factory: pytest.TempPathFactory) -> PeerCli:
    found = make_network(tmp_path_factory.mktemp("browser"))
    for name in ("kay", "smith", "warden"):
        found("join", str(found.share), "--name", name)
        found("admit", name, *(["--steward"] if name == "kay" else []))
    found("tick", "--all")
    with Peer.open(home=str(found.home), name="core") as core:
        claim = core.share("On SMB an open file cannot be replaced.", topics=["drives"]).ids[0]
        core.send("kay", "A name\u202e that turns, and https://example.org/" + "long" * 60)
    found("tick", "--all")
    found("knowledge", "endorse", claim, "--as", "scout")
    found("knowledge", "dispute", claim, "--because", "mine can", "--as", "smith")
    found("tick", "--all")
    return found


@pytest.fixture(scope="module")
def screen(typist: PeerCli) -> Iterator[Screen]:
    words = typist.build_argv(
        "web", "--as", "kay", "--no-open", "--json", "--port", find_free_port()
    )
    with subprocess.Popen(
        words, env=typist.environment, cwd=typist.base, stdout=subprocess.PIPE
    ) as served:
        assert served.stdout is not None
        found = Screen(json.loads(served.stdout.readline())["link"])
        try:
            yield found
        finally:
            found.driver.quit()
            served.terminate()


def paths(screen: Screen) -> list[str]:
    """Every page, as a reader finds them by clicking."""
    found = ["/", "/messages", "/messages/new", "/tasks", "/knowledge", "/network", "/spending"]
    screen.go("/knowledge")
    found.append(screen.find("#known .rows a").get_attribute("href").removeprefix(screen.home))
    screen.go("/messages")
    found.append(screen.find(".threads a").get_attribute("href").removeprefix(screen.home))
    return found


def test_every_page_fits_on_a_phone_and_a_desk_and_the_browser_has_nothing_to_complain_about(
    screen: Screen,
) -> None:
    shots = os.environ.get("WEB_SHOTS")
    for path in paths(screen):
        for width, colours in LOOKS:
            screen.look(width, colours)
            screen.go(path)
            wide = screen.driver.execute_script("return document.documentElement.scrollWidth")
            assert wide <= width, path
            if shots:
                name = f"{path.strip('/').replace('/', '-')[:20] or 'now'}-{width}-{colours}.png"
                screen.driver.save_screenshot(str(Path(shots) / name))
    screen.look(1280, "light")
    assert screen.complaints == []


def test_a_question_comes_in_by_itself_what_is_typed_stays_and_the_answer_goes_out(
    typist: PeerCli, screen: Screen
) -> None:
    screen.go("/")
    assert "asks you" not in screen.text
    with Peer.open(home=str(typist.home), name="core") as core:
        core.send("kay", "Which drive may I empty?", kind="question")
        typist("tick", "--as", "kay")
        screen.until(lambda: "Which drive may I empty?" in screen.text)
        assert "1 thing waits for you" in screen.driver.title
        field = screen.find("#you input.answer")
        field.send_keys("the sec")
        core.send("kay", "And which one may I fill?", kind="question")
        typist("tick", "--as", "kay")
        screen.until(lambda: "2 things wait for you" in screen.driver.title)
        field.send_keys("ond\n")
        screen.until(lambda: "on its way" in screen.text)
        core.tick()
        assert [one.text for one in core.inbox()] == ["the second"]
    assert screen.complaints == []


def test_what_should_be_done_is_done_while_one_looks_at_it(typist: PeerCli, screen: Screen) -> None:
    screen.go("/")
    screen.find("body").send_keys("/")  # to the field
    screen.driver.switch_to.active_element.send_keys("sleep 1 second")
    screen.find("form.do button").click()
    screen.until(lambda: "peer do" in screen.text)
    screen.until(lambda: "done, " in screen.read("#task"))
    assert screen.complaints == []


def test_a_steward_halts_and_resumes_somebody_with_the_keyboard_alone(
    typist: PeerCli, screen: Screen
) -> None:
    screen.go("/network#scout")
    for done, shown in (("Sign and halt", "halted by a steward"), ("Sign and resume", "go on")):
        line = "return document.querySelector('#scout > summary')"
        screen.driver.execute_script(line).send_keys("\n")
        screen.find("#scout details > summary").send_keys("\n")
        button = screen.find("#scout details[open] button")
        assert button.text == done
        button.send_keys("\n")
        screen.until(lambda shown=shown: shown in screen.text)  # type: ignore[misc]
    halts = typist("network", "show", "--json").json["halts"]
    assert halts == []


def test_nine_open_pages_do_not_hold_up_the_tenth(screen: Screen) -> None:
    """A browser has six connections for one address, and each open page wants one for itself."""
    first = screen.driver.current_window_handle
    for _ in range(9):
        screen.driver.switch_to.new_window("tab")
        began = time.monotonic()
        screen.go("/network")
        assert "Peers of lab" in screen.text
        assert time.monotonic() - began < 8
    for handle in screen.driver.window_handles:
        if handle != first:
            screen.driver.switch_to.window(handle)
            screen.driver.close()
    screen.driver.switch_to.window(first)
