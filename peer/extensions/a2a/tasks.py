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

from peer.bus.mail.mailbox import Mailbox
from peer.extensions.a2a.ledger import Entry, get_task_hooks
from peer.home.secrets import SecretDetector
from peer.home.text import Row, format_timestamp
from peer.interfaces.api.peer import Peer
from peer.interfaces.gateway import ResultFile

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
    max_file_bytes = MAX_FILE_BYTES if includes_files else 0
    report = get_task_hooks().report_task(peer.local, entry.id, max_file_bytes)
    explanation = _APPROVAL_TEXT if report.state == "AUTH_REQUIRED" else report.explanation
    artifacts: list[Row] = []
    if report.state == "COMPLETED":
        artifacts = [{"artifactId": "result", "parts": [{"text": report.result}]}]
        artifacts += map(_build_file_artifact, report.files)
    return {
        "id": entry.id,
        "contextId": entry.context,
        "status": _build_status(entry, report.state, explanation, report.changed_ms),
        "artifacts": artifacts,
        "history": [_build_message(entry, entry.id, "ROLE_USER", report.text)],
    }


def _build_file_artifact(file: ResultFile) -> Row:
    part = {"text": file.omission}
    if file.content is not None:
        media_type = mimetypes.guess_type(file.name)[0] or "application/octet-stream"
        encoded = base64.b64encode(file.content).decode()
        part = {"raw": encoded, "filename": file.name, "mediaType": media_type}
    return {"artifactId": f"file:{file.name}", "name": file.name, "parts": [part]}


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
    mask = SecretDetector(peer.local).mask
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
