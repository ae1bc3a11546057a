"""Copy the calls, turns and requests of simulated agents out of their homes.

A home forgets old turns, and a request has only its present state. So this runs after each tick.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import islice
from typing import NamedTuple

from peer.agents.connections.mail.store import MailStore
from peer.agents.connections.store import CallStore
from peer.agents.connections.transport import Call
from peer.agents.turns.states import FINISHED_STATES, RequestState, load_state
from peer.agents.turns.store import Cause, TurnRecord, TurnStore
from peer.home.local_peer import LocalPeer
from peer.simulation.results import SimulatedCall, SimulatedMessage
from peer.simulation.scenario import OWNER, START_MS

_MAX_OPEN_REQUESTS = 10_000


class TurnKey(NamedTuple):
    """The agent's address, the request and the journal to which something belongs."""

    agent: str
    request_id: str
    journal_id: int


class RecordedCall(NamedTuple):
    """A call with its origin, and its entry for the result."""

    key: TurnKey
    call: Call
    entry: SimulatedCall


@dataclass
class RecordedRequest:
    """A request of an agent.

    Attributes:
        routine: The routine of which it is a run, or "".
        history: The time in seconds and the state of each observation.
        is_settled: Whether it is done, or waits only for the owner's words or for a reminder.
        mail_journals: The journals that have begun with a mail.
    """

    agent: str
    id: str
    routine: str
    history: list[tuple[int, RequestState]] = field(default_factory=list)
    is_settled: bool = False
    turns: list[TurnRecord] = field(default_factory=list)
    mail_journals: set[int] = field(default_factory=set)


class RecordedInput(NamedTuple):
    """The request of a message or a mail, its journal if it had a turn, and its time of arrival."""

    request: RecordedRequest
    journal_id: int | None
    time_s: int


class WorkRecorder:
    """The work of all agents so far.

    Attributes:
        calls: The calls, in the order in which they were made.
        requests: The requests, by their agent and their id.
        inputs: By the agent and the id of a message, or the `Message-ID` of a mail.
        sent: The messages that turns have sent.
    """

    def __init__(self, messages: dict[str, SimulatedMessage], *, has_requests: bool) -> None:
        """Follow a run's growing messages. Without `has_requests`, record only the calls."""
        self.calls: dict[object, RecordedCall] = {}
        self.requests: dict[tuple[str, str], RecordedRequest] = {}
        self.inputs: dict[tuple[str, str], RecordedInput] = {}
        self.sent: list[tuple[TurnKey, SimulatedMessage]] = []
        self._messages = messages
        self._has_requests = has_requests
        self._message_count = 0
        self._observed_ms: dict[str, int] = defaultdict(int)
        self._open_ids: dict[str, list[str]] = defaultdict(list)
        self._turn_ids: dict[str, int] = {}

    def observe(self, agent: LocalPeer, reads: Sequence[tuple[Call, bool]] | None) -> None:
        """Record the news after an agent's tick and turn.

        Args:
            agent: The agent.
            reads: Its new reading calls, each with whether it has succeeded. None if it has no
                connection.
        """
        if reads is None and not self._has_requests:
            return
        time_s = (agent.clock.wall_ms() - START_MS) // 1000
        turn = agent.home[TurnStore].get_last_turn()
        if turn is not None and reads is not None:
            self._record_calls(agent, turn, reads, time_s)
        if self._has_requests:
            self._record_requests(agent, turn, time_s)

    def _record_calls(
        self, agent: LocalPeer, turn: TurnRecord, reads: Sequence[tuple[Call, bool]], time_s: int
    ) -> None:
        key = TurnKey(agent.address, turn.request_id, turn.journal_id)
        outcomes: dict[object, tuple[Call, str]] = {
            len(self.calls) + index: (call, "done" if has_succeeded else "refused")
            for index, (call, has_succeeded) in enumerate(reads)
        }
        changed = agent.home[CallStore].list_changed_since(self._observed_ms[agent.address])
        self._observed_ms[agent.address] = agent.clock.wall_ms()
        for stored in reversed(changed):
            outcome = "withdrawn" if stored.state == "withdrawn" else stored.outcome
            outcomes[agent.address, stored.id] = (stored.call, outcome)
        for call_id, (call, text) in outcomes.items():
            known = self.calls.get(call_id)
            made_s = known.entry.time_s if known else time_s
            entry = SimulatedCall(
                agent.address, made_s, call.connection, call.method, call.path, call.data, text
            )
            self.calls[call_id] = RecordedCall(known.key if known else key, call, entry)

    def _record_requests(self, agent: LocalPeer, turn: TurnRecord | None, time_s: int) -> None:
        address, store = agent.address, agent.home[TurnStore]
        is_new_turn = turn is not None and self._turn_ids.get(address) != turn.id
        ids = [
            *self._open_ids.pop(address, ()),
            *([turn.request_id] if turn and is_new_turn else ()),
        ]
        ids += (request.id for request in store.list_open_requests(_MAX_OPEN_REQUESTS))
        stored = store.load_requests(ids)
        for request_id in dict.fromkeys(ids):
            if request_id not in stored:  # Its input has joined another request.
                self.requests.pop((address, request_id), None)
                continue
            new = RecordedRequest(address, request_id, stored[request_id].routine)
            self._update_request(
                agent, self.requests.setdefault((address, request_id), new), time_s
            )
        new_count = len(self._messages) - self._message_count
        self._message_count = len(self._messages)
        if turn is None:
            return
        self._turn_ids[address] = turn.id
        if is_new_turn and (request := self.requests.get((address, turn.request_id))):
            request.turns.append(turn)
        key = TurnKey(address, turn.request_id, turn.journal_id)
        messages = [*islice(reversed(self._messages.values()), new_count)]
        self.sent += (
            (key, message)
            for message in reversed(messages)
            if message.sender == address and not message.is_automatic
        )

    def _update_request(self, agent: LocalPeer, request: RecordedRequest, time_s: int) -> None:
        state = load_state(agent, request.id)
        causes = agent.home[TurnStore].list_request_causes(request.id)
        request.history.append((time_s, state))
        is_idle = state == "waiting" and not any(map(self._is_under_way, causes))
        request.is_settled = state == "done" or is_idle
        if state not in FINISHED_STATES:
            self._open_ids[request.agent].append(request.id)
        inputs = [cause for cause in causes if cause.parent_turn is None]
        mails = agent.home[MailStore].load_by_run([cause.subject for cause in inputs])
        for cause in inputs:
            mail = mails.get(cause.subject)
            key = (request.agent, mail.message_id if mail else cause.subject)
            first_s = self.inputs[key].time_s if key in self.inputs else time_s
            self.inputs[key] = RecordedInput(request, cause.journal_id, first_s)
            if mail and cause.journal_id is not None:
                request.mail_journals.add(cause.journal_id)

    def _is_under_way(self, cause: Cause) -> bool:
        """Return whether a cause waits for more than an answer of the owner, who gives none."""
        question = self._messages.get(cause.subject)
        is_for_owner = question is not None and is_to_owner(question)
        return cause.state == "unaccepted" or (cause.state == "awaited" and not is_for_owner)


def is_to_owner(message: SimulatedMessage) -> bool:
    """Return whether a message is addressed to the owner of a cluster."""
    return message.to.partition("@")[0] == OWNER
