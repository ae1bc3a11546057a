"""Compare an agent's grants with those that its owner has confirmed on the standby (STANDBY-2).

The host writes the copy, and may be in other hands. Any difference therefore needs a confirmation,
except for one that a chat could approve or that is known to take a right away.
"""

from __future__ import annotations

from collections.abc import Sequence

from peer.agents.definition.config import (
    AgentConfig,
    Connection,
    decode_agent_config,
    encode_agent_config,
)
from peer.agents.definition.description import describe_grants, describe_routines, list_risks
from peer.agents.moving.plan import MovePlan
from peer.agents.proposals.chat_limits import list_terminal_keys
from peer.agents.snapshots.scan import format_path
from peer.agents.standby_record import Confirmation
from soma_protocol.records import replace

_LIST_FIELDS = (
    *("hosts", "ports", "packages", "read_folders", "write_folders", "repositories", "people"),
    "confirmed_runner",
)
_LIMIT_FIELDS = (
    *("budget_micro_usd", "max_turns", "timeout_ms", "answer_linked"),
    *("reads_web", "is_unconfined", "exports_insights"),
)


def build_confirmation(
    config: AgentConfig, approved_grants: Sequence[str], self_running: Sequence[str]
) -> Confirmation:
    """Return the record of some grants, which are given as in a `MovePlan`."""
    return Confirmation(
        config=encode_agent_config(config).decode(),
        approved_grants=tuple(approved_grants),
        self_running=tuple(self_running),
    )


def confirm_plan(plan: MovePlan) -> Confirmation:
    """Return the record of a plan's grants."""
    return build_confirmation(plan.config, plan.approved_grants, plan.self_running)


def list_wider_grants(confirmed: Confirmation, plan: MovePlan) -> list[str]:
    """Return a phrase for each grant of a plan that a confirmation does not cover."""
    before = decode_agent_config(confirmed.config.encode())
    phrases = []
    if keys := list_terminal_keys(before, _undo_narrowing(before, plan.config)):
        known = _describe_config(plan, before)
        phrases.append(f"use its changed {', '.join(keys)}")
        phrases += (line for line in _describe_config(plan, plan.config) if line not in known)
    phrases += (grant for grant in plan.approved_grants if grant not in confirmed.approved_grants)
    return phrases + [
        f"write {format_path(path)}, which your programs may run unasked"
        for path in plan.self_running
        if path not in confirmed.self_running
    ]


def _describe_config(plan: MovePlan, config: AgentConfig) -> list[str]:
    grants = describe_grants(plan.request.host, config, config)
    return [*grants, *describe_routines(config), *list_risks(config)]


def _undo_narrowing(before: AgentConfig, after: AgentConfig) -> AgentConfig:
    """Return `after` with the earlier value of each field that now grants no more."""
    fields = [
        *(name for name in _LIST_FIELDS if {*getattr(after, name)} <= {*getattr(before, name)}),
        *(name for name in _LIMIT_FIELDS if getattr(after, name) <= getattr(before, name)),
    ]
    if all(_is_covered(connection, before) for connection in after.connections):
        fields.append("connections")
    restored = replace(after, **{name: getattr(before, name) for name in fields})
    # Without its sandbox's rights, an agent can come to hear linked clusters or further agents.
    return after if after.reads_linked_insights > before.reads_linked_insights else restored


def _is_covered(connection: Connection, before: AgentConfig) -> bool:
    return any(
        replace(connection, allow=earlier.allow, description=earlier.description) == earlier
        and all(rule in earlier.allow for rule in connection.allow)
        for earlier in before.connections
    )
