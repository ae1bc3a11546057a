"""Fetch a request's newest input before one of its changing calls (CALL-15).

A correction may wait in the shared folder, in the outbox of the agent's host, or on a mail server.
If one of those cannot be read, a correction is assumed. Each function returns the reason, or "".
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import closing
from typing import Protocol, cast

from peer.agents.connections.mail.store import MailStore, StoredMail
from peer.agents.connections.transport import NotSentError, Transport
from peer.agents.definition.config import Connection, load_agent_config
from peer.agents.peers import open_host
from peer.agents.turns.causes import collect_causes
from peer.agents.turns.new_mail import find_joined_id, list_undelivered
from peer.agents.turns.store import Request, TurnStore
from peer.agents.turns.unread import is_chat_line, is_from_requester, list_requester_machines
from peer.bus.delivery.fetch import fetch_messages
from peer.home.agent_facts import find_host_folder
from peer.home.local_peer import LocalPeer
from peer.trust.governance.authorization import get_authorization
from soma_protocol.errors import HomeError, SomaError

_ON_ITS_WAY = "a message from its requester had not fully arrived, and may correct it"
_UNREADABLE = "{} could not be read, so a correction may be waiting there"


class _Mailbox(Transport, Protocol):
    """The transport of a mailbox, whose package imports this module."""

    def poll_threads(self, mails: Sequence[StoredMail]) -> None: ...


def fetch_from_requester(agent: LocalPeer, request_id: str) -> str:
    """Store the new messages of a request's requester as causes."""
    if (request := agent.home[TurnStore].find_request(request_id)) is None:
        return ""
    machines = list_requester_machines(agent, request)
    host = get_authorization(agent).get_host(agent.name) if find_host_folder(agent.folder) else ""
    try:
        reason = "" if fetch_messages(agent, machines) else _ON_ITS_WAY
    except HomeError:
        raise
    except SomaError:  # The host's own database shows all that the host has written.
        reason = _UNREADABLE.format("the shared folder") if machines - {host} else ""
    with agent.home.transaction(durable=False):
        collect_causes(agent)
    return _ON_ITS_WAY if host in machines and _is_on_host(agent, request) else reason


def _is_on_host(agent: LocalPeer, request: Request) -> bool:
    """Return whether the host has a message about a request that it has not delivered."""
    with open_host(agent) as host:
        messages = list_undelivered(host, agent)
    return any(
        find_joined_id(message, agent) == request.id
        or (is_chat_line(message) and is_from_requester(agent, request, message))
        for message in messages
    )


def fetch_from_mailboxes(
    agent: LocalPeer, request_id: str, opener: Callable[[Connection], Transport]
) -> str:
    """Store the new mails in the threads of a request, if it has any, as causes."""
    mails = agent.home[MailStore].list_of_request(request_id)
    config = load_agent_config(agent.home)
    names = {mail.connection for mail in mails} & {each.mailbox for each in config.routines}
    for connection in (each for each in config.connections if each.name in names):
        try:
            with closing(cast(_Mailbox, opener(connection))) as transport:
                transport.poll_threads(mails)
        except NotSentError:  # The routine's own polls report a lasting problem.
            return _UNREADABLE.format(f"the mailbox {connection.name}")
    return ""
