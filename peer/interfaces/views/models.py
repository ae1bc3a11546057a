"""Result types of the Python API. Their field names are also the keys of the `--json` output."""

from __future__ import annotations

from typing import TYPE_CHECKING, Literal, get_args

from peer.extensions.tasks.progress.model import Progress
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.base.text import JsonModel, Row, format_timestamp
from peer.kernel.storage.problems import ProblemKind
from soma_protocol.messages import Severity
from soma_protocol.records import record

if TYPE_CHECKING:
    from peer.extensions.forge.storage.pull_requests import PullRequestState
    from peer.extensions.tasks.lifecycle.evidence import Evidence

_UNASSESSED = Progress("unknown")


@record
class Neighbour(JsonModel):
    """Another member of the cluster and its liveness as of the last tick.

    Attributes:
        state: One of alive, late, suspect, dead, halted, revoked or unknown.
        phi: The failure detector's suspicion level, which grows with the age of the last heartbeat.
        last_seen_s: The age of the last heartbeat, or None if none was ever seen.
        lifecycle: The activity state that the member's heartbeat reports.
        left: Whether the member has left the network.
        reputation: From 0 to 1, and 0.5 without evidence. It is None in tick reports.
    """

    name: str
    state: str
    phi: float
    last_seen_s: int | None
    lifecycle: str
    left: bool
    reputation: float | None


@record
class AgentSummary(JsonModel):
    """An agent as `peer agent list` shows it. Costs are in dollars.

    Attributes:
        machine: The name of the peer that hosts it.
        is_local: Whether that is this machine.
        state: `idle`, `busy`, `paused`, `halted`, `joining`, `offline` or `damaged`.
        reason: Why it takes no turns, or "".
        last_turn_at: The start of its latest turn, or None.
        daily_cost: The cost of its last 24 hours.
        failed_causes: The number of causes that it has set aside after repeated failures.
        held_causes: The number of causes that would continue a chain of turns beyond the limit.
        exports_insights: Whether its insights may cross links to other clusters.
        reads_linked_insights: Whether its turns get the insights of linked clusters.
        guest_messages: The number of unread messages that only the user may see. It is 0 for an
            agent of another machine.
    """

    name: str
    role: str
    machine: str
    is_local: bool
    state: str
    reason: str
    last_turn_at: str | None
    last_turn_cost: float
    daily_cost: float
    failed_causes: int
    held_causes: int
    exports_insights: bool = True
    reads_linked_insights: bool = False
    guest_messages: int = 0


@record
class Session(JsonModel):
    """A live session of an agent program, on any machine of the cluster.

    The repository and branch of another peer's session are untrusted text.

    Attributes:
        address: `PEER/SESSION`, which can be used as the recipient of a message.
        program: The agent program, such as `claude`.
        repository: The repository's name, or None outside a repository.
        branch: The checked-out branch, or None if there is none.
        state: `busy` during a turn, `waiting` for its user at a dialog, `limited` after it has
            stopped at a usage limit, otherwise `idle`.
        stuck_since: The time at which it became `waiting` or `limited`, until it is handed off.
    """

    address: str
    program: str
    repository: str | None
    branch: str | None
    state: str
    stuck_since: str | None = None


@record
class Goal(JsonModel):
    """A goal that the stewards have set for all peers within a scope.

    Attributes:
        id: The name by which announcements refer to the goal.
        signed: A description of who signed it, under which root, and how to verify that.
    """

    id: str
    text: str
    scope: str
    signed: str


@record
class Approval(JsonModel):
    """A peer's request for a steward's permission to perform an action.

    Attributes:
        request: The id of the request message.
        sender: The requesting peer.
        to: The recipient of the item that needs approval.
        state: "open", "approved" or "denied". If unanswered, "lapsed" for the requester and
            "expired" for the steward. Also "forbidden" by a newer charter, "withdrawn" by its
            author, or "invalid".
        reason: The reason given for the decision.
        rule: The policy rule that requires approval.
        effect: The action that the sender wants to perform on the item.
        at: The time of the request.
        until: Its expiry time.
        signed: A description of which steward decided, and how to verify that.
        text: The item's text. It is untrusted, because the requester wrote it.
        item: The complete item that would be sent.
    """

    id: str
    request: str | None
    sender: str
    to: str
    state: str
    reason: str
    rule: str
    effect: str
    at: str
    until: str
    hash: str | None
    signed: str | None
    kind: str
    text: str
    attachments: tuple[Row, ...]
    item: Row


@record
class PullRequestSummary(JsonModel):
    """A task's pull request, as of the last push or poll.

    Attributes:
        state: `pending` until it is opened, then `open`, `merged` or `closed`. It is `pushed` on a
            host where the user has to open it.
        url: Its web page, or None.
        branch: Its branch on the remote, or None before the first push.
        is_behind: Whether the task has finished work that is not published yet.
    """

    state: PullRequestState
    url: str | None
    branch: str | None
    is_behind: bool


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
        reason_code: Its code from `soma_protocol.tasks.ReasonCode`, or None if it has none.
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
        details: Details that only `Peer.task` fills in: `options`, `origin`, `attempts`, `check`,
            `notes`, `result_metadata` and the `folder` with its files and log.
        runner: A label for the past, current or planned runner: an agent, a peer, a squad, "you"
            or "none". It is not part of the JSON.
        is_own: Whether the local peer is the submitter. It is not part of the JSON.
        is_claimed_by_user: Whether the local user has claimed the task or asked for it. Likewise.
        is_claimable: Whether another peer has opened its task for anyone to claim. Likewise.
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
    is_claimed_by_user: bool
    is_claimable: bool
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
        for name in ("details", "runner", "is_own", "is_claimed_by_user", "is_claimable"):
            del row[name]
        return row | self.details


TaskActionKind = Literal[
    "draft",
    "expired_lease",
    "failed_baseline",
    "failed_task",
    "review",
    "task_question",
    "unaccepted",
]
ActionKind = Literal[
    ProblemKind,
    TaskActionKind,
    "admission",
    "agent_message",
    "approval",
    "awaiting_approval",
    "cluster_key",
    "departed_member",
    "escalation",
    "failed_turns",
    "guest_mail",
    "invalid_skill",
    "long_chain",
    "merge",
    "more_questions",
    "more_tasks",
    "paused_agent",
    "question",
    "stalled",
    "stopped",
    "stuck_session",
    "unknown_progress",
    "vote",
]


@record
class ActionItem(JsonModel):
    """An open problem, question or request; `peer.interfaces.views.action_items` builds the list.

    Attributes:
        subject: Distinguishes the items of one kind, such as a short task ID or a peer's name.
        severity: `info`, `warn`, or `critical` if the user is also sent a notification.
        text: The description, which may quote agents and other peers.
        remedy: The suggested next step.
        since: The time at which the item arose.
        sender: The peer that it comes from, which may be the local one.
        id: The id of the message behind it, if any.
        report_count: The number of times that the sender has escalated it.
        tasks: For the kinds `unaccepted`, `stalled` and `unknown_progress`, the ids of its tasks.
    """

    kind: ActionKind
    subject: str
    severity: Severity
    text: str
    remedy: str
    since: str
    sender: str
    id: str | None = None
    report_count: int = 1
    tasks: tuple[str, ...] = ()

    @property
    def needs_user(self) -> bool:
        """Whether the user has to act, as opposed to only being informed."""
        return self.severity == "critical" or self.kind in (
            "merge",
            "stalled",
            "stranded_tasks",
            "stuck_session",
            "question",
            "unaccepted",
            "vote",
        )

    @property
    def task_id(self) -> str:
        """The short ID of the sender's task that the item is about, or ""."""
        return self.subject if self.kind in get_args(TaskActionKind) else ""


def make_action_item(
    peer: LocalPeer,
    kind: ActionKind,
    subject: str,
    text: str,
    remedy: str,
    since_ms: int = 0,
    severity: Severity = "critical",
) -> ActionItem:
    """Create an item of the local peer. `since_ms` is a wall-clock time, by default the present."""
    since = format_timestamp(since_ms or peer.clock.wall_ms())
    return ActionItem(kind, subject, severity, text, remedy, since, peer.name)


@record
class Status(JsonModel):
    """A summary of a peer's state, as `peer status` shows it.

    Attributes:
        paused: The reason why the peer signs nothing, or None.
        halts: The stewards' halt orders that apply to it.
        withheld_orders: The number of halt or resume orders that are known to exist but are missing
            from the shared folder.
        agreed_values: The values that the members have agreed on by vote.
        last_tick_result: One of ok, halted, paused, failed or unfinished.
        last_tick_error: The error of the last tick, if it failed.
        outage_since: The start of the current shared-folder outage, or None.
        outage_error: The error that caused the outage.
        outbox: The number of unacknowledged messages.
        outbox_by_state: The same messages, counted by delivery state.
        peers: The number of neighbours in each liveness state.
        stewards: The other members that are stewards' machines, whose liveness is not tracked.
        invited: The names with an invitation that can still be used.
        pools: The worker pools, each with the names of its running `workers`.
        agents: The user's agents on all machines, as in `peer agent list`.
        sessions: The live agent sessions of the cluster.
        awaiting_approval: The number of items waiting for a steward's approval.
        approval_requests: For a steward's own peer, the number of undecided approval requests.
        pending_votes: The number of open proposals waiting for this peer's vote.
        steward_summary: Informational lines about unconfirmed halts and escalation digests.
        tasks: The number of tasks in each state.
        troubled_tasks: Under `stalled` and `unknown`, the numbers of such tasks by state.
        may_sleep: Whether work is pending, and all of it is confirmed to run on other machines.
        start_summary: A sentence that explains this, or None without pending work.
        recent_tasks: The task outcomes, tokens and dollars of the last day.
        action_items: The problems, questions and requests to show to the user.
    """

    peer: str
    address: str
    network: str
    root: str
    share: str
    fingerprint: str
    admitted: bool
    left: bool
    paused: str | None
    halts: tuple[Row, ...]
    goals: tuple[Goal, ...]
    withheld_orders: int
    agreed_values: tuple[Row, ...]
    epoch: str
    ticks: int
    last_tick: str | None
    last_tick_s: int | None
    last_tick_duration_ms: int | None
    last_tick_result: str | None
    last_tick_error: str | None
    outage_since: str | None
    outage_error: str | None
    last_report: Row | None
    next_tick: str | None
    next_tick_s: int | None
    unread: int
    outbox: int
    outbox_by_state: dict[str, int]
    quarantined: int
    peers: dict[str, int]
    neighbours: tuple[Neighbour, ...]
    stewards: tuple[str, ...]
    invited: tuple[str, ...]
    pools: tuple[Row, ...]
    agents: tuple[AgentSummary, ...]
    sessions: tuple[Session, ...]
    awaiting_approval: int
    approval_requests: int
    pending_votes: int
    steward_summary: tuple[str, ...]
    tasks: dict[str, int]
    troubled_tasks: dict[str, dict[str, int]]
    may_sleep: bool
    start_summary: str | None
    recent_tasks: Row
    budgets: tuple[Row, ...]
    action_items: tuple[ActionItem, ...]

    @property
    def other_neighbours(self) -> list[Neighbour]:
        """The neighbours that are not among the user's agents."""
        names = {agent.name for agent in self.agents}
        return [neighbour for neighbour in self.neighbours if neighbour.name not in names]

    @property
    def running_count(self) -> int:
        """The number of tasks that are known to be running."""
        troubled_count = sum(counts.get("running", 0) for counts in self.troubled_tasks.values())
        return self.tasks.get("running", 0) - troubled_count
