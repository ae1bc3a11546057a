"""Execute the calls of an A2A client as the gateway peer. No function here waits for a result.

A call is recorded in the transaction that stores its message or answer, and a task has the call's
digest as its idempotency key. A repeated call therefore has no further effect, even after a crash.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from datetime import datetime

from peer.bus.mail.send import build_message_body, send_items
from peer.extensions.a2a import ledger
from peer.extensions.a2a.ledger import Entry
from peer.extensions.a2a.requests import ErrorCode, RpcError, Submission, get_field
from peer.extensions.a2a.tasks import STATE_PREFIX, TERMINAL_STATES, build_task, get_state
from peer.home.text import Row
from peer.interfaces.api.peer import Peer
from peer.interfaces.views.status import list_neighbours
from peer.trust.governance.authorization import get_authorization
from soma_protocol.errors import NotFoundError, SomaError, UsageError

MAX_OPEN_TASKS = 20  # Each may take one of the places for requests to the stewards.
_DEFAULT_PAGE_SIZE = 50
_MAX_PAGE_SIZE = 100


def list_recipients(peer: Peer) -> list[str]:
    """Return the names of the other members of the gateway's cluster."""
    return [
        member.name
        for member in list_neighbours(peer.local)
        if not member.left and member.name != peer.name
    ]


@contextmanager
def translate_errors() -> Iterator[None]:
    """Convert the errors that the client has caused to RpcError. Others may name local paths."""
    try:
        yield
    except NotFoundError as error:
        raise RpcError(ErrorCode.TASK_NOT_FOUND, "the task no longer exists") from error
    except UsageError as error:
        raise RpcError(ErrorCode.INVALID_PARAMS, error.problem) from error


def find_entry(peer: Peer, member: str, task_id: str) -> Entry:
    """Return the client's request to `member` with an id, or raise RpcError."""
    for entry in ledger.load_entries(peer.home):
        if (entry.id, entry.member) == (task_id, member):
            return entry
    raise RpcError(ErrorCode.TASK_NOT_FOUND, "unknown task; use an id that SendMessage returned")


def handle_submission(peer: Peer, member: str, submission: Submission) -> Entry:
    """Carry out a `SendMessage` call, unless that was done before. Calls must not overlap.

    Args:
        peer: The gateway peer.
        member: The recipient's name.
        submission: The content of the call.

    Returns:
        The request that the call created or continued.

    Raises:
        RpcError: The task or context is unknown, or cannot be continued.
        SomaError: The gateway may not send the message or task.
    """
    entries = [entry for entry in ledger.load_entries(peer.home) if entry.member == member]
    if not submission.digest:
        submission = submission._replace(digest=peer.local.entropy.random_bytes(16).hex())
    for entry in entries:
        if submission.digest in entry.calls:
            return entry
    if submission.task_id:
        return _continue_task(peer, find_entry(peer, member, submission.task_id), submission)
    earlier = [entry for entry in entries if entry.context == submission.context_id]
    if submission.context_id and not earlier:
        raise RpcError(
            ErrorCode.TASK_NOT_FOUND,
            "unknown context; omit it, or use one that SendMessage returned",
        )
    earlier_ids = [entry.id for entry in earlier if entry.kind == submission.kind]
    send = _send_task if submission.kind == "task" else _send_message
    return find_entry(peer, member, send(peer, member, submission, earlier_ids))


def _record_request(peer: Peer, request_id: str, member: str, submission: Submission) -> None:
    context = submission.context_id or request_id
    entry = Entry(request_id, submission.kind, member, context, [submission.digest])
    ledger.store_entry(peer.home, entry)


def _send_message(peer: Peer, member: str, submission: Submission, earlier: Sequence[str]) -> str:
    """Send a message, in the thread of the `earlier` ones, and return its id."""
    parent = peer.home.messages.get(earlier[-1], cancelled=True) if earlier else None
    # An agent's final text goes to the sender only if that has asked a question.
    is_agent = bool(get_authorization(peer.local).get_host(member))
    sent = send_items(
        peer.local,
        [peer.local.full_address(member)],  # A short name could be that of a local agent.
        [build_message_body("question" if is_agent else "note", submission.text, ())],
        re=parent.id if parent else None,
        thread=parent.thread if parent else None,
        record_ids=lambda ids: _record_request(peer, ids[0], member, submission),
    )
    return sent.ids[0]


def _send_task(peer: Peer, member: str, submission: Submission, earlier: Sequence[str]) -> str:
    """Submit a task that gets the latest result among the `earlier` ones, and return its id."""
    home = peer.home
    open_count = sum(ledger.is_open_task(home, entry) for entry in ledger.load_entries(home))
    if open_count >= MAX_OPEN_TASKS:
        raise RpcError(
            ErrorCode.UNSUPPORTED_OPERATION,
            f"{MAX_OPEN_TASKS} tasks are unfinished; wait for one, or cancel one",
        )
    key = f"a2a:{submission.digest}"
    task_id = ledger.get_task_hooks().submit_task(peer.local, member, submission.text, key, earlier)
    with home.transaction():
        _record_request(peer, task_id, member, submission)
    return task_id


def _continue_task(peer: Peer, entry: Entry, submission: Submission) -> Entry:
    """Answer the question of a task's agent, or else send that agent a note."""
    if submission.context_id not in ("", entry.context):
        raise RpcError(ErrorCode.INVALID_PARAMS, "the task belongs to another context")
    state = get_state(build_task(peer, entry, includes_files=False))
    if entry.kind == "message" or state in TERMINAL_STATES:
        raise RpcError(
            ErrorCode.UNSUPPORTED_OPERATION,
            "this task takes no further messages; send its `contextId` without a `taskId`",
        )
    ledger.get_task_hooks().continue_task(
        peer.local,
        entry.id,
        "answer" if state == "INPUT_REQUIRED" else "tell",
        submission.text,
        lambda: ledger.store_entry(peer.home, entry.add_call(submission.digest)),
    )
    return entry


def cancel_request(peer: Peer, entry: Entry) -> None:
    """Cancel a task, or a message that has not left the gateway. Repeating this is harmless.

    Raises:
        RpcError: It is too late to cancel.
    """
    state = get_state(build_task(peer, entry, includes_files=False))
    if state == "CANCELED":
        return
    if state in TERMINAL_STATES:
        raise RpcError(ErrorCode.TASK_NOT_CANCELABLE, "the task has already ended")
    if entry.kind == "task":
        ledger.get_task_hooks().cancel_task(peer.local, entry.id, "the A2A client cancelled it")
        return
    try:
        peer.erase(entry.id)
    except SomaError as error:
        raise RpcError(ErrorCode.TASK_NOT_CANCELABLE, "the message was already sent") from error


def list_tasks(peer: Peer, member: str, params: Row) -> Row:
    """Return the result of a `ListTasks` call, with the latest changes first.

    Args:
        peer: The gateway peer.
        member: The recipient whose tasks are listed.
        params: The call's filters and page.

    Raises:
        RpcError: A parameter is invalid.
    """
    page_size = get_field(params, "pageSize", _DEFAULT_PAGE_SIZE)
    if not 1 <= page_size <= _MAX_PAGE_SIZE:
        raise RpcError(ErrorCode.INVALID_PARAMS, f"`pageSize` must be 1 to {_MAX_PAGE_SIZE}")
    tasks = sorted(_filter_tasks(peer, member, params), key=_get_position, reverse=True)
    token = get_field(params, "pageToken", "")
    remaining = [task for task in tasks if not token or _get_position(task) < token]
    page = [limit_history(task, params) for task in remaining[:page_size]]
    if not get_field(params, "includeArtifacts", default=False):
        page = [{key: task[key] for key in task if key != "artifacts"} for task in page]
    return {
        "tasks": page,
        "nextPageToken": _get_position(page[-1]) if remaining[page_size:] else "",
        "pageSize": page_size,
        "totalSize": len(tasks),
    }


def _filter_tasks(peer: Peer, member: str, params: Row) -> Iterator[Row]:
    context_id = get_field(params, "contextId", "")
    state = get_field(params, "status", "").removeprefix(STATE_PREFIX)
    earliest_s = _parse_time(get_field(params, "statusTimestampAfter", "1970-01-01T00:00:00Z"))
    for entry in ledger.load_entries(peer.home):
        if entry.member != member or context_id not in ("", entry.context):
            continue
        with suppress(NotFoundError):  # It was deleted after its retention period.
            task = build_task(peer, entry, includes_files=False)
            is_recent = _parse_time(task["status"]["timestamp"]) >= earliest_s
            if is_recent and state in ("", "UNSPECIFIED", get_state(task)):
                yield task


def _parse_time(timestamp: str) -> int:
    """Convert an ISO 8601 timestamp to whole Unix seconds, the precision of a task's status."""
    try:
        return int(datetime.fromisoformat(timestamp).timestamp())
    except (ValueError, OverflowError) as error:
        raise RpcError(ErrorCode.INVALID_PARAMS, "a timestamp is not in ISO 8601 format") from error


def _get_position(task: Row) -> str:
    return f"{task['status']['timestamp']}/{task['id']}"


def limit_history(task: Row, options: Row) -> Row:
    """Return a task with only as many of its latest messages as `historyLength` allows."""
    history = task["history"]
    length = get_field(options, "historyLength", len(history))
    return task | {"history": history[-length:] if length > 0 else []}
