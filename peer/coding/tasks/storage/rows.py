"""The rows of the task queue: tasks, attempts, notes and agent runs.

`store` reads and writes them. Times are wall-clock milliseconds.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import field
from functools import lru_cache
from typing import Any, Final, Literal, TypedDict

from peer.coding.tasks.storage.options import (
    DEFAULT_TASK_OPTIONS,
    USER_ORIGIN,
    TaskOptions,
    TaskOrigin,
)
from peer.coding.tasks.wire import tasks
from peer.coding.tasks.wire.succession import Succession
from peer.coding.tasks.wire.task_messages import Incident, SharedMetadata
from peer.coding.tasks.wire.task_records import TaskCode
from peer.coding.tasks.wire.tasks import Lifecycle, Outcome, ReasonCode, State
from peer.engines.selection.candidate import Candidate
from soma_protocol import canonical, wire
from soma_protocol.messages import Attachment
from soma_protocol.records import NamedTuple, record

LOCAL_PEER: Final = ""  # Stands for the local peer's address as a submitter or coordinator.
# The values of `Task.assignee` other than an address.
LOCAL_WORKERS: Final = None
AWAITING_SLOT = -1  # The slot of a task that the next free worker resumes or saves.
AGENT_HOLD = "it waits for its agent: "  # The start of the reason of a task that is held so.
UNASSIGNED: Final = ""

HELD: Final = "held"  # The state of a run whose worker waits for a steward's approval.


@record(kw_only=True)
class ResultMetadata(SharedMetadata):
    """The facts about a result. The fields that are declared here never leave this peer.

    Attributes:
        gave_up: Whether the submitted result reports that the agent could not do the task.
        packed: The stored attachments that are sent to the coordinator with the result.
        saved_commit: The work that a local attempt has saved, if the task can move.
        saved_queue: The merge queue whose mirror has that commit.
    """

    gave_up: bool = False
    packed: tuple[Attachment, ...] = ()
    saved_commit: str | None = None
    saved_queue: str | None = None


NO_METADATA = ResultMetadata()


@record(kw_only=True)
class PendingCommand:
    """A user's command that the coordinator has not confirmed, with the fields of its event."""

    seq: int
    attempt: int
    action: str
    text: str
    data: dict[str, Any] = field(compare=False)  # This keeps a task hashable.
    at: int = 0  # The Unix time in milliseconds at which the user gave it.


class Task(NamedTuple):
    """A snapshot of a task in the local queue.

    Attributes:
        row_id: The task's row id.
        id: The task's public id.
        key: An idempotency key that prevents the task from being added twice.
        text: The task description.
        method: The method that runs it, such as `agent` or `shell`.
        options: The user's request.
        origin: The facts about its creation.
        priority: The urgency; 0 is the most urgent.
        state: The state, as defined in `peer.coding.tasks.wire.tasks`.
        open_dependencies: The number of tasks that it is still waiting for.
        awaiting_approval: 1 while it needs a steward's approval.
        not_before_ms: The earliest time at which it may start.
        since_ms: The time at which it entered its state.
        attempt: The number of attempts started.
        failed_attempts: The number of attempts that failed.
        interruptions: The number of attempts that ended because their worker was lost.
        slot: The number that identifies the local worker that is running it.
        cause: The id of the task or item that created it.
        depth: The length of that chain of causes.
        result: The result, which an agent may submit while the task is still running.
        result_metadata: The result's metadata, such as files and commits.
        reason: The reason for its latest failure or interruption, for people.
        reason_code: The same for programs, or "" if none acts on this reason.
        added_at: The time at which it was added.
        assignee: The address of the peer that runs it, `UNASSIGNED` or `LOCAL_WORKERS`.
        name: Its name in its plan, or None.
        plan: The id of the batch in which it was submitted, or None.
        question: Its agent's unanswered question, or None. The text is untrusted.
        incidents: On a worker, the incidents that the coordinator has yet to add to the events.
        submitter: The address of the peer that wrote it, or `LOCAL_PEER`.
        coordinator: The address of the peer that owns its state, or `LOCAL_PEER`.
        term: Raised whenever the task gets a new coordinator.
        revision: Raised by the coordinator with every change.
        code: Its merge queue and commits.
        chat_messages: The ids of the latest commands from the user's chat, separated by spaces.
        processed_commands: The `seq` of the submitter's last command that the coordinator has
            processed.
        pending_commands: On the submitter, the later commands, oldest first.
        lease_ms: On a worker, the duration of the attempt's lease, or 0 if it has none.
        carried_term: The earlier term in which the unfinished local attempt began, or 0.
        cost_limit: The current attempt's portion of the budgets plus the cost of all earlier local
            attempts, in millionths of a dollar, or 0 for no limit.
    """

    row_id: int
    id: str
    key: str | None
    text: str
    method: str
    options: TaskOptions
    origin: TaskOrigin
    priority: int
    state: State
    open_dependencies: int
    awaiting_approval: int
    not_before_ms: int
    since_ms: int
    attempt: int
    failed_attempts: int
    interruptions: int
    slot: int | None
    cause: str | None
    depth: int
    result: str | None
    result_metadata: ResultMetadata
    reason: str
    reason_code: ReasonCode
    added_at: int
    assignee: str | None
    name: str | None
    plan: str | None
    question: str | None
    incidents: tuple[Incident, ...]
    submitter: str
    coordinator: str
    term: int
    revision: int
    code: TaskCode
    processed_commands: int
    chat_messages: str
    pending_commands: tuple[PendingCommand, ...]
    lease_ms: int
    carried_term: int
    cost_limit: int

    @property
    def is_own(self) -> bool:
        """Whether the local peer is its submitter."""
        return self.submitter == LOCAL_PEER

    @property
    def is_foreign(self) -> bool:
        """Whether another peer is its submitter."""
        return self.submitter != LOCAL_PEER

    @property
    def is_coordinated_here(self) -> bool:
        """Whether the local peer owns its state."""
        return self.coordinator == LOCAL_PEER

    @property
    def is_replica(self) -> bool:
        """Whether another peer owns its state, so that this row follows that peer's records."""
        return self.coordinator != LOCAL_PEER

    @property
    def has_moved(self) -> bool:
        """Whether it is stored as cancelled only because its new coordinator has sent no record."""
        is_unreported = self.is_foreign and self.is_replica and self.revision < 0
        return is_unreported and self.state == "cancelled"

    @property
    def succession(self) -> Succession | None:
        """The signed order of coordinators that includes its term, or None."""
        signed = self.origin.succession
        return (
            signed if signed and signed.task == self.id and signed.find_owner(self.term) else None
        )

    @property
    def standbys(self) -> tuple[str, ...]:
        """The addresses of the peers that may replace its coordinator, in their order."""
        ranks = self.succession.list_ranks(self.term)[1:] if self.succession else ()
        return tuple(rank.address for rank in ranks)

    @property
    def has_failed_over(self) -> bool:
        """Whether its coordinator was a standby."""
        return self.succession is not None and self.term > self.succession.term

    @property
    def first_coordinator(self) -> str:
        """The coordinator to which it was submitted, even after a failover."""
        if self.succession is None:
            return self.coordinator
        first = self.succession.ranks[0].address
        # The first coordinator knows itself as `LOCAL_PEER`, also in its later terms.
        return self.coordinator if self.succession.find_owner(self.term) == first else first

    @property
    def runs_here(self) -> bool:
        """Whether its current or next attempt belongs to the local workers."""
        return self.assignee is LOCAL_WORKERS

    @property
    def is_handed_off(self) -> bool:
        """Whether it is an open handoff that is unfinished, or is done and has changes."""
        has_work = bool(self.latest_commit) and self.state not in ("failed", "cancelled")
        return self.is_open_handoff and (has_work or not self.is_finished)

    @property
    def is_merged(self) -> bool:
        """Whether the user has merged its commits, even if the coordinator does not know yet."""
        reports = [command.data for command in self.pending_commands if command.action == "merged"]
        return reports[-1].get("merged") is not False if reports else self.code.merged

    @property
    def pending_action(self) -> str | None:
        """The action of the latest command that the coordinator has not confirmed, or None."""
        return self.pending_commands[-1].action if self.pending_commands else None

    @property
    def is_cancelled(self) -> bool:
        """Whether the user has cancelled it, even if the coordinator does not know yet."""
        is_retried = self.pending_action == "retry"
        return self.pending_action == "cancel" or (self.state == "cancelled" and not is_retried)

    @property
    def is_saving(self) -> bool:
        """Whether it is cancelled, and its assignee has yet to save and deliver its files."""
        return self.state == "cancelled" and (self.slot is not None or bool(self.assignee))

    @property
    def latest_commit(self) -> str:
        """The commit with all of its known work, landed or not, or "" if there is none."""
        saved = self.code.saved if self.state != "done" else None
        return saved or next(reversed(self.code.landed), "")

    @property
    def is_open_handoff(self) -> bool:
        """Whether it is a handoff whose work the local user has neither taken nor discarded."""
        if not (self.origin.is_handoff and self.is_own) or self.is_merged:
            return False
        taken = self.origin.taken_back
        if self.is_cancelled:  # Only work that has arrived after its return is still offered.
            if taken is None or taken.attempt != self.attempt:
                return False
        elif taken is None or (self.state, self.pending_action) == ("done", None):
            return True
        return (taken.commit, taken.attempt) != (self.latest_commit, self.attempt)

    @property
    def lease_id(self) -> str:
        """The `ID:TERM:ATTEMPT` by which heartbeats identify the current attempt."""
        return f"{self.id}:{self.term}:{self.attempt}"

    def continues(self, earlier: Task) -> bool:
        """Return whether it has the same attempt as an earlier snapshot, even in a new term."""
        is_carried = 0 < self.carried_term <= earlier.term
        return self.attempt == earlier.attempt and (self.term == earlier.term or is_carried)

    @property
    def can_ask(self) -> bool:
        """Whether its agent may pause the task with a question for the submitter."""
        return not self.origin.review_of

    @property
    def is_auxiliary(self) -> bool:
        """Whether it plans or judges other tasks, so that it has no baseline or subtasks."""
        return bool(self.origin.review_of) or self.method == tasks.PLAN

    @property
    def discards_changes(self) -> bool:
        """Whether only its text counts, so that it has no check and no commits."""
        return self.is_auxiliary or self.options.reports_on_repository

    @property
    def is_stopped_short(self) -> bool:
        """Whether it waits because its agent did not finish, so that its files can be accepted."""
        has_code = bool(self.options.repo) and not self.discards_changes
        has_question = self.state == "needs_input" and not self.code.needs_baseline
        return has_code and has_question and bool(self.result_metadata.unfinished)

    @property
    def uses_daily_budget(self) -> bool:
        """Whether the daily budget of a repository that the local peer watches pays for it."""
        return self.is_own and bool(self.origin.forge and self.origin.forge.daily_budget)

    @property
    def leaves_lesson(self) -> bool:
        """Whether it may publish a lesson. Reviews, plans and private tasks do not."""
        return (
            self.method not in (*tasks.BUILTIN_METHODS, tasks.PLAN)
            and self.can_ask
            and not self.origin.no_lesson
        )

    @property
    def is_blocked(self) -> bool:
        """Whether its baseline or check cannot run until the coordinator's owner acts."""
        is_queued = self.state in ("waiting", "merging")
        return is_queued and self.reason_code in ("check_blocked", "check_access_needed")

    @property
    def is_awaiting_access(self) -> bool:
        """Whether a machine's owner must first approve its repository's hosts or ports."""
        codes = ("access_needed", "check_access_needed")
        return not self.is_finished and self.reason_code in codes

    @property
    def is_finished(self) -> bool:
        """Whether the task is done, failed or cancelled."""
        return self.state in tasks.FINISHED_STATES


class TaskChanges(TypedDict, total=False):
    """New values for the columns of a task. A `reason` without a `reason_code` clears the code."""

    options: TaskOptions
    origin: TaskOrigin
    state: State
    awaiting_approval: bool
    not_before_ms: int
    since_ms: int
    attempt: int
    failed_attempts: int
    interruptions: int
    slot: int | None
    cause: str
    depth: int
    result: str | None
    result_metadata: ResultMetadata
    reason: str
    reason_code: ReasonCode
    assignee: str | None
    plan: str | None
    question: str | None
    incidents: tuple[Incident, ...]
    submitter: str
    coordinator: str
    term: int
    revision: int
    code: TaskCode
    processed_commands: int
    chat_messages: str
    pending_commands: tuple[PendingCommand, ...]
    lease_ms: int
    carried_term: int
    cost_limit: int
    finished_day: None
    resume_state: State
    context_files: dict[str, str]


# These columns hold records as JSON, without the fields that have their default values.
_RECORD_COLUMNS: dict[int, Any] = {
    Task._fields.index("options"): TaskOptions,
    Task._fields.index("origin"): TaskOrigin,
    Task._fields.index("incidents"): Incident,
    Task._fields.index("code"): TaskCode,
    Task._fields.index("result_metadata"): ResultMetadata,
    Task._fields.index("pending_commands"): PendingCommand,
}


def load_task(row: Sequence[Any]) -> Task:
    """Build a task from the values of its columns, in the order of its fields."""
    values = list(row)
    for index, record_class in _RECORD_COLUMNS.items():
        values[index] = _decode_column(record_class, values[index])
    return Task(*values)


@lru_cache(maxsize=1024)  # Records are immutable, and most tasks have the same few values.
def _decode_column(record_class: Any, text: str) -> Any:
    value = json.loads(text)
    if isinstance(value, list):
        return tuple(wire.trusted(record_class, element) for element in value)
    return wire.trusted(record_class, value)


def encode_column(value: object) -> object:
    """Convert a field of a task to the value of its column."""
    if value is NO_METADATA or value is USER_ORIGIN or value is DEFAULT_TASK_OPTIONS:
        return "{}"
    if isinstance(value, ResultMetadata):  # The name of a changed file need not be valid UTF-8.
        text = json.dumps(wire.dump_changed(value), ensure_ascii=False)
        return text.encode(errors="replace").decode()
    if hasattr(value, "__record__"):
        return canonical.encode(wire.dump_changed(value)).decode()
    return json.dumps(value, default=wire.dump) if isinstance(value, (tuple, dict)) else value


def encode_changes(changes: TaskChanges) -> tuple[str, list[object]]:
    """Return the assignments of the SQL statement that makes some changes, and their parameters."""
    if "reason" in changes:
        changes = {"reason_code": "", **changes}
    return ", ".join(f"{name} = ?" for name in changes), [*map(encode_column, changes.values())]


class TaskAttempt(NamedTuple):
    """One attempt at a task. `worker` is "" for the local peer; `outcome` is None if undecided."""

    attempt: int
    worker: str
    outcome: Outcome | None


class TaskNote(NamedTuple):
    """A message for the agent that runs a task.

    Attributes:
        delivered: 1 once the agent has seen it.
        question: The agent's question if `text` is the answer to it, and otherwise None.
    """

    row_id: int
    sender: str
    text: str
    at: int
    delivered: int
    question: str | None = None

    @property
    def author(self) -> str:
        """The sender without the name of its agent."""
        return self.sender.partition("/")[0]

    @property
    def agent(self) -> str:
        """The connected agent that wrote the note for its peer, or "" if none did."""
        return self.sender.partition("/")[2]


class AgentRun(NamedTuple):
    """One run of an agent, or of a remote worker, on a task.

    Attributes:
        row_id: The run's row id.
        task_row_id: The task's row id.
        attempt: The attempt that it belongs to.
        engine: The engine's name, or the address of the remote worker.
        model: The model's name. For a remote worker, the engine and the model that it reported.
        session_id: The engine's own session id, with which the run can be resumed. For a
            remote worker, its epoch at the time of the assignment.
        started_at: The start time.
        ended_at: The end time, or None if it is running or was interrupted.
        tokens: The number of tokens used.
        micro_usd: The known cost, in millionths of a US dollar.
        charge: The part of a budget that its usage without a price has used up, in the same unit.
        reason: The reason for a failure, or "".
        state: The agent's latest lifecycle state, or `HELD`.
        requested_model: The name under which the model was selected, such as an alias, or "".
    """

    row_id: int
    task_row_id: int
    attempt: int
    engine: str
    model: str
    session_id: str | None
    started_at: int
    ended_at: int | None
    tokens: int
    micro_usd: int
    charge: int
    reason: str
    state: Lifecycle | Literal["held"]
    requested_model: str


def get_run_engine(run: AgentRun) -> Candidate | None:
    """Return the engine and model that ran a run, or None for a person or an unknown engine.

    The run of another peer has that peer's address as its `engine`, and the reported engine
    and model together as its `model`.
    """
    if "@" not in run.engine:
        return Candidate(run.engine, run.model)
    return Candidate(*run.model.split(" ", 1)) if run.model else None
