"""The rows that describe a team. They are part of a turn's briefing."""

from __future__ import annotations

from collections.abc import Sequence

from peer.home.text import TypedRow

OWNER_ROLE = "your owner"  # The machine through which an agent reaches its owner.
OWNERS_MACHINE_ROLE = "your owner's"


class TopicRecord(TypedRow):
    """A teammate's record on one topic.

    Attributes:
        topic: The topic, the goal of a question without topics, or else `general`.
        insights: The number of its insights.
        answers: The number of the questions that it has answered, if the reader may know of them.
        helped: The number of ratings that these have helped.
        wrong: The number of ratings that they were wrong.
    """

    topic: str
    insights: int
    answers: int
    helped: int
    wrong: int


class TeamAlert(TypedRow):
    """An alert that a teammate has not resolved. Its `text` is untrusted, and may be cut."""

    id: str
    severity: str
    text: str


class Teammate(TypedRow):
    """Another member, or an invited person.

    Attributes:
        name: Its name.
        is_agent: Whether it is an agent.
        role: Its role, or "".
        state: `idle`, `busy` or `paused` for an agent that is known to be alive. Otherwise it is
            `alive`, `late`, `suspect`, `dead`, `halted` or `unknown`.
        work: Its current work, or "".
        reputation: From 0 to 1.
        record: Its main topics.
        open_requests: The titles of those of its open requests that the reader may see.
        similar_requests: Those titles that resemble the request of the reader's turn.
        omitted_requests: The number of further titles that did not fit.
        kind: `agent`, `machine`, or `person` for an invited one.
        machine: The name of the machine that hosts an agent, or "".
        is_local: Whether it is the reader's machine, or runs there.
        is_lead: Whether it is the lead of the reader's user.
        reason: Why an agent takes no turns, or "".
        alerts: Its latest open alerts, the newest first.
        omitted_alerts: The number of further ones.
    """

    name: str
    is_agent: bool
    role: str
    state: str
    work: str
    reputation: float
    record: Sequence[TopicRecord]
    open_requests: Sequence[str]
    similar_requests: Sequence[str]
    omitted_requests: int
    kind: str = "agent"
    machine: str = ""
    is_local: bool = False
    is_lead: bool = False
    reason: str = ""
    alerts: Sequence[TeamAlert] = ()
    omitted_alerts: int = 0


def is_owners_machine(row: Teammate) -> bool:
    """Return whether a row describes a machine of the reader's owner."""
    return not row.is_agent and row.role in (OWNER_ROLE, OWNERS_MACHINE_ROLE)


def hide_work(row: Teammate) -> Teammate:
    """Return a row without any text about the teammate's work or problems."""
    return Teammate(
        name=row.name,
        is_agent=row.is_agent,
        role=row.role,
        state=row.state,
        work="",
        reputation=row.reputation,
        record=row.record,
        open_requests=[],
        similar_requests=[],
        omitted_requests=0,
        kind=row.kind,
    )
