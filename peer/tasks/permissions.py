"""Who may have what run here.

Rules: charters say what becomes of the effect `run` with a method, the strictest counts; whoever
follows a skill is an agent, and a check is a shell. Where none names it, plain methods and agents
are free, and a shell is what the owner's settings say; what an agent wants in a shell needs a
steward's yes for exactly that. No task may do more than the one that caused it, and its agent
steers only what it added. All of it is judged again when a task begins.

What another peer wants done needs that yes, too, unless a plain method does it, or we are in one
squad and an agent does. That agent sees nothing but its folder and what everybody may know, where
the owner does not say otherwise (`work.full`). So it is with my own task once another peer had it.

How a task's commands are confined is decided in `confinement`.
"""

from __future__ import annotations

import os
from collections.abc import Sequence

from peer.core.context import Context
from peer.core.text import one_line
from peer.governance import approval_requests
from peer.governance.authorization import get_authorization
from peer.governance.policy import PolicyDecision, evaluate_run_policy
from peer.storage.task_options import DEFAULT_TASK_OPTIONS, TaskOptions
from peer.storage.tasks import Task
from peer.tasks.launcher import TASK_VARIABLE
from soma_protocol import limits
from soma_protocol.errors import HumanNeededError, SomaError, UsageError
from soma_protocol.governance.documents import SQUAD_ROLE_PREFIX
from soma_protocol.governance.effective import RUN_EFFECT
from soma_protocol.messages import TaskOffer as Wanted
from soma_protocol.tasks import AGENT, MAX_SUBTASK_DEPTH, SHELL, THINK, AccessLevel

MAX_OPEN_BRAIN_TASKS = 5  # with all that their agents add


def get_calling_task(peer: Context) -> Task | None:
    """The task whose agent or program runs this process; None: a person does, or a worker.

    HumanNeededError where that is a task of somebody else.
    """
    keeper, _, rest = os.environ.get(TASK_VARIABLE, "").partition("/")
    if not rest:
        return None
    if keeper != peer.address:
        raise HumanNeededError(f"this agent works for {keeper}, and not for {peer.address}")
    return peer.home.tasks.get(rest.partition(":")[0])


def authorize_task(
    peer: Context,
    method: str,
    text: str,
    parent: Task | None,
    options: TaskOptions = DEFAULT_TASK_OPTIONS,
) -> PolicyDecision:
    """Whether a task may be added by its owner, or by the agent of another one.

    HumanNeededError where it may not; the verdict `approve`: once a steward says yes.
    """
    if options.no_sandbox and options.by_agent:
        raise HumanNeededError("an agent's tasks always run in the sandbox; remove --no-sandbox")
    if options.no_sandbox and options.is_remote:
        raise UsageError("--no-sandbox applies only to local tasks; remove it, or --on and --squad")
    if parent is not None:
        if get_access_level(peer, parent) != "own":
            raise HumanNeededError("a task that somebody else caused adds no others")
        if parent.depth >= MAX_SUBTASK_DEPTH:
            raise HumanNeededError(
                f"tasks add tasks {MAX_SUBTASK_DEPTH} deep at most; finish this one"
            )
        if method == THINK:
            raise HumanNeededError("no task makes the brain think")
        if method == "report" and any(
            list_involved_peers(peer, task) for task in peer.home.tasks.list_ancestry(parent)
        ):
            raise HumanNeededError("a report is private; another peer's task cannot request one")
        if options.every:
            raise HumanNeededError("only people let tasks come again and again (--every)")
        if options.check not in ("", parent.options.check):
            raise HumanNeededError("an agent adds no checks but that of its own task")
    permit = _evaluate_run_policy(
        peer, method, options, is_from_agent=parent is not None, is_remote=options.is_remote
    )
    _reject_if_forbidden(peer, permit)
    if method == SHELL and options.files and (options.is_remote or permit.verdict == "approve"):
        raise UsageError(
            "a shell that needs a steward's yes takes no files, as no steward sees them; write all"
            " of it into the command"
        )
    if options.keeper:
        _check_remote_task(peer, method, options, permit)
    return permit


def check_predecessors(peer: Context, parent: Task, predecessors: Sequence[Task]) -> None:
    """Check that a subtask waits only for tasks that descend from the same root as its parent.

    A subtask gets the results of its predecessors, and its parent reads the subtask's result.

    Raises:
        HumanNeededError: A predecessor belongs to an unrelated task.
    """
    root = peer.home.tasks.list_ancestry(parent)[-1]
    if any(peer.home.tasks.list_ancestry(task)[-1].id != root.id for task in predecessors):
        raise HumanNeededError(
            "a subtask can wait only for related tasks; name tasks that you added"
        )


def is_brain_task(peer: Context, task: Task) -> bool:
    """Whether a task is a cycle of the brain, or came of one."""
    return any(one.method == THINK for one in peer.home.tasks.list_ancestry(task))


def count_open_brain_tasks(peer: Context) -> int:
    """How many tasks that came of the brain are not over."""
    found = peer.home.tasks.list_by_state(("waiting", "open", "running", "review"))
    return sum(one.method != THINK and is_brain_task(peer, one) for one in found)


def check_brain_task_limit(peer: Context, parent: Task | None) -> None:
    """HumanNeededError where the brain has all the tasks that it may; inside a transaction."""
    if (
        parent is not None
        and is_brain_task(peer, parent)
        and count_open_brain_tasks(peer) >= MAX_OPEN_BRAIN_TASKS
    ):
        raise HumanNeededError(f"{MAX_OPEN_BRAIN_TASKS} tasks of the brain are open")


def _reject_if_forbidden(peer: Context, decision: PolicyDecision) -> None:
    """HumanNeededError where stewards forbid it; that is counted, whoever tried."""
    if decision.verdict == "forbidden":
        with peer.home.db.atomic():
            peer.home.approvals.count_action("forbidden", RUN_EFFECT, decision.kind)
        raise HumanNeededError(f"{decision.rule}; only a steward can change that")


def _evaluate_run_policy(
    peer: Context,
    method: str,
    options: TaskOptions,
    *,
    is_from_agent: bool,
    is_remote: bool = False,
) -> PolicyDecision:
    from peer.tasks.queue import uses_agent  # which asks here

    methods = [method, *[AGENT] * uses_agent(peer, method), *[SHELL] * bool(options.check)]
    permit = evaluate_run_policy(peer, methods)
    is_on = peer.settings.work.shell == "yes"
    if permit.verdict in ("approve", "forbidden"):
        return permit
    if options.risky:
        return PolicyDecision("approve", RUN_EFFECT, method, "the brain calls it risky")
    asked = options.keeper and (method != SHELL or is_on)  # an owner without a shell has none
    if asked and (why := _get_approval_reason(peer, method, options.keeper)):
        return PolicyDecision("approve", RUN_EFFECT, methods[-1], why)
    if method != SHELL or is_remote:
        return permit
    if is_from_agent and not (is_on and _has_shell_rule(peer)):
        return PolicyDecision("approve", RUN_EFFECT, SHELL, "an agent wants a shell")
    if not is_on:
        raise UsageError("no shell is run here before `peer config set work.shell yes`")
    return permit


def _check_remote_task(
    peer: Context, method: str, options: TaskOptions, decision: PolicyDecision
) -> None:
    """UsageError for a task of another peer that no steward is even asked about."""
    from peer.tasks.queue import uses_agent

    if options.repo and not uses_agent(peer, method):  # it would run what lies in there
        raise UsageError(f"{method} takes no repository")
    if (
        decision.verdict == "approve"
        and len(peer.home.approvals.list_open()) >= limits.held_tasks_max
    ):
        raise UsageError("too much waits for a steward's yes")  # the rest is for my own


def can_resume_remote_task(peer: Context, earlier: Task, offer: Wanted) -> bool:
    """Whether another peer's next attempt is more of the same task here; a yes is for one."""
    was_asked = earlier.awaiting_approval or peer.home.approvals.is_task_approved(earlier.id)
    return not was_asked and (earlier.method, earlier.text) == (offer.method, offer.text)


def _get_approval_reason(peer: Context, method: str, coordinator: str) -> str:
    """Why a task of another peer needs a steward's yes; empty: it needs none."""
    from peer.tasks.queue import uses_agent

    if method == SHELL:
        return f"{coordinator} wants a shell here"
    if not get_authorization(peer).admits(coordinator):
        return f"{coordinator} is of another cluster"
    if (uses_agent(peer, method) or method == "sleep") and not list_shared_squads(
        peer, coordinator
    ):
        return f"{coordinator} is in no squad with {peer.name}"
    return ""


def list_shared_squads(peer: Context, address: str) -> set[str]:
    """The squads in which I am with a peer (full address)."""
    holds = get_authorization(peer)
    both = [
        holds.member,
        holds.find_member(peer.short_name(address)) if holds.admits(address) else None,
    ]
    mine, theirs = ({*one.roles} if one else set[str]() for one in both)
    return {
        role.removeprefix(SQUAD_ROLE_PREFIX)
        for role in mine & theirs
        if role.startswith(SQUAD_ROLE_PREFIX)
    }


def get_access_level(peer: Context, task: Task) -> AccessLevel:
    """How far the agent of a task may reach, by who caused it and who had it before."""
    if task.options.question:
        return "answer"
    full = set() if task.options.by_agent else {*peer.settings.work.full.split()}
    return (
        "own"
        if all(list_shared_squads(peer, one) & full for one in list_involved_peers(peer, task))
        else "folder"
    )


def list_involved_peers(peer: Context, task: Task) -> set[str]:
    """The other peers whose words or commits may be in a task: who gave it, or was given it."""
    had = [one.engine for one in peer.home.tasks.list_sessions(task)]
    return {one for one in (task.options.keeper, *had) if "@" in one and one != peer.address}


def _has_shell_rule(peer: Context) -> bool:
    """Whether a charter says of shells that they are free, and not only of whatever there is."""
    rules = [rule for one in get_authorization(peer).policy.charters for rule in one.policy]
    return any((rule.effect, rule.kind) == (RUN_EFFECT, SHELL) for rule in rules)


def request_run_approval(
    peer: Context,
    task_id: str,
    text: str,
    method: str,
    decision: PolicyDecision,
    check: str = "",
    attempt: int = 0,
) -> None:
    """Ask the stewards whether a task may begin; inside a transaction.

    HumanNeededError where too much waits for them already, UsageError where it is too long.
    """
    body = Wanted(task=task_id, method=method, text=text, check=check)
    try:
        item = approval_requests.compose_automatic(peer, body)
    except ValueError as error:
        raise UsageError(f"no steward can be asked for this: {error}") from error
    if reason := approval_requests.find_refusal_reason(peer, [item]):
        raise HumanNeededError(reason)
    approval_requests.hold_for_approval(
        peer, item, peer.address, decision, cause=f"{task_id}:{attempt}"
    )
    approval_requests.send_approval_requests(peer)


def authorize_start(peer: Context, task: Task) -> bool:
    """Whether a task that a worker has claimed may be done by what holds now.

    If not, it waits for a steward's yes, or has failed.
    """
    home = peer.home
    now = peer.clock.wall_ms()
    options = task.options
    try:
        permit = _evaluate_run_policy(peer, task.method, options, is_from_agent=task.depth > 0)
        _reject_if_forbidden(peer, permit)
        if permit.verdict == "notice" and task.attempt == 1:
            with home.transaction(durable=False):
                home.approvals.count_action("notice", RUN_EFFECT, permit.kind)
        if permit.verdict != "approve" or home.approvals.is_task_approved(task.id):
            return True
        with home.transaction():
            if home.tasks.apply_event(task, "let go", now, held=1, why=""):
                request_run_approval(
                    peer, task.id, task.text, task.method, permit, options.check, task.attempt
                )
    except SomaError as error:
        with home.transaction():
            home.tasks.apply_event(task, "given up", now, why=one_line(str(error), 300))
    return False


def check_can_modify(peer: Context, task: Task, *, is_note: bool = False) -> None:
    """HumanNeededError where an agent decides about a task that it did not add.

    `tells`: it only says something, which whoever added its own task may hear, too.
    """
    by = get_calling_task(peer)
    causes = peer.home.tasks.list_ancestry
    if by is None:
        return
    above = [one.row_id for one in causes(task)[1:]]
    if by.row_id not in above and not (
        is_note and task.row_id in [one.row_id for one in causes(by)[1:]]
    ):
        raise HumanNeededError(
            f"{task.id[:8]} is not for the agent of {by.id[:8]} to decide; it steers what it added"
        )
