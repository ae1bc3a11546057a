"""Divide a peer's mail among its sessions.

`peer send` and `peer inbox` import this module, so each method first checks whether any session is
involved.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING

from peer.bus.mail.hooks import MailHooks, Routing, SenderFields
from peer.coding.sessions.storage.agent_sessions import AgentSessionStore
from peer.home.agent_programs import PROGRAM_NAMES
from soma_protocol.errors import SomaError

if TYPE_CHECKING:
    from peer.home.caller import Caller
    from peer.home.local_peer import LocalPeer
    from peer.home.storage import Home
    from peer.home.storage.mail.messages import StoredMessage
    from peer.home.text import Row
    from soma_protocol.messages import Item


class CodingMailHooks(MailHooks):
    """The addresses and inboxes of sessions."""

    def adopt_identity(self, program: str) -> None:
        """Take the identity that `peer connect` has given the program."""
        from peer.engines.connect.connections import export_identity

        export_identity(program)

    def find_calling_session(self, home: Home) -> int | None:
        """Find the session by this process's environment and ancestors."""
        if not home[AgentSessionStore].list_open():
            return None
        from peer.coding.sessions.hooks.current_session import find_shell_session_id

        return find_shell_session_id(home, os.environ)

    def resolve_local_session(self, peer: LocalPeer, text: str) -> str | None:
        """Resolve the name of a connected program, or the address of a live local session."""
        name, slash, _ = text.partition("/")
        is_candidate = peer.full_address(name) == peer.address if slash else name in PROGRAM_NAMES
        if not is_candidate:
            return None
        from peer.coding.sessions.runtime.addresses import resolve_local_session

        return resolve_local_session(peer, text)

    def check_recipient(self, peer: LocalPeer, name: str) -> None:
        """Refuse a guest that has the name of an agent program."""
        if name in PROGRAM_NAMES:
            from peer.coding.sessions.runtime.addresses import refuse_guest_with_program_name

            refuse_guest_with_program_name(peer, name)

    def advise_on_address(self, peer: LocalPeer, address: str) -> str | None:
        """Compare an address with the open sessions of the cluster."""
        from peer.coding.sessions.runtime.addresses import advise_on_address

        return advise_on_address(peer, address)

    def describe_sender(self, peer: LocalPeer) -> SenderFields:
        """Describe the calling session, or else the caller's repository (SESS-9)."""
        from peer.coding.sessions.settings import SESSIONS
        from peer.home.repository import find_repository

        caller = peer.caller
        is_public = peer.settings[SESSIONS].publish == "yes"
        session = peer.home[AgentSessionStore].get(caller.session_id) if caller.session_id else None
        if session is not None:
            name = session.repository if is_public else ""
            return SenderFields(session.name, name or None, session.wake_depth or None)
        repository = find_repository(caller.directory) if is_public and caller.directory else None
        return SenderFields(repository=repository.name if repository else None)

    def record_sent(self, peer: LocalPeer, item: Item) -> None:
        """Have the replies to an item return to the calling agent, if there is one."""
        if (session_id := peer.caller.session_id) is not None:
            depth, is_question = item.head.wake_depth or 0, item.head.kind == "question"
            peer.home[AgentSessionStore].add_sent(item.id, session_id, depth, is_question)

    def predict_wake(self, peer: LocalPeer, recipient: LocalPeer | Row, session: str) -> str | None:
        """Apply the policy for wake-ups to the recipient's sessions."""
        if not (
            recipient.get("sessions")
            if isinstance(recipient, dict)
            else recipient.home[AgentSessionStore].list_open()
        ):
            return "no-session"
        from peer.coding.sessions.runtime.prediction import predict_wake

        return predict_wake(peer, recipient, session)

    def get_routing(self, home: Home, item_id: str) -> Routing:
        """Look up a message's sending and receiving sessions."""
        store = home[AgentSessionStore]
        sender_id = store.get_sender_id(item_id)
        session = store.get(store.get_receiver_id(item_id) or 0)
        if session is None:
            return Routing(sender_id)
        if session.waker_problem and not session.waker:
            from peer.coding.sessions.runtime.registry import list_live_sessions

            if any(live.id == session.id for live in list_live_sessions(home)):
                return Routing(sender_id, session.name, session.waker_problem)
        return Routing(sender_id, session.name)

    def route_inbox(
        self, home: Home, caller: Caller, open_peer: Callable[[], LocalPeer], *, unread: bool
    ) -> list[int] | None:
        """Assign new messages to sessions, and list those of the calling one."""
        session_id = caller.session_id
        if session_id is None and not home[AgentSessionStore].list_open():
            return None
        from peer.coding.sessions.runtime.inbox import list_unread_messages
        from peer.coding.sessions.runtime.routing import route_messages

        if session_id is None:
            with suppress(SomaError):  # The messages can be listed without their sessions.
                route_messages(open_peer())
            return None
        row_ids = [message.row_id for message in list_unread_messages(open_peer(), session_id)]
        return row_ids if unread else row_ids + home[AgentSessionStore].list_read(session_id)

    def may_read(self, peer: LocalPeer, message: StoredMessage, parent_id: str | None) -> bool:
        """Allow the sessions that sent and received a message, and their successors."""
        from peer.coding.sessions.runtime.inbox import belongs_to_caller

        return belongs_to_caller(peer, message, parent_id)

    def filter_markable(
        self, peer: LocalPeer, messages: list[StoredMessage]
    ) -> list[StoredMessage]:
        """Leave out the messages for the user and for other sessions."""
        from peer.coding.sessions.runtime.inbox import exclude_other_sessions

        return exclude_other_sessions(peer, messages)

    def list_requested_replies(self, home: Home) -> set[int]:
        """List the recipient's first reply to each direct question of an agent."""
        return home[AgentSessionStore].list_first_replies()
