"""The results of the Python API for tasks. Their field names are also the keys of `--json`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Literal, NamedTuple

from peer.coding.tasks.progress.model import Progress
from peer.coding.tasks.pull_requests import PullRequestSummary
from peer.coding.tasks.wire.tasks import FINISHED_STATES
from peer.engines.omissions import Omission
from peer.home.text import JsonModel, Row
from soma_protocol.records import record

if TYPE_CHECKING:
    from peer.coding.tasks.lifecycle.evidence import Evidence


class _Phase(NamedTuple):
    """A label of at most 12 characters, a longer text if there is one, and the user's actions."""

    label: str
    text: str = ""
    actions: str = ""


_PHASES = {
    "submitted": _Phase("submitted", "not accepted yet", "log cancel"),
    "scheduled": _Phase("scheduled", "", "cancel"),
    "waiting": _Phase("waiting", "", "log tell cancel"),
    "open": _Phase("open", "queued", "log tell cancel"),
    "running": _Phase("running", "", "log tell cancel"),
    "baseline": _Phase("cannot start", "initial check failed", "rebase start cancel"),
    "needs_input": _Phase("needs_input", "waiting for your answer", "answer cancel"),
    "merging": _Phase("checking", "being checked", "log cancel"),
    "reviewing": _Phase("reviewing", "with its reviewer", "log accept reject cancel"),
    "review": _Phase("review", "waiting for your review", "accept reject cancel"),
    "unaccepted": _Phase("to accept", "awaiting acceptance", "accept reject"),
    "held": _Phase("held", "held by an earlier task", "merge reject cancel"),
    "unmerged": _Phase("to merge", "ready to merge", "merge reject cancel"),
    "stranded": _Phase("unmergeable", "", "merge reject cancel"),
    "unpublished": _Phase("to publish", "not published yet", "publish reject cancel"),
    "published": _Phase("published", "", "reject cancel"),
    "handoff": _Phase("to take back", "not taken back yet", "merge cancel"),
    "taken_back": _Phase("taken back"),
    "merged": _Phase("done", "merged"),
    "no_change": _Phase("no change"),
    "moved": _Phase("moved", "with another coordinator"),
    "done": _Phase("done"),
    "failed": _Phase("failed", "", "retry cancel"),
    "cancelled": _Phase("cancelled", "", "retry"),
}
_UNASSESSED = Progress("unknown")


@record
class TaskSummary(JsonModel):
    """A snapshot of a background task.

    Attributes:
        state: One of submitted, scheduled, waiting, open, running, needs_input, merging,
            reviewing, review, done, failed or cancelled. Another peer's task is moved until its
            new coordinator reports here.
        progress: Whether it continues without the user, and otherwise why not.
        name: Its name in its plan.
        plan: The id of the batch in which it was submitted.
        question: Its agent's question, in the state `needs_input`. The text is untrusted. It is
            None if the task is in that state because its repository failed the baseline.
        reason: The reason for the current state.
        reason_code: Its `ReasonCode`, or None if it has none.
        hints: The hosts, ports, paths and programs that its latest attempt or failed check could
            not use, each with its remedy.
        evidence: How far its result was verified: checked, builds_only, unchecked, flaky,
            tests_changed or no_change. It is None without a result, or with nothing to check.
        tests_passed: The number of passed tests that its check reported, or 0 if it is unknown.
        not_checked: The changed parts and the CI steps that its check left out.
        changed_tests: The existing tests and other files of the check that it edited or deleted.
        needs_acceptance: Whether it is done, and the user has yet to accept its evidence or a file.
        held_by: The ids of the predecessors that prevent its merge, because they need acceptance
            or are being worked on again.
        submitter: The peer that wrote the task.
        submitted_by: The same, as `PEER/AGENT` if an agent did.
        coordinator: The peer that owns its state.
        worker: The peer of its latest attempt.
        after: The ids of its dependencies.
        commit: Its latest commit on the integration branch, or None if it has changed nothing.
        merged: Whether the user's branch has that commit.
        stranded: Whether it cannot be merged, because its branch, repository or commit is gone.
        handoff: For a handoff of the user, whether its work is still to be taken back.
        pull_request: Its pull request, or None if the user has not asked for one.
        pending_action: The user's latest command, until the coordinator has confirmed it.
        is_saving: Whether it is cancelled, and its worker has yet to deliver its files.
        pending_answer: The user's answer to `question`, likewise.
        agent: The engine and model that last ran the task, or the address of a peer that has not
            reported them.
        engine: The engine that last ran the task, on whichever peer, or None if it is unknown.
        model: That engine's model, or None if it is unknown.
        lacks: The customisations that the agent does not get, each with `kind`, `name` and
            `reason`.
        lifecycle: The state of the local agent until the task ends: warm, busy, idle, paused, dead,
            stuck or compacted.
        since: The time at which the task entered its current state.
        starts_at: The time before which it will not start.
        waits_for: The ids of its unfinished dependencies, or of those with which it failed.
        awaiting_approval: Whether it is waiting for a steward's approval, here or on its worker.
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
    stranded: bool
    pending_action: str | None
    agent: str | None
    lifecycle: str | None
    priority: int
    labels: tuple[str, ...]
    added_at: str
    since: str
    starts_at: str | None
    waits_for: tuple[str, ...]
    awaiting_approval: bool
    tokens: int
    cost: float
    details: Row
    runner: str
    is_own: bool
    engine: str | None = None
    model: str | None = None
    lacks: tuple[Row, ...] = ()
    evidence: Evidence | None = None
    tests_passed: int = 0
    not_checked: tuple[Omission, ...] = ()
    changed_tests: tuple[str, ...] = ()
    needs_acceptance: bool = False
    held_by: tuple[str, ...] = ()
    pending_answer: str | None = None
    is_saving: bool = False
    handoff: Literal["open", "taken_back"] | None = None
    pull_request: PullRequestSummary | None = None
    progress: Progress = _UNASSESSED

    @property
    def runner_with_engine(self) -> str:
        """The `runner`, with the engine if that is another peer, such as `codex on core`."""
        is_remote = self.engine and self.runner == self.worker != self.agent
        return f"{self.agent} on {self.runner}" if is_remote else self.runner

    @property
    def phase(self) -> str:
        """The state, refined by the user's next step. All labels and buttons follow from it."""
        request = self.awaited_pull_request
        conditions = {
            "handoff": self.handoff == "open" and self.state in ("done", "cancelled"),
            "taken_back": self.handoff == "taken_back" and self.state in ("done", "cancelled"),
            "stranded": self.stranded,
            "unaccepted": self.needs_acceptance,
            "held": self.held_by,
            "no_change": self.state == "done" and self.evidence == "no_change",
            "unpublished": request and request.is_behind,
            "published": request,
            "unmerged": self.is_unmerged and self.is_own,
            "merged": self.state == "done" and self.merged,
            "baseline": self.state == "needs_input" and self.question is None,
        }
        return next((phase for phase, applies in conditions.items() if applies), self.state)

    @property
    def state_label(self) -> str:
        """The phase for a narrow table, unless the task is not known to progress."""
        return self.progress.state if self.progress.is_troubled else _PHASES[self.phase].label

    @property
    def state_text(self) -> str:
        """The same in a few words, such as "waiting for your review"."""
        if self.awaiting_approval and self.state == "waiting":
            return "waiting for approval"
        if self.progress.is_troubled:
            return "stalled" if self.progress.state == "stalled" else "progress unknown"
        if self.is_changing:
            return f"“{self.pending_action}” sent"
        if self.awaits_submitter:
            return "with its submitter"
        return _PHASES[self.phase].text or self.state_label

    @property
    def is_changing(self) -> bool:
        """Whether the coordinator has yet to confirm a command that changes the state."""
        return bool(self.pending_answer) or self.pending_action not in (None, "tell", "merged")

    @property
    def awaits_submitter(self) -> bool:
        """Whether it is another user's task, and waits for that user."""
        return not self.is_own and (self.is_unmerged or self.state in ("needs_input", "review"))

    def list_actions(self) -> list[str]:
        """Return the user's possible next steps, which are commands or buttons.

        Besides the verbs of `peer task`, there are `start` for `retry --start-anyway`,
        and `publish` for `merge --pr`. Some are known only if the task has its `details`.
        """
        actions = _PHASES[self.phase].actions.split()
        if self.is_changing:
            return []
        if not self.is_own:  # This machine's owner may only advise or stop the work.
            is_active = self.state not in FINISHED_STATES
            return [each for each in actions if is_active and each in ("log", "tell", "cancel")]
        if self.phase == "needs_input" and self.details.get("result_metadata", {}).get(
            "unfinished"
        ):
            return ["answer", "accept", "cancel"]
        if self.phase == "unaccepted" and self.is_unmerged and not self.pull_request:
            return ["accept", "merge", "reject", "cancel"]
        if (self.phase, self.state) == ("handoff", "cancelled"):
            return ["merge"]
        # A task that has failed with its dependency can be retried only together with that.
        return ["cancel"] if self.state == "failed" and self.waits_for else actions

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
        return self.state == "done" and self.commit is not None and not self.merged

    def to_json(self) -> Row:
        """Return the task's JSON fields, with the `details` at the top level."""
        row = JsonModel.to_json(self)
        for name in ("details", "runner", "is_own"):
            del row[name]
        return row | self.details
