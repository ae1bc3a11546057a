"""Arrange messages and journals in trees, one for each request (WEB-13).

Each has at most one parent, so all parts of a request lead to the same root, and no turn is counted
twice. The parent of a journal is its first cause. That of a message is the first of these:

1. The journal that has sent it.
2. The message that it replies to, if it is an agent's, or an answer that starts nothing new.
3. The journal of another request that it has joined, for example by steering a turn.

Threads play no part, because a chat is one thread with many requests.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from contextlib import closing
from typing import NamedTuple

from peer.agents.requests.models import NEEDS_OWNER, RequestTrace, Span
from peer.agents.requests.records import Journal, Mail, TeamRecords
from peer.agents.requests.store import RequestStore
from peer.agents.turns.outcomes import SILENCE
from peer.agents.turns.store import Cause, TurnStore
from peer.bus.mail.message import Message
from peer.home.local_peer import LocalPeer
from peer.trust.governance.authorization import get_authorization
from peer.trust.policy import list_own_machines
from soma_protocol.messages import Completion
from soma_protocol.page import ALL
from soma_protocol.records import replace

MAX_MESSAGES = 500  # In one tree.
MAX_DEPTH = 24  # Messages that have led to each other.
_EVENTS_PER_REQUEST = 4
_JOURNAL_ID = re.compile(r"(.+)\.([0-9]{1,15})")
_CAUSE_STATES = {
    "pending": ("waiting", ""),
    "waiting": ("waiting", ""),
    "held": (NEEDS_OWNER, "stopped as a possible loop"),
    "unaccepted": (NEEDS_OWNER, "its sender is not accepted"),
    "failed": ("failed", "set aside"),
    "dropped": ("cancelled", ""),
}
_UNSENT_STATES = {
    "held": ("waiting", "held for approval"),
    "dropped": ("failed", "refused"),
    "expired": ("failed", "not delivered in time"),
}
_Node = str | tuple[str, int]  # A message's id, or an agent's name and one of its journals.


class RequestPage(NamedTuple):
    """A part of the list of requests.

    Attributes:
        requests: The most recently active first.
        older_ms: The `until_ms` of the next part, or None if this is the last.
        unreadable: The agents of which this machine has no records.
    """

    requests: list[RequestTrace]
    older_ms: int | None
    unreadable: list[str]


def trace_request(host: LocalPeer, id: str) -> RequestTrace | None:
    """Return the request to which a message or turn belongs. Only the user may be shown it.

    Args:
        host: The user's peer.
        id: A message's id or a prefix of it, or `AGENT.TURN`.

    Returns:
        None if the id is unknown, or no agent has a part in it.

    Raises:
        UsageError: The prefix is too short or ambiguous.
    """
    with closing(TeamRecords(host)) as records:
        forest = _Forest(records)
        if match := _JOURNAL_ID.fullmatch(id):
            name, number = match[1], int(match[2])
            turn = records.read(name, lambda peer: peer.home[TurnStore].find_turn(number))
            return forest.build_trace(forest.find_root((name, turn.journal_id))) if turn else None
        mail = records.find_mail(id)
        trace = forest.build_trace(forest.find_root(mail.message.id)) if mail else None
        spans = trace.root.walk() if trace else ()
        has_agent = any(forest.is_agent(name) for span in spans for name in (span.actor, span.to))
        return trace if has_agent else None


def list_requests(
    host: LocalPeer, limit: int, *, agent: str = "", until_ms: int = 1 << 62
) -> RequestPage:
    """Return the latest requests of the user's agents. Only the user may be shown them.

    Args:
        host: The user's peer.
        limit: The largest number of requests.
        agent: The name of an agent that must have a part in them, or "".
        until_ms: A Unix time. Later messages and turns bring no request into the list.
    """
    with closing(TeamRecords(host)) as records:
        names = [name for name in records.agents if agent in ("", name)]
        count = limit * _EVENTS_PER_REQUEST
        sources = list(_list_events(records, names, until_ms, count))
        # Before this time, a source has events that were not read.
        older_ms = max((events[-1][0] for events in sources if len(events) == count), default=None)
        forest = _Forest(records)
        roots: list[_Node] = []
        events = sorted((event for each in sources for event in each), key=lambda event: -event[0])
        for at_ms, node in events:
            if older_ms is not None and at_ms < older_ms:
                break
            if (root := forest.find_root(node)) not in roots:
                if len(roots) == limit:
                    older_ms = at_ms
                    break
                roots.append(root)
        return RequestPage(
            list(filter(None, map(forest.build_trace, roots))),
            None if older_ms is None else min(older_ms, until_ms - 1),
            [name for name in names if not records.read(name, lambda peer: True)],
        )


def _list_events(
    records: TeamRecords, names: Sequence[str], until_ms: int, count: int
) -> Iterator[Sequence[tuple[int, _Node]]]:
    """Yield lists of up to `count` messages or turns with their times, each newest first."""

    def list_own(agent: LocalPeer) -> list[Sequence[tuple[int, _Node]]]:
        store = agent.home[RequestStore]
        starts = store.list_turn_starts(until_ms, count)
        turns = [(at_ms, (agent.name, journal_id)) for at_ms, journal_id in starts]
        return [turns, store.list_mail([agent.address], until_ms, count)]

    if addresses := list(map(records.host.full_address, names)):
        yield records.host.home[RequestStore].list_mail(addresses, until_ms, count)
    for name in names:
        yield from records.read(name, list_own) or ()


class _Forest:
    """The trees in a team's records."""

    def __init__(self, records: TeamRecords) -> None:
        self._records = records
        self._authorization = get_authorization(records.host)
        self._machines = {records.host.name, *list_own_machines(records.host)}
        self._parents: dict[_Node, _Node | None] = {}
        self._shown: set[str] = set()

    def is_agent(self, name: str) -> bool:
        """Return whether a peer is the agent of any user."""
        return bool(self._authorization.get_host(name))

    def find_root(self, node: _Node) -> _Node:
        """Return the first ancestor of a node. A forged cycle ends where it closes."""
        seen = {node}
        while (parent := self._find_parent(node)) is not None and parent not in seen:
            seen.add(node := parent)
        return node

    def _find_parent(self, node: _Node) -> _Node | None:
        if node not in self._parents:
            parent: _Node | None = None
            if isinstance(node, str):
                mail = self._records.find_mail(node)
                parent = self._find_message_parent(mail.message) if mail else None
            elif (journal := self._records.find_journal(*node)) and journal.origin.id:
                is_stored = self._records.find_mail(journal.origin.id, node[0])
                parent = journal.origin.id if is_stored else None
            self._parents[node] = parent
        return self._parents[node]

    def _find_message_parent(self, message: Message) -> _Node | None:
        records = self._records
        journal_id = records.read(
            message.sender, lambda peer: peer.home[RequestStore].find_sending_journal(message.id)
        )
        if journal_id and records.find_journal(message.sender, journal_id):
            return message.sender, journal_id
        cause = records.find_cause(message.to, message.id, message.kind)
        is_answer = cause.parent_turn is not None if cause else message.kind == "answer"
        if message.re and (is_answer or message.auto or self.is_agent(message.sender)):
            # Any peer that knows an id can reply to it, but only its audience takes part.
            asked = records.find_mail(message.re, message.to)
            if asked and asked.message.to in (ALL, message.sender):
                return asked.message.id
        if cause and cause.journal_id and cause.parent_turn is None:
            journal = records.find_journal(message.to, cause.journal_id)
            if journal and journal.origin.id != message.id:
                return message.to, cause.journal_id
        return None

    def build_trace(self, node: _Node) -> RequestTrace | None:
        """Return the tree below a root, or None if that cannot be read."""
        self._shown.clear()
        if isinstance(node, str):
            root = self._build_message(node, "", 0)
        else:
            root = self._build_event(*node)
        if root is None:
            return None
        spans = list(root.walk())
        turns = [span for span in spans if span.kind == "turn"]
        states = {span.state for span in spans}
        open_states = (state for state in (NEEDS_OWNER, "running", "waiting") if state in states)
        return RequestTrace(
            id=node if isinstance(node, str) else f"{node[0]}.{turns[0].id}",
            state=next(open_states, root.state),
            agents=tuple(dict.fromkeys(turn.actor for turn in turns)),
            duration_ms=root.duration_ms,
            turn_count=len(turns),
            cost=round(sum(span.cost for span in spans), 6),
            tokens=sum(span.tokens for span in spans),
            is_complete=not any(span.gaps for span in spans),
            root=root,
        )

    def _build_event(self, agent: str, journal_id: int) -> Span | None:
        """Return the span of a routine, or of another first cause that is no stored message."""
        journal = self._records.find_journal(agent, journal_id)
        if journal is None:
            return None
        span = journal.origin
        if span.id:
            span = replace(_describe_missing(span.id, agent), start_ms=journal.turns[0].start_ms)
        # The later slots of a failing routine replace the earlier ones.
        for cause in [cause for cause in journal.requests if cause.kind == span.kind][-1:]:
            span = self._add_state(span, agent, cause)
        return _add_children(span, self._build_turns(agent, journal_id, journal, 0))

    def _build_turns(self, agent: str, journal_id: int, journal: Journal, depth: int) -> list[Span]:
        def resolve(action: Span) -> Span | None:
            if action.kind != "message":
                return action
            if action.remarks and self._find_parent(action.id) != (agent, journal_id):
                return None  # The turn has also read a message of another request.
            span = self._build_message(action.id, agent, depth + 1)
            return replace(span, remarks=(*action.remarks, *span.remarks)) if span else None

        turns = []
        for turn in journal.turns:
            children = tuple(filter(None, map(resolve, turn.children)))
            is_repeated = any(span.text.startswith(turn.text.rstrip("…")) for span in children)
            turns.append(replace(turn, text="" if is_repeated else turn.text, children=children))
        return turns

    def _build_message(self, item_id: str, holder: str, depth: int) -> Span | None:
        mail = self._records.find_mail(item_id, holder)
        if mail is None:
            return _describe_missing(item_id, holder)
        message = mail.message
        if item_id in self._shown or message.kind == Completion.kind:
            return None
        self._shown.add(item_id)
        span = self._describe_message(mail)
        if depth >= MAX_DEPTH or len(self._shown) > MAX_MESSAGES:
            return _add_gap(span, "The request is too large, so any later steps are left out.")
        if mail.state in _UNSENT_STATES:
            state, remark = _UNSENT_STATES[mail.state]
            return replace(span, state=state, remarks=(remark,))
        readers = self._records.agents if message.to == ALL else [message.to]
        causes = {name: self._records.find_cause(name, item_id, message.kind) for name in readers}
        for name, cause in causes.items():
            if cause and cause.parent_turn is None:
                span = self._add_work(span, name, cause, depth)
        cause = causes.get(message.to)
        is_handled = cause is not None and cause.state == "handled"
        if not is_handled and (message.kind == "question" or self.is_agent(message.to)):
            span = _add_children(span, list(self._build_replies(message, depth)))
        return span if any(causes.values()) else self._add_wait(span, message)

    def _describe_message(self, mail: Mail) -> Span:
        message = mail.message
        sender = message.sender if self.is_agent(message.sender) else message.sender_label
        names = ("you" if name in self._machines else name for name in (sender, message.to))
        remarks = [] if message.kind in ("note", "question", "answer") else [message.kind]
        if message.trust in ("unknown", "compromised") and "@" not in message.sender:
            remarks.append(f"{message.trust} key")
        span = Span(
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
        parent = self._find_parent(message.id)
        is_by_turn = self.is_agent(sender) and message.details.get("agent") and not message.auto
        if is_by_turn and not (isinstance(parent, tuple) and parent[0] == sender):
            gap = self._records.explain_absence(sender)
            return _add_gap(span, gap or f"The turn of {sender} that sent this is not stored.")
        return span

    def _add_work(self, span: Span, agent: str, cause: Cause, depth: int) -> Span:
        """Add the turns with which an agent has served a message."""
        if not cause.journal_id:
            is_passed_on = span.to == ALL and cause.state == "dropped"
            return span if is_passed_on else self._add_state(span, agent, cause)
        node = agent, cause.journal_id
        journal = self._records.find_journal(*node)
        if journal is None:
            return _add_gap(span, f"The turns of {agent} for this are not stored here.")
        if journal.origin.id == span.id:
            turns = self._build_turns(*node, journal, depth)
            return _add_children(self._add_state(span, agent, cause), turns)
        if self._find_parent(span.id) == node:
            return span
        remark = f"read in turn {journal.turns[0].id} of {agent}"
        if self.find_root(node) != self.find_root(span.id):
            remark += ", which counts for another request"
        return replace(span, remarks=(*span.remarks, remark))

    def _add_state(self, span: Span, agent: str, cause: Cause) -> Span:
        if cause.state not in _CAUSE_STATES:
            return span
        state, remark = _CAUSE_STATES[cause.state]
        span = replace(span, state=state, remarks=tuple(filter(None, (*span.remarks, remark))))
        is_over = cause.state == "dropped"
        return span if is_over else _add_gap(span, self._records.explain_absence(agent))

    def _build_replies(self, message: Message, depth: int) -> Iterator[Span]:
        """Yield the replies that no visible turn has sent."""

        def list_ids(peer: LocalPeer) -> list[str]:
            return peer.home[RequestStore].list_reply_ids(message.id, message.thread)

        for name in (message.sender, message.to):
            for reply_id in self._records.read(name, list_ids) or ():
                if self._find_parent(reply_id) == message.id and (
                    span := self._build_message(reply_id, name, depth + 1)
                ):
                    yield span

    def _add_wait(self, span: Span, message: Message) -> Span:
        """Add the state of a message that is not a cause of any visible turn."""
        asked = self._records.find_cause(message.sender, message.id, SILENCE)
        if asked and asked.state == "awaited" and not span.children:
            span = replace(span, state=NEEDS_OWNER if message.to in self._machines else "waiting")
        elif message.kind == "question" and not span.children:
            span = replace(span, remarks=(*span.remarks, "no answer"))
        if not self.is_agent(message.to) or message.auto or message.kind == "answer":
            return span
        gap = self._records.explain_absence(message.to)
        if not (span.children or asked):
            span = replace(span, state="waiting" if message.kind == "question" else "unknown")
        if any(child.gaps for child in span.children):
            return span
        return _add_gap(span, gap or f"No turn of {message.to} is recorded for this.")


def _describe_missing(item_id: str, holder: str) -> Span:
    gap = "This message is no longer stored."
    return Span(kind="message", id=item_id, actor=holder, title="message", gaps=(gap,))


def _add_gap(span: Span, gap: str) -> Span:
    return replace(span, gaps=(*span.gaps, gap)) if gap else span


def _add_children(span: Span, children: Sequence[Span]) -> Span:
    """Return a message or routine with further children, which lasts until the last has ended."""
    merged = tuple(sorted((*span.children, *children), key=lambda child: child.start_ms or 0))
    ends = (each.end_ms or each.start_ms for child in merged for each in child.walk())
    return replace(span, children=merged, end_ms=max(filter(None, ends), default=None))
