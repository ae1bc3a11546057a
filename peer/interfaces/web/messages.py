"""The dashboard's pages of the user's mail with all peers but the user's own agents."""

from __future__ import annotations

from peer.agents.requests.records import list_own_agents
from peer.bus.mail.message import Message
from peer.home.text import Row
from peer.interfaces.api.peer import Peer
from peer.interfaces.reading import open_mailbox
from peer.interfaces.views.status import list_neighbours
from peer.interfaces.web import filters, requests
from peer.interfaces.web.models import Page, PageRequest
from peer.trust.governance.authorization import get_authorization

MAX_CONVERSATIONS = 40
MAX_THREAD_MESSAGES = 100


def list_conversations(peer: Peer, before_row_id: int | None, limit: int) -> list[Row]:
    """Return the rows of the latest conversations, optionally before a message's row id."""
    agents = list(map(peer.local.full_address, list_own_agents(peer.local)))
    return [
        {
            "names": [
                "all peers" if name == "all" else name for name in last.details["participants"]
            ],
            "thread": last.thread,
            "id": last.id,
            "at": last.at,
            "text": last.text[:160] or last.kind,
            "is_new": bool(last.details["unread"]),
        }
        for last in open_mailbox(peer).list_conversations(before_row_id, limit, agents)
    ]


def build_messages_page(peer: Peer, request: PageRequest) -> Page:
    """Build the page that lists the conversations, and shows the chosen or the latest one.

    The messages in a chosen conversation are marked as read, except direct questions. A message
    from or to one of the user's agents is shown in its request instead.
    """
    agents = list_own_agents(peer.local)
    message_id = request.path.get("id")
    trace_id = request.query.get("trace")
    chosen = peer.message(message_id) if message_id else None
    if chosen and {chosen.sender, chosen.to}.intersection(agents):
        return requests.build_request_page(peer, request)
    thread = peer.thread(message_id) if message_id else []
    if request.is_seen:
        requests.mark_shown(peer, (message.id for message in thread if not message.read))
    before = request.query.get("before")
    before_row_id = peer.home.messages.get(before).row_id if before else None
    latest = list_conversations(peer, before_row_id, MAX_CONVERSATIONS)
    if latest and not message_id:
        thread = peer.thread(latest[0]["id"])
    received = [
        message
        for message in thread
        if message.trust != "own" or (message.to == peer.name and not message.is_by_local_user)
    ]

    own_names = {peer.name: "you", "all": "all peers"}
    recipients = [own_names.get(message.to, message.to) for message in thread[:1]]

    def name_author(message: Message) -> str:
        return "you" if message.is_by_local_user else message.sender_label

    values = {
        "agents": agents,
        "conversations": latest,
        "older": latest[-1]["id"] if len(latest) == MAX_CONVERSATIONS else None,
        "is_open": bool(message_id),
        "thread": thread[-MAX_THREAD_MESSAGES:],
        "message_count": len(thread),
        "name_author": name_author,
        "participants": list(dict.fromkeys([*map(name_author, thread), *recipients])),
        "reply_to": received[-1] if received else None,
        "trace": peer.trace(trace_id) if trace_id else None,
    }
    subject = filters.format_title(thread[0].text) if message_id and thread else ""
    return Page("messages.html", "Messages", subject or "Messages", values)


def build_compose_page(peer: Peer, request: PageRequest) -> Page:
    """Build the page with the form for a new message."""
    names = [neighbour.name for neighbour in list_neighbours(peer.local) if not neighbour.left]
    to = request.query.get("to", "")
    # An agent's final text is sent only as the answer to a question.
    is_question = any(map(get_authorization(peer.local).get_host, [to] if to else names))
    values = {"names": names, "to": to, "is_question": is_question}
    return Page("compose.html", "Messages", "New message", values)
