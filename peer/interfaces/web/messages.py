"""The dashboard's pages of conversations: the user's own, and those of the user's agents.

The query parameter `agent` selects an agent's mailbox. That is only read: nothing in it is marked
as read, because the agent's next turn would miss it, and no reply is sent in the agent's name.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from peer.agents.status import list_agents, open_agent_records
from peer.bus.mail.message import Message
from peer.home.text import Row
from peer.interfaces.api.peer import Peer
from peer.interfaces.reading import open_mailbox
from peer.interfaces.views.status import list_neighbours
from peer.interfaces.web import filters
from peer.interfaces.web.models import Page, PageRequest
from peer.trust.governance.authorization import get_authorization
from soma_protocol.errors import NotFoundError

MAX_CONVERSATIONS = 40
MAX_THREAD_MESSAGES = 100


def describe_conversation(latest: Message, agent: str = "") -> Row:
    """Return the row of a conversation in a list.

    Args:
        latest: A result of `Mailbox.list_conversations`.
        agent: The name of the agent from whose mailbox it comes, or "" for the user's.
    """
    names = ["all peers" if name == "all" else name for name in latest.details["participants"]]
    return {
        "names": list(dict.fromkeys([agent, *names] if agent else names)),
        "thread": latest.thread,
        "path": f"/messages/{latest.id}" + (f"?agent={agent}" if agent else ""),
        "at": latest.at,
        "text": latest.text[:160] or latest.kind,
        "is_new": bool(latest.details["unread"]) and not agent,
    }


@contextmanager
def _open_mailbox(peer: Peer, agent: str) -> Iterator[Peer]:
    """Yield the agent with a name, or `peer` itself for "".

    Raises:
        NotFoundError: This machine has neither such an agent nor a copy of it.
    """
    if not agent:
        yield peer
        return
    with open_agent_records(peer.local, agent) as local:
        if local is None:
            raise NotFoundError(
                f"this machine has no copy of {agent}, so its mail cannot be read here",
                "run `peer web` on its machine",
            )
        yield Peer.from_local(local)


def build_messages_page(peer: Peer, request: PageRequest) -> Page:
    """Build the page that lists a mailbox's conversations, and shows the chosen or the latest one.

    The user's messages in a chosen conversation are marked as read, except direct questions.
    """
    agent = request.query.get("agent", "")
    message_id = request.path.get("id")
    trace_id = request.query.get("trace")
    with _open_mailbox(peer, agent) as mailbox:
        thread = mailbox.thread(message_id) if message_id else []
        unread = [message for message in thread if not (message.read or _awaits_answer(message))]
        if unread and request.is_seen and not agent:
            peer.mark_read(unread)
        before = request.query.get("before")
        before_row_id = mailbox.home.messages.get(before).row_id if before else None
        latest = open_mailbox(mailbox).list_conversations(before_row_id, MAX_CONVERSATIONS)
        if latest and not message_id:
            thread = mailbox.thread(latest[0].id)
        is_copy = bool(agent) and mailbox.local.folder is None  # It has no pages or receipts.
        trace = mailbox.trace(trace_id) if trace_id and not is_copy else None
    received = [
        message
        for message in thread
        if message.trust != "own" or (message.to == peer.name and not message.is_by_local_user)
    ]

    own_names = {peer.name: "you", "all": "all peers"}
    recipients = [own_names.get(message.to, message.to) for message in thread[:1]]

    def name_author(message: Message) -> str:
        is_by_user = message.sender_label == peer.name if agent else message.is_by_local_user
        return "you" if is_by_user else message.sender_label

    values = {
        "agent": agent,
        "agents": list_agents(peer.local),
        "conversations": [describe_conversation(message, agent) for message in latest],
        "older": latest[-1].id if len(latest) == MAX_CONVERSATIONS else None,
        "is_open": bool(message_id),
        "thread": thread[-MAX_THREAD_MESSAGES:],
        "message_count": len(thread),
        "name_author": name_author,
        "participants": list(dict.fromkeys([*map(name_author, thread), *recipients])),
        "reply_to": received[-1] if received and not agent else None,
        "trace": trace,
        "is_copy": is_copy,
    }
    subject = filters.format_title(thread[0].text) if message_id and thread else ""
    return Page("messages.html", "Messages", subject or "Messages", values)


def _awaits_answer(message: Message) -> bool:
    return message.kind == "question" and message.to != "all"


def build_compose_page(peer: Peer, request: PageRequest) -> Page:
    """Build the page with the form for a new message."""
    names = [neighbour.name for neighbour in list_neighbours(peer.local) if not neighbour.left]
    to = request.query.get("to", "")
    # An agent's final text is sent only as the answer to a question.
    is_question = any(map(get_authorization(peer.local).get_host, [to] if to else names))
    values = {"names": names, "to": to, "is_question": is_question}
    return Page("compose.html", "Messages", "New message", values)
