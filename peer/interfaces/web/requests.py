"""The dashboard's list of requests, and the tree of one with its timeline."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import closing, suppress

from peer.agents.connections.store import CALL
from peer.agents.requests.models import NEEDS_OWNER, RequestTrace, Span
from peer.agents.requests.records import TeamRecords, list_own_agents
from peer.agents.requests.tree import list_requests, trace_request
from peer.bus.mail.attachments import join_attachments
from peer.bus.mail.sender import find_message, load_readable_head
from peer.home.local_peer import LocalPeer
from peer.home.text import Row
from peer.interfaces.api.peer import Peer
from peer.interfaces.web import filters, stewards
from peer.interfaces.web.models import Form, Page, PageRequest
from peer.trust.approvals.decisions import list_pending
from peer.trust.governance.authorization import get_authorization
from soma_protocol.errors import NotFoundError, SomaError, UsageError
from soma_protocol.page import ALL

MAX_REQUESTS = 25
_MAX_UNREAD = 500
# Any other file is only downloaded, so that none can run as a page of the dashboard.
_IMAGE_TYPES = {b"\x89PNG\r\n\x1a\n": "image/png", b"\xff\xd8\xff": "image/jpeg"}


def describe_requests(peer: Peer, limit: int, agent: str = "", until_ms: int = 1 << 62) -> Row:
    """Return the fields of a `RequestPage`, and as `new_ids` the requests with unread mail."""
    page = list_requests(peer.local, limit, agent=agent, until_ms=until_ms)
    inbox = peer.home.messages.list_inbox(include_read=False, limit=_MAX_UNREAD)
    unread = {message.id for message in inbox}
    new_ids = {trace.id for trace in page.requests if unread.intersection(_list_message_ids(trace))}
    return page._asdict() | {"new_ids": new_ids}


def _list_message_ids(trace: RequestTrace) -> list[str]:
    return [span.id for span in trace.root.walk() if span.kind == "message"]


def build_requests_page(peer: Peer, request: PageRequest) -> Page:
    """Build the list of the requests of all agents, or of the one that `agent` names."""
    agent, names = request.query.get("agent", ""), list_own_agents(peer.local)
    if agent and agent not in names:
        raise NotFoundError(f"you have no agent named {agent}", "list them with `peer agent list`")
    listing = describe_requests(
        peer, MAX_REQUESTS, agent, parse_number(request.query.get("until", "9" * 15))
    )
    values = {"listing": listing, "agent": agent, "names": names}
    return Page("requests.html", "Requests", "Requests", values)


def parse_number(text: str) -> int:
    """Return a natural number from an address, or raise `UsageError`."""
    if not (text.isdecimal() and len(text) <= 15):
        raise UsageError("the address has an invalid number", "follow a link of the dashboard")
    return int(text)


def build_request_page(peer: Peer, request: PageRequest) -> Page:
    """Build the page of the request that contains a message or a turn.

    Raises:
        NotFoundError: This machine has no such request.
    """
    trace = trace_request(peer.local, request.path["id"])
    if trace is None:
        raise NotFoundError("this machine has no such request", "choose one under Requests")
    if request.is_seen:
        mark_shown(peer, _list_message_ids(trace))
    agents = list_own_agents(peer.local)
    waiting = [span for span in trace.root.walk() if span.state == NEEDS_OWNER]
    approvals = [
        approval
        for approval in list_pending(peer.local)
        if any(
            approval.agent == span.actor
            and approval.text.startswith(f"{span.title}\n{span.text}".rstrip("…\n"))
            for span in waiting
            if span.kind == CALL
        )
    ]
    values = {
        "trace": trace,
        "agents": agents,
        "machines": {name: get_authorization(peer.local).get_host(name) for name in agents},
        "reply": _find_last_reply(trace.root, agents),
        "approvals": approvals,
        "questions": [span for span in waiting if span.to and span.to not in agents],
        "steward": stewards.find_local_steward(peer),
    }
    title = filters.format_title(trace.root.text or trace.root.title)
    return Page("request.html", "Requests", title, values)


def _find_last_reply(root: Span, agents: Sequence[str]) -> Span | None:
    """Return the latest message with which the first agent has replied or reported."""
    replies = [
        span
        for child in root.children
        for span in (child, *child.children)
        if span.to and span.text and span.state == "done"
        if (span.to == root.actor if root.to else span.to not in (ALL, *agents))
    ]
    return replies[-1] if replies else None


def mark_shown(peer: Peer, ids: Iterable[str]) -> None:
    """Mark the user's own copies of some messages as read, except direct questions."""
    messages = []
    for item_id in ids:
        with suppress(NotFoundError):
            messages.append(peer.message(item_id))
    peer.mark_read(
        message
        for message in messages
        if not message.read and (message.kind != "question" or message.to == ALL)
    )


def read_file(peer: Peer, query: Form, id: str, number: str, name: str) -> tuple[bytes, str]:
    """Return the content and media type of the attachment with a `number`, from 0, of a message.

    The `name` is only for the browser.

    Raises:
        NotFoundError: Neither the user nor an agent of this machine has the file.
    """
    index = parse_number(number)

    def read(holder: LocalPeer) -> bytes | None:
        message = find_message(holder, id) if holder.folder else None
        head = load_readable_head(message) if message else None
        if head and index < len(head.attachments):
            with suppress(SomaError):
                return join_attachments(holder, [head.attachments[index]])
        return None

    with closing(TeamRecords(peer.local)) as records:
        for holder in (peer.name, *records.agents):
            if (data := records.read(holder, read)) is not None:
                types = (kind for start, kind in _IMAGE_TYPES.items() if data.startswith(start))
                return data, next(types, "application/octet-stream")
    raise NotFoundError(
        "this machine does not have the file",
        "unless it has expired, open this page on the machine of its sender or recipient",
    )
