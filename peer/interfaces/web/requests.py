"""The dashboard's board of requests, and the page of one with its tree."""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter
from collections.abc import Iterable, Sequence
from contextlib import closing, suppress
from functools import partial
from typing import NamedTuple

from peer.agents.requests.board import RequestSummary, find_request, load_board
from peer.agents.requests.models import NEEDS_OWNER, RequestTrace, Span
from peer.agents.requests.records import TeamRecords, list_own_agents
from peer.agents.requests.store import RequestStore
from peer.agents.requests.tree import trace_request
from peer.home.local_peer import LocalPeer
from peer.home.sanitize import sanitize_text
from peer.home.text import Row
from peer.interfaces.api.peer import Peer
from peer.interfaces.operation import find_operation
from peer.interfaces.orders import peek_work
from peer.interfaces.request_commands import find_joinable_request
from peer.interfaces.views.requests import (
    RequestNode,
    group_by_goal,
    load_goal_texts,
    nest_requests,
)
from peer.interfaces.web import filters, stewards
from peer.interfaces.web.mail.delivery import list_deliveries
from peer.interfaces.web.models import Page, PageRequest
from peer.interfaces.web.paging import (
    Paging,
    choose_paging,
    choose_weighted_paging,
    measure_html,
)
from peer.trust.approvals.decisions import list_in_transit, list_pending
from peer.trust.governance.authorization import get_authorization
from soma_protocol.errors import NotFoundError, UsageError
from soma_protocol.messages import ControlAction
from soma_protocol.page import ALL

_TEXT_PART_CHARS = 6_000  # A longer text is paged.
_REQUESTS_PER_PAGE = 30
_UNREAD_PER_PAGE = 15
_DECISIONS_PER_PAGE = 5
_STEP_BYTES = 900  # The markup of a step without its texts.
_TREE_BYTES = 60_000
_VIEWS = {"open": "Open", "failed": "Failed", "goals": "By goal", "finished": "Finished"}
_PARTS: dict[ControlAction, str] = {"show": "Details", "log": "Log", "diff": "Changes"}


class _Step(NamedTuple):
    """A span with its place in the tree.

    Attributes:
        key: The id of its element, which stays while other steps are added.
        ancestors: The steps above it, from the root.
    """

    span: Span
    key: str
    ancestors: tuple[_Step, ...]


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
    listed = [
        each
        for each in board.requests
        if view != "finished" or each.is_finished
        if view != "failed" or each.state == "failed"
    ]
    goal_texts = load_goal_texts(host) if view == "goals" else {}
    groups = group_by_goal(host, listed, [*goal_texts]) if view == "goals" else []
    trees = [node for group in groups for node in group.nodes] or nest_requests(listed)
    rows = _flatten(trees)
    paging = choose_paging(request, len(rows), _REQUESTS_PER_PAGE)
    shown = paging.select(rows)
    values: Row = {
        "view": view,
        "views": _VIEWS,
        "agent": agent,
        "names": names,
        "gaps": board.gaps,
        "paging": paging,
        "nodes": nest_requests(shown),
        "groups": [
            (group, nest_requests(members))
            for group in groups
            if (members := [each for each in shown if (each.goal or "") == group.goal])
        ],
        "idle_groups": [group for group in groups if not group.nodes],
        "goal_texts": goal_texts,
        "paginate": partial(choose_paging, request),
    }
    values |= _list_unread(peer, request, [agent] if agent else names)
    return Page("requests.html", "Requests", "Requests", values)


def _flatten(nodes: Iterable[RequestNode]) -> list[RequestSummary]:
    return [request for node in nodes for _, request in node.walk()]


def _list_unread(peer: Peer, request: PageRequest, agents: Sequence[str]) -> Row:
    store, authors = peer.home[RequestStore], [*map(peer.local.full_address, agents)]
    paging = choose_paging(request, store.count_unread(authors), _UNREAD_PER_PAGE, "unread")
    ids = store.list_unread_ids(authors, paging.start, paging.size)
    return {"unread": [*map(peer.message, ids)], "unread_paging": paging}


def describe_open_requests(peer: Peer, limit: int, agent: str = "") -> Row:
    """Return the first `limit` requests as `nodes`, and the `count`, `omitted_count` and `gaps`."""
    board = load_board(peer.local, agent=agent)
    rows = _flatten(nest_requests(board.requests))
    return {
        "nodes": nest_requests(rows[:limit]),
        "count": len(board.requests),
        "omitted_count": len(rows[limit:]),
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
    agents = list_own_agents(peer.local)
    waiting = [span for span in trace.root.walk() if span.state == NEEDS_OWNER]
    board = load_board(peer.local)
    ids = {trace.id, *_list_message_ids(trace)} - {span.request for span in trace.root.walk()}
    awaited_ids = {
        wait.id for each in board.requests if each.id in ids for wait in each.waiting_for
    }
    undecided = [*list_pending(peer.local), *list_in_transit(peer.local)]
    approvals = [each for each in undecided if each.id in awaited_ids]
    root = trace.root
    reply_to = ""
    with suppress(NotFoundError, UsageError):
        reply_to = find_joinable_request(peer.local, trace.id).agent
    reply = _find_last_reply(root, agents)
    steps = _list_steps(root)
    paging = _choose_steps(request, steps)
    shown = paging.select(steps)
    if request.is_seen:
        spans = [*(step.span for step in shown), *filter(None, [reply])]
        mark_shown(peer, [span.id for span in spans if span.kind == "message"])
    with closing(TeamRecords(peer.local)) as records:
        mail = records.find_mail(reply.id, reply.actor) if reply else None
    values = {
        "trace": trace,
        "paging": paging,
        "steps": _nest_steps(shown),
        "deliveries": list_deliveries(peer.local, [step.span.id for step in shown if step.span.to]),
        "shown_keys": {step.key for step in shown},
        "paginate": partial(choose_paging, request),
        "decisions_per_page": _DECISIONS_PER_PAGE,
        "text_part_chars": _TEXT_PART_CHARS,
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


def _list_steps(root: Span) -> list[_Step]:
    """Return the steps of a tree, each before its children."""
    steps: list[_Step] = []
    counts = Counter[str]()

    def add(span: Span, ancestors: tuple[_Step, ...]) -> None:
        parent_key = ancestors[-1].key if ancestors else "step"
        name = f"step-{span.actor}-{span.id}" if span.id else parent_key
        counts[name] += 1
        step = _Step(span, name if counts[name] == 1 else f"{name}_{counts[name]}", ancestors)
        steps.append(step)
        for child in span.children:
            add(child, (*ancestors, step))

    add(root, ())
    return steps


def _choose_steps(request: PageRequest, steps: Sequence[_Step]) -> Paging:
    """Return the requested part of a tree, or else the one with the message in the address."""
    weights = [
        _STEP_BYTES
        + sum(measure_html(text[:_TEXT_PART_CHARS]) for text in (step.span.text, step.span.result))
        for step in steps
    ]
    paging = choose_weighted_paging(request, weights, _TREE_BYTES)
    ids = [step.span.id for step in steps]
    if paging.parameter in request.query or request.path["id"] not in ids:
        return paging
    return paging._replace(number=bisect_right(paging.starts, ids.index(request.path["id"])))


def _nest_steps(steps: Sequence[_Step]) -> dict[str, list[_Step]]:
    """Return some steps and their ancestors by their parent's key, which is "" for the root."""
    children: dict[str, list[_Step]] = {}
    for step in (*steps[0].ancestors, *steps):
        children.setdefault(step.ancestors[-1].key if step.ancestors else "", []).append(step)
    return children


def _build_task_page(host: LocalPeer, task: RequestSummary, request: PageRequest) -> Page:
    """Build the page of another machine's task, with the `part` that its holder has sent."""
    chosen = [name for name in _PARTS if name == request.query.get("part")]
    part = (chosen or [*_PARTS])[0]
    reading = peek_work(host, task, part, may_ask=request.is_seen)
    values = {
        "task": task,
        "part": part,
        "parts": _PARTS,
        "warnings": reading.warnings,
        "output": "\n".join(map(sanitize_text, reading.lines)),
        "paginate": partial(choose_paging, request),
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
