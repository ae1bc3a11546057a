"""Tests of reviewing tasks in the dashboard: diffs, comments, questions, plans and merges."""

from __future__ import annotations

import re
import shutil
from pathlib import Path

import pytest

from peer.coding.code.merging.gate import list_findings
from peer.coding.code.web import changes, merging
from peer.coding.tasks.dispatch import launcher
from peer.coding.tasks.operations.task import list_tasks
from peer.home.config.settings_editor import update_settings
from tests.support.homes import tasks as homes
from tests.support.polling import wait_until
from tests.support.repositories import run_git
from tests.support.tasks.cli import claim_next_task
from tests.support.tasks.git_repositories import RepositoryPeer, shop
from tests.support.tasks.transfers import RemoteSquad, squad
from tests.support.web_client import ParsedPage, WebClient, fill_decision

pytestmark = pytest.mark.integration

__all__ = ["shop", "squad"]

HOSTILE = "<img src=x onerror=alert(1)>"


@pytest.fixture
def web(shop: RepositoryPeer, monkeypatch: pytest.MonkeyPatch) -> WebClient:
    """Return a client whose forms start no background worker."""
    run_git(shop.repo, "config", "user.name", "Me")
    run_git(shop.repo, "config", "user.email", "me@example.org")
    monkeypatch.setattr(launcher, "start_worker", lambda peer: False)
    return WebClient(shop.cli, "core").log_in()


def assert_is_inert(page: str) -> None:
    parsed = ParsedPage(page)
    assert parsed.active_content == []
    assert "img" not in parsed.tags
    assert HOSTILE in parsed.text
    assert not {"\x1b", "\u202e"} & set(page)


def test_review_page_shows_the_change_and_returns_feedback(
    shop: RepositoryPeer, web: WebClient
) -> None:
    task = shop.add_task(review=True, check=f"echo first; echo '{HOSTILE}'")
    shop.run_until_idle(
        f"echo right > price.txt; printf 'import os  # {HOSTILE}\\033\u202e\\n' > '{HOSTILE}.py';"
        f" echo 'Done. {HOSTILE}'"
    )
    page = web.get(f"/tasks/{task.id}")
    assert_is_inert(page)
    text = ParsedPage(page).text
    assert all(part in text for part in ("price.txt", "wrong", "right", f"first\n{HOSTILE}"))

    web.post(f"/tasks/{task.id}/reject", 303, form="b", text="Name the currency.")
    [note] = homes.list_task_notes(shop.peer, task)
    assert "Name the currency." in note.text


@pytest.mark.skipif(not shutil.which("make"), reason="needs make")
def test_skipped_ci_steps_are_folded_on_the_page_and_only_counted_in_the_report(
    shop: RepositoryPeer, web: WebClient
) -> None:
    workflow = "{on: push, jobs: {a: {steps: [{run: make test}, {run: make pages <in}]}}}"
    shop.commit_files(
        {"Makefile": "test:\n\tgrep . price.txt\n", ".github/workflows/ci.yml": workflow}
    )
    shop.add_task()
    shop.run_until_idle("echo right > price.txt; echo Done.")
    assert re.search(r"</summary><pre[^>]*>make pages &lt;in", web.get("/merge"))
    assert "make pages" not in shop.cli("status", "report", "--as", "core").stdout


def test_question_can_be_answered(shop: RepositoryPeer, web: WebClient) -> None:
    homes.add_plan_tasks(shop.peer, "night", {"parser": [], HOSTILE: ["parser"]})
    parser = claim_next_task(shop.peer)
    homes.apply_task_event(shop.peer, parser, "asked", 1, question=HOSTILE)
    assert_is_inert(web.get(f"/tasks/{parser.id}"))
    web.post(f"/tasks/{parser.id}/answer", form="a", text="Use euros.")
    assert "Use euros." in homes.list_task_notes(shop.peer, parser)[-1].text


def test_task_form_submits_to_a_peer_or_a_squad(shop: RepositoryPeer, web: WebClient) -> None:
    shop.cli("squad", "add", "dev", "scout")
    shop.cli("tick", "--all")
    page = web.get("/requests")
    for target, expected in (("peer:scout", ("scout", "")), ("squad:dev", ("", "dev"))):
        assert f'<option value="{target}" ' in page
        web.post("/do", form=target, text="echo hello", target=target)
        with web.site.open_peer() as peer:
            task = homes.get_task(shop.peer, list_tasks(peer.local)[0].id)
        assert (task.options.on, task.options.squad) == expected


def list_actions(page: str) -> set[str]:
    """Return the last path segment of each form on a page."""
    return set(re.findall(r'<form [^>]*action="[^"]*/(\w+)"', page)) - {"logout"}


def find_selection(page: str) -> str:
    return str(re.findall(r'name="selection" value="([^"]+)"', page)[0])


def wait_for_merge(web: WebClient) -> str:
    """Wait until the running merge has ended, and return the merge page."""
    wait_until(lambda: 'data-state="running"' not in web.get("/merge"))
    return web.get("/merge")


def test_merge_runs_once_in_the_background_and_only_for_the_commits_shown(
    shop: RepositoryPeer, web: WebClient, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """WEB-4."""
    gate = tmp_path / "gate"
    update_settings(str(shop.cli.get_peer_dir("core")), {"work.sandbox": "off"})
    task = shop.add_task(check=f"while [ -e mine ] && [ ! -e {gate} ]; do sleep 0.1; done")
    other = shop.add_task("add a logo")
    agent = 'case "$1" in *logo*) touch logo;; *) echo right >> price.txt;; esac; echo done'
    shop.run_until_idle(agent)
    stale = find_selection(web.get(f"/tasks/{task.id}"))
    web.post(f"/tasks/{task.id}/reject", form="a", text="Once more.")
    shop.run_until_idle(agent)
    web.post("/merge", 400, form="b", selection=stale)
    web.post("/merge", 400, form="c")

    shop.commit_files({"mine": ""})
    selection = find_selection(web.get(f"/tasks/{task.id}"))
    form = {"form": "d", "selection": selection}
    assert web.client.post("/merge", data=form, headers={"origin": "http://x"}).status_code == 403
    try:
        for _ in range(2):  # A double click.
            assert 'data-state="running"' in web.post("/merge", 303, **form)
        web.post("/merge", 400, form="e", selection=selection)
        web.post(f"/tasks/{task.id}/cancel", 400, form="f")
        assert list_actions(web.get(f"/tasks/{task.id}")) == set()
        with monkeypatch.context() as patch:
            patch.setattr(merging, "_SERVER_ID", "restarted")
            assert 'data-state="failed"' in web.get("/merge")
    finally:
        gate.touch()
        page = wait_for_merge(web)
    assert 'data-state="merged"' in page
    assert (shop.repo / "price.txt").read_text() == "wrong\nright\nright\n"
    assert (shop.reload(task).is_merged, shop.reload(other).is_merged) == (True, False)
    assert list_actions(web.get(f"/tasks/{task.id}")) == set()


def test_failed_check_merges_nothing_and_offers_a_rebase(
    shop: RepositoryPeer, web: WebClient
) -> None:
    task = shop.add_task(check=f"echo '{HOSTILE}'; test ! -e mine")
    shop.run_until_idle("echo right > price.txt; echo done")
    shop.commit_files({"mine": "changed\n"})
    head = run_git(shop.repo, "rev-parse", "HEAD")
    web.post("/merge", form="a", selection=find_selection(web.get("/merge")))
    page = wait_for_merge(web)
    assert 'data-state="failed"' in page
    assert "rebase" in list_actions(page)
    assert_is_inert(page)
    assert run_git(shop.repo, "rev-parse", "HEAD") == head
    web.post("/rebase", form="b")
    assert shop.get_queue(task).state.root == head
    assert 'data-state="failed"' not in web.get("/merge")


def test_acceptance_needs_a_tick_for_each_finding_in_its_current_version(
    shop: RepositoryPeer, web: WebClient
) -> None:
    """WEB-4."""
    task = shop.add_task()
    path = f"/tasks/{task.id}"
    shop.run_until_idle(f"echo A=1 >> .envrc; ln -sf price.txt '{HOSTILE}'; echo done")
    stale = fill_decision(web.get(path))
    shop.command(task, "reject", "Once more.")
    shop.run_until_idle("echo A=2 >> .envrc; echo done")
    page = web.get(path)
    assert_is_inert(page)
    form = fill_decision(page)
    ticks = [name for name in form if name.startswith("accept-")]
    assert len(ticks) == 3
    for action in (f"{path}/accept", "/merge"):
        web.post(action, 400, **stale)
        web.post(action, 403, **stale | {name: form[name] for name in ("result", "selection")})
        for name in ticks:
            web.post(action, 403, **form | {name: ""})
    assert fill_decision(web.get(path)) == form
    page = web.post(f"{path}/accept", 303, **form)
    assert fill_decision(page).keys().isdisjoint(ticks)


def test_only_small_raster_images_of_that_change_are_previewed(
    shop: RepositoryPeer, web: WebClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(changes, "MAX_IMAGE_BYTES", 50)
    shop.commit_files({"a": "GIF89a\0"})
    task = shop.add_task(check="true")
    shop.run_until_idle(
        r"printf '\211PNG\r\n\032\n\0' > a; printf '\377\330\377\0' > b;"
        r" printf 'RIFF\n\0\0\0WEBP' > c; printf 'GIF89a\0%99s' . > large.gif;"
        r" printf '<svg/>\0' > svg.png; echo '<svg/>' > text.svg; echo ok"
    )
    other = shop.add_task("add a logo")
    shop.run_until_idle("touch logo; echo ok")
    page = web.get(f"/tasks/{task.id}")
    urls = re.findall(r'<img src="([^"]+)"', page)
    for url, kind in zip(urls, ("gif", "png", "jpeg", "webp"), strict=True):
        headers = web.client.get(url).headers
        assert headers["content-type"] == f"image/{kind}"
        assert headers["x-content-type-options"] == "nosniff"
    assert web.client.get(urls[0].replace("task=", "tasks=")).content == b"GIF89a\0"
    web.get(urls[0].replace(task.id, other.id), 404)
    web.get(urls[2].replace("after", "before"), 404)
    for key in (*re.findall(r'data-key="(\w+)"', page)[3:], run_git(shop.repo, "rev-parse", ":a")):
        web.get(f"/changes/{key}/after?task={task.id}", 404)
    assert {"a", "b", "c"} <= {
        finding.path
        for finding in list_findings(shop.peer, [shop.reload(task)])
        if not finding.is_accepted
    }


def test_failure_of_one_branch_is_reported(shop: RepositoryPeer, web: WebClient) -> None:
    run_git(shop.repo, "branch", "release")
    good = shop.add_task("add a logo", check="true")
    run_git(shop.repo, "switch", "-qc", "topic")
    bad = shop.add_task()
    shop.run_until_idle('case "$1" in *logo*) touch logo;; *) echo 1 > price.txt;; esac; echo ok')
    shop.commit_files({"price.txt": "2\n"})
    page = web.get("/merge")
    web.post("/merge", 303, **fill_decision(page))
    assert 'data-state="partial"' in wait_for_merge(web)
    assert (shop.reload(good).is_merged, shop.reload(bad).is_merged) == (True, False)

    run_git(shop.repo, "switch", "-q", "main")
    run_git(shop.repo, "branch", "-D", "topic")
    page = web.get("/merge")
    assert "merge" not in list_actions(page)
    assert f'href="/tasks/{bad.id}"' in page
    shop.cli("task", "merge", bad.id, "--into", "release", "--as", "core")
    assert bad.id in run_git(shop.repo, "log", "-1", "--format=%(trailers)", "release")


def test_task_whose_agent_stopped_short_can_be_accepted_as_it_is(
    shop: RepositoryPeer, web: WebClient
) -> None:
    task = shop.add_task()
    shop.run_until_idle("echo 'The price looks fine.'")
    assert shop.reload(task).state == "needs_input"
    web.post(f"/tasks/{task.id}/accept", 303, **fill_decision(web.get(f"/tasks/{task.id}")))
    shop.run_merge_queues()
    assert shop.reload(task).state == "done"


def test_task_with_a_failed_baseline_shows_the_output_and_can_start_anyway(
    shop: RepositoryPeer, web: WebClient
) -> None:
    shop.commit_files({".peer.toml": f"check = \"echo '{HOSTILE}'; false\"\n"})
    task = shop.add_task()
    shop.run_merge_queues()
    page = web.get(f"/tasks/{task.id}")
    assert_is_inert(page)
    assert list_actions(page) == {"retry", "rebase", "cancel"}
    assert 'name="start_anyway"' in page
    web.post(f"/tasks/{task.id}/retry", form="a", start_anyway="on")
    assert shop.reload(task).state == "open"


@pytest.mark.slow
def test_only_the_submitter_is_offered_to_answer_return_or_merge(squad: RemoteSquad) -> None:
    squad.shop.script.write_text(
        """case "$1" in *logo*) touch logo; echo done;; *) echo '{"question": "Which?"}';; esac"""
    )
    done = squad.submit("Add a logo")
    asking = squad.submit("Pick a colour")
    submitter = WebClient(squad.shop.cli, "core").log_in()
    assert list_actions(submitter.get(f"/tasks/{done.id}")) == {"cancel"}
    squad.run_night(done)
    squad.run_night(asking, state="needs_input")
    squad.step(squad.worker)
    for name, expected in (
        ("core", [{"merge", "reject", "cancel"}, {"answer", "cancel"}]),
        ("scout", [set(), {"cancel"}]),
        ("librarian", [set(), set()]),
    ):
        web = WebClient(squad.shop.cli, name).log_in()
        assert [list_actions(web.get(f"/tasks/{task.id}")) for task in (done, asking)] == expected
        assert ("merge" in list_actions(web.get("/merge"))) == (name == "core")
        assert done.id in web.get("/requests" if name == "core" else "/requests?view=finished")
    assert list_actions(submitter.post(f"/tasks/{asking.id}/answer", form="a", text="B")) == set()


def test_merge_page_counts_all_tasks_and_merges_only_those_that_it_shows(
    shop: RepositoryPeer, web: WebClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    """WEB-4."""
    monkeypatch.setattr(merging, "_TASKS_PER_PAGE", 1)
    tasks = [shop.add_task(check="true"), shop.add_task("add a logo", check="true")]
    shop.run_until_idle('case "$1" in *logo*) touch logo;; *) touch menu;; esac; echo done')
    pages = [web.get("/merge"), web.get("/merge?page=2")]
    assert "2 tasks to review" in pages[0]
    named = [[task.id for task in tasks if task.id in find_selection(page)] for page in pages]
    assert sorted(named) == sorted([task.id] for task in tasks)
