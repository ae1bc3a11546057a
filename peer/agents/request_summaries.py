"""Describe the requests in one agent's database, or in a copy of it (REQUEST-2, REQUEST-4).

The number of queries does not depend on the number of requests, apart from the few that are queued
or have failed. A title is read from the first message, so erasing that message erases it too.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from peer.agents.assignments.steps import is_with_agent
from peer.agents.board_rows import RequestSummary, Wait, format_time
from peer.agents.connections.mail.store import MailStore
from peer.agents.connections.states import compute_approval_id
from peer.agents.connections.store import CALL, CallStore
from peer.agents.routines.store import RoutineStore
from peer.agents.turns.causes import get_text
from peer.agents.turns.limits import list_limited_events
from peer.agents.turns.outcomes import SILENCE, is_asking_agent
from peer.agents.turns.states import RequestState, derive_state
from peer.agents.turns.store import (
    CANCELLING,
    LINKED,
    OPEN_REQUEST_IDS,
    WITHHELD,
    Cause,
    Request,
    TurnStore,
)
from peer.bus.mail.assignments import UNASSIGNED, Assignment
from peer.home.local_peer import LocalPeer
from peer.home.storage.database import Store
from peer.home.storage.mail.messages import StoredMessage
from peer.home.storage.usage import RUN_SUMS, RunUsage
from peer.home.text import format_minute, one_line
from peer.trust.governance.authorization import get_authorization
from peer.trust.policy import Action, find_allowed_ids
from soma_protocol.page import ALL

TITLE_CHARS = 120
_NO_TEXT = "(its text is not available)"
_ASSIGNMENT_STATES: dict[str, RequestState] = {
    "blocked": "waiting",
    "assigned": "waiting",
    "done": "done",
    "failed": "failed",
    "cancelled": "cancelled",
}


class _Progress(NamedTuple):
    """The first input of a request, and the totals of its turns."""

    kind: str
    subject: str
    text: str
    is_handled: bool
    micro_usd: int
    last_turn_at: int
    charge: int = 0


class SummaryStore(Store):
    """The queries of the board. Those for open requests read no finished ones."""

    def list_ids(self, *, include_finished: bool = False) -> list[str]:
        """Return the ids of the requests that are open or have failed, or of all."""
        rows = self._db.read("SELECT id FROM request" if include_finished else OPEN_REQUEST_IDS)
        return [str(row[0]) for row in rows]

    def match_ids(self, prefix: str) -> list[str]:
        """Return up to three requests whose id, or that of a later input, has a prefix."""
        rows = self._db.read(
            "SELECT id FROM request WHERE id BETWEEN ?1 AND ?2 UNION SELECT request_id"
            " FROM turn_cause WHERE kind = 'message' AND subject BETWEEN ?1 AND ?2"
            " AND parent_turn IS NULL AND +request_id <> '' LIMIT 3",
            prefix,
            f"{prefix}~",
        )
        return [str(row[0]) for row in rows]

    def load_progress(self, ids: Sequence[str]) -> dict[str, _Progress]:
        """Return the progress of each request among some ids that has an input."""
        turns, runs = (
            f"FROM {n} WHERE request_id = turn_cause.request_id" for n in ("turn", "run")
        )
        rows = self._db.read_batched(
            "SELECT request_id, kind, subject, text, total(state = 'handled'),"
            f" (SELECT total(micro_usd) {runs}),"
            f" (SELECT max(coalesce(ended_at, started_at)) {turns}),"
            f" (SELECT total(charge) {runs}), min(row_id) FROM turn_cause"
            " WHERE request_id IN (:batch) AND parent_turn IS NULL GROUP BY request_id",
            ids,
        )
        return {
            key: _Progress(
                str(kind),
                str(subject),
                str(text),
                bool(done),
                *(int(total or 0) for total in totals),
            )
            for key, kind, subject, text, done, *totals, _ in rows
        }

    def list_children(self, ids: Iterable[str]) -> list[tuple[str, str, str, RunUsage]]:
        """Return the id, parent, requester and own usage of each child of some requests."""
        rows = self._db.read_batched(
            f"SELECT id, parent_id, requester, {RUN_SUMS} FROM request LEFT JOIN run"
            " ON request_id = id WHERE parent_id <> '' AND parent_id IN (:batch) GROUP BY +id",
            ids,
        )
        return [(str(row[0]), str(row[1]), str(row[2]), RunUsage(*row[3:])) for row in rows]

    def match_sending_ids(self, prefix: str) -> list[str]:
        """Return up to three requests that have sent a message whose id has a prefix."""
        rows = self._db.read(
            "SELECT DISTINCT request_id FROM journal_entry JOIN turn ON turn.id = turn_id"
            " WHERE kind IN ('item', 'notice') AND result BETWEEN ? AND ? LIMIT 3",
            prefix,
            f"{prefix}~",
        )
        return [str(row[0]) for row in rows]

    def list_ordered_ids(self, ids: Iterable[str]) -> set[str]:
        """Return the ids of the requests about which the peer has sent an order."""
        sql = "SELECT thread FROM item WHERE thread <> id AND kind = 'control' AND +is_local"
        return {row[0] for row in self._db.read_batched(f"{sql} AND thread IN (:batch)", ids)}


def get_title(message: StoredMessage) -> str:
    """Return the title of the request that a message starts."""
    return one_line(get_text(message)[: 4 * TITLE_CHARS], TITLE_CHARS) or _NO_TEXT


def summarize_requests(
    agent: LocalPeer, ids: Sequence[str], *, is_for_agent: bool = False
) -> list[RequestSummary]:
    """Return the summaries of an agent's requests, oldest first, each with only its own cost.

    Args:
        agent: The agent, or its copy.
        ids: The full ids. Unknown ones are skipped.
        is_for_agent: Whether the agent reads them. It sees no text that it may not read otherwise,
            nor a linked cluster's question or an unaccepted sender's.
    """
    store = agent.home[TurnStore]
    requests = sorted(store.load_requests(ids).values(), key=lambda request: request.added_at)
    progress = agent.home[SummaryStore].load_progress(ids)
    titles = _load_titles(agent, progress, is_for_agent=is_for_agent)
    causes: dict[str, list[Cause]] = {}
    for cause in store.list_causes():
        causes.setdefault(cause.request_id, []).append(cause)
    waits = _collect_waits(agent)
    turn = store.get_running_turn()
    summaries = []
    for request in requests:
        own = progress.get(request.id)
        unfinished = causes.get(request.id, [])
        is_unaccepted = any(cause.state == "unaccepted" for cause in unfinished)
        if own is None or (is_for_agent and (own.kind == LINKED or is_unaccepted)):
            continue
        state = derive_state(
            unfinished,
            is_running=turn is not None and turn.request_id == request.id,
            has_reminder=any(wait.kind == "reminder" for wait in waits.get(request.id, ())),
        )
        state = "done" if state == "cancelled" and own.is_handled else state
        if state == "waiting" and not waits.get(request.id):
            state = "queued"  # The host is about to make its call, which needs no approval.
        summaries.append(
            RequestSummary(
                id=str(request.id),
                agent=agent.name,
                holder=agent.name,
                sender=agent.short_name(request.requester) if request.requester else "",
                title=titles[request.id],
                state=state,
                created_at=format_time(request.added_at),
                updated_at=format_time(own.last_turn_at or request.added_at),
                parent=str(request.parent_id) or None,
                waiting_for=tuple(waits.get(request.id, ())),
                reason=_explain_state(agent, request, state, unfinished),
                goal=str(request.goal) or None,
                priority=int(request.priority),
                routine=str(request.routine),
                cost=own.micro_usd / 1e6,
                has_unknown_cost=own.charge > 0,
                is_cancelling=bool(request.cancelled_at) and state != "cancelled",
                is_from_person=bool(request.requester) and "@" not in request.requester,
            )
        )
    return summaries


def summarize_assignment(viewer: LocalPeer, assignment: Assignment) -> RequestSummary:
    """Return a request as its requester knows it. Until it is assigned, `agent` is its target."""
    name = viewer.short_name(assignment.assignee or assignment.target)
    sender = viewer.short_name(assignment.requester)
    state = _ASSIGNMENT_STATES.get(assignment.state, "queued")
    reason, since = assignment.reason, format_time(assignment.updated_at)
    waits: tuple[Wait, ...] = ()
    if assignment.state == "blocked":
        reason, awaited = "", [each for each in assignment.after if each.state != "answered"]
        waits = tuple(Wait(each.kind, each.id, since, each.name) for each in awaited)
    elif assignment.state == "assigned" and get_authorization(viewer).get_host(name):
        state, reason = "queued", reason or f"it has gone to {name}, which has not finished it"
    elif assignment.state == "assigned":
        waits = (Wait("answer", assignment.id, since, f"the answer of {name}"),)
    elif assignment.state == "recalling":
        reason = reason or f"{name} is asked to give it back"
    return RequestSummary(
        id=assignment.id,
        agent=name,
        holder=name if is_with_agent(viewer, assignment) else sender,
        sender=sender,
        title=one_line(assignment.text, TITLE_CHARS) or _NO_TEXT,
        state=state,
        created_at=format_time(assignment.added_at),
        updated_at=since,
        parent=assignment.parent or None,
        waiting_for=waits,
        reason=reason,
        goal=assignment.goal or None,
        priority=assignment.priority,
    )


def _load_titles(
    agent: LocalPeer, progress: dict[str, _Progress], *, is_for_agent: bool
) -> dict[str, str]:
    messages = agent.home.messages.get_many(first.subject for first in progress.values())
    if is_for_agent:
        allowed_ids = find_allowed_ids(agent, Action.SHOW_TEXT, list(messages.values()))
        messages = {key: message for key, message in messages.items() if key in allowed_ids}
    mails = agent.home[MailStore].load_by_run([first.subject for first in progress.values()])
    titles = {}
    for request_id, first in progress.items():
        if is_for_agent and agent.home[TurnStore].is_withheld(first.subject):
            titles[request_id] = WITHHELD
        elif message := messages.get(first.subject):
            titles[request_id] = get_title(message)
        elif mail := mails.get(first.subject):
            # A stranger's words reach an agent only through a read, which the mail's rules count.
            reference = f"mail {mail.id} for {first.subject.rpartition('/')[0]}"
            titles[request_id] = one_line(reference if is_for_agent else mail.title, TITLE_CHARS)
        else:
            name = first.subject.rpartition("/")[0] if first.kind == "routine" else ""
            text = "" if first.kind in ("message", LINKED) else first.text
            titles[request_id] = one_line(": ".join(filter(None, [name, text])), TITLE_CHARS)
    return {request_id: title or _NO_TEXT for request_id, title in titles.items()}


def _explain_state(
    agent: LocalPeer, request: Request, state: RequestState, unfinished: Sequence[Cause]
) -> str:
    """Return the reason for a failure, or for the delay of a queued request's next attempt."""
    # A limit comes first, because it also holds back a repeat.
    for cause, reason in list_limited_events(agent) if state == "queued" and request.origin else ():
        if cause.request_id == request.id:
            return reason
    inputs = [cause for cause in unfinished if cause.parent_turn is None]
    if state == "failed" and any(cause.state == "held" for cause in inputs):
        return "it was stopped, because it may be in a loop"
    if state == "failed" or (state == "queued" and any(cause.failures for cause in inputs)):
        turns = agent.home[TurnStore].list_request_turns(request.id)
        error = next((turn.error for turn in reversed(turns) if turn.error), "")
        outcome = "it was set aside" if state == "failed" else "it is about to be repeated"
        return one_line(f"{outcome} after an error: {error}".removesuffix(": "), 2 * TITLE_CHARS)
    if state == "queued" and all(cause.state != "pending" for cause in inputs):
        awaited = {cause.subject for cause in unfinished}
        open_calls = agent.home[CallStore].list_open()
        calls = [call for call in open_calls if call.subject in awaited]
        if problem := next((call.reason for call in calls if call.is_queued), ""):
            return one_line(f"its mail waits to be sent: {problem}", 2 * TITLE_CHARS)
        journal_ids = {cause.journal_id for cause in inputs}
        if calls or any(call.journal_id in journal_ids for call in open_calls):
            return "its call is being made"
        return "it has nothing left to wait for, and is about to continue"
    if state == "queued" and min(cause.due_at for cause in inputs) > agent.clock.wall_ms():
        return "it is postponed"
    return ""


def _collect_waits(agent: LocalPeer) -> dict[str, list[Wait]]:
    """Return what each open request waits for. The parts of a split batch share their outcomes."""
    causes = agent.home[TurnStore].list_causes()
    inputs: dict[int | None, list[Cause]] = {}
    for cause in causes:
        if cause.parent_turn is None and cause.journal_id:
            inputs.setdefault(cause.journal_id, []).append(cause)
    waits: dict[str, list[Wait]] = {}
    for cause, wait in _describe_awaited(agent, [c for c in causes if c.state == "awaited"]):
        sharing = [each.request_id for each in inputs.get(cause.journal_id, ())]
        for request_id in dict.fromkeys(sharing or [cause.request_id]):
            waits.setdefault(request_id, []).append(wait)
    for cause in causes:
        since = format_time(cause.added_at) if cause.state in ("unaccepted", "waiting") else ""
        if cause.state == "unaccepted":
            text = "your approval to deliver it"
            waits.setdefault(cause.request_id, []).append(Wait("approval", "", since, text))
        elif cause.state == "waiting" and cause.request_id not in waits:
            waits[cause.request_id] = [
                Wait("request", other.request_id, since, "a message that came with it")
                for other in inputs.get(cause.journal_id, ())
                if other.state != "waiting" and other.request_id != cause.request_id
            ]
    for routine in agent.home[RoutineStore].list_all():
        if routine.request_id and routine.next_at:
            text = f"a reminder on {format_minute(format_time(routine.next_at))} UTC"
            wait = Wait("reminder", str(routine.name), format_time(routine.added_at), text)
            waits.setdefault(routine.request_id, []).append(wait)
    return waits


def _describe_awaited(agent: LocalPeer, awaited: Sequence[Cause]) -> Iterator[tuple[Cause, Wait]]:
    calls = {call.id: call for call in agent.home[CallStore].list_open()}
    messages = agent.home.messages.get_many(cause.subject for cause in awaited)
    for cause in awaited:
        subject, since = str(cause.subject), format_time(cause.added_at)
        message = messages.get(subject)
        name = agent.short_name(message.recipient) if message and message.is_local else ""
        if cause.kind == CALL and (call := calls.get(subject.partition("/")[0])):
            if call.state in ("held", "unknown"):
                text = f"the approval of a call to {call.connection}"
                if call.state == "unknown":
                    text = f"a decision about a call to {call.connection} whose outcome is unknown"
                yield cause, Wait("approval", compute_approval_id(agent.name, call), since, text)
        elif cause.kind == CANCELLING:
            if subject == cause.request_id:
                yield cause, Wait("request", subject, since, "the end of its last step")
            elif name:
                yield cause, Wait("request", subject, since, f"{name} to confirm the cancellation")
        elif cause.kind == SILENCE and message and message.state == UNASSIGNED:
            yield cause, Wait("request", subject, since, f"its request for {name}")
        elif cause.kind == SILENCE and message and is_asking_agent(agent, message):
            yield cause, Wait("request", subject, since, f"the answer of {name}")
        elif cause.kind == SILENCE:
            name = "the team" if name in ("", ALL) else name
            yield cause, Wait("answer", subject, since, f"the answer of {name}")
        elif cause.kind == "task":
            yield cause, Wait("task", subject, since, "the end of a task")
        else:
            yield cause, Wait("answer", subject, since, f"the outcome of its {cause.kind}")
