"""Copy the calls, turns and requests of simulated agents out of their homes.

A home forgets old turns, and a request has only its present state. So this runs after each tick.

An agent with a standby can work on two machines at once. Its requests have the same ids on both,
and their journals are numbered again here, so that an expectation sees the work of both.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from itertools import islice
from typing import NamedTuple

from peer.agents.connections.doubt import find_renewal_time
from peer.agents.connections.mail.store import MailStore
from peer.agents.connections.permissions import covers_target, find_connection
from peer.agents.connections.store import CallStore, StoredCall
from peer.agents.connections.transport import Call
from peer.agents.turns.states import FINISHED_STATES, RequestState, load_state
from peer.agents.turns.store import Cause, TurnRecord, TurnStore
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.simulation.results import SimulatedCall, SimulatedMessage
from peer.simulation.scenario import OWNER, START_MS

_MAX_OPEN_REQUESTS = 10_000
_OPEN_OUTCOMES = ("held", "unknown")


class TurnKey(NamedTuple):
    """The agent's address, the request and the journal to which something belongs."""

    agent: str
    request_id: str
    journal_id: int


class RecordedCall(NamedTuple):
    """A call with its origin, and its entry for the result.

    Attributes:
        is_held_by_takeover: Whether it has waited for the owner, although a rule names it.
    """

    key: TurnKey
    call: Call
    entry: SimulatedCall
    is_held_by_takeover: bool = False


@dataclass
class RecordedRequest:
    """A request of an agent.

    Attributes:
        routine: The routine of which it is a run, or "".
        history: The time in seconds and the state of each observation.
        is_settled: Whether it is done, or waits only for the owner's words or for a reminder.
        mail_journals: The journals that have begun with a mail.
        term: The latest term in which a machine has worked on it.
    """

    agent: str
    id: str
    routine: str
    history: list[tuple[int, RequestState]] = field(default_factory=list)
    is_settled: bool = False
    turns: list[TurnRecord] = field(default_factory=list)
    mail_journals: set[int] = field(default_factory=set)
    term: int = 0


class RecordedInput(NamedTuple):
    """The request of a message or a mail, its journal if it had a turn, and its time of arrival."""

    request: RecordedRequest
    journal_id: int | None
    time_s: int


class Place(NamedTuple):
    """The stay of an agent on one machine. Without a standby, only `agent` is set.

    Attributes:
        agent: The agent's address.
        term: The number of takeovers before it.
    """

    agent: str
    machine: str = ""
    term: int = 0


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
        self._observed_ms: dict[Place, int] = defaultdict(int)
        self._open_ids: dict[Place, list[str]] = defaultdict(list)
        self._turn_ids: dict[Place, int] = {}
        self._journals: dict[tuple[str, str], int] = {}  # By the agent and the first input.
        self._call_places: dict[object, Place] = {}  # Only for agents with a standby.

    def observe(
        self, agent: LocalPeer, place: Place, reads: Sequence[tuple[Call, bool]] | None
    ) -> None:
        """Record the news after an agent's tick and turn.

        Args:
            agent: The agent.
            place: Where it runs.
            reads: Its new reading calls, each with whether it has succeeded. None if it has no
                connection.
        """
        if reads is None and not self._has_requests:
            return
        time_s = (agent.clock.wall_ms() - START_MS) // 1000
        turn = agent.home[TurnStore].get_last_turn()
        if turn is not None and place.machine:
            turn = turn._replace(journal_id=self._number_journal(agent, place, turn.journal_id))
        if turn is not None and reads is not None:
            self._record_calls(agent, place, turn, reads, time_s)
        if self._has_requests:
            self._record_requests(agent, place, turn, time_s)

    def _number_journal(self, agent: LocalPeer, place: Place, journal_id: int) -> int:
        """Return the number of a journal, which is the same on each machine."""
        if not place.machine:
            return journal_id
        inputs = agent.home[TurnStore].list_inputs(journal_id)
        subject = inputs[0].subject if inputs else f"{place.term} {journal_id}"
        return self._journals.setdefault((place.agent, subject), len(self._journals) + 1)

    def _record_calls(
        self,
        agent: LocalPeer,
        place: Place,
        turn: TurnRecord,
        reads: Sequence[tuple[Call, bool]],
        time_s: int,
    ) -> None:
        key = TurnKey(agent.address, turn.request_id, turn.journal_id)
        outcomes: dict[object, tuple[Call, str, bool]] = {
            len(self.calls) + index: (call, "done" if has_succeeded else "refused", False)
            for index, (call, has_succeeded) in enumerate(reads)
        }
        changed = agent.home[CallStore].list_changed_since(self._observed_ms[place])
        self._observed_ms[place] = agent.clock.wall_ms()
        for stored in reversed(changed):
            outcome = "withdrawn" if stored.state == "withdrawn" else stored.outcome
            if call_id := self._identify_call(place, stored, outcome):
                is_held = place.term > 0 and _is_held_by_takeover(agent, stored)
                outcomes[call_id] = (stored.call, outcome, is_held)
        for call_id, (call, text, waits) in outcomes.items():
            known = self.calls.get(call_id)
            made_s = known.entry.time_s if known else time_s
            fields = (call.connection, call.method, call.path, call.data, text, place.machine)
            entry = SimulatedCall(agent.address, made_s, *fields)
            is_held = known.is_held_by_takeover if known else waits
            self.calls[call_id] = RecordedCall(known.key if known else key, call, entry, is_held)

    def _identify_call(self, place: Place, stored: StoredCall, outcome: str) -> object:
        """Return a call's key in `calls`, or None if it is only the copy of a finished one."""
        call_id: object = (place.agent, stored.id)
        if not place.machine:
            return call_id
        if self._call_places.get(call_id, place) != place:
            earlier = self.calls[call_id].entry.outcome
            if earlier == outcome not in _OPEN_OUTCOMES:
                return None
            if earlier not in _OPEN_OUTCOMES:  # The copy is older than the outcome.
                call_id = (place, stored.id)
        self._call_places[call_id] = place
        return call_id

    def withdraw_calls(self, place: Place) -> None:
        """Record that the held calls of a machine that has stepped down are never sent."""
        for call_id, origin in self._call_places.items():
            recorded = self.calls[call_id]
            if origin == place and recorded.entry.outcome == "held":
                entry = replace(recorded.entry, outcome="withdrawn")
                self.calls[call_id] = recorded._replace(entry=entry)

    def is_made_elsewhere(self, agent: LocalPeer, place: Place, stored: StoredCall) -> bool:
        """Return whether an open call repeats one that the agent has made on another machine.

        The owner would find that call in the service. It counts if it is identical, or has the same
        target and serves the same input. Each one accounts for only one call on this machine.
        """
        own = self.calls.get((place, stored.id)) or self.calls.get((place.agent, stored.id))
        if own is None or not place.machine:
            return False
        alike = [
            (self._call_places[call_id], each.entry.outcome, call_id)
            for call_id, each in self.calls.items()
            if call_id in self._call_places and each.key.agent == place.agent
            if _get_target(each.call) == _get_target(own.call)
            if each.key == own.key or each.call == own.call
        ]
        store = agent.home[CallStore]
        unknown_count = sum(
            origin != place and outcome in ("done", "unknown") and not _is_copied(store, call_id)
            for origin, outcome, call_id in alike
        )
        denied_count = sum(origin == place and outcome == "denied" for origin, outcome, _ in alike)
        return unknown_count > denied_count

    def _record_requests(
        self, agent: LocalPeer, place: Place, turn: TurnRecord | None, time_s: int
    ) -> None:
        address, store = agent.address, agent.home[TurnStore]
        is_new_turn = turn is not None and self._turn_ids.get(place) != turn.id
        ids = [
            *self._open_ids.pop(place, ()),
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
                agent, place, self.requests.setdefault((address, request_id), new), time_s
            )
        new_count = len(self._messages) - self._message_count
        self._message_count = len(self._messages)
        if turn is None:
            return
        self._turn_ids[place] = turn.id
        if is_new_turn and (request := self.requests.get((address, turn.request_id))):
            request.turns.append(turn)
        key = TurnKey(address, turn.request_id, turn.journal_id)
        messages = [*islice(reversed(self._messages.values()), new_count)]
        self.sent += (
            (key, message)
            for message in reversed(messages)
            if message.sender == address and not message.is_automatic
        )

    def _update_request(
        self, agent: LocalPeer, place: Place, request: RecordedRequest, time_s: int
    ) -> None:
        if place.term < request.term:  # Its state is now that on the new host.
            return
        request.term = place.term
        state = load_state(agent, request.id)
        causes = agent.home[TurnStore].list_request_causes(request.id)
        request.history.append((time_s, state))
        is_idle = state == "waiting" and not any(map(self._is_under_way, causes))
        request.is_settled = state == "done" or is_idle
        if state not in FINISHED_STATES:
            self._open_ids[place].append(request.id)
        inputs = [cause for cause in causes if cause.parent_turn is None]
        mails = agent.home[MailStore].load_by_run([cause.subject for cause in inputs])
        for cause in inputs:
            mail = mails.get(cause.subject)
            key = (request.agent, mail.message_id if mail else cause.subject)
            first_s = self.inputs[key].time_s if key in self.inputs else time_s
            journal = cause.journal_id and self._number_journal(agent, place, cause.journal_id)
            self.inputs[key] = RecordedInput(request, journal, first_s)
            if mail and journal is not None:
                request.mail_journals.add(journal)

    def _is_under_way(self, cause: Cause) -> bool:
        """Return whether a cause waits for more than an answer of the owner, who gives none."""
        question = self._messages.get(cause.subject)
        is_for_owner = question is not None and is_to_owner(question)
        return cause.state == "unaccepted" or (cause.state == "awaited" and not is_for_owner)


def is_to_owner(message: SimulatedMessage) -> bool:
    """Return whether a message is addressed to the owner of a cluster."""
    return message.to.partition("@")[0] == OWNER


def _get_target(call: Call) -> tuple[str, str, str]:
    return call.connection, call.method, call.path


def _is_copied(store: CallStore, call_id: object) -> bool:
    """Return whether a machine knows that one of `WorkRecorder.calls` was sent."""
    stored = store.find(call_id[1]) if isinstance(call_id, tuple) else None
    return stored is not None and stored.send_count > 0


def _is_held_by_takeover(agent: LocalPeer, stored: StoredCall) -> bool:
    is_unsettled = agent.home.state.has(state_keys.RIVAL_HOSTS) or find_renewal_time(agent)
    connection = find_connection(agent, stored.connection)
    is_allowed = connection and any(covers_target(rule, stored.call) for rule in connection.allow)
    return bool(stored.state == "held" and is_unsettled and is_allowed)
