"""Add the requester's replies and chat lines to a running turn (CAUSE-30, CAUSE-31).

A message is *offered* to the engine while it stays an ordinary pending cause. Only when the engine
reports that its model gets the text does the message become an input of the turn. One that comes
too late therefore has the next turn, and nothing has to be undone after a crash.
"""

from __future__ import annotations

import json
import os
from collections.abc import Collection, Iterable
from contextlib import suppress
from itertools import filterfalse
from threading import Condition

from peer.agents.briefing.builder import load_messages
from peer.agents.briefing.prompt import format_steering
from peer.agents.definition.config import load_agent_config
from peer.agents.final_text import find_reader
from peer.agents.journal.store import STEERING, JournalStore
from peer.agents.replication.machines import list_other_machines
from peer.agents.routines.engines import find_routine_engines
from peer.agents.turns import causes
from peer.agents.turns.markers import is_silent, remove_markers
from peer.agents.turns.requests import move_input
from peer.agents.turns.states import apply_event
from peer.agents.turns.store import Cause, Request, TurnRecord, TurnStore
from peer.agents.turns.unread import is_chat_line, is_from_requester
from peer.bus.mail.sender import list_passed, load_readable_head
from peer.home.local_peer import LocalPeer
from peer.home.storage.mail.messages import StoredMessage
from peer.home.storage.paths import make_private_file
from peer.trust.governance.authorization import get_authorization
from peer.trust.policy import Action, find_allowed_ids, is_from_owner
from soma_protocol import canonical, limits
from soma_protocol.page import ALL

_CLOSED_FILE = "steering.closed"  # In a turn's directory, while its engine reads no input.
_OFFER_TIMEOUT_S = 5  # A supervisor offers twice a second.


def is_steerable(agent: LocalPeer, turn: TurnRecord, folder: str) -> bool:
    """Return whether a chat line of the owner would reach a running turn.

    Args:
        agent: The agent.
        turn: Its running turn.
        folder: The turn's private directory.
    """
    request = _find_open_request(agent, turn, folder)
    if request is None or not (request.is_by_owner or not request.requester):
        return False
    return _is_read_in_person(agent, turn, request)


def _find_open_request(agent: LocalPeer, turn: TurnRecord, folder: str) -> Request | None:
    """Return the request of a running turn, or None if no message can steer that turn."""
    if not load_agent_config(agent.home).engines or _count_free_places(agent, turn) <= 0:
        return None
    if turn.is_restricted or os.path.exists(os.path.join(folder, _CLOSED_FILE)):
        return None
    # An outsider's text would get the owner's words, and the rights of the owner's request.
    if agent.home[TurnStore].select_event_requests([turn.request_id]):
        return None
    if find_routine_engines(agent, turn.request_id):  # A message gets the agent's own engines.
        return None
    return agent.home[TurnStore].find_request(turn.request_id)


def _is_read_in_person(agent: LocalPeer, turn: TurnRecord, request: Request) -> bool:
    """Return whether only the requester gets the final text, which may repeat a chat line."""
    reader = find_reader(agent, _list_inputs(agent, turn))
    if reader is None:
        return False
    if reader.request is not None:
        return _is_personal(agent, request, reader.request)
    if request.is_by_owner or not request.requester:
        return _is_own_machine(agent, reader.address)
    return reader.address == request.requester


def _count_free_places(agent: LocalPeer, turn: TurnRecord) -> int:
    return limits.steered_ids_max - len(agent.home[JournalStore].list_steered(turn.journal_id))


def _list_inputs(agent: LocalPeer, turn: TurnRecord) -> list[Cause]:
    pending = agent.home[TurnStore].list_causes("pending")
    return [cause for cause in pending if cause.turn_id == turn.id]


def _is_own_machine(agent: LocalPeer, address: str) -> bool:
    host = get_authorization(agent).get_host(agent.name)
    return agent.short_name(address) in (host, *(each.name for each in list_other_machines(agent)))


def _is_personal(agent: LocalPeer, request: Request, message: StoredMessage) -> bool:
    """Return whether the requester wrote a message in person, and only to the agent."""
    head = load_readable_head(message)
    return (
        head is not None
        and bool(head.is_by_user or head.from_person)
        and message.audience != ALL
        and not canonical.decode(message.data)["body"].get("asker")
        and is_from_requester(agent, request, message)
        # A machine that the owner shares with a colleague shows the answer to both.
        and (_is_own_machine(agent, message.author) or not is_from_owner(agent, message))
    )


def _list_steering_causes(agent: LocalPeer, folder: str) -> list[Cause]:
    """Return the messages that may steer the running turn, oldest first."""
    store = agent.home[TurnStore]
    waiting = [cause for cause in store.list_causes("pending") if cause.journal_id is None]
    turn = store.get_running_turn() if waiting else None
    if turn is None or (request := _find_open_request(agent, turn, folder)) is None:
        return []

    def may_steer(cause: Cause, message: StoredMessage) -> bool:
        if cause.request_id == request.id:
            return not list_passed(agent, message)  # Only a briefing has earlier answers.
        # A reply to another request has a turn of its own.
        is_line = cause.request_id == cause.subject and is_chat_line(message)
        is_personal = is_line and _is_personal(agent, request, message)
        return is_personal and _is_read_in_person(agent, turn, request)

    return [
        cause
        for cause in waiting
        if (message := causes.find_cause_message(agent, cause)) and may_steer(cause, message)
        if find_allowed_ids(agent, Action.WAKE, [message])
    ][: _count_free_places(agent, turn)]


class Steering:
    """The new messages of one running turn, across its engines and their processes.

    Attributes:
        accepted: The texts of those that have become its inputs.
    """

    def __init__(self, agent: LocalPeer, folder: str, inputs: str) -> None:
        """Prepare the steering of an agent's running turn.

        Args:
            agent: The agent.
            folder: The turn's private directory.
            inputs: The directory in which its engine can read attachments.
        """
        self.accepted: list[str] = []
        self._agent = agent
        self._folder = folder
        self._inputs = inputs
        self._offered: dict[str, str] = {}  # The text for the model, by the message's id.
        self._taken_ids: set[str] = set()  # Of the offered and the accepted messages.
        self._offer_count = 0
        self._has_offered = Condition()

    def begin_process(self) -> None:
        """Accept all waiting messages. The caller puts `accepted` into the process's prompt."""
        with suppress(FileNotFoundError):
            os.unlink(os.path.join(self._folder, _CLOSED_FILE))
        self.offer()
        self.confirm("\n".join(self._offered.values()))

    def close(self) -> None:
        """Let further messages wait, until another process begins."""
        make_private_file(os.path.join(self._folder, _CLOSED_FILE))

    def offer(self) -> str:
        """Return the new messages as a text for the model, or ""."""
        with self._has_offered:
            text = self._offer_new_messages()
            self._offer_count += 1
            self._has_offered.notify_all()
        return text

    def await_offer(self, ids: Collection[str]) -> bool:
        """Wait for the next `offer` of another thread, and return whether some messages are taken.

        A call is then answered only after its engine has been handed the messages.
        """
        with self._has_offered:
            count = self._offer_count
            self._has_offered.wait_for(
                lambda: self._offer_count > count or self._taken_ids.issuperset(ids),
                _OFFER_TIMEOUT_S,
            )
            return self._taken_ids.issuperset(ids)

    def _offer_new_messages(self) -> str:
        waiting = _list_steering_causes(self._agent, self._folder)
        if not (waiting := [each for each in waiting if each.subject not in self._offered]):
            return ""
        try:
            messages = load_messages(self._agent, waiting, self._inputs)
        except OSError:  # Their files cannot be saved now.
            self.close()
            return ""
        texts = {message.id: format_steering(message) for message in messages}
        self._offered |= texts
        self._taken_ids.update(texts)
        return "\n\n".join(texts.values())

    def confirm(self, echo: str) -> bool:
        """Accept the offered messages in a text that the model gets; return whether it has any."""
        ids = [message_id for message_id in self._offered if message_id in echo]
        for message_id in ids:
            with self._agent.home.transaction():
                _add_input(self._agent, message_id)
            self.accepted.append(self._offered.pop(message_id))
        return bool(ids)

    @staticmethod
    def join_answers(answers: Iterable[str]) -> str:
        """Return one final text, because a model may have answered before it read a message."""
        return "\n\n".join(dict.fromkeys(filterfalse(is_silent, map(remove_markers, answers))))


def _add_input(agent: LocalPeer, message_id: str) -> None:
    store = agent.home[TurnStore]
    turn = store.get_running_turn()
    cause = store.find_cause("message", message_id)
    if turn is None or cause is None or cause.state != "pending" or store.is_cancelled(turn.id):
        return
    for given in (*_list_inputs(agent, turn), move_input(agent, cause, turn.request_id)):
        joined = given._replace(turn_id=turn.id, journal_id=turn.journal_id, is_isolated=False)
        apply_event(agent, joined, "begin")
    row = causes.describe_cause(agent, cause)
    store.update_turn(turn.id, causes=canonical.encode([*json.loads(turn.causes), row]).decode())
    journal = agent.home[JournalStore]
    journal.add_entry(turn.id, STEERING, digest=message_id, text=row["text"], result="")
