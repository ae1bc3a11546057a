"""Knowledge, goals and values in a founder's dashboard, in a real browser."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from peer.interfaces.api.peer import Peer
from tests.support.browser import NEEDS_BROWSER, Browser, open_dashboard
from tests.support.peer_cli import PeerCli

pytestmark = [pytest.mark.integration, NEEDS_BROWSER]
ROWS = "#insights .rows > li[id]"


@pytest.fixture(scope="module")
def cli(tmp_path_factory: pytest.TempPathFactory) -> PeerCli:
    cli = PeerCli(tmp_path_factory.mktemp("knowledge"))
    options = ("--as", "kay", "--cluster", "lab", "--no-passphrase", "--every", "never")
    cli("init", str(cli.share), *options)
    cli("join", str(cli.share), "--name", "scout")
    cli("member", "admit", "scout")
    cli("tick", "--all")
    with Peer.open(home=str(cli.home), name="scout") as scout:
        for number in range(45):
            text = f"The supplier of part {number} delivers within {number + 2} days."
            scout.share(text, topics=["suppliers", f"part-{number % 20}"])
    cli("tick", "--all")
    return cli


@pytest.fixture(scope="module")
def browser(cli: PeerCli) -> Iterator[Browser]:
    with open_dashboard(cli, "kay") as window:
        yield window


def open_form(browser: Browser, css: str, **texts: str) -> None:
    browser.find(f"{css} summary").send_keys("\n")
    for name, text in texts.items():
        browser.find(f"{css} [name={name}]").send_keys(text)


def search(browser: Browser, text: str) -> None:
    browser.visit("/knowledge")
    browser.find("#q").send_keys(text + "\n")
    browser.wait_until(lambda: "q=" in browser.driver.current_url and browser.count(ROWS))


def test_search_states_its_total_and_reaches_the_last_result(browser: Browser) -> None:
    search(browser, "supplier")
    assert "45 results" in browser.read("#insights h2")
    browser.check_layout("knowledge-search")
    ids: list[str] = []
    for last in (20, 40, 45):
        browser.wait_until(lambda last=last: f"–{last} of 45" in browser.read(".pager"))  # type: ignore[misc]
        ids += [
            str(row.get_attribute("id"))
            for row in browser.driver.find_elements("css selector", ROWS)
        ]
        if last < 45:
            browser.find("a[rel=next]").send_keys("\n")
    assert (len(ids), len(set(ids)), browser.count("a[rel=next]")) == (45, 45, 0)


def test_search_for_an_asterisk_lists_everything(browser: Browser) -> None:
    search(browser, "*")
    assert "everything is listed" in browser.text
    assert browser.count(ROWS) == 20


def test_muted_author_is_marked_and_can_be_unmuted(browser: Browser) -> None:
    browser.visit("/knowledge?by=scout")
    browser.press("Mute this author")
    assert "The author scout@lab is muted" in browser.read("#insights")
    assert "45 muted insights are hidden" in browser.read("#insights")
    browser.check_layout("knowledge-muted")
    browser.visit("/knowledge/mutes")
    assert "45 insights hidden" in browser.read("#mutes")
    browser.check_layout("knowledge-mutes")
    browser.visit("/knowledge?by=scout")
    browser.press("Unmute")
    assert "45 insights" in browser.read("#insights h2")


def test_insight_is_added_after_an_error_beside_its_topics(browser: Browser) -> None:
    browser.visit("/knowledge")
    open_form(browser, "#add-insight", text="Invoices go out on Fridays.", topics="billing!")
    browser.press("Publish insight", ".field-error")
    assert browser.find("[aria-invalid=true]").get_attribute("name") == "topics"
    browser.check_layout("knowledge-add")
    browser.find("[name=topics]").send_keys("\b")
    browser.press("Publish insight")
    assert browser.read(ROWS).startswith("Invoices go out on Fridays.")
    browser.find(f"{ROWS} a").send_keys("\n")
    browser.wait_until(lambda: "about billing" in browser.read("#insight"))
    assert browser.read("#insight-actions").split("\n") == ["Edit", "Pin as convention", "Retract"]
    browser.check_layout("insight-own")


def test_goal_and_value_are_added_and_removed_without_an_id(browser: Browser, cli: PeerCli) -> None:
    browser.visit("/")
    open_form(browser, "#add-goal", text="Reach 1,000 subscribers by May.")
    browser.press("Add goal")
    browser.wait_until(lambda: "Reach 1,000 subscribers" in browser.read("#goals li"))
    open_form(browser, "#add-value", text="Never buy address lists.")
    browser.press("Add value")
    browser.wait_until(lambda: "Never buy address lists." in browser.read("#values li"))
    open_form(browser, "#goals li", reason="We have 1,200.")
    browser.check_layout("team-charter")
    browser.press("Finish goal")
    browser.wait_until(lambda: "None yet" in browser.read("#goals"))
    open_form(browser, "#values li")
    browser.press("Remove value")
    browser.wait_until(lambda: "None yet" in browser.read("#values"))
    assert "We have 1,200." in cli("charter", "show", "--toml").stdout
