"""Remember the commits that the user has reviewed, so that a merge takes no others (MORN-4).

A coordinator can replace a task's commits and state at any time, and can confirm a command without
applying it. A task therefore has at most one approval of the kind `commits`, which never leaves the
submitter. Its digest lists the commits. It is `shown` after a diff, `approved` after an acceptance
without one, and `denied` after a cancellation.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence

from peer.coding.tasks.lifecycle.merge_records import is_for_pull_request, recall_landing
from peer.coding.tasks.policy.provenance import list_involved_peers
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.home.caller import get_agent_name
from peer.home.local_peer import LocalPeer
from peer.trust.approvals.store import Approval, ApprovalStore
from peer.trust.policy import Action, Party, classify, is_allowed

ReviewedCommits = Mapping[str, Sequence[str]]  # By task ID.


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
    if get_agent_name(peer.caller) or peer.caller.is_relayed:
        return
    shown = {task.id: commits for task in tasks if (commits := list_shown_commits(task))}
    with peer.home.transaction():
        reviews = _load_reviews(peer)
        combined_ids = _list_combined_ids(peer, reviews)
        for task_id, review in reviews.items() if is_combined else ():
            if review.details["is_combined"] and task_id not in elsewhere:
                _store_review(peer, task_id, review.digest.split(), "shown")
        for task_id, commits in shown.items():
            if is_combined and task_id in reviews and reviews[task_id].state == "denied":
                continue  # Among other tasks, the user may not notice a cancelled one.
            is_member = is_combined or task_id in combined_ids
            _store_review(peer, task_id, commits, "shown", is_combined=is_member)


def record_command(peer: LocalPeer, task: Task, action: str) -> None:
    """Record the user's decision about a task's commits. Must be called inside a transaction."""
    if task.code.queue is None or action not in ("accept", "cancel", "answer", "reject", "retry"):
        return
    store = peer.home[ApprovalStore]
    if action == "cancel":
        _store_review(peer, task.id, [], "denied")
    elif get_agent_name(peer.caller):
        return  # The user's review stays in force, so a merge notices any further commits.
    elif action != "accept":  # The user has asked for further changes.
        store.delete(kind="commits", subject=task.id)
    elif all(each.state == "approved" for each in store.select(kind="commits", subject=task.id)):
        _store_review(peer, task.id, list_shown_commits(task), "approved")


def load_reviewed_commits(peer: LocalPeer) -> ReviewedCommits:
    """Return the commits that the user last saw or accepted of each task."""
    return {task_id: review.digest.split() for task_id, review in _load_reviews(peer).items()}


def find_cancellation(peer: LocalPeer, tasks: Sequence[Task]) -> str | None:
    """Describe a done task that the user has cancelled and not reviewed since, or return None."""
    reviews = _load_reviews(peer)
    for task in tasks:
        if task.id in reviews and reviews[task.id].state == "denied":
            return (
                f"task {task.id[:8]} is reported as done although you cancelled it (only "
                f"`peer task diff {task.id[:8]}` lifts that)"
            )
    return None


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
    combined_ids = _list_combined_ids(peer, reviews) if is_all and tasks else set()
    # In a combined diff, one task can undo the change of another and so hide it.
    if withdrawn_ids := combined_ids.difference(elsewhere, (task.id for task in tasks)):
        return f"task {min(withdrawn_ids)[:8]} was in the diff that you saw, but is not ready now"
    for task in tasks:
        short_id = task.id[:8]
        if task.id in reviews:
            continue
        if combined_ids:
            return f"task {short_id} was not in the diff that you saw"
        if task.options.review and task.options.is_remote:
            return f"task {short_id} is reported as done although you have not accepted it here"
        if reason := _describe_doubtful_author(peer, task):
            return f"task {short_id} has work of {reason}"
    return None


def _describe_doubtful_author(peer: LocalPeer, task: Task) -> str:
    for address in sorted(list_involved_peers(peer, task)):
        party = classify(peer, address)
        if not is_allowed(Action.MERGE, [party]):
            state = "is no longer a member" if party == Party.NON_MEMBER else "you have muted"
            return f"{peer.short_name(address)}, which {state}"
    return ""


def _list_combined_ids(peer: LocalPeer, reviews: Mapping[str, Approval]) -> set[str]:
    """Return the tasks of the last combined diff that have yet to be merged."""
    tasks = [peer.home[TaskStore].get(id) for id in reviews if reviews[id].details["is_combined"]]
    return {task.id for task in tasks if not (task.is_merged or is_for_pull_request(peer, task))}


def _load_reviews(peer: LocalPeer) -> dict[str, Approval]:
    reviews = peer.home[ApprovalStore].select(kind="commits")
    return {each.subject: each for each in reviews if peer.home[TaskStore].exists(each.subject)}


def _store_review(
    peer: LocalPeer, task_id: str, commits: Sequence[str], state: str, *, is_combined: bool = False
) -> None:
    details = {"is_combined": is_combined}
    peer.home[ApprovalStore].delete(kind="commits", subject=task_id)
    peer.home[ApprovalStore].save(
        Approval("", "commits", task_id, " ".join(commits), state=state, details=details)
    )
