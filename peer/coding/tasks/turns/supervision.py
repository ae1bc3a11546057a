"""Hold or cancel an agent's task when the agent itself may not go on (TEAM-81).

The decision is derived from the agent's database and the documents in effect, so no command has to
know about tasks, and a crash loses nothing. A worker asks before it starts an attempt and every
second during it. The host's tick cancels the other tasks, and ends a hold whose cause has gone.
"""

from __future__ import annotations

from contextlib import closing
from typing import NamedTuple

from peer.agents.definition.config import AgentConfig, load_agent_config
from peer.agents.peers import is_active_agent, open_hosted_agent
from peer.agents.turns.limits import compute_remaining_budget
from peer.agents.turns.store import TurnStore
from peer.coding.tasks.budgets.limits import find_exhausted_budget
from peer.coding.tasks.lifecycle import transitions
from peer.coding.tasks.lifecycle.outcome import AttemptOutcome
from peer.coding.tasks.storage.merge_queues import MergeQueueStore
from peer.coding.tasks.storage.rows import AGENT_HOLD, Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.turns.task_records import find_agent_folder
from peer.engines.settings import WORK
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.text import one_line
from peer.platform.shell import quote_argument
from peer.trust.governance.authorization import get_authorization
from soma_protocol import DAY_MS
from soma_protocol.errors import HomeError


class _Obstacle(NamedTuple):
    reason: str
    is_final: bool


def stop_with_agent(host: LocalPeer, task: Task) -> AttemptOutcome | None:
    """Return the outcome of an attempt whose agent may not go on, or None if it may run.

    A task that can never continue is also cancelled.
    """
    obstacle = _apply_obstacle(host, task) if task.origin.turn_agent else None
    if obstacle is None:
        return None
    if obstacle.is_final:
        return AttemptOutcome(error=obstacle.reason, is_permanent=True)
    retry_at_ms = host.clock.wall_ms() + DAY_MS
    return AttemptOutcome(error=f"{AGENT_HOLD}{obstacle.reason}", retry_at_ms=retry_at_ms)


def review_agent_tasks(host: LocalPeer) -> None:
    """Cancel the tasks that can never continue, and release those that need wait no longer."""
    store = host.home[TaskStore]
    for task in store.list_unfinished_by_agents():
        is_held = task.state == "waiting" and task.reason.startswith(AGENT_HOLD)
        if _apply_obstacle(host, task) is None and is_held:
            with host.home.transaction():
                store.update(task.row_id, reason="", not_before_ms=0)
                store.promote_due(host.clock.wall_ms())


def _apply_obstacle(host: LocalPeer, task: Task) -> _Obstacle | None:
    try:
        obstacle = _find_obstacle(host, task)
    except (OSError, HomeError) as error:
        return _Obstacle(f"its state cannot be read ({one_line(str(error), 200)})", is_final=False)
    if obstacle is not None and obstacle.is_final:
        with host.home.transaction():
            current = host.home[TaskStore].get_by_row_id(task.row_id)
            if not current.is_finished:
                transitions.apply_cancellation(host, current, obstacle.reason)
    return obstacle


def _find_obstacle(host: LocalPeer, task: Task) -> _Obstacle | None:
    name = task.origin.turn_agent
    address = host.full_address(name)
    authorization = get_authorization(host)
    folder = find_agent_folder(host, name)
    removal = _Obstacle(f"its agent {name} was removed", is_final=True)
    # A host that is not admitted itself, as during a reset, knows nothing about its agents.
    if folder is None or (authorization.member and not authorization.admits(address)):
        return removal
    agent = open_hosted_agent(host, folder)
    with closing(agent.home):
        if not is_active_agent(agent):
            return removal
        if reason := _find_lost_purpose(host, agent, task):
            return _Obstacle(reason, is_final=True)
        reason = ""
        if authorization.get_halts_for(address):
            reason = f"{name} is halted"
        elif agent.home.state.get(state_keys.AGENT_PAUSED_AT):
            reason = f"{name} is paused; run `peer agent resume {name}`"
        elif not (compute_remaining_budget(agent) or find_exhausted_budget(host, task)):
            reason = f"{name} has spent its budget; see `peer agent show {name}`"
    return _Obstacle(reason, is_final=False) if reason else None


def _find_lost_purpose(host: LocalPeer, agent: LocalPeer, task: Task) -> str:
    """Return why an agent no longer wants a task or may not have it, or ""."""
    turns = agent.home[TurnStore]
    cause = turns.find_cause("task", host.home[TaskStore].list_ancestry(task)[-1].id)
    if cause is None or cause.state == "dropped" or not turns.list_inputs(cause.journal_id or 0):
        return f"the request for which {agent.name} added it was cancelled"
    config = load_agent_config(agent.home)
    if task.options.repo and task.options.repo not in config.repositories:
        return f"{agent.name} may no longer use its repository"
    if options := list_missing_grants(host, config, task):
        return (
            f"its repository needs more network access; run `peer agent add {agent.name} {options}`"
        )
    return ""


def list_missing_grants(host: LocalPeer, config: AgentConfig, task: Task) -> str:
    """Return the options that give an agent the network access of a task's repository, or ""."""
    queue = host.home[MergeQueueStore].find(task.code.queue)
    if queue is None or config.is_unconfined or not config.engines:
        return ""
    requested = queue.state.config
    hosts = {*requested.hosts} - {*config.hosts, *host.settings[WORK].hosts.split()}
    ports = {*requested.ports} - {*config.ports}
    # A repeatable option replaces the earlier values, so those are named again.
    options = [
        f"--host {quote_argument(name)}" for name in sorted({*config.hosts, *hosts}) if hosts
    ]
    options += [f"--port {port}" for port in sorted({*config.ports, *ports}) if ports]
    return " ".join(options)
