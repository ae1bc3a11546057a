"""Pack and unpack the commits, files and transcripts that travel with a task's messages.

A tick only notes what has arrived (`record_received`). Workers and user commands do the rest, and
call `unpack_received` before they use a task's commits or files. A message leaves the queue, and
its attachments are released, once it has been unpacked or refused; an interrupted unpack is
repeated.

Each message carries all that its recipient needs, so only the latest one about a task matters:

    submission   submitter to coordinator   root, saved work, attributes, copied files, input files
    rebase       submitter to coordinator   root, attributes, copied files
    assignment   coordinator to worker      base, saved work, attributes, copied files, input files
    result       worker to coordinator      saved work, result files, the attempt's transcript
    replica      coordinator to submitter   tip, the task's commits, result files, transcripts

The first three also carry the queue's `clone`, with the tags, submodules and LFS content.
`commit_transfer` leaves out the history that the recipient has. `commit_verification` decides which
commits to accept.
"""

from __future__ import annotations

import json
import os
import shutil
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Literal

from peer.bus.mail.attachments import (
    AttachmentSource,
    join_attachments,
    make_file_source,
    store_attachments,
)
from peer.bus.mail.save_attachments import sanitize_filename
from peer.coding.tasks.archives import pack_archive, unpack_archive
from peer.coding.tasks.equipment.selection import pack_personal_files, store_personal_files
from peer.coding.tasks.git import bundles
from peer.coding.tasks.git.command import infer_object_format
from peer.coding.tasks.git.read_only import ChangeRefusedError
from peer.coding.tasks.git.rules import GitRules
from peer.coding.tasks.lifecycle import faults, reviews
from peer.coding.tasks.lifecycle.kept_work import add_saving_problem
from peer.coding.tasks.lifecycle.merge_records import recall_landing
from peer.coding.tasks.lifecycle.review_records import find_reviewed_task
from peer.coding.tasks.repository import copies
from peer.coding.tasks.repository.repositories import open_mirror
from peer.coding.tasks.state_keys import COMMITS_MISSING
from peer.coding.tasks.storage.merge_queues import MergeQueue, MergeQueueStore
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.standby import StandbyStore
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.storage.transfers import (
    Channel,
    CommitClaim,
    CommitRole,
    PendingTransfer,
    TransferError,
    TransferStore,
    name_queue_subject,
)
from peer.coding.tasks.task_paths import FILES, RESULT_DIR, get_task_dir
from peer.coding.tasks.transfer import attempt_logs, commit_transfer
from peer.coding.tasks.transfer.commit_verification import (
    import_result,
    is_inherited,
    verify_claims,
)
from peer.coding.tasks.wire.task_records import MergeQueueState, TaskCode
from peer.home.local_peer import LocalPeer
from peer.home.storage.paths import make_private_folder, open_atomic_private
from peer.home.text import one_line
from peer.platform.deletion import delete_tree
from peer.platform.encoding import decode_losslessly, encode_losslessly
from peer.trust.policy import Action
from soma_protocol import limits
from soma_protocol.errors import MachineFaultError, SomaError
from soma_protocol.messages import Attachment, Item
from soma_protocol.records import replace

Purpose = Literal["submission", "rebase", "assignment", "result", "replica"]

# The names of attachments. A message can be about several tasks, so these name their task.
_FILE_PREFIX = "files/{}/"
_TRANSCRIPTS = "transcripts/{}"
_COPIES = "copies"
_PERSONAL = "personal"  # The submitter's personal rules and skills.
_ATTRIBUTES = "attributes"  # The submitter's git attributes that no commit contains.
_MAX_REASON_CHARS = 600
_EVERY_ATTEMPT = -1  # Such a refusal holds until the next message.

_Commits = list[tuple[str, CommitRole]]


def select_files(attachments: Sequence[Attachment], task_id: str) -> dict[str, Attachment]:
    """Return a task's files among a message's attachments, by their sanitized names."""
    prefix = _FILE_PREFIX.format(task_id)
    files: dict[str, Attachment] = {}
    for attachment in attachments:
        if attachment.name.startswith(prefix):
            name = sanitize_filename(attachment.name)
            while name.casefold() in map(str.casefold, files):
                name = f"_{name}"
            files[name] = attachment
    return files


def needs_packing(peer: LocalPeer, task: Task, purpose: Purpose) -> bool:
    """Return whether a message about a task may have attachments, which a tick must not pack."""
    if peer.folder is None:
        return False
    queue = peer.home[MergeQueueStore].find(task.code.queue)
    if purpose in ("submission", "assignment"):
        return queue is not None or bool(task.options.files) or task.options.send_copies
    return task.attempt > 0 or (queue is not None and queue.state.tip != queue.state.root)


def pack_artifacts(
    peer: LocalPeer, task: Task, recipient: str, purpose: Purpose
) -> tuple[Attachment, ...]:
    """Store everything that the recipient of a message about a task needs as attachments.

    The task's current row counts. It can be newer than `task`, because this unpacks first.

    Args:
        peer: The local peer.
        task: The task.
        recipient: The full address of the peer that the message is for.
        purpose: The kind of message. An assignment to the task's submitter is packed as a replica.

    Raises:
        CommitsMissingError: The local peer lacks some of the commits itself.
        UsageError: The attachments do not fit into a message, or would expose copied files.
        SomaError: A commit is refused, or git failed.
    """
    if peer.folder is None:
        return ()
    if purpose == "assignment" and recipient == task.submitter:
        purpose = "replica"
    is_input = purpose in ("submission", "assignment")
    task = unpack_received(peer, task) if is_input else unpack_pending(peer, task)
    queue = peer.home[MergeQueueStore].find(task.code.queue)
    if queue is not None and purpose == "submission":
        queue = queue._replace(
            coordinator=recipient,  # It may be a standby.
            state=peer.home[MergeQueueStore].find_submitted_state(queue.id) or queue.state,
        )
    sources = _list_file_sources(peer, task, is_input=is_input)
    if is_input and task.options.send_copies and not task.origin.review_of:
        copies.require_encryption(peer)
        sources.append(_make_source(_PERSONAL, pack_personal_files(peer, task)))
    if is_input and queue is not None:
        sources += [_pack_attributes(peer, queue), *_pack_copies(peer, task, queue)]
    elif not is_input and len(sources) + (queue is not None) < limits.attachments_max:
        sources += _pack_transcripts(peer, task, purpose)
    attachments = store_attachments(peer, sources, recipient)
    if queue is None:
        return attachments
    max_parts = limits.attachments_max - len(attachments)
    if purpose == "result":
        return (*attachments, *_pack_result(peer, task, queue, max_parts))
    mirror = open_mirror(peer, queue)
    channel = commit_transfer.name_channel(peer, queue, recipient)
    commits = {queue.state.root, *(commit for commit, _ in _list_task_commits(task, purpose))}
    with commit_transfer.lock_transfers(peer):
        if purpose == "replica":  # The submitter must learn the state even if commits are lost.
            commits = commit_transfer.filter_stored_commits(mirror, {*commits, queue.state.tip})
        if purpose == "submission" and task.succession and task.succession.root:
            commits.add(task.succession.root)
        clone = queue.state.clone if is_input else None
        parts = commit_transfer.pack_commits(peer, mirror, channel, commits, max_parts, clone)
    return (*attachments, *parts)


def pack_late_result(
    peer: LocalPeer, task: Task, bundle: bundles.Bundle | None
) -> tuple[Attachment, ...]:
    """Store a bundle with the files and the log of the attempt that `task` describes."""
    sources = _list_file_sources(peer, task, is_input=False)
    if len(sources) + 1 < limits.attachments_max:
        sources += _pack_transcripts(peer, task, "result")
    attachments = store_attachments(peer, sources, task.coordinator)
    if bundle is None:
        return attachments
    max_parts = limits.attachments_max - len(attachments)
    return (*attachments, *commit_transfer.store_bundle(peer, task.coordinator, bundle, max_parts))


def pack_checkpoint(peer: LocalPeer, task: Task, standby: str) -> tuple[Attachment, ...]:
    """Store a task's results and commits for a standby, which may lack all earlier checkpoints."""
    sources = _list_file_sources(peer, task, is_input=False)
    if len(sources) + 1 < limits.attachments_max:
        sources += _pack_transcripts(peer, task, "replica")
    attachments = store_attachments(peer, sources, standby)
    queue = peer.home[MergeQueueStore].find(task.code.queue)
    if queue is None or task.succession is None or task.code.merged:
        return attachments
    mirror = open_mirror(peer, queue)
    root = task.succession.root or queue.state.root
    # A commit that was merely named here could belong to another of the user's branches.
    task = unpack_received(peer, task) if peer.home[TransferStore].list_claims(task.id) else task
    named = {root, *(commit for commit, _ in _list_task_commits(task, "replica"))}
    stored = commit_transfer.filter_stored_commits(mirror, named)
    if not stored - {root}:
        return attachments
    bundle = bundles.build_bundle(mirror.git, stored - {root}, stored & {root})
    max_parts = limits.attachments_max - len(attachments)
    return (*attachments, *commit_transfer.store_bundle(peer, standby, bundle, max_parts))


def record_checkpoint(peer: LocalPeer, task: Task, item: Item, submitted: TaskCode) -> None:
    """Queue a former coordinator's attachments after a takeover, inside a transaction.

    Args:
        peer: The local peer, which has just accepted the task.
        task: The task.
        item: The latest checkpoint.
        submitted: The commits that came from the submitter. All others need to be verified.
    """
    if peer.folder is None:
        return
    transfers = peer.home[TransferStore]
    channel = None
    if queue := peer.home[MergeQueueStore].find(task.code.queue):
        channel = commit_transfer.name_channel(peer, queue, item.head.author)
        entries = [
            entry for entry in peer.home[StandbyStore].list_all() if entry.queue_id == queue.id
        ]
        roots = {root for entry in entries for root in entry.roots.split()}
        transfers.flag_commits(channel, roots, "sent")
        trusted = {submitted.base, submitted.saved, submitted.parent, *submitted.landed}
        claims = [
            claim if claim.commit in trusted else claim._replace(channel=channel)
            for claim in transfers.list_claims(task.id)
        ]
        transfers.replace_claims(task.id, claims)
    transfers.add_pending(
        PendingTransfer(
            item.id,
            item.head.author,
            "replica",
            channel,
            task.id,
            attachments=item.head.attachments,
        )
    )


def pack_rebase(peer: LocalPeer, task: Task, state: MergeQueueState) -> tuple[Attachment, ...]:
    """Store the attachments of a command that gives a task's coordinator the new root of `state`.

    Raises:
        UsageError: The attachments do not fit into a message, or would expose copied files.
    """
    if peer.folder is None:
        return ()
    queue = peer.home[MergeQueueStore].get(state.id)._replace(state=state)
    sources = [_pack_attributes(peer, queue), *_pack_copies(peer, task, queue)]
    attachments = store_attachments(peer, sources, task.coordinator)
    channel = commit_transfer.name_channel(peer, queue, task.coordinator)
    max_parts = limits.attachments_max - len(attachments)
    with commit_transfer.lock_transfers(peer):
        mirror = open_mirror(peer, queue)
        parts = commit_transfer.pack_commits(
            peer, mirror, channel, [state.root], max_parts, state.clone
        )
    return (*attachments, *parts)


def forget_sent_commits(peer: LocalPeer, task: Task) -> None:
    """Make the next submission to a task's coordinator complete. Call it inside a transaction.

    A peer that refuses a message, or has been reset, has acknowledged commits that it lacks.
    """
    if (queue := peer.home[MergeQueueStore].find(task.code.queue)) is not None:
        channel = commit_transfer.name_channel(peer, queue, queue.coordinator)
        peer.home[TransferStore].forget_confirmations(channel)


def _list_task_commits(task: Task, purpose: Purpose) -> _Commits:
    """Return the commits of a task that the recipient of its record uses."""
    code = task.code
    commits: list[tuple[str | None, CommitRole]] = [(code.base, "base"), (code.saved, "change")]
    if purpose != "assignment":
        landed = recall_landing(task).code.landed
        commits += [(code.parent, "base"), *((commit, "change") for commit in landed)]
    return [(commit, role) for commit, role in commits if commit]


def _list_file_sources(peer: LocalPeer, task: Task, *, is_input: bool) -> list[AttachmentSource]:
    folder = os.path.join(get_task_dir(peer, task.id), FILES if is_input else RESULT_DIR)
    if is_input:
        names = sorted(os.listdir(folder)) if task.options.files else []
    else:
        names = list(task.result_metadata.files)
    paths = [os.path.join(folder, os.path.basename(name)) for name in names]
    paths = list(filter(os.path.isfile, paths))  # A refused result has none.
    prefix = _FILE_PREFIX.format(task.id)
    return [replace(source, name=prefix + source.name) for source in map(make_file_source, paths)]


def _pack_transcripts(peer: LocalPeer, task: Task, purpose: Purpose) -> list[AttachmentSource]:
    """Return the logs of finished attempts."""
    folder = get_task_dir(peer, task.id)
    current = attempt_logs.name_attempt(task.term, task.attempt)
    names = [current]
    if purpose == "replica":
        names = attempt_logs.list_attempt_names(folder)[-attempt_logs.MAX_SENT_ATTEMPTS :]
        names = [name for name in names if name != current or task.state != "running"]
    members = attempt_logs.mask_logs(peer, task, attempt_logs.read_attempt_logs(folder, names))
    if not any(members.values()):
        return []
    return [_make_source(_TRANSCRIPTS.format(task.id), pack_archive(members))]


def _pack_copies(peer: LocalPeer, task: Task, queue: MergeQueue) -> list[AttachmentSource]:
    if (
        not task.options.send_copies
        or not queue.state.config.copy
        or task.origin.forbids(Action.USE_PRIVATE_FILES)
    ):
        return []
    copies.require_encryption(peer)
    members = {file.name: file.content for file in copies.load_copies(peer, queue, task)}
    return [_make_source(_COPIES, pack_archive(members))]


def _pack_attributes(peer: LocalPeer, queue: MergeQueue) -> AttachmentSource:
    # A worker must know every filter, or it would commit and send a secret in plain text.
    rules = open_mirror(peer, queue).read_rules()
    attributes = {"global": rules.portable_attributes, "info": rules.info_attributes}
    return _make_source(_ATTRIBUTES, json.dumps(attributes).encode())


def _make_source(name: str, data: bytes) -> AttachmentSource:
    return AttachmentSource(name, lambda: [data])


def _pack_result(
    peer: LocalPeer, task: Task, queue: MergeQueue, max_parts: int
) -> tuple[Attachment, ...]:
    """Return the bundle of the work that the current attempt has saved, if there is any."""
    saved = task.code.saved
    mirror = open_mirror(peer, queue)
    # A commit that the coordinator merely named could be any commit of this peer's user.
    unverified = {claim.commit for claim in peer.home[TransferStore].list_claims(task.id)}
    if saved is None or saved in unverified or not mirror.exists:
        return ()
    base = mirror.git.resolve_commit(f"{saved}^")
    if base != task.code.base:
        return ()
    bundle = bundles.build_bundle(mirror.git, [saved], [base])
    parts = commit_transfer.store_bundle(peer, task.coordinator, bundle, max_parts)
    channel = commit_transfer.name_channel(peer, queue, task.coordinator)
    with peer.home.transaction():
        peer.home[TransferStore].flag_commits(channel, [saved], "sent")
    return parts


def record_received(
    peer: LocalPeer, task: Task, item: Item, purpose: Purpose, *, keeps_code: bool = False
) -> None:
    """Queue a message's attachments for unpacking, and note the commits that its record names.

    Must be called inside the transaction that stores the record, also for a message without
    attachments.

    Args:
        peer: The local peer.
        task: The task. Its row and its merge queue already hold the record.
        item: The message.
        purpose: The kind of message. On the task's submitter, an assignment counts as a replica.
        keeps_code: Whether the task's commits were left as they were, as during a local attempt.
    """
    if peer.folder is None:
        peer.home.attachments.release([item.id])
        return
    transfers = peer.home[TransferStore]
    task = peer.home[TaskStore].get_by_row_id(task.row_id)
    if purpose != "result" and task.is_replica:
        purpose = "assignment" if task.is_foreign else "replica"
    sender = item.head.author
    queue = peer.home[MergeQueueStore].find(task.code.queue)
    if purpose == "result" and task.discards_changes:
        queue = None  # A reviewer's or planner's commits are never imported.
    channel = None if queue is None else commit_transfer.name_channel(peer, queue, sender)
    if queue is not None and channel is not None and purpose != "result":
        if not keeps_code:
            _record_claims(peer, task.id, _list_task_commits(task, purpose), channel)
        if purpose != "assignment":
            _record_claims(peer, name_queue_subject(queue.id), _list_queue_commits(queue), channel)
    if item.head.attachments or (purpose == "result" and queue is not None):
        transfers.add_pending(
            PendingTransfer(
                item.id,
                sender,
                purpose,
                channel,
                task=task.id,
                term=task.term,
                attempt=task.attempt,
                base=task.code.base or "",
                attachments=item.head.attachments,
            )
        )


def _record_claims(peer: LocalPeer, subject: str, commits: _Commits, channel: Channel) -> None:
    claims = [CommitClaim(commit, role, channel) for commit, role in commits]
    peer.home[TransferStore].replace_claims(subject, claims)


def _list_queue_commits(queue: MergeQueue) -> _Commits:
    """Return the commits of a merge queue that come from another peer."""
    if not queue.coordinator:
        return [(commit, "root") for commit in queue.state.submitted_commits if queue.submitter]
    return [] if queue.submitter else [(queue.state.root, "root"), (queue.state.tip, "base")]


def unpack_received(peer: LocalPeer, task: Task) -> Task:
    """Unpack what has arrived for a task and its repository, and verify the commits that it names.

    Returns:
        The task's current row. Only the hashes in this row have been verified.

    Raises:
        CommitsMissingError: Some commits have not arrived, and have been requested.
        ChangeRefusedError: The task is `merging`, and its result changes a read-only path.
        SomaError: A commit or an attachment is refused.
    """
    transfers = peer.home[TransferStore]
    task = unpack_pending(peer, task)
    if (queue := peer.home[MergeQueueStore].find(task.code.queue)) is not None:
        if task.state != "submitted":  # A submission starts from the user's commit.
            queue = unpack_queue(peer, queue)
        with peer.home.transaction(durable=False):
            task = peer.home[TaskStore].get_by_row_id(task.row_id)
            claims = transfers.list_claims(task.id)
        purpose: Purpose = "assignment" if task.is_foreign else "replica"
        commits = _list_task_commits(task, purpose) if task.is_replica else []
        if task.is_replica and task.is_foreign and queue.state.clone:
            commits.append((queue.state.clone, "root"))
        try:
            _verify_commits(peer, queue, task.id, claims, commits)
        except SomaError as error:
            faults.raise_if_faulty(peer, error, uses_git=True)
            coordinator = task.coordinator or peer.address
            is_former = bool(claims) and claims[0].channel.coordinator != coordinator
            is_former = is_former or any(is_inherited(queue, claim) for claim in claims)
            if not is_former and not (claims and task.state == "submitted"):
                raise
            task = _discard_unverified_work(peer, task, claims, error)
    if task.state == "running" and (reviewed := find_reviewed_task(peer, task)):
        _copy_reviewed_files(peer, task, unpack_pending(peer, reviewed))
    refusal = transfers.find_error(task.id)
    # A refused result matters only for a landing. A worker must not start without its input.
    is_result = refusal is not None and refusal.attempt == task.attempt and task.state == "merging"
    if refusal is not None and (refusal.attempt == _EVERY_ATTEMPT or is_result):
        raise (ChangeRefusedError if refusal.is_fixable else SomaError)(refusal.reason)
    return task


def _copy_reviewed_files(peer: LocalPeer, review: Task, reviewed: Task) -> None:
    """Give a review the input and result files of the reviewed task as its own input files."""
    for name in review.options.files:
        source = os.path.join(RESULT_DIR, name.removeprefix(reviews.RESULT_FILE_PREFIX))
        if name in reviewed.options.files:
            source = os.path.join(FILES, name)
        folder = os.path.join(get_task_dir(peer, review.id), FILES)
        if not os.path.exists(os.path.join(folder, name)):
            make_private_folder(folder)
            with (
                open(os.path.join(get_task_dir(peer, reviewed.id), source), "rb") as original,
                open_atomic_private(os.path.join(folder, name)) as copy,
            ):
                shutil.copyfileobj(original, copy)


def unpack_queue(peer: LocalPeer, queue: MergeQueue) -> MergeQueue:
    """Unpack what has arrived for a repository, and verify a merge queue's root and tip.

    Returns:
        The queue's current state. Only the hashes in this state have been verified.

    Raises:
        CommitsMissingError: Some commits have not arrived, and have been requested.
        SomaError: A commit is refused.
    """
    _unpack_matching(peer, "", queue)
    with peer.home.transaction(durable=False):
        queue = peer.home[MergeQueueStore].get(queue.id)
        subject = name_queue_subject(queue.id)
        claims = peer.home[TransferStore].list_claims(subject)
    _verify_commits(peer, queue, subject, claims, _list_queue_commits(queue))
    return queue


def _verify_commits(
    peer: LocalPeer, queue: MergeQueue, subject: str, claims: list[CommitClaim], commits: _Commits
) -> None:
    """Run `_require_commits`, and record for the views whether commits are missing."""
    key = COMMITS_MISSING[subject]
    try:
        _require_commits(peer, queue, subject, claims, commits)
    except commit_transfer.CommitsMissingError:
        with peer.home.transaction(durable=False):
            peer.home.state.put(key, 1)
        raise
    if peer.home.state.has(key):
        with peer.home.transaction(durable=False):
            peer.home.state.delete(key)


def _require_commits(
    peer: LocalPeer, queue: MergeQueue, subject: str, claims: list[CommitClaim], commits: _Commits
) -> None:
    """Verify new claims, and check that the mirror still has the commits of earlier ones."""
    if claims:
        with commit_transfer.lock_transfers(peer):
            verify_claims(peer, queue, claims)
        with peer.home.transaction(durable=False):
            peer.home[TransferStore].delete_claims(subject, claims)
    hashes = {commit for commit, _ in commits} - {claim.commit for claim in claims}
    if not hashes or peer.folder is None:
        return
    if commit_transfer.filter_stored_commits(open_mirror(peer, queue), hashes) != hashes:
        channel = commit_transfer.name_channel(peer, queue, queue.coordinator or queue.submitter)
        raise commit_transfer.request_commits(peer, channel)


def _discard_unverified_work(
    peer: LocalPeer, task: Task, claims: list[CommitClaim], error: SomaError
) -> Task:
    """Let a task start again, because its former coordinator's commits cannot be used."""
    with peer.home.transaction():
        task = peer.home[TaskStore].get_by_row_id(task.row_id)
        code = replace(task.code, saved=None, landed=(), parent=None, is_withdrawn=False)
        if code.base in {claim.commit for claim in claims}:
            code = replace(code, base=peer.home[MergeQueueStore].get(code.queue).state.tip)
        peer.home[TaskStore].set_code(task, code)
        peer.home[TransferStore].delete_claims(task.id, claims)
        peer.home[TransferStore].set_error(task.id, TransferError(task.attempt, str(error)))
        return peer.home[TaskStore].get_by_row_id(task.row_id)


def unpack_pending(peer: LocalPeer, task: Task) -> Task:
    """Unpack what has arrived for a task and its repository, and return the task's current row.

    This is enough for its files and logs. Its hashes need `unpack_received`.
    """
    _unpack_matching(peer, task.id, peer.home[MergeQueueStore].find(task.code.queue))
    return peer.home[TaskStore].get_by_row_id(task.row_id)


def unpack_all(peer: LocalPeer) -> None:
    """Unpack all received messages, and answer the requests of peers that lack commits."""
    if peer.home[TransferStore].has_pending():
        # After a failure, such as a full disk or a busy lock, the messages stay queued.
        with suppress(OSError, SomaError), commit_transfer.lock_transfers(peer):
            for transfer in peer.home[TransferStore].list_pending():
                with suppress(OSError, MachineFaultError):
                    _unpack_transfer(peer, transfer)


def _unpack_matching(peer: LocalPeer, task_id: str, queue: MergeQueue | None) -> None:
    def list_matching() -> list[PendingTransfer]:
        return [
            transfer
            for transfer in peer.home[TransferStore].list_pending()
            if (task_id and transfer.task == task_id)
            or commit_transfer.uses_mirror(peer, transfer.channel, queue)
        ]

    if list_matching():
        with commit_transfer.lock_transfers(peer):
            for transfer in list_matching():
                _unpack_transfer(peer, transfer)


def _unpack_transfer(peer: LocalPeer, transfer: PendingTransfer) -> None:
    """Unpack or refuse one message, and release its attachments."""
    tasks = peer.home[TaskStore]
    task = tasks.get(transfer.task) if tasks.exists(transfer.task) else None
    queue = peer.home[MergeQueueStore].find(task.code.queue) if task else None
    if not commit_transfer.uses_mirror(peer, transfer.channel, queue):
        queue = commit_transfer.find_channel_queue(peer, transfer.channel)
    saved = None
    refusal = None
    try:
        if task is not None:
            unpack_files(peer, task, transfer)
        if queue is not None and transfer.purpose == "result":
            saved = _unpack_result(peer, queue, transfer)
        elif queue is not None:
            _unpack_repository(peer, queue, transfer)
    except SomaError as error:
        faults.raise_if_faulty(peer, error, uses_git=queue is not None)  # The message stays queued.
        reason = one_line(str(error), _MAX_REASON_CHARS)
        if transfer.purpose == "result":
            refusal = TransferError(transfer.attempt, reason, isinstance(error, ChangeRefusedError))
        elif transfer.purpose != "replica":
            refusal = TransferError(_EVERY_ATTEMPT, reason)
    with peer.home.transaction():
        if task is not None and tasks.exists(task.id):
            task = tasks.get(task.id)
            if saved is not None and task.is_coordinated_here and task.term == transfer.term:
                tasks.set_code(task, replace(task.code, saved=saved))
            _report_unsaved_commits(peer, task, transfer, refusal)
            if transfer.purpose != "rebase":  # That says nothing about the task's own attachments.
                peer.home[TransferStore].set_error(task.id, refusal)
        if peer.home[TransferStore].delete_pending(transfer):
            if queue is not None and queue.path and queue.coordinator:
                # The commits may have arrived later than the record that moved the tip.
                peer.home[MergeQueueStore].mark_changed(queue.id)
            release_items(peer, transfer.item)


def _report_unsaved_commits(
    peer: LocalPeer, task: Task, transfer: PendingTransfer, refusal: TransferError | None
) -> None:
    """Show why a cancelled task's commits were refused. For any other task, its check does."""
    is_cancelled = task.state == "cancelled" and task.is_coordinated_here
    if refusal and is_cancelled and commit_transfer.list_bundle_parts(transfer.attachments):
        worker = peer.short_name(transfer.sender)
        add_saving_problem(peer, task, f"its work stayed on {worker}: {refusal.reason}")


def release_items(peer: LocalPeer, *item_ids: str) -> None:
    """Release the attachments of those messages that are no longer needed, in a transaction."""
    is_needed = peer.home[StandbyStore].is_item_needed
    peer.home.attachments.release([item_id for item_id in item_ids if not is_needed(item_id)])


def unpack_files(peer: LocalPeer, task: Task, transfer: PendingTransfer) -> None:
    """Store a message's input or result files and its transcripts in the task's folder."""
    is_input = transfer.purpose not in ("result", "replica")
    task_folder = get_task_dir(peer, task.id)
    if files := select_files(transfer.attachments, task.id):
        folder = os.path.join(task_folder, FILES if is_input else RESULT_DIR)
        make_private_folder(folder)
        for name in set(os.listdir(folder)) - set(files):
            delete_tree(os.path.join(folder, name))
        for name, attachment in files.items():
            path = os.path.join(folder, name)
            # An existing input file may come from a peer that only claimed to be the coordinator.
            with open_atomic_private(path) as file:
                file.write(join_attachments(peer, [attachment]))
    if is_input:
        if archive := _read_attachment(peer, transfer, _PERSONAL):
            store_personal_files(peer, task, archive)
        return
    with suppress(SomaError):  # A result is still good without its transcript.
        members = _read_archive(peer, transfer, _TRANSCRIPTS.format(task.id)) or {}
        if transfer.purpose == "result":
            prefix = f"{attempt_logs.name_attempt(transfer.term, transfer.attempt)}/"
            members = {name: data for name, data in members.items() if name.startswith(prefix)}
        if members:
            attempt_logs.append_attempt_logs(task_folder, members)


def _unpack_repository(peer: LocalPeer, queue: MergeQueue, transfer: PendingTransfer) -> None:
    """Import the commits of any message but a result, with the submitter's rules and copies."""
    channel = transfer.channel
    assert channel is not None
    if transfer.purpose == "request":
        attributes = store_attachments(peer, [_pack_attributes(peer, queue)], channel.address)
        commit_transfer.resend_commits(peer, queue, channel, attributes)
        return
    # The rules and files of the local user never change, and a checkpoint changes no one's.
    if queue.submitter and transfer.sender in (queue.submitter, queue.coordinator):
        if data := _read_attachment(peer, transfer, _ATTRIBUTES):
            mirror = open_mirror(peer, queue)
            mirror.create(infer_object_format(queue.state.root))
            mirror.write_rules(_parse_attributes(data))
        files = None if transfer.purpose == "standby" else _read_archive(peer, transfer, _COPIES)
        if files is not None:
            copies.store_received_copies(peer, queue, files)
    refusal = None
    try:
        commit_transfer.import_bundles(peer, queue, channel, transfer.attachments)
    except SomaError as error:  # It is reported when one of the commits is needed.
        faults.raise_if_faulty(peer, error, uses_git=True)
        refusal = TransferError(_EVERY_ATTEMPT, one_line(str(error), _MAX_REASON_CHARS))
    with peer.home.transaction():
        if commit_transfer.list_bundle_parts(transfer.attachments):
            peer.home[TransferStore].set_error(channel.key, refusal)
        if transfer.purpose == "response" and refusal is None:
            commit_transfer.close_request(peer, channel)
    if transfer.purpose == "standby" and not commit_transfer.filter_stored_commits(
        open_mirror(peer, queue), [transfer.base]
    ):
        commit_transfer.request_commits(peer, channel)  # The submitter may be asleep later.


def _unpack_result(peer: LocalPeer, queue: MergeQueue, transfer: PendingTransfer) -> str:
    """Verify and import a worker's saved work, and return its commit."""
    groups = commit_transfer.list_bundle_parts(transfer.attachments)
    if not groups or not transfer.base or transfer.channel is None:
        raise SomaError("the result came without its commits")
    bundle = bundles.parse_bundle(join_attachments(peer, groups[0]))
    commit = import_result(peer, queue, bundle, transfer.base, transfer.sender)
    mirror = open_mirror(peer, queue)
    mirror.keep_commits(transfer.task, commit)
    shared = {transfer.base, commit} if commit == bundle.heads[0] else {transfer.base}
    with peer.home.transaction():
        peer.home[TransferStore].flag_commits(transfer.channel, shared, "confirmed")
    return commit


def _read_attachment(peer: LocalPeer, transfer: PendingTransfer, name: str) -> bytes:
    """Return the content of a message's attachment, or nothing if it has none of that name."""
    matches = [attachment for attachment in transfer.attachments if attachment.name == name]
    return join_attachments(peer, matches[:1])


def _read_archive(
    peer: LocalPeer, transfer: PendingTransfer, name: str
) -> Mapping[str, bytes] | None:
    data = _read_attachment(peer, transfer, name)
    return unpack_archive(data) if data else None


def _parse_attributes(data: bytes) -> GitRules:
    try:
        attributes = json.loads(data)
        return GitRules(
            global_attributes=decode_losslessly(encode_losslessly(attributes["global"])),
            info_attributes=decode_losslessly(encode_losslessly(attributes["info"])),
        )
    except (KeyError, RecursionError, TypeError, ValueError) as error:
        raise SomaError("the git attributes that came with the task are damaged") from error
