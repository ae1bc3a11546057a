"""The row of a request or a task on the board. An idle tick imports this, so it must stay light."""

from __future__ import annotations

from datetime import datetime
from typing import Literal

from peer.agents.turns.states import FINISHED_STATES, RequestState
from peer.home.text import JsonModel, format_minute, format_timestamp
from soma_protocol.records import record

_MAX_TIME_MS = 1 << 45  # Another machine can claim any time in its copy.
WaitKind = Literal["approval", "request", "task", "answer", "reminder"]
KindName = Literal["request", "task"]
Need = Literal["answer", "review", "merge", "repair"]


@record
class Wait(JsonModel):
    """One thing that a request waits for.

    Attributes:
        id: That of the approval, the other request, the task or the question to a person, or the
            name of the reminder.
        since: The start of the wait, in UTC.
        text: A phrase that follows "waits for".
    """

    kind: WaitKind
    id: str
    since: str
    text: str


@record
class RequestSummary(JsonModel):
    """A request or a task on the board. Its texts are untrusted, and its times are in UTC.

    Attributes:
        agent: The name of the agent that serves a request or has started a task, or "".
        sender: The requester's name, or "" if a routine or another event has started it.
        title: The start of its first message, or of its routine's text.
        parent: The id of the request for which it was started, or None.
        reason: Why it is queued or has failed, or the phase of a task, or "".
        goal: The id of the charter's goal that it serves, or None.
        priority: From 0 (most urgent) to 4.
        routine: The name of the routine of which it is a run, or "".
        cost: In dollars, for its turns and tasks, and those of its descendants.
        has_unknown_cost: Whether they have also had usage without a price.
        updated_at: The time of its last turn, or else of its creation.
        is_cancelling: Whether its cancellation is pending.
        is_from_person: Whether `sender` is an invited person, and not a member with that name.
        holder: The name of the peer that takes its orders; see `peer.agents.requests.kinds`.
        coordinator: The name of another peer that has accepted a task from its holder, or "".
        attempt: The number of attempts that a task has started.
        tokens: Those of a task and its subtasks.
        is_private: Whether a task's texts may leave this machine only encrypted.
        is_remote: Whether this machine knows a task only from a listing.
        needs: The step that a task needs from the user, or None.
        as_of: For a row from a machine that has fallen silent, the time of its last sign of life.
        version: Orders the listings of a task, or None if this machine sends none.
    """

    id: str
    agent: str
    sender: str
    title: str
    state: RequestState
    created_at: str
    updated_at: str
    parent: str | None = None
    waiting_for: tuple[Wait, ...] = ()
    reason: str = ""
    goal: str | None = None
    priority: int = 2
    routine: str = ""
    cost: float = 0.0
    has_unknown_cost: bool = False
    is_cancelling: bool = False
    is_from_person: bool = False
    kind: KindName = "request"
    holder: str = ""
    needs: Need | None = None
    as_of: str | None = None
    version: int | None = None
    coordinator: str = ""
    labels: tuple[str, ...] = ()
    attempt: int = 0
    tokens: int = 0
    is_private: bool = False
    is_remote: bool = False

    @property
    def is_finished(self) -> bool:
        """Whether it is done or cancelled. Failed work still waits for a decision."""
        return self.state in FINISHED_STATES

    @property
    def text(self) -> str:
        """The title, under the name that a local task has for its text."""
        return self.title

    @property
    def server(self) -> str:
        """The label of a request's agent, or of a task's machine."""
        return f"task on {self.holder}" if self.kind == "task" else self.agent

    @property
    def age_text(self) -> str:
        """A clause that dates a row which may be out of date, or ""."""
        return f"as of {format_minute(self.as_of)} UTC" if self.as_of else ""


def clamp_time(time_ms: int) -> int:
    """Return a Unix time in milliseconds that can be displayed."""
    return min(max(int(time_ms), 1), _MAX_TIME_MS)


def format_time(time_ms: int) -> str:
    """Return a stored Unix time in milliseconds as a UTC timestamp, even if it is out of range."""
    return format_timestamp(clamp_time(time_ms))


def parse_time(timestamp: str) -> int:
    """Return the Unix time in milliseconds of a result of `format_time`."""
    return round(datetime.fromisoformat(timestamp).timestamp() * 1000)


def describe_wait(wait: Wait) -> str:
    """Return the phrase of a wait, with as much of its subject's id as a command needs."""
    name = wait.id if wait.kind in ("approval", "reminder") else wait.id[:8]
    is_named = wait.kind in ("request", "task") and wait.text.endswith(name)
    return f"{wait.text} ({name})" if name and not is_named else wait.text
