"""Remember the commits that the user has reviewed, so that a merge takes no others (MORN-4).

A coordinator can replace a task's commits and state at any time, and can confirm a command without
applying it. These entries never leave the submitter, and only the user's own commands change them.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Mapping, Sequence
from typing import Literal, NamedTuple

from peer.extensions.tasks.lifecycle.merge_records import is_for_pull_request, recall_landing
from peer.extensions.tasks.policy.provenance import list_involved_peers
from peer.extensions.tasks.state_keys import USER_REVIEWS
from peer.extensions.tasks.storage.rows import Task
from peer.extensions.tasks.storage.store import TaskStore
from peer.kernel.base.caller import get_agent_name
from peer.kernel.base.local_peer import LocalPeer
from peer.trust.policy import Action, Party, classify, is_allowed

ReviewedCommits = Mapping[str, Sequence[str]]  # By task ID.


class _Review(NamedTuple):
    """The commits that the user expects of a task, and the command that recorded them."""

    commits: Sequence[str]
    source: Literal["diff", "combined-diff", "accept", "cancel"]


def list_shown_commits(task: Task) -> list[str]:
    """Return the commits in a task's diff. A done task has only those that a merge would take."""
    code = recall_landing(task).code
    return [*code.landed, code.saved] if code.saved and task.state != "done" else [*code.landed]


def record_diff(
    peer: LocalPeer, tasks: Sequence[Task], *, is_combined: bool, elsewhere: Collection[str] = ()
) -> None:
    """Record that the user was shown the change of some tasks. An agent's reading does not count.

    Args:
        peer: The local peer.
        tasks: The rows from which the diff was computed.
        is_combined: Whether the diff was that of all tasks that can be merged.
        elsewhere: The IDs of tasks in repositories that it left out, whose reviews still apply.
    """
    if get_agent_name(peer.caller):
        return
    shown = {task.id: commits for task in tasks if (commits := list_shown_commits(task))}
    with peer.home.transaction():
        reviews = _load_reviews(peer)
        combined_ids = set(shown) if is_combined else _list_combined_ids(reviews)
        for task_id in _list_combined_ids(reviews).difference(combined_ids, elsewhere):
            reviews[task_id] = reviews[task_id]._replace(source="diff")
        for task_id, commits in shown.items():
            is_member = task_id in combined_ids
            reviews[task_id] = _Review(commits, "combined-diff" if is_member else "diff")
        _store_reviews(peer, reviews)


def record_command(peer: LocalPeer, task: Task, action: str) -> None:
    """Record the user's decision about a task's commits. Must be called inside a transaction."""
    if task.code.queue is None or action not in ("accept", "cancel", "answer", "reject", "retry"):
        return
    reviews = _load_reviews(peer)
    if action == "cancel":
        reviews[task.id] = _Review([], "cancel")
    elif get_agent_name(peer.caller):
        return  # The user's review stays in force, so a merge notices any further commits.
    elif action != "accept":  # The user has asked for further changes.
        reviews.pop(task.id, None)
    elif task.id not in reviews or reviews[task.id].source == "accept":
        reviews[task.id] = _Review(list_shown_commits(task), "accept")
    _store_reviews(peer, reviews)


def load_reviewed_commits(peer: LocalPeer) -> ReviewedCommits:
    """Return the commits that the user last saw or accepted of each task."""
    return {task_id: review.commits for task_id, review in _load_reviews(peer).items()}


def find_missing_review(
    peer: LocalPeer, tasks: Sequence[Task], *, is_all: bool, elsewhere: Collection[str] = ()
) -> str | None:
    """Return why the user has to read a diff before some tasks are merged, or None.

    Args:
        peer: The local peer.
        tasks: The done tasks that have commits to merge.
        is_all: Whether the user has asked for all tasks, instead of naming some.
        elsewhere: The IDs of tasks for other branches, which may be missing from `tasks`.
    """
    reviews = _load_reviews(peer)
    combined_ids = _list_combined_ids(reviews) if is_all and tasks else set()
    # In a combined diff, one task can undo the change of another and so hide it.
    if withdrawn_ids := combined_ids.difference(elsewhere, (task.id for task in tasks)):
        return f"task {min(withdrawn_ids)[:8]} was in the diff that you saw, but is not ready now"
    for task in tasks:
        short_id = task.id[:8]
        if review := reviews.get(task.id):
            if review.source == "cancel":
                return f"task {short_id} is reported as done although you cancelled it"
        elif combined_ids:
            return f"task {short_id} was not in the diff that you saw"
        elif task.options.review and task.options.is_remote:
            return f"task {short_id} is reported as done although you have not accepted it here"
        elif reason := _describe_doubtful_author(peer, task):
            return f"task {short_id} has work of {reason}"
    return None


def _describe_doubtful_author(peer: LocalPeer, task: Task) -> str:
    for address in sorted(list_involved_peers(peer, task)):
        party = classify(peer, address)
        if not is_allowed(Action.MERGE, [party]):
            state = "is no longer a member" if party == Party.NON_MEMBER else "you have muted"
            return f"{peer.short_name(address)}, which {state}"
    return ""


def _list_combined_ids(reviews: Mapping[str, _Review]) -> set[str]:
    return {task_id for task_id, review in reviews.items() if review.source == "combined-diff"}


def _load_reviews(peer: LocalPeer) -> dict[str, _Review]:
    store = peer.home[TaskStore]
    stored = json.loads(peer.home.state.get(USER_REVIEWS) or "{}")
    reviews = {
        task_id: _Review(*fields) for task_id, fields in stored.items() if store.exists(task_id)
    }
    for task_id in _list_combined_ids(reviews):
        task = store.get(task_id)
        # The entry stays, because a reset can undo the merge.
        if task.is_merged or is_for_pull_request(peer, task):
            reviews[task_id] = reviews[task_id]._replace(source="diff")
    return reviews


def _store_reviews(peer: LocalPeer, reviews: Mapping[str, _Review]) -> None:
    peer.home.state.put(USER_REVIEWS, json.dumps(reviews))
