"""The messages between a task's submitter, its coordinator and its workers.

The *submitter* writes a task and sends it to a *coordinator*, which owns its state and assigns each
attempt to a *worker*. The fencing token is the pair (`term`, `attempt`): the submitter raises the
term whenever it gives the task to a coordinator, and the coordinator raises the attempt. A
*standby* may begin the term that the submitter has signed for it; see `succession`.
"""

from __future__ import annotations

from dataclasses import field
from typing import Annotated, Any, ClassVar, Literal

from peer.coding.tasks.wire.succession import MAX_TERM, Succession
from peer.coding.tasks.wire.task_records import MergeQueueState, TaskCode
from peer.coding.tasks.wire.tasks import Outcome, ReasonCode, State, TaskKind, Verdict
from peer.engines.omissions import Omission
from peer.engines.wire import Level, Refusals
from soma_protocol import limits
from soma_protocol.messages import RunRequest
from soma_protocol.names import address_pattern, session_pattern
from soma_protocol.records import record
from soma_protocol.wire import (
    AddressText,
    AtMost,
    Between,
    Count,
    EngineName,
    Epoch,
    ItemId,
    Line,
    Matches,
    ModelName,
    SessionName,
    Text,
    Topics,
    Word,
)

MAX_RECORD_ATTEMPTS = 50  # A record lists the latest ones.
MAX_RECORD_NOTES = 50  # Likewise.
MAX_RECORD_USAGE = 100  # Likewise.
MAX_RECORD_EVENTS = 100  # Likewise.
MAX_INCIDENTS = 12  # Of one worker on one task.
MAX_NOTIFIERS = 16
MAX_CHAT_MESSAGES = 100  # Telegram returns no more at once.
MAX_LACKS = 12
MAX_PREDECESSORS = 256
MAX_BATCH_TASKS = 1_000
MAX_STANDBY_COMMANDS = 100

# Counters stay far below the largest JSON integer, so that they can always be raised.
Counter = Annotated[int, Between(0, 2**40)]
Term = Annotated[int, Between(0, MAX_TERM)]
FileName = Annotated[str, Matches(r"[^/\\\x00]+", limits.line_chars_max)]
Unset = Literal[""]
IncidentKind = Literal["failover", "restart", "departure", "silence", "fault", "limit"]
Predecessors = Annotated[tuple[ItemId, ...], AtMost(MAX_PREDECESSORS)]


@record(kw_only=True)
class SharedOptions:
    """The part of the user's request that other peers get. Empty values mean the default.

    Attributes:
        kind: Whether the task changes its repository, or only reports on it.
        on: The only peer that may run the task.
        squad: The squad whose members may run it.
        on_submitter: Whether its submitter may be one of them.
        engine: The only engine that may run the task.
        model: The model that its engine should use.
        level: The capability level from which a worker chooses an engine and a model.
        check: A command that must succeed on the result.
        review: Whether the submitter must accept the result.
        reviewer: The peer whose agent must accept the result.
        files: The names of the attached input files.
        budget: The task's spending limit, in millionths of a dollar, or 0 for none.
        plan_budget: The same for all tasks of its plan together.
        send_copies: Whether the files that `.peer.toml` copies, and the submitter's personal rules
            and skills, may go to other peers.
        private: Whether the task is kept out of the announcements in heartbeats.
    """

    kind: TaskKind = "change"
    on: AddressText | Unset = ""
    squad: Word | Unset = ""
    on_submitter: bool = False
    engine: EngineName | Unset = ""
    model: ModelName | Unset = ""
    level: Level = "normal"
    check: Text = ""
    review: bool = False
    reviewer: AddressText | Unset = ""
    labels: Topics = ()
    files: Annotated[tuple[FileName, ...], AtMost(limits.attachments_max)] = ()
    budget: Count = 0
    plan_budget: Count = 0
    send_copies: bool = False
    private: bool = False


@record(kw_only=True)
class ForgeOrigin:
    """The repository on a forge, such as GitHub, whose issues or comments instruct a task.

    Attributes:
        repository: Its URL.
        issue: The number of the issue that the task's text comes from, or 0 if only notes do.
        is_private: Whether the repository is known to be closed to the public.
        daily_budget: The amount that the repository's tasks may cost together in 24 hours, in
            millionths of a dollar, or 0 for no limit.
    """

    repository: Line
    issue: Count = 0
    is_private: bool = False
    daily_budget: Count = 0


@record(kw_only=True)
class SharedOrigin:
    """The facts about a task's creation that other peers get.

    Attributes:
        by_agent: Whether an agent created the task, so that it always runs in the sandbox.
        agent: The name of that agent, such as `claude`, if it is known.
        no_lesson: Whether its worker must not publish a lesson, because the user marked the task or
            an ancestor as private.
        forge: Set if text from a forge instructs the task. It then always runs in the sandbox, with
            no more rights than another peer's task.
        is_handoff: Whether the task continues an interactive session. It always runs in the
            sandbox, and its input files may include the session's conversation.
        review_of: The task whose result this one reviews. Only a coordinator sets it.
        review_cost: The cost of the reviews under earlier coordinators, in millionths of a dollar.
        succession: The peers that may coordinate the task without another word from the submitter.
        notifiers: The submitter's machines that may notify its user.
        moved_from: The coordinator of the previous term.
    """

    by_agent: bool = False
    agent: SessionName | None = None
    no_lesson: bool = False
    forge: ForgeOrigin | None = None
    is_handoff: bool = False
    review_of: ItemId | Unset = ""
    review_cost: Counter = 0
    succession: Succession | None = None
    notifiers: Annotated[tuple[AddressText, ...], AtMost(MAX_NOTIFIERS)] = ()
    moved_from: AddressText | None = None


MAX_OMISSIONS = 24
Coverage = Literal["unchecked", "builds_only", "checked"]  # The weakest comes first.


@record(kw_only=True)
class CheckSummary:
    """The result of a task's checks.

    Attributes:
        status: The exit code.
        output: The end of the output.
        check_inputs: The changed files that can influence the check, such as tests. Files that
            have only gained tests are omitted unless `base_status` is a failure.
        command: The command that decided the result.
        sandbox: How the command was confined.
        tree: The git tree on which `command` ran.
        is_setup: Whether `command` is the setup command, so that no check has run.
        is_flaky: Whether the same files failed before they passed.
        base_status: The exit code with the base's versions of `check_inputs`, if those were run.
        base_output: The end of that run's output, if it failed.
        refusals: The resources that a failed `command` could not use.
        batch_size: The number of results that were checked together, if there were several.
        batch_tree: The tree with all of them. The repository's check ran only there.
        tests_passed: The number of passed tests that the output reports, or 0 if it is unknown.
        coverage: How well the checks cover the changed part that they cover least.
        omissions: The changed parts that they do not cover, and the steps that they do not run.
    """

    status: int = 0
    output: Text = ""
    check_inputs: tuple[Text, ...] = ()
    command: Text | None = None
    sandbox: Line | None = None
    tree: Line | None = None
    is_setup: bool = False
    is_flaky: bool = False
    base_status: int | None = None
    base_output: Text = ""
    refusals: Refusals = ()
    batch_size: Count | None = None
    batch_tree: Line | None = None
    tests_passed: Count = 0
    coverage: Coverage = "checked"
    omissions: Annotated[tuple[Omission, ...], AtMost(MAX_OMISSIONS)] = ()


@record(kw_only=True)
class ReviewSummary:
    """The latest review of a task's result by another agent.

    Attributes:
        task: The id of the task that does the review.
        attempt: The attempt whose result it reviews.
        is_author: Whether the reviewer has worked on the reviewed task.
        verdict: Absent until the review has ended.
        comments: The reviewer's comments, or the reason why the review failed.
    """

    task: ItemId
    reviewer: AddressText
    attempt: Counter
    is_author: bool = False
    verdict: Verdict | None = None
    comments: Text = ""


@record(kw_only=True)
class ChangeStat:
    """The numbers of files and lines that a task has changed."""

    files: Count = 0
    insertions: Count = 0
    deletions: Count = 0


@record
class Lack:
    """A customisation that a task's agent does not get.

    Attributes:
        kind: The cause, such as `hooks`, `uncommitted`, `import` or `server`.
        name: The file or the feature.
        reason: The explanation for the user, with the fix if there is one.
    """

    kind: Word
    name: Line
    reason: Line


@record(kw_only=True)
class SharedMetadata:
    """The facts about a result that other peers get. All of them are claims by the sender.

    Attributes:
        by: The peer that produced the result.
        command: The command that ran, for a task without an agent.
        status: That command's exit code.
        branch: The integration branch.
        changed: The paths that the task changed.
        omitted: The new files that were left out of the commit.
        changed_by_setup: The tracked files that the repository's setup changed.
        unfinished: Why the worker ended the attempt with a question that the agent had not
            submitted: `no_change`, `question`, `cut_off` or `stray_work`.
        conflicts: The paths that conflicted in the worktree.
        unmarked_conflicts: Those of them without markers, such as modified and deleted files.
        files: The names of the files that were submitted with the result.
        commit_message: The agent's proposal for the message of its commit.
        learned: The start of the agent's lesson.
        sandbox: How the agent was confined.
        refusals: The resources that the latest attempt could not use.
        lacks: The customisations that the worker could not give the agent.
        accepted: Whether the result has passed its review.
    """

    by: AddressText | None = None
    command: Text | None = None
    status: int | Line | None = None
    branch: Text | None = None
    commit: Line | None = None
    tree: Line | None = None
    changed: tuple[Text, ...] | None = None
    stat: ChangeStat | None = None
    omitted: Text | None = None
    changed_by_setup: Text | None = None
    unfinished: Line | None = None
    conflicts: tuple[Text, ...] = ()
    unmarked_conflicts: tuple[Text, ...] = ()
    files: tuple[FileName, ...] = ()
    commit_message: Text | None = None
    learned: Text | None = None
    sandbox: Line | None = None
    lacks: Annotated[tuple[Lack, ...], AtMost(MAX_LACKS)] | None = None
    refusals: Refusals = ()
    check: CheckSummary | None = None
    review: ReviewSummary | None = None
    accepted: bool | None = None


@record(kw_only=True)
class AttemptRecord:
    """One attempt at a task. `outcome` is absent while it is undecided."""

    attempt: Counter
    worker: AddressText
    outcome: Outcome | None = None


@record(kw_only=True)
class UsageRecord:
    """A worker's total usage for a task and its subtasks, up to and including one attempt.

    Attributes:
        micro_usd: The known cost, in millionths of a dollar.
        charge: The part of a budget that the usage without a price has used up, in the same unit.
        engine: The last engine that ran the attempt, as the worker reports it.
        model: That engine's model.
    """

    worker: AddressText
    attempt: Counter
    tokens: Count = 0
    micro_usd: Count = 0
    charge: Count = 0
    engine: EngineName | None = None
    model: ModelName | None = None


@record(kw_only=True)
class NoteRecord:
    """A note for a task's agent.

    Attributes:
        sender: A peer, its agent as `ADDRESS/AGENT`, or the short id of a related task.
        question: The agent's question, if `text` is the answer to it.
    """

    sender: Annotated[
        str,
        Matches(
            rf"[a-z2-7]{{8}}|{address_pattern}(/{session_pattern})?",
            limits.address_chars_max + 1 + limits.session_chars_max,
        ),
    ]
    text: Text
    at: Count
    question: Text | None = None


@record(kw_only=True)
class Incident:
    """A problem of a worker's machine, for the coordinator to add to a task's events.

    Attributes:
        text: A clause that follows the machine's name.
        at: The Unix time in milliseconds.
    """

    kind: IncidentKind
    machine: AddressText
    text: Line
    attempt: Counter
    at: Count


@record(kw_only=True)
class EventRecord:
    """An entry in a task's list of events. It is for display only.

    Attributes:
        seq: Its position in the list, from 1.
        author: The peer that appended it.
        at: The Unix time in milliseconds.
        machine: The peer that it is about.
        text: A clause that follows that peer's name.
    """

    seq: Counter
    term: Term
    author: AddressText
    at: Count
    attempt: Counter
    kind: Word
    machine: AddressText
    text: Line


@record(kw_only=True)
class TaskProgress:
    """The fields of a task that replicas and new coordinators copy from its record by name.

    Attributes:
        reason: The explanation of its state, for people.
        reason_code: The same for programs, or "" if none acts on this reason.
        failed_attempts: The number of failed attempts since the last retry.
        interruptions: The number of declined or expired attempts since then.
        processed_commands: The `seq` of the submitter's last command that has been processed.
        chat_messages: The ids of the latest commands from the user's chat, separated by spaces.
        question: The agent's unanswered question.
    """

    term: Term
    reason: Text = ""
    reason_code: ReasonCode = ""
    attempt: Counter = 0
    failed_attempts: Counter = 0
    interruptions: Counter = 0
    processed_commands: Counter = 0
    chat_messages: Annotated[str, Matches(r"[0-9a-f ]+", 13 * MAX_CHAT_MESSAGES)] | Unset = ""
    question: Text | None = None
    result: Text | None = None


@record(kw_only=True)
class TaskRecord(TaskProgress):
    """The definition and the state of a task. Of two records, the higher (`term`, `revision`) wins.

    Attributes:
        name: Its name in its plan.
        plan: The id of the batch in which it was submitted.
        after: The tasks that must be done first.
        assignee: The peer that has the current attempt, while it runs or has files to deliver.
        awaiting_approval: Whether the coordinator or the worker is waiting for a steward's
            approval.
        result_metadata: The facts about the latest result.
    """

    id: ItemId
    submitter: AddressText
    revision: Counter
    text: Text
    method: Line
    priority: Annotated[int, Between(0, 4)] = 2
    name: Line | None = None
    plan: ItemId | None = None
    after: Predecessors = ()
    options: SharedOptions = SharedOptions()
    origin: SharedOrigin = SharedOrigin()
    state: State
    assignee: AddressText | None = None
    awaiting_approval: bool = False
    result_metadata: SharedMetadata = SharedMetadata()
    attempts: Annotated[tuple[AttemptRecord, ...], AtMost(MAX_RECORD_ATTEMPTS)] = ()
    usage: Annotated[tuple[UsageRecord, ...], AtMost(MAX_RECORD_USAGE)] = ()
    notes: Annotated[tuple[NoteRecord, ...], AtMost(MAX_RECORD_NOTES)] = ()
    events: Annotated[tuple[EventRecord, ...], AtMost(MAX_RECORD_EVENTS)] = ()
    code: TaskCode = TaskCode()
    queue: MergeQueueState | None = None


@record(kw_only=True)
class Assignment:
    """The terms of one attempt, which only its worker gets.

    Attributes:
        lease_ms: The milliseconds without a heartbeat that lists the attempt, after which the task
            is reassigned.
        micro_usd: The attempt's cost limit in millionths of a dollar, or 0 for none.
        epoch: The worker's epoch as the coordinator last saw it. In a later epoch, the worker may
            have no record of running the attempt.
        context_files: Texts that the agent receives as files, by file name.
        is_continued: Whether an earlier term assigned the attempt, so that it must not start again.
    """

    lease_ms: Count
    micro_usd: Count = 0
    epoch: Epoch | None = None
    context_files: dict[str, Text] = field(default_factory=dict)
    is_continued: bool = False


@record
class Assigner:
    """The coordinator that assigned an attempt, and its term at that time."""

    address: AddressText
    term: Term


@record(kw_only=True)
class TaskSubmission:
    """The body of a message that asks its recipient to coordinate a task.

    A batch has one message per task, each after its predecessors. It is accepted whole or not at
    all, once every message has arrived.

    Attributes:
        batch: The id of the batch. Without one, the message is a copy for a later term.
        size: The number of its tasks.
        epoch: The recipient's epoch as the submitter last saw it.
        requires: The predecessors that are not done yet. The recipient must know these.
        commands: In a copy, the commands that the coordinator has not confirmed.
    """

    kind: ClassVar[str] = "task-submit"
    task: TaskRecord
    batch: ItemId | None = None
    size: Annotated[int, Between(1, MAX_BATCH_TASKS)] = 1
    epoch: Epoch | None = None
    requires: Predecessors = ()
    commands: Annotated[tuple[TaskEvent, ...], AtMost(MAX_STANDBY_COMMANDS)] = ()


@record(kw_only=True)
class TaskState:
    """The body of a message with a task's current record, whose author is its coordinator.

    Attributes:
        epoch: The coordinator's epoch.
        assignment: Present if the record names the recipient as the worker.
        is_checkpoint: Whether the recipient gets the record as a standby.
    """

    kind: ClassVar[str] = "task-state"
    task: TaskRecord
    epoch: Epoch
    assignment: Assignment | None = None
    is_checkpoint: bool = False


@record(kw_only=True)
class TaskEvent:
    """The body of a message that reports or requests a change to a task.

    Attributes:
        action: From a worker: `result`, `question`, `error`, `give-up`, `refuse` (permanently),
            `decline`, `hold` or `start`. From the submitter: a command of
            the user, `sync`, or `move`, which announces a new term. From a coordinator: `deny` (a
            batch or command) or `resign`. A late report without work has the action `usage`.
        reason_code: For `decline` and `hold`, the code of the reason in `text`.
        seq: The number of a command, which exceeds all earlier ones on this task. For `resign`,
            the highest term that the sender knows.
        data: Further arguments of a command. For `move`, `coordinator` is the new coordinator.
        result_metadata: The facts about a result.
        tokens: The tokens that a worker has used on all attempts at the task.
        micro_usd: The cost of those attempts, in millionths of a dollar.
        charge: The part of a budget that the usage without a price has used up, in the same unit.
        engine: The last engine that a worker has run in this attempt.
        model: That engine's model.
        assigner: Set in a late report, whose attempt has outlived its term or its lease.
        incidents: From a worker, the incidents of its own machine.
        succession: With a standby's `move`, its right to the term. `data.submitter` signed it.
    """

    kind: ClassVar[str] = "task-event"
    task: ItemId
    term: Term
    attempt: Counter = 0
    action: Word
    text: Text = ""
    reason_code: ReasonCode = ""
    seq: Term = 0
    data: dict[str, Any] = field(default_factory=dict)
    result_metadata: SharedMetadata = SharedMetadata()
    tokens: Count = 0
    micro_usd: Count = 0
    charge: Count = 0
    engine: EngineName | None = None
    model: ModelName | None = None
    assigner: Assigner | None = None
    incidents: Annotated[tuple[Incident, ...], AtMost(MAX_INCIDENTS)] = ()
    succession: Succession | None = None


@record(kw_only=True)
class TaskCommits:
    """The body of a request for all exchanged commits of a repository, or of the response.

    Attributes:
        coordinator: The coordinator of the repository's tasks.
        submitter: The repository's owner.
        repository: The repository's id, as in its merge queues.
        is_response: Whether the commits are attached.
    """

    kind: ClassVar[str] = "task-commits"
    coordinator: AddressText
    submitter: AddressText
    repository: ItemId
    is_response: bool = False


@record(kw_only=True)
class TaskRequest(RunRequest):
    """Inside an approval request, a task that the author wants to run itself.

    Attributes:
        task: The task's id.
        check: The commands that will run with it, such as its setup and its check.
    """

    kind: ClassVar[str] = "task"
    task: ItemId
    text: Text
    check: Text = ""
