"""Convert an agent of version 0.5, and tell its owner how it now behaves differently.

No grant is added, and nothing is written to the agent's directory. It works without `agent.toml`,
which `peer agent add NAME` creates.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from typing import Any

from peer.agents.definition.config import AgentConfig, dump_agent_config, load_agent_config
from peer.agents.definition.directory import read_checklist
from peer.agents.routines.slots import DEFAULT_HEARTBEAT, sync_routines
from peer.agents.routines.store import RoutineStore
from peer.agents.turns.store import HEARTBEAT, TurnStore
from peer.bus.mail.exports import list_linked_clusters
from peer.home.agent_facts import list_rights
from peer.home.agent_programs import list_named_programs
from peer.home.extension_points import list_hooks
from peer.home.local_peer import LocalPeer
from peer.home.schedule import NEVER, describe_schedule
from peer.home.storage import Home, state_keys
from peer.service.hooks import ServiceHooks
from peer.service.migration.turns import convert_turns
from peer.trust.governance.authorization import get_authorization
from soma_protocol import canonical

_NEXT_TURN_AT = state_keys.IntKey("next_turn_at")
_SCHEDULED_AT = state_keys.IntKey("scheduled_at")
_IDLE_TURNS = state_keys.IntKey("idle_turns")


def convert_config(home: Home) -> dict[str, Any]:
    """Convert any agent's configuration, and return its former fields. Requires a transaction."""
    old: dict[str, Any] = canonical.decode(home.state.get(state_keys.AGENT_CONFIG) or b"{}")
    if old:
        fields = dump_agent_config(AgentConfig(directory="")) | old
        del fields["mcp_servers"]
        # Version 0.5 stored its defaults, so neither of these values shows a choice.
        fields["exports_insights"] = False
        fields["every"] = None if old["every"] == DEFAULT_HEARTBEAT else old["every"]
        home.state.put(state_keys.AGENT_CONFIG, canonical.encode(fields))
    return old


def convert_agent(agent: LocalPeer, host: LocalPeer | None, old: dict[str, Any]) -> list[str]:
    """Convert an agent's schedule and turns, and return a sentence on each change of behaviour.

    Args:
        agent: The agent. A transaction is required.
        host: Its host, or None if that is missing.
        old: The result of `convert_config`.
    """
    home = agent.home
    sync_routines(home, agent.settings.schedule.zone, agent.clock.wall_ms())
    heartbeat = home[RoutineStore].find(HEARTBEAT)
    # The next turn keeps its time, unless idle turns have postponed it.
    if heartbeat and 0 < (next_ms := home.state.get(_NEXT_TURN_AT)) <= heartbeat.next_at:
        home[RoutineStore].update(HEARTBEAT, added_at=next_ms, next_at=next_ms)
    for key in (_NEXT_TURN_AT, _SCHEDULED_AT, _IDLE_TURNS):
        home.state.delete(key)
    convert_turns(agent)
    if host is not None:
        for hooks in list_hooks(ServiceHooks):
            hooks.migrate_agent(agent, host)
    return [] if home.state.has(state_keys.HAS_LEFT) else [*_list_changes(agent, old)]


def _list_changes(agent: LocalPeer, old: dict[str, Any]) -> Iterator[str]:
    config = load_agent_config(agent.home)
    authorization = get_authorization(agent)
    has_checklist = bool(read_checklist(config.directory))
    if config.every and config.every != NEVER and not has_checklist:
        change = "no longer slows down when idle" if authorization.policy.goals else "begins to run"
        yield (
            f"the schedule ({describe_schedule(config.every)}) {change}. "
            f"`peer agent add {agent.name} --every never` ends it."
        )
    if servers := ", ".join(entry.rpartition(":")[0] for entry in old["mcp_servers"]):
        yield (
            f"the MCP servers ({servers}) are off. `peer agent add {agent.name} --import-mcp` "
            "turns those of .mcp.json into connections."
        )
    if old["exports_insights"] and (clusters := ", ".join(list_linked_clusters(agent))):
        yield (
            f"nothing reaches {clusters} any more, not even the retraction of an earlier insight. "
            "`peer agent add NAME --export` lets new texts cross."
        )
    if list_rights(agent.home) and len(authorization.list_agents()) > 1:
        yield (
            "mail and insights from a sandboxed agent, or that any agent wrote with 0.5, are "
            "withheld until you accept the sender with `peer approve` or `accept_from`."
        )
    if agent.home[TurnStore].get_running_turn():
        yield "a turn was interrupted. If it is repeated, so are its commands."
    if config.command and not list_named_programs(config.command):
        yield "`@` and `$` in the briefing are no longer escaped. Run a model with --engine."
    if not config.engines:
        yield "the causes `schedule` and `follow_up` are now `routine`."
    if config.has_sandbox and os.path.exists(os.path.join(config.directory, "MEMORY.md")):
        yield "turns can change MEMORY.md, even if the instructions import it."
    yield "you get the final text after a note, a schedule or a follow-up, unless it is NO_REPLY."
    yield "mail and turns are kept for good, unless you set `keep_days`."
