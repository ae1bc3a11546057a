"""Add an agent's tasks, and describe them for its briefing.

A task is submitted on the agent's host, so that the user handles it like any other. It runs on that
machine, in the sandbox, with the agent's engines, and only returns a result (TEAM-80). Whatever it
sent or published would carry the host's signature, and whatever it looked up would be the host's
knowledge. `supervision` stops it with the agent.

Its cause is committed first, so a crash between the two databases leaves a cause without a task,
which the host reports as missing, and never a task without a cause.

The guards against a loop that creates work are all in this module. A refusal is stored as a cause
that starts no turn. Too many repetitions hold that cause, as too long a chain holds the end of a
task. Either tells the owner, and the agent adds no further task until `peer agent resume`.
"""

from __future__ import annotations

import os
import re
from collections.abc import Sequence

from peer.agents.definition.config import HEARTBEAT, load_agent_config
from peer.agents.definition.directory import read_checklist
from peer.agents.journal.replay import find_calling_turn, record_action, replay_action
from peer.agents.peers import open_host
from peer.agents.requests import waits
from peer.agents.turns.causes import is_item_cause
from peer.agents.turns.limits import compute_remaining_budget
from peer.agents.turns.store import Cause, TurnRecord, TurnStore
from peer.bus.mail.send import ItemOptions, compose_item
from peer.bus.mail.sender import describe_sender, find_message
from peer.coding.tasks.budgets import limits as budgets
from peer.coding.tasks.dispatch.team_work import find_overlapping_work
from peer.coding.tasks.lifecycle.methods import list_automatic_skills, uses_agent
from peer.coding.tasks.lifecycle.states import OPEN_STATES
from peer.coding.tasks.policy.provenance import list_involved_peers
from peer.coding.tasks.storage.options import TaskOptions, TaskOrigin
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.submission.awaited import add_awaited
from peer.coding.tasks.submission.commands import apply_command
from peer.coding.tasks.submission.input_files import read_input_files, refuse_credentials
from peer.coding.tasks.submission.prepare import prepare_tasks
from peer.coding.tasks.submission.request import NewTask
from peer.coding.tasks.submission.submit import submit_tasks
from peer.coding.tasks.turns.supervision import list_missing_grants
from peer.coding.tasks.turns.task_records import get_own_task
from peer.coding.tasks.wire.tasks import AGENT, PLAN, TaskKind, infer_method
from peer.home import lock
from peer.home.agent_facts import load_turn_origin
from peer.home.local_peer import LocalPeer
from peer.home.repository import identify_repository
from peer.home.secrets import mask_secrets
from peer.home.text import Row, one_line, truncate
from peer.home.validation import validate_text
from peer.platform.shell import quote_argument
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.charter_rules import evaluate_run_policy
from peer.trust.governance.refresh import read_local_documents
from peer.trust.governance.secret_screening import refuse_secrets
from peer.trust.policy import Action, allows, find_allowed_ids
from soma_protocol import DAY_MS
from soma_protocol.errors import HumanNeededError, SomaError, UsageError
from soma_protocol.messages import Note
from soma_protocol.records import replace

MAX_OPEN_TASKS = 5  # Both counts include subtasks.
MAX_DAILY_TASKS = 20  # The budget alone would not stop an engine that costs nothing.
MAX_REPETITIONS = 3  # Turns within `RECENT_DAYS` that try to repeat a task.
MAX_ATTEMPTS = 10  # Only the owner retries a task that has had as many.
RECENT_DAYS = 7
MAX_RESULT_CHARS = 4_000  # For a task whose end has caused the turn.
_MIN_BUDGET_MICRO_USD = 10_000
_SUMMARY_CHARS = 200
_SIMPLE_METHODS = (AGENT, "echo", "noop", "sleep")
# A refusal's cause has one of these subjects, followed by the id of the turn.
_REFUSED = "refused-"
_REPEATED = "repeated-"
_REFUSAL_HEADING = "Your tasks were stopped because you repeated them. Your owner allows new ones."
_TASKS_LOCK = "tasks.lock"


class RepeatedTaskError(UsageError):
    """A task repeats an open or recent one."""


def add_task(
    agent: LocalPeer,
    text: str,
    *,
    kind: TaskKind = "change",
    attach: Sequence[str] = (),
    after: Sequence[str] = (),
    repository: str = "",
    method: str = "",
    goal: str = "",
    budget: float = 0,
    risky: bool = False,
) -> Task:
    """Submit a task for the agent's running turn, and return it. Its end starts a later turn.

    Args:
        agent: The agent, which a Python function has as `turn.peer.local`.
        text: The description. The task's agent sees nothing else of this turn.
        kind: Whether the task changes its repository, or only reports on it.
        attach: Paths of files in the agent's directory for the task to read.
        after: The ids of its own tasks and questions, whose results the task waits for and gets.
        repository: The path of a repository that `peer agent add --repo` has granted.
        method: A skill, or `agent`, `echo`, `noop` or `sleep`. By default the text decides.
        goal: The id of the goal that the task serves.
        budget: Its limit in dollars. The default is half of what is available today.
        risky: Whether a steward must approve it first.

    Raises:
        UsageError: No turn is running, an argument is invalid, or a guard refuses the task.
        HumanNeededError: Only the owner or a steward can allow the task.
    """
    if agent.folder is None:
        raise UsageError("a simulation runs no tasks", "do the work in the turn")
    # A model may call several tools at once, and each call must see the tasks of the others.
    with lock.wait_for_lock(agent.folder, _TASKS_LOCK, lambda: None), open_host(agent) as host:
        turn = _require_turn(agent)
        text = validate_text(text)
        refuse_secrets(agent, text, "the task")
        read_local_documents(agent)  # The charter may be newer than the last tick.
        read_local_documents(host)
        try:
            path = _resolve_repository(agent, repository)
            arguments = [text, path, kind, method, list(attach), risky, *after]
            entry = replay_action(agent, turn, "task", arguments)
            if entry is not None and host.home[TaskStore].exists(entry.result or ""):
                return host.home[TaskStore].get(entry.result or "")
            method = _validate_method(host, method or infer_method(text))
            _refuse_stale(agent, turn, goal)
            _refuse_duplicate(agent, host, turn, text, path)
            _check_counts(agent, host)
            engines = load_agent_config(agent.home).engines if uses_agent(host, method) else ()
            options = TaskOptions(
                kind=kind,
                engine=" ".join(engines),
                private=True,  # It then leaves no announcement, lesson or rating.
                repo=path,
                labels=tuple(goal.split()),
                budget=_choose_budget(agent, host, budget),
            )
            request = NewTask(text, method, options, after=tuple(each.lower() for each in after))
            return _submit(agent, host, turn, request, attach, arguments, risky=risky)
        except (UsageError, HumanNeededError) as error:
            _record_refusal(agent, turn, text, error)
            raise


def retry_own_task(agent: LocalPeer, task_id: str) -> Task:
    """Requeue a task that has failed or that the agent has cancelled, and await its end again.

    Raises:
        UsageError: The task has another state, or a guard of `add_task` refuses it.
        HumanNeededError: Only the owner can retry it.
    """
    assert agent.folder  # A simulated agent has no task.
    with lock.wait_for_lock(agent.folder, _TASKS_LOCK, lambda: None), open_host(agent) as host:
        turn, task = _require_turn(agent), get_own_task(agent, host, task_id)
        read_local_documents(agent)
        _refuse_stale(agent, turn, task.origin.goal)
        _check_counts(agent, host)
        spent = budgets.sum_cost(host, task)
        _choose_budget(agent, host, max(task.options.budget - spent, 1) / 1e6)
        rule = _find_approval_rule(agent, host, task.method)
        with host.home.transaction():
            task = host.home[TaskStore].get(task.id)
            if task.state not in ("failed", "cancelled"):
                raise UsageError(f"task {task.id[:8]} has neither failed nor been cancelled")
            is_own_doing = task.reason.startswith(describe_cancellation(agent))
            obstacles = {
                "you have not cancelled it": task.state == "cancelled" and not is_own_doing,
                "it needs an approval": rule or task.origin.approval_reason,
                "it has spent its budget": spent >= task.options.budget,
                f"it has had {task.attempt} attempts": task.attempt >= MAX_ATTEMPTS,
            }
            if reason := next(filter(obstacles.get, obstacles), ""):
                raise HumanNeededError(f"only your owner can retry task {task.id[:8]}: {reason}")
            apply_command(host, task, "retry", "", {"agent": agent.name}, agent.address)
            with agent.home.transaction():
                waits.await_task(agent, task.id, ())
        waits.watch_new_task(agent, host, task.id)
        return host.home[TaskStore].get(task.id)


def describe_cancellation(agent: LocalPeer) -> str:
    """Return the start of the reason of a task that an agent cancels."""
    return f"cancelled by {agent.name}"


def _require_turn(agent: LocalPeer) -> TurnRecord:
    """Return the calling turn, or raise `SomaError` unless it may start tasks."""
    turn = find_calling_turn(agent)
    if turn is None:
        raise UsageError("the turn has ended, so it cannot add a task")
    if waits.has_held_task(agent):
        raise HumanNeededError(
            "your tasks are stopped, because they may be a loop",
            f"your owner can allow more with `peer agent resume {agent.name}`",
        )
    if load_turn_origin(agent.home).is_confined:  # A task's agent recalls private insights.
        raise HumanNeededError(
            "a rule can send this request's replies, so its turns add no task",
            "do the work in the turn, or tell your owner",
        )
    return turn


def _resolve_repository(agent: LocalPeer, repository: str) -> str:
    """Return the granted repository that has a path, or "" for none."""
    if not repository:
        return ""
    if "\0" in repository:
        raise UsageError("the repository is not a valid path")
    config = load_agent_config(agent.home)
    path = os.path.realpath(os.path.join(config.directory, repository))
    if path not in config.repositories:
        raise HumanNeededError(
            f"your tasks may not use {path} (allowed: {', '.join(config.repositories) or 'none'})",
            f"your owner can allow it with `peer agent add {agent.name} --repo "
            f"{quote_argument(path)}`",
        )
    return path


def _list_recent_tasks(agent: LocalPeer, host: LocalPeer) -> list[Task]:
    """Return the agent's open tasks and those that have ended recently, newest first."""
    since_ms = agent.clock.wall_ms() - RECENT_DAYS * DAY_MS
    tasks = host.home[TaskStore].list_by_agent(agent.name)
    return [task for task in tasks if not task.is_finished or task.since_ms > since_ms]


def _validate_method(host: LocalPeer, method: str) -> str:
    if method not in _SIMPLE_METHODS:
        skills = [skill.name for skill in list_automatic_skills(host) if skill.name != PLAN]
        if method not in skills:
            raise UsageError(
                f"a turn cannot use the method {method[:40]!r}",
                f"leave it out, or choose from {', '.join([*_SIMPLE_METHODS, *skills])}",
            )
    return method


def _list_turn_causes(agent: LocalPeer, turn: TurnRecord) -> list[Cause]:
    """Return the causes that have started a turn. Those of a continuation are its outcomes."""
    causes = agent.home[TurnStore].list_causes("pending", "arrived")
    return [cause for cause in causes if cause.turn_id == turn.id and not cause.is_served]


def _refuse_stale(agent: LocalPeer, turn: TurnRecord, goal: str) -> None:
    """Raise `UsageError` if the goal is not current, or all causes of the turn are out of date."""
    goal_ids = [entry.id for entry in get_authorization(agent).policy.goals]
    if goal and goal not in goal_ids:
        raise UsageError(
            f"the goal {goal[:40]!r} is retired or unknown",
            f"the current goals are: {', '.join(goal_ids) or 'none'}",
        )
    reasons = [_explain_staleness(agent, turn, cause) for cause in _list_turn_causes(agent, turn)]
    if reasons and all(reasons):
        raise UsageError(f"the reason for this turn is out of date: {reasons[0]}", "end the turn")


def _explain_staleness(agent: LocalPeer, turn: TurnRecord, cause: Cause) -> str:
    """Return what has happened to a cause since its turn began, or "" if it still holds."""
    if is_item_cause(cause.kind):
        message = find_message(agent, cause.subject)
        if message is None or not find_allowed_ids(agent, Action.WAKE, [message]):
            return f"message {cause.subject[:8]} was erased, or its sender is no longer trusted"
        later = [
            other
            for other in agent.home.messages.list_thread(message.thread)
            if other.row_id > turn.after_row_id and not (other.is_local or other.auto)
            if other.kind in ("note", "question", "answer", "alert")
        ]
        if find_allowed_ids(agent, Action.WAKE, later):
            return f"message {cause.subject[:8]} has been answered or amended"
        request = agent.home[TurnStore].find_request(cause.request_id)
        goal_ids = ["", *(goal.id for goal in get_authorization(agent).policy.goals)]
        if request and request.goal not in goal_ids:
            return f"its goal {request.goal} was retired"
    elif cause.routine and not cause.reports_to_owner:
        checklist = read_checklist(load_agent_config(agent.home).directory)
        if not (get_authorization(agent).policy.goals or checklist):
            return "no goal is left"
    elif cause.kind == "task":
        with open_host(agent) as host:
            tasks = host.home[TaskStore]
            if tasks.exists(cause.subject) and not tasks.get(cause.subject).is_finished:
                return f"task {cause.subject[:8]} was restarted"
    return ""


def _extract_words(text: str) -> list[str]:
    return re.findall(r"\w+", text.casefold())


def _refuse_duplicate(
    agent: LocalPeer, host: LocalPeer, turn: TurnRecord, text: str, path: str
) -> None:
    """Raise `UsageError` if a task repeats a recent one, or another peer's, word for word."""
    # A person or a routine may ask for the same work again. Both start a chain, at depth 0.
    is_requested = any(
        (cause.kind == "message" or cause.routine not in ("", HEARTBEAT)) and not cause.depth
        for cause in _list_turn_causes(agent, turn)
    )
    recent = [] if is_requested else _list_recent_tasks(agent, host)
    for task in (*host.home[TaskStore].list_by_state(OPEN_STATES), *recent):
        is_same = _extract_words(text) == _extract_words(task.text)
        if task.is_own and task.options.repo == path and is_same:
            raise RepeatedTaskError(
                f"the task repeats task {task.id[:8]}, whose state is {task.state}",
                "do not add it again",
            )
    repository = identify_repository(path) if path else None
    for work in find_overlapping_work(agent, text, repository=repository):
        # The host's heartbeat is older than its database, which was just searched.
        if work.peer != host.name and _extract_words(text) == _extract_words(work.text):
            raise UsageError(
                f"the task repeats the work of {work.peer}: {one_line(work.text, 80)}",
                f"ask {work.peer} about it",
            )


def _check_counts(agent: LocalPeer, host: LocalPeer) -> None:
    tasks = _list_recent_tasks(agent, host)
    if sum(not task.is_finished for task in tasks) >= MAX_OPEN_TASKS:
        raise UsageError(f"you have {MAX_OPEN_TASKS} open tasks", "wait until one has ended")
    since_ms = agent.clock.wall_ms() - DAY_MS
    if sum(task.added_at > since_ms for task in tasks) >= MAX_DAILY_TASKS:
        raise UsageError(f"you have added {MAX_DAILY_TASKS} tasks within 24 hours", "wait")


def _choose_budget(agent: LocalPeer, host: LocalPeer, dollars: float) -> int:
    """Return a task's budget in micro-USD: the requested one, or half of what is available."""
    if not 0 <= dollars <= budgets.MAX_BUDGET_DOLLARS:
        raise UsageError("the budget is invalid", "give it in dollars, or leave it out")
    reserved = sum(
        max(task.options.budget - budgets.sum_cost(host, task), 0)
        for task in _list_recent_tasks(agent, host)
        if not task.is_finished
    )
    available = max(compute_remaining_budget(agent) - reserved, 0)
    budget = budgets.to_micro_usd(dollars) or max(available // 2, _MIN_BUDGET_MICRO_USD)
    if budget > available:
        raise UsageError(
            f"only {budgets.format_dollars(available)} of your daily budget is neither spent nor "
            "reserved for your open tasks",
            "wait, or choose a smaller budget",
        )
    return budget


def _find_approval_rule(agent: LocalPeer, host: LocalPeer, method: str) -> str:
    """Apply the agent's own charter, which may be stricter than its host's, to a task's method.

    Returns:
        The rule that demands a steward's approval, or "".
    """
    decision = evaluate_run_policy(agent, [method, AGENT] if uses_agent(host, method) else [method])
    if decision.verdict == "forbidden":
        raise HumanNeededError(decision.rule, "only a steward can change that")
    if not get_authorization(agent).may_act:
        raise HumanNeededError("a steward has halted or removed you", "end the turn")
    return decision.rule if decision.verdict == "approve" else ""


def _submit(
    agent: LocalPeer,
    host: LocalPeer,
    turn: TurnRecord,
    request: NewTask,
    attach: Sequence[str],
    arguments: object,
    *,
    risky: bool,
) -> Task:
    """Add the task, and let the turn wait for it."""
    rule = _find_approval_rule(agent, host, request.method)
    reason = f"{agent.name} marked the task as risky" if risky else ""
    dependencies = waits.find_dependencies(agent, request.after)
    questions = [each for each in dependencies if each.kind == "request"]
    request = replace(
        request, after=tuple(each.id for each in dependencies if each not in questions)
    )
    # The result has the marks that a message of this turn would have.
    options = ItemOptions(sender=describe_sender(agent, is_message=True))
    marked = compose_item(agent, Note(text="task"), options)
    served = agent.home[TurnStore].find_request(turn.request_id)
    origin = TaskOrigin(
        sources=(waits.copy_marks(marked.head, marked.id, marked.id, agent.identity.key),),
        by_agent=True,
        agent=agent.name,
        turn_agent=agent.name,
        request=turn.request_id,
        goal=next(iter(request.options.labels), served.goal if served else ""),
        project=served.project if served else "",
        approval_reason=rule or reason,
    )
    if attach and origin.approval_reason:
        raise UsageError(
            "a steward would approve this task without seeing its attachments",
            "put their content into the text",
        )
    config = load_agent_config(agent.home)
    refuse_credentials(host, config.directory, attach)
    files = read_input_files(agent, config.directory, attach)

    def await_end(task: Task) -> None:
        if grants := list_missing_grants(host, config, task):
            raise HumanNeededError(
                "the repository needs network access that you do not have",
                f"your owner can allow it with `peer agent add {agent.name} {grants}`",
            )
        title = one_line(task.text, _SUMMARY_CHARS)
        with agent.home.transaction():
            record_action(agent, turn, "task", arguments, result=task.id, text=title)
            waits.await_task(agent, task.id, questions)

    origin = add_awaited(origin, questions)
    prepared = prepare_tasks(host, request, "internal", origin=origin, input_files=files)
    [task] = submit_tasks(host, prepared, in_transaction=await_end).tasks
    waits.watch_new_task(agent, host, task.id)
    return task


def _list_refusals(agent: LocalPeer) -> list[Cause]:
    since_ms = agent.clock.wall_ms() - RECENT_DAYS * DAY_MS
    causes = [
        cause
        for prefix in (_REFUSED, _REPEATED)
        for cause in agent.home[TurnStore].list_history("task", prefix)
        if cause.added_at > since_ms
    ]
    return sorted(causes, key=lambda cause: cause.added_at)


def _record_refusal(agent: LocalPeer, turn: TurnRecord, text: str, error: SomaError) -> None:
    """Store a refusal, and hold it if too many turns have tried to repeat a task."""
    is_repetition = isinstance(error, RepeatedTaskError)
    subject = f"{_REPEATED if is_repetition else _REFUSED}{turn.id}"
    count = 1
    for earlier in _list_refusals(agent):
        if earlier.subject.startswith(_REPEATED) and earlier.subject != subject:
            # Only a held refusal is ever given to a turn, after the owner has resumed the agent.
            count = count + 1 if earlier.turn_id is None else 1
    title = one_line(mask_secrets(text, agent), _SUMMARY_CHARS)
    # A turn is shown the first line as its cause, and the others among its tasks.
    description = f"{_REFUSAL_HEADING}\n{title}\n{one_line(str(error), 2 * _SUMMARY_CHARS)}"
    cause = Cause("task", subject, "handled", agent.clock.wall_ms(), description)
    if is_repetition and count >= MAX_REPETITIONS:
        cause = cause._replace(state="held", request_id=turn.request_id)
    with agent.home.transaction():
        agent.home[TurnStore].save_cause(cause)


def list_task_rows(agent: LocalPeer, given: Sequence[Cause]) -> list[Row]:
    """Return the briefing's `tasks`, each with `id`, `state`, `text` and `result`.

    The tasks that have caused the turn come first, then the open ones, then the others and the
    refusals, newest first. A refusal has the state `refused`, no id, and the reason as its result.
    """
    given_ids = {cause.subject for cause in given}
    entries = []
    with open_host(agent) as host:
        store = host.home[TaskStore]
        tasks = {task.id: task for task in _list_recent_tasks(agent, host) if not task.depth}
        tasks |= {task_id: store.get(task_id) for task_id in given_ids if store.exists(task_id)}
        for task in tasks.values():
            max_chars = MAX_RESULT_CHARS if task.id in given_ids else _SUMMARY_CHARS
            row = {
                "id": task.id,
                "state": task.state,
                "text": one_line(task.text, _SUMMARY_CHARS),
                "result": truncate(describe_result(agent, host, task), max_chars),
            }
            entries.append(((task.id in given_ids, not task.is_finished, task.since_ms), row))
    for cause in _list_refusals(agent):
        _, title, reason = cause.text.split("\n")
        row = {"id": "", "state": "refused", "text": title, "result": reason}
        entries.append(((cause.subject in given_ids, False, cause.added_at), row))
    return [row for _, row in sorted(entries, key=lambda entry: entry[0], reverse=True)]


def describe_result(agent: LocalPeer, host: LocalPeer, task: Task) -> str:
    """Return a task's result, or the reason for its state, unless a stranger had a part in it."""
    if task.awaiting_approval:
        return "It needs a steward's approval."
    if not may_read_task(agent, host, task):
        return "Not shown, because a peer that you do not trust has worked on it."
    if task.state != "done":
        return task.question or task.reason
    is_unmerged = task.code.landed and not task.is_merged
    remark = "(Its commits wait until your owner merges them.)\n" if is_unmerged else ""
    learned = task.result_metadata.learned
    return remark + (task.result or "") + (f"\nLearned: {learned}" if learned else "")


def may_read_task(agent: LocalPeer, host: LocalPeer, task: Task) -> bool:
    """Return whether an agent trusts every peer that had a part in its task."""
    return allows(agent, Action.SHOW_TASK, "", *_list_contributors(host, task))


def _list_contributors(host: LocalPeer, task: Task) -> set[str]:
    """Return the addresses of the other peers that were involved in a task or its subtasks."""
    subtasks = host.home[TaskStore].list_subtasks(task)
    return list_involved_peers(host, task).union(
        *(_list_contributors(host, subtask) for subtask in subtasks)
    )
