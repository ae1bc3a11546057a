"""The dashboard's board of requests, and the page of one with its tree."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import closing, suppress

from peer.agents.requests.board import RequestSummary, find_request, load_board
from peer.agents.requests.models import NEEDS_OWNER, RequestTrace, Span
from peer.agents.requests.records import TeamRecords, list_own_agents
from peer.agents.requests.tree import trace_request
from peer.agents.turns.states import FINISHED_STATES
from peer.home.local_peer import LocalPeer
from peer.home.sanitize import sanitize_text
from peer.home.text import Row
from peer.interfaces.api.peer import Peer
from peer.interfaces.operation import find_operation
from peer.interfaces.orders import peek_work
from peer.interfaces.request_commands import find_joinable_request
from peer.interfaces.views.requests import group_by_goal, load_goal_texts, nest_requests
from peer.interfaces.web import filters, stewards
from peer.interfaces.web.models import Page, PageRequest
from peer.interfaces.web.paging import parse_number
from peer.trust.approvals.decisions import list_pending
from peer.trust.governance.authorization import get_authorization
from soma_protocol.errors import NotFoundError, UsageError
from soma_protocol.messages import ControlAction
from soma_protocol.page import ALL

MAX_FINISHED = 50  # On one page.
_MAX_UNREAD = 50
_VIEWS = {"open": "Open", "goals": "By goal", "finished": "Finished"}
_PARTS: dict[ControlAction, str] = {"show": "Details", "log": "Log", "diff": "Changes"}


def _list_message_ids(trace: RequestTrace) -> list[str]:
    return [span.id for span in trace.root.walk() if span.kind == "message"]


def build_requests_page(peer: Peer, request: PageRequest) -> Page:
    """Build a `view` of the requests of all agents, or of the one that `agent` names."""
    host, query = peer.local, request.query
    agent, names = query.get("agent", ""), list_own_agents(host)
    if agent and agent not in names:
        raise NotFoundError(f"you have no agent named {agent}", "list them with `peer agent list`")
    view = query["view"] if query.get("view") in _VIEWS else "open"
    board = load_board(host, agent=agent, include_finished=view == "finished")
    values: Row = {
        "view": view,
        "views": _VIEWS,
        "agent": agent,
        "names": names,
        "gaps": board.gaps,
        "unread": [
            message
            for message in peer.inbox(offline=True, limit=_MAX_UNREAD)
            if message.sender in names and agent in ("", message.sender)
        ],
    }
    if view == "goals":
        goal_texts = load_goal_texts(host)
        values |= {
            "groups": group_by_goal(host, board.requests, [*goal_texts]),
            "goal_texts": goal_texts,
        }
    elif view == "finished":
        number = parse_number(query.get("page", "0"))
        finished = [each for each in board.requests if each.state in FINISHED_STATES]
        rest = nest_requests(finished)[number * MAX_FINISHED :]
        values |= {"nodes": rest[:MAX_FINISHED], "older": number + 1 if rest[MAX_FINISHED:] else 0}
    else:
        values["nodes"] = nest_requests(board.requests)
    return Page("requests.html", "Requests", "Requests", values)


def describe_open_requests(peer: Peer, limit: int, agent: str = "") -> Row:
    """Return the first `limit` trees as `nodes`, and the `count`, `omitted_count` and `gaps`."""
    board = load_board(peer.local, agent=agent)
    nodes = nest_requests(board.requests)
    return {
        "nodes": nodes[:limit],
        "count": len(board.requests),
        "omitted_count": sum(1 for node in nodes[limit:] for _ in node.walk()),
        "gaps": board.gaps,
    }


def build_request_page(peer: Peer, request: PageRequest) -> Page:
    """Build the page of the request with an ID, or of the one that has a message with it.

    Raises:
        NotFoundError: This machine has no such request.
    """
    with suppress(NotFoundError, UsageError):
        if (row := find_request(peer.local, request.path["id"])).kind != "request":
            return _build_task_page(peer.local, row, request)
    trace = trace_request(peer.local, request.path["id"])
    if trace is None:
        raise NotFoundError("this machine has no such request", "choose one under Requests")
    if request.is_seen:
        mark_shown(peer, _list_message_ids(trace))
    agents = list_own_agents(peer.local)
    waiting = [span for span in trace.root.walk() if span.state == NEEDS_OWNER]
    board = load_board(peer.local)
    ids = {trace.id, *_list_message_ids(trace)} - {span.request for span in trace.root.walk()}
    awaited_ids = {
        wait.id for each in board.requests if each.id in ids for wait in each.waiting_for
    }
    approvals = [each for each in list_pending(peer.local) if each.id in awaited_ids]
    root = trace.root
    reply_to = ""
    with suppress(NotFoundError, UsageError):
        reply_to = find_joinable_request(peer.local, trace.id).agent
    reply = _find_last_reply(root, agents)
    with closing(TeamRecords(peer.local)) as records:
        mail = records.find_mail(reply.id, reply.actor) if reply else None
    values = {
        "trace": trace,
        "summary": next((each for each in board.requests if each.id == trace.id), None),
        "reply_to": reply_to,
        "agents": agents,
        "machines": {name: get_authorization(peer.local).get_host(name) for name in agents},
        "reply": reply,
        "reply_message": mail.message if mail else None,
        "approvals": approvals,
        "questions": [span for span in waiting if span.to and span.to not in agents],
        "steward": stewards.find_local_steward(peer),
    }
    title = filters.format_title(trace.root.text or trace.root.title)
    return Page("request.html", "Requests", title, values)


def _build_task_page(host: LocalPeer, task: RequestSummary, request: PageRequest) -> Page:
    """Build the page of another machine's task, with the `part` that its holder has sent."""
    chosen = [name for name in _PARTS if name == request.query.get("part")]
    part = (chosen or [*_PARTS])[0]
    reading = peek_work(host, task, part, may_ask=request.is_seen)
    values = {
        "task": task,
        "part": part,
        "parts": _PARTS,
        "reading": reading._replace(lines=[*map(sanitize_text, reading.lines)]),
        "can_reject": find_operation("task reject") is not None,
    }
    return Page("held_task.html", "Requests", filters.format_title(task.title), values)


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
