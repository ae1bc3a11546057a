"""Convert an agent of version 0.5, and tell its owner how it now behaves differently.

No grant is added. The agent works without `agent.toml`, which `peer agent add NAME` creates.
"""

from __future__ import annotations

import json
import os
from collections.abc import Iterator

from peer.service.migration.steps.encodings import encode_json, hash_action, truncate
from peer.service.migration.steps.from_0_5.turns import add_routine, convert_turns
from peer.service.migration.steps.stored_peer import Json, StoredPeer

_DEFAULT_EVERY = "6h"
_NEW_FIELDS: Json = {
    "routines": [],
    "connections": [],
    "keep_days": 0,
    "read_folders": [],
    "reads_web": False,
    "accept_from": [],
    "answer_linked": 0,
    "answer_files": [],
    "confirmed_runner": [],
}
_PLAIN_METHODS = ("noop", "echo", "sleep", "aggregate", "shell")  # These need no engine.
_TITLE_CHARS = 120


def convert_agent(agent: StoredPeer) -> None:
    """Convert any agent's configuration, schedule and turns."""
    if not agent.is_agent:
        return
    old = agent.load_config()
    # Version 0.5 stored its defaults, so neither of these values shows a choice.
    every = None if old["every"] == _DEFAULT_EVERY else old["every"]
    config = _NEW_FIELDS | old | {"exports_insights": False, "every": every}
    del config["mcp_servers"]
    agent.put_state("agent_config", encode_json(config).encode())
    # The next turn keeps its time, unless idle turns have postponed it.
    next_ms = agent.get_state("next_turn_at", 0)
    if next_ms and every != "never" and not agent.get_state("idle_turns"):
        add_routine(
            agent,
            "heartbeat",
            text="Do your regular work.",
            every=old["every"],
            set_by="owner" if every else "default",
            added_at=next_ms,
            next_at=next_ms,
            computed_at=agent.get_state("scheduled_at", agent.system.now_ms),
            zone=(agent.host or agent).settings.get("schedule", {}).get("zone", ""),
        )
    agent.delete_states("next_turn_at", "scheduled_at", "idle_turns")
    has_checklist = os.path.exists(os.path.join(old["directory"], "HEARTBEAT.md"))
    convert_turns(agent, is_heartbeat_default=every is None, has_checklist=has_checklist)
    if agent.get_state("has_left") is None:
        agent.notes += _list_notes(agent, old, has_checklist=has_checklist)


def _list_notes(agent: StoredPeer, old: Json, *, has_checklist: bool) -> Iterator[str]:
    if old["every"] not in (_DEFAULT_EVERY, "never") and not has_checklist:
        yield (
            f"its schedule ({old['every']}) now always runs, also while it is idle. "
            f"`peer agent add {agent.name} --every never` ends it."
        )
    if servers := ", ".join(entry.rpartition(":")[0] for entry in old["mcp_servers"]):
        yield (
            f"the MCP servers ({servers}) are off. `peer agent add {agent.name} --import-mcp` "
            "turns those of .mcp.json into connections."
        )
    if old["exports_insights"] and (clusters := ", ".join(agent.list_linked_clusters())):
        yield (
            f"nothing reaches {clusters} any more, not even the retraction of an earlier insight. "
            "`peer agent add NAME --export` lets new texts cross."
        )
    has_sandbox = old["engines"] and not old["is_unconfined"]
    has_rights = not has_sandbox or old["hosts"] or old["ports"] or old["repositories"]
    if has_rights and sum(bool(agent.find_host(name)) for name in agent.members) > 1:
        yield (
            "messages and insights from a sandboxed agent, or that any agent wrote with 0.5, "
            "are withheld until you accept the sender with `peer approve` or `accept_from`."
        )
    if agent.has_rows("turn WHERE outcome = 'running'"):
        yield "a turn was interrupted. If it is repeated, so are its commands."
    if old["command"]:
        yield "`@` and `$` in a script's briefing are not escaped. Run a model with --engine."
    if not old["engines"]:
        yield "the causes `schedule` and `follow_up` are now `routine`."
    if has_sandbox and os.path.exists(os.path.join(old["directory"], "MEMORY.md")):
        yield "turns can change MEMORY.md, even if the instructions import it."
    if machines := ", ".join(sorted(agent.list_own_machines() - {agent.find_host(agent.name)})):
        yield f"your other machines ({machines}) get a copy of it, with its directory."
    yield "you get the final text after a note, a schedule or a follow-up, unless it is NO_REPLY."
    yield "messages and turns are kept for good, unless you set `keep_days`."


def convert_tasks(host: StoredPeer) -> None:
    """Give the tasks of a machine's agents the limits and the journal entries of new ones."""
    sql = "SELECT * FROM task WHERE json_extract(origin, '$.turn_agent') = ? ORDER BY row_id"
    plain_methods = {*_PLAIN_METHODS, *host.settings.get("methods", ())}
    for agent in host.agents if host.has_table("task") else ():
        engines = " ".join(agent.load_config()["engines"])
        for task in (tasks := host.select(sql, agent.name)):
            options = json.loads(task["options"])
            _record_task(agent, task, options)
            if task["state"] != "done":  # A failed or cancelled one can be retried.
                engine = "" if task["method"] in plain_methods else engines
                text = encode_json(options | {"engine": engine, "private": True})
                host.db.execute("UPDATE task SET options = ? WHERE id = ?", (text, task["id"]))
        if tasks:
            agent.notes.append("tasks only return a result, and wait while the agent is paused.")


def _record_task(agent: StoredPeer, task: Json, options: Json) -> None:
    """Add a task to the journal of the turn that has added it."""
    sql = "SELECT parent_turn FROM turn_cause WHERE kind = 'task' AND subject = ?"
    for cause in agent.select(sql, task["id"]):
        # The other arguments of `add_task` were not stored, so these are its defaults.
        stored = [task["text"], options.get("repo", ""), options.get("kind", "change")]
        digest = hash_action("task", [*stored, "", [], False])
        title = truncate(" ".join(task["text"].split()), _TITLE_CHARS)
        agent.add_journal_entry(cause["parent_turn"], "task", digest, task["id"], title)
