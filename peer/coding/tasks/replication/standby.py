"""Keep what a standby needs to replace a coordinator; `transfer.checkpoints` sends it.

For each task, every rank keeps the submitter's latest submission and the coordinator's latest
checkpoint, with their attachments. Only the progress is ever taken from a checkpoint. Every
function that writes must be called inside a transaction.
"""

from __future__ import annotations

from peer.coding.tasks.lifecycle import leases
from peer.coding.tasks.lifecycle.states import ACTIVE_STATES
from peer.coding.tasks.policy import permissions, stolen_keys
from peer.coding.tasks.policy.forge_rights import combine_origins
from peer.coding.tasks.policy.succession import is_genuine, may_coordinate
from peer.coding.tasks.policy.workers import accepts_tasks
from peer.coding.tasks.storage.merge_queues import MergeQueue, MergeQueueStore
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.standby import StandbyEntry, StandbyStore
from peer.coding.tasks.storage.transfers import PendingTransfer, TransferStore
from peer.coding.tasks.transfer import commit_transfer, records
from peer.coding.tasks.transfer.artifacts import release_items
from peer.coding.tasks.transfer.checkpoints import build_checkpoint
from peer.coding.tasks.wire.task_messages import (
    ForgeOrigin,
    TaskProgress,
    TaskRecord,
    TaskState,
    TaskSubmission,
)
from peer.coding.tasks.wire.task_records import MergeQueueState
from peer.coding.tasks.wire.tasks import PLAN
from peer.home.item_kinds import load_stored_item
from peer.home.local_peer import LocalPeer
from soma_protocol import canonical, wire
from soma_protocol.messages import Item
from soma_protocol.records import field_names, replace

_MAX_ENTRIES = 10_000  # Per submitter.
_MAX_ROOTS = 20  # Per task.
_PROGRESS_FIELDS = (
    *field_names(TaskProgress),
    "state",
    "result_metadata",
    "attempts",
    "events",
    "usage",
    "notes",
)


def is_for_standby(message: TaskSubmission | TaskState) -> bool:
    """Return whether a message is only kept for a later term of the local peer."""
    return message.is_checkpoint if isinstance(message, TaskState) else message.batch is None


def store_message(peer: LocalPeer, item: Item, message: TaskSubmission | TaskState) -> str | None:
    """Keep a submission or a checkpoint unless it is outdated; return the reason for a refusal."""
    record = message.task
    succession = record.origin.succession
    store = peer.home[StandbyStore]
    problem = _find_problem(peer, message, item.head.author)
    entry = store.find(record.submitter, record.id)
    earlier_ids = [entry.submission, entry.checkpoint] if entry else []
    if problem is None and succession is not None:
        if entry is None or entry.succession.term < succession.term >= entry.term:
            entry = StandbyEntry(
                record.submitter, record.id, succession, record.term, roots=succession.root or ""
            )
        if entry.succession == succession and has_rank(peer, entry):
            _save_entry(peer, _add_message(peer, entry, item, message))
    release_items(peer, item.id, *earlier_ids)
    return problem and f"task {record.id[:8]}: {problem}"


def _find_problem(peer: LocalPeer, message: TaskSubmission | TaskState, author: str) -> str | None:
    record = message.task
    succession = record.origin.succession
    if succession is None or not is_genuine(peer, succession, record.submitter, record.id):
        return "its submitter has not signed its succession"
    is_shared = record.options.squad in permissions.list_shared_squads(peer, record.submitter)
    if (
        not (is_shared and accepts_tasks(peer, peer.name, record.submitter))
        or not (
            succession.find_owner(record.term)
            and succession.find_next_term(peer.address, record.term)
        )
        or peer.home[StandbyStore].count(record.submitter) >= _MAX_ENTRIES
    ):
        return f"{peer.name} is not one of its standbys"
    if isinstance(message, TaskSubmission):
        if author != record.submitter:
            return f"it was not submitted by {author}"
        return records.find_inconsistency(record, peer.address)
    if not may_coordinate(peer, succession, record.term, author):
        return f"{author} is not its coordinator in term {record.term}"
    return records.find_inconsistency(record, author)


def has_rank(peer: LocalPeer, entry: StandbyEntry) -> bool:
    """Return whether an entry's succession is in force, and the local peer still has its rank."""
    return entry.succession.find_owner(entry.term) is not None and any(
        rank.address == peer.address and not leases.is_lost_epoch(peer, rank.epoch)
        for rank in entry.succession.ranks
    )


def _add_message(
    peer: LocalPeer, entry: StandbyEntry, item: Item, message: TaskSubmission | TaskState
) -> StandbyEntry:
    record = message.task
    entry = entry._replace(term=max(entry.term, record.term))
    if isinstance(message, TaskState):
        known = load_checkpoint(peer, entry)
        is_newer = known is None or _get_version(record) > _get_version(known)
        return entry._replace(checkpoint=item.id, own_record=b"") if is_newer else entry
    if record.queue is not None:
        _receive_repository(peer, item, record.queue, is_copy=message.batch is None)
        roots = [*dict.fromkeys([*entry.roots.split(), record.queue.root])][-_MAX_ROOTS:]
        entry = entry._replace(queue_id=record.queue.id, roots=" ".join(roots))
    return entry._replace(submission=item.id)


def _receive_repository(
    peer: LocalPeer, item: Item, state: MergeQueueState, *, is_copy: bool
) -> None:
    """Have the user's commits imported now, because later submissions leave them out."""
    queues = peer.home[MergeQueueStore]
    submitter = item.head.author
    if queues.find(state.id) is None:
        initial = replace(state, tip=state.root, revision=0, baseline=state.initial_baseline)
        queues.put(MergeQueue(submitter, "", "", initial))
    queues.set_received_state(state)
    if is_copy and peer.folder is not None:
        channel = commit_transfer.name_channel(peer, queues.get(state.id), submitter)
        peer.home[TransferStore].add_pending(
            PendingTransfer(
                item.id,
                submitter,
                "standby",
                channel,
                base=state.root,
                attachments=item.head.attachments,
            )
        )


def _save_entry(peer: LocalPeer, entry: StandbyEntry) -> None:
    is_active = False
    if not has_rank(peer, entry):
        entry = entry._replace(submission="", checkpoint="", own_record=b"", queue_id="")
    elif entry.submission:
        submission = combine_messages(peer, entry)
        actions = {command.action for command in submission.commands} - {"merged"}
        is_active = submission.task.state in ACTIVE_STATES or bool(actions)
        # Even a cancelled task that has moved waits until a coordinator accepts it.
        is_active |= not (entry.checkpoint or submission.commands or submission.task.code.merged)
        if submission.task.code.merged:
            entry = entry._replace(checkpoint="", own_record=b"")
    is_active = is_active and entry.succession.find_owner(entry.term) != peer.address
    peer.home[StandbyStore].put(entry._replace(is_active=is_active, day=peer.home.state.age_days))


def record_term(peer: LocalPeer, submitter: str, task_id: str, term: int) -> None:
    """Watch the owner of a term that has begun, or stop if it belongs to a new succession."""
    entry = peer.home[StandbyStore].find(submitter, task_id)
    if entry is not None and term >= entry.term:
        _save_entry(peer, entry._replace(term=term))
        release_items(peer, entry.submission, entry.checkpoint)


def keep_own_record(peer: LocalPeer, task: Task) -> None:
    """Keep a task's state before stepping down, since the successor may never send a checkpoint."""
    entry = peer.home[StandbyStore].find(task.submitter, task.id)
    if entry and entry.succession == task.succession and _has_verified_work(peer, task):
        record = canonical.encode(wire.dump(build_checkpoint(peer, task, peer.address).task))
        known = load_checkpoint(peer, entry)
        if known is None or known.term < task.term:
            _save_entry(peer, entry._replace(checkpoint="", own_record=record))
            release_items(peer, entry.checkpoint)


def _has_verified_work(peer: LocalPeer, task: Task) -> bool:
    """Return whether all commits and results that a task has received are imported and verified.

    Otherwise its record would vouch for another peer's claim, or show a result without its commits.
    """
    transfers = peer.home[TransferStore]
    return not (
        transfers.list_claims(task.id)
        or (task.state == "merging" and transfers.find_error(task.id))
        or any(transfer.task == task.id for transfer in transfers.list_pending())
    )


def load_item(peer: LocalPeer, item_id: str) -> Item:
    """Return one of the messages of an entry."""
    return load_stored_item(peer.home.messages.get(item_id).data, understood=True)


def load_checkpoint(peer: LocalPeer, entry: StandbyEntry) -> TaskRecord | None:
    """Return the untrusted record in an entry's checkpoint, or None without a usable one."""
    if entry.own_record:
        return wire.trusted(TaskRecord, canonical.decode(entry.own_record))
    item = load_item(peer, entry.checkpoint) if entry.checkpoint else None
    if item is None or stolen_keys.is_stolen_message(peer, item.head.author, item.id):
        return None
    return item.body.task if isinstance(item.body, TaskState) else None


def _get_version(record: TaskRecord) -> tuple[int, int]:
    return record.term, record.revision


def combine_messages(peer: LocalPeer, entry: StandbyEntry) -> TaskSubmission:
    """Return an entry's submission with the latest progress, and the commands still to apply."""
    submission = load_item(peer, entry.submission).body
    assert isinstance(submission, TaskSubmission)
    record = submission.task
    checkpoint = load_checkpoint(peer, entry)
    if checkpoint is not None and _is_usable(checkpoint, submission):
        if reported := checkpoint.origin.forge:  # Only the submitter names an issue or a budget.
            reported = ForgeOrigin(repository=reported.repository, is_private=reported.is_private)
        record = replace(
            record,
            **{name: getattr(checkpoint, name) for name in _PROGRESS_FIELDS},
            # A task counts as merged only together with a base that contains it.
            code=replace(checkpoint.code, queue=record.code.queue, merged=False),
            origin=replace(
                record.origin,
                review_cost=checkpoint.origin.review_cost,
                forge=combine_origins(record.origin.forge, reported),
            ),
        )
    commands = [each for each in submission.commands if each.seq > record.processed_commands]
    return replace(submission, task=record, commands=tuple(commands))


def _is_usable(checkpoint: TaskRecord, submission: TaskSubmission) -> bool:
    """Return whether a checkpoint is newer than the submitter's record, and does not undo it."""
    record = submission.task
    actions = [each.action for each in submission.commands if each.action in ("cancel", "retry")]
    is_cancelled = actions[-1] == "cancel" if actions else record.state == "cancelled"
    has_commits = bool(checkpoint.code.saved or checkpoint.code.landed)
    return (
        _get_version(checkpoint) > _get_version(record)
        and not record.code.merged
        and (checkpoint.state == "cancelled" or not is_cancelled)
        and (checkpoint.queue is None) == (record.queue is None)
        and not (has_commits and record.method == PLAN)
        and records.has_plausible_counters(checkpoint, record)
    )
