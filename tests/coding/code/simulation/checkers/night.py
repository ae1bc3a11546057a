"""Checkers for coordinators and merge queues: fencing, branches and the final state of replicas."""

from __future__ import annotations

from collections import Counter, defaultdict
from typing import Any, NamedTuple

import orjson

from peer.coding.tasks.replication.standby import combine_messages
from peer.coding.tasks.state_keys import TASK_EPOCH
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.standby import StandbyStore
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.wire.task_messages import TaskEvent, TaskRecord, TaskState
from peer.home.storage import Home
from soma_protocol.messages import Item
from tests.coding.code.simulation.repository import RepositoryModel
from tests.coding.code.simulation.state import TaskLedger, WorkerProcess
from tests.simulation.simulator.checkers import Checker
from tests.simulation.simulator.instance import Instance
from tests.simulation.simulator.parsing import strip_cluster
from tests.simulation.simulator.world import World

_UNREPORTED_ATTEMPTS_SQL = (
    "SELECT id, run.attempt FROM task_attempt AS run JOIN task ON task.row_id = task_row_id"
    " WHERE outcome IN ('lease_expired', 'cancelled', 'moved')"
)
_WORKER_ACTIONS = (
    "result",
    "question",
    "error",
    "give-up",
    "refuse",
    "decline",
    "note",
    "hold",
    "start",
)
_COMMANDS = ("tell", "answer", "accept", "reject", "retry", "cancel", "rebase", "merged")


MAX_STALLED_ROUNDS = 12  # Two leases for the turn of the last standby, and two for workers.


class TaskRow(NamedTuple):
    """The columns of a task that a stale message must not change. The names are the columns'."""

    id: str
    submitter: str
    coordinator: str
    term: int
    attempt: int
    state: str
    assignee: str | None
    result: str | None
    question: str | None
    reason: str
    failed_attempts: int
    interruptions: int
    code: str
    pending_commands: str

    def read_code(self, name: str) -> Any:
        """Return a field of the task's commits, or None if it has its default value."""
        return orjson.loads(self.code).get(name)


_SELECT_ROWS = f"SELECT {', '.join(TaskRow._fields)} FROM task"


def read_task_rows(instance: Instance) -> dict[str, TaskRow]:
    """Return all tasks in a peer's home, by ID."""
    return {
        row[0]: TaskRow(*row) for row in instance.home.db.read(f"{_SELECT_ROWS} ORDER BY row_id")
    }


def _read_task_row(instance: Instance, task_id: str) -> TaskRow | None:
    row = instance.home.db.read_one(f"{_SELECT_ROWS} WHERE id = ?", task_id)
    return None if row is None else TaskRow(*row)


class FencingChecker(Checker):
    """Check that stale task messages change nothing, and that a restored coordinator stops.

    - A worker's event counts only for the term, the attempt and the worker in the coordinator's
      row. A command counts only in the row's term.
    - A record counts only if it comes from the row's coordinator, in its term, with a later
      `revision`, or from the standby that owns a later term. A checkpoint changes no task,
      except that a cancellation stops a local attempt.
    - No two peers coordinate a task in the same term.
    - A peer assigns attempts of another peer's task only in the epoch in which it got that term.
    """

    name = "fencing"

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._stale: dict[Instance, tuple[str, TaskRow]] = {}  # The item that is being processed.
        self._epochs: dict[tuple[str, str, int], str] = {}  # By coordinator, task and term.
        self._owners: dict[tuple[str, int], str] = {}  # By task and term.
        self._attempts: dict[Instance, tuple[Home, dict[tuple[str, int], int]]] = {}

    def before_item(self, instance: Instance, item: Item) -> None:
        """Remember the row that a stale message is about."""
        self._compare_row(instance)
        body = item.body
        if not isinstance(body, TaskEvent | TaskState):
            return
        row = _read_task_row(instance, body.task if isinstance(body, TaskEvent) else body.task.id)
        # The first message in a new epoch makes the peer give up its tasks.
        state = instance.home.state
        if row is None or state.get(TASK_EPOCH) != state.epoch:
            return
        if description := self._describe_if_stale(instance, item.head.author, body, row):
            self._stale[instance] = (description, row)
            self.world.totals["stale_messages"] += 1

    def _describe_if_stale(
        self, instance: Instance, author: str, body: TaskEvent | TaskState, row: TaskRow
    ) -> str:
        if isinstance(body, TaskState):
            (revision,) = instance.home.db.read("SELECT revision FROM task WHERE id = ?", row.id)[0]
            is_current = (author, body.task.term) == (row.coordinator, row.term)
            is_current = is_current and body.task.revision > revision
            if body.task.term > row.term and (succession := body.task.origin.succession):
                rank = (body.task.term - succession.term) % len(succession.ranks)
                is_current = author == succession.ranks[rank].address
            is_stop = body.task.state == "cancelled" and row.assignee is None
            is_current = is_current and (is_stop or not body.is_checkpoint)
            return "" if is_current else f"a record of {author} in term {body.task.term}"
        is_current = not row.coordinator and body.term == row.term
        if body.action in _WORKER_ACTIONS:
            is_current = is_current and (author, body.attempt) == (row.assignee, row.attempt)
        elif body.action not in _COMMANDS:
            return ""
        token = f"term {body.term}, attempt {body.attempt}"
        return "" if is_current else f"`{body.action}` of {author} for {token}"

    def _compare_row(self, instance: Instance) -> None:
        if (stale := self._stale.pop(instance, None)) is not None:
            description, before = stale
            if (after := _read_task_row(instance, before.id)) != before:
                self.fail(
                    instance.name,
                    f"task {before.id[:8]} was changed by a stale message ({description}): "
                    f"{before[2:7]} became {after and after[2:7]}",
                )

    def on_item_processed(self, instance: Instance, item_id: str) -> None:
        """Check the last message of a transaction."""
        self._compare_row(instance)

    def after_operation(self, instance: Instance, operation: str, calls: int) -> None:
        """Check that the peer has started attempts only in the epoch of their term."""
        self._stale.pop(instance, None)  # Its transaction was rolled back.
        if not instance.honest or not instance.has_changed(self.name, "task"):
            return
        rows = instance.home.db.read(
            "SELECT id, term, attempt FROM task WHERE coordinator = '' AND submitter <> ''"
        )
        attempts = {(task_id, term): attempt for task_id, term, attempt in rows}
        home, before = self._attempts.get(instance, (None, {}))
        self._attempts[instance] = instance.home, attempts
        epoch = instance.home.state.epoch
        for key, attempt in attempts.items():
            if (owner := self._owners.setdefault(key, instance.name)) != instance.name:
                self.fail(
                    instance.name, f"wrongly shares term {key[1]} of task {key[0][:8]} with {owner}"
                )
            if key not in before:
                self._epochs[instance.name, *key] = epoch
                continue
            has_assigned = home is instance.home and attempt > before[key]
            if has_assigned and self._epochs[instance.name, *key] != epoch:
                self.fail(
                    instance.name,
                    f"wrongly keeps coordinating task {key[0][:8]} in term {key[1]} although it "
                    "was restored or reset",
                )


class BranchChecker(Checker):
    """Check that each task's change reaches the user's branch once, on top of its predecessors.

    - No branch has two implementations of one task, and no commit is applied to it twice.
    - A task that the user has cancelled is not merged.
    - An integration branch consists of the commits that its coordinator's tasks have landed.
    - An attempt starts on a commit that has the changes of all its predecessors.
    - After the quiet phase, the user's branch has every task, unless the user cancelled it or a
      predecessor. Every replica that is still sent records agrees with its coordinator.

    A task counts from the moment that its submitter has stored it, unless that peer is then
    restored from an older backup.
    """

    name = "branches"

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._checked_commits = set[str]()
        self._merged_tasks = set[str]()

    def after_operation(self, instance: Instance, operation: str, calls: int) -> None:
        """Check the user's branch, the peer's integration branches and its agents' checkouts."""
        if not self.world.user_name:
            return
        self._check_history(instance, self.world[RepositoryModel].head, "the user's branch")
        if operation == "command":
            merged = set(self._count_features(self.world[RepositoryModel].head))
            for task_id in sorted(
                (merged - self._merged_tasks) & self.world[TaskLedger].unwanted_tasks
            ):
                self.fail(instance.name, f"wrongly merged the cancelled task {task_id[:8]}")
            self._merged_tasks = merged
        for agent in instance[WorkerProcess].agents if operation == "work" else ():
            task = agent.attempt.task
            features = self._count_features(task.code.base or "")
            for predecessor in self.world[TaskLedger].predecessors[task.id]:
                if not features[predecessor]:
                    self.fail(
                        instance.name,
                        f"task {task.id[:8]} started on a commit that lacks its predecessor "
                        f"{predecessor[:8]}",
                    )
        if instance.has_changed(self.name, "task", "merge_queue"):
            rows = instance.home.db.read("SELECT state FROM merge_queue WHERE coordinator = ''")
            for (state,) in rows:
                self._check_queue(instance, orjson.loads(state))

    def _count_features(self, commit: str) -> Counter[str]:
        tree = self.world[RepositoryModel].get_tree(commit)
        return Counter(edit.task for edit in tree if edit.task and edit.kind == "feature")

    def _check_history(self, instance: Instance, tip: str, branch: str) -> None:
        if tip in self._checked_commits:
            return
        self._checked_commits.add(tip)
        for task_id, count in sorted(self._count_features(tip).items()):
            if count > 1:
                self.fail(instance.name, f"task {task_id[:8]} is on {branch} {count} times")

    def _check_queue(self, instance: Instance, queue: dict[str, Any]) -> None:
        repository = self.world[RepositoryModel]
        self._check_history(instance, queue["tip"], "an integration branch")
        rows = [
            row
            for row in read_task_rows(instance).values()
            if not row.coordinator and row.read_code("queue") == queue["id"]
        ]
        history = set(repository.iter_history(queue["tip"]))
        for row in rows:
            landed = set(row.read_code("landed") or ())
            if not row.read_code("merged") and not landed <= history:
                self.fail(instance.name, f"data loss: its branch lacks task {row.id[:8]}")
        owners = {row.id: row for row in rows}
        for commit in repository.list_range(queue["root"], queue["tip"]):
            owner = owners.get(repository.commits[commit].trailer)
            if owner and (
                owner.state == "cancelled" or commit not in (owner.read_code("landed") or ())
            ):
                self.fail(
                    instance.name,
                    f"its branch wrongly keeps a commit of task {owner.id[:8]} ({owner.state})",
                )

    def on_run_end(self) -> None:
        """Check that the user has every task's change, and that the replicas have converged."""
        user = self.world.instances.get(self.world.user_name)
        if user is None or not self.world.quiet:
            return
        rows = read_task_rows(user)
        features = self._count_features(self.world[RepositoryModel].head)
        for task_id, row in rows.items():
            is_dropped = (
                row.state == "cancelled" and task_id in self.world[TaskLedger].cancelled_tasks
            )
            is_dropped |= row.state == "failed" and any(
                rows[other].state in ("failed", "cancelled")
                for other in self.world[TaskLedger].predecessors[task_id]
            )
            # A lost machine cannot confirm a merge.
            is_lost = not self.world.instances[
                strip_cluster(row.coordinator or user.name)
            ].is_member
            is_confirmed = row.pending_commands == "[]" or (is_lost and features[task_id])
            if not is_dropped and not (row.state == "done" and is_confirmed):
                self.fail(user.name, f"task {task_id[:8]} never settled: {_describe_row(row)}")
            if not is_dropped and not features[task_id]:
                self.fail(user.name, f"data loss: task {task_id[:8]} is done but was never merged")
            if row.coordinator and not is_lost:
                self._check_replica(user, row)

    def _check_replica(self, user: Instance, replica: TaskRow) -> None:
        coordinator = self.world.instances[strip_cluster(replica.coordinator)]
        row = _read_task_row(coordinator, replica.id)
        # A coordinator that lost its tasks is not sent the finished ones again.
        if row is None or row.coordinator or row.term != replica.term:
            return
        shared = ("state", "attempt", "result", "question")
        if any(getattr(row, name) != getattr(replica, name) for name in shared) or any(
            row.read_code(name) != replica.read_code(name) for name in ("landed", "merged")
        ):
            self.fail(
                user.name,
                f"the replica of task {row.id[:8]} never converged: it is "
                f"{_describe_row(replica)}, but {coordinator.name} has {_describe_row(row)}",
            )


class LivenessChecker(Checker):
    """Check that work continues without the user while any one of its coordinators is running.

    Every such machine is also a worker. Tasks for one named machine, and budgets, may wait.
    """

    name = "task-liveness"

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._unchanged: dict[Instance, tuple[object, int]] = {}  # A view, and its first round.

    def on_round_end(self) -> None:
        """Fail if a running machine has seen runnable tasks without any change for too long."""
        world = self.world
        if not world.user_name or world[TaskLedger].budget:
            return
        for instance in world.list_honest_members():
            view = self._list_runnable_tasks(instance) if instance.powered_on else []
            earlier, since = self._unchanged.get(instance, (None, 0))
            if not view or view != earlier:
                self._unchanged[instance] = view, world.round
            elif world.round - since > MAX_STALLED_ROUNDS:
                self.fail(instance.name, f"never continued the stalled tasks {view}")

    def _list_runnable_tasks(self, instance: Instance) -> list[tuple[str, int, int]]:
        entries = instance.home[StandbyStore].list_active()
        tasks: list[Task | TaskRecord] = [
            *instance.home[TaskStore].list_coordinated_for_others(),
            *(combine_messages(instance.get_local(), entry).task for entry in entries),
        ]
        return [
            (task.id[:8], task.term, task.attempt)
            for task in tasks
            if task.state in ("open", "running") and not task.options.on
        ]


class BudgetChecker(Checker):
    """Check that the agents stay within their budgets, except where that is not promised.

    An attempt that has ended without a report is left out. Once a coordinator has been replaced,
    each term may spend the remainder. The user lifts the budgets in the quiet phase.
    """

    name = "budgets"

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._unreported_attempts: set[tuple[str, int]] = set()

    def on_round_end(self) -> None:
        """Compare the real costs with the budgets."""
        world = self.world
        ledger = world[TaskLedger]
        budget = ledger.budget
        if world.quiet or not budget:
            return
        for instance in world.instances.values():
            rows = instance.home.db.read(_UNREPORTED_ATTEMPTS_SQL)
            self._unreported_attempts.update((task_id, attempt) for task_id, attempt in rows)
        subjects = {}
        terms = defaultdict[str, set[int]](lambda: {1})
        for task in world.instances[world.user_name].home[TaskStore].list_own_remote():
            subjects[task.id] = f"task {task.id}" if ledger.task_budget else f"plan {task.plan}"
            terms[subjects[task.id]].add(task.term)
        costs = Counter[str]()
        for (task_id, term, attempt), cost in ledger.costs.items():
            if task_id in subjects and (task_id, attempt) not in self._unreported_attempts:
                costs[subjects[task_id]] += cost
                terms[subjects[task_id]].add(term)
        for subject, cost in costs.items():
            if cost > budget * len(terms[subject]):
                self.fail("", f"overspent: {subject} cost ${cost / 1e6} of ${budget / 1e6}")


def _describe_row(row: TaskRow) -> str:
    state = "merged" if row.read_code("merged") else row.state
    return f"{state} (term {row.term}, attempt {row.attempt}, reason {row.reason!r})"
