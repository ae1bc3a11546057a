"""Find an agent's tasks, the agents that have added some tasks, and the limits of those."""

from __future__ import annotations

import os
from collections.abc import Iterable
from contextlib import closing

from peer.agents.definition.config import load_agent_config
from peer.agents.journal.replay import find_calling_turn
from peer.agents.turns.store import TurnStore
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.engines.sandbox.registries import ALL_REGISTRIES
from peer.home.agent_facts import (
    get_agent_directory,
    is_agent_home,
    list_agent_folders,
    load_turn_origin,
)
from peer.home.local_peer import LocalPeer
from peer.home.storage import open_home_in
from soma_protocol.errors import NotFoundError


def list_own_tasks(agent: LocalPeer, host: LocalPeer) -> list[Task]:
    """Return the tasks that an agent has started and its calling turn may see, newest first."""
    # The name is not enough, because a removed agent may have had it.
    turns = agent.home[TurnStore]
    tasks = host.home[TaskStore].list_by_agent(agent.name)
    if load_turn_origin(agent.home).is_confined and (turn := find_calling_turn(agent)):
        own_ids = {cause.subject for cause in turns.list_request_causes(turn.request_id)}
        tasks = [task for task in tasks if task.id in own_ids]
    return [task for task in tasks if turns.find_cause("task", task.id)]


def get_own_task(agent: LocalPeer, host: LocalPeer, task_id: str) -> Task:
    """Return the one of those with a full ID, or raise `NotFoundError`."""
    for task in list_own_tasks(agent, host):
        if task.id == task_id:
            return task
    raise NotFoundError(f"{agent.name} has started no task with the ID {task_id[:8]}")


def find_agent_folder(host: LocalPeer, name: str) -> str | None:
    """Return the identity directory of one of a host's agents, or None if it has no such agent."""
    folders = list_agent_folders(host.folder)
    return next(
        (path for path in folders if os.path.basename(path).partition(".")[0] == name), None
    )


def list_hidden_directories(host: LocalPeer, tasks: Iterable[Task]) -> tuple[str, ...]:
    """Return the agents' directories that the turns which added some tasks could not read.

    Raises:
        HomeError: An agent's database cannot be read, so its directory is unknown.
    """
    authors = {task.origin.turn_agent for task in tasks} - {""}
    directories = []
    for folder in list_agent_folders(host.folder) if authors else ():
        if authors != {os.path.basename(folder).partition(".")[0]}:
            with closing(open_home_in(folder)) as home:
                directories += [get_agent_directory(home)] if is_agent_home(home) else []
    return tuple(directories)


def select_registries(host: LocalPeer, tasks: Iterable[Task]) -> tuple[str, ...]:
    """Return the package registries that all agents which added some tasks may reach.

    Raises:
        HomeError: An agent's database cannot be read.
    """
    registries = ALL_REGISTRIES
    for name in {task.origin.turn_agent for task in tasks} - {""}:
        folder = find_agent_folder(host, name)
        if folder is None:
            return ()
        with closing(open_home_in(folder)) as home:
            config = load_agent_config(home) if is_agent_home(home) else None
        if config is None or config.has_sandbox:
            registries = tuple(each for each in registries if config and each in config.packages)
    return registries
