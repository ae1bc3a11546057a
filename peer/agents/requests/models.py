"""The trace of a request: a tree of spans, with totals."""

from __future__ import annotations

from collections.abc import Iterator

from peer.home.text import JsonModel, format_count, format_duration, format_known_cost
from soma_protocol.records import record

NEEDS_OWNER = "needs you"


@record
class Span(JsonModel):
    """One step of a request. All of its texts are untrusted.

    Attributes:
        kind: `message`, `turn`, `file`, the kind of a journal entry such as `call`, `tool_call` or
            `task`, or that of a cause such as `routine`.
        id: The id of a message or task, the number of a turn, or "".
        actor: The peer that wrote the message, or else the agent.
        to: The recipient of a message, or "".
        title: A short heading, such as `you → clerk`.
        text: The message, the call, or the turn's summary if no message repeats it.
        result: The result of an action, or the error of a turn.
        state: A request's state, which other steps use too, or else `needs you` or `unknown`.
        request: The id of a request outside the tree that a message has started or joined, or "".
        remarks: Short facts, such as `approved` or `repeats turn 3`.
        unused_approval: The id of a failed call's approval, while it can be revoked, or "".
        start_ms: The Unix time by the actor's clock, or None if none is recorded.
        end_ms: The end of a turn or of the wait for a call. For a message or a routine, the end of
            all that it has led to.
        cost: Its own cost in dollars, without that of its children.
        has_unknown_cost: Whether it has also had usage without a price.
        tokens: Likewise, its tokens.
        attachments: The names of a message's files.
        gaps: A sentence for each part below it that this machine cannot show.
    """

    kind: str
    actor: str
    title: str
    id: str = ""
    to: str = ""
    text: str = ""
    result: str = ""
    state: str = "done"
    request: str = ""
    remarks: tuple[str, ...] = ()
    unused_approval: str = ""
    start_ms: int | None = None
    end_ms: int | None = None
    cost: float = 0.0
    has_unknown_cost: bool = False
    tokens: int = 0
    attachments: tuple[str, ...] = ()
    gaps: tuple[str, ...] = ()
    children: tuple[Span, ...] = ()

    @property
    def duration_ms(self) -> int:
        """The time that it took, or 0."""
        return max(self.end_ms - self.start_ms, 0) if self.start_ms and self.end_ms else 0

    def walk(self) -> Iterator[Span]:
        """Yield it and its descendants, each before its children."""
        yield self
        for child in self.children:
            yield from child.walk()


@record
class RequestTrace(JsonModel):
    """A request with its turns and its descendants.

    Attributes:
        id: The request's id.
        state: The request's state, or `unknown` if this machine has no records of it.
        parent: The id of the request for which it was started, or None.
        agents: The agents that have taken turns, in the order of the tree.
        cost: Of its turns and tasks, in dollars.
        has_unknown_cost: Whether they have also had usage without a price.
        is_complete: Whether no span has a gap. Otherwise the totals may be too low.
    """

    id: str
    state: str
    parent: str | None
    agents: tuple[str, ...]
    duration_ms: int
    turn_count: int
    cost: float
    has_unknown_cost: bool
    tokens: int
    is_complete: bool
    root: Span

    def format_totals(self) -> str:
        """Return the turns, the time and any cost as one phrase."""
        cost = format_known_cost(self.cost, self.has_unknown_cost)
        totals = (
            format_count(self.turn_count, "turn"),
            format_elapsed(self.duration_ms),
            cost if self.cost else "cost unknown" * self.has_unknown_cost,
            "" if self.is_complete else "partly visible",
        )
        return " · ".join(filter(None, totals))


def format_elapsed(duration_ms: float) -> str:
    """Format a duration as `0.4 s` or `5 min`, or as "" if it rounds to nothing."""
    if duration_ms >= 10_000:
        return format_duration(duration_ms / 1000)
    return f"{duration_ms / 1000:.1f} s" if duration_ms >= 50 else ""
