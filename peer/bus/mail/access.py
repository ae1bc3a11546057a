"""Decide which messages a calling agent may read, and mark as read (SESS-7, SESS-12).

The user may read everything. In the home of an agent, all trusted mail is for its turns. In a
user's home, `MailHooks` may assign messages to sessions. Otherwise an agent gets the trusted
messages that start a conversation, and the conversations that its program has started.
"""

from __future__ import annotations

import os
from collections.abc import Collection
from contextlib import suppress

from peer.bus.mail.hooks import MailHooks
from peer.bus.mail.sender import load_readable_head
from peer.home.agent_facts import is_agent_home
from peer.home.agent_programs import PROGRAM_NAMES
from peer.home.caller import TASK_VARIABLE, TURN_PROGRAM, get_agent_name
from peer.home.extension_points import list_hooks
from peer.home.local_peer import LocalPeer
from peer.home.storage.mail.messages import StoredMessage
from peer.trust.policy import Action, ReceivedMessage, find_allowed_ids
from soma_protocol.errors import NotFoundError
from soma_protocol.page import ALL

STEWARD_KINDS = ("escalation", "request")  # A steward reads these in person.


def find_readable_ids(peer: LocalPeer, messages: Collection[ReceivedMessage]) -> set[str]:
    """Return the ids of the received messages that are trusted or that an agent asked for."""
    trusted_ids = find_allowed_ids(peer, Action.SHOW_TEXT, messages)
    others = [message for message in messages if message.id not in trusted_ids]
    reply_row_ids = set[int]()
    for hooks in list_hooks(MailHooks) if others else ():
        reply_row_ids |= hooks.list_requested_replies(peer.home)
    replies = [message for message in others if message.row_id in reply_row_ids]
    return trusted_ids | find_allowed_ids(peer, Action.SHOW_REPLY, replies)


def is_users_task(peer: LocalPeer) -> bool:
    """Return whether the caller is a command of a task, which may read the mail to summarize it.

    Only a task that the user has started without a sandbox can open the home.
    """
    return peer.caller.task is None and bool(os.environ.get(TASK_VARIABLE))


def may_read(peer: LocalPeer, message: StoredMessage, parent_id: str | None) -> bool:
    """Return whether the caller may fetch an item by its id.

    Args:
        peer: The local peer.
        message: The item.
        parent_id: The id of the item that it replies to, or None.
    """
    if peer.caller.session_id is None or message.audience == ALL or is_users_task(peer):
        return True
    if is_agent_home(peer.home):  # All of its mail is for its turns, except that of guests.
        is_written_here = message.is_local and not message.auto  # It may quote any peer.
        return is_written_here or bool(find_allowed_ids(peer, Action.SHOW_TEXT, [message]))
    if message.kind in STEWARD_KINDS:
        return False
    for hooks in list_hooks(MailHooks):
        if (verdict := hooks.may_read(peer, message, parent_id)) is not None:
            return verdict
    return _is_for_calling_program(peer, message, parent_id)


def _is_for_calling_program(peer: LocalPeer, message: StoredMessage, parent_id: str | None) -> bool:
    agent = get_agent_name(peer.caller)
    if message.is_local or message.is_internal:
        return message.agent == agent
    head = load_readable_head(message)
    if head is None or not find_allowed_ids(peer, Action.SHOW_TEXT, [message]):
        return False
    if parent_id is not None:
        with suppress(NotFoundError):
            parent = peer.home.messages.get(parent_id)
            return bool(parent.is_local) and parent.agent == agent
        return False
    is_for_other_program = head.to_session in PROGRAM_NAMES and head.to_session != agent
    return head.agent != TURN_PROGRAM and not is_for_other_program


def filter_markable(peer: LocalPeer, messages: list[StoredMessage]) -> list[StoredMessage]:
    """Return the messages that the caller may mark as read.

    A user may mark any message, and an agent any that is not for the user or for another agent.
    """
    if peer.caller.session_id is None:
        return messages
    for hooks in list_hooks(MailHooks):
        if (markable := hooks.filter_markable(peer, messages)) is not None:
            return markable
    return [
        message
        for message, head in zip(messages, map(load_readable_head, messages), strict=True)
        if may_read(peer, message, head.re if head else None)
    ]
