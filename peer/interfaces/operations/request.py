"""`peer request`: see what is open on all machines, and cancel or retry it."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import closing, suppress
from typing import Annotated

from peer.agents.replication.receive import refresh_copies
from peer.agents.request_summaries import RequestSummary, describe_wait
from peer.agents.requests.board import find_request, load_board
from peer.agents.requests.submission import Claim, take
from peer.agents.status import open_local_agents
from peer.home.agent_facts import is_agent_home
from peer.home.caller import get_agent_name
from peer.home.clock import sleep_ms
from peer.home.local_peer import LocalPeer
from peer.home.text import format_known_cost, format_minute
from peer.home.untrusted import quote_untrusted
from peer.interfaces.formatting import output
from peer.interfaces.formatting.terminal import truncate_line, wrap_line
from peer.interfaces.operation import Note, Result, operation
from peer.interfaces.parameters import Id, Param
from peer.interfaces.views.requests import group_by_goal
from peer.trust.governance.authorization import get_authorization
from soma_protocol.errors import HumanNeededError, NotFoundError, SomaError, TimedOutError

CONFIRMATION_TIMEOUT_MS = 8_000
_POLL_INTERVAL_MS = 250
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
    """Show a request, with what it waits for and what it has led to.

    Note: To add to it, or to correct it, use `peer message reply ID TEXT`.
    """
    warning = _prepare_view(peer)
    request = find_request(peer, id)
    if is_agent_home(peer.home):
        return Result(request, _quote_for_agent(peer, _format_details(request)))
    from peer.agents.requests.tree import trace_request
    from peer.interfaces.formatting.requests import format_request

    trace = trace_request(peer, request.id)
    lines = [*_format_details(request), *(["", *format_request(trace)] if trace else [])]
    document = request.to_json() | {"trace": trace and trace.to_json()}
    return Result(request, lines, [warning], json=document)


@operation(
    "request cancel",
    callers=("agent", "outsider", "form"),
    examples=["peer request cancel k3vab2c7"],
)
def cancel_request(peer: LocalPeer, id: Id) -> Result[RequestSummary]:
    """Cancel a request, with the requests and tasks that it has started.

    Nothing is undone. If a machine does not confirm within seconds, the cancellation stays pending,
    and the exit code is 4.

    Note: Its turn stops, and its approvals and reminders are withdrawn.

    Raises:
        NotFoundError: The ID is unknown.
        SomaError: The request is done.
    """
    return _give_order(peer, id, is_cancellation=True)


@operation(
    "request retry", callers=("agent", "outsider", "form"), examples=["peer request retry k3vab2c7"]
)
def retry_request(peer: LocalPeer, id: Id) -> Result[RequestSummary]:
    """Queue a failed or unanswered request again.

    Its earlier changes are not repeated.

    Raises:
        NotFoundError: The ID is unknown.
        SomaError: The request has not failed.
    """
    return _give_order(peer, id, is_cancellation=False)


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
    _prepare_view(peer)
    _process_mail(peer)
    deadline_ms = peer.clock.monotonic_ms() + CONFIRMATION_TIMEOUT_MS
    for _ in range(CONFIRMATION_TIMEOUT_MS // _POLL_INTERVAL_MS):
        claim = take(peer, id)
        if claim.state == "confirmed":
            hint = f"answer it with `peer message reply {claim.id[: output.ID_CHARS]} TEXT`"
            return Result(claim, [Note(f"the request is yours; {hint}")])
        if peer.clock.monotonic_ms() >= deadline_ms:
            break
        sleep_ms(_POLL_INTERVAL_MS)
        _process_mail(peer)
    problem = f"the claim waits for {claim.requester} to confirm it"
    return Result(claim, [], error=TimedOutError(problem, "do not start; run this again later"))


def _process_mail(peer: LocalPeer) -> None:
    from peer.service.tick.phases import process_only

    _exchange_mail(peer)
    process_only(peer)


def _prepare_view(peer: LocalPeer) -> str | None:
    if not is_agent_home(peer.home) and (peer.caller.is_agent or get_agent_name(peer.caller)):
        raise HumanNeededError("only the user can see the requests of the user's agents")
    return refresh_copies(peer)


def _give_order(peer: LocalPeer, prefix: str, *, is_cancellation: bool) -> Result[RequestSummary]:
    from peer.agents.requests.orders import give_order, update_order

    _prepare_view(peer)
    order = give_order(peer, prefix, "cancel" if is_cancellation else "retry")
    later = ", ".join(each[: output.ID_CHARS] for each in order.later_ids)
    notes = [Note(f"also cancelled, because they come after it: {later}")] if later else []
    is_patient = not is_agent_home(peer.home)  # An agent hears of the result in a continuation.
    deadline_ms = peer.clock.monotonic_ms() + CONFIRMATION_TIMEOUT_MS * is_patient
    for _ in range(CONFIRMATION_TIMEOUT_MS // _POLL_INTERVAL_MS):
        if order.result is None or order.result.is_applied:
            _exchange_mail(peer, order.request.agent)
        order = update_order(peer, order)
        request = find_request(peer, order.request.id)
        if order.result and not order.result.is_applied:
            raise SomaError(output.sanitize_line(order.result.text))
        if order.result and not request.is_cancelling:
            return Result(request, [Note(output.sanitize_line(order.result.text)), *notes])
        if peer.clock.monotonic_ms() >= deadline_ms:
            break
        sleep_ms(_POLL_INTERVAL_MS)
    awaited = [wait.text for wait in request.waiting_for if order.result]
    problem = (
        f"the {'cancellation' if is_cancellation else 'retry'} of request {request.id[:8]} is"
        f" pending: it waits for {', and '.join(awaited) or f'{request.agent} to confirm it'}"
    )
    if not is_patient:
        return Result(request, [Note(problem), *notes])
    error = TimedOutError(output.sanitize_line(problem), "watch it with `peer request list`")
    return Result(request, [], error=error)


def _exchange_mail(peer: LocalPeer, agent_name: str = "") -> None:
    """Tick the agents that take part, since a service would not notice an order by itself."""
    from peer.service.tick.agents import tick_agent, tick_unattended_agents
    from peer.service.tick.receiving import receive_only

    if is_agent_home(peer.home):
        return
    with suppress(SomaError):  # The next scheduled tick does it.
        if get_authorization(peer).get_host(agent_name) == peer.name:
            [agent] = open_local_agents(peer, peer.folder, agent_name)
            with closing(agent.home):
                tick_agent(agent)
        tick_unattended_agents(peer)
        receive_only(peer)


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
