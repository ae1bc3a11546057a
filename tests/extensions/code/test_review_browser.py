"""Tests of the review pages in Chromium. Set WEB_SHOTS to a directory to save screenshots."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from peer.extensions.tasks.lifecycle.evidence import derive_evidence
from peer.extensions.tasks.operations.task import accept_results
from peer.interfaces.api.peer import Peer
from tests.support.browser import NEEDS_BROWSER, Browser, open_dashboard
from tests.support.homes import tasks as homes
from tests.support.repositories import run_git
from tests.support.tasks.git_repositories import RepositoryPeer, shop
from tests.support.tasks.invoice_plan import INVOICE, WORKFLOW, run_invoice_plan

__all__ = ["shop"]

pytestmark = [pytest.mark.integration, NEEDS_BROWSER]

MODULE = ".file[aria-label='billing/invoice.py']"


def review_changed_tests(browser: Browser) -> None:
    assert "'1.90' != '1.89'" in browser.read("#decision")
    assert "tests/test_invoice.py" in browser.read("#decision")
    assert browser.read(".markdown strong") == "one cent too low"
    assert browser.text.count("one cent too low") == 1
    assert browser.read(f"{MODULE} .added .word") == "ROUND_HALF_UP"
    browser.check_layout("plan-task")

    browser.type_keys("jvs")
    removed, added = (browser.find(f"{MODULE} .{kind}").rect for kind in ("removed", "added"))
    assert removed["y"] == added["y"]
    browser.find(f"{MODULE} [title='Expand up']").click()
    browser.wait_until(lambda: "def remove" in browser.read(MODULE))
    assert "class Line" not in browser.read(MODULE)
    browser.check_layout("plan-split")
    browser.find(f"{MODULE} h3").click()
    browser.type_keys("e")
    browser.wait_until(lambda: browser.count(f"{MODULE} .context") == INVOICE.count("\n") - 2)
    browser.type_keys("?")
    assert browser.find("#shortcuts").is_displayed()

    browser.driver.refresh()
    assert browser.count(".split .file.is-viewed .diff[hidden]") == 1
    assert browser.read("#viewed-count").startswith("1 / 3")
    browser.find(".acceptance input").click()
    browser.press("Accept")


def navigate_with_keys(browser: Browser, task_id: str, next_id: str) -> None:
    browser.visit(f"/tasks/{task_id}")
    browser.type_keys("tbilling/invoice\n")
    assert browser.count(".file-list li:not([hidden])") == 1
    assert browser.count(f"{MODULE}[aria-current]")
    for hidden_count in (1, 0):
        browser.type_keys("x")
        assert browser.count(f"{MODULE} .diff[hidden]") == hidden_count
    browser.type_keys("k")
    assert browser.count(f".file[aria-current] + {MODULE}")
    browser.type_keys("a")
    assert browser.count("#decision:focus .acceptance input:not(:checked)") == 1
    for key, target in (("n", next_id), ("p", task_id)):
        browser.type_keys(key)
        browser.wait_for_page(f"/tasks/{target}")


def review_large_file(browser: Browser) -> None:
    assert "islands" in browser.text
    assert "10001,mainland" not in browser.text
    browser.find(".unloaded button").send_keys("\n")
    browser.wait_until(lambda: "10001,mainland" in browser.text)
    browser.type_keys("\n")
    browser.wait_until(lambda: browser.count(".line.added") == 2101)


def test_ten_task_plan_is_reviewed_accepted_and_merged(
    shop: RepositoryPeer, tmp_path: Path
) -> None:
    """WEB-7."""
    tasks = run_invoice_plan(shop, tmp_path)
    evidence = {name: derive_evidence(task) for name, task in tasks.items()}
    assert len(tasks) == 10
    assert {name: kind for name, kind in evidence.items() if kind != "checked"} == {
        "rounding": "tests_changed",
        "export": "flaky",
        "readme": "unchecked",
        "floats": "no_change",
    }
    plan = homes.list_plan_tasks(shop.peer, tasks["rounding"])
    start = run_git(shop.repo, "rev-parse", "HEAD")
    with open_dashboard(shop.cli, "core") as browser:
        navigate_with_keys(browser, plan[0].id, plan[1].id)
        review_changed_tests(browser)
        for task in plan[1:]:
            browser.type_keys("n")
            browser.wait_for_page(f"/tasks/{task.id}")
            assert browser.count(f"#decision [data-evidence={derive_evidence(task)}]")
            if task.name == "postcodes":
                review_large_file(browser)
            elif task.name == "workflow":
                assert WORKFLOW in browser.read(".acceptance")
                browser.find("#options summary").click()
                browser.check_layout("plan-gated")
            elif task.name == "floats":
                browser.find(".acceptance input").click()
                browser.press("Accept")

        browser.visit("/merge")
        browser.check_layout("plan-merge")
        assert browser.count(".acceptance input:invalid") == 3
        for _ in range(3):
            browser.find(".acceptance input:invalid").click()
        browser.find("#options summary").click()
        browser.find("#signoff").click()
        browser.press("Accept and merge 9 tasks")
        browser.wait_until(lambda: browser.count("#run:not([data-state=running])"))
        assert browser.count("#run[data-state=merged]"), browser.text
        browser.check_layout("plan-merged")
        assert browser.console_messages == []
    log = run_git(shop.repo, "log", "--format=%B", f"{start}..main").splitlines()
    assert log.count("Signed-off-by: Me <me@example.org>") == 9
    assert (shop.repo / WORKFLOW).exists()


def test_image_is_shown_before_and_after_the_change(shop: RepositoryPeer) -> None:
    shutil.copy(Path(__file__).parents[3] / "docs/dashboard.png", shop.repo / "screen.png")
    run_git(shop.repo, "add", "screen.png")
    run_git(shop.repo, "commit", "-m", "Add a screenshot")
    task = shop.add_task(check="true")
    shop.run_until_idle("echo >> screen.png; echo ok")
    with open_dashboard(shop.cli, "core") as browser:
        browser.visit(f"/tasks/{task.id}")
        script = "return [...document.images].map((image) => image.naturalWidth > 0)"
        assert browser.driver.execute_script(script) == [True, True]
        assert browser.driver.execute_script("return !document.querySelector('[name^=accept-]')")
        browser.check_layout("review-image")
        assert browser.console_messages == []


def test_live_update_keeps_the_review_and_resets_only_the_changed_files(
    shop: RepositoryPeer,
) -> None:
    shop.commit_files({"billing/invoice.py": INVOICE})
    task = shop.add_task()
    finish = """; echo '{"result": "Done."}'"""
    shop.run_until_idle(f"echo A=1 > .envrc; sed -i s/EUR/CHF/ billing/invoice.py{finish}")
    with open_dashboard(shop.cli, "core") as browser:
        browser.set_viewport(1280, "light", 600)
        browser.visit(f"/tasks/{task.id}")
        browser.find(".acceptance:has(code) input").click()
        browser.type_keys("jve")
        browser.wait_until(lambda: "class Line" in browser.read(MODULE))
        browser.type_keys("c\njust a very nice spot?")  # Most of these letters are shortcuts.
        comment = browser.find(".diff textarea")
        measure = "return arguments[0].getBoundingClientRect().top"
        position = browser.driver.execute_script(measure, comment)
        header = browser.find(f"{MODULE} .file-header")
        assert browser.driver.execute_script(measure, browser.find(MODULE)) < 0
        assert browser.driver.execute_script(measure, header) > 0

        with Peer.open(home=str(shop.cli.home), name="core") as peer:
            accept_results(peer.local, [task.id])
        browser.wait_until(lambda: browser.count(".acceptance") == 1)
        assert browser.count(".acceptance :checked") == browser.count(".file.is-viewed") == 1
        assert browser.driver.switch_to.active_element == comment
        assert browser.driver.execute_script(measure, comment) == pytest.approx(position, abs=2)

        shop.command(task, "reject", "Use another value.")
        shop.run_until_idle(f"echo A=2 > .envrc{finish}")
        browser.wait_until(
            lambda: (
                browser.count("#attempts ol li") == 2 and browser.count("[data-phase=unaccepted]")
            )
        )
        assert "A=2" not in browser.driver.page_source
        browser.check_layout("review-outdated")
        browser.find("#outdated button").click()
        assert "A=2" in browser.read(".diff")
        assert browser.count(".acceptance :checked") == browser.count(".file.is-viewed") == 0
        assert "class Line" in browser.read(MODULE)
        assert comment.get_attribute("value") == "just a very nice spot?"
        assert browser.console_messages == []
