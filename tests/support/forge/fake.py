"""A forge in memory, which passes the same contract suite as the adapters."""

from __future__ import annotations

import itertools
from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import replace

from peer.coding.forge.clients.errors import NotFoundError, OutageError, RefusedError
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

BOT, MAINTAINER, STRANGER = "bot", "maintainer", "stranger"


class FakeForge:
    """A `Forge`, followed by the actions of people on it.

    Attributes:
        calls: The names of the `Forge` methods that were called.
        errors: The error that a method, or "*" for all, raises until the entry is removed.
        lost_responses: Writes whose next call takes effect and then raises `OutageError`.
        branches: The commit of each branch. Replace `resolve_branch` to read a real repository.
        descriptions: The title and the body of each pull request.
    """

    def __init__(self) -> None:
        self.location = ForgeLocation("gitea", "https://forge.example", MAINTAINER, "project")
        self.repository = Repository(default_branch="main", is_private=False, can_push=True)
        self.account = BOT
        self.writers = {BOT, MAINTAINER}
        self.calls: list[str] = []
        self.errors: dict[str, BaseException] = {}
        self.lost_responses: set[str] = set()
        self.branches: dict[str, str] = {"main": "0" * 40}
        self.resolve_branch: Callable[[str], str] = lambda name: self.branches.get(name, "1" * 40)
        self.issues: dict[int, Issue] = {}
        self.pull_requests: dict[int, PullRequest] = {}
        self.descriptions: dict[int, tuple[str, str]] = {}
        self.head_owners: dict[int, str] = {}
        self.comments: dict[int, list[Comment]] = defaultdict(list)
        self.reviews: dict[int, list[Comment]] = defaultdict(list)
        self._label_events: dict[int, dict[str, LabelEvent]] = defaultdict(dict)
        self._checks: dict[str, dict[str, Check]] = defaultdict(dict)
        self._logs: dict[str, str] = {}
        self._numbers = itertools.count(1)
        self._times_ms = itertools.count(1_800_000_000_000, 1_000)

    def get_account(self) -> str:
        self._receive("get_account")
        return self.account

    def get_repository(self) -> Repository:
        self._receive("get_repository")
        return self.repository

    def can_write(self, account: str) -> bool:
        self._receive("can_write")
        return account.lower() in self.writers

    def list_issues(self, label: str) -> list[Issue]:
        self._receive("list_issues")
        return [issue for issue in self.issues.values() if issue.is_open and label in issue.labels]

    def get_issue(self, number: int) -> Issue:
        self._receive("get_issue")
        if number not in self.issues:
            raise NotFoundError(f"there is no issue {number}")
        return self.issues[number]

    def find_label_event(self, number: int, label: str) -> LabelEvent | None:
        self._receive("find_label_event")
        return self._label_events[number].get(label)

    def list_comments(self, number: int) -> list[Comment]:
        self._receive("list_comments")
        return list(self.comments[number])

    def download_image(self, url: str) -> tuple[str, bytes]:
        self._receive("download_image")
        raise NotFoundError("there is no such file")

    def create_comment(self, number: int, body: str) -> Comment:
        self._receive("create_comment")
        self.comment(number, body, by=self.account)
        self._respond("create_comment")
        return self.comments[number][-1]

    def edit_comment(self, comment_id: str, body: str) -> None:
        self._receive("edit_comment")
        for comments in self.comments.values():
            for index, comment in enumerate(comments):
                if comment.id == comment_id:
                    comments[index] = replace(comment, body=body, updated_ms=next(self._times_ms))
                    self._respond("edit_comment")
                    return
        raise NotFoundError(f"there is no comment {comment_id}")

    def find_pull_request(self, head_branch: str, head_owner: str = "") -> PullRequest | None:
        self._receive("find_pull_request")
        return self._find(head_branch, head_owner)

    def create_pull_request(
        self, *, title: str, body: str, base_branch: str, head_branch: str, head_owner: str = ""
    ) -> PullRequest:
        self._receive("create_pull_request")
        existing = self._find(head_branch, head_owner)
        if existing and existing.state == "open":
            raise RefusedError("the pull request exists")
        number = next(self._numbers)
        self.descriptions[number] = (title, body)
        self.head_owners[number] = head_owner or self.location.owner
        self.pull_requests[number] = PullRequest(
            number=number,
            url=f"{self.location.url}/pulls/{number}",
            state="open",
            author=self.account,
            base_branch=base_branch,
            base_commit="",
            head_branch=head_branch,
            head_commit="",
        )
        self._respond("create_pull_request")
        return self._refresh(number)

    def get_pull_request(self, number: int) -> PullRequest:
        self._receive("get_pull_request")
        if number not in self.pull_requests:
            raise NotFoundError(f"there is no pull request {number}")
        return self._refresh(number)

    def list_reviews(self, number: int) -> list[Comment]:
        self._receive("list_reviews")
        return list(self.reviews[number])

    def list_checks(self, commit: str) -> list[Check]:
        self._receive("list_checks")
        return list(self._checks[commit].values())

    def read_check_log(self, check: Check) -> str:
        self._receive("read_check_log")
        return self._logs.get(check.id, "")[-MAX_LOG_CHARS:]

    def open_issue(self, title: str, body: str = "", *, by: str = MAINTAINER) -> int:
        number = next(self._numbers)
        self.issues[number] = Issue(
            number=number,
            url=f"{self.location.url}/issues/{number}",
            title=title,
            body=body,
            author=by,
            labels=(),
            is_open=True,
            updated_ms=next(self._times_ms),
        )
        return number

    def edit_issue(self, number: int, body: str) -> None:
        self._store(replace(self.issues[number], body=body))

    def add_label(self, number: int, label: str, *, by: str = MAINTAINER) -> None:
        issue = self.issues[number]
        self._store(replace(issue, labels=(*issue.labels, label)))
        now_ms = self.issues[number].updated_ms
        self._label_events[number][label] = LabelEvent(id=str(now_ms), actor=by, created_ms=now_ms)

    def remove_label(self, number: int, label: str) -> None:
        issue = self.issues[number]
        self._store(replace(issue, labels=tuple(name for name in issue.labels if name != label)))

    def close(self, number: int) -> None:
        if number in self.issues:
            self._store(replace(self.issues[number], is_open=False))
        else:
            self.pull_requests[number] = replace(self._refresh(number), state="closed")

    def comment(self, number: int, body: str, *, by: str = MAINTAINER) -> None:
        self.comments[number].append(self._build_comment(body, by))
        if number in self.issues:
            self._store(self.issues[number])

    def review(
        self,
        number: int,
        body: str = "",
        *,
        verdict: ReviewVerdict = "",
        lines: Sequence[tuple[str, int, str]] = (),
        by: str = MAINTAINER,
    ) -> None:
        """Submit a review. Each of `lines` is a path, a line number and a comment."""
        reviews = self.reviews[number]
        reviews.append(replace(self._build_comment(body, by), kind="review", verdict=verdict))
        for path, line, text in lines:
            reviews.append(
                replace(self._build_comment(text, by), kind="line", path=path, line=line)
            )

    def set_check(
        self, commit: str, name: str, state: CheckState, summary: str = "", log: str = ""
    ) -> None:
        check = Check(id=str(next(self._times_ms)), name=name, state=state, summary=summary)
        self._checks[commit][name] = check
        self._logs[check.id] = log

    def commit_file(self, branch: str, path: str, content: str) -> str:
        """Create or advance a branch, and return its new commit."""
        self.branches[branch] = f"{next(self._times_ms):040x}"
        return self.branches[branch]

    def squash(self, number: int) -> None:
        self.pull_requests[number] = replace(self._refresh(number), state="merged")

    def _receive(self, method: str) -> None:
        self.calls.append(method)
        if error := self.errors.get(method) or self.errors.get("*"):
            raise error

    def _respond(self, method: str) -> None:
        if method in self.lost_responses:
            self.lost_responses.remove(method)
            raise OutageError("the response was lost")

    def _store(self, issue: Issue) -> None:
        self.issues[issue.number] = replace(issue, updated_ms=next(self._times_ms))

    def _build_comment(self, body: str, author: str) -> Comment:
        now_ms = next(self._times_ms)
        return Comment(
            id=str(now_ms), author=author, body=body, created_ms=now_ms, updated_ms=now_ms
        )

    def _find(self, head_branch: str, head_owner: str) -> PullRequest | None:
        head = (head_owner or self.location.owner, head_branch)
        for number, pull_request in reversed(self.pull_requests.items()):
            if (self.head_owners[number], pull_request.head_branch) == head:
                return self._refresh(number)
        return None

    def _refresh(self, number: int) -> PullRequest:
        pull_request = self.pull_requests[number]
        if pull_request.state == "open":
            self.pull_requests[number] = replace(
                pull_request,
                base_commit=self.resolve_branch(pull_request.base_branch),
                head_commit=self.resolve_branch(pull_request.head_branch),
                activity=f"{len(self.comments[number])}/{len(self.reviews[number])}",
            )
        return self.pull_requests[number]
