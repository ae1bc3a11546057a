"""The adapter for Gitea, and for Forgejo, which has the same API.

`Forge` documents the operations. The comments here give the server's peculiarities.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from contextlib import suppress
from functools import cached_property
from http import HTTPStatus
from itertools import chain
from typing import Any
from urllib.parse import quote, urlencode, urljoin

from peer.coding.forge.clients.errors import BadTokenError, NotFoundError, RefusedError
from peer.coding.forge.clients.interface import MAX_LOG_CHARS
from peer.coding.forge.clients.records import (
    Check,
    CheckState,
    Comment,
    ForgeLocation,
    Issue,
    LabelEvent,
    PullRequest,
    Repository,
    ReviewVerdict,
)
from peer.coding.forge.clients.rest import (
    MAX_PAGES,
    classify_failure,
    parse_time_ms,
    reject_malformed,
    send,
)
from peer.coding.forge.clients.uploads import download_image
from peer.home.http import HttpResponse
from soma_protocol.records import replace

_PAGE_SIZE = 50  # A server may return fewer.
_DELETED_USER_ID = -1
_ACTIONS_USER_ID = -2
_WRITE_ACCESS = ("write", "admin", "owner")
_VERDICTS: dict[str, ReviewVerdict] = {
    "COMMENT": "",
    "APPROVED": "approved",
    "REQUEST_CHANGES": "changes_requested",
}
_CHECK_STATES: dict[str, CheckState] = {
    "pending": "pending",
    "success": "passed",
    "warning": "passed",
    "failure": "failed",
}
# Gitea Actions reports a cancelled job as a failure, and in older versions a skipped one as passed.
_NOT_RUN_SUMMARIES = ("Has been cancelled", "Has been skipped")


class GiteaForge:
    """A repository on Gitea or Forgejo. An instance caches permissions, so use it for one poll."""

    def __init__(self, location: ForgeLocation, token: str) -> None:
        self.location = location
        self._headers = {"Authorization": f"token {token}", "Accept": "application/json"}
        self._root = f"/repos/{location.full_name}"

    @reject_malformed
    def get_account(self) -> str:
        """Return the name of the token's account."""
        return _parse_account(self._get("/user"))

    @reject_malformed
    def get_repository(self) -> Repository:
        """Return the repository's settings."""
        data = self._get(self._root)
        return Repository(
            default_branch=data["default_branch"],
            is_private=data["private"],
            can_push=data["permissions"]["push"],
        )

    @reject_malformed
    def can_write(self, account: str) -> bool:
        """Return whether an account is known to have write access.

        The possible assignees are the writers, plus the members of teams that can only read. To
        tell those apart, the token must be able to read the organization or, as only an
        administrator can, another account's permission.
        """
        if account.lower() not in self._assignees:
            return False
        if all(self._teams.values()):
            return True
        name = quote(account, safe="")
        for team in filter(self._teams.get, self._teams):
            with suppress(BadTokenError, NotFoundError, RefusedError):
                return bool(self._get(f"/teams/{team}/members/{name}"))
        with suppress(BadTokenError, NotFoundError, RefusedError):
            if self._get(f"/users/{name}/orgs/{self.location.owner}/permissions")["is_owner"]:
                return True
        with suppress(RefusedError):
            access = self._get(f"{self._root}/collaborators/{name}/permission")
            return access["permission"] in _WRITE_ACCESS
        return False

    @reject_malformed
    def list_issues(self, label: str) -> list[Issue]:
        """Return the open issues with a label."""
        query = {"state": "open", "type": "issues", "labels": label}
        pages = self._read_pages(f"{self._root}/issues", **query)
        first_page = next(pages)
        # The server ignores a filter that names no label of the repository. The label may still
        # be the organization's, which only the search knows.
        if not all(label in _parse_issue(data).labels for data in first_page):
            pages = self._read_pages("/repos/issues/search", owner=self.location.owner, **query)
            first_page = next(pages)
            if not any(label in _parse_issue(data).labels for data in first_page):
                return []
        issues = {
            data["number"]: _parse_issue(data)
            for data in chain(first_page, *pages)
            if data["repository"]["full_name"].lower() == self.location.full_name.lower()
        }
        return [issues[number] for number in sorted(issues) if label in issues[number].labels]

    @reject_malformed
    def get_issue(self, number: int) -> Issue:
        """Return an open or closed issue."""
        data = self._get(f"{self._root}/issues/{number}")
        if data.get("pull_request"):
            raise NotFoundError(f"#{number} is a pull request; give the number of an issue")
        return _parse_issue(data)

    @reject_malformed
    def find_label_event(self, number: int, label: str) -> LabelEvent | None:
        """Return the latest addition of a label to an issue."""
        events = self._read_timeline(number)
        additions = [
            event
            for event in events
            if event["type"] == "label"
            and event["body"] == "1"  # The body of a removal is empty.
            and (event["label"] or {}).get("name") == label
        ]
        if not additions:
            return None
        addition = max(additions, key=lambda event: event["id"])
        created_ms = parse_time_ms(addition["created_at"])
        return LabelEvent(
            id=str(addition["id"]),
            actor=_parse_author(addition),
            created_ms=created_ms,
        )

    @reject_malformed
    def list_comments(self, number: int) -> list[Comment]:
        """Return the plain comments, which the server does not split into pages."""
        return list(map(_parse_comment, self._get(f"{self._root}/issues/{number}/comments")))

    def download_image(self, url: str) -> tuple[str, bytes]:
        """Return an uploaded image's extension and content, with the account's access."""
        return download_image(self.location, url, self._headers)

    @reject_malformed
    def create_comment(self, number: int, body: str) -> Comment:
        """Add a plain comment."""
        response = self._request("POST", f"{self._root}/issues/{number}/comments", {"body": body})
        return _parse_comment(json.loads(response.text))

    def edit_comment(self, comment_id: str, body: str) -> None:
        """Replace a plain comment's text."""
        self._request("PATCH", f"{self._root}/issues/comments/{comment_id}", {"body": body})

    @reject_malformed
    def find_pull_request(self, head_branch: str) -> PullRequest | None:
        """Return the open pull request from a branch, or else the account's newest closed one."""
        owner = self.location.owner.lower()
        # There is no filter by branch, and a project can have thousands of closed pull requests.
        for query in ({"state": "open"}, {"state": "all", "poster": self.get_account()}):
            matches = [
                data
                for data in chain(*self._read_pages(f"{self._root}/pulls", **query))
                if data["head"]["label"] == head_branch
                and _parse_account((data["head"]["repo"] or {}).get("owner")) == owner
            ]
            if matches:
                return _parse_pull_request(max(matches, key=lambda data: data["number"]))
        return None

    @reject_malformed
    def create_pull_request(
        self, *, title: str, body: str, base_branch: str, head_branch: str
    ) -> PullRequest:
        """Open a pull request."""
        payload = {"title": title, "body": body, "base": base_branch, "head": head_branch}
        response = self._request("POST", f"{self._root}/pulls", payload)
        return _parse_pull_request(json.loads(response.text))

    @reject_malformed
    def get_pull_request(self, number: int) -> PullRequest:
        """Return a pull request, with two requests."""
        data = self._get(f"{self._root}/pulls/{number}")
        # The counts reveal a second change within the same second.
        reviews = self._request("GET", f"{self._root}/pulls/{number}/reviews?page=1&limit=1")
        counts = (data["comments"], data.get("review_comments"), reviews.header("X-Total-Count"))
        return replace(_parse_pull_request(data), activity=f"{data['updated_at']} {counts}")

    @reject_malformed
    def list_reviews(self, number: int) -> list[Comment]:
        """Return the submitted reviews and their line comments."""
        path = f"{self._root}/pulls/{number}/reviews"
        comments = []
        line_comments = []
        for review in chain(*self._read_pages(path)):
            if review["state"] in _VERDICTS:
                comments.append(_parse_review(review))
                if review["comments_count"]:
                    line_comments += self._get(f"{path}/{review['id']}/comments")
        # Only the first comment of a thread records its resolution.
        resolved = {_identify_thread(data) for data in line_comments if data["resolver"]}
        comments += [
            replace(
                _parse_comment(data),
                kind="line",
                path=data["path"],
                line=data["position"] or data["original_position"],
                is_resolved=_identify_thread(data) in resolved,
            )
            for data in line_comments
        ]
        return sorted(comments, key=lambda comment: comment.created_ms)

    @reject_malformed
    def list_checks(self, commit: str) -> list[Check]:
        """Return the latest status of each CI job."""
        pages = self._read_pages(f"{self._root}/commits/{commit}/status", "statuses")
        return [self._parse_check(data, commit) for data in chain(*pages)]

    @reject_malformed
    def read_check_log(self, check: Check) -> str:
        """Return the end of a job's log in Gitea Actions. Other CI systems keep their own logs."""
        page = re.search(r"/actions/runs/[0-9]+/jobs/[0-9]+$", check.url)
        if page is None:
            return ""
        # The web site serves a public repository's logs. The API lists runs only for the owner.
        log = send("GET", f"{self.location.url}{page[0]}/logs", {})
        if log.status == HTTPStatus.OK:
            return log.text[-MAX_LOG_CHARS:]
        root = f"{self._root}/actions"
        commit = check.id.partition("/")[0]
        with suppress(NotFoundError, RefusedError):
            for run in chain(*self._read_pages(f"{root}/runs", "workflow_runs", head_sha=commit)):
                for job in chain(*self._read_pages(f"{root}/runs/{run['id']}/jobs", "jobs")):
                    if job["html_url"].endswith(page[0]):
                        log = self._send("GET", f"{root}/jobs/{job['id']}/logs")
                        return log.text[-MAX_LOG_CHARS:] if log.status == HTTPStatus.OK else ""
        return ""

    @cached_property
    def _assignees(self) -> set[str]:
        return set(map(_parse_account, self._get(f"{self._root}/assignees"))) - {""}

    @cached_property
    def _teams(self) -> dict[int, bool]:
        """Whether each of the repository's teams, by ID, has write access."""
        response = self._send("GET", f"{self._root}/teams")
        if response.status == HTTPStatus.METHOD_NOT_ALLOWED:
            return {}  # The owner is a person, who has no teams.
        if response.status != HTTPStatus.OK:
            raise classify_failure(self.location, response)
        return {
            team["id"]: team["permission"] in ("admin", "owner")
            or (team["units_map"] or {}).get("repo.code") in _WRITE_ACCESS
            for team in json.loads(response.text)
        }

    def _read_timeline(self, number: int) -> list[Any]:
        """Return an issue's events. Their total count is wrong, and page 0 may hold them all."""
        events: dict[int, Any] = {}
        for page in range(MAX_PAGES):
            path = f"{self._root}/issues/{number}/timeline?page={page}&limit={_PAGE_SIZE}"
            if not (entries := self._get(path)):
                return list(events.values())
            events |= {event["id"]: event for event in entries}
        raise RefusedError(f"issue #{number} has too many events to read; open a new issue")

    def _parse_check(self, data: Any, commit: str) -> Check:
        state = _CHECK_STATES.get(data["status"], "not_run")
        return Check(
            id=f"{commit}/{data['id']}",  # Each commit numbers its statuses from 1.
            name=data["context"],
            state="not_run" if data["description"] in _NOT_RUN_SUMMARIES else state,
            summary=data["description"],
            url=data["target_url"] and urljoin(self.location.url, data["target_url"]),
        )

    def _read_pages(self, path: str, key: str = "", /, **query: str) -> Iterator[list[Any]]:
        """Yield at least one page of a list, which is the response or its field `key`."""
        count = 0
        for page in range(1, MAX_PAGES + 1):
            parameters = urlencode({**query, "page": page, "limit": _PAGE_SIZE})
            response = self._request("GET", f"{path}?{parameters}")
            body = json.loads(response.text)
            entries = (body[key] or []) if key else body
            if not isinstance(entries, list):
                raise TypeError("the response is not a list")
            yield entries
            count += len(entries)
            total = response.header("X-Total-Count")
            if not entries or (total and count >= int(total)):
                return
        raise RefusedError(f"{self.location.url} returned a list of more than {MAX_PAGES} pages")

    def _get(self, path: str) -> Any:
        return json.loads(self._request("GET", path).text)

    def _request(
        self, method: str, path: str, payload: dict[str, Any] | None = None
    ) -> HttpResponse:
        response = self._send(method, path, payload)
        if response.status >= HTTPStatus.MULTIPLE_CHOICES:
            raise classify_failure(self.location, response)
        return response

    def _send(self, method: str, path: str, payload: dict[str, Any] | None = None) -> HttpResponse:
        return send(method, f"{self.location.server_url}/api/v1{path}", self._headers, payload)


def _parse_account(user: Any) -> str:
    return user["login"].lower() if user and user["id"] != _DELETED_USER_ID else ""


def _parse_author(data: Any) -> str:
    """Return the author, or "" for imported text, which may be listed under the importer's name."""
    return "" if data.get("original_author") else _parse_account(data["user"])


def _parse_uploads(data: Any) -> tuple[str, ...]:
    return tuple(f"/attachments/{asset['uuid']}" for asset in data.get("assets") or ())


def _parse_issue(data: Any) -> Issue:
    return Issue(
        number=data["number"],
        url=data["html_url"],
        title=data["title"],
        body=data["body"],
        author=_parse_author(data),
        labels=tuple(label["name"] for label in data["labels"] or ()),
        uploads=_parse_uploads(data),
        is_open=data["state"] == "open",
        updated_ms=parse_time_ms(data["updated_at"]),
    )


def _parse_pull_request(data: Any) -> PullRequest:
    return PullRequest(
        number=data["number"],
        url=data["html_url"],
        state="merged" if data["merged"] else data["state"],
        author=_parse_author(data),
        base_branch=data["base"]["ref"],
        base_commit=data["base"]["sha"],
        head_branch=data["head"]["label"],  # Unlike `ref`, this outlives the branch.
        head_commit=data["head"]["sha"],
    )


def _parse_comment(data: Any) -> Comment:
    return Comment(
        id=str(data["id"]),
        author=_parse_author(data),
        body=data["body"],
        created_ms=parse_time_ms(data["created_at"]),
        updated_ms=parse_time_ms(data["updated_at"]),
        url=data["html_url"],
        uploads=_parse_uploads(data),
        is_bot=(data["user"] or {}).get("id") == _ACTIONS_USER_ID,
    )


def _parse_review(data: Any) -> Comment:
    return replace(
        _parse_comment(data | {"created_at": data["submitted_at"]}),
        id=f"review-{data['id']}",
        kind="review",
        verdict=_VERDICTS[data["state"]],
        is_resolved=data["dismissed"],
    )


def _identify_thread(data: Any) -> tuple[Any, ...]:
    return data["pull_request_review_id"], data["path"], data["position"], data["original_position"]
