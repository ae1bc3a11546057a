"""Describe the sender of a message in its head, and read the head or the source of a stored one.

A note has a *source* if it passes on another peer's reply; see `peer.agents.assignments.answers`.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from peer.bus.mail.hooks import MailHooks, SenderFields
from peer.home.agent_facts import is_agent_home
from peer.home.caller import TURN_PROGRAM, get_agent_name
from peer.home.extension_points import list_hooks
from peer.home.item_kinds import load_stored_item
from peer.home.local_peer import LocalPeer
from peer.home.storage.mail.messages import SOURCE_MARK, StoredMessage
from soma_protocol import canonical
from soma_protocol.errors import NotFoundError
from soma_protocol.messages import ItemHead, Note, Question, Source

if TYPE_CHECKING:
    from peer.home.turn_journal import TurnJournal


def get_turn_journal(peer: LocalPeer) -> TurnJournal[LocalPeer] | None:
    """Return the journal that records the items of an agent's turns, or None for any other peer.

    Raises:
        ValueError: A turn is calling an agent that was opened without its journal. Its items could
            otherwise be sent twice.
    """
    if peer.turn_journal is None and not peer.is_ticking:
        is_turn = get_agent_name(peer.caller) == TURN_PROGRAM
        if is_turn and is_agent_home(peer.home):
            raise ValueError("a turn must send through an agent that has its journal attached")
    return peer.turn_journal


def was_sent_by_earlier_turn(peer: LocalPeer, item_id: str) -> bool:
    """Return whether the caller is a turn that repeats or continues the one that sent an item."""
    journal = get_turn_journal(peer)
    return journal is not None and journal.was_sent_by_earlier_turn(peer, item_id)


def describe_sender(peer: LocalPeer, *, is_message: bool) -> SenderFields:
    """Return the fields of the caller's items. A turn gives each one its depth in the chain."""
    agent = get_agent_name(peer.caller) or None
    if agent and is_agent_home(peer.home):
        journal = get_turn_journal(peer)
        depth = journal.get_depth(peer) if journal else None
        origin, is_confined = journal.get_origin(peer) if journal and is_message else ("", False)
        return SenderFields(
            wake_depth=depth,
            agent=TURN_PROGRAM,
            origin=origin or None,
            is_confined=is_confined or None,
        )
    if not is_message:
        return SenderFields(agent=agent)
    if peer.caller.task is not None:
        return SenderFields(wake_depth=peer.caller.task.wake_depth or None, agent=agent)
    descriptions = (hooks.describe_sender(peer) for hooks in list_hooks(MailHooks))
    return next(filter(None, descriptions), SenderFields())._replace(agent=agent)


def load_readable_head(message: StoredMessage) -> ItemHead | None:
    """Return a message's head, or None if its content cannot be read."""
    if not (message.understood and message.has_content):
        return None
    return load_stored_item(message.data, understood=True).head


def find_message(peer: LocalPeer, item_id: str) -> StoredMessage | None:
    """Return a stored item that still has its content, or None."""
    with suppress(NotFoundError):
        message = peer.home.messages.get(item_id)
        return message if message.has_content and message.understood else None
    return None


def get_source(message: StoredMessage) -> Source | None:
    """Return the source of a note that passes on a reply, or None for any other item."""
    if not (message.understood and message.has_content and SOURCE_MARK in message.data):
        return None
    body = load_stored_item(message.data, understood=True).body
    return body.source if isinstance(body, Note) else None


def list_passed(peer: LocalPeer, question: StoredMessage) -> list[tuple[StoredMessage, Source]]:
    """Return the notes that a question's author has passed on with it, each with its source."""
    notes = peer.home.messages.list_passed(question.id) if question.kind == Question.kind else []
    # A restored requester may send them again.
    unique = {source.id: (note, source) for note in notes if (source := get_source(note))}
    return list(unique.values())


def lacks_answers(peer: LocalPeer, question: StoredMessage) -> bool:
    """Return whether a message is a question that has overtaken one of its earlier answers."""
    if question.kind != Question.kind or not question.understood or not question.has_content:
        return False
    if passed := list_passed(peer, question):
        return len(passed) < passed[-1][1].count
    return bool(canonical.decode(question.data)["body"].get("after"))


def name_author(peer: LocalPeer, source: Source) -> str:
    """Return the name of the agent or the person who has written a reply."""
    return source.from_person or peer.short_name(source.author)


def format_heading(peer: LocalPeer, source: Source) -> str:
    """Return the first line of a note, which names the author wherever the note is displayed."""
    return f"[The answer of {name_author(peer, source)} to request {source.request[:8]}:]"


def remove_heading(message: StoredMessage) -> str:
    """Return the text of a reply, or of the one that a note passes on."""
    text = str(canonical.decode(message.data)["body"]["text"])
    return text.partition("\n")[2] if get_source(message) else text
