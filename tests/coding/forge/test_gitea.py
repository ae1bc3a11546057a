"""The peculiarities of a real Gitea server, and git's use of a token there."""

from __future__ import annotations

import json
import os
import secrets
import subprocess
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from peer.coding.forge.clients.connection import log_in, open_forge
from peer.coding.forge.clients.errors import BadTokenError, NotFoundError, RefusedError
from peer.coding.forge.clients.gitea import GiteaForge
from peer.coding.forge.clients.locations import locate_forge
from peer.coding.forge.clients.records import ForgeLocation
from peer.coding.forge.clients.rest import send
from peer.coding.forge.clients.tokens import find_token, git_environment
from tests.support.forge.fake import BOT, MAINTAINER, STRANGER
from tests.support.forge.gitea import GUIDE_SCOPES, GiteaProject, GiteaServer
from tests.support.peer_cli import make_network
from tests.support.polling import wait_until
from tests.support.repositories import run_git

pytestmark = pytest.mark.integration


def connect(project: GiteaProject, user: str = BOT) -> GiteaForge:
    return GiteaForge(project.location, project.server.tokens[user])


def create_organization_project(gitea: GiteaServer) -> GiteaProject:
    owner = f"team-{secrets.token_hex(4)}"
    gitea.call(MAINTAINER, "POST", "/orgs", username=owner)
    gitea.call(MAINTAINER, "POST", f"/orgs/{owner}/repos", name="project")
    project = GiteaProject(gitea, ForgeLocation("gitea", gitea.url, owner, "project"))
    add_team(project, BOT, "write")
    return project


def add_team(project: GiteaProject, member: str, access: str) -> None:
    units = dict.fromkeys(["repo.code", "repo.issues", "repo.pulls"], access)
    path = f"/orgs/{project.location.owner}/teams"
    team = project.server.call(
        MAINTAINER, "POST", path, name=access, units_map=units, includes_all_repositories=True
    )
    project.server.call(MAINTAINER, "PUT", f"/teams/{team['id']}/members/{member}")


def test_stored_token_serves_the_api_and_git(gitea: GiteaServer, tmp_path: Path) -> None:
    project, home = gitea.create_project(is_private=True), str(tmp_path)
    location = locate_forge(project.push_url(), home)
    assert location == project.location
    assert log_in(location, home, gitea.tokens[BOT]) == BOT
    for token in ("revoked", gitea.create_token(BOT, ["read:issue"])):
        with pytest.raises(BadTokenError):
            log_in(location, home, token)
    with pytest.raises(NotFoundError):
        log_in(location, home, gitea.tokens[STRANGER])

    environment = git_environment(location, home, os.environ)
    for arguments in (["clone", location.url, "c"], ["-C", "c", "push", "origin", "HEAD:new"]):
        subprocess.run(["git", *arguments], cwd=home, env=environment, check=True)

    assert open_forge(location, home).get_repository().is_private
    assert "Authorization" not in (tmp_path / "c/.git/config").read_text()


def test_login_stores_only_a_valid_token_from_the_user(gitea: GiteaServer, tmp_path: Path) -> None:
    cli, location, token = (
        make_network(tmp_path),
        gitea.create_project().location,
        gitea.tokens[BOT],
    )
    home = str(cli.get_peer_dir("core"))
    command = ("forge", "login", location.url, "--as", "core", "--json")
    assert cli.run(command, stdin="").exit_code == 2
    assert cli.run(command, stdin="revoked").exit_code
    assert cli.run(command, stdin=token, env={"PEER_AGENT": "core"}).exit_code
    assert not find_token(location, home)
    assert cli(*command, stdin=f"{token}\n").json["account"] == BOT
    assert find_token(location, home) == token


def test_submission_needs_a_token_and_stores_it(gitea: GiteaServer, tmp_path: Path) -> None:
    cli, location, token = (
        make_network(tmp_path),
        gitea.create_project().location,
        gitea.tokens[BOT],
    )
    clone = tmp_path / "clone"
    identity = ("-c", "user.name=Test", "-c", "user.email=test@example.org")
    run_git(tmp_path, "clone", *identity, location.url, str(clone))
    command = ("do", "Fix it", "--pr", "--repo", str(clone), "--on", "scout", "--as", "core")
    assert "peer forge login" in cli(*command, code=1).stderr
    log_in(location, str(cli.get_peer_dir("core")), token)
    cli(*command)


def test_member_of_a_read_only_team_cannot_write(gitea: GiteaServer) -> None:
    project = create_organization_project(gitea)
    assert connect(project).can_write(MAINTAINER)
    add_team(project, STRANGER, "read")

    assert STRANGER in [user["login"] for user in project.call("GET", "/assignees")]
    assert not connect(project).can_write(STRANGER)
    assert not connect(project, MAINTAINER).can_write(STRANGER)
    forge = GiteaForge(
        project.location, gitea.create_token(BOT, [*GUIDE_SCOPES, "read:organization"])
    )
    assert list(map(forge.can_write, [BOT, MAINTAINER, STRANGER])) == [True, True, False]


def test_label_of_an_organization_is_found_in_two_requests(gitea: GiteaServer) -> None:
    project = create_organization_project(gitea)
    numbers = [project.open_issue("Title") for _ in range(7)]
    path = f"/orgs/{project.location.owner}/labels"
    label = gitea.call(MAINTAINER, "POST", path, name="peer", color="#336699")
    project.call("POST", f"/issues/{numbers[0]}/labels", labels=[label["id"]])

    for name, expected in (("peer", numbers[:1]), ("absent", [])):
        with patch("peer.coding.forge.clients.gitea.send", wraps=send) as requests:
            assert [issue.number for issue in connect(project).list_issues(name)] == expected
        assert requests.call_count <= 2


def test_redirect_of_a_renamed_repository_is_not_followed(gitea: GiteaServer) -> None:
    project = gitea.create_project()
    project.call("PATCH", "", name=f"{project.location.name}-new")
    with pytest.raises(RefusedError):
        connect(project).get_repository()


def test_log_of_a_failed_job_is_read_from_gitea_actions(gitea: GiteaServer) -> None:
    def call_as_runner(method: str, **fields: Any) -> Any:
        url = f"{gitea.url}/api/actions/runner.v1.RunnerService/{method}"
        response = send("POST", url, headers, fields)
        assert response.status == 200, response.text
        return json.loads(response.text)

    project = gitea.create_project()
    forge = connect(project)
    headers: dict[str, str] = {}
    token = project.call("POST", "/actions/runners/registration-token")["token"]
    runner = call_as_runner("Register", name="test", token=token, labels=["any"])["runner"]
    headers |= {"x-runner-uuid": runner["uuid"], "x-runner-token": runner["token"]}
    workflow = "on: push\njobs:\n  test:\n    runs-on: any\n    steps:\n      - run: make\n"
    commit = project.commit_file("main", ".gitea/workflows/ci.yml", workflow)
    wait_until(lambda: forge.list_checks(commit))
    task_id = call_as_runner("FetchTask")["task"]["id"]
    rows = [{"time": "2026-01-01T00:00:00Z", "content": "1 test failed"}]
    call_as_runner("UpdateLog", taskId=task_id, rows=rows, noMore=True)
    call_as_runner("UpdateTask", state={"id": task_id, "result": "RESULT_FAILURE"})

    (check,) = forge.list_checks(commit)

    assert check.state == "failed"
    assert "1 test failed" in forge.read_check_log(check)
    project.call("PATCH", "", private=True)
    assert "1 test failed" in connect(project, MAINTAINER).read_check_log(check)
    assert forge.read_check_log(check) == ""
