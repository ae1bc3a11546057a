"""Add the owner's chat messages to a running turn (CAUSE-30, CAUSE-31).

A message is *offered* to the engine while it stays an ordinary pending cause. Only when the engine
reports that its model gets the text does the message become an input of the turn. One that comes
too late therefore has the next turn, and nothing has to be undone after a crash.
"""

from __future__ import annotations

import json
import os
from collections.abc import Iterable
from contextlib import suppress
from itertools import filterfalse

from peer.agents.briefing.builder import load_messages
from peer.agents.briefing.prompt import format_steering
from peer.agents.definition.config import load_agent_config
from peer.agents.final_text import find_reader, is_silent, remove_markers
from peer.agents.journal.store import STEERING, JournalStore
from peer.agents.replication.machines import list_other_machines
from peer.agents.turns import causes
from peer.agents.turns.requests import move_input
from peer.agents.turns.states import apply_event
from peer.agents.turns.store import Cause, TurnRecord, TurnStore
from peer.bus.mail.sender import load_readable_head
from peer.home.local_peer import LocalPeer
from peer.home.storage.mail.messages import StoredMessage
from peer.home.storage.paths import make_private_file
from peer.trust.governance.authorization import get_authorization
from peer.trust.policy import Action, find_allowed_ids, is_from_owner
from soma_protocol import canonical, limits
from soma_protocol.page import ALL

_CLOSED_FILE = "steering.closed"  # In a turn's directory, while its engine reads no input.


def is_steerable(agent: LocalPeer, turn: TurnRecord, folder: str) -> bool:
    """Return whether a chat message would reach a running turn.

    Args:
        agent: The agent.
        turn: Its running turn.
        folder: The turn's private directory.
    """
    if not load_agent_config(agent.home).engines or _count_free_places(agent, turn) <= 0:
        return False
    if os.path.exists(os.path.join(folder, _CLOSED_FILE)):
        return False
    # An outsider's text would get the owner's words, and the rights of the owner's request.
    if agent.home[TurnStore].select_event_requests([turn.request_id]):
        return False
    # The final text may repeat the owner's words, so nobody else may be waiting for it.
    reader = find_reader(agent, _list_inputs(agent, turn))
    if reader is None:
        return False
    if reader.request is None:
        return _is_own_machine(agent, reader.address)
    return _is_private_request(agent, reader.request)


def _count_free_places(agent: LocalPeer, turn: TurnRecord) -> int:
    return limits.steered_ids_max - len(agent.home[JournalStore].list_steered(turn.journal_id))


def _list_inputs(agent: LocalPeer, turn: TurnRecord) -> list[Cause]:
    pending = agent.home[TurnStore].list_causes("pending")
    return [cause for cause in pending if cause.turn_id == turn.id]


def _is_own_machine(agent: LocalPeer, address: str) -> bool:
    host = get_authorization(agent).get_host(agent.name)
    return agent.short_name(address) in (host, *(each.name for each in list_other_machines(agent)))


def _is_private_request(agent: LocalPeer, message: StoredMessage) -> bool:
    """Return whether the owner wrote a message in person, and only to the agent."""
    head = load_readable_head(message)
    return (
        head is not None
        and head.is_by_user
        and message.audience != ALL
        and not canonical.decode(message.data)["body"].get("asker")
        and _is_own_machine(agent, message.author)
        and is_from_owner(agent, message)
        and bool(find_allowed_ids(agent, Action.WAKE, [message]))
    )


def _list_chat_causes(agent: LocalPeer) -> list[Cause]:
    """Return the owner's chat messages that no turn has had, oldest first."""
    return [
        cause
        for cause in agent.home[TurnStore].list_causes("pending")
        if cause.journal_id is None and (message := causes.find_cause_message(agent, cause))
        if message.kind == "question" and canonical.decode(message.data)["body"].get("is_chat")
        if _is_private_request(agent, message)
    ]


class Steering:
    """The chat messages of one running turn, across its engines and their processes.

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
        agent = self._agent
        waiting = [each for each in _list_chat_causes(agent) if each.subject not in self._offered]
        turn = agent.home[TurnStore].get_running_turn() if waiting else None
        if turn is None or not is_steerable(agent, turn, self._folder):
            return ""
        # A reply to another request has a turn of its own.
        waiting = [each for each in waiting if each.request_id in (each.subject, turn.request_id)]
        waiting = waiting[: max(_count_free_places(agent, turn) - len(self._offered), 0)]
        try:
            messages = load_messages(agent, waiting, self._inputs)
        except OSError:  # Their files cannot be saved now.
            self.close()
            return ""
        texts = {message.id: format_steering(message) for message in messages}
        self._offered |= texts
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
