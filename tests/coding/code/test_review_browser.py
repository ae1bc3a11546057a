"""Tests of the review pages in Chromium. Set WEB_SHOTS to a directory to save screenshots."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from peer.coding.tasks.operations.task import accept_results
from peer.interfaces.api.peer import Peer
from tests.support.browser import NEEDS_BROWSER, open_dashboard
from tests.support.repositories import run_git
from tests.support.tasks.git_repositories import RepositoryPeer, shop

__all__ = ["shop"]

pytestmark = [pytest.mark.integration, NEEDS_BROWSER]


def test_image_is_shown_before_and_after_the_change(shop: RepositoryPeer) -> None:
    shutil.copy(Path(__file__).parents[3] / "docs/network.png", shop.repo / "screen.png")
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


def test_live_update_keeps_the_review(
    shop: RepositoryPeer,
) -> None:
    task = shop.add_task()
    finish = """; echo '{"result": "Done."}'"""
    shop.run_until_idle(f"echo A=1 > .envrc{finish}")
    with open_dashboard(shop.cli, "core") as browser:
        browser.set_viewport(1280, "light", 600)
        browser.visit(f"/tasks/{task.id}")
        browser.find(".acceptance:has(code) input").click()
        browser.find("#reject summary").click()
        comment = browser.find("#feedback textarea")
        comment.send_keys("just a very nice spot?")

        with Peer.open(home=str(shop.cli.home), name="core") as peer:
            accept_results(peer.local, [task.id])
        browser.wait_until(lambda: browser.count(".acceptance") == 1)
        assert browser.count(".acceptance :checked") == 1
        assert browser.driver.switch_to.active_element == comment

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
        assert browser.find(".line").size["width"] == browser.find(".line.added").size["width"]
        assert browser.count(".acceptance :checked") == 0
        assert comment.get_attribute("value") == "just a very nice spot?"
        assert browser.console_messages == []


@pytest.mark.slow
def test_large_change_is_read_in_parts_that_belong_to_one_version(shop: RepositoryPeer) -> None:
    """WEB-4."""
    task = shop.add_task(check="true")
    shop.run_until_idle("seq 4000 > numbers.txt; echo small > small.txt; seq 9000 >&2; echo ok")
    with open_dashboard(shop.cli, "core") as browser:
        browser.visit("/merge")
        browser.check_layout("merge-large")
        browser.visit(f"/tasks/{task.id}")
        assert browser.read(".file h3") == "small.txt"
        assert "covers all of them" in browser.read("#decision")
        browser.check_layout("review-large")
        lines: list[str] = []
        while True:
            lines += browser.read(".file:last-child .diff").split()
            if not browser.count("#pager-diff [rel=next]"):
                break
            browser.driver.get(browser.find("#pager-diff [rel=next]").get_attribute("href"))
        assert [int(line) for line in lines if line[0] == "+" and "," not in line] == [
            *range(1, 4001)
        ]

        shop.command(task, "reject", "Count further.")
        shop.run_until_idle("seq 4001 > numbers.txt; echo ok")
        browser.driver.get(browser.find("#pager-diff [rel=prev]").get_attribute("href"))
        assert "updated while you read it" in browser.read("#changes")
        assert browser.read(".file h3") == "small.txt"
