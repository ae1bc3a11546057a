"""Tasks, plans and reviews in a real browser."""

from __future__ import annotations

from pathlib import Path

import pytest
from selenium.webdriver.support.select import Select

from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.task_paths import FILES
from peer.home.config.settings_editor import update_settings
from tests.support.browser import NEEDS_BROWSER, Browser, open_dashboard
from tests.support.homes import tasks as homes
from tests.support.peer_cli import make_network
from tests.support.repositories import run_git
from tests.support.tasks.git_repositories import shop
from tests.support.tasks.transfers import RemoteSquad, squad

__all__ = ["shop", "squad"]

pytestmark = [pytest.mark.integration, NEEDS_BROWSER]

REVIEWED_AGENT = """
case "$1" in
  *"Charge 12."*) sed -i s/10/12/ price.py; echo "The price is now 12.";;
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
    check += '; [ ! -e price.py ] || python3 -Bc "import price; price.get_price()"'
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
    browser.find("#reject summary").click()
    browser.find("#feedback-text").send_keys("Charge 12.")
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
        browser.visit("/requests")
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


def test_dashboard_task_view_updates_live_until_the_task_is_done(tmp_path: Path) -> None:
    with open_dashboard(make_network(tmp_path), "core") as browser:
        browser.visit("/requests")
        browser.check_layout("tasks")
        browser.find("body").send_keys("/")  # This key focuses the task field.
        browser.driver.switch_to.active_element.send_keys("sleep 1 second")
        browser.find("form.main-form button").click()
        browser.wait_until(lambda: browser.read(".form-result") == "The task was added.")
        browser.wait_until(lambda: browser.count("#task [data-phase=done]"))
        assert browser.console_messages == []


def test_task_form_offers_working_choices_and_submits_a_method_with_a_file(tmp_path: Path) -> None:
    cli = make_network(tmp_path)
    cli("config", "set", "engines.stub", "true", "--as", "core")
    cli("tick", "--all")
    (tmp_path / "prices.csv").write_text("tea,3\n")
    with open_dashboard(cli, "core") as browser:
        browser.visit("/requests")
        browser.find("#do").send_keys("Compare the prices.")
        browser.find("#task-options summary").send_keys("\n")
        target, method, engine = (
            Select(browser.find(f"[name={name}]")) for name in ("target", "method", "engine")
        )
        assert not {"shell", "aggregate"} & {option.text for option in method.options}
        method.select_by_visible_text("echo")
        assert not browser.find("[name=repo]").is_displayed()
        method.select_by_visible_text("research")
        engine.select_by_visible_text("stub")
        target.select_by_value("peer:scout")  # It has no engine.
        assert browser.count("#task-form select:invalid") == 2
        target.select_by_value("")
        browser.find("[name=files]").send_keys(str(tmp_path / "prices.csv"))
        browser.find("[name=repo]").send_keys(str(tmp_path / "missing"))
        browser.press("Submit", ".field-error")
        assert browser.count("[name=repo][aria-invalid=true]")
        browser.check_layout("task-form")
        browser.find("[name=repo]").clear()
        browser.press("Submit", "#facts")
        assert "research" in browser.read("#facts")
    [task] = cli("task", "list", "--as", "core", "--all", "--json").json
    details = cli("task", "show", task["id"], "--as", "core", "--json").json
    assert (task["text"], details["options"]["engine"]) == ("Compare the prices.", "stub")
    assert Path(details["folder"], FILES, "prices.csv").read_text() == "tea,3\n"
