"""Turn a standby into the coordinator of the tasks that it has kept.

Each task passes through `coordinator.accept_task`, as if its submitter had just moved it here, so
the same policy and approvals apply. Landed work is verified, checked and landed again.
"""

from __future__ import annotations

from collections.abc import Sequence
from graphlib import CycleError, TopologicalSorter

from peer.coding.tasks.lifecycle import merge_state
from peer.coding.tasks.lifecycle.incidents import record_incident
from peer.coding.tasks.lifecycle.leases import presume_silent
from peer.coding.tasks.policy.stolen_keys import is_stolen_message
from peer.coding.tasks.policy.succession import is_genuine
from peer.coding.tasks.replication import coordinator, replica, standby, takeover
from peer.coding.tasks.storage.merge_queues import MergeQueueStore
from peer.coding.tasks.storage.standby import StandbyEntry, StandbyStore
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.storage.sync import TaskSyncStore
from peer.coding.tasks.storage.transfers import TransferStore
from peer.coding.tasks.transfer import artifacts
from peer.coding.tasks.wire.task_messages import TaskSubmission
from peer.coding.tasks.wire.task_records import MergeQueueState
from peer.home.local_peer import LocalPeer
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.squads import list_own_squads
from soma_protocol.errors import SomaError, UsageError
from soma_protocol.records import replace


def is_left_behind(peer: LocalPeer, entry: StandbyEntry) -> bool:
    """Return whether this peer has taken over the predecessor of a task, but not the task."""
    store = peer.home[TaskStore]
    required_ids = filter(store.exists, standby.combine_messages(peer, entry).requires)
    return any(
        task.is_coordinated_here and task.submitter == entry.submitter and task.has_failed_over
        for task in map(store.get, required_ids)
    )


def take_over(peer: LocalPeer, due: Sequence[StandbyEntry], reason: str) -> list[str]:
    """Begin the local peer's term for all tasks of some submitters on one coordinator.

    Args:
        peer: The local peer.
        due: Entries with the same coordinator. Their submitters' other tasks there move too.
        reason: The explanation for the user.

    Returns:
        The lines for the tick's report.
    """
    former = due[0].succession.find_owner(due[0].term)
    reports = []
    for submitter in sorted({entry.submitter for entry in due}):
        if get_authorization(peer).get_halts_for(submitter):
            continue
        with peer.home.db.atomic(durable=True):
            for entry, submission in _list_movable(peer, submitter, former):
                own_term = entry.succession.find_next_term(peer.address, entry.term)
                try:
                    with peer.home.db.savepoint():
                        _accept_entry(peer, entry, submission, reason)
                    reports.append(f"{reason}; this peer took over its tasks")
                except SomaError as error:  # The next standby gets its turn.
                    reports.append(f"cannot take over task {entry.task_id[:8]}: {error}")
                standby.record_term(peer, submitter, entry.task_id, own_term)
            peer.home[TaskStore].promote_due(peer.clock.wall_ms())
    return list(dict.fromkeys(reports))


def _list_movable(
    peer: LocalPeer, submitter: str, former: str | None
) -> list[tuple[StandbyEntry, TaskSubmission]]:
    """Return the unfinished or unmerged tasks and those linked to them, predecessors first."""
    kept = {
        entry.task_id: (entry, standby.combine_messages(peer, entry))
        for entry in peer.home[StandbyStore].list_all()
        if entry.submitter == submitter and entry.submission
        if entry.succession.find_owner(entry.term) == former
    }
    graph = {task_id: submission.task.after for task_id, (_, submission) in kept.items()}
    needed_ids = set[str]()
    groups = []
    for entry, submission in kept.values():
        record = submission.task
        is_unmerged = record.state == "done" and record.code.landed and not record.code.merged
        if entry.is_active or is_unmerged or record.state not in ("done", "cancelled"):
            needed_ids |= {record.id, *record.after}
        if record.state == "cancelled":
            groups.append({record.id, *record.after})
        if record.plan and record.options.plan_budget:
            groups.append({record.id, record.plan})
    needed_ids = takeover.add_linked_ids(needed_ids, groups) & kept.keys()
    try:
        order = list(TopologicalSorter(graph).static_order())
    except CycleError:  # `accept_task` refuses such tasks.
        order = list(kept)
    return [kept[task_id] for task_id in order if task_id in needed_ids]


def _accept_entry(
    peer: LocalPeer, entry: StandbyEntry, submission: TaskSubmission, reason: str
) -> None:
    """Begin the local peer's term for one task, or raise SomaError."""
    store = peer.home[TaskStore]
    succession = entry.succession
    term = succession.find_next_term(peer.address, entry.term)
    # A thief can copy a succession that an earlier key has signed.
    is_stolen = is_stolen_message(peer, entry.submitter, entry.submission)
    if is_stolen or not is_genuine(peer, succession, entry.submitter, entry.task_id):
        raise UsageError("its submitter's key is no longer valid")
    is_outdated = replica.find_known_term(peer, entry.submitter, entry.task_id) >= term
    is_removed = submission.task.options.squad not in list_own_squads(peer)
    if is_outdated or is_removed or not standby.has_rank(peer, entry):
        raise UsageError(f"{peer.name} is no longer one of its standbys")
    earlier = [rank.address for rank in succession.ranks[: entry.term - succession.term + 1]]
    item = standby.load_item(peer, entry.submission)
    assert isinstance(item.body, TaskSubmission)
    coordinator.accept_task(peer, replace(item, body=_resume_submission(peer, entry, submission)))
    task = store.get(entry.task_id)
    if entry.own_record and submission.task.code != item.body.task.code:
        peer.home[TransferStore].replace_claims(task.id, ())  # It has verified these commits.
    elif entry.checkpoint and standby.load_checkpoint(peer, entry) is not None:
        checkpoint = standby.load_item(peer, entry.checkpoint)
        artifacts.record_checkpoint(peer, task, checkpoint, item.body.task.code)
    # They count as authors of the work, and step down when they return.
    for address in sorted(set(earlier) - {peer.address}):
        peer.home[TaskSyncStore].subscribe(task.row_id, address)
    for rank in succession.ranks[: term - succession.term]:  # Each has failed, or missed its turn.
        presume_silent(peer, rank.address)
    takeover.announce_term(peer, task, peer.address, term)
    record_incident(peer, task, "failover", f"took over because {reason}")
    for command in submission.commands:
        if command.action == "rebase":  # The queue already starts at the user's latest commit.
            store.update(task.row_id, processed_commands=command.seq)
        else:
            event = replace(command, task=task.id, term=term)
            coordinator.apply_command_event(peer, store.get(task.id), event, entry.submitter)


def _resume_submission(
    peer: LocalPeer, entry: StandbyEntry, submission: TaskSubmission
) -> TaskSubmission:
    """Return the submission that the submitter would send for the local peer's term."""
    record = submission.task
    state = takeover.derive_resume_state(record)
    queue = peer.home[MergeQueueStore].find_submitted_state(record.code.queue)
    if state == "waiting":
        record = replace(record, result=None, question=None, reason="", reason_code="")
    checkpoint = standby.load_checkpoint(peer, entry)
    if queue is not None and checkpoint is not None and checkpoint.queue is not None:
        merge_state.accept_submission(peer, entry.submitter, queue, "")
        _inherit_baseline(peer, queue.id, checkpoint.queue)
    term = entry.succession.find_next_term(peer.address, entry.term)
    origin = replace(record.origin, moved_from=entry.succession.find_owner(entry.term))
    return replace(
        submission, task=replace(record, origin=origin, term=term, state=state, queue=queue)
    )


def _inherit_baseline(peer: LocalPeer, queue_id: str, former: MergeQueueState) -> None:
    """Spare the agents a second wait for the baseline of the same commit."""
    queue = peer.home[MergeQueueStore].get(queue_id)
    state = queue.state
    is_same = (state.submitted_commits, state.config) == (former.submitted_commits, former.config)
    if is_same and state.baseline == "pending" and former.baseline in ("passed", "skipped"):
        peer.home[MergeQueueStore].put(
            queue._replace(state=replace(state, baseline=former.baseline))
        )
