"""`peer request`: see what is open on all machines, and cancel or retry it."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Annotated, Any

from peer.agents.board_rows import RequestSummary, describe_wait
from peer.agents.replication.receive import refresh_copies
from peer.agents.requests.board import find_request, load_board
from peer.agents.requests.submission import Claim, take
from peer.home.agent_facts import is_agent_home
from peer.home.caller import get_agent_name
from peer.home.local_peer import LocalPeer
from peer.home.text import format_known_cost, format_minute
from peer.home.untrusted import quote_untrusted
from peer.home.validation import blame_field
from peer.interfaces.formatting import output
from peer.interfaces.formatting.terminal import truncate_line, wrap_line
from peer.interfaces.operation import Note, Result, operation
from peer.interfaces.parameters import ChatMessage, Id, Param, parse_id
from peer.interfaces.views.requests import group_by_goal
from peer.trust.governance.authorization import get_authorization
from soma_protocol.errors import (
    HumanNeededError,
    NotFoundError,
    SomaError,
    TimedOutError,
    UsageError,
)

_WIDTH = 80
_MAX_DEPTH = 6  # Deeper children are not indented further.


@operation(
    "request list",
    callers=("agent", "outsider"),
    is_query=True,
    examples=["peer request list", "peer request list clerk --all"],
)
def list_requests(
    peer: LocalPeer,
    agent: str | None = None,
    *,
    include_finished: Annotated[bool, Param("--all")] = False,
    goal: Annotated[str, Param(metavar="ID")] = "",
) -> Result[Sequence[RequestSummary]]:
    """List the open and failed requests and tasks of all your machines.

    Note: Each says what it waits for. An agent sees its own requests, and those that it has
    started.

    Args:
        include_finished: Also list those that are done or cancelled.
        goal: List only those for this goal of the charter.
    """
    warning = _prepare_view(peer)
    board = load_board(peer, agent=agent or "", goal=goal, include_finished=include_finished)
    authorization = get_authorization(peer)
    if agent and not (board.requests or authorization.get_host(agent)):
        raise NotFoundError(f"there is no agent named {agent[:40]}", "see `peer agent list`")
    if goal and not board.requests and all(each.id != goal for each in authorization.policy.goals):
        raise NotFoundError(f"the charter has no goal {goal[:40]!r}", "see `peer charter show`")
    empty = "No requests" if include_finished else "No open requests"
    lines = _format_board(peer, board.requests) if board.requests else [empty]
    return Result(board.requests, _quote_for_agent(peer, iter(lines)), [warning, *board.gaps])


@operation(
    "request show",
    callers=("agent", "outsider"),
    is_query=True,
    examples=["peer request show k3va"],
)
def show_request(peer: LocalPeer, id: Id) -> Result[RequestSummary]:
    """Show a request or a task, with what it waits for and has led to.

    Note: To add to it, to correct it or to answer it, use `peer message reply ID TEXT`.
    """
    from peer.interfaces.orders import read_work

    warning = _prepare_view(peer)
    request = find_request(peer, id)
    try:
        details = read_work(peer, request, "show")
    except SomaError as error:
        details = Result({}, [], [f"its details are missing: {error}"])
    request = find_request(peer, request.id)  # News of it may have come with the details.
    lines = [*_quote_for_agent(peer, _format_details(request))]
    document = details.value | request.to_json()
    if request.kind == "request" and not is_agent_home(peer.home):
        from peer.agents.requests.tree import trace_request
        from peer.interfaces.formatting.requests import format_request

        trace = trace_request(peer, request.id)
        details = details._replace(lines=format_request(trace) if trace else [])
        document["trace"] = trace and trace.to_json()
    if more := [*details.lines]:
        lines += ["", *more]
    return Result(request, lines, [warning, *details.warnings], json=document)


@operation(
    "request cancel",
    callers=("agent", "outsider", "form"),
    examples=["peer request cancel k3vab2c7 m7qd", "peer request cancel --routine clerk/inbox"],
)
def cancel_request(
    peer: LocalPeer,
    id: Annotated[Sequence[str], Param(metavar="ID", label="IDs")] = (),
    *,
    routine: Annotated[str, Param(metavar="[AGENT/]NAME")] = "",
    chat_message: ChatMessage = "",
) -> Result[Any]:
    """Cancel requests or tasks, with the work that they have started.

    Nothing is undone. Until a machine confirms it, the exit code is 4.

    Note: A turn stops, and its approvals and reminders are withdrawn. Each ID gets a line, and a
    bad one does not stop the others.

    Args:
        routine: This routine's unfinished requests.

    Returns:
        For one ID, its row. Otherwise an object for each, with its `id`, any `error` and the
        `outcome`: `cancelled`, `pending` or `refused`.

    Raises:
        NotFoundError: The only ID is unknown.
        SomaError: Its request is done.
    """
    from peer.agents.requests.orders import give_order
    from peer.interfaces.orders import await_orders, order_work

    if bool(id) == bool(routine):
        raise UsageError("give either IDs or --routine", "see `peer request list`")
    _prepare_view(peer)
    options = {"chat_message": chat_message} if chat_message else None
    if len(id) == 1:
        return order_work(peer, parse_id(id[0]), "cancel", options=options)
    orders, errors = {}, dict[str, SomaError | None]()
    prefixes = dict.fromkeys(id or _list_runs(peer, routine))
    for prefix in prefixes:
        try:
            orders[prefix] = give_order(peer, parse_id(prefix), "cancel", options=options)
        except SomaError as error:
            errors[prefix] = error
    results = dict(zip(orders, await_orders(peer, [*orders.values()]), strict=True))
    errors |= {prefix: result.error for prefix, result in results.items()}
    ids = {prefix: result.value.id for prefix, result in results.items()}
    pending = {prefix for prefix, result in results.items() if result.value.state != "cancelled"}
    return _report_cancellations(
        [(ids.get(each, each), errors[each], each in pending) for each in prefixes]
    )


@blame_field("routine")
def _list_runs(peer: LocalPeer, routine: str) -> list[str]:
    """Return the ids of the open and failed requests of the routine `[AGENT/]NAME`."""
    agent, _, name = routine.rpartition("/")
    runs = [each for each in load_board(peer, agent=agent).requests if each.routine == name != ""]
    if not runs:
        raise NotFoundError(f"{routine[:80]!r} has no open request", "see `peer request list`")
    if len({each.agent for each in runs}) > 1:
        raise UsageError("several agents have that routine", f"write {runs[0].agent}/{name}")
    return [each.id for each in runs]


def _report_cancellations(outcomes: Sequence[tuple[str, SomaError | None, bool]]) -> Result[Any]:
    """Return the result for each id with its error, and whether it is still open."""
    rows, lines = [], []
    for id, error, is_open in outcomes:
        is_refused = error and not isinstance(error, TimedOutError)
        outcome = "refused" if is_refused else "pending" if is_open or error else "cancelled"
        rows.append({"id": id, "outcome": outcome, "error": error and str(error)})
        line = f"{id[: output.ID_CHARS]}  {outcome}" + (f": {error.problem}" if error else "")
        lines.append(output.sanitize_line(line))
    codes = [error.exit_code for _, error, _ in outcomes if error]
    failure = SomaError(f"{len(codes)} of {len(rows)} are not cancelled", "see each one's line")
    # A refusal comes first, because 4 says that nothing more needs doing.
    failure.exit_code = min(codes, key=TimedOutError.exit_code.__eq__, default=0)
    return Result(rows, lines, error=failure if codes else None)


@operation(
    "request retry", callers=("agent", "outsider", "form"), examples=["peer request retry k3vab2c7"]
)
def retry_request(
    peer: LocalPeer, id: Id, *, chat_message: ChatMessage = ""
) -> Result[RequestSummary]:
    """Queue failed or unanswered work again.

    A request's earlier changes are not repeated.

    Raises:
        NotFoundError: The ID is unknown.
        SomaError: The request has not failed.
    """
    from peer.interfaces.orders import order_work

    _prepare_view(peer)
    options = {"chat_message": chat_message} if chat_message else None
    return order_work(peer, id, "retry", options=options)


@operation("request take", callers=("agent", "form"), examples=["peer request take k3vab2c7"])
def take_request(peer: LocalPeer, id: Id) -> Result[Claim]:
    """Claim a request that is offered.

    The exit code is 4 until the requester's machine confirms the claim; do not start before that.

    Note: The first claim wins, and the request then arrives as a question. After exit code 4, run
    this again later.

    Raises:
        NotFoundError: The ID is unknown.
        SomaError: Another member has the request, or it is no longer offered.
    """
    if is_agent_home(peer.home):
        claim = take(peer, id)
        return Result(claim, [Note("claimed; do not start now. If you get it, it wakes you")])
    from peer.interfaces.orders import exchange_mail, poll

    _prepare_view(peer)
    exchange_mail(peer, [])
    poll(peer, lambda: take(peer, id).state == "confirmed", [])
    if (claim := take(peer, id)).state == "confirmed":
        hint = f"answer it with `peer message reply {claim.id[: output.ID_CHARS]} TEXT`"
        return Result(claim, [Note(f"the request is yours; {hint}")])
    problem = f"the claim waits for {claim.requester} to confirm it"
    return Result(claim, [], error=TimedOutError(problem, "do not start; run this again later"))


def _prepare_view(peer: LocalPeer) -> str | None:
    if not is_agent_home(peer.home) and (peer.caller.is_agent or get_agent_name(peer.caller)):
        raise HumanNeededError("only the user can see the requests of the user's agents")
    return refresh_copies(peer)


def _quote_for_agent(peer: LocalPeer, lines: Iterator[str]) -> Iterator[str]:
    if not is_agent_home(peer.home):
        return lines
    return map(quote_untrusted, map(output.unstyle, lines))


def _format_board(peer: LocalPeer, requests: Sequence[RequestSummary]) -> Iterator[str]:
    """Yield the requests by goal, each child below its parent."""
    for group in group_by_goal(peer, requests):
        if group.goal or group.request_count < len(requests):
            name = f"Goal {output.sanitize_line(group.goal)}" if group.goal else "Without a goal"
            facts = group.cost, f"last progress {format_minute(group.updated_at)} UTC"
            yield f"{output.bold(name)}: {', '.join(filter(None, facts))}"
        for node in group.nodes:
            for depth, request in node.walk():
                yield from _format_entry(request, "  " * min(depth, _MAX_DEPTH))


def _format_entry(request: RequestSummary, indent: str) -> Iterator[str]:
    state = "cancelling" if request.is_cancelling else request.state
    title = output.sanitize_line(f"{request.server}: {request.title}")
    line = f"{indent}{output.sanitize_line(request.id[: output.ID_CHARS])}  {state:<9}  {title}"
    yield truncate_line(line, output.get_terminal_width() or _WIDTH)
    yield from _format_waits(request, indent + " " * (output.ID_CHARS + 2))


def _format_waits(request: RequestSummary, indent: str) -> Iterator[str]:
    texts = [text for text in (request.reason, request.age_text) if text]
    texts += (
        f"waits for {describe_wait(wait)}, since {format_minute(wait.since)} UTC"
        for wait in request.waiting_for
    )
    width = (output.get_terminal_width() or _WIDTH) - len(indent)
    for text in texts:
        yield from (indent + line for line in wrap_line(output.sanitize_line(text), width))


def _format_details(request: RequestSummary) -> Iterator[str]:
    state = "cancelling" if request.is_cancelling else request.state
    yield f"{output.sanitize_line(request.id)}  {output.bold(state)}"
    yield from wrap_line(output.sanitize_line(request.title), _WIDTH)
    facts = {
        "agent": request.agent,
        "from": request.sender,
        "routine": request.routine,
        "parent": (request.parent or "")[: output.ID_CHARS],
        "goal": request.goal,
        "priority": "" if request.priority == 2 else str(request.priority),
        "created": f"{format_minute(request.created_at)} UTC",
        "updated": f"{format_minute(request.updated_at)} UTC",
        "cost": format_known_cost(request.cost, request.has_unknown_cost)
        if request.cost or request.has_unknown_cost
        else "",
    }
    yield from (f"  {name:<9}{output.sanitize_line(fact)}" for name, fact in facts.items() if fact)
    yield from _format_waits(request, "")
