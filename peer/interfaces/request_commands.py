"""The commands `/requests` and `/reply`, which the terminal chat and the bots share.

Each request is a few short lines without columns, so that a phone can wrap them. Cancelling is a
word after `/requests`, because a tap on `/cancel ID` in a chat sends only `/cancel`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from datetime import datetime
from typing import Any

from click import unstyle

from peer.agents.replication.receive import refresh_copies
from peer.agents.requests.board import RequestSummary, find_request, load_board
from peer.agents.requests.orders import check_may_join
from peer.agents.requests.records import list_own_agents
from peer.home.local_peer import LocalPeer
from peer.home.sanitize import sanitize_text
from peer.home.text import format_count, format_duration, format_known_cost, one_line
from peer.interfaces.formatting.output import ID_CHARS
from peer.interfaces.operation import Operation, Result
from peer.interfaces.operations.request import cancel_request, retry_request
from peer.interfaces.orders import find_work, reply_to_task
from peer.interfaces.views.requests import (
    GoalGroup,
    RequestNode,
    group_by_goal,
    load_goal_texts,
    nest_requests,
)
from soma_protocol.errors import UsageError

ARGUMENTS = "[AGENT | goals | cancel ID | retry ID]"
MAX_REQUESTS = 20
MAX_REQUESTS_PER_GOAL = 5
_MAX_WAITS = 3
_MAX_LINE_CHARS = 160
_ORDERS: dict[str, Operation[LocalPeer, ..., Any]] = {
    "cancel": cancel_request,
    "retry": retry_request,
}


def run_requests_command(
    host: LocalPeer,
    arguments: str,
    before_order: Callable[[], None] = lambda: None,
    chat_message: str = "",
) -> str:
    """Run `/requests`, and return the reply as plain text.

    Args:
        host: The user's peer on this machine.
        arguments: The text after the command; see `ARGUMENTS`.
        before_order: Called before a request is cancelled or retried.
        chat_message: The ID of the message, if a bot has received it.

    Raises:
        SomaError: The arguments are invalid, or the order is refused.
    """
    match arguments.lower().split():
        case [verb, request_id] if verb in _ORDERS:
            before_order()
            fields = {"id": request_id.lstrip("#"), "chat_message": chat_message}
            return _format_result(_ORDERS[verb].run(host, fields))
        case [] | ["goals"] as words:
            return _format_board(host, "", is_by_goal=bool(words))
        case [name] if name in list_own_agents(host):
            return _format_board(host, name, is_by_goal=False)
    raise UsageError(f"send /requests {ARGUMENTS}")


def _format_result(result: Result[Any]) -> str:
    return unstyle("\n".join([*result.lines, *result.list_problems()]))


def reply_if_task(
    host: LocalPeer, prefix: str, text: str, *, has_files: bool, chat_message: str = ""
) -> str:
    """Answer or steer the task with an ID and return the outcome, or "" for any other ID."""
    row = find_work(host, prefix)
    if row is None or row.kind == "request":
        return ""
    options = {"chat_message": chat_message} if chat_message else None
    return _format_result(reply_to_task(host, row, text, has_files=has_files, options=options))


def find_joinable_request(host: LocalPeer, prefix: str) -> RequestSummary:
    """Return the request with an ID, to which the user wants to reply.

    Raises:
        NotFoundError: There is no such request.
        UsageError: A reply of the user would not join it (REQUEST-3).
    """
    request = find_request(host, prefix)
    name = f"request {request.id[:ID_CHARS]}"
    if request.state == "cancelled" or request.is_cancelling:
        raise UsageError(f"{name} is cancelled", "write without /reply to start a new one")
    check_may_join(host, request)
    return request


def _format_board(host: LocalPeer, agent: str, *, is_by_goal: bool) -> str:
    refresh_copies(host)
    board = load_board(host, agent=agent)
    now_ms = host.clock.wall_ms()
    blocks = [f"! {gap}" for gap in board.gaps]
    if is_by_goal:
        texts = load_goal_texts(host)
        for group in group_by_goal(host, board.requests, [*texts]):
            blocks.append(_format_goal(group, texts.get(group.goal, ""), now_ms))
            blocks += _format_nodes(group.nodes, MAX_REQUESTS_PER_GOAL, now_ms)
    else:
        blocks += _format_nodes(nest_requests(board.requests), MAX_REQUESTS, now_ms)
    if board.requests:
        blocks.append("Act on one with /requests cancel ID, /requests retry ID or /reply ID TEXT.")
    elif not board.gaps:
        blocks.append("No request is open.")
    return sanitize_text("\n\n".join(blocks))


def _format_goal(group: GoalGroup, text: str, now_ms: int) -> str:
    heading = f"GOAL {group.goal}: {text}".removesuffix(": ") if group.goal else "WITHOUT A GOAL"
    facts = [
        f"{group.request_count} open",
        group.cost,
        f"last progress {_format_age(group.updated_at, now_ms)} ago" if group.nodes else "",
    ]
    return f"{one_line(heading, _MAX_LINE_CHARS)}\n{', '.join(filter(None, facts))}"


def _format_nodes(nodes: Sequence[RequestNode], limit: int, now_ms: int) -> Iterator[str]:
    rows = [row for node in nodes for row in node.walk()]
    for depth, request in rows[:limit]:
        lines = (one_line(line, _MAX_LINE_CHARS) for line in _format_request(request, now_ms))
        yield "↳ " * bool(depth) + "\n".join(lines)
    if omitted := len(rows[limit:]):
        yield f"… and {format_count(omitted, 'more request')}; see `peer request list`"


def _format_request(request: RequestSummary, now_ms: int) -> Iterator[str]:
    """Yield its lines. Each begins with words of the program, so no text can imitate one."""
    state = "cancelling" if request.is_cancelling else request.state
    cost = f" · {format_known_cost(request.cost, request.has_unknown_cost)}" if request.cost else ""
    yield f"{request.id[:ID_CHARS]} {state} · {request.server}{cost}"
    yield f"“{request.title}”"
    if request.reason:
        yield f"- {request.reason}"
    if request.as_of:
        yield f"- {request.age_text}"
    for wait in request.waiting_for[:_MAX_WAITS]:
        yield f"- has waited {_format_age(wait.since, now_ms)} for {wait.text}"
    if omitted := len(request.waiting_for[_MAX_WAITS:]):
        yield f"- and for {omitted} more"


def _format_age(timestamp: str, now_ms: int) -> str:
    return format_duration(max(now_ms / 1000 - datetime.fromisoformat(timestamp).timestamp(), 0))
