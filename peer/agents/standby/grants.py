"""Compare an agent's grants with those that its owner has confirmed on the standby (STANDBY-2).

The host writes the copy, and may be in other hands. Any difference therefore needs a confirmation,
except for one that a chat could approve or that is known to take a right away. A field that is
added later needs one.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from decimal import Decimal
from typing import Any

from peer.agents.definition.config import (
    HEARTBEAT,
    AgentConfig,
    Condition,
    Connection,
    Routine,
    Rule,
    decode_agent_config,
    encode_agent_config,
)
from peer.agents.definition.description import describe_grants, describe_routines, list_risks
from peer.agents.moving.plan import MovePlan, list_inherited_choices
from peer.agents.proposals.chat_limits import list_terminal_keys
from peer.agents.replication.copies import view_copy
from peer.agents.snapshots.scan import format_path
from peer.agents.standby_record import Confirmation
from soma_protocol.page import ALL
from soma_protocol.records import replace

# Each has the test of whether a new value, given second, grants no more than the earlier one.
type _Tests = dict[str, Callable[[Any, Any], bool]]


def _is_subset(before: Sequence[object], after: Sequence[object]) -> bool:
    return all(entry in before for entry in after)


def _is_at_most(before: int, after: int) -> bool:
    return after <= before


def _is_dropped(_: object, after: object) -> bool:
    return not after


def _is_no_grant(_before: object, _after: object) -> bool:
    return True


def _is_selection(before: Sequence[str], after: Sequence[str]) -> bool:
    """Compare two lists for which an empty one stands for everything."""
    return not before or (bool(after) and _is_subset(before, after))


def _is_lower_limit(before: int | str, after: int | str) -> bool:
    """Compare two limits for which 0 or "" stands for none."""
    return not before or (bool(after) and Decimal(after) <= Decimal(before))


def _accepts_fewer(before: Sequence[str], after: Sequence[str]) -> bool:
    """Compare two values of `accept_from`, without which an agent can hear all teammates."""
    return ALL in before or (bool(after) and _is_subset(before, after))


def _undo_narrowing[T](before: T, after: T, tests: _Tests) -> T:
    """Return `after` with the earlier value of each field that now grants no more."""
    earlier = {
        name: getattr(before, name)
        for name, is_covered in tests.items()
        if is_covered(getattr(before, name), getattr(after, name))
    }
    return replace(after, **earlier)


def _covers_condition(before: Condition, after: Condition) -> bool:
    tests: _Tests = {
        **dict.fromkeys(("max", "sum_per_day"), _is_lower_limit),
        "match": _is_selection,
        "is_optional": _is_at_most,
    }
    if before.allows_any_value:  # The field may then also be missing.
        return (before.name, before.source) == (after.name, after.source)
    # A limit on a field that had only patterns or a value might replace those.
    is_alike = (before.is_numeric, bool(before.match)) == (after.is_numeric, bool(after.match))
    return is_alike and _undo_narrowing(before, after, tests) == before


def _covers_fields(before: Sequence[Condition] | None, after: Sequence[Condition] | None) -> bool:
    if before is None or after is None or len(before) != len(after):
        return before is None
    return all(map(_covers_condition, before, after, strict=True))


def _covers_rules(before: Sequence[str | Rule], after: Sequence[str | Rule]) -> bool:
    """Each earlier rule covers only one, because the limits of several rules add up."""
    unused = [Rule(call=rule) if isinstance(rule, str) else rule for rule in before]
    tests: _Tests = {"per_day": _is_lower_limit, "fields": _covers_fields}
    for entry in sorted(after, key=lambda entry: entry not in before):
        rule = Rule(call=entry) if isinstance(entry, str) else entry
        covers = [each for each in unused if _undo_narrowing(each, rule, tests) == each]
        if not covers:
            return False
        unused.remove(rule if rule in covers else covers[0])
    return True


def _covers_connections(before: Sequence[Connection], after: Sequence[Connection]) -> bool:
    tests: _Tests = {
        **dict.fromkeys(("hosts", "reads", "approvers", "forms", "aliases"), _is_subset),
        "description": _is_no_grant,
        "idempotent": _is_at_most,
        "smtp": _is_dropped,
        "tools": _is_selection,
    }
    earlier = {connection.name: connection for connection in before}
    for connection in after:
        # The conditions of a mailbox's rule can add recipients.
        tests["allow"] = _is_subset if connection.imap else _covers_rules
        known = earlier.get(connection.name)
        if known is None or _undo_narrowing(known, connection, tests) != known:
            return False
    return True


def _undo_routine(before: Routine, after: Routine) -> Routine:
    restored = _undo_narrowing(before, after, {"mail": _is_dropped, "engines": _is_subset})
    # Without its command, any schedule is one that a chat could approve.
    return restored if after.when else replace(restored, when=before.when, every=before.every)


def _undo_config(before: AgentConfig, after: AgentConfig) -> AgentConfig:
    tests: _Tests = {
        **dict.fromkeys(("hosts", "ports", "packages", "people", "repositories"), _is_subset),
        **dict.fromkeys(("read_folders", "write_folders", "answer_files"), _is_subset),
        **dict.fromkeys(("budget_micro_usd", "max_turns", "timeout_ms"), _is_at_most),
        **dict.fromkeys(("answer_linked", "lead", "reads_web"), _is_at_most),
        **dict.fromkeys(("is_unconfined", "exports_insights"), _is_at_most),
        **dict.fromkeys(("project", "keep_days", "linked_insights"), _is_no_grant),
        "confirmed_runner": _is_dropped,
        "engines": lambda earlier, engines: bool(engines) and _is_subset(earlier, engines),
        "accept_from": _accepts_fewer,
        "connections": _covers_connections,
    }
    routines = dict.fromkeys([*after.routines, after.get_routine(HEARTBEAT)])
    restored = replace(
        _undo_narrowing(before, after, tests),
        routines=tuple(_undo_routine(before.get_routine(each.name), each) for each in routines),
    )
    # An agent that has lost its connections reads the insights of linked clusters by default.
    if after.reads_linked_insights > before.reads_linked_insights:
        return replace(restored, linked_insights=True)
    return restored


def build_confirmation(
    config: AgentConfig, approved_grants: Sequence[str], self_running: Sequence[str]
) -> Confirmation:
    """Return the record of some grants, which are given as in a `MovePlan`."""
    return Confirmation(
        config=encode_agent_config(config).decode(),
        approved_grants=tuple(approved_grants),
        self_running=tuple(self_running),
    )


def list_wider_keys(before: AgentConfig, after: AgentConfig) -> list[str]:
    """Return the keys of `agent.toml` through which a configuration may grant more than another."""
    return list_terminal_keys(before, _undo_config(before, after))


def list_wider_grants(confirmed: Confirmation, plan: MovePlan) -> list[str]:
    """Return a phrase for each grant of a plan that a confirmation does not cover."""
    before = decode_agent_config(confirmed.config.encode())
    phrases = []
    if keys := list_wider_keys(before, plan.config):
        known = _describe_config(plan, before)
        phrases.append(f"use its changed {', '.join(keys)}")
        phrases += (line for line in _describe_config(plan, plan.config) if line not in known)
    if added := [each for each in plan.approved_grants if each not in confirmed.approved_grants]:
        with view_copy(plan.request.host, plan.copy) as agent:
            choices = list_inherited_choices(agent)
        phrases += (grant for grant in added if grant not in choices)
    return phrases + [
        f"write {format_path(path)}, which your programs may run unasked"
        for path in plan.self_running
        if path not in confirmed.self_running
    ]


def _describe_config(plan: MovePlan, config: AgentConfig) -> list[str]:
    grants = describe_grants(plan.request.host, config, config)
    return [*grants, *describe_routines(config), *list_risks(config)]
