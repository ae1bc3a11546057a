"""The operations that every forge offers. One contract suite tests each adapter.

There is deliberately no operation that approves, merges or closes anything.

An idle poll calls `list_issues` for each repository, which takes one request per page. For each
open pull request it calls `get_pull_request` and `list_checks`, which take at most three requests
together. The other reads are for when `Issue.updated_ms` or `PullRequest.activity` has changed.
"""

from __future__ import annotations

from typing import Protocol

from peer.coding.forge.clients.records import (
    Check,
    Comment,
    ForgeLocation,
    Issue,
    LabelEvent,
    PullRequest,
    Repository,
)

MAX_LOG_CHARS = 20_000


class Forge(Protocol):
    """One repository on a forge, as one account sees it.

    Every method may raise a `ForgeError`. No method repeats a write or returns part of a list.
    """

    @property
    def location(self) -> ForgeLocation:
        """The repository's address."""

    def get_account(self) -> str:
        """Return the name of the token's account."""

    def get_repository(self) -> Repository:
        """Return the repository's settings."""

    def can_write(self, account: str) -> bool:
        """Return whether an account is known to have write access to the repository."""

    def list_issues(self, label: str) -> list[Issue]:
        """Return the open issues with a label, in order of number, without pull requests."""

    def get_issue(self, number: int) -> Issue:
        """Return an open or closed issue. A pull request's number raises `NotFoundError`."""

    def find_label_event(self, number: int, label: str) -> LabelEvent | None:
        """Return the latest addition of a label to an issue."""

    def list_comments(self, number: int) -> list[Comment]:
        """Return the plain comments on an issue or a pull request, oldest first."""

    def download_image(self, url: str) -> tuple[str, bytes]:
        """Return an uploaded image's extension and content, with the account's access."""

    def create_comment(self, number: int, body: str) -> Comment:
        """Add a plain comment to an issue or a pull request."""

    def edit_comment(self, comment_id: str, body: str) -> None:
        """Replace a plain comment's text. A deleted comment raises `NotFoundError`."""

    def find_pull_request(self, head_branch: str) -> PullRequest | None:
        """Return the newest pull request from a branch, in any state."""

    def create_pull_request(
        self, *, title: str, body: str, base_branch: str, head_branch: str
    ) -> PullRequest:
        """Open a pull request. A duplicate of an open one raises `RefusedError`."""

    def get_pull_request(self, number: int) -> PullRequest:
        """Return a pull request in any state."""

    def list_reviews(self, number: int) -> list[Comment]:
        """Return a pull request's submitted reviews and their line comments, oldest first."""

    def list_checks(self, commit: str) -> list[Check]:
        """Return the latest result of each CI job for a commit, given by its hash."""

    def read_check_log(self, check: Check) -> str:
        """Return the last `MAX_LOG_CHARS` of a job's log, or "" if the forge does not have it."""
