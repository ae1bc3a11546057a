"""Store the pull requests that hold the user's tasks. The rows never leave the submitter."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from typing import Literal, NamedTuple, TypedDict, Unpack

from peer.home.storage.database import Store

PullRequestState = Literal["pending", "pushed", "open", "merged", "closed"]


class PullRequestRow(NamedTuple):
    """A branch on a remote, and its pull request.

    Attributes:
        branch: The name of the branch, which identifies the row and never changes.
        repository: The web URL of the repository that gets the request, or "" on an unknown host.
        path: The user's clone.
        remote: The clone's remote that has both branches.
        base: The name of the base branch.
        tasks: The landed commits whose changes the branch has, by task ID.
        head: The latest commit that this peer has pushed, or "".
        work: A commit with the files that `tasks` stands for. The branch's other changes are
            those of people.
        number: The request's number, or 0 until it is open.
        url: Its web page, or "" until it is open.
        state: `pending` until the request is open. On an unknown host it is `pushed` instead.
        feedback: The progress of answering checks and comments, as JSON.
    """

    branch: str
    repository: str
    path: str
    remote: str
    base: str
    tasks: Mapping[str, Sequence[str]]
    head: str = ""
    work: str = ""
    number: int = 0
    url: str = ""
    state: PullRequestState = "pending"
    feedback: str = "{}"

    @property
    def is_active(self) -> bool:
        """Whether further work on its tasks belongs on its branch."""
        return self.state not in ("merged", "closed")


class PullRequestChanges(TypedDict, total=False):
    """New values for the columns of a pull request."""

    repository: str
    path: str
    remote: str
    base: str
    tasks: Mapping[str, Sequence[str]]
    head: str
    work: str
    number: int
    url: str
    state: PullRequestState
    feedback: str


_COLUMNS = ", ".join(PullRequestRow._fields)
_PLACEHOLDERS = ", ".join("?" * len(PullRequestRow._fields))


class PullRequestStore(Store):
    """The table `pull_request`. Writes require a transaction."""

    def find(self, branch: str) -> PullRequestRow | None:
        """Return the row of a branch, or None."""
        return next(iter(self._select("branch = ?", branch)), None)

    def find_by_task(self, task_id: str) -> PullRequestRow | None:
        """Return the latest pull request that has a task, given its full ID, or None."""
        return next(reversed(self._select("instr(tasks, ?)", f'"{task_id}":')), None)

    def list_all(self) -> list[PullRequestRow]:
        """Return all rows, oldest first."""
        return self._select("1")

    def list_open(self, repository: str) -> list[PullRequestRow]:
        """Return the open pull requests of the repository with a web URL, oldest first."""
        return self._select("repository = ? AND state = 'open'", repository)

    def add(self, row: PullRequestRow) -> None:
        """Add the row of a new branch."""
        sql = f"INSERT INTO pull_request ({_COLUMNS}) VALUES ({_PLACEHOLDERS})"
        self._db.write(sql, *map(_encode, row))

    def update(self, branch: str, **changes: Unpack[PullRequestChanges]) -> None:
        """Change some columns of a branch's row."""
        assignments = ", ".join(f"{name} = ?" for name in changes)
        sql = f"UPDATE pull_request SET {assignments} WHERE branch = ?"
        self._db.write(sql, *map(_encode, changes.values()), branch)

    def delete(self, branch: str) -> None:
        """Delete the row of a branch."""
        self._db.write("DELETE FROM pull_request WHERE branch = ?", branch)

    def _select(self, condition: str, *parameters: str) -> list[PullRequestRow]:
        sql = f"SELECT tasks, {_COLUMNS} FROM pull_request WHERE {condition} ORDER BY row_id"
        return [
            PullRequestRow(*values)._replace(tasks=json.loads(tasks))
            for tasks, *values in self._db.read(sql, *parameters)
        ]


def _encode(value: object) -> object:
    return json.dumps(value) if isinstance(value, Mapping) else value
