"""Arrange a request's inputs, turns and children in a tree (WEB-13).

The tree follows stored facts: each cause and turn names its request, each request its parent, and
each reply its message. A child is shown at the question that has started it. Any other request that
a message has started or joined is only named, so the cost of a tree is that of its request.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import closing
from datetime import datetime

from peer.agents.request_summaries import summarize_assignment
from peer.agents.requests.board import RequestSummary, find_request
from peer.agents.requests.models import NEEDS_OWNER, RequestTrace, Span
from peer.agents.requests.records import Mail, TeamRecords, Work
from peer.agents.requests.store import RequestStore
from peer.agents.turns.outcomes import SILENCE
from peer.agents.turns.store import TurnStore
from peer.bus.mail.assignments import AssignmentStore, normalize
from peer.bus.mail.message import Message
from peer.home.local_peer import LocalPeer
from peer.trust.governance.authorization import get_authorization
from peer.trust.policy import list_own_machines
from soma_protocol.errors import NotFoundError, UsageError
from soma_protocol.messages import Completion
from soma_protocol.page import ALL
from soma_protocol.records import replace

MAX_MESSAGES = 500  # In one tree.
MAX_DEPTH = 24  # Messages that have led to each other.
# Several agents can have the same question to all. The first of their states stands for it.
_STATE_ORDER = ("running", "failed", "queued", "waiting", "done", "cancelled")
_UNSENT_STATES = {
    "held": ("waiting", "held for approval"),
    "dropped": ("failed", "not sent"),
    "expired": ("failed", "not delivered in time"),
}


def trace_request(host: LocalPeer, id: str) -> RequestTrace | None:
    """Return the trace of a request. Only the user may be shown it.

    Args:
        host: The user's peer.
        id: The id of the request or of one of its messages, or a prefix of that.

    Returns:
        None if the id is unknown, or no agent has a part in it.

    Raises:
        UsageError: The prefix is too short or ambiguous.
    """
    with closing(TeamRecords(host)) as records:
        tracer = _Tracer(records)
        request_id = tracer.find_request_id(id)
        trace = tracer.build_trace(request_id) if request_id else None
    try:  # The board also knows assignments, and the orders and replies that are newer than a copy.
        request = find_request(host, trace.id if trace else id)
    except NotFoundError:
        return trace
    trace = trace or _describe_unassigned(request)
    return replace(trace, state=request.state, root=replace(trace.root, state=request.state))


def _describe_unassigned(request: RequestSummary) -> RequestTrace:
    """Return the trace of a request that is on the board, although no agent has it."""
    root = Span(
        kind="message",
        id=request.id,
        actor=request.sender,
        to=request.agent,
        title=f"{request.sender} → {request.agent}",
        text=request.title,
        start_ms=int(datetime.fromisoformat(request.created_at).timestamp() * 1000),
    )
    return RequestTrace(
        request.id, request.state, request.parent, (), 0, 0, 0.0, False, 0, True, root
    )


class _Tracer:
    """Builds one tree from a team's records."""

    def __init__(self, records: TeamRecords) -> None:
        self._records = records
        self._authorization = get_authorization(records.host)
        self._machines = {records.host.name, *list_own_machines(records.host)}
        self._shown: set[str] = set()

    def _is_agent(self, name: str) -> bool:
        return bool(self._authorization.get_host(name))

    def find_request_id(self, prefix: str) -> str:
        """Return the id of the request that has a prefix, or whose message has it, or ""."""
        records = self._records
        if mail := records.find_mail(prefix):
            return self._find_message_request(mail.message)
        ids: set[str] = set()
        for name in records.agents:
            stored = records.read(
                name, lambda peer: peer.home[RequestStore].list_request_ids(prefix)
            )
            ids.update(stored or ())
        if len(ids) > 1:
            raise UsageError("several requests have that id", "give more of its characters")
        return next(iter(ids), "")

    def _find_message_request(self, message: Message) -> str:
        """Return the id of a message's request. If none is visible, the message stands for it."""
        sending = self._records.read(
            message.sender, lambda peer: peer.home[TurnStore].find_sending_request(message.id)
        )
        receiving_id = self._find_receiving_request(message)
        if sending and receiving_id != message.id:
            return str(sending.id)
        # Any peer that knows an id can reply to it, but only its audience takes part.
        asked = self._records.find_mail(message.re, message.to) if message.re else None
        if asked and self._is_agent(message.sender) and asked.message.to in (ALL, message.sender):
            receiving_id = (
                receiving_id or self._find_receiving_request(asked.message) or asked.message.id
            )
        has_agent = self._is_agent(message.sender) or self._is_agent(message.to)
        return receiving_id or (message.id if has_agent else "")

    def _find_receiving_request(self, message: Message) -> str:
        def find(peer: LocalPeer) -> str:
            return peer.home[RequestStore].find_receiving_request(message.id, message.kind)

        ids = (self._records.read(name, find) for name in self._list_readers(message))
        return next(filter(None, ids), "")

    def _list_readers(self, message: Message | None) -> list[str]:
        agents = self._records.agents
        return [name for name in agents if message is None or message.to in (ALL, name)]

    def _list_work(self, request_id: str, message: Message | None) -> list[Work]:
        stored = (self._records.find_work(name, request_id) for name in self._list_readers(message))
        return list(filter(None, stored))

    def build_trace(self, request_id: str) -> RequestTrace | None:
        """Return the tree of a request, or None if that cannot be read."""
        mail = self._records.find_mail(request_id)
        work = self._list_work(request_id, mail.message if mail else None)
        if mail:
            root = self._build_message(request_id, "", None, 0)
        elif work and work[0].inputs:
            self._shown.add(request_id)
            first = work[0].inputs[0]
            root = _describe_missing(first.id, first.actor) if first.id else first
            root = self._add_work(replace(root, start_ms=work[0].request.added_at), work, 0)
        else:
            return None
        if root is None:
            return None
        spans = list(root.walk())
        turns = [span for span in spans if span.kind == "turn"]
        return RequestTrace(
            id=request_id,
            state=root.state,
            parent=(work[0].request.parent_id or None) if work else None,
            agents=tuple(dict.fromkeys(turn.actor for turn in turns)),
            duration_ms=root.duration_ms,
            turn_count=len(turns),
            cost=round(sum(span.cost for span in spans), 6),
            has_unknown_cost=any(span.has_unknown_cost for span in spans),
            tokens=sum(span.tokens for span in spans),
            is_complete=not any(span.gaps for span in spans),
            root=root,
        )

    def _build_message(
        self, item_id: str, holder: str, within: str | None, depth: int
    ) -> Span | None:
        """Return a message's span with all below it, or None if it is already in the tree.

        Args:
            item_id: The message's id.
            holder: The name of a peer that is likely to have it.
            within: The id of the request among whose steps it is shown, or None for the root.
            depth: The number of messages above it.
        """
        if item_id in self._shown:
            return None
        self._shown.add(item_id)
        mail = self._records.find_mail(item_id, holder)
        if mail and mail.message.kind == Completion.kind:
            return None
        span = self._describe_message(mail) if mail else _describe_missing(item_id, holder)
        if depth >= MAX_DEPTH or len(self._shown) > MAX_MESSAGES:
            return _add_gap(span, "The request is too large, so any later steps are left out.")
        work = self._list_work(item_id, mail.message if mail else None)
        if mail and not work and (step := self._find_unstarted(mail.message)):
            remarks = (step.reason,) if step.reason else ()
            return replace(span, state=step.state, remarks=remarks)
        if mail and mail.state in _UNSENT_STATES:
            state, remark = _UNSENT_STATES[mail.state]
            return replace(span, state=state, remarks=(remark,))
        if work := [each for each in work if within in (None, each.request.parent_id)]:
            span = self._add_work(span, work, depth)
        if mail is None:
            return span
        message = mail.message
        request_id = item_id if work else self._find_receiving_request(message)
        if request_id and not work:
            if request_id == within or request_id in self._shown - {item_id}:
                return span
            span = replace(span, request=request_id)
        if message.kind == "question" or self._is_agent(message.to):
            replies = self._build_replies(message, within or item_id, depth)
            span = _add_children(span, list(replies))
        return span if request_id else self._add_wait(span, message, is_root=within is None)

    def _find_unstarted(self, message: Message) -> RequestSummary | None:
        """Return a question as its requester knows it, if nobody has it or it was cancelled."""

        def find(peer: LocalPeer) -> RequestSummary | None:
            step = peer.home[AssignmentStore].find(message.id)
            if step is None or (step.assignee and step.state != "cancelled"):
                return None
            return summarize_assignment(self._records.host, normalize(step))

        return self._records.read(message.sender, find) if message.kind == "question" else None

    def _describe_message(self, mail: Mail) -> Span:
        message = mail.message
        sender = message.sender if self._is_agent(message.sender) else message.sender_label
        names = (
            "you" if name in self._machines else name for name in (sender, message.recipient_label)
        )
        remarks = [] if message.kind in ("note", "question", "answer") else [message.kind]
        if message.trust in ("unknown", "compromised") and "@" not in message.sender:
            remarks.append(f"{message.trust} key")
        return Span(
            kind="message",
            id=message.id,
            actor=message.sender,
            to=message.to,
            title=" → ".join(names),
            text=message.text,
            remarks=tuple(remarks),
            start_ms=mail.at_ms,
            attachments=tuple(str(file["name"]) for file in message.attachments),
            gaps=("Its text has been erased, or was not kept.",) if message.erased else (),
        )

    def _add_work(self, span: Span, work: Sequence[Work], depth: int) -> Span:
        """Give the span of a request's first input its state, and all of its other steps."""
        state = min((each.state for each in work), key=_STATE_ORDER.index)
        remarks = (*span.remarks, *(remark for each in work for remark in each.remarks))
        span = replace(span, state=state, remarks=remarks)
        for each in work:
            steps = [self._build_turn(turn, each, depth) for turn in each.turns]
            further = [*each.inputs[1:], *self._list_children(each)]
            span = _add_children(span, [*steps, *self._resolve(further, each, depth)])
            if each.state not in ("done", "cancelled"):
                span = _add_gap(span, self._records.explain_absence(each.agent))
        return span

    def _list_children(self, work: Work) -> Iterator[Span]:
        """Yield a reference to each child of a request. Its turn may not have sent it itself."""
        requester = self._records.host.full_address(work.agent)

        def list_ids(peer: LocalPeer) -> list[str]:
            return peer.home[RequestStore].list_child_ids(work.request.id, requester)

        for name in self._records.agents:
            for child_id in self._records.read(name, list_ids) or ():
                yield Span(kind="message", id=child_id, actor=name, title="message")

    def _build_turn(self, turn: Span, work: Work, depth: int) -> Span:
        children = tuple(self._resolve(turn.children, work, depth))
        is_repeated = any(span.text.startswith(turn.text.rstrip("…")) for span in children)
        return replace(turn, text="" if is_repeated else turn.text, children=children)

    def _resolve(self, steps: Sequence[Span], work: Work, depth: int) -> Iterator[Span]:
        """Yield some steps of a request, with each message in place of the reference to it."""
        for step in steps:
            if step.kind != "message":
                yield step
            elif span := self._build_message(step.id, step.actor, work.request.id, depth + 1):
                yield replace(span, remarks=(*step.remarks, *span.remarks))

    def _build_replies(self, message: Message, within: str, depth: int) -> Iterator[Span]:
        """Yield the audience's replies to a message that no visible turn has sent."""

        def list_ids(peer: LocalPeer) -> list[str]:
            return peer.home[RequestStore].list_reply_ids(message.id, message.thread)

        for name in (message.sender, message.to):
            for reply_id in self._records.read(name, list_ids) or ():
                reply = self._records.find_mail(reply_id, name)
                is_from_audience = reply and message.to in (ALL, reply.message.sender)
                is_from_owner = reply and {message.to, reply.message.sender} <= self._machines
                if (is_from_audience or is_from_owner) and (
                    span := self._build_message(reply_id, name, within, depth + 1)
                ):
                    yield span

    def _add_wait(self, span: Span, message: Message, *, is_root: bool) -> Span:
        """Add the state of a message that belongs to no visible request of its recipient."""
        asked = self._records.read(
            message.sender, lambda peer: peer.home[TurnStore].find_cause(SILENCE, message.id)
        )
        if asked and asked.state == "awaited" and not span.children:
            span = replace(span, state=NEEDS_OWNER if message.to in self._machines else "waiting")
        elif message.kind == "question" and not span.children:
            span = replace(span, remarks=(*span.remarks, "no answer"))
        if self._is_agent(message.to) and not (message.auto or message.kind == "answer"):
            gap = self._records.explain_absence(message.to)
            is_queued = message.kind == "question" and not (gap or span.children)
            span = replace(span, state="queued" if is_queued else "unknown")
            return _add_gap(span, gap or f"No turn of {message.to} is recorded for this.")
        if is_root and self._is_agent(message.sender) and not message.auto:
            gap = self._records.explain_absence(message.sender)
            span = replace(span, state="unknown")
            return _add_gap(span, gap or f"No turn of {message.sender} is recorded for this.")
        return span


def _describe_missing(item_id: str, holder: str) -> Span:
    gap = "This message is no longer stored."
    return Span(kind="message", id=item_id, actor=holder, title="message", gaps=(gap,))


def _add_gap(span: Span, gap: str) -> Span:
    return replace(span, gaps=(*span.gaps, gap)) if gap else span


def _add_children(span: Span, children: Sequence[Span]) -> Span:
    """Return a message or routine with further children, which lasts until the last has ended."""

    def rank(child: Span) -> tuple[int, bool]:
        return child.start_ms or 0, child.kind == "turn"

    merged = tuple(sorted((*span.children, *children), key=rank))
    ends = (each.end_ms or each.start_ms for child in merged for each in child.walk())
    return replace(span, children=merged, end_ms=max(filter(None, ends), default=None))
