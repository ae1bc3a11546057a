"""Complete a request for tasks and predict how they will run: the first step of a submission.

No task is stored yet, so the caller can still ask for confirmation before `submit_tasks`.
"""

from __future__ import annotations

import hashlib
import json
import os
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from dataclasses import field
from functools import cache, partial
from typing import get_args

from peer.bus.mail.attachments import screen_agent_file
from peer.coding.tasks.dispatch.assign import select_coordinator
from peer.coding.tasks.dispatch.candidates import list_candidates
from peer.coding.tasks.dispatch.engine_offers import check_tool_choice, list_peer_engines
from peer.coding.tasks.dispatch.select_engine import predict_engine
from peer.coding.tasks.equipment.selection import (
    list_unsent_personal_files,
    sends_personal_files,
)
from peer.coding.tasks.git.user_repository import UserRepository
from peer.coding.tasks.git.working_tree import TreeSnapshot
from peer.coding.tasks.lifecycle.methods import list_methods, uses_agent
from peer.coding.tasks.policy.confinement import describe_missing_confinement
from peer.coding.tasks.policy.provenance import get_calling_task, list_readers
from peer.coding.tasks.policy.workers import list_possible_workers, refuse_agent
from peer.coding.tasks.progress.assess import assess_tasks
from peer.coding.tasks.repository.uncommitted import capture_uncommitted, describe_snapshot
from peer.coding.tasks.storage.options import USER_ORIGIN, TaskOptions, TaskOrigin
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.submission.checkout_warnings import (
    list_checkout_warnings,
    list_config_warnings,
    list_missing_check_warnings,
)
from peer.coding.tasks.submission.current_repository import (
    describe_uncommitted_files,
    select_repository,
)
from peer.coding.tasks.submission.destination import (
    choose_destinations,
    list_ready_machines,
    list_ready_pool_workers,
)
from peer.coding.tasks.submission.plan_file import CHANGE_KEYS, Plan
from peer.coding.tasks.submission.request import SHELL_CHANNELS, Channel, NewTask
from peer.coding.tasks.wire.tasks import PLAN, SHELL, TaskKind, infer_method
from peer.engines.environment import record_user_environment
from peer.engines.omissions import Omission
from peer.engines.selection import billing
from peer.engines.selection.engines import get_engine
from peer.engines.selection.status import list_engine_programs, list_installed_engines
from peer.engines.wire import Level
from peer.home.agent_facts import is_agent_home
from peer.home.caller import TURN_PROGRAM, get_agent_name, is_called_by_agent, require_user
from peer.home.local_peer import LocalPeer
from peer.home.repository import find_repository
from peer.home.secrets import SecretDetector
from peer.home.validation import check_utf8
from peer.trust.governance.refresh import read_local_documents
from peer.trust.governance.secret_screening import refuse_closed_path, refuse_secrets
from peer.trust.governance.squads import (
    find_owner_squad,
    list_squad_members,
)
from peer.trust.policy import list_own_machines
from soma_protocol import canonical, wire
from soma_protocol.errors import HumanNeededError, SomaError, UsageError
from soma_protocol.names import get_worker_pool
from soma_protocol.records import record, replace


@record(frozen=False)
class PreparedTasks:
    """A request that is ready for `submit_tasks`.

    Attributes:
        tasks: The tasks by name, each with its method and repository. A single task is named "".
        plan: The plan from which they come, if any.
        key: The idempotency key of a single task, or the ID of a plan.
        parent: The task whose agent submits them, if any.
        coordinator: The coordinator's full address or "" for the local peer, if it is prescribed.
        may_warn: Whether there is a submitter who may be told about this machine.
        runners: By task, the local engine or the other peer that is expected to run it.
        warnings: The ways in which the tasks may not run as the submitter expects.
        omissions: The parts of their source, such as an issue, that the agent will not get.
        snapshots: The uncommitted changes from which tasks start, by absolute repository path.
        input_files: The contents of further input files of each task, by file name.
        base_branch: The remote's branch for a pull request, or "" to follow the current one.
        base_commits: The commit at which a pull request is expected to start, by repository path.
        on_added: Called with each new task in the transaction that adds it.
        open_repository: Opens the repository at a path, once for all predictions.
    """

    tasks: dict[str, NewTask]
    channel: Channel
    origin: TaskOrigin = USER_ORIGIN
    plan: Plan | None = None
    key: str | None = None
    parent: Task | None = None
    coordinator: str | None = None
    may_warn: bool = False
    runners: dict[str, str | None] = field(default_factory=dict)
    warnings: list[str] = field(default_factory=list)
    omissions: list[Omission] = field(default_factory=list)
    snapshots: dict[str, TreeSnapshot] = field(default_factory=dict)
    input_files: dict[str, bytes] = field(default_factory=dict)
    base_branch: str = ""
    base_commits: dict[str, str] = field(default_factory=dict)
    on_added: Callable[[Task], object] | None = None
    open_repository: Callable[[str], UserRepository] = field(
        default_factory=lambda: cache(UserRepository)
    )

    def describe_snapshots(self, peer: LocalPeer) -> list[str]:
        """Return the lines to show before uncommitted changes are sent, if any will be."""
        if not self.snapshots or self.list_existing(peer):
            return []
        readers = {
            reader
            for name, task in self.tasks.items()
            if task.options.uncommitted
            for reader in (self.runners.get(name) or "the task's agent", task.options.reviewer)
        }
        names = " and ".join(sorted(readers - {""}))
        trees = self.snapshots.values()
        lines = [line for tree in trees for line in describe_snapshot(tree, names)]
        has_change = any(task.options.kind == "change" for task in self.tasks.values())
        if has_change and not self.origin.is_handoff and any(tree.changes for tree in trees):
            lines.append(
                "until you commit these changes, a merge makes no commits; if a file is only to be "
                "read, attach it instead"
            )
        return lines

    def locate_errors(self, name: str, key: str = "") -> AbstractContextManager[None]:
        """Add the line in the plan file, if there is one, to the errors that the block raises."""
        return self.plan.locate_errors(name, key) if self.plan else nullcontext()

    def list_existing(self, peer: LocalPeer) -> list[Task]:
        """Return the tasks that an earlier submission of the same key or plan has added."""
        if self.key is None:
            return []
        if self.plan is None:
            return list(filter(None, [peer.home[TaskStore].get_by_key(self.key)]))
        stored = {task.name: task for task in peer.home[TaskStore].list_by_plan(self.key)}
        return [stored[name] for name in self.tasks if name in stored]


def prepare_tasks(
    peer: LocalPeer,
    request: NewTask | Plan,
    channel: Channel,
    *,
    key: str | None = None,
    origin: TaskOrigin = USER_ORIGIN,
    parent: Task | None = None,
    use_current_repository: bool = False,
    input_files: Mapping[str, bytes] | None = None,
) -> PreparedTasks:
    """Fill in the defaults of a task or a plan, check its engines and collect its warnings.

    Args:
        peer: The submitting peer.
        request: The task or the plan. In a plan, only agent tasks keep their repository.
        channel: The kind of interface through which the request arrived.
        key: A task's idempotency key, or a name that distinguishes a plan from its earlier
            submissions on the same commit.
        origin: The facts about the tasks' creation.
        parent: The task whose agent submits them. By default it is the task, if any, that started
            this process.
        use_current_repository: Whether agent tasks without a repository get the current one.
        input_files: The contents of further attachments of each task, by file name.

    Raises:
        UsageError: An engine is unknown or not permitted, tasks cannot run in the repository, or
            a turn has bypassed `peer.coding.tasks.turns.tasks`.
        HumanNeededError: A program that a task needs is not installed.
    """
    check_utf8(key or "", "the key")
    if get_agent_name(peer.caller) == TURN_PROGRAM and not origin.turn_agent:
        raise UsageError("a turn adds only single tasks; use `peer do TEXT` or `Turn.add_task`")
    if is_agent_home(peer.home):  # An agent's own tasks are submitted by its host.
        raise UsageError(
            f"{peer.name} is an agent, and only machines run tasks",
            "leave out --as, and give it work with the command send",
        )
    parent = parent or get_calling_task(peer)
    if channel == "agent":
        origin = replace(origin, by_agent=True)
    if channel != "internal":
        read_local_documents(peer)  # A squad or a halt may be newer than the last tick.
    if channel in SHELL_CHANNELS and not origin.by_agent:
        record_user_environment(peer)  # The prediction of the engine depends on it.
    if isinstance(request, NewTask) and request.method == PLAN:
        options = request.options
        origin = replace(origin, requested_on=options.on, requested_squad=options.squad)
    plan = request if isinstance(request, Plan) else None
    tasks = dict(request.tasks) if isinstance(request, Plan) else {"": request}
    prepared = PreparedTasks(
        tasks, channel, origin, plan, key, parent, input_files=dict(input_files or {})
    )
    for name, task in tasks.items():
        with prepared.locate_errors(name):
            if channel != "internal":
                _screen_task(peer, task)
                _require_present(peer, task.options)
            tasks[name] = _complete_task(peer, task, prepared)
    notes = _add_current_repository(peer, tasks) if use_current_repository else []
    _validate_reports(prepared)
    _check_request(peer, prepared)
    if plan is not None or not prepared.list_existing(peer):
        _add_snapshots(peer, prepared)
    if plan is not None:
        trees = "".join(snapshot.tree for snapshot in prepared.snapshots.values())
        inputs = (key or "") + trees + _hash_attachments(prepared)
        prepared.key = _compute_plan_id(plan._replace(tasks=tasks), inputs, parent)
    if channel != "internal":
        if parent is None:  # This follows the plan's ID, which must not depend on who is online.
            notes += choose_destinations(peer, tasks, origin)
            _check_local_engines(peer, prepared)
        prepared.may_warn = not (parent and list_readers(peer, parent))
        _predict_tasks(peer, prepared, notes)
    return prepared


def _screen_task(peer: LocalPeer, task: NewTask) -> None:
    """Refuse an agent's task that would carry the home's files or secrets."""
    refuse_closed_path(task.options.repo, peer)
    if get_agent_name(peer.caller):
        detector = SecretDetector(peer, [task.options.repo])
        refuse_secrets(peer, f"{task.text}\n{task.options}", "the task", detector=detector)
    for path in task.files:
        screen_agent_file(peer, path)


def _complete_task(peer: LocalPeer, task: NewTask, prepared: PreparedTasks) -> NewTask:
    """Check the options that select a task's engine, and return it with its method and engine."""
    method = task.method or infer_method(task.text)
    options = task.options
    if options.level not in get_args(Level):
        raise UsageError(f"unknown level; choose from {', '.join(get_args(Level))}")
    if options.kind not in get_args(TaskKind):
        raise UsageError(f"unknown kind; choose from {', '.join(get_args(TaskKind))}")
    if prepared.channel == "agent" and (prepared.parent or options.is_remote):
        check_tool_choice(peer, options, prepared.origin)
    if method == PLAN:
        _validate_plan_request(peer, options, prepared)
        options = replace(options, review=True)
    if prepared.plan and prepared.parent:
        ancestry = peer.home[TaskStore].list_ancestry(prepared.parent)
        if any(ancestor.origin.is_planned for ancestor in ancestry):
            raise HumanNeededError("a planned task cannot plan again; do the work in this task")
    if prepared.input_files and not uses_agent(peer, method):
        raise UsageError(f"method {method} has no agent to read files; remove the attachments")
    if prepared.plan and not uses_agent(peer, method):
        options = replace(options, repo="", uncommitted=False, pull_request=False)
    if prepared.parent and not (options.engine or options.is_remote) and uses_agent(peer, method):
        # Another engine could have more permissions than the parent's.
        options = replace(options, engine=prepared.parent.options.engine)
    return replace(task, method=method, options=options)


def _validate_plan_request(peer: LocalPeer, options: TaskOptions, prepared: PreparedTasks) -> None:
    """Raise UsageError if a task cannot draft a plan."""
    if prepared.plan:
        raise UsageError("a plan cannot ask for another plan; use `peer task plan TEXT`")
    if not uses_agent(peer, PLAN):
        raise UsageError("the setting methods.plan hides the built-in method plan; rename it")
    if options.kind == "report":
        raise UsageError("a drafted plan states the kind of each task; remove the option kind")
    for name in ("check", "reviewer", "every"):
        if getattr(options, name):
            raise UsageError(f"drafting a plan does not support the option {name}; remove it")


def _validate_reports(prepared: PreparedTasks) -> None:
    """Raise UsageError if a report on a repository has an option that needs commits."""
    reports = {
        name: task.options
        for name, task in prepared.tasks.items()
        if task.options.reports_on_repository
    }
    for name, options in reports.items():
        for key in CHANGE_KEYS:
            if getattr(options, key):
                with prepared.locate_errors(name, key):
                    raise UsageError(f"a report has no change for a {key}; remove the {key}")
        if options.pull_request and len(reports) == len(prepared.tasks):
            raise UsageError("a report has no commits for a pull request; use the kind change")


def _require_present(peer: LocalPeer, options: TaskOptions) -> None:
    """Raise UsageError if a named worker or reviewer is an agent, or has left."""
    for name in map(peer.short_name, filter(None, (options.on, options.reviewer))):
        refuse_agent(peer, name)
        neighbour = peer.home.neighbours.all().get(name)
        if neighbour is not None and neighbour.lifecycle == "left":
            raise UsageError(
                f"{name} has left the network",
                "name another machine, or run `peer tick` if it has joined again",
            )


def _check_request(peer: LocalPeer, prepared: PreparedTasks) -> None:
    """Refuse tasks that cannot be published, while the user is there to provide a token."""
    requests = [task.options for task in prepared.tasks.values()]
    for options in requests:
        if options.pull_request:
            _validate_pull_request(peer, options, prepared)
    paths = {options.repo for options in requests if options.pull_request}
    if paths and prepared.channel != "internal" and prepared.origin.forge is None:
        from peer.coding.forge.pull_requests.remote_base import require_forge_access

        for path in paths:
            require_forge_access(peer, path)


def _validate_pull_request(peer: LocalPeer, options: TaskOptions, prepared: PreparedTasks) -> None:
    """Raise UsageError or HumanNeededError if a task's result cannot become a pull request."""
    if prepared.channel != "internal":
        require_user(peer.caller, "open a pull request")
    if prepared.parent or prepared.channel == "agent":
        raise HumanNeededError("only the user can open a pull request; remove --pr")
    if not options.repo:
        raise UsageError("a pull request needs an agent and a repository", "add `--repo DIR`")
    for name in ("uncommitted", "every"):
        if getattr(options, name):
            raise UsageError(f"--{name} and --pr contradict each other; remove one")


def _check_local_engines(peer: LocalPeer, prepared: PreparedTasks) -> None:
    """Apply this machine's engine lists to an agent's tasks that no other machine has taken."""
    for name, task in prepared.tasks.items():
        if prepared.channel == "agent" and _may_run_here(peer, task.options):
            with prepared.locate_errors(name):
                check_tool_choice(peer, task.options, prepared.origin)


def _add_current_repository(peer: LocalPeer, tasks: dict[str, NewTask]) -> list[str]:
    """Apply `select_repository` to the agent tasks that name none, and return its notes."""
    try:
        repository = find_repository(os.curdir)
    except FileNotFoundError:  # The current directory was deleted.
        repository = None
    select_once = cache(partial(select_repository, peer, repository.root if repository else None))
    notes = []
    for name, task in tasks.items():
        if uses_agent(peer, task.method) and not task.options.repo:
            named = {peer.short_name(other) for other in (task.options.on, task.options.reviewer)}
            is_shared = bool(
                task.options.squad or named - {"", peer.name, *list_own_machines(peer)}
            )
            # Both options are as explicit as naming the repository.
            is_explicit = task.options.uncommitted or task.options.pull_request
            repo, note = select_once(is_remote=is_shared and not is_explicit)
            tasks[name] = replace(task, options=replace(task.options, repo=repo))
            notes.append("" if is_explicit else note)
    return notes


def _add_snapshots(peer: LocalPeer, prepared: PreparedTasks) -> None:
    """Record each working tree from which tasks start, or raise UsageError or SecretError."""
    for task in prepared.tasks.values():
        options = task.options
        if not options.uncommitted:
            continue
        if not uses_agent(peer, task.method):
            raise UsageError(f"method {task.method} does not use an agent; remove --uncommitted")
        if prepared.parent or options.every:
            kind = "a subtask" if prepared.parent else "a recurring task"
            raise UsageError(f"{kind} cannot start from the working tree; remove --uncommitted")
        if not options.repo:
            raise UsageError("--uncommitted needs a git repository; name one with --repo DIR")
        path = os.path.abspath(options.repo)
        if path not in prepared.snapshots:
            prepared.snapshots[path] = capture_uncommitted(peer, path)


def _hash_attachments(prepared: PreparedTasks) -> str:
    """Return a text that changes with the content of any attachment, or "" if there is none."""
    digests = [
        name + hashlib.sha256(content).hexdigest()
        for name, content in sorted(prepared.input_files.items())
    ]
    for path in sorted({path for task in prepared.tasks.values() for path in task.files}):
        with suppress(OSError), open(path, "rb") as file:  # Submitting the task reports the error.
            digests.append(hashlib.file_digest(file, "sha256").hexdigest())
    return "".join(digests)


def _compute_plan_id(plan: Plan, key: str, parent: Task | None) -> str:
    """Hash a plan's tasks, commits and submitter. Comments and layout do not count."""
    tasks = {
        name: (task.text, task.method, task.priority, task.after, task.files)
        for name, task in plan.tasks.items()
    }
    options = [task.options for task in plan.tasks.values()]
    paths = {os.path.abspath(option.repo) for option in options if option.repo}
    commits = {path: UserRepository(path).head for path in sorted(paths)}
    # An agent must not obtain the results of another submitter by repeating its plan.
    submitter = parent.id if parent else is_called_by_agent()
    settings = [wire.dump_changed(replace(option, repo="")) for option in options]
    content = json.dumps([tasks, settings, commits, submitter, key])
    return canonical.encode_base32(hashlib.sha256(content.encode()).digest()[:16])


def _predict_tasks(peer: LocalPeer, prepared: PreparedTasks, notes: list[str]) -> None:
    """Fill in the runners and the warnings. A repeated request gets neither."""
    is_new = not prepared.list_existing(peer)
    runners: dict[tuple[str, TaskOptions], str | None] = {}
    for name, task in prepared.tasks.items():
        kind = (task.method, replace(task.options, labels=(), files=()))
        if kind not in runners:
            with prepared.locate_errors(name):
                runners[kind] = _predict_runner(peer, task, prepared) if is_new else None
                if is_new:
                    prepared.warnings += _list_warnings(peer, task, runners[kind], prepared)
        prepared.runners[name] = runners[kind]
    if is_new:
        prepared.warnings += filter(None, notes)


def _predict_runner(peer: LocalPeer, task: NewTask, prepared: PreparedTasks) -> str | None:
    """Name the local engine or the other peer that will run a task, if it needs either."""
    options = task.options
    if not task.text.strip() or task.method not in list_methods(peer):
        return None  # Submitting the task reports the error.
    if _runs_elsewhere(peer, options) or (options.on and not options.engine):
        worker = options.on or f"a free member of {options.squad}"
        if not options.on and options.squad == find_owner_squad(peer):
            names = list_ready_machines(peer, task)
            if pool_workers := list_ready_pool_workers(peer, task):
                names += sorted({f"pool {get_worker_pool(name)}" for name in pool_workers})
                engines = (entry.engine for entry in list_candidates(peer, options))
                if _may_run_here(peer, options) and list_installed_engines(peer, engines):
                    names.append("this machine")
            worker = " or ".join(names) or worker
        engine = options.engine.partition(":")[0]
        return worker if engine in ("", worker) else f"{engine} on {worker}"
    try:
        return predict_engine(peer, options) if uses_agent(peer, task.method) else None
    except HumanNeededError as error:
        if prepared.channel == "interactive":
            raise
        prepared.warnings.append(str(error))
        return None


def _list_warnings(
    peer: LocalPeer, task: NewTask, runner: str | None, prepared: PreparedTasks
) -> list[str]:
    """Return warnings about a task's checkout, a missing sandbox, billing and its budget."""
    options = task.options
    warnings: list[str | None] = []
    if options.pull_request and options.repo not in prepared.base_commits:
        from peer.coding.forge.pull_requests.remote_base import fetch_base

        prepared.base_commits[options.repo] = fetch_base(peer, options.repo).commit
    if options.repo:
        warnings += _list_repository_warnings(task, prepared)
    if options.is_remote and sends_personal_files(task.method, options, prepared.origin):
        warnings += list_unsent_personal_files()
    runs_agent = uses_agent(peer, task.method)
    if (runs_agent or task.method == SHELL or options.check) and _may_run_here(peer, options):
        warnings.append(describe_missing_confinement(peer, options, prepared.origin))
    if runner is not None and not options.is_remote:
        engine = get_engine(peer, runner)
        warnings.append(billing.describe_api_keys(peer, runner, engine))
    has_budget = options.budget or options.plan_budget
    if runs_agent and has_budget and not prepared.origin.has_daily_budget:  # That has charges.
        warnings += [
            f"the budget cannot limit {name}, which reports no cost; "
            "to enforce it, name an engine that does, such as claude"
            for name in _list_unmetered_engines(peer, options)
        ]
    return [warning for warning in warnings if warning]


def _list_unmetered_engines(peer: LocalPeer, options: TaskOptions) -> list[str]:
    """Return a task's possible engines, including fallbacks, that are known to report no cost."""
    names = [candidate.engine for candidate in list_candidates(peer, options)]
    if not _runs_elsewhere(peer, options):
        names = list_installed_engines(peer, names)
    elif not options.engine:
        workers = list_possible_workers(peer, options)
        names = [name for worker in workers for name in list_peer_engines(peer, worker) or ()]
    known = sorted(list_engine_programs(peer).keys() & names)
    return [name for name in known if not get_engine(peer, name).reports_cost]


def _list_repository_warnings(task: NewTask, prepared: PreparedTasks) -> list[str]:
    options = task.options
    try:
        repository = prepared.open_repository(options.repo)
    except UsageError:
        return []  # Submitting the task reports an unusable repository.
    start = prepared.base_commits[options.repo] if options.pull_request else ""
    warnings = []
    # A tool's server runs outside its agent's sandbox, so it does not examine that agent's files.
    if prepared.channel in SHELL_CHANNELS:
        warnings += list_checkout_warnings(repository, is_remote=options.is_remote, start=start)
        warnings += list_config_warnings(repository, options, start)
        given = [path for other in prepared.tasks.values() for path in other.files]
        given += [prepared.plan.path] if prepared.plan else []
        with suppress(SomaError):
            omitted = describe_uncommitted_files(repository, given)
            if omitted and not (options.uncommitted or options.pull_request):
                hint = "" if options.every or prepared.parent else ", --uncommitted continues them"
                warnings.append(f"{omitted}; --attach gives it a file to read{hint}")
    if task.method != PLAN and options.kind == "change":
        warnings += list_missing_check_warnings(repository, options, start)
    return warnings


def describe_limits(peer: LocalPeer, tasks: Sequence[Task]) -> list[str]:
    """Say why new tasks have to wait, or need this machine."""
    remote = [
        task for task in tasks if not task.is_finished and _runs_elsewhere(peer, task.options)
    ]
    stalls = [each for each in assess_tasks(peer, tasks).values() if each.state == "stalled"]
    notes = [f"the work has to wait: {stall.reason}\n{stall.remedy}" for stall in stalls]
    if any(task.options.pull_request for task in remote):
        notes.append("the pull request is opened and updated only while this machine is awake")
    if any(task.origin.awaits and not task.is_finished for task in tasks):
        notes.append("the awaited answers arrive on this machine, so keep it awake until then")
    return notes


def _may_run_here(peer: LocalPeer, options: TaskOptions) -> bool:
    """Return whether the local peer may give a new task to its own workers."""
    if options.on and peer.full_address(options.on) != peer.address:
        return False
    if not options.squad:
        return True
    is_member = peer.name in list_squad_members(peer, options.squad)
    return is_member and not select_coordinator(peer, options)


def _runs_elsewhere(peer: LocalPeer, options: TaskOptions) -> bool:
    return bool(options.squad or (options.on and peer.full_address(options.on) != peer.address))
