"""Report the ends and the results of a machine's tasks, and wake the agents that added them.

The signals are those of `peer.agents.assignments.reports` (ASSIGN-21). An agent sends `watch` for
each of its tasks, and gets `done`, `failed` or `cancelled`, and later a note if it is merged. Work
that comes after a task sends `await`, and gets `answered` only when the result needs nothing more
from the user. Only the user's machines and the task's own agent learn anything.

A result travels as notes with a `source`: one with its text and files, and one for each further
author who has influenced it, so that the recipient's guards see them all.

The functions require a transaction, unless they say otherwise.
"""

from __future__ import annotations

from peer.agents.assignments.answers import compose_note
from peer.agents.assignments.listings import queue_automatic
from peer.agents.assignments.reports import store_watcher
from peer.agents.requests.kinds import Selection, WorkKind, WorkResult
from peer.agents.turns.states import apply_event
from peer.agents.turns.store import TurnStore
from peer.bus.mail.attachments import register_attachments, screen_attachment, store_attachments
from peer.home.extension_points import list_hooks
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.trust.governance.authorization import get_authorization
from peer.trust.members import find_epoch
from peer.trust.policy import build_classifier
from soma_protocol import limits
from soma_protocol.errors import SecretError, UsageError
from soma_protocol.messages import Note, Signal, SignalStep
from soma_protocol.records import replace

_TASK = "task"  # The kind of the cause with which an agent awaits its task.
_ENDS = {
    "done": "is done",
    "failed": "has failed",
    "cancelled": "was cancelled",
    "unanswered": "does not exist on this machine: adding it was interrupted, it was deleted, or "
    "you have moved since",
}
_RETRIABLE = ("failed", "cancelled")
_INFLUENCE = "(No text. This author's words were an input of the task.)"


def watch_new_task(agent: LocalPeer, host: LocalPeer, task_id: str) -> None:
    """Register an agent with its host for a task that it has just added, outside a transaction."""
    with host.home.transaction():
        store_watcher(host, agent.address, Signal(request=task_id, step="watch"))
    with agent.home.transaction():
        cause = agent.home[TurnStore].find_cause(_TASK, task_id)
        if cause and cause.state == "awaited":
            agent.home[TurnStore].save_cause(cause._replace(text=_name_epoch(agent, host.address)))


def watch_own_tasks(agent: LocalPeer) -> None:
    """Ask the host about each task that it may not know as watched, as after a crash or a move."""
    store = agent.home[TurnStore]
    host = agent.full_address(get_authorization(agent).get_host(agent.name))
    for cause in store.list_causes("awaited"):
        if cause.kind == _TASK and cause.text != _name_epoch(agent, host):
            queue_automatic(agent, host, Signal(request=cause.subject, step="watch"))
            store.save_cause(cause._replace(text=_name_epoch(agent, host)))


def _name_epoch(agent: LocalPeer, host: str) -> str:
    return f"{host} {find_epoch(agent, host) or ''}"


def apply_report(agent: LocalPeer, author: str, report: Signal) -> None:
    """End an agent's wait for its task. A repeated report finds no wait."""
    cause = agent.home[TurnStore].find_cause(_TASK, report.request)
    is_awaited = cause is not None and cause.state == "awaited" and report.step in _ENDS
    if cause and is_awaited and build_classifier(agent).is_owner(author):
        text = f"Your task {cause.subject[:8]} {_ENDS[report.step]}."
        if report.step in _RETRIABLE and _is_restarted(agent, cause.subject):
            agent.home[TurnStore].save_cause(cause._replace(text=""))  # It is watched again.
        else:
            apply_event(agent, cause._replace(text=text), "arrive")


def _is_restarted(agent: LocalPeer, task_id: str) -> bool:
    """Return whether a task was retried while the report of its end was under way."""
    boards = (kind.list(agent, Selection((task_id,))) for kind in list_hooks(WorkKind))
    return any(row.state not in _RETRIABLE for board in boards for row in board.requests)


def send_reports(machine: LocalPeer) -> list[Signal]:
    """Queue each report on a machine's tasks that is due, and return those for the machine."""
    state, own = machine.home.state, []
    for suffix in [*state.list_suffixes(state_keys.WATCHER)]:
        task_id, address, *needs_answer = suffix.split()
        key = state_keys.WATCHER[suffix]
        last_step = state.get(key) or ""
        result = _read_result(machine, task_id, address)
        step = _choose_step(result, last_step, needs_answer=bool(needs_answer))
        if step and step != last_step and get_authorization(machine).admits(address):
            report = Signal(request=task_id, step=step)
            if result and step == "answered":
                report = _deliver_result(machine, result, report, address)
            if address == machine.address:
                own.append(report)
            else:
                queue_automatic(machine, address, report)
            state.put(key, step)
        if result is None or result.is_final:
            state.delete(key)
            if result and result.is_merged and not needs_answer:
                queue_automatic(machine, address, Note(text=f"Your task {task_id[:8]} is merged."))
    return own


def _read_result(machine: LocalPeer, task_id: str, address: str) -> WorkResult | None:
    """Return the result of a task that this machine holds, if a peer may learn about it."""
    results = (kind.read_result(machine, task_id) for kind in list_hooks(WorkKind))
    result = next(filter(None, results), None)
    is_own = result is not None and machine.short_name(address) == result.agent
    return result if is_own or build_classifier(machine).is_owner(address) else None


def _choose_step(
    result: WorkResult | None, last_step: str, *, needs_answer: bool
) -> SignalStep | None:
    has_ended = last_step in (*_ENDS, "answered")
    if result is None:
        return None if has_ended else "unanswered"
    if result.state in _RETRIABLE:
        return "failed" if result.state == "failed" else "cancelled"
    if needs_answer and result.state == "done":
        return "answered"
    if not needs_answer and result.state != "open":
        return "done"
    return "retried" if has_ended and needs_answer else None


def _deliver_result(machine: LocalPeer, result: WorkResult, report: Signal, address: str) -> Signal:
    """Store the notes with a result, and return the report that names them or withholds it."""
    withheld = replace(report, step="withheld")
    if not 0 < len(result.authors) <= limits.passed_replies_max:
        return withheld
    try:
        sources = [screen_attachment(machine, each, is_public=True) for each in result.files]
        files = store_attachments(machine, sources)
        first, *others = (replace(each, request=report.request) for each in result.authors)
        notes = [compose_note(machine, first, result.text, files, report.request)]
    except SecretError, UsageError:
        return withheld
    notes += [compose_note(machine, each, _INFLUENCE, (), report.request) for each in others]
    now_ms = machine.clock.wall_ms()
    if address == machine.address:
        for note in notes:
            machine.home.received.add_direct(note, address, now_ms, is_internal=True)
            machine.home.messages.mark_read([machine.home.messages.get(note.id).row_id], now_ms)
    else:
        machine.home.sent.add(notes, address, now_ms)
    register_attachments(machine, notes, is_outgoing=address != machine.address)
    return replace(report, replies=tuple(note.id for note in notes))
