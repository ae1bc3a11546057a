"""The results of the Python API for tasks. Their field names are also the keys of `--json`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Literal

from peer.extensions.tasks.progress.model import Progress
from peer.extensions.tasks.pull_requests import PullRequestSummary
from peer.kernel.base.text import JsonModel, Row
from soma_protocol.records import record

if TYPE_CHECKING:
    from peer.extensions.tasks.lifecycle.evidence import Evidence


_UNASSESSED = Progress("unknown")


@record
class TaskSummary(JsonModel):
    """A snapshot of a background task.

    Attributes:
        state: One of submitted, scheduled, waiting, open, running, needs_input, merging,
            reviewing, review, done, failed or cancelled.
        progress: Whether it continues without the user, and otherwise why not.
        name: Its name in its plan.
        plan: The id of the batch in which it was submitted.
        question: Its agent's question, in the state `needs_input`. The text is untrusted. It is
            None if the task is in that state because its repository failed the baseline.
        reason: The reason for the current state.
        reason_code: Its `ReasonCode`, or None if it has none.
        hints: The hosts, ports, paths and programs that its latest attempt or failed check could
            not use, each with its remedy.
        evidence: How far its result was verified: checked, unchecked, flaky, tests_changed or
            no_change. It is None without a result, or if there is nothing to check.
        changed_tests: The existing tests and other files of the check that it edited or deleted.
        needs_acceptance: Whether it is done, and the user has yet to accept its evidence or a file.
        held_by: The ids of the predecessors that prevent its merge, because they need acceptance,
            were reverted or are being worked on again.
        submitter: The peer that wrote the task.
        submitted_by: The same, as `PEER/AGENT` if an agent did.
        coordinator: The peer that owns its state.
        worker: The peer of its latest attempt.
        after: The ids of its dependencies.
        commit: Its latest commit on the integration branch, or None if it has changed nothing.
        merged: Whether the user's branch has that commit.
        reverted: Whether the user has merged it and then undone its change.
        stranded: Whether it cannot be merged, because its branch, repository or commit is gone.
        handoff: For a handoff of the user, whether its work is still to be taken back.
        pull_request: Its pull request, or None if the user has not asked for one.
        pending_action: The user's latest command, until the coordinator has confirmed it.
        pending_answer: The user's answer to `question`, likewise.
        agent: The engine and model that last ran the task, or the address of a peer that has not
            reported them.
        engine: The engine that last ran the task, on whichever peer, or None if it is unknown.
        model: That engine's model, or the expected one before the first run. None if unknown.
        worker_models: Until then, the model ("" if unknown) of each possible worker if they differ.
        lacks: The customisations that the agent does not get, each with `kind`, `name` and
            `reason`.
        lease_renewed_at: The time at which a remote worker last renewed its lease.
        lifecycle: The state of the local agent until the task ends: warm, busy, idle, paused, dead,
            stuck or compacted.
        since: The time at which the task entered its current state.
        starts_at: The time before which it will not start.
        waits_for: The ids of its unfinished dependencies, or of those with which it failed.
        awaiting_approval: Whether it is waiting for a steward's approval, here or on its worker.
        terminal: Whether its agent runs in a detached tmux session.
        cost: The cost of all attempts, in US dollars.
        details: Details that only `get_task` fills in: `options`, `origin`, `attempts`, `check`,
            `notes`, `result_metadata` and the `folder` with its files and log.
        runner: A label for the past, current or planned runner: an agent, a peer or a squad.
            It is not part of the JSON.
        is_own: Whether the local peer is the submitter. It is not part of the JSON.
    """

    id: str
    text: str
    method: str
    state: str
    name: str | None
    plan: str | None
    question: str | None
    reason: str | None
    reason_code: str | None
    hints: tuple[str, ...]
    result: str | None
    submitter: str
    submitted_by: str
    coordinator: str
    worker: str | None
    after: tuple[str, ...]
    commit: str | None
    merged: bool
    reverted: bool
    stranded: bool
    pending_action: str | None
    agent: str | None
    lease_renewed_at: str | None
    lifecycle: str | None
    priority: int
    labels: tuple[str, ...]
    added_at: str
    since: str
    starts_at: str | None
    waits_for: tuple[str, ...]
    awaiting_approval: bool
    terminal: bool
    tokens: int
    cost: float
    details: Row
    runner: str
    is_own: bool
    engine: str | None = None
    model: str | None = None
    worker_models: dict[str, str] | None = None
    lacks: tuple[Row, ...] = ()
    evidence: Evidence | None = None
    changed_tests: tuple[str, ...] = ()
    needs_acceptance: bool = False
    held_by: tuple[str, ...] = ()
    pending_answer: str | None = None
    handoff: Literal["open", "taken_back"] | None = None
    pull_request: PullRequestSummary | None = None
    progress: Progress = _UNASSESSED

    @property
    def runner_with_engine(self) -> str:
        """The `runner`, with the engine if that is another peer, such as `codex on core`."""
        is_remote = self.engine and self.runner == self.worker != self.agent
        return f"{self.agent} on {self.runner}" if is_remote else self.runner

    @property
    def state_label(self) -> str:
        """The state for a table. A done task has the user's next step instead, if there is one."""
        if self.progress.is_troubled:
            return self.progress.state
        if self.handoff and self.state in ("done", "cancelled"):
            return "to take back" if self.handoff == "open" else "taken back"
        if self.reverted or self.stranded:
            return "reverted" if self.reverted else "stranded"
        if self.needs_acceptance:
            return "to accept"
        if self.held_by:
            return "held"
        if self.state == "done" and self.evidence == "no_change":
            return "no change"
        if request := self.awaited_pull_request:
            return "to publish" if request.is_behind else "published"
        return "to merge" if self.is_unmerged and self.is_own else self.state

    @property
    def awaited_pull_request(self) -> PullRequestSummary | None:
        """The pull request through which a done task has yet to be merged, or None."""
        return self.pull_request if self.is_unmerged else None

    @property
    def merge_command(self) -> str:
        """The command that merges or publishes the task, or "" if it is published already."""
        if self.handoff:
            return f"peer handoff back {self.id[:8]}"
        command = f"peer task merge {self.id[:8]}"
        if self.pull_request is None:
            return command
        return f"{command} --pr" if self.pull_request.is_behind else ""

    @property
    def is_unmerged(self) -> bool:
        """Whether the task is done and has a commit that is waiting to be merged."""
        return (
            self.state == "done" and self.commit is not None and not (self.merged or self.reverted)
        )

    def to_json(self) -> Row:
        """Return the task's JSON fields, with the `details` at the top level."""
        row = JsonModel.to_json(self)
        for name in ("details", "runner", "is_own"):
            del row[name]
        return row | self.details
