"""The behaviour that every implementation of `Forge` shares (FORGE-1)."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from peer.coding.forge.clients.errors import NotFoundError, RefusedError
from peer.coding.forge.clients.gitea import GiteaForge
from peer.coding.forge.clients.github.adapter import GitHubForge
from peer.coding.forge.clients.interface import Forge
from peer.coding.forge.clients.records import CheckState, PullRequest, Repository
from tests.support.forge.fake import BOT, MAINTAINER, STRANGER, FakeForge
from tests.support.forge.gitea import GiteaProject
from tests.support.forge.github import TOKENS, run_github
from tests.support.forge.github_description import CLOUD, ENTERPRISE
from tests.support.forge.github_project import GitHubProject
from tests.support.polling import wait_until

Project = FakeForge | GiteaProject | GitHubProject
BRANCH = "peer/fix"
SEVERAL_PAGES = 7


@pytest.fixture(
    params=["fake", CLOUD, ENTERPRISE, pytest.param("gitea", marks=pytest.mark.integration)]
)
def project(request: pytest.FixtureRequest) -> Iterator[Project]:
    if request.param == "fake":
        yield FakeForge()
    elif request.param == "gitea":
        yield request.getfixturevalue("gitea").create_project()
    else:
        with run_github(request.param, page_size=3) as server:
            yield server.project


@pytest.fixture
def forge(project: Project) -> Forge:
    if isinstance(project, GitHubProject):
        return GitHubForge(project.location, TOKENS[BOT])
    if isinstance(project, GiteaProject):
        return GiteaForge(project.location, project.server.tokens[BOT])
    return project


def open_pull_request(forge: Forge) -> PullRequest:
    return forge.create_pull_request(title="Fix", body="", base_branch="main", head_branch=BRANCH)


def test_account_and_permissions_are_reported(forge: Forge) -> None:
    assert forge.get_account() == BOT
    assert forge.get_repository() == Repository(
        default_branch="main", is_private=False, can_push=True
    )
    assert all(map(forge.can_write, [BOT, MAINTAINER, MAINTAINER.upper()]))
    assert not any(map(forge.can_write, [STRANGER, "absent", ""]))


def test_only_open_labelled_issues_are_listed(project: Project, forge: Forge) -> None:
    project.open_issue("Unlabelled")
    assert forge.list_issues("for peer") == []
    numbers = [project.open_issue("Größe", "Text", by=STRANGER) for _ in range(SEVERAL_PAGES)]
    for number in numbers:
        project.add_label(number, "for peer")
    project.close(numbers[0])
    project.remove_label(numbers[1], "for peer")

    issues = forge.list_issues("for peer")

    assert [issue.number for issue in issues] == numbers[2:]
    assert (issues[0].title, issues[0].body, issues[0].author) == ("Größe", "Text", STRANGER)
    assert forge.get_issue(numbers[2]) == issues[0]
    assert not forge.get_issue(numbers[0]).is_open


def test_label_event_is_the_latest_addition(project: Project, forge: Forge) -> None:
    number = project.open_issue("Title")
    assert forge.find_label_event(number, "peer") is None
    project.add_label(number, "peer")
    first = forge.find_label_event(number, "peer")
    project.remove_label(number, "peer")
    for index in range(SEVERAL_PAGES):
        project.add_label(number, f"other-{index}")
    project.add_label(number, "peer", by=BOT)
    second = forge.find_label_event(number, "peer")

    assert first is not None
    assert second is not None
    assert (first.actor, second.actor) == (MAINTAINER, BOT)
    assert first.id != second.id


def test_comments_keep_their_order_and_ids(project: Project, forge: Forge) -> None:
    number = project.open_issue("Title")
    created = forge.create_comment(number, "Working")
    replies = [(STRANGER, f"Reply {index}") for index in range(SEVERAL_PAGES)]
    for author, body in replies:
        project.comment(number, body, by=author)
    forge.edit_comment(created.id, "Done")

    comments = forge.list_comments(number)

    assert [(comment.author, comment.body) for comment in comments] == [(BOT, "Done"), *replies]
    assert comments[0].id == created.id


def test_missing_items_raise_not_found(forge: Forge) -> None:
    with pytest.raises(NotFoundError):
        forge.get_issue(99)
    with pytest.raises(NotFoundError):
        forge.get_pull_request(99)
    with pytest.raises(NotFoundError):
        forge.edit_comment("999999", "Text")


def test_pull_request_is_found_by_branch_in_every_state(project: Project, forge: Forge) -> None:
    def find() -> tuple[int, str] | None:
        pull_request = forge.find_pull_request(BRANCH)
        return (pull_request.number, pull_request.state) if pull_request else None

    commit = project.commit_file(BRANCH, "a.txt", "one\n")
    assert find() is None
    first = open_pull_request(forge)
    assert (first.author, first.head_branch, first.head_commit) == (BOT, BRANCH, commit)
    assert find() == (first.number, "open")
    with pytest.raises(RefusedError):
        open_pull_request(forge)
    with pytest.raises(NotFoundError):
        forge.get_issue(first.number)
    project.close(first.number)
    assert find() == (first.number, "closed")

    number = open_pull_request(forge).number
    commit = project.commit_file(BRANCH, "a.txt", "two\n")
    wait_until(lambda: forge.get_pull_request(number).head_commit == commit)
    project.squash(number)
    assert find() == (number, "merged")


def test_each_review_is_listed_and_changes_the_activity(project: Project, forge: Forge) -> None:
    project.commit_file(BRANCH, "a.txt", "one\ntwo\n")
    number = open_pull_request(forge).number
    activities = [forge.get_pull_request(number).activity]
    project.comment(number, "Plain")
    for index in range(4):
        activities.append(forge.get_pull_request(number).activity)
        project.review(number, f"Remark {index}", by=STRANGER)
    project.review(number, "Not yet", verdict="changes_requested", lines=[("a.txt", 2, "Rename")])
    activities.append(forge.get_pull_request(number).activity)

    reviews = {comment.body: comment for comment in forge.list_reviews(number)}
    (plain,) = forge.list_comments(number)

    assert len(set(activities)) == len(activities)
    assert len({comment.id for comment in [plain, *reviews.values()]}) == 7
    assert (reviews["Not yet"].kind, reviews["Not yet"].verdict) == ("review", "changes_requested")
    line = reviews["Rename"]
    assert (line.kind, line.author, line.path, line.line) == ("line", MAINTAINER, "a.txt", 2)
    assert not line.is_resolved


def test_checks_are_the_latest_result_of_each_job(project: Project, forge: Forge) -> None:
    commit = project.commit_file(BRANCH, "a.txt", "one\n")
    assert forge.list_checks(commit) == []
    project.set_check(commit, "lint", "failed", "2 errors")
    (first,) = forge.list_checks(commit)
    states: dict[str, CheckState] = {
        "lint": "passed",
        "test": "failed",
        "build": "pending",
        "deploy": "not_run",
    }
    for name, state in states.items():
        project.set_check(commit, name, state)

    checks = forge.list_checks(commit)

    assert sorted((check.name, check.state) for check in checks) == sorted(states.items())
    assert first.id not in [check.id for check in checks]
    assert "2 errors" in first.summary
    assert forge.read_check_log(first) == ""
