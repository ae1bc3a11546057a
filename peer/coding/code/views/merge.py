"""Format the outcome of a merge for a terminal."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence

from peer.coding.code.merging.outcome import MergeOutcome, Publication
from peer.coding.code.merging.unmerged import list_tasks_elsewhere
from peer.coding.tasks.lifecycle.states import is_ready
from peer.coding.tasks.storage.merge_queues import MergeQueueStore
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.engines.omissions import format_omissions
from peer.home.local_peer import LocalPeer
from peer.home.text import (
    format_count,
    one_line,
)
from peer.interfaces.formatting.output import (
    ID_CHARS,
    sanitize_line,
)
from peer.interfaces.formatting.terminal import truncate_line

_COLUMNS = 80


def format_merge(outcome: MergeOutcome, tasks: Sequence[Task]) -> Iterator[str]:
    """Yield the merged tasks, the place to which they went, and the tasks that were left out."""
    for task in tasks:
        yield truncate_line(
            f"{task.id[:ID_CHARS]}  {sanitize_line(one_line(task.text, _COLUMNS))}", _COLUMNS
        )
    count = format_count(len(tasks), "task")
    if outcome.pull_requests:
        for publication in outcome.pull_requests:
            yield from map(sanitize_line, _format_publication(publication))
    elif tasks:
        yield f"merged {count} into {sanitize_line(outcome.describe_targets())}"
    elif not outcome.failures:
        yield "nothing to merge"
    if outcome.changed_tests:
        yield "this changes existing tests or their setup:"
        yield from (f"  {sanitize_line(path)}" for path in outcome.changed_tests)
    yield from format_omissions(outcome.omissions)
    yield from (f"changed image: {sanitize_line(path)}" for path in outcome.images)
    for name in outcome.checked_by:
        yield f"the evidence comes from {sanitize_line(name)}; the checks were not repeated here"
    for task_id in outcome.skipped:
        yield f"{task_id[:ID_CHARS]} was left out: it depends on an unfinished task"


def _format_publication(publication: Publication) -> Iterator[str]:
    if publication.url is None:
        yield f"the work is on the branch {publication.branch} of {publication.remote}"
        yield "that server is not GitHub, Gitea or Forgejo, so open a pull request on its site:"
        yield f"  from {publication.branch} into {publication.base}"
    elif publication.is_new:
        yield f"opened {publication.url}"
    else:
        yield f"{'updated' if publication.is_changed else 'already in'} {publication.url}"
    if publication.omitted_commits:
        count = format_count(publication.omitted_commits, "local commit")
        yield f"left out {count} that {publication.base} does not have"


def list_other_repositories(peer: LocalPeer) -> Iterator[str]:
    """Yield the number of unmerged tasks in each repository other than the current one."""
    counts = Counter(
        peer.home[MergeQueueStore].get(task.code.queue).path
        for task in list_tasks_elsewhere(peer)
        if is_ready(task) and task.code.landed and not task.origin.is_handoff
    )
    for path, count in counts.items():
        yield f"left out: {format_count(count, 'unmerged task')} in {sanitize_line(path)}"


def list_omitted_tasks(peer: LocalPeer) -> Iterator[str]:
    """Yield a line for the results that a merge of all tasks leaves out without an error."""
    # After a cancellation, results that were ready are checked again.
    for task in peer.home[TaskStore].list_by_state(("merging",)):
        if task.is_own and task.code.queue:
            yield f"{task.id[:ID_CHARS]} was left out: it is still being checked"
    for task in peer.home[TaskStore].list_handoffs():
        if task.is_open_handoff and task.state == "done":
            yield f"a handoff was left out: run `peer handoff back {task.id[:ID_CHARS]}`"
    yield from list_other_repositories(peer)
