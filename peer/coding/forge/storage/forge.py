"""Store the repositories on forges that this peer polls, with their issues and pull requests."""

from __future__ import annotations

import json
from typing import Literal, NamedTuple

from peer.coding.tasks.storage.options import TaskOptions
from peer.home.storage.database import Row, Store
from soma_protocol import wire
from soma_protocol.errors import NotFoundError

# `active`: its task is followed. `refused`: it got no task. `ended`: it was closed or unlabelled.
IssueState = Literal["active", "refused", "ended"]


class ForgeRepository(NamedTuple):
    """A repository that is watched, or has an issue or a pull request of one of the user's tasks.

    Attributes:
        url: Its web address, without `.git`.
        path: The local clone.
        label: The label of the issues that become tasks, or "" if it is not watched.
        options: The options of those tasks.
        trusted: The accounts that may start and steer work, in addition to those that can write.
        daily_budget: The limit on the cost of its issues per day, in millionths of a dollar.
        polled_at: The wall-clock time of the last successful poll, or 0.
        next_poll_at: The wall-clock time at which a poll is due.
        failure_count: The number of failed polls since the last successful one.
        error_code: The kind of the last poll's failure, or "".
        error: Its description.
    """

    url: str
    path: str
    label: str
    options: TaskOptions
    trusted: tuple[str, ...]
    daily_budget: int
    polled_at: int
    next_poll_at: int
    failure_count: int
    error_code: str
    error: str


class ForgeIssue(NamedTuple):
    """The latest request to work on an issue.

    Attributes:
        repository: The repository's web address.
        label_event: The ID of the event that added the label, or "" if the user submitted it.
        task: The ID of its task, or "" if it was refused.
        reason: The explanation of a refusal or of the end.
        updated_at: The forge's time of the issue's last change that a poll has examined.
        feedback: A JSON object about the comments that were read and written.
    """

    repository: str
    number: int
    url: str
    label_event: str = ""
    task: str = ""
    state: IssueState = "active"
    reason: str = ""
    updated_at: int = 0
    feedback: str = "{}"


_SELECT_REPOSITORIES = f"SELECT {', '.join(ForgeRepository._fields)} FROM forge_repository"
_SELECT_ISSUES = f"SELECT {', '.join(ForgeIssue._fields)} FROM forge_issue"


class ForgeRepositoryStore(Store):
    """The table `forge_repository`. Writes require a transaction."""

    def register(self, url: str, path: str) -> None:
        """Add a repository with its clone. A watched repository keeps the clone that it has."""
        self._db.write(
            "INSERT INTO forge_repository (url, path) VALUES (?1, ?2)"
            " ON CONFLICT (url) DO UPDATE SET path = ?2 WHERE label = ''",
            url,
            path,
        )

    def find(self, url: str) -> ForgeRepository | None:
        """Return the repository with this web address, or None."""
        row = self._db.read_one(f"{_SELECT_REPOSITORIES} WHERE url = ?", url)
        return None if row is None else _load_repository(row)

    def get(self, url: str) -> ForgeRepository:
        """Return the repository with this web address, or raise NotFoundError."""
        repository = self.find(url)
        if repository is None:
            raise NotFoundError(f"unknown repository {url}; see `peer forge status`")
        return repository

    def list_all(self) -> list[ForgeRepository]:
        """Return all repositories, ordered by address."""
        return [*map(_load_repository, self._db.read(f"{_SELECT_REPOSITORIES} ORDER BY url"))]

    def set_options(self, url: str, options: TaskOptions, trusted: tuple[str, ...]) -> None:
        """Replace the options of a repository's future tasks, and its trusted accounts."""
        self.update(url, options=json.dumps(wire.dump_changed(options)), trusted=" ".join(trusted))

    def update(self, url: str, **columns: str | int) -> None:
        """Set some columns of a repository."""
        assignments = ", ".join(f"{name} = ?" for name in columns)
        sql = f"UPDATE forge_repository SET {assignments} WHERE url = ?"
        self._db.write(sql, *columns.values(), url)


class ForgeIssueStore(Store):
    """The table `forge_issue`. Writes require a transaction."""

    def put(self, issue: ForgeIssue) -> None:
        """Add an issue, or replace its earlier request. That request's `feedback` is kept."""
        self._db.write(
            "INSERT INTO forge_issue VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9)"
            " ON CONFLICT (repository, number) DO UPDATE"
            " SET url = ?3, label_event = ?4, task = ?5, state = ?6, reason = ?7, updated_at = ?8",
            *issue,
        )

    def update(self, issue: ForgeIssue, **columns: str | int) -> None:
        """Set some columns of an issue."""
        assignments = ", ".join(f"{name} = ?" for name in columns)
        sql = f"UPDATE forge_issue SET {assignments} WHERE repository = ? AND number = ?"
        self._db.write(sql, *columns.values(), issue.repository, issue.number)

    def find(self, repository: str, number: int) -> ForgeIssue | None:
        """Return an issue by its repository's web address and its number, or None."""
        sql = f"{_SELECT_ISSUES} WHERE repository = ? AND number = ?"
        row = self._db.read_one(sql, repository, number)
        return None if row is None else ForgeIssue(*row)

    def find_by_task(self, task_id: str) -> ForgeIssue | None:
        """Return the issue for which the task with this full ID was submitted, or None."""
        row = self._db.read_one(f"{_SELECT_ISSUES} WHERE task = ?", task_id)
        return None if row is None else ForgeIssue(*row)

    def list_followed(self, repository: str) -> list[ForgeIssue]:
        """Return the active issues, and the ended ones whose status comment is out of date."""
        sql = (
            f"{_SELECT_ISSUES} WHERE repository = ? AND (state = 'active' OR state = 'ended'"
            " AND json_extract(feedback, '$.is_unfinished')) ORDER BY number"
        )
        return [ForgeIssue(*row) for row in self._db.read(sql, repository)]

    def list_current(self, repository: str) -> list[ForgeIssue]:
        """Return the active and refused issues of a repository, ordered by number."""
        sql = f"{_SELECT_ISSUES} WHERE repository = ? AND state <> 'ended' ORDER BY number"
        return [ForgeIssue(*row) for row in self._db.read(sql, repository)]


def _load_repository(row: Row) -> ForgeRepository:
    url, path, label, options, trusted, *rest = row
    decoded = wire.trusted(TaskOptions, json.loads(options))
    return ForgeRepository(url, path, label, decoded, tuple(trusted.split()), *rest)
