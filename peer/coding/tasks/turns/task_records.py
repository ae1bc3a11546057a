"""Find the agents that have added some tasks, and the limits that those tasks inherit."""

from __future__ import annotations

import os
from collections.abc import Iterable
from contextlib import closing

from peer.agents.definition.config import load_agent_config
from peer.coding.tasks.storage.rows import Task
from peer.engines.sandbox.registries import ALL_REGISTRIES
from peer.home.agent_facts import (
    get_agent_directory,
    is_agent_home,
    list_agent_folders,
)
from peer.home.local_peer import LocalPeer
from peer.home.storage import open_home_in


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
