"""`peer message trace ID`: show the delivery history of a message."""

from __future__ import annotations

from collections.abc import Iterator

from peer.interfaces.cli.arguments import id_argument
from peer.interfaces.cli.commands.message import group
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.formatting import output
from peer.kernel.mail.trace import Event, Trace

_EVENT_LABELS = {
    "woken": "session woken",
    "withheld": "not woken",
    "wake-failed": "wake failed",
}


@group.command(
    "trace",
    short_help="Show the delivery history of a message.",
    examples=["peer message trace k3vab2c7", "peer message trace k3va --json"],
)
@id_argument
def command(invocation: Invocation, id: str) -> None:
    """Show a message's delivery history and its current state in the shared folder.

    If an agent session received it, the history says whether the session was woken, or why not,
    and whether the message was read. If the recipient is in this home too, its side is shown as
    well.
    """
    trace = invocation.open_peer().trace(id, check_share=True)
    output.print_result(invocation, trace, lambda: _format_trace(trace))


def _format_trace(trace: Trace) -> Iterator[str]:
    """Yield the route, each side's events and the state of the shared folder."""
    route = " → ".join(map(output.sanitize_line, trace.route or (trace.sender, trace.to)))
    state = _EVENT_LABELS.get(trace.state, trace.state)
    yield f"{trace.id}  {route}  {output.bold(state)}"
    yield from _format_events(trace.events)
    if trace.not_woken:
        yield from trace.not_woken.describe().splitlines()
    if trace.wake_problem:
        problem = output.sanitize_line(trace.wake_problem)
        yield f"The session cannot be woken while it is idle: {problem}"
    for side in trace.other_peers:
        yield f"{output.bold(side.peer)} reports" + ("" if side.events else ": not received yet")
        yield from _format_events(side.events)
    if trace.share is None:
        return
    if trace.share.error:
        error = output.sanitize_line(trace.share.error)
        yield output.dim(f"Cannot read the shared folder: {error}")
    elif trace.share.facts:
        yield output.bold("shared folder") + " now"
        yield from (
            f"  {fact.what:<13} {output.sanitize_line(fact.text)}" for fact in trace.share.facts
        )


def _format_events(events: tuple[Event, ...]) -> Iterator[str]:
    for event in events:
        timestamp = event.at.replace("T", " ").removesuffix("Z")
        label = _EVENT_LABELS.get(event.what, event.what)
        yield f"  {output.dim(timestamp)}  {label:<13} {output.sanitize_line(event.where)}"
