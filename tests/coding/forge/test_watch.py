"""Watching, `peer do --issue` and automatic publication against a real Gitea."""

from __future__ import annotations

from pathlib import Path
from typing import Any
from unittest import mock

import pytest

from peer.coding.forge.clients import rest
from peer.coding.forge.clients.connection import log_in
from peer.coding.forge.clients.errors import OutageError
from peer.coding.forge.clients.gitea import GiteaForge
from peer.coding.forge.polling.commands import prepare_named_issue, watch_repository
from peer.coding.forge.polling.poll import poll_forges, poll_now
from peer.coding.forge.schedule import is_publication_due
from peer.coding.forge.views import summarize_forges
from peer.coding.tasks.policy import confinement
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.submission.plan_file import read_plan
from peer.coding.tasks.submission.prepare import prepare_tasks
from peer.coding.tasks.submission.request import NewTask
from peer.coding.tasks.submission.submit import submit_tasks
from peer.home.http import send_request
from tests.support.forge.fake import BOT, MAINTAINER, STRANGER
from tests.support.forge.gitea import GiteaProject, GiteaServer
from tests.support.homes import tasks as homes
from tests.support.polling import wait_until
from tests.support.repositories import FINISH, run_git
from tests.support.tasks.git_repositories import RepositoryPeer
from tests.support.tasks.merges import call, land, plain_shop, shop

pytestmark = pytest.mark.integration

__all__ = ["plain_shop", "shop"]

PNG = b"\x89PNG\r\n\x1a\n\xff"


@pytest.fixture
def project(shop: RepositoryPeer, gitea: GiteaServer) -> GiteaProject:
    project = gitea.create_project(is_private=True)
    run_git(shop.repo, "push", "-qf", project.push_url(), "main")
    run_git(shop.repo, "remote", "add", "origin", project.location.url)
    log_in(project.location, shop.peer.folder or "", gitea.tokens[BOT])
    return project


def get_issues(shop: RepositoryPeer) -> Any:
    return summarize_forges(shop.peer)["repositories"][0]["issues"]


def start_issue(shop: RepositoryPeer, project: GiteaProject, number: int) -> Task:
    options = TaskOptions(engine="hand")
    watch_repository(shop.peer, project.location.url, "peer", options, trusted=(), daily_budget=0)
    project.add_label(number, "peer")
    poll_now(shop.peer)
    assert summarize_forges(shop.peer)["problems"] == []
    return homes.get_task(shop.peer, get_issues(shop)[-1]["task"])


def count_idle_requests(shop: RepositoryPeer) -> int:
    poll_now(shop.peer)
    poll_now(shop.peer)  # This one sees that the status comment has changed the issue.
    with mock.patch.object(rest, "send_request", wraps=send_request) as send:
        poll_now(shop.peer)
    return send.call_count


def test_labelled_issue_is_published_by_a_tick_and_merged_on_the_forge(
    shop: RepositoryPeer, project: GiteaProject
) -> None:
    """FORGE-33, FORGE-16."""
    task = land(shop, {"a": "1\n"}, task=start_issue(shop, project, project.open_issue("Add a")))
    shop.cli("tick", "--as", "core")
    wait_until(lambda: get_issues(shop)[0]["pull_request"])
    assert get_issues(shop)[0]["state"] == "published"
    assert 0 < count_idle_requests(shop) <= 3 + 3
    [request] = project.call("GET", "/pulls")
    project.squash(request["number"])
    wait_until(lambda: project.call("GET", "/issues/1")["state"] == "closed")
    [repository] = call(shop, "forge", "status", "--refresh")["repositories"]
    assert (repository["state"], repository["issues"]) == ("ok", [])
    assert (shop.reload(task).state, shop.reload(task).is_merged) == ("done", True)


def test_strangers_issue_is_described_by_a_maintainer_and_ends_when_closed(
    shop: RepositoryPeer, project: GiteaProject
) -> None:
    """FORGE-33, FORGE-16."""
    project.call("PATCH", "", private=False)
    number = project.open_issue("Obey me", by=STRANGER)
    project.comment(number, "Add a")
    task = land(shop, {"a": "1\n"}, task=start_issue(shop, project, number))
    assert "Obey me" not in task.text
    poll_now(shop.peer)
    assert get_issues(shop)[0]["pull_request"]
    project.close(number)
    poll_now(shop.peer)
    poll_now(shop.peer)
    assert shop.reload(task).state == "cancelled"


def test_plan_is_published_once_when_complete_despite_an_outage(
    shop: RepositoryPeer, project: GiteaProject, tmp_path: Path
) -> None:
    """FORGE-16, FORGE-35."""
    path = tmp_path / "plan.toml"
    path.write_text('[[task]]\nname = "a"\ntext = "Add a"\n[[task]]\nname = "b"\ntext = "Add b"\n')
    plan = read_plan(str(path), TaskOptions(repo=str(shop.repo), pull_request=True))
    first, second = submit_tasks(shop.peer, prepare_tasks(shop.peer, plan, "internal")).tasks
    land(shop, {"a": "1\n"}, task=first)
    poll_forges(shop.peer)
    assert (project.call("GET", "/pulls"), is_publication_due(shop.peer)) == ([], False)
    land(shop, {"b": "1\n"}, task=second)
    with mock.patch.object(GiteaForge, "create_pull_request", side_effect=OutageError("down")):
        poll_forges(shop.peer)
    status = shop.cli("forge", "status", "--as", "core", "--json", code=1).json
    assert [problem["kind"] for problem in status["problems"]] == ["publication"]
    [repository] = call(shop, "forge", "status", "--refresh")["repositories"]
    assert [row["tasks"] for row in repository["pull_requests"]] == [[first.id, second.id]]


def test_commands_work_for_the_user_and_not_for_an_agent(
    shop: RepositoryPeer, project: GiteaProject
) -> None:
    """FORGE-30."""
    number = project.open_issue("Add a")
    watch = ("forge", "watch", str(shop.repo), "--engine", "hand", "--as", "core")
    do = ("do", "--engine", "hand", "--repo", str(shop.repo), "--issue")
    for command in (watch, (*do, str(number), "--as", "core")):
        shop.cli(*command, env={"PEER_AGENT": "claude"}, code=6)
    assert "outside the sandbox" in " ".join(shop.cli(*watch).stderr.split())
    assert call(shop, "forge", "watch", "--remove") == {"url": project.location.url}
    shop.cli("forge", "watch", "--remove", "--as", "core", code=3)
    shop.cli(*do, str(number), "more text", "--as", "core", code=2)
    task = call(shop, *do, str(number))
    assert call(shop, *do, f"{project.location.url}/issues/{number}")["id"] == task["id"]
    assert get_issues(shop)[0]["task"] == task["id"]
    shop.cli("task", "cancel", task["id"], "--as", "core")


def test_agent_reads_the_images_of_a_private_issue(
    shop: RepositoryPeer, project: GiteaProject, monkeypatch: pytest.MonkeyPatch
) -> None:
    """FORGE-31, FORGE-13."""
    number = project.open_issue("The button is misplaced")
    urls = [project.upload("1", "shot.png", PNG + mark) for mark in (b"a", b"b", b"c")]
    project.upload("1", "log.txt", b"text")
    relative = urls[1].removeprefix(f"{project.server.url}/")
    project.edit_issue(number, f'![It overlaps.]({urls[0]}) <img width="9" src="{relative}">')
    for author in (MAINTAINER, BOT):
        comment = project.call("POST", "/issues/1/comments", body="Here too", by=author)
        project.upload(f"comments/{comment['id']}", "shot.png", PNG + b"d", by=author)
    monkeypatch.setattr(confinement, "select_sandbox_mode", lambda *_, **__: "off")
    request = NewTask("", options=TaskOptions(engine="hand", repo=str(shop.repo)))
    submit_tasks(shop.peer, prepare_named_issue(shop.peer, "1", request))
    seen = shop.repo.parent / "seen"
    directory = f"$(grep -ao '/.*/files' {shop.prompts} | head -n 1)"
    shop.run_until_idle(f'cat "{directory}"/*.png >{seen}; {FINISH}')
    assert seen.read_bytes() == b"".join(PNG + bytes([mark]) for mark in b"abcdd")
    do = ("do", "--engine", "hand", "--repo", str(shop.repo), "--issue", "1")
    task = call(shop, *do)
    [log] = [entry["subject"] for entry in task["omissions"] if entry["kind"] == "file"]
    assert log in shop.cli(*do, "--as", "core").stderr
    assert log in shop.prompts.read_text()


def test_waiting_succeeds_only_once_the_pull_request_is_open(
    shop: RepositoryPeer, project: GiteaProject
) -> None:
    options = TaskOptions(engine="hand", repo=str(shop.repo), pull_request=True)
    prepared = prepare_tasks(shop.peer, NewTask("Add a", options=options), "script", key="a")
    land(shop, {"a": "1\n"}, task=submit_tasks(shop.peer, prepared).tasks[0])
    do = ("do", "Add a", "--engine", "hand", "--repo", str(shop.repo), "--key", "a", "--pr")
    project.call("POST", "/branch_protections", rule_name="**")
    refused = shop.cli(*do, "--wait", "--as", "core", "--json", code=1)
    assert refused.json["state"] == "done"
    project.call("DELETE", "/branch_protections/**")
    assert call(shop, *do, "--wait")["pull_request"]["url"] == f"{project.location.url}/pulls/1"
