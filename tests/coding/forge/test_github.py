"""The behaviour of the GitHub adapter beyond the contract suite."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from peer.coding.forge.clients.errors import NotFoundError, OutageError, RefusedError
from peer.coding.forge.clients.interface import MAX_LOG_CHARS
from peer.coding.forge.clients.records import PullRequest
from tests.support.forge.fake import BOT, MAINTAINER, STRANGER
from tests.support.forge.github import GitHubServer, run_github
from tests.support.forge.github_description import (
    CLOUD,
    load_rest_description,
    validate_query,
)

COMMIT = "a" * 40


@pytest.fixture
def github() -> Iterator[GitHubServer]:
    with run_github(page_size=3) as server:
        yield server


def open_pull_request(github: GitHubServer, fork: str = "") -> PullRequest:
    github.project.commit_file(f"{fork}:fix" if fork else "fix", "a.txt", "")
    return github.connect().create_pull_request(
        title="Fix", body="", base_branch="main", head_branch=f"{fork}:fix" if fork else "fix"
    )


def open_labelled_issue(github: GitHubServer, label: str = "peer", by: str = MAINTAINER) -> int:
    number = github.project.open_issue("Title", by=STRANGER)
    github.project.add_label(number, label, by=by)
    return number


def test_departures_from_the_description_are_detected() -> None:
    """The validation that every test of the adapter relies on can fail."""
    rest, path = load_rest_description(CLOUD), "/repos/owner/name/pulls"
    valid = {"head": "fix", "base": "main"}
    operation, _ = rest.validate_request("POST", path, {}, valid)
    for departure in (
        lambda: rest.validate_request("POST", path, {}, {"head": "fix"}),
        lambda: rest.validate_request("POST", path, {}, valid | {"text": ""}),
        lambda: rest.validate_request("PUT", path, {}, valid),
        lambda: rest.validate_request("GET", path, {"state": "merged"}, None),
        lambda: rest.validate_request("GET", path, {"limit": "1"}, None),
        lambda: rest.complete_response(operation, 200, {}),
        lambda: rest.complete_response(operation, 201, {"number": "1"}),
        lambda: rest.complete_response(operation, 201, {"head": {"commit": COMMIT}}),
        lambda: validate_query("{ viewer { username } }"),
    ):
        with pytest.raises(AssertionError):
            departure()


def test_issue_behind_an_unchanged_full_page_is_listed(
    github: GitHubServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("peer.coding.forge.clients.github.client.PAGE_SIZE", 2)
    forge = github.connect()
    for count in range(1, 6):
        open_labelled_issue(github)
        assert len(forge.list_issues("peer")) == count


def test_list_is_never_returned_in_part(
    github: GitHubServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    for index in range(4):
        open_labelled_issue(github)
        github.project.set_check(COMMIT, f"job {index}", "passed")
    forge = github.connect()
    for read in (lambda: forge.list_issues("peer"), lambda: forge.list_checks(COMMIT)):
        github.overrides = [None, (502, "", {})]
        with pytest.raises(OutageError):
            read()
        with monkeypatch.context() as patch:
            patch.setattr("peer.coding.forge.clients.rest.MAX_PAGES", 1)
            with pytest.raises(RefusedError):
                read()


def test_case_of_a_label_is_ignored(github: GitHubServer) -> None:
    number = open_labelled_issue(github, "Peer")

    assert github.connect().list_issues("peer")
    assert github.connect().find_label_event(number, "peer")


@pytest.mark.parametrize(
    ("account", "expected"), [(f"{MAINTAINER}[bot]",) * 2, ("ghost", ""), ("", "")]
)
def test_app_or_deleted_account_is_not_a_writer(
    github: GitHubServer, account: str, expected: str
) -> None:
    """FORGE-30."""
    number = open_labelled_issue(github, by=account)
    github.project.comment(number, "Text", by=account)
    forge = github.connect()

    event, (comment,) = forge.find_label_event(number, "peer"), forge.list_comments(number)

    assert event is not None
    assert (event.actor, comment.author, comment.is_bot) == (expected, expected, bool(expected))
    assert not forge.can_write(event.actor)


def test_reader_knows_only_the_owner_as_a_writer(github: GitHubServer) -> None:
    forge = github.connect(STRANGER)

    assert (forge.can_write(MAINTAINER), forge.can_write(BOT)) == (True, False)
    assert not forge.get_repository().can_push


@pytest.mark.parametrize("visibility", ["private", "internal"])
def test_internal_repository_is_not_private(github: GitHubServer, visibility: str) -> None:
    github.project.settings |= {
        "private": True,
        "visibility": visibility,
        "parent": {"full_name": "a/b"},
    }

    repository = github.connect().get_repository()

    assert repository.is_private == (visibility == "private")


@pytest.mark.parametrize(("redirects", "error"), [(1, NotFoundError), (2, RefusedError)])
def test_moved_issue_is_gone_unless_its_repository_has_moved(
    github: GitHubServer, redirects: int, error: type[Exception]
) -> None:
    github.overrides = [(301, {}, {"Location": f"{github.url}/trap"})] * redirects

    with pytest.raises(error):
        github.connect().get_issue(1)
    assert "/trap" not in [request.path for request in github.requests]


def test_branches_of_the_same_name_in_forks_are_distinct(github: GitHubServer) -> None:
    own, _ = open_pull_request(github), open_pull_request(github, STRANGER)
    forge = github.connect()

    assert forge.find_pull_request("fix") == own


def test_pull_request_follows_its_base(github: GitHubServer) -> None:
    number = open_pull_request(github).number
    base = github.project.commit_file("main", "a.txt", "")

    pull_request = github.connect().get_pull_request(number)

    assert pull_request.base_commit == base


def test_review_in_the_second_of_a_poll_changes_the_activity(github: GitHubServer) -> None:
    github.project.step_s = 0
    number = open_pull_request(github).number
    before = github.connect().get_pull_request(number)
    github.project.review(number, "Remark")

    assert github.connect().get_pull_request(number).activity != before.activity


def test_drafts_are_omitted_and_settled_comments_are_marked(github: GitHubServer) -> None:
    project, number = github.project, open_pull_request(github).number
    for text in ("dismissed", "open", "outdated", "resolved", "reply", "draft"):
        project.review(number, lines=[("a.txt", 2, text)], is_draft=text == "draft")
    _, _, outdated, resolved, reply, _ = project.lines[number]
    project.reviews[number][0]["state"] = "DISMISSED"
    del outdated["line"]
    project.resolved_ids.add(resolved["id"])
    reply["in_reply_to_id"] = resolved["id"]

    comments = github.connect().list_reviews(number)

    assert [comment.kind for comment in comments] == ["review", "line"] * 5
    open_lines = [(line.body, line.line) for line in comments[1::2] if not line.is_resolved]
    assert open_lines == [("open", 2), ("outdated", 2)]


def test_only_statuses_and_jobs_that_ran_can_fail(github: GitHubServer) -> None:
    project = github.project
    project.set_status(COMMIT, "external", "ERROR")
    project.set_check(COMMIT, "app", "failed")
    project.run_job(COMMIT, "failed", workflow="Unpaid", steps=0)
    project.run_job(COMMIT, "failed", workflow="Repeated")
    project.run_job(COMMIT, "passed", workflow="Repeated")
    project.run_job(COMMIT, "failed", workflow="Both", event="pull_request")
    project.run_job(COMMIT, "passed", workflow="Both", event="push")
    project.checks[COMMIT].reverse()

    assert {check.name: check.state for check in github.connect().list_checks(COMMIT)} == {
        "external": "failed",
        "app": "failed",
        "Unpaid / test": "not_run",
        "Repeated / test": "passed",
        "Both / test": "failed",
    }


def test_log_is_downloaded_without_the_token_and_ends_at_the_error(github: GitHubServer) -> None:
    """FORGE-13."""
    lines = [*["installing"] * 3_000, "assert 1 == 2", "##[error]Exit 1", *["cleaning"] * 3_000]
    github.project.run_job(
        COMMIT, "failed", log="".join(f"2027-01-15T08:00:00.1234567Z {line}\n" for line in lines)
    )
    forge = github.connect()

    log = forge.read_check_log(forge.list_checks(COMMIT)[0])

    assert log.endswith("installing\nassert 1 == 2\n##[error]Exit 1")
    assert len(log) == MAX_LOG_CHARS
    assert [bool(request.authorization) for request in github.requests] == [True, True, False]


def test_unavailable_log_is_empty_unless_the_api_is_down(github: GitHubServer) -> None:
    github.project.run_job(COMMIT, "failed")
    forge = github.connect()
    (check,) = forge.list_checks(COMMIT)

    assert forge.read_check_log(check) == ""
    for url in (f"file://{__file__}", f"{github.url}/expired", "http://127.0.0.1:1/blocked"):
        github.overrides = [(302, "", {"Location": url})]
        assert forge.read_check_log(check) == ""
    github.overrides = [(503, "", {})]
    with pytest.raises(OutageError):
        forge.read_check_log(check)
