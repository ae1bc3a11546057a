"""Present the client's messages and agent tasks as A2A `Task` objects.

| A2A state      | message                  | agent task                        |
|----------------|--------------------------|-----------------------------------|
| SUBMITTED      | not answered yet         | not started yet                   |
| WORKING        |                          | started, or a command is underway |
| AUTH_REQUIRED  | awaits a steward         | awaits a steward                  |
| INPUT_REQUIRED |                          | its agent has asked a question    |
| COMPLETED      | answered                 | done                              |
| REJECTED       | denied by a steward      | refused before any attempt        |
| FAILED         | expired before delivery  | failed                            |
| CANCELED       | withdrawn before sending | cancelled                         |
"""

from __future__ import annotations

import base64
import hashlib
import mimetypes
import os
from collections.abc import Iterator

from peer.bus.mail.mailbox import Mailbox
from peer.extensions.a2a.ledger import Entry
from peer.extensions.tasks.lifecycle.evidence import derive_evidence, qualify_state
from peer.extensions.tasks.progress.assess import assess_progress
from peer.extensions.tasks.storage.rows import Task
from peer.extensions.tasks.storage.store import TaskStore
from peer.extensions.tasks.storage.transfers import TransferStore
from peer.extensions.tasks.task_paths import RESULT_DIR, get_task_dir
from peer.extensions.tasks.task_secrets import open_detector
from peer.extensions.tasks.transfer.artifacts import unpack_pending
from peer.extensions.tasks.views.tasks import get_displayed_state
from peer.home.text import Row, format_timestamp
from peer.interfaces.api.peer import Peer
from peer.platform.untrusted_files import open_untrusted_file
from soma_protocol.errors import UsageError

STATE_PREFIX = "TASK_STATE_"
TERMINAL_STATES = ("COMPLETED", "FAILED", "CANCELED", "REJECTED")
INTERRUPTED_STATES = ("INPUT_REQUIRED", "AUTH_REQUIRED")
MAX_FILE_BYTES = 8 << 20  # For all files of a result together.
_APPROVAL_TEXT = "A steward must approve this first. Follow it with GetTask."
_MESSAGE_STATES = {
    "asked": ("AUTH_REQUIRED", _APPROVAL_TEXT),
    "dropped": ("REJECTED", "The message was not approved."),
    "expired": ("FAILED", "The message expired before it was delivered."),
    "cancelled": ("CANCELED", ""),
}


def get_state(task: Row) -> str:
    """Return the state of an A2A task without its prefix, such as `WORKING`."""
    return str(task["status"]["state"]).removeprefix(STATE_PREFIX)


def build_task(peer: Peer, entry: Entry, *, includes_files: bool = True) -> Row:
    """Build the A2A task for one of the client's requests.

    Args:
        peer: The gateway peer.
        entry: The request.
        includes_files: False to give only the names of a result's files.

    Raises:
        NotFoundError: The message or task was deleted after its retention period.
    """
    if entry.kind == "message":
        return _build_from_message(peer, entry)
    task = peer.home[TaskStore].get(entry.id)
    state, explanation = _map_task_state(peer, task)
    mask = open_detector(peer.local, task).mask
    artifacts = []
    if state == "COMPLETED":
        artifacts = [{"artifactId": "result", "parts": [{"text": mask(task.result or "")}]}]
        artifacts += _build_file_artifacts(peer, task, MAX_FILE_BYTES if includes_files else 0)
    return {
        "id": entry.id,
        "contextId": entry.context,
        "status": _build_status(entry, state, mask(explanation), task.since_ms),
        "artifacts": artifacts,
        "history": [_build_message(entry, entry.id, "ROLE_USER", task.text)],
    }


def _map_task_state(peer: Peer, task: Task) -> tuple[str, str]:
    """Return the A2A state of an agent task, and a text that explains it."""
    state, reason = get_displayed_state(peer.local, task)
    pending_actions = {command.action for command in task.pending_commands}
    if state == "done":
        return "COMPLETED", f"The task is {qualify_state(task)}." if derive_evidence(task) else ""
    if state == "cancelled":
        return "CANCELED", reason
    if state == "failed":
        return "FAILED" if task.attempt else "REJECTED", reason
    if "cancel" in pending_actions:
        return "WORKING", "The cancellation has been sent, but is not confirmed yet."
    if state == "needs_input" and "answer" not in pending_actions:
        return "INPUT_REQUIRED", task.question or reason
    if state == "waiting" and (task.awaiting_approval or task.state == "running"):
        return "AUTH_REQUIRED", _APPROVAL_TEXT
    if (progress := assess_progress(peer.local, task)).is_troubled:
        reason = f"Its progress is {progress.state}: {progress.explanation}"
    return "WORKING" if task.attempt else "SUBMITTED", reason


def _build_file_artifacts(peer: Peer, task: Task, max_bytes: int) -> Iterator[Row]:
    """Yield an artifact for each file of a result, with its content while `max_bytes` lasts."""
    if peer.home[TransferStore].has_pending():
        task = unpack_pending(peer.local, task)
    directory = os.path.join(get_task_dir(peer.local, task.id), RESULT_DIR)
    for name in map(os.path.basename, task.result_metadata.files):
        part = {"text": f"This file is not included; {peer.name} has it in task {task.id[:8]}."}
        try:
            with open_untrusted_file(directory, name) as file:
                content = file.read(max_bytes + 1)
        except UsageError:
            part = {"text": "This file is not available."}
        else:
            if len(content) <= max_bytes:
                max_bytes -= len(content)
                media_type = mimetypes.guess_type(name)[0] or "application/octet-stream"
                encoded = base64.b64encode(content).decode()
                part = {"raw": encoded, "filename": name, "mediaType": media_type}
        yield {"artifactId": f"file:{name}", "name": name, "parts": [part]}


def _build_from_message(peer: Peer, entry: Entry) -> Row:
    stored = peer.home.messages.get(entry.id, cancelled=True)
    thread = peer.thread(entry.id) if stored.has_content else []
    answers = [reply for reply in thread if (reply.re, reply.sender) == (entry.id, entry.member)]
    state, explanation = _MESSAGE_STATES.get(stored.state, ("SUBMITTED", ""))
    changed_ms = stored.cancelled_at or stored.expired_at or stored.stored_at
    if answers and Mailbox(peer.home, peer.local.identity).is_settled(stored):
        state = "COMPLETED"
        explanation = ""
        changed_ms = peer.home.messages.get(answers[0].id).stored_at
    mask = open_detector(peer.local).mask
    requests = [message for message in thread if message.id == entry.id]
    return {
        "id": entry.id,
        "contextId": entry.context,
        "status": _build_status(entry, state, explanation, changed_ms),
        "artifacts": [
            {"artifactId": reply.id, "parts": [{"text": mask(reply.text)}]} for reply in answers
        ],
        "history": [
            *(_build_message(entry, request.id, "ROLE_USER", request.text) for request in requests),
            *(_build_message(entry, reply.id, "ROLE_AGENT", mask(reply.text)) for reply in answers),
        ],
    }


def _build_status(entry: Entry, state: str, explanation: str, changed_ms: int) -> Row:
    status: Row = {"state": STATE_PREFIX + state, "timestamp": format_timestamp(changed_ms)}
    if explanation:
        message_id = hashlib.sha256(f"{entry.id} {changed_ms} {explanation}".encode()).hexdigest()
        status["message"] = _build_message(entry, message_id[:32], "ROLE_AGENT", explanation)
    return status


def _build_message(entry: Entry, message_id: str, role: str, text: str) -> Row:
    return {
        "messageId": message_id,
        "taskId": entry.id,
        "contextId": entry.context,
        "role": role,
        "parts": [{"text": text}],
    }
