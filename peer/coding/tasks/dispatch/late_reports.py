"""Let an attempt outlive its term or its lease, so that finished work is not paid for twice.

A new coordinator leaves a running attempt with its worker. Each worker sends it a *late report* of
the work that it has kept, without being asked. A late result is complete in itself: it needs no
commit of the former integration branch.

Reports are stored by task and worker, even before the task has arrived. The coordinator assigns
nothing while one is pending, and stops a repetition only after it has imported and verified the
result. That is then checked and landed like any other.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial

from peer.bus.mail.attachments import (
    join_attachments,
)
from peer.bus.mail.updates import send_update
from peer.coding.tasks.budgets.limits import reserve_portion
from peer.coding.tasks.dispatch.eligibility import is_eligible_worker
from peer.coding.tasks.git import bundles
from peer.coding.tasks.git.saved_work import detach_saved_work
from peer.coding.tasks.lifecycle import (
    faults,
    kept_work,
    leases,
    merge_state,
    transitions,
    updates,
)
from peer.coding.tasks.lifecycle.incidents import receive_incidents, record_incident
from peer.coding.tasks.lifecycle.kept_work import KeptWork
from peer.coding.tasks.policy.forge_rights import restrict_for_command
from peer.coding.tasks.policy.stolen_keys import is_stolen_message
from peer.coding.tasks.repository.repositories import open_mirror
from peer.coding.tasks.state_keys import (
    LATE_REPORT,
    UNREPORTED_WORK,
)
from peer.coding.tasks.storage.merge_queues import MergeQueueStore
from peer.coding.tasks.storage.rows import (
    LOCAL_PEER,
    LOCAL_WORKERS,
    NO_METADATA,
    ResultMetadata,
    Task,
    TaskAttempt,
)
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.storage.sync import TaskSyncStore
from peer.coding.tasks.storage.transfers import (
    PendingTransfer,
    TransferStore,
)
from peer.coding.tasks.transfer import (
    artifacts,
    commit_transfer,
    usage,
)
from peer.coding.tasks.transfer.commit_verification import (
    import_late_result,
)
from peer.coding.tasks.wire.task_messages import (
    MAX_RECORD_ATTEMPTS,
    Assigner,
    TaskEvent,
)
from peer.home.item_kinds import load_stored_item
from peer.home.local_peer import LocalPeer
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.squads import (
    is_pool_worker,
    list_own_squads,
    list_squad_members,
    list_squad_workers,
)
from peer.trust.members import find_epoch
from soma_protocol.errors import MachineFaultError, NotFoundError, SomaError
from soma_protocol.messages import Attachment, Item
from soma_protocol.records import project, replace

_MAX_REPORTS = 1_000  # Per worker.
_UNDECIDED_STATES = ("waiting", "open", "running")


def continue_attempt(peer: LocalPeer, before: Task) -> None:
    """Leave a task whose term has just begun here with the worker that has it, in a transaction.

    Args:
        peer: The local peer.
        before: The result of `kept_work.prepare_for_term`.
    """
    store = peer.home[TaskStore]
    task = store.get_by_row_id(before.row_id)
    if task.term == 1:
        return
    store.update(task.row_id, origin=replace(task.origin, first_attempt=task.attempt + 1))
    task = store.get_by_row_id(task.row_id)
    if before.carried_term and _may_continue(peer, task, peer.address, before.attempt):
        _continue_local_attempt(peer, task, before)
        return
    for number, worker in sorted(_iter_running_attempts(peer, task), reverse=True):
        if _may_continue(peer, task, worker, number):
            _continue_remote_attempt(peer, task, worker, number)
            return


def _iter_running_attempts(peer: LocalPeer, task: Task) -> Iterator[tuple[int, str]]:
    """Yield the number and live worker of each attempt in the task's record or in a heartbeat."""
    attempts = peer.home[TaskStore].list_attempts(task)
    for name, neighbour in peer.home.neighbours.all().items():
        worker = peer.full_address(name)
        has_failed = task.has_failed_over and worker == task.origin.moved_from
        if has_failed or neighbour.state in ("suspect", "dead"):
            continue
        if (task.attempt, worker, "moved") in attempts:
            yield task.attempt, worker
        if _awaits_predecessor(peer, task):
            continue
        for lease_id in leases.get_advertised_capacity(neighbour).leases:
            if lease_id.startswith(task.id) and lease_id.endswith(f":{task.attempt + 1}"):
                yield task.attempt + 1, worker


def _awaits_predecessor(peer: LocalPeer, task: Task) -> bool:
    """Return whether a task cannot have started yet, unless a predecessor's record is stale."""
    predecessors = peer.home[TaskStore].list_dependencies(task) if task.state == "waiting" else ()
    return any(other.state not in ("done", "merging") for other in predecessors)


def _may_continue(peer: LocalPeer, task: Task, worker: str, number: int) -> bool:
    """Return whether a running attempt of an earlier term can be a task's current one."""
    is_idle = task.state in ("waiting", "open") and not task.awaiting_approval
    is_new_term = task.attempt < task.origin.first_attempt
    is_latest = number > task.attempt or _is_latest_attempt(peer, task, worker, number)
    return is_idle and is_new_term and is_latest and _may_report(peer, task, worker, number)


def _is_latest_attempt(peer: LocalPeer, task: Task, worker: str, number: int) -> bool:
    """Return whether a task's last attempt is this one, and was left without a verdict."""
    attempt = (number, LOCAL_PEER if worker == peer.address else worker, "moved")
    return number == task.attempt and attempt in peer.home[TaskStore].list_attempts(task)


def _may_report(peer: LocalPeer, task: Task, worker: str, number: int | None = None) -> bool:
    """Return whether to believe that the peer with this full address has worked on a task.

    A stale record may lack an attempt, so a permanent member is believed. Any holder of a token can
    become a pool worker, which needs the attempt `number`, or any, on record (POOL-52).
    """
    is_recorded = any(
        each.worker == worker and number in (None, each.attempt)
        for each in peer.home[TaskStore].list_attempts(task)
    )
    return is_eligible_worker(peer, task, worker) and (is_recorded or not is_pool_worker(worker))


def _claim_attempt(peer: LocalPeer, task: Task, worker: str, number: int) -> Task:
    """Make a worker's earlier attempt the current one of an idle task, and return the task."""
    store = peer.home[TaskStore]
    now_ms = peer.clock.wall_ms()
    assignee = LOCAL_WORKERS if worker == peer.address else worker
    store.apply_event(task, "claimed", now_ms, attempt=number, assignee=assignee, reason="")
    task = store.get_by_row_id(task.row_id)
    store.record_attempt(task, TaskAttempt(number, assignee or LOCAL_PEER, None))
    if assignee:
        run_id = store.start_run(task, worker, "", find_epoch(peer, worker), now_ms)
        if is_pool_worker(worker):
            store.mark_pool_run(run_id)
        peer.home[TaskSyncStore].subscribe(task.row_id, worker)
    return task


def _continue_remote_attempt(peer: LocalPeer, task: Task, worker: str, number: int) -> None:
    peer.home[TaskStore].update(task.row_id, origin=replace(task.origin, first_attempt=number + 1))
    task = _claim_attempt(peer, task, worker, number)
    reserve_portion(peer, task)


def _continue_local_attempt(peer: LocalPeer, task: Task, before: Task) -> None:
    """Give a task back the columns of the attempt that is still running here."""
    work = kept_work.load_kept_work(peer, before)
    if work is None or not _is_genuine(peer, task, work.assigner):
        return
    _claim_attempt(peer, task, peer.address, before.attempt)
    peer.home[TaskStore].update(
        task.row_id,
        origin=replace(task.origin, first_attempt=before.attempt + 1),
        carried_term=before.carried_term,
        slot=before.slot,
        since_ms=before.since_ms,
        result=before.result,
        result_metadata=before.result_metadata,
        question=before.question,
        cost_limit=before.cost_limit,
    )


def _is_genuine(peer: LocalPeer, task: Task, assigner: Assigner) -> bool:
    """Return whether a peer may have coordinated a task. Any member can claim an unknown one."""
    members = map(peer.full_address, list_squad_members(peer, task.options.squad))
    return assigner.address in (peer.address, task.submitter) or (
        assigner.address in (*members, task.origin.moved_from)
        and get_authorization(peer).admits(assigner.address)
    )


def _is_wanted(peer: LocalPeer, task: Task, worker: str, report: TaskEvent) -> bool:
    """Return whether a late report may decide a task. Any verdict in this term ends that."""
    assert report.assigner is not None
    attempts = [
        each for each in peer.home[TaskStore].list_attempts(task) if each.attempt <= task.attempt
    ]
    if (report.attempt, worker, "lease_expired") in attempts:
        first = report.attempt
    else:
        first = min(report.attempt, task.origin.first_attempt)
    return (
        (task.coordinator, task.term) == (LOCAL_PEER, report.term)
        and task.state in _UNDECIDED_STATES
        and not (task.code.merged or task.origin.review_of)
        and 0 < first <= report.attempt <= task.attempt + MAX_RECORD_ATTEMPTS
        and kept_work.is_unjudged(attempts, first)
        and _may_report(peer, task, worker, report.attempt)
        and _is_genuine(peer, task, report.assigner)
    )


def store_report(peer: LocalPeer, item: Item, report: TaskEvent) -> str | None:
    """Keep a worker's latest report on a task, in a transaction; return any reason for refusal."""
    worker = item.head.author
    state = peer.home.state
    count = sum(name.endswith(f" {worker}") for name in state.list_suffixes(LATE_REPORT))
    is_expected = peer.home[TaskStore].exists(report.task) or any(
        peer.short_name(worker) in list_squad_workers(peer, squad)
        for squad in list_own_squads(peer)
    )
    is_valid = report.action in ("result", "usage") or (
        report.action == "question" and report.text.strip()
    )
    if not (is_expected and is_valid) or count >= _MAX_REPORTS:
        peer.home.attachments.release([item.id])
        return f"no report of {worker} on task {report.task[:8]} is expected"
    _delete_report(peer, f"{report.task} {worker}")
    state.put(LATE_REPORT[f"{report.task} {worker}"], item.id)
    return None


def _delete_report(peer: LocalPeer, name: str) -> None:
    if item_id := peer.home.state.get(LATE_REPORT[name]):
        peer.home.attachments.release([item_id])
        peer.home.state.delete(LATE_REPORT[name])


def _load_report(peer: LocalPeer, name: str) -> Item | None:
    """Return a stored report, or None if it was pruned or its key has been withdrawn."""
    item_id = peer.home.state.get(LATE_REPORT[name])
    with suppress(NotFoundError):
        if item_id and (message := peer.home.messages.get(item_id)).has_content:
            item = load_stored_item(message.data, understood=True)
            return None if is_stolen_message(peer, item.head.author, item_id) else item
    return None


def prune_reports(peer: LocalPeer) -> None:
    """Forget the reports whose task never arrived and whose message is gone, in a transaction."""
    for name in list(peer.home.state.list_suffixes(LATE_REPORT)):
        if _load_report(peer, name) is None:
            _delete_report(peer, name)


def _iter_due_reports(peer: LocalPeer, task_id: str = "") -> Iterator[tuple[Task, Item | None]]:
    """Yield each task with a report to apply, or with local work to report (None)."""
    store = peer.home[TaskStore]
    for name in list(peer.home.state.list_suffixes(UNREPORTED_WORK)):
        if name.startswith(task_id) and store.exists(name):
            task = store.get(name)
            if task.is_replica or not task.awaiting_approval:
                yield task, None
    for name in list(peer.home.state.list_suffixes(LATE_REPORT)):
        is_known = name.startswith(task_id) and store.exists(name.partition(" ")[0])
        if is_known and (item := _load_report(peer, name)):
            assert isinstance(item.body, TaskEvent)
            task = store.get(item.body.task)
            is_early = item.body.action != "usage" and _awaits_predecessor(peer, task)
            if item.body.term <= task.term and not (task.awaiting_approval or is_early):
                yield task, item


def has_pending_report(peer: LocalPeer, task: Task) -> bool:
    """Return whether a task may have a result that is not imported yet."""
    return any(_iter_due_reports(peer, task.id))


def has_due_reports(peer: LocalPeer) -> bool:
    """Return whether `exchange_reports` has anything to do."""
    return get_authorization(peer).may_act and any(_iter_due_reports(peer))


def exchange_reports(peer: LocalPeer, *, may_pack: bool) -> list[str]:
    """Queue the local peer's late reports, apply those of others, and return the recipients.

    Args:
        peer: The local peer.
        may_pack: False in a tick, which leaves all reports to a worker unless it has no files.
    """
    recipients = []
    is_allowed = get_authorization(peer).may_act and (may_pack or peer.folder is None)
    for task, item in _iter_due_reports(peer) if is_allowed else ():
        # Such a report stays pending until the machine is repaired or the commits have arrived.
        with suppress(OSError, MachineFaultError, commit_transfer.CommitsMissingError):
            if item is not None:
                _receive_report(peer, task, item)
            elif _report_work(peer, task):
                recipients.append(task.coordinator)
    return recipients


def _report_work(peer: LocalPeer, task: Task) -> bool:
    """Give a task's coordinator the kept work or its cost; return whether a message was queued."""
    work = kept_work.load_kept_work(peer, task)
    report = updates.build_report(peer, task, "usage", "", NO_METADATA)
    report = replace(report, assigner=Assigner(peer.address, task.term), engine=None)
    files: tuple[Attachment, ...] = ()
    if work and work.action != "start" and (task.revision < 0 or task.state in _UNDECIDED_STATES):
        attempt = task._replace(
            term=work.assigner.term, attempt=work.attempt, result_metadata=work.metadata
        )
        report = updates.build_report(peer, attempt, work.action, work.text, work.metadata)
        data = {"commit": work.metadata.saved_commit} if work.metadata.saved_commit else {}
        report = replace(report, term=task.term, assigner=work.assigner, data=data)
        if task.is_coordinated_here:
            local = replace(report, text=work.text)
            _apply_result(
                peer, task, local, work.metadata, partial(_build_bundle, peer, task, work)
            )
        elif peer.folder is not None:
            try:
                files = artifacts.pack_late_result(peer, attempt, _build_bundle(peer, task, work))
            except SomaError as error:  # The coordinator records that the commits are missing.
                faults.raise_if_faulty(peer, error, uses_git=bool(task.code.queue))
    with peer.home.transaction():
        current = peer.home[TaskStore].get_by_row_id(task.row_id)
        is_unchanged = current.term == task.term and kept_work.load_kept_work(peer, current) == work
        if not (is_unchanged and peer.home.state.get(UNREPORTED_WORK[task.id])):
            return False
        peer.home.state.delete(UNREPORTED_WORK[task.id])
        if task.is_coordinated_here:
            return False
        send_update(peer, task.coordinator, report, files=files)
    return True


def _build_bundle(peer: LocalPeer, task: Task, work: KeptWork) -> bundles.Bundle | None:
    """Return the commits of kept work, or None if it has none."""
    queue = peer.home[MergeQueueStore].find(work.metadata.saved_queue)
    if queue is None or work.metadata.saved_commit is None:
        return None
    mirror = open_mirror(peer, queue)
    head, shared = detach_saved_work(
        mirror, task, work.metadata.saved_commit, queue.state.root, peer.address
    )
    return bundles.build_bundle(mirror.git, [head], [shared])


def _read_bundle(peer: LocalPeer, item: Item) -> bundles.Bundle | None:
    groups = commit_transfer.list_bundle_parts(item.head.attachments)
    return bundles.parse_bundle(join_attachments(peer, groups[0])) if groups else None


def _receive_report(peer: LocalPeer, task: Task, item: Item) -> None:
    """Apply another worker's report, charge its cost, and send that worker the task's record."""
    report, worker = item.body, item.head.author
    assert isinstance(report, TaskEvent)
    if report.action in ("result", "question"):
        metadata = extract_metadata(task, item, report)
        _apply_result(peer, task, report, metadata, partial(_read_bundle, peer, item), item)
    with peer.home.transaction():
        task = peer.home[TaskStore].get_by_row_id(task.row_id)
        if peer.home.state.get(LATE_REPORT[f"{task.id} {worker}"]) != item.id:
            return
        _delete_report(peer, f"{task.id} {worker}")
        if task.is_replica or not _may_report(peer, task, worker):
            return
        is_known = worker in peer.home[TaskSyncStore].list_subscribers(task.row_id)
        if task.term > 1:  # The record stops an attempt that is not wanted.
            peer.home[TaskSyncStore].subscribe(task.row_id, worker)
        if task.term > 1 or is_known:
            usage.charge_worker(peer, task, worker, report)
            receive_incidents(peer, task, worker, report.incidents)


def _apply_result(
    peer: LocalPeer,
    task: Task,
    report: TaskEvent,
    metadata: ResultMetadata,
    load_bundle: Callable[[], bundles.Bundle | None],
    item: Item | None = None,
) -> None:
    """Import a late result or question. If that fails, any repetition continues undisturbed."""
    store = peer.home[TaskStore]
    worker = metadata.by or peer.address
    if not _is_wanted(peer, task, worker, report):
        return
    try:
        saved = _import_commits(peer, task, worker, report, load_bundle)
        with peer.home.transaction():
            task = store.get_by_row_id(task.row_id)
            if not _is_wanted(peer, task, worker, report):
                return
            if item is not None and peer.folder is not None:
                assert report.assigner is not None
                transfer = PendingTransfer(
                    item.id, worker, "result", None, task.id, report.assigner.term, report.attempt
                )
                artifacts.unpack_files(
                    peer, task, transfer._replace(attachments=item.head.attachments)
                )
            _finish_attempt(peer, task, report, metadata, saved)
    except commit_transfer.CommitsMissingError:
        raise
    except SomaError as error:
        faults.raise_if_faulty(peer, error, uses_git=bool(task.code.queue))
        with peer.home.transaction():
            task = store.get_by_row_id(task.row_id)
            record_incident(
                peer, task, "fault", "had an earlier result that could not be imported", worker
            )
            is_continued = task.attempt < task.origin.first_attempt
            if is_continued and (task.state, task.assignee) == ("running", worker):
                kept_work.release_attempt(peer, task)


def _import_commits(
    peer: LocalPeer,
    task: Task,
    worker: str,
    report: TaskEvent,
    load_bundle: Callable[[], bundles.Bundle | None],
) -> str | None:
    """Return the verified commit of a late result, or None for a task without commits."""
    if peer.folder is None:  # Peers in memory share their commits.
        return report.data.get("commit")
    task = artifacts.unpack_received(peer, task)  # Earlier transfers must not replace the result.
    if task.code.queue is None or task.discards_changes:
        return None
    if (bundle := load_bundle()) is None:
        raise SomaError("it came without its commits")
    queue = artifacts.unpack_queue(peer, peer.home[MergeQueueStore].get(task.code.queue))
    with commit_transfer.lock_transfers(peer):
        saved = import_late_result(peer, queue, bundle, worker)
        open_mirror(peer, queue).keep_commits(task.id, saved)
    return saved


def _finish_attempt(
    peer: LocalPeer, task: Task, report: TaskEvent, metadata: ResultMetadata, saved: str | None
) -> None:
    """Make an imported result or question the outcome of the task's current attempt."""
    store = peer.home[TaskStore]
    worker = metadata.by or peer.address
    if (task.state, task.assignee, task.attempt) != ("running", worker, report.attempt):
        if task.state == "running":
            kept_work.release_attempt(peer, task)
        task = store.get_by_row_id(task.row_id)
        if task.state not in ("waiting", "open"):
            return
        # The attempt keeps its number if that is free, because the user's commands refer to it.
        is_free = _is_latest_attempt(peer, task, worker, report.attempt)
        task = _claim_attempt(peer, task, worker, max(report.attempt, task.attempt + (not is_free)))
    for run in store.list_runs(task):
        if run.engine == worker and run.ended_at is None:
            store.end_run(run.row_id, "", peer.clock.wall_ms())
    kept_work.refuse_earlier_work(peer, task)
    if saved is not None:
        merge_state.withdraw_commits(peer, task)  # The result includes the task's earlier commits.
        code = store.get_by_row_id(task.row_id).code
        store.set_code(
            task, replace(code, saved=saved, base=None, is_withdrawn=False, needs_baseline=False)
        )
    peer.home[TransferStore].set_error(task.id, None)
    task = store.get_by_row_id(task.row_id)
    if report.action == "question":
        transitions.pause_for_answer(peer, task, report.text, metadata)
    else:
        transitions.finish_attempt(peer, task, report.text, metadata)


def extract_metadata(task: Task, item: Item, event: TaskEvent) -> ResultMetadata:
    """Return a result's metadata, with the author and the files of its signed message."""
    return project(
        ResultMetadata,
        updates.select_worker_metadata(event.result_metadata),
        by=item.head.author,
        refusals=tuple(
            replace(refusal, machine=item.head.author) for refusal in event.result_metadata.refusals
        ),
        files=tuple(artifacts.select_files(item.head.attachments, task.id)),
    )


def reject_earlier_work(peer: LocalPeer, task: Task, event: TaskEvent, sender: str) -> bool:
    """Apply the rejection of a result that only a former coordinator has shown to the user.

    Must be called inside a transaction.

    Returns:
        False if the event is not such a rejection.
    """
    store = peer.home[TaskStore]
    is_pending = task.state in ("waiting", "open", "running", "merging")
    is_unseen = task.term > 1 and event.attempt >= task.attempt and is_pending
    if event.action != "reject" or event.data.get("agent") or not is_unseen or task.code.merged:
        return False
    task = restrict_for_command(peer, task, event.data)
    now_ms = peer.clock.wall_ms()
    kept_work.refuse_earlier_work(peer, task)
    kept_work.discard_work(peer, task)
    store.clear_outcome(task)
    store.set_outcome(task, "rejected")
    store.apply_event(task, "refused", now_ms, result=None, reason=event.text)
    store.add_note(task, sender, f"Your result was rejected: {event.text}", now_ms)
    return True
