"""Count the use of an agent's rules, and derive a rule from a call that is approved for good.

There is no separate counter. A call is stored with the hash of its rule before it is sent, so the
count commits with the journal, includes unknown calls, and moves with the agent.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Sequence
from typing import Any
from urllib.parse import quote

from peer.agents.connections.doubt import describe_lost_limit, find_renewal_time
from peer.agents.connections.fields import PATH_NAME, Field, dump_values, parse_fields
from peer.agents.connections.matching import Verdict, match_call, measure_usage
from peer.agents.connections.permissions import CALLS_PER_DAY, covers_target, list_open_fields
from peer.agents.connections.store import CallStore, PastCall
from peer.agents.connections.transport import Call
from peer.agents.definition.config import Condition, Connection, Rule
from peer.agents.definition.connections import describe_address
from peer.agents.definition.editing import set_rule
from peer.agents.definition.mailboxes import list_mailbox_risks
from peer.agents.definition.rules import describe_rule, format_rule_binding, hash_rule
from peer.home.agent_facts import load_bindings
from peer.home.clock import read_horizon_ms
from peer.home.local_peer import LocalPeer
from peer.home.storage import Home
from peer.home.text import format_count, one_line
from peer.trust.approvals.fields import convert_corrections, read_maxima
from peer.trust.approvals.kinds import RULE_KIND, build_approval, format_id
from peer.trust.approvals.store import Approval, DecisionOptions
from peer.trust.approvals.wording import describe_target
from soma_protocol import DAY_MS
from soma_protocol.records import replace


def list_suspended_rules(home: Home, connection: Connection) -> list[str | Rule]:
    """Return the rules that the owner has given for another address of a connection (CALL-38)."""
    bindings, address = load_bindings(home), describe_address(connection)
    return [
        rule
        for rule in connection.allow
        if bindings.get(format_rule_binding(connection, rule), address) != address
    ]


def match_rules(
    agent: LocalPeer, connection: Connection, call: Call, *, as_unused: bool = False
) -> Verdict:
    """Return the verdict of the rules in effect, given their use so far unless `as_unused`."""
    suspended = list_suspended_rules(agent.home, connection)
    rules = tuple(rule for rule in connection.allow if rule not in suspended)
    history = [] if as_unused else _load_history(agent, connection)
    verdict = match_call(replace(connection, allow=rules), call, history)
    if verdict == Verdict(None) and any(covers_target(rule, call) for rule in suspended):
        return Verdict(None, "its rule was given for another address of the connection")
    return verdict


def _load_history(agent: LocalPeer, connection: Connection) -> list[PastCall] | None:
    """Return the `history` for `match_call`. It is empty for a connection that sets no limit."""
    if all(isinstance(rule, str) for rule in connection.allow):
        return []
    return None if find_renewal_time(agent) else _list_past_calls(agent, connection)


def _list_past_calls(agent: LocalPeer, connection: Connection) -> list[PastCall]:
    since_ms, until_ms = agent.clock.wall_ms() - DAY_MS, read_horizon_ms(agent.clock)
    return agent.home[CallStore].list_unasked(connection.name, since_ms, until_ms)


def describe_usage(agent: LocalPeer, connection: Connection, rule: str | Rule) -> str:
    """Return a phrase that says how much of a rule the last 24 hours have used."""
    if rule in list_suspended_rules(agent.home, connection):
        return "not in effect, because it was given for another address; see `peer approve --all`"
    if lost_limit := describe_lost_limit(agent, rule):
        return lost_limit
    usage = measure_usage(rule, connection, _list_past_calls(agent, connection))
    phrases = [format_count(usage.call_count, "call")]
    if isinstance(rule, Rule):
        if rule.per_day:
            phrases = [f"{usage.call_count} of {format_count(rule.per_day, 'call')}"]
        phrases += [
            f"{one_line(limit.name, 60)} {usage.sums[limit.name]:f} of {limit.sum_per_day}"
            for limit in rule.summed_fields
        ]
    return f"used in the last 24 hours: {', '.join(phrases)}"


def build_rule(connection: Connection, call: Call, options: DecisionOptions) -> Rule:
    """Return the bounded rule for exactly a call's values, except where the options say otherwise.

    Args:
        connection: The call's connection.
        call: A normalized call whose body can be parsed.
        options: Options that have passed `check_options`.
    """
    open_names = list_open_fields(connection)
    fields = parse_fields(connection, call)
    return _assemble_rule(call, fields, options, open_names, has_places=bool(connection.url))


def preview_rule(approval: Approval, options: DecisionOptions) -> str:
    """Return a clause that states the rule for a call's approval, which may be another machine's.

    It leaves out the part of the call that must have each value, which only narrows the rule.
    """
    target, _, name = approval.text.partition("\n")[0].rpartition(" on ")
    method, _, path = target.partition(" ")
    corrected = convert_corrections(approval.fields, options.corrections)
    segments = path.partition("?")[0].split("/")
    fields = []
    for key, value in (approval.fields | corrected).items():
        is_segment = bool(path and re.fullmatch(PATH_NAME, key))
        if is_segment and key in corrected:
            segments[int(key.removeprefix("path."))] = quote(value, safe="")
        fields.append(Field(key, value, "path" if is_segment else "json"))
    call = Call(name, method, "/".join(segments))
    open_names = approval.details.get("open_fields", ())
    rule = _assemble_rule(call, fields, options, open_names, has_places=False)
    return _describe_right(approval.agent, name, rule)


def _describe_right(agent: str, connection: str, rule: Rule) -> str:
    return f"{agent} may call {connection} unasked with {describe_rule(rule)}"


def _assemble_rule(
    call: Call,
    fields: Sequence[Field],
    options: DecisionOptions,
    open_names: Collection[str],
    *,
    has_places: bool,
) -> Rule:
    maxima = read_maxima(dump_values(fields), options)
    segments = call.path.partition("?")[0].split("/")
    conditions = []
    for field in (field for field in fields if field.name not in open_names):
        name = field.name
        if field.source == "path" and (name in maxima or name in options.any_fields):
            segments[int(name.removeprefix("path."))] = "*"
        has_place = has_places and field.source not in ("path", "header", "upload")
        source = field.source if has_place else ""
        if name in maxima:
            conditions.append(Condition(name=name, max=maxima[name], source=source))
        elif field.source != "path":
            is_open = name in options.any_fields
            conditions.append(Condition(name=name) if is_open else _require_value(field, source))
    target = f"{call.method} {'/'.join(segments)}".rstrip()
    return Rule(call=target, per_day=CALLS_PER_DAY, fields=tuple(conditions))


def _require_value(field: Field, source: str) -> Condition:
    if field.value in (None, {}):  # `equals` has no form for these.
        return Condition(name=field.name, equals="", is_optional=True)
    return Condition(name=field.name, equals=_freeze_value(field.value), source=source)


def _freeze_value(value: Any) -> Any:
    if isinstance(value, list):
        return tuple(map(_freeze_value, value))
    return value if isinstance(value, bool) or value is None else str(value)


def build_rule_approval(
    host: LocalPeer, agent: LocalPeer, connection: Connection, rule: str | Rule
) -> Approval:
    """Return the entry for a rule in the list of approvals, without its use."""
    subject = f"{agent.name}/{connection.name}/{hash_rule(rule)}"
    target = describe_target(rule if isinstance(rule, str) else rule.call)
    if isinstance(rule, str) and rule.startswith("*"):
        target = "make any call that matches this"
    summary = f"{agent.name} may {target} in {connection.name} without asking"
    approval = build_approval(
        host, RULE_KIND, subject, summary, describe_rule(rule), agent=agent.name
    )
    return replace(approval, state="approved")


def add_rule(
    host: LocalPeer,
    agent: LocalPeer,
    connection: Connection,
    rule: Rule,
    call: Call,
    commit: Callable[[], None],
) -> list[str]:
    """Add a call's rule in one transaction with `commit`, and return the lines that confirm it.

    Raises:
        UsageError: The agent's definition cannot hold the rule, or `commit` has raised it.
    """
    warning = set_rule(agent.home, connection.name, rule, is_present=True, in_transaction=commit)
    id = format_id(build_rule_approval(host, agent, connection, rule))
    label = (
        "this rule exists already, and its limit stays" if rule in connection.allow else "new rule"
    )
    lines = [
        f"{label}: {_describe_right(agent.name, connection.name, rule)}",
        f"its teammates may get it to use this rule; to revoke it, run `peer approve {id} --deny`",
    ]
    if rule not in connection.allow and any(covers_target(old, call) for old in connection.allow):
        lines.insert(1, "its limits come on top of those of your other rules for this call")
    lines += list_mailbox_risks(replace(connection, allow=(rule,)))
    return [*lines, warning] if warning else lines
