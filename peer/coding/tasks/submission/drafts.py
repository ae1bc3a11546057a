"""Show, reject and accept a *draft*: the result of a task with the method `plan`.

The draft may come from another peer, so the submitter validates it whenever it is read. The hash of
the text that was last shown is an approval of the kind `plan`, which no coordinator can change.

One transaction adds the planned tasks and accepts the draft. The plan has the ID of the drafting
task, so a repeated or concurrent acceptance finds these tasks and adds none (PLAN-3).
"""

from __future__ import annotations

import hashlib
import os
from collections.abc import Callable
from typing import NamedTuple

from peer.coding.tasks.dispatch import assign
from peer.coding.tasks.dispatch.engine_offers import check_tool_choice
from peer.coding.tasks.storage.options import TaskOptions, TaskOrigin
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.submission import commands
from peer.coding.tasks.submission.agent_plan import check_draft_size, parse_agent_plan
from peer.coding.tasks.submission.plan_file import Plan
from peer.coding.tasks.submission.prepare import prepare_tasks
from peer.coding.tasks.submission.request import NewTask
from peer.coding.tasks.submission.submit import SubmittedTasks, submit_tasks
from peer.coding.tasks.task_paths import FILES, get_task_dir
from peer.coding.tasks.wire.tasks import PLAN
from peer.home.caller import require_user
from peer.home.local_peer import LocalPeer
from peer.home.untrusted import quote_untrusted
from peer.trust.approvals import kinds
from soma_protocol.errors import HumanNeededError, UsageError
from soma_protocol.records import replace


class Draft(NamedTuple):
    """The current text of a drafted plan, which may be invalid.

    Attributes:
        task: The task that drafted it.
        text: The agent's result.
        shown_hash: The hash of the text that a command last showed to the user, or "".
    """

    task: Task
    text: str
    shown_hash: str = ""

    @property
    def hash(self) -> str:
        """The SHA-256 of the text, in hexadecimal."""
        return hashlib.sha256(self.text.encode()).hexdigest()


def is_open_draft(task: Task) -> bool:
    """Return whether a task has a draft about which the local user has not decided yet."""
    actions = {command.action for command in task.pending_commands}
    is_undecided = task.state == "review" and actions.isdisjoint(("accept", "reject", "cancel"))
    return task.method == PLAN and task.is_own and is_undecided


def load_draft(peer: LocalPeer, task: Task) -> Draft:
    """Return the draft of a task that has a result."""
    shown = kinds.load_digests(peer, "plan", task.id)
    hashes = dict(digest.split(":") for digest in shown)  # By attempt.
    return Draft(task, task.result or "", hashes.get(str(task.attempt), ""))


def require_open_draft(peer: LocalPeer, id: str, expected_hash: str | None = None) -> Draft:
    """Return a draft for the user to decide about.

    Args:
        peer: The local peer.
        id: The ID of the drafting task, or a prefix of it.
        expected_hash: The hash that its text must have, if any.

    Raises:
        HumanNeededError: The caller is an agent, or the text is not the expected one.
        UsageError: The task has no open draft.
    """
    task = peer.home[TaskStore].get(id)
    command = f"`peer task show {task.id[:8]}`"
    require_user(peer.caller, "decide about a plan")
    if not is_open_draft(task):
        raise UsageError(f"task {task.id[:8]} has no plan to review now; see {command}")
    draft = load_draft(peer, task)
    if expected_hash not in (None, draft.hash):
        raise HumanNeededError(
            f"you have not seen this version of the plan; read it with {command}"
        )
    return draft


def record_shown(peer: LocalPeer, id: str, text_hash: str) -> None:
    """Record that the user was shown the text with a hash. An agent's reading does not count."""
    task = peer.home[TaskStore].get(id)
    kinds.record_shown(peer, "plan", task.id, [f"{task.attempt}:{text_hash}"])


def parse_draft(peer: LocalPeer, draft: Draft) -> Plan:
    """Return the tasks that accepting a draft would submit, or raise UsageError."""
    check_draft_size(draft.text)
    request = _build_new_task(peer, draft.task)
    limits = request.options
    plan = parse_agent_plan(peer, draft.text, request)
    remaining = limits.budget - peer.home[TaskStore].sum_task_usage(draft.task).spent
    if limits.budget and remaining <= 0:
        raise UsageError(
            "drafting has used up the budget; save the plan to a file, and submit that with "
            "`peer do --plan FILE`"
        )
    for name, task in plan.tasks.items():
        options = task.options
        if (options.engine, options.model) != (limits.engine, limits.model):
            with plan.locate_errors(name, "engine"):
                check_tool_choice(peer, options, build_planned_origin(draft.task))
        if limits.budget:
            options = replace(options, plan_budget=min(options.plan_budget, remaining))
            plan.tasks[name] = replace(task, options=options)
    return plan


def _build_new_task(peer: LocalPeer, task: Task) -> NewTask:
    """Return the files and options that a drafting task passes on to its plan."""
    options = task.options
    inherited = TaskOptions(
        on=task.origin.requested_on,
        squad=task.origin.requested_squad,
        engine=options.engine,
        model=options.model,
        labels=options.labels,
        budget=options.budget,
        repo=options.repo,
        uncommitted=options.uncommitted,
        pull_request=options.pull_request,
        send_copies=options.send_copies,
        private=task.origin.no_lesson,  # The option is also set if announcements are off.
    )
    folder = os.path.join(get_task_dir(peer, task.id), FILES)
    files = tuple(os.path.join(folder, name) for name in options.files)
    return NewTask(task.text, options=inherited, files=files)


def build_planned_origin(task: Task) -> TaskOrigin:
    """Return the origin of the tasks of a draft. An agent wrote them, so they are sandboxed."""
    return TaskOrigin(
        by_agent=True,
        is_planned=True,
        no_lesson=task.origin.no_lesson,
        forge=task.origin.forge,
        account=task.origin.account,
    )


def reject_draft(
    peer: LocalPeer, id: str, feedback: str, in_transaction: Callable[[], None] = lambda: None
) -> Task:
    """Have a draft revised, and return its task. The errors are those of `require_open_draft`."""
    draft = require_open_draft(peer, id)
    # The next attempt may be another agent's.
    note = f"Revise this version, and submit the whole plan:\n{quote_untrusted(draft.text)}"
    try:
        parse_draft(peer, draft)
    except UsageError as error:
        note += f"\nIt is invalid:\n{quote_untrusted(str(error))}"
    with peer.home.transaction():
        task = require_open_draft(peer, id, draft.hash).task
        in_transaction()
        commands.stage_command(peer, task, "tell", note)
        commands.stage_command(peer, task, "reject", feedback)
    assign.sync_tasks(peer, [task])
    return peer.home[TaskStore].get(task.id)


def accept_draft(peer: LocalPeer, id: str, shown_hash: str | None = None) -> SubmittedTasks:
    """Submit the tasks of a draft, or return them if that has happened before.

    Args:
        peer: The local peer.
        id: The ID of the drafting task, or a prefix of it.
        shown_hash: The hash of the text that the user saw. The default is from `record_shown`.

    Raises:
        HumanNeededError: The caller is an agent, the user has not seen the current text, or policy
            forbids a task.
        UsageError: The task has no open draft, or the draft is invalid.
    """
    store = peer.home[TaskStore]
    task = store.get(id)
    require_user(peer.caller, "decide about a plan")
    with peer.home.transaction():
        task = store.get(task.id)
        if existing := store.list_by_plan(task.id):
            if is_open_draft(task):  # Its coordinator has lost the acceptance.
                commands.stage_command(peer, task, "accept")
            return SubmittedTasks(existing, is_new=False, warnings=[])
        if shown_hash is None:
            shown_hash = load_draft(peer, task).shown_hash
        draft = require_open_draft(peer, task.id, shown_hash)
    plan = parse_draft(peer, draft)
    origin = build_planned_origin(task)
    prepared = prepare_tasks(peer, plan, "script", key=task.id, origin=origin)
    prepared.key = task.id
    prepared.warnings += prepared.describe_snapshots(peer)
    first_name = plan.sort_by_dependencies()[0]

    def record_acceptance(added: Task) -> None:
        if added.name == first_name:
            require_open_draft(peer, task.id, draft.hash)
            commands.stage_command(peer, task, "accept")

    submitted = submit_tasks(peer, prepared, in_transaction=record_acceptance)
    assign.sync_tasks(peer, [task])
    return submitted
