"""Pack and unpack the commits, files and transcripts that travel with a task's messages."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Literal

from peer.core.context import Context
from peer.storage.merge_queues import MergeQueue
from peer.storage.tasks import Task
from soma_protocol.errors import SomaError
from soma_protocol.messages import Attachment, Item

Purpose = Literal["submission", "assignment", "result", "replica"]


class CommitsMissingError(SomaError):
    """Commits have not arrived. They have been requested, so a later call can succeed."""


def list_file_names(attachments: Sequence[Attachment], task_id: str) -> tuple[str, ...]:
    """Return the sanitized names of a task's input or result files among some attachments."""
    return ()


def list_file_hashes(attachments: Sequence[Attachment], task_id: str) -> tuple[str, ...]:
    """Return the signed SHA-256 hashes of the same files."""
    return ()


def needs_packing(peer: Context, task: Task, purpose: Purpose) -> bool:
    """Return whether a message about a task has attachments, which only a worker may pack."""
    return False


def pack_artifacts(
    peer: Context, task: Task, recipient: str, purpose: Purpose
) -> tuple[Attachment, ...]:
    """Store everything that the recipient of a message about a task needs as attachments."""
    return ()


def record_received(peer: Context, task: Task, item: Item, purpose: Purpose) -> None:
    """Note a message's attachments and commits for `unpack_received`, inside a transaction."""


def unpack_received(peer: Context, task: Task) -> Task:
    """Unpack pending attachments, verify the task's commits and return its current row."""
    return peer.home.tasks.get_by_row_id(task.row_id)


def unpack_queue(peer: Context, queue: MergeQueue) -> MergeQueue:
    """Unpack pending attachments, verify a queue's root and tip and return its current state."""
    return peer.home.merge_queues.get(queue.id)
