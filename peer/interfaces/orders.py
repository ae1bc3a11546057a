"""Give an order about any work on the board, or read it, and wait briefly for its holder.

The commands for requests and for tasks, the dashboard and the chats all use these functions.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, suppress
from typing import Any

from peer.agents.board_rows import RequestSummary, format_time
from peer.agents.files import save_files_to_inputs
from peer.agents.replication.receive import refresh_copies
from peer.agents.requests import relay
from peer.agents.requests.board import MIN_PREFIX_CHARS, find_request
from peer.agents.requests.kinds import Order, Reading
from peer.agents.requests.orders import check_turns_task, give_order, list_kinds, update_order
from peer.agents.status import open_local_agents
from peer.home.agent_facts import is_agent_home
from peer.home.caller import get_agent_name
from peer.home.clock import sleep_ms
from peer.home.local_peer import LocalPeer
from peer.home.text import Row, format_minute
from peer.home.untrusted import quote_untrusted
from peer.interfaces.formatting import output
from peer.interfaces.operation import Note, Result
from peer.service.tick.agents import tick_agent, tick_unattended_agents
from peer.service.tick.phases import process_only
from peer.service.tick.receiving import receive_only
from peer.trust.governance.authorization import get_authorization
from soma_protocol.errors import (
    NotFoundError,
    SomaError,
    TimedOutError,
    UsageError,
)
from soma_protocol.messages import Control, ControlAction
from soma_protocol.records import replace

CONFIRMATION_TIMEOUT_MS = 8_000
MAX_READING_AGE_MS = 15 * 60_000  # Of an earlier reply that stands in for a late one.
_POLL_INTERVAL_MS = 250
_PEEK_MS = 30_000  # Each reply refreshes a page, which must not ask again at once.
_NOUNS = {"cancel": "cancellation", "tell": "steering", "reject": "rejection"}


def is_session(peer: LocalPeer) -> bool:
    """Return whether a model is calling through the user's own peer."""
    return not is_agent_home(peer.home) and bool(
        peer.caller.is_agent or get_agent_name(peer.caller)
    )


def find_work(peer: LocalPeer, prefix: str) -> RequestSummary | None:
    """Return the row with an ID, if the caller may see one. A session sees only tasks."""
    if len(prefix) >= MIN_PREFIX_CHARS:
        refresh_copies(peer)
        exchange_mail(peer)
        with suppress(NotFoundError):
            row = find_request(peer, prefix)
            return None if row.kind == "request" and is_session(peer) else row
    return None


def poll(peer: LocalPeer, is_done: Callable[[], bool], agents: Sequence[str] | None = None) -> None:
    """Exchange mail until a condition holds, for at most `CONFIRMATION_TIMEOUT_MS`."""
    is_patient = not is_agent_home(peer.home)  # An agent hears of the result in a continuation.
    deadline_ms = peer.clock.monotonic_ms() + CONFIRMATION_TIMEOUT_MS * is_patient
    for _ in range(CONFIRMATION_TIMEOUT_MS // _POLL_INTERVAL_MS):
        exchange_mail(peer, agents)
        if is_done() or peer.clock.monotonic_ms() >= deadline_ms:
            break
        sleep_ms(_POLL_INTERVAL_MS)


def exchange_mail(peer: LocalPeer, agents: Sequence[str] | None = None) -> None:
    """Tick the agents that take part, since a service would not notice an order by itself."""
    if is_agent_home(peer.home):
        return
    with suppress(SomaError):  # The next scheduled tick does it.
        for name in dict.fromkeys(agents or ()):
            if get_authorization(peer).get_host(name) == peer.name:
                [agent] = open_local_agents(peer, peer.folder, name)
                with closing(agent.home):
                    tick_agent(agent)
        if agents is not None:
            tick_unattended_agents(peer)
        receive_only(peer)
        process_only(peer)


def await_orders(peer: LocalPeer, orders: Sequence[Order]) -> list[Result[RequestSummary]]:
    """Wait for some orders together. The `error` of a result says that it is pending or refused."""
    results: list[Result[RequestSummary]] = []

    def is_done() -> bool:
        results[:] = [_describe_order(peer, update_order(peer, order)) for order in orders]
        return not any(isinstance(result.error, TimedOutError) for result in results)

    poll(peer, is_done, [order.request.agent for order in orders])
    if is_agent_home(peer.home):
        return [
            result._replace(lines=[Note(result.error.problem), *result.lines], error=None)
            if isinstance(result.error, TimedOutError)
            else result
            for result in results
        ]
    return results


def _describe_order(peer: LocalPeer, order: Order) -> Result[RequestSummary]:
    row = find_request(peer, order.request.id)
    later = ", ".join(each[: output.ID_CHARS] for each in order.later_ids)
    notes = [Note(f"also cancelled, because they come after it: {later}")] if later else []
    if order.result and not order.result.is_applied:
        return Result(row, [], error=relay.build_error(order.result))
    if order.result and not (row.is_cancelling and order.action == "cancel"):
        if order.action == "cancel":  # The holder's next listing may still be under way.
            row = replace(row, state="cancelled")
        return Result(row, [Note(output.sanitize_line(order.result.text)), *notes])
    awaited = ", and ".join(wait.text for wait in row.waiting_for if order.result)
    name = order.recipient or row.coordinator or row.agent
    state = ", which is off," if peer.home.neighbours.is_silent(name) else ""
    awaited = awaited or f"{name}{state} to confirm it"
    subject = f"{_NOUNS.get(order.action, order.action)} of {row.kind} {row.id[: output.ID_CHARS]}"
    problem = f"the {subject} is pending: it waits for {awaited}"
    error = TimedOutError(output.sanitize_line(problem), "watch it with `peer request list`")
    return Result(row, notes, error=error)


def order_work(
    peer: LocalPeer, id: str, action: ControlAction, text: str = "", **arguments: Any
) -> Result[RequestSummary]:
    """Run `give_order`, and wait. The result has an error if the order stays pending.

    Raises:
        SomaError: The order is refused.
    """
    [result] = await_orders(peer, [give_order(peer, id, action, text, **arguments)])
    if result.error and not isinstance(result.error, TimedOutError):
        raise result.error
    return result


def reply_to_task(
    peer: LocalPeer, row: RequestSummary, text: str, *, has_files: bool, **arguments: Any
) -> Result[RequestSummary]:
    """Answer a task's question with a text, or else add that as a note."""
    if has_files:
        raise UsageError("a note to a task cannot have files", "send it without them")
    is_answer = row.needs == "answer" and not is_agent_home(peer.home)
    is_answer |= arguments.get("attempt") is not None  # The page has shown a question.
    return order_work(peer, row.id, "answer" if is_answer else "tell", text, **arguments)


def build_question(row: RequestSummary, part: ControlAction, options: Mapping[str, Any]) -> Control:
    """Return the `control` that asks for `show`, `log` or `diff` with the options that are set."""
    given = {name: value for name, value in options.items() if value}
    return Control(action=part, request=row.id, options=given)


def read_work(
    peer: LocalPeer, row: RequestSummary, part: ControlAction, **options: Any
) -> Result[Row]:
    """Return the output of `show`, `log` or `diff`, from whichever machine holds the work.

    Raises:
        TimedOutError: That machine is off or has not replied, also not recently.
        SomaError: It has refused.
    """
    question = build_question(row, part, options)
    if machine := relay.choose_machine(peer, row, part):
        reading = _ask_machine(peer, machine, question)
    else:
        check_turns_task(peer, row)
        reading = list_kinds()[row.kind].read(peer, row.id, part, question.options or {})
    if paths := save_files_to_inputs(peer, row.id[: output.ID_CHARS], reading.files):
        lines = [*reading.lines, *(f"File: {path}" for path in paths)]
        reading = reading._replace(lines=lines, document=reading.document | {"files": paths})
    return Result(reading.document, _format_reading(peer, reading, machine), reading.warnings)


def _format_reading(peer: LocalPeer, reading: Reading, machine: str) -> Iterator[str]:
    for line in map(output.sanitize_text, reading.lines):
        # The commands in it are untrusted, or meant for another machine.
        yield quote_untrusted(line) if is_agent_home(peer.home) else output.Verbatim(line)
    if machine:
        yield Note(f"This is from {machine}. It does not count as your review.")


def _ask_machine(peer: LocalPeer, machine: str, question: Control) -> Reading:
    message_id = relay.send_control(peer, machine, question)

    def find_reply() -> relay.Exchange | None:
        latest = relay.find_answered(peer, question)
        return latest if latest and latest.message.id == message_id else None

    poll(peer, lambda: peer.home.neighbours.is_silent(machine) or bool(find_reply()))
    reply = find_reply()
    return relay.load_reading(peer, reply) if reply else _load_recent(peer, machine, question)


def _load_recent(peer: LocalPeer, machine: str, question: Control) -> Reading:
    """Return a machine's earlier reply with its time, or raise `TimedOutError`."""
    latest, is_off = relay.find_answered(peer, question), peer.home.neighbours.is_silent(machine)
    at_ms = latest.reply.head.at if latest and latest.reply else 0
    if latest is None or peer.clock.wall_ms() - at_ms > MAX_READING_AGE_MS:
        problem = f"{machine} is off" if is_off else f"{machine} has not replied yet"
        raise TimedOutError(problem, "try again after its next tick")
    reading = relay.load_reading(peer, latest)
    age = f"this is from {machine}, as of {format_minute(format_time(at_ms))} UTC"
    return reading._replace(warnings=[*reading.warnings, age + "; it is off" * is_off])


def peek_work(
    peer: LocalPeer, row: RequestSummary, part: ControlAction, *, may_ask: bool
) -> Reading:
    """Do what `read_work` does for a page, which cannot wait. Any error is among the warnings."""
    question = build_question(row, part, {})
    try:
        if not (machine := relay.choose_machine(peer, row, part)):
            return list_kinds()[row.kind].read(peer, row.id, part, {})
        latest = relay.find_answered(peer, question)
        if may_ask and not (latest and peer.clock.wall_ms() - latest.message.stored_at < _PEEK_MS):
            relay.send_control(peer, machine, question)
        return _load_recent(peer, machine, question)
    except SomaError as error:
        return Reading((), {}, [str(error)])
