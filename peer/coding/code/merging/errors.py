"""The reasons for which tasks cannot be merged."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from peer.coding.code.workspace.runner import CheckBlockedError
from peer.coding.tasks.storage.rows import Task
from peer.home.text import JsonModel, Row, format_count
from soma_protocol.errors import SomaError, UsageError
from soma_protocol.records import record


class MergeError(SomaError):
    """The tasks of a branch cannot be merged, and that branch was not changed.

    Attributes:
        check_output: The untrusted output of the check or hook that failed, or "".
        hints: The things that its sandbox withheld, with the lines that allow them.
    """

    check_output = ""
    hints: tuple[str, ...] = ()


class MergeBlockedError(MergeError, CheckBlockedError):
    """The tasks cannot be merged, because a necessary check cannot run on this machine."""


class ReviewNeededError(MergeError):
    """The user has to read a diff first, so repeating the attempt does not help."""


def build_review_error(problem: str, published: Sequence[Task] = ()) -> ReviewNeededError:
    """Return the error for a problem that reading the diff resolves.

    Args:
        problem: The reason for the review.
        published: The tasks, if they go to a pull request. The combined diff omits those.
    """
    remedy = "review with `peer task diff`, then merge"
    if ids := [task.id[:8] for task in published]:
        diffs = ", ".join(f"`peer task diff {short_id}`" for short_id in ids)
        remedy = f"read {diffs}, then run `peer task merge {' '.join(ids)} --pr`"
    return ReviewNeededError(f"{problem}, so the branch is unchanged", remedy)


class StrandedError(UsageError):
    """The branch or the repository into which tasks are to be merged is gone."""


@record
class QueueFailure(JsonModel):
    """Tasks that a command has left out, while it continued with those of other branches.

    Attributes:
        tasks: The tasks' IDs.
        target: Their branch, as `NAME in DIRECTORY`.
        error: The problem and its fix.
    """

    tasks: tuple[str, ...]
    target: str
    error: SomaError

    def describe(self) -> str:
        """Name the branch, the problem and its fix."""
        return f"left out {format_count(len(self.tasks), 'task')} for {self.target}: {self.error}"

    def to_json(self) -> Row:
        """Return the JSON object that the command line prints with `--json`."""
        return {
            "tasks": list(self.tasks),
            "target": self.target,
            "error": str(self.error),
            "exit_code": self.error.exit_code,
        }


@contextmanager
def collect_failure(
    failures: list[QueueFailure] | None, tasks: Sequence[Task], target: str
) -> Iterator[None]:
    """Append an error of the block to `failures`, or let it propagate if that is None."""
    try:
        yield
    except (OSError, SomaError) as error:
        if failures is None:
            raise
        cause = error if isinstance(error, SomaError) else SomaError(str(error))
        failures.append(QueueFailure(tuple(task.id for task in tasks), target, cause))
