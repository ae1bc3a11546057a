"""Long lists of requests, and the tree of a long one, in a real browser."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from peer import Peer, Turn
from peer.agents.turn import run_turn_in_process
from tests.support.agent_machines import Machine, create_laptop
from tests.support.browser import NEEDS_BROWSER, Browser, open_dashboard
from tests.support.harness import in_process
from tests.support.turns import AcceptingService

pytestmark = [pytest.mark.integration, NEEDS_BROWSER]
DEFINITION = 'connections.shop = { url = "https://shop.test", allow = ["POST /notes"] }\n'
CALLS = 45
QUEUED = 35


def write_notes(turn: Turn) -> str:
    for number in range(CALLS):
        turn.call("shop", "POST", "/notes", data=f"note {number}. " + "Some words. " * 300)
    return "All is noted. " * 1_000 + "The end."


@pytest.fixture(scope="module")
def laptop(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Machine]:
    with pytest.MonkeyPatch.context() as patch:
        machine = create_laptop(tmp_path_factory.mktemp("requests"), patch)
        (machine.base / "clerk").mkdir()
        (machine.base / "clerk/agent.toml").write_text(DEFINITION)
        machine.add_agent("clerk")
        machine("send", "clerk", "Write the notes.", "--kind", "question")
        # A tick in another process would start the agent's own command.
        in_process.run_command(["tick"], b"", machine.environment, machine.base)
        with machine.open("clerk") as agent:
            run_turn_in_process(agent, write_notes, Peer.from_local, lambda _: AcceptingService())
        machine("agent", "pause", "clerk")
        machine("charter", "goal", "add", "sell", "Sell more.")
        with Peer.open(home=str(machine.home), name="kay") as kay:
            for number in range(QUEUED):
                kay.send("clerk", f"Has order {number} left?", kind="question")
        machine("tick")
        yield machine


@pytest.fixture(scope="module")
def browser(laptop: Machine) -> Iterator[Browser]:
    with open_dashboard(laptop, "kay") as window:
        yield window


def read_all_parts(browser: Browser, part: str, pager: str) -> list[str]:
    """Follow a pager to its end, and return the whole text of an element on each page."""
    texts = []
    while True:
        script = "return document.querySelector(arguments[0]).textContent"
        texts.append(browser.driver.execute_script(script, part))
        assert len(browser.driver.page_source.encode()) < 150_000
        if not browser.count(f"{pager} [rel=next]"):
            return texts
        browser.driver.get(browser.find(f"{pager} [rel=next]").get_attribute("href"))


@pytest.mark.parametrize("view", ["open", "goals"])
def test_every_open_request_is_on_one_page_of_the_list(browser: Browser, view: str) -> None:
    browser.visit(f"/requests?view={view}")
    assert "1\N{EN DASH}30 of " in browser.read("#pager-page")
    browser.check_layout(f"requests-{view}")
    text = "".join(read_all_parts(browser, "#requests", "#pager-page"))
    assert [text.count(f"order {number} left") for number in range(QUEUED)] == [1] * QUEUED


def test_every_step_and_the_end_of_a_long_reply_can_be_reached(browser: Browser) -> None:
    browser.visit("/requests?view=finished")
    address = browser.find(".requests a").get_attribute("href")
    browser.driver.get(address)
    assert "The end." in read_all_parts(browser, "#reply", "#pager-reply")[-1]
    parts = read_all_parts(browser, "#tree", "#pager-page")
    assert "(continued)" in parts[1]
    assert all(f"note {number}." in "".join(parts) for number in range(CALLS))
    browser.check_layout("request-continued")
    assert browser.console_messages == []
