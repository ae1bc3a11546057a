"""The dashboard's pages of the user's mail with all peers but the user's own agents."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing

from peer.agents.requests.records import TeamRecords, list_own_agents
from peer.bus.mail.message import Message
from peer.home.storage.mail.messages import StoredMessage
from peer.home.text import Row
from peer.interfaces.api.peer import Peer
from peer.interfaces.reading import open_mailbox
from peer.interfaces.web import filters, requests
from peer.interfaces.web.mail import excerpts, recipients
from peer.interfaces.web.mail.delivery import list_deliveries
from peer.interfaces.web.models import Form, Page, PageRequest
from peer.interfaces.web.paging import choose_paging, parse_number
from peer.trust.governance.authorization import get_authorization
from soma_protocol.errors import NotFoundError
from soma_protocol.page import ALL
from soma_protocol.relay import linked_clusters

COMPOSE_PATH = "/messages/new"
MAX_CONVERSATIONS = 20  # On one page.
MAX_THREAD_BYTES = 80_000
_MAX_PARTICIPANTS = 5


def list_conversations(peer: Peer, start: int | None, limit: int) -> list[Row]:
    """Return the rows of the conversations from an index on, latest first."""
    agents = list(map(peer.local.full_address, list_own_agents(peer.local)))
    latest = open_mailbox(peer).list_conversations(start or 0, limit, agents)
    deliveries = list_deliveries(peer.local, (last.id for last in latest))
    return [
        {
            "names": list(map(_name_recipient, last.details["participants"])),
            "thread": last.thread,
            "id": last.id,
            "at": last.at,
            "text": last.text[:160] or last.kind,
            "is_new": bool(last.details["unread"]),
            "delivery": deliveries.get(last.id),
            "total": last.details["total"],
        }
        for last in latest
    ]


def build_messages_page(peer: Peer, request: PageRequest) -> Page:
    """Build the page that lists the conversations, and shows the chosen or the latest one.

    The shown messages of a chosen conversation are marked as read, except direct questions. A
    message from or to one of the user's agents is shown in its request instead.
    """
    agents = list_own_agents(peer.local)
    message_id = request.path.get("id")
    chosen = peer.message(message_id) if message_id else None
    if chosen and {chosen.sender, chosen.to}.intersection(agents):
        return requests.build_request_page(peer, request)
    start = max(parse_number(request.query.get("page", "1")) - 1, 0) * MAX_CONVERSATIONS
    rows = list_conversations(peer, start, MAX_CONVERSATIONS)
    counted = rows or (list_conversations(peer, 0, 1) if start else [])
    paging = choose_paging(request, counted[0]["total"] if counted else 0, MAX_CONVERSATIONS)
    if paging.start != start:
        rows = list_conversations(peer, paging.start, MAX_CONVERSATIONS)
    shown_id = chosen.id if chosen else next((row["id"] for row in rows), "")
    thread = _describe_thread(peer, request, shown_id) if shown_id else None
    trace_id = request.query.get("trace")
    values = {
        "agents": agents,
        "conversations": rows,
        "paging": paging,
        "is_open": chosen is not None,
        "thread": thread,
        "trace": peer.trace(trace_id) if trace_id else None,
    }
    subject = thread["subject"] if thread and chosen else ""
    return Page("messages.html", "Messages", subject or "Messages", values)


def _describe_thread(peer: Peer, request: PageRequest, message_id: str) -> Row:
    """Describe the part of a thread that the query chooses, or else the one with a message."""
    mailbox, chosen = open_mailbox(peer), peer.home.messages.get(message_id)
    thread = peer.home.messages.list_thread(chosen.thread)
    newest_first = [each for each in reversed(thread) if each.kind != "completion"] or [chosen]
    position = next((i for i, each in enumerate(newest_first) if each.id == chosen.id), 0)
    query = {"part": str(position // excerpts.MAX_MESSAGES + 1), **request.query}
    paging = choose_paging(
        request._replace(query=query), len(newest_first), excerpts.MAX_MESSAGES, "part"
    )
    messages = mailbox.to_messages([*paging.select(newest_first)][::-1])
    if request.is_seen and request.path:
        requests.mark_shown(peer, (message.id for message in messages if not message.read))
    first = mailbox.to_message(newest_first[-1])
    names = [*map(_name_author, [first, *messages]), _name_recipient(first.to)]
    names = list(dict.fromkeys("you" if name == peer.name else name for name in names))
    if len(names) > _MAX_PARTICIPANTS:
        names = [", ".join(names[:_MAX_PARTICIPANTS]), "others"]
    return {
        "id": chosen.thread,
        "chosen_id": chosen.id,
        "subject": filters.format_title(first.text),
        "participants": names,
        "paging": paging,
        "messages": excerpts.fit_messages(
            messages, lambda _: excerpts.render_plain, MAX_THREAD_BYTES
        ),
        "name_author": _name_author,
        "deliveries": list_deliveries(peer.local, (message.id for message in messages)),
        "reply": _describe_reply(peer, chosen, newest_first),
    }


def _describe_reply(
    peer: Peer, chosen: StoredMessage, newest_first: Sequence[StoredMessage]
) -> Row | None:
    """Describe the form that writes to the other party of a message, or return None.

    That party depends only on the message, so no later one can redirect a text that is being typed.
    """
    address = chosen.audience if chosen.is_local else chosen.author
    name = peer.local.short_name(address)
    received = (each for each in newest_first if each.author == address and not each.is_local)
    parent = next((each for each in received if each.agent or not each.is_internal), None)
    if parent is None and (address == ALL or not chosen.is_local):
        return None
    if parent and "@" in name and parent.audience == ALL and parent.kind != "question":
        return None  # Of another cluster's publications, only questions take replies.
    refusal = "" if address == peer.local.address else recipients.find_refusal(peer.local, name)
    return {
        "to": name,
        "label": open_mailbox(peer).to_message(parent).sender_label if parent else name,
        "parent_id": (parent or chosen).id,
        "is_follow_up": parent is None,
        "refusal": recipients.find_sending_obstacle(peer.local) or refusal,
    }


def _name_author(message: Message) -> str:
    return "you" if message.is_by_local_user else message.sender_label


def _name_recipient(name: str) -> str:
    return "all peers" if name == ALL else name


def read_message(peer: Peer, query: Form, id: str) -> tuple[bytes, str]:
    """Return the whole text and the actions of a message of the user or of one of their agents.

    Raises:
        NotFoundError: This machine has no such message.
    """
    with closing(TeamRecords(peer.local)) as records:
        if (mail := records.find_mail(id)) is None:
            raise NotFoundError("the message has been erased, or is not on this machine")
    message = mail.message
    # The actions come first, so that the text cannot imitate them.
    actions = [f"Action {line}" for line in message.action_lines]
    heading = f"Message from {message.sender_label}:"
    return excerpts.serve_text("\n".join([*actions, heading, "", message.text]))


def build_compose_page(peer: Peer, request: PageRequest) -> Page:
    """Build the page with the form for a new message, optionally `to` a name or an address."""
    host, to = peer.local, request.query.get("to", "").strip()
    authorization, groups = get_authorization(host), recipients.group_recipients(host)
    names = [name for group in groups.values() for name in group]
    refusal = recipients.find_refusal(host, to) if to and to not in names else ""
    if to and to not in names and not refusal:
        groups = {"Chosen address": [to], **groups}
    members = authorization.roster.members if authorization.roster else ()
    values = {
        "groups": groups,
        "to": to,
        "refusal": refusal,
        "obstacle": recipients.find_sending_obstacle(host),
        "has_links": any(member.active and linked_clusters(member.roles) for member in members),
        # An agent's final text is sent only as the answer to a question.
        "is_question": any(map(authorization.get_host, [to] if to else names)),
    }
    return Page("compose.html", "Messages", "New message", values)
