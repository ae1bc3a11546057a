"""Tests of the dashboard in a real browser. They need Chromium and its driver.

Without those the tests are skipped, unless REQUIRE_BROWSER is set.
Set WEB_SHOTS to a directory to save screenshots of every page at two widths, light and dark.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from peer.extensions.tasks.storage.options import TaskOptions
from peer.extensions.tasks.storage.rows import Task
from peer.interfaces.api.peer import Peer
from peer.kernel.base.config.settings_editor import update_settings
from tests.support.browser import NEEDS_BROWSER, Browser, open_dashboard
from tests.support.homes import tasks as homes
from tests.support.peer_cli import PeerCli, make_network
from tests.support.repositories import run_git
from tests.support.tasks.drafts import add_draft
from tests.support.tasks.git_repositories import RepositoryPeer, shop
from tests.support.tasks.transfers import RemoteSquad, squad

__all__ = ["shop", "squad"]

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
    network_cli("knowledge", "endorse", insight, "--as", "scout")
    network_cli("knowledge", "dispute", insight, "--reason", "mine can", "--as", "smith")
    network_cli("tick", "--all")
    return network_cli


@pytest.fixture(scope="module")
def browser(cli: PeerCli) -> Iterator[Browser]:
    with open_dashboard(cli, "kay") as window:
        yield window


def list_page_paths(browser: Browser) -> list[str]:
    """Return the path of every page, including an insight and a thread found through links."""
    paths = ["/", "/messages", "/messages/new", "/tasks", "/knowledge", "/network", "/spending"]
    paths.append("/knowledge/graph")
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
        browser.wait_until(lambda: "was sent" in browser.text)
        core.tick()
        assert [message.text for message in core.inbox()] == ["the second"]
    assert browser.console_messages == []


def test_dashboard_task_view_updates_live_until_the_task_is_done(
    cli: PeerCli, browser: Browser
) -> None:
    browser.visit("/tasks")
    browser.find("body").send_keys("/")  # This key focuses the task field.
    browser.driver.switch_to.active_element.send_keys("sleep 1 second")
    browser.find("form.main-form button").click()
    browser.wait_until(lambda: "peer do" in browser.text)
    browser.wait_until(lambda: browser.count("#task [data-phase=done]"))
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


REVIEWED_AGENT = """
case "$1" in
  *"price.py:2:"*"Charge 12."*) sed -i s/10/12/ price.py; echo "The price is now 12.";;
  *"Use euros."*) echo EUR > currency.txt; echo "Prices are in euros.";;
  *"Add a price"*) printf 'def get_price():\\n    return 10  # per item\\n' > price.py
     echo "Added get_price.";;
  *) echo '{"question": "Which currency?"}';;
esac
"""


def submit_reviewed_tasks(squad: RemoteSquad, gate: Path) -> tuple[Task, Task]:
    """Return a done task and one with a question. With a file `mine`, a check waits for `gate`."""
    shop = squad.shop
    shop.script.write_text(REVIEWED_AGENT)
    check = f"echo first; echo second; while [ -e mine ] && [ ! -e {gate} ]; do sleep 0.1; done"
    shop.commit_files({".peer.toml": f"check = '{check}'\n"})
    update_settings(str(shop.cli.get_peer_dir("core")), {"work.sandbox": "off"})
    price = squad.submit("Add a price")
    currency = squad.submit("Name the currency")
    squad.run_night(price)
    squad.run_night(currency, state="needs_input")
    return price, currency


def request_another_price(browser: Browser) -> None:
    assert "return 10" in browser.read(".diff")
    browser.find(".finding summary").click()
    assert "first\nsecond" in browser.read("#decision")
    assert "Added get_price." in browser.read("#result")
    browser.find("button[aria-label='Comment on added line 2']").send_keys("\n")
    browser.driver.switch_to.active_element.send_keys("Charge 12.")
    browser.find(".toolbar a").click()
    browser.check_layout("review-comment")
    browser.press("Send to the agent")
    assert not browser.count("#decision button")  # The command has only been sent.
    browser.check_layout("review-sent")


def test_user_reviews_comments_answers_and_merges_the_tasks_of_other_peers(
    squad: RemoteSquad, tmp_path: Path
) -> None:
    """The coordinator and the worker advance only when the test lets them."""
    shop = squad.shop
    gate = tmp_path / "gate"
    price, currency = submit_reviewed_tasks(squad, gate)
    with open_dashboard(shop.cli, "core") as browser:
        browser.visit("/tasks")
        browser.check_layout("review-list")
        browser.visit(f"/tasks/{price.id}")
        request_another_price(browser)

        browser.visit(f"/tasks/{currency.id}")
        assert "Which currency?" in browser.read("#question")
        browser.find("#question textarea").send_keys("Use euros.")
        browser.check_layout("review-question")
        browser.press("Answer")
        assert "Use euros." in browser.read("#question")
        squad.run_night(price, currency)
        browser.wait_until(lambda: "EUR" in browser.read(".diff"))
        browser.check_layout("review-answered")

        shop.commit_files({"mine": ""})  # The merge has to run the check, which waits for the gate.
        browser.visit("/merge")
        browser.check_layout("review-ready")
        browser.press("Merge 2 tasks")
        assert browser.read("#run[data-state=running]")
        browser.check_layout("review-merging")
        assert not (shop.repo / "price.py").exists()
        gate.touch()
        browser.wait_until(lambda: browser.read("#run[data-state=merged]"))
        browser.check_layout("review-merged")
        assert browser.console_messages == []
    assert "return 12" in (shop.repo / "price.py").read_text()
    assert run_git(shop.repo, "show", "main:currency.txt") == "EUR"
    assert all(homes.get_task(shop.peer, task.id).is_merged for task in (price, currency))


def test_draft_is_read_edited_and_accepted(shop: RepositoryPeer) -> None:
    """PLAN-3."""
    shop.commit_files({".peer.toml": 'check = "sh test.sh"\n'})
    options = TaskOptions(repo=str(shop.repo), engine="hand")
    task = add_draft(shop.peer, options=options, files=[str(shop.repo / "price.txt")])
    with open_dashboard(shop.cli, "core") as window:
        window.find("a[href^='/plans/']").click()
        window.wait_until(lambda: "grep SAVE10 codes.txt" in window.text)
        window.find("#draft summary").send_keys("\n")
        window.check_layout("draft")
        window.find("#draft textarea").send_keys("\ncheck = 'test -s guide.md'")
        window.press("Accept and start")  # An unsaved edit is shown before it can be accepted.
        assert "test -s guide.md" in window.read("#task-guide")
        assert shop.reload(task).state == "review"
        window.press("Accept and start")
        assert "guide" in window.read("#plan")
    assert shop.reload(task).state == "done"
