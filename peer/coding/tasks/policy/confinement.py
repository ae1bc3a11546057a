"""Decide how a task is confined, according to its origin.

A task is *trusted* if `peer.trust.policy` lets all of its parties run unconfined. Only a task that
the user wrote, and that no other peer has worked on, is:

| origin             | sandbox works | no sandbox available | `work.sandbox off` | `--no-sandbox` |
|--------------------|---------------|----------------------|--------------------|----------------|
| the user           | `on`          | `unavailable`        | `off`              | `off`          |
| another peer       | `on`          | `no-shell`           | `off`              | refused        |
| an agent or a task | `on`          | `no-shell`           | ignored            | refused        |
| a handoff          | `on`          | `no-shell`           | ignored            | refused        |
| text from a forge  | `on`          | `no-shell`           | ignored            | refused        |

If the sandbox stops working although nothing was changed, the user's tasks get `no-shell` too.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from peer.coding.tasks.policy.provenance import list_task_parties
from peer.coding.tasks.storage.options import USER_ORIGIN, TaskOptions, TaskOrigin
from peer.coding.tasks.storage.rows import LOCAL_WORKERS, UNASSIGNED, Task
from peer.coding.tasks.storage.store import TaskStore
from peer.engines.sandbox.probe import SANDBOX_REMEDY, find_sandbox_problem
from peer.engines.settings import WORK
from peer.home.caller import is_called_by_agent
from peer.home.local_peer import LocalPeer
from peer.trust.policy import Action, is_allowed
from soma_protocol.records import replace

if TYPE_CHECKING:
    from peer.engines.sandbox.policy import SandboxMode


def is_trusted(peer: LocalPeer, task: Task) -> bool:
    """Return whether the user wrote a task and no other peer has had any influence on it."""
    is_own_code = not task.code.has_agent_commits
    return is_own_code and is_allowed(Action.RUN_UNCONFINED, list_task_parties(peer, task))


def is_own_task(peer: LocalPeer, task: Task) -> bool:
    """Return whether a task comes from the user or the user's agents, and from no other peer."""
    return all(
        is_allowed(Action.USE_LOGIN, list_task_parties(peer, other))
        for other in (task, *peer.home[TaskStore].list_ancestry(task))
    )


def select_sandbox_mode(
    peer: LocalPeer, options: TaskOptions, origin: TaskOrigin, *, trusted: bool
) -> SandboxMode:
    """Decide whether a task's commands run sandboxed, unconfined or not at all on this machine.

    This may run a test command to see whether the sandbox works.

    Args:
        peer: The local peer.
        options: The task's options.
        origin: Its origin.
        trusted: The result of `is_trusted`.
    """
    is_turned_off = peer.settings[WORK].sandbox == "off" or (options.no_sandbox and trusted)
    if is_turned_off and not origin.requires_sandbox:
        return "off"
    problem = find_sandbox_problem(peer)
    if problem is None:
        return "on"
    return "unavailable" if trusted and not problem.has_worked_before else "no-shell"


def runs_unconfined(peer: LocalPeer, task: Task) -> bool:
    """Return whether a worker on this machine would run a task's commands without a sandbox."""
    if task.assignee not in (LOCAL_WORKERS, UNASSIGNED):
        return False
    mode = select_sandbox_mode(peer, task.options, task.origin, trusted=is_trusted(peer, task))
    return mode in ("off", "unavailable")


def describe_missing_sandbox(peer: LocalPeer, need: str) -> str:
    """Return an error message for something that cannot run without a sandbox.

    The message may go to another peer, so it has no details about this machine.

    Args:
        peer: The local peer.
        need: The subject of the sentence, such as `a check`.
    """
    return f"{need} needs a sandbox, and {peer.name} has none; {SANDBOX_REMEDY} there"


def describe_missing_confinement(
    peer: LocalPeer, options: TaskOptions, origin: TaskOrigin = USER_ORIGIN
) -> str | None:
    """Return a warning if a new local task needs a sandbox and none is available, else None."""
    by_agent = origin.requires_sandbox or is_called_by_agent()
    mode = select_sandbox_mode(
        peer, options, replace(origin, by_agent=by_agent), trusted=not by_agent
    )
    if mode in ("on", "off"):
        return None
    effect = "runs with your full permissions" if mode == "unavailable" else "cannot run commands"
    if mode == "unavailable" and options.repo:
        effect += ", or without commands if its branch has unmerged work that needs a sandbox"
    return f"warning: no sandbox is available, so this task {effect}; {SANDBOX_REMEDY}"
