"""The `Forge` interface on GitHub.

An idle poll takes one request for the issues, and two queries for each pull request.
"""

from __future__ import annotations

import re
from http import HTTPStatus
from urllib.parse import quote

from peer.coding.forge.clients.errors import NotFoundError, RefusedError
from peer.coding.forge.clients.github import parsing, queries
from peer.coding.forge.clients.github.client import GitHubClient
from peer.coding.forge.clients.interface import MAX_LOG_CHARS
from peer.coding.forge.clients.records import (
    Check,
    Comment,
    ForgeLocation,
    Issue,
    LabelEvent,
    PullRequest,
    Repository,
)
from peer.coding.forge.clients.rest import reject_malformed
from peer.coding.forge.clients.uploads import download_image

_LOG_TIMESTAMP = re.compile(r"^\d{4}-\d\d-\d\dT[\d:.]+Z ", re.MULTILINE)


class GitHubForge:
    """A repository on GitHub or GitHub Enterprise. `Forge` describes the operations in full.

    Args:
        location: The repository.
        token: The access token.
    """

    def __init__(self, location: ForgeLocation, token: str) -> None:
        self.location = location
        self._client = GitHubClient(location, token)
        self._credentials = {"Authorization": f"Bearer {token}"}
        self._path = f"/repos/{quote(location.full_name)}"

    @reject_malformed
    def get_account(self) -> str:
        """Return the name of the token's account."""
        return parsing.parse_account(self._client.call("GET", "/user"))

    @reject_malformed
    def get_repository(self) -> Repository:
        """Return the settings. An internal repository, open to a whole company, is not private."""
        repository = self._client.call("GET", self._path)
        return Repository(
            default_branch=repository["default_branch"],
            is_private=repository["private"] and repository.get("visibility") != "internal",
            can_push=repository.get("permissions", {}).get("push", False),
        )

    @reject_malformed
    def can_write(self, account: str) -> bool:
        """Return whether an account is known to have write access, which triage does not give."""
        if not account or account.endswith("[bot]"):
            return False
        if account.lower() == self.location.owner.lower():
            return True
        path = f"{self._path}/collaborators/{quote(account, safe='')}/permission"
        try:
            return self._client.call("GET", path)["permission"] in ("admin", "write")
        except NotFoundError, RefusedError:  # Only accounts with write access may ask.
            return False

    @reject_malformed
    def list_issues(self, label: str) -> list[Issue]:
        """Return the open issues with a label, in order of number."""
        items = self._client.list_all(
            f"{self._path}/issues", state="open", labels=label, direction="asc"
        )
        # An issue appears twice if the list grows between two pages.
        unique = {item["number"]: item for item in items if "pull_request" not in item}
        issues = [parsing.parse_issue(unique[number]) for number in sorted(unique)]
        return [item for item in issues if label.casefold() in map(str.casefold, item.labels)]

    @reject_malformed
    def get_issue(self, number: int) -> Issue:
        """Return an issue. One that has moved to another repository raises `NotFoundError`."""
        response = self._client.send("GET", f"{self._path}/issues/{number}")
        if response.status == HTTPStatus.MOVED_PERMANENTLY:
            self.get_repository()  # This raises another error if the whole repository has moved.
            raise NotFoundError(f"issue {number} has left {self.location.url}; use its new URL")
        issue = self._client.decode(response)
        if "pull_request" in issue:
            raise NotFoundError(f"{number} is a pull request; give the number of an issue")
        return parsing.parse_issue(issue)

    @reject_malformed
    def find_label_event(self, number: int, label: str) -> LabelEvent | None:
        """Return the latest addition of a label to an issue."""
        _, events = self._client.query_all(queries.LABEL_EVENTS, "timelineItems", number=number)
        return parsing.parse_label_event(events, label)

    @reject_malformed
    def list_comments(self, number: int) -> list[Comment]:
        """Return the plain comments on an issue or a pull request, oldest first."""
        comments = self._client.list_all(f"{self._path}/issues/{number}/comments")
        return [parsing.parse_comment(comment) for comment in comments]

    def download_image(self, url: str) -> tuple[str, bytes]:
        """Return an uploaded image's extension and content, with the account's access."""
        return download_image(self.location, url, self._credentials)

    @reject_malformed
    def create_comment(self, number: int, body: str) -> Comment:
        """Add a plain comment to an issue or a pull request."""
        path = f"{self._path}/issues/{number}/comments"
        return parsing.parse_comment(self._client.call("POST", path, {"body": body}))

    @reject_malformed
    def edit_comment(self, comment_id: str, body: str) -> None:
        """Replace a plain comment's text."""
        path = f"{self._path}/issues/comments/{quote(comment_id, safe='')}"
        self._client.call("PATCH", path, {"body": body})

    @reject_malformed
    def find_pull_request(self, head_branch: str) -> PullRequest | None:
        """Return the newest pull request from a branch, in any state."""
        owner = self.location.owner
        head = f"{owner}:{head_branch}"
        # The result is checked, because the server ignores a filter that it cannot resolve.
        matches = [
            parsing.parse_pull_request(pull)
            for pull in self._client.list_all(f"{self._path}/pulls", state="all", head=head)
            if pull["head"]["ref"] == head_branch
            and parsing.parse_account(pull["head"]["user"]) == owner.lower()
        ]
        return max(matches, key=lambda pull: pull.number, default=None)

    @reject_malformed
    def create_pull_request(
        self, *, title: str, body: str, base_branch: str, head_branch: str
    ) -> PullRequest:
        """Open a pull request."""
        payload = {"title": title, "body": body, "base": base_branch, "head": head_branch}
        return parsing.parse_pull_request(self._client.call("POST", f"{self._path}/pulls", payload))

    @reject_malformed
    def get_pull_request(self, number: int) -> PullRequest:
        """Return a pull request in any state."""
        node = self._client.query(queries.PULL_REQUEST, number=number)
        return parsing.parse_pull_request_node(node)

    @reject_malformed
    def list_reviews(self, number: int) -> list[Comment]:
        """Return a pull request's submitted reviews and their line comments, oldest first."""
        # In this order, a review that arrives meanwhile is omitted as a whole.
        reviews = self._client.list_all(f"{self._path}/pulls/{number}/reviews")
        lines = self._client.list_all(f"{self._path}/pulls/{number}/comments")
        _, threads = self._client.query_all(queries.REVIEW_THREADS, "reviewThreads", number=number)
        return parsing.parse_reviews(reviews, lines, threads)

    @reject_malformed
    def list_checks(self, commit: str) -> list[Check]:
        """Return the latest statuses and check runs of a commit."""
        _, nodes = self._client.query_all(
            queries.CHECKS, "statusCheckRollup", "contexts", commit=commit
        )
        return parsing.parse_checks(nodes)

    @reject_malformed
    def read_check_log(self, check: Check) -> str:
        """Return the end of an Actions job's log up to its last error, without timestamps."""
        if not check.id.startswith(parsing.JOB_PREFIX):
            return ""
        job_id = int(check.id.removeprefix(parsing.JOB_PREFIX))
        log = self._client.download(f"{self._path}/actions/jobs/{job_id}/logs")
        # The output of the clean-up steps would displace that of the failed step.
        before, marker, after = log.rpartition("##[error]")
        if marker:
            log = before + marker + after.partition("\n")[0]
        return _LOG_TIMESTAMP.sub("", log)[-MAX_LOG_CHARS:]
