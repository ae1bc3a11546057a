"""Give the tasks that agents added with version 0.5 the limits and journal entries of new ones."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from peer.agents.definition.config import load_agent_config
from peer.agents.journal.replay import hash_arguments
from peer.agents.journal.store import JournalStore
from peer.agents.turns.store import TurnStore
from peer.coding.tasks.lifecycle.methods import uses_agent
from peer.coding.tasks.storage.store import TaskStore
from peer.home.local_peer import LocalPeer
from peer.home.text import one_line
from soma_protocol.records import replace

_TITLE_CHARS = 120


def migrate_tasks(host: LocalPeer, agents: Sequence[LocalPeer]) -> Iterator[str]:
    """Convert the tasks of a host's agents, and yield the changes; see `ServiceHooks.migrate`."""
    store = host.home[TaskStore]
    for agent in agents:
        engines = " ".join(load_agent_config(agent.home).engines)
        tasks = store.list_by_agent(agent.name)
        for task in tasks:
            if task.state != "done":  # A failed or cancelled one can be retried.
                engine = engines if uses_agent(host, task.method) else ""
                options = replace(task.options, engine=engine, private=True)
                store.update(task.row_id, options=options)
        if tasks:
            yield f"{agent.name}: tasks only return a result, and wait while the agent is paused."
    if host.home.db.read("SELECT 1 FROM lesson WHERE is_held OR worker <> '' LIMIT 1"):
        yield "Lessons of pool workers need `peer approve`. Those already published stay trusted."


def record_tasks(agent: LocalPeer, host: LocalPeer) -> None:
    """Add each of an agent's tasks to the journal of the turn that has added it."""
    for task in reversed(host.home[TaskStore].list_by_agent(agent.name)):
        if cause := agent.home[TurnStore].find_cause("task", task.id):
            # The other arguments of `add_task` were not stored, so these are its defaults.
            arguments = [task.text, task.options.repo, task.options.kind, "", [], False]
            agent.home[JournalStore].add_entry(
                cause.parent_turn or 0,
                "task",
                digest=hash_arguments("task", arguments),
                text=one_line(task.text, _TITLE_CHARS),
                result=task.id,
            )
