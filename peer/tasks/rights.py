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
from peer.core.rows import one_line
from peer.governance import approvals
from peer.governance.in_force import authorization
from peer.governance.policy import Permit, judge_run
from peer.storage.task_options import USUAL, Options
from peer.storage.tasks import Task
from peer.tasks.starting import TASK
from protocol import limits
from protocol.errors import HumanNeededError, SomaError, UsageError
from protocol.governance.documents import SQUAD
from protocol.governance.in_force import RUN
from protocol.messages import Task as Wanted
from protocol.tasks import AGENT, SHELL, THINK, Reach, depth_max

brain_open_max = 5  # with all that their agents add


def caller(peer: Context) -> Task | None:
    """The task whose agent or program runs this process; None: a person does, or a worker.

    HumanNeededError where that is a task of somebody else.
    """
    keeper, _, rest = os.environ.get(TASK, "").partition("/")
    if not rest:
        return None
    if keeper != peer.address:
        raise HumanNeededError(f"this agent works for {keeper}, and not for {peer.address}")
    return peer.home.tasks.get(rest.partition(":")[0])


def judge(
    peer: Context, method: str, text: str, by: Task | None, options: Options = USUAL
) -> Permit:
    """Whether a task may be added by its owner, or by the agent of another one.

    HumanNeededError where it may not; the verdict `approve`: once a steward says yes.
    """
    if options.no_sandbox and options.by_agent:
        raise HumanNeededError("an agent's tasks always run in the sandbox; remove --no-sandbox")
    if options.no_sandbox and options.for_others:
        raise UsageError("--no-sandbox applies only to local tasks; remove it, or --on and --squad")
    if by is not None:
        if reach(peer, by) != "own":
            raise HumanNeededError("a task that somebody else caused adds no others")
        if by.depth >= depth_max:
            raise HumanNeededError(f"tasks add tasks {depth_max} deep at most; finish this one")
        if method == THINK:
            raise HumanNeededError("no task makes the brain think")
        if method == "report" and any(others(peer, task) for task in peer.home.tasks.causes(by)):
            raise HumanNeededError("a report is private; another peer's task cannot request one")
        if options.every:
            raise HumanNeededError("only people let tasks come again and again (--every)")
        if options.check not in ("", by.options.check):
            raise HumanNeededError("an agent adds no checks but that of its own task")
    permit = _judge(
        peer, method, options, is_agents=by is not None, is_elsewhere=options.for_others
    )
    _check(peer, permit)
    if method == SHELL and options.files and (options.for_others or permit.verdict == "approve"):
        raise UsageError(
            "a shell that needs a steward's yes takes no files, as no steward sees them; write all"
            " of it into the command"
        )
    if options.keeper:
        _check_guest(peer, method, options, permit)
    return permit


def check_predecessors(peer: Context, parent: Task, predecessors: Sequence[Task]) -> None:
    """Check that a subtask waits only for tasks that descend from the same root as its parent.

    A subtask gets the results of its predecessors, and its parent reads the subtask's result.

    Raises:
        HumanNeededError: A predecessor belongs to an unrelated task.
    """
    root = peer.home.tasks.causes(parent)[-1]
    if any(peer.home.tasks.causes(task)[-1].id != root.id for task in predecessors):
        raise HumanNeededError(
            "a subtask can wait only for related tasks; name tasks that you added"
        )


def is_brains(peer: Context, task: Task) -> bool:
    """Whether a task is a cycle of the brain, or came of one."""
    return any(one.method == THINK for one in peer.home.tasks.causes(task))


def brains_open(peer: Context) -> int:
    """How many tasks that came of the brain are not over."""
    found = peer.home.tasks.some(("waiting", "open", "running", "review"))
    return sum(one.method != THINK and is_brains(peer, one) for one in found)


def check_room(peer: Context, by: Task | None) -> None:
    """HumanNeededError where the brain has all the tasks that it may; inside a transaction."""
    if by is not None and is_brains(peer, by) and brains_open(peer) >= brain_open_max:
        raise HumanNeededError(f"{brain_open_max} tasks of the brain are open")


def _check(peer: Context, permit: Permit) -> None:
    """HumanNeededError where stewards forbid it; that is counted, whoever tried."""
    if permit.verdict == "forbidden":
        with peer.home.db.part():
            peer.home.approvals.count("forbidden", RUN, permit.kind)
        raise HumanNeededError(f"{permit.rule}; only a steward can change that")


def _judge(
    peer: Context, method: str, options: Options, *, is_agents: bool, is_elsewhere: bool = False
) -> Permit:  # fmt: skip
    from peer.tasks.queue import is_for_agents  # which asks here

    methods = [method, *[AGENT] * is_for_agents(peer, method), *[SHELL] * bool(options.check)]
    permit, is_on = judge_run(peer, methods), peer.settings.work.shell == "yes"
    if permit.verdict in ("approve", "forbidden"):
        return permit
    if options.risky:
        return Permit("approve", RUN, method, "the brain calls it risky")
    asked = options.keeper and (method != SHELL or is_on)  # an owner without a shell has none
    if asked and (why := _strange(peer, method, options.keeper)):
        return Permit("approve", RUN, methods[-1], why)
    if method != SHELL or is_elsewhere:
        return permit
    if is_agents and not (is_on and _is_freed(peer)):
        return Permit("approve", RUN, SHELL, "an agent wants a shell")
    if not is_on:
        raise UsageError("no shell is run here before `peer config set work.shell yes`")
    return permit


def _check_guest(peer: Context, method: str, options: Options, permit: Permit) -> None:
    """UsageError for a task of another peer that no steward is even asked about."""
    from peer.tasks.queue import is_for_agents

    if options.repo and not is_for_agents(peer, method):  # it would run what lies in there
        raise UsageError(f"{method} takes no repository")
    if permit.verdict == "approve" and len(peer.home.approvals.open()) >= limits.held_tasks_max:
        raise UsageError("too much waits for a steward's yes")  # the rest is for my own


def may_go_on(peer: Context, earlier: Task, wanted: Wanted) -> bool:
    """Whether another peer's next attempt is more of the same task here; a yes is for one."""
    was_asked = earlier.held or peer.home.approvals.allows(earlier.id)
    return not was_asked and (earlier.method, earlier.text) == (wanted.method, wanted.text)


def _strange(peer: Context, method: str, keeper: str) -> str:
    """Why a task of another peer needs a steward's yes; empty: it needs none."""
    from peer.tasks.queue import is_for_agents

    if method == SHELL:
        return f"{keeper} wants a shell here"
    if not authorization(peer).admits(keeper):
        return f"{keeper} is of another cluster"
    if (is_for_agents(peer, method) or method == "sleep") and not squads_with(peer, keeper):
        return f"{keeper} is in no squad with {peer.name}"
    return ""


def squads_with(peer: Context, other: str) -> set[str]:
    """The squads in which I am with a peer (full address)."""
    holds = authorization(peer)
    both = [holds.member, holds.find(peer.bare(other)) if holds.admits(other) else None]
    mine, theirs = ({*one.roles} if one else set[str]() for one in both)
    return {role.removeprefix(SQUAD) for role in mine & theirs if role.startswith(SQUAD)}


def reach(peer: Context, task: Task) -> Reach:
    """How far the agent of a task may reach, by who caused it and who had it before."""
    if task.options.question:
        return "answer"
    full = set() if task.options.by_agent else {*peer.settings.work.full.split()}
    return "own" if all(squads_with(peer, one) & full for one in others(peer, task)) else "folder"


def others(peer: Context, task: Task) -> set[str]:
    """The other peers whose words or commits may be in a task: who gave it, or was given it."""
    had = [one.engine for one in peer.home.tasks.sessions(task)]
    return {one for one in (task.options.keeper, *had) if "@" in one and one != peer.address}


def _is_freed(peer: Context) -> bool:
    """Whether a charter says of shells that they are free, and not only of whatever there is."""
    rules = [rule for one in authorization(peer).policy.charters for rule in one.policy]
    return any((rule.effect, rule.kind) == (RUN, SHELL) for rule in rules)


def ask(
    peer: Context, task: str, text: str, method: str, permit: Permit, check: str = "",
    attempt: int = 0,
) -> None:  # fmt: skip
    """Ask the stewards whether a task may begin; inside a transaction.

    HumanNeededError where too much waits for them already, UsageError where it is too long.
    """
    body = Wanted(task=task, method=method, text=text, check=check)
    try:
        item = approvals.compose_automatic(peer, body)
    except ValueError as error:
        raise UsageError(f"no steward can be asked for this: {error}") from error
    if reason := approvals.refusal(peer, [item]):
        raise HumanNeededError(reason)
    approvals.keep_request(peer, item, peer.address, permit, cause=f"{task}:{attempt}")
    approvals.send_requests(peer)


def may_begin(peer: Context, task: Task) -> bool:
    """Whether a task that a worker has claimed may be done by what holds now.

    If not, it waits for a steward's yes, or has failed.
    """
    home, now, options = peer.home, peer.clock.wall_ms(), task.options
    try:
        permit = _judge(peer, task.method, options, is_agents=task.depth > 0)
        _check(peer, permit)
        if permit.verdict == "notice" and task.attempt == 1:
            with home.transaction(durable=False):
                home.approvals.count("notice", RUN, permit.kind)
        if permit.verdict != "approve" or home.approvals.allows(task.id):
            return True
        with home.transaction():
            if home.tasks.move(task, "let go", now, held=1, why=""):
                ask(peer, task.id, task.text, task.method, permit, options.check, task.attempt)
    except SomaError as error:
        with home.transaction():
            home.tasks.move(task, "given up", now, why=one_line(str(error), 300))
    return False


def check_steers(peer: Context, task: Task, *, tells: bool = False) -> None:
    """HumanNeededError where an agent decides about a task that it did not add.

    `tells`: it only says something, which whoever added its own task may hear, too.
    """
    by, causes = caller(peer), peer.home.tasks.causes
    if by is None:
        return
    above = [one.n for one in causes(task)[1:]]
    if by.n not in above and not (tells and task.n in [one.n for one in causes(by)[1:]]):
        raise HumanNeededError(
            f"{task.id[:8]} is not for the agent of {by.id[:8]} to decide; it steers what it added"
        )
