"""Read the messages and journals of the owner's agents, on this machine and in its copies.

Nothing is marked as read. A copy's rows were written by another machine, so they are converted
while it is open, and a malformed copy counts as missing.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from typing import NamedTuple

from peer.agents.board_rows import clamp_time, parse_time
from peer.agents.connections.fields import read_body_fields
from peer.agents.connections.mail.store import MailStore
from peer.agents.connections.mail.threads import describe_author
from peer.agents.connections.states import MAX_JOURNAL_CHARS, compute_approval_id
from peer.agents.connections.store import CALL, THE_OWNER, CallStore, StoredCall
from peer.agents.journal.store import (
    CANCELLATION,
    ITEM,
    NOTICE,
    READ,
    STEERING,
    JournalEntry,
    JournalStore,
)
from peer.agents.replication.copies import MALFORMED_ROW_ERRORS, load_description
from peer.agents.requests.kinds import WorkKind
from peer.agents.requests.listings import find_task
from peer.agents.requests.models import NEEDS_OWNER, Span
from peer.agents.runner import launcher
from peer.agents.snapshots.changes import load_changes
from peer.agents.status import open_agent_records
from peer.agents.turns.causes import is_item_cause
from peer.agents.turns.states import derive_state
from peer.agents.turns.store import CANCELLED, LINKED, Cause, Request, TurnRecord, TurnStore
from peer.bus.mail.mailbox import Mailbox
from peer.bus.mail.message import Message
from peer.home.extension_points import list_hooks
from peer.home.local_peer import LocalPeer
from peer.home.text import format_count, format_minute, format_timestamp, truncate
from peer.trust.approvals.presentation import format_fields, list_shown_fields
from peer.trust.governance.authorization import get_authorization
from peer.trust.policy import list_own_machines
from soma_protocol import canonical, limits
from soma_protocol.errors import HomeError, NotFoundError, RuleError
from soma_protocol.records import replace

MAX_TURNS = 100  # Of one request.
_MAX_OPEN_AGENTS = 32  # Each takes three of the 256 files that macOS lets a process open.
_CALL_STATES = {
    "held": (NEEDS_OWNER, "held for approval"),
    "unknown": (NEEDS_OWNER, "outcome unknown"),
    "approved": ("waiting", ""),
    "sending": ("running", ""),
    "done": ("done", ""),
    "failed": ("failed", ""),
    "denied": ("cancelled", "denied"),
    "withdrawn": ("cancelled", "withdrawn"),
}
_INPUT_REMARKS = {
    "held": "stopped as a possible loop",
    "unaccepted": "its delivery is not approved",
    "failed": "set aside",
}


class Mail(NamedTuple):
    """A message, with its Unix time in milliseconds and the `state` of its stored item."""

    message: Message
    at_ms: int
    state: str


class Work(NamedTuple):
    """One agent's records of a request.

    Attributes:
        agent: The agent's name.
        request: The request.
        state: Its state.
        remarks: Short facts about that state.
        inputs: Their spans, oldest first. That of a message has only an id.
        turns: Their spans, in which each message has only an id, and a remark if it was received.
    """

    agent: str
    request: Request
    state: str
    remarks: tuple[str, ...]
    inputs: Sequence[Span]
    turns: Sequence[Span]


def list_own_agents(host: LocalPeer) -> list[str]:
    """Return the names of the agents on all machines of a peer's user. An agent has none."""
    authorization = get_authorization(host)
    roster = authorization.roster
    if roster is None or authorization.get_host(host.name):
        return []
    machines = {host.name, *list_own_machines(host)}
    return [member.name for member in roster.members if member.active and member.host in machines]


class TeamRecords:
    """The databases of a host and of its user's agents, opened on demand. It must be closed.

    Attributes:
        host: The user's peer on this machine.
        agents: The names of the user's agents.
    """

    def __init__(self, host: LocalPeer) -> None:
        self.host = host
        self.agents = list_own_agents(host)
        self._stack = ExitStack()
        self._peers: dict[str, LocalPeer | None] = {}
        self._unreadable: set[str] = set()
        self._mail: dict[str, Mail | None] = {}

    def close(self) -> None:
        """Close the agents' databases."""
        self._peers.clear()
        self._stack.close()

    def read[T](self, name: str, query: Callable[[LocalPeer], T]) -> T | None:
        """Return the result of a query on a peer's records, or None if they are not here."""
        if name == self.host.name:
            return query(self.host)
        if name not in self.agents or name in self._unreadable:
            return None
        peer = None
        try:
            if name not in self._peers:
                if len(self._peers) >= _MAX_OPEN_AGENTS:
                    self.close()
                self._peers[name] = self._stack.enter_context(open_agent_records(self.host, name))
            peer = self._peers[name]
            return None if peer is None else query(peer)
        except HomeError, RuleError:
            self._unreadable.add(name)
        except MALFORMED_ROW_ERRORS:
            if peer is None or peer.folder:
                raise
            self._unreadable.add(name)
        return None

    def find_mail(self, prefix: str, holder: str = "") -> Mail | None:
        """Return the message whose id has a prefix, or None. `holder` is a likely place.

        Raises:
            UsageError: The prefix is too short or ambiguous.
        """
        if prefix not in self._mail:
            names = (self.host.name, holder, *self.agents)
            results = (self.read(name, lambda peer: _load_mail(peer, prefix)) for name in names)
            self._mail[prefix] = next(filter(None, results), None)
        return self._mail[prefix]

    def find_work(self, agent: str, request_id: str) -> Work | None:
        """Return an agent's records of a request, or None if this machine has none."""
        return self.read(agent, lambda peer: _load_work(self.host, peer, request_id))

    def explain_absence(self, agent: str) -> str:
        """Return why an agent's latest turns may be missing here, or "" if none can be."""
        if agent not in self.agents:
            return f"{agent} is not one of your agents, so its turns are not visible."
        explanation = self.read(agent, _describe_copy)
        if explanation is None:
            return f"This machine has no readable copy of {agent}, so its turns are not visible."
        return explanation


def _describe_copy(agent: LocalPeer) -> str:
    copy = None if agent.folder else load_description(agent.home)
    if copy is None:
        return ""
    time = format_minute(format_timestamp(copy.taken_at))
    return f"The copy of {agent.name} is from {time} UTC; {copy.machine} may have later steps."


def _load_mail(peer: LocalPeer, prefix: str) -> Mail | None:
    try:
        stored = peer.home.messages.get(prefix)
    except NotFoundError:
        return None
    message = Mailbox(peer.home, peer.identity).to_message(stored)
    return Mail(message, clamp_time(canonical.decode(stored.data)["at"]), stored.state)


def _load_work(host: LocalPeer, agent: LocalPeer, request_id: str) -> Work | None:
    store = agent.home[TurnStore]
    request = store.load_requests([request_id]).get(request_id)
    if request is None:
        return None
    turns = store.list_request_turns(request_id)
    if turns and turns[-1].outcome == "running" and turns[-1] == launcher.find_dead_turn(agent):
        turns[-1] = turns[-1]._replace(outcome="failed", error=launcher.KILLED)
    shown = turns[-MAX_TURNS:]
    actions = _describe_actions(host, agent, shown)
    spans, latest = [], {turn.journal_id: turn for turn in turns[:-MAX_TURNS]}
    for turn in shown:
        spans.append(_describe_turn(agent, turn, latest.get(turn.journal_id), actions[turn.id]))
        latest[turn.journal_id] = turn
    if len(shown) < len(turns):
        spans[0] = replace(spans[0], gaps=("The earlier turns are left out.", *spans[0].gaps))
    causes = store.list_request_causes(request_id)
    inputs = [cause for cause in causes if cause.parent_turn is None]
    is_running = bool(turns) and turns[-1].outcome == "running"
    return Work(
        agent.name,
        request._replace(added_at=clamp_time(request.added_at), parent_id=str(request.parent_id)),
        derive_state(causes, is_running=is_running, has_reminder=store.has_reminder(request_id)),
        tuple(dict.fromkeys(_list_input_remarks(store, inputs))),
        [_describe_input(agent, cause) for cause in inputs],
        spans,
    )


def _list_input_remarks(store: TurnStore, inputs: Sequence[Cause]) -> Iterator[str]:
    for cause in inputs:
        if cause.state in _INPUT_REMARKS:
            yield _INPUT_REMARKS[cause.state]
        for turn in store.list_journal_turns(cause.journal_id or 0):
            if turn.request_id != cause.request_id:
                yield f"its batch also has turns in request {turn.request_id[:8]}"


def _describe_actions(
    host: LocalPeer, agent: LocalPeer, turns: Sequence[TurnRecord]
) -> dict[int, list[Span]]:
    """Return the spans of the entries that some turns have added to their journals, by turn."""
    actions: dict[int, list[Span]] = {turn.id: [] for turn in turns}
    for journal_id in {turn.journal_id for turn in turns}:
        calls = {call.entry_id: call for call in agent.home[CallStore].list_in_journal(journal_id)}
        for entry in agent.home[JournalStore].list_entries(journal_id, with_reads=True):
            if (spans := actions.get(entry.turn_id)) is None:
                continue
            if entry.kind in (ITEM, NOTICE):
                spans += (_refer_to(agent, item_id) for item_id in str(entry.result or "").split())
            elif entry.kind == STEERING:
                span = _refer_to(agent, str(entry.digest))
                spans.append(replace(span, remarks=("steered the turn",)))
            elif call := calls.get(entry.id):
                spans.append(_describe_call(agent, entry, call, turns))
            else:
                spans.append(_describe_action(host, agent, entry))
    return actions


def _refer_to(agent: LocalPeer, item_id: str) -> Span:
    if len(item_id) != limits.item_id_chars:
        raise ValueError("a journal names an invalid item")
    return Span(kind="message", id=item_id, actor=agent.name, title="message")


def _describe_input(agent: LocalPeer, cause: Cause) -> Span:
    kind = str(cause.kind)
    if is_item_cause(kind) or kind == LINKED:
        return _refer_to(agent, str(cause.subject))
    title, text = f"{kind} {cause.routine}".strip(), str(cause.text)
    if mail := agent.home[MailStore].load_by_run([cause.subject]).get(cause.subject):
        title, text = f"mail {describe_author(mail)}", f"{mail.subject}\n{mail.text}"
    return Span(
        kind=kind,
        actor=agent.name,
        title=f"{title} → {agent.name}",
        text=text,
        start_ms=clamp_time(cause.added_at),
    )


def _describe_turn(
    agent: LocalPeer, turn: TurnRecord, previous: TurnRecord | None, actions: Sequence[Span]
) -> Span:
    changes = load_changes(turn)
    files = [
        Span(
            kind="file",
            actor=agent.name,
            title=f"{file.change.replace('_', ' ')} {file.path}",
            result=str(file.reason),
            remarks=("undone",) if changes.is_undone and not file.reason else (),
        )
        for file in changes.files
    ]
    gaps = [f"Its changes to files are unknown: {changes.error}."] if changes.error else []
    if changes.file_count > len(files):
        gaps.append(f"It changed {format_count(changes.file_count - len(files), 'more file')}.")
    # Changes have no time, but they precede the turn's last messages.
    position = max(
        (index for index, span in enumerate(actions, 1) if span.kind != "message" or span.remarks),
        default=0,
    )
    is_live = turn.outcome == "running" and agent.folder
    return Span(
        kind="turn",
        id=str(int(turn.id)),
        actor=agent.name,
        title=f"{agent.name}, turn {turn.id}",
        text=str(turn.summary),
        result=str(turn.error),
        state="cancelled" if turn.error == CANCELLED else str(turn.outcome),
        remarks=tuple(_list_turn_remarks(turn, previous)),
        start_ms=clamp_time(turn.started_at),
        end_ms=clamp_time(agent.clock.wall_ms() if is_live else turn.ended_at or turn.started_at),
        cost=int(turn.micro_usd) / 1e6,
        has_unknown_cost=bool(turn.charge),
        tokens=int(turn.tokens),
        gaps=tuple(gaps),
        children=(*actions[:position], *files, *actions[position:]),
    )


def _list_turn_remarks(turn: TurnRecord, previous: TurnRecord | None) -> Iterator[str]:
    if previous is None:
        return
    if previous.outcome == "failed":
        yield f"repeats turn {previous.id}"
    elif turn.is_continuation:
        yield f"continues turn {previous.id}"
    else:
        yield f"repeats turn {turn.journal_id}"


def _describe_call(
    agent: LocalPeer, entry: JournalEntry, call: StoredCall, turns: Sequence[TurnRecord]
) -> Span:
    """Return a call's span, which lasts from its hold until the turn that gets its result."""
    state, remark = _CALL_STATES[call.state]
    if call.is_in_doubt and call.state in ("denied", "withdrawn"):
        remark = "outcome unknown, and not sent again"
    elif call.outcome == "refused" and call.status:
        remark = f"HTTP {call.status}"
    approval = "corrected" if call.corrected_fields else "approved" * bool(call.is_approved)
    if call.decided_by not in ("", THE_OWNER):
        approval = f"{approval or 'decided'} by {call.decided_by}"
    is_unused = call.state == "failed" and call.approved_until > agent.clock.wall_ms()
    if is_unused:
        until = format_minute(format_timestamp(call.approved_until))
        approval = f"{approval or 'approved'}, which covers one repeat until {until} UTC"
    subject = call.subject
    wait = agent.home[TurnStore].find_cause(CALL, subject)
    end_ms = next((clamp_time(turn.started_at) for turn in turns if subject in turn.causes), None)
    fields = read_body_fields(call.call)
    rows, _ = format_fields(list_shown_fields(fields))
    return Span(
        kind=CALL,
        id=str(call.id),
        actor=agent.name,
        title=str(entry.text).partition("\n")[0],
        text=truncate("\n".join([*call.headers.splitlines(), *rows]), MAX_JOURNAL_CHARS),
        result=str(entry.result or ""),
        state="failed" if call.is_error else state,
        remarks=tuple(filter(None, (approval, remark))),
        unused_approval=compute_approval_id(agent.name, call) if is_unused else "",
        start_ms=clamp_time(wait.added_at) if wait else None,
        end_ms=end_ms,
    )


def _describe_action(host: LocalPeer, agent: LocalPeer, entry: JournalEntry) -> Span:
    kind, text, result = str(entry.kind), str(entry.text), str(entry.result or "")
    span = Span(kind=kind, actor=agent.name, title=kind.replace("_", " "), text=text)
    if kind == CANCELLATION:
        return replace(span, title="cancelled by you")
    if kind == READ:
        title, _, data = text.partition("\n")
        return replace(span, title=title, text=data, state="done" if result == "done" else "failed")
    if kind in (CALL, "tool_call"):
        tool, _, arguments = text.partition(" ")
        remarks = ("no result",) if entry.result is None else ()
        return replace(span, title=tool, text=arguments, result=result, remarks=remarks)
    return _describe_task(host, replace(span, id=result)) if kind == "task" else span


def _describe_task(host: LocalPeer, span: Span) -> Span:
    """Complete the span of a task from its row on the board, on whichever machine it is."""
    task = find_task(host, span.id)
    if task is None:
        return replace(span, id="", gaps=("This machine does not have this task, nor its cost.",))
    results = (kind.read_result(host, task.id) for kind in list_hooks(WorkKind))
    has_ended = task.is_finished or task.state == "failed"
    return replace(
        span,
        state=NEEDS_OWNER if task.needs and not has_ended else task.state,
        result=next((result.text for result in results if result), ""),
        remarks=tuple(filter(None, (task.reason, task.age_text))),
        start_ms=parse_time(task.created_at),
        end_ms=parse_time(task.updated_at) if has_ended else None,
        tokens=task.tokens,
        cost=task.cost,
        has_unknown_cost=task.has_unknown_cost,
    )
