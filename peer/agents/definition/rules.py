"""Write the entries of a connection's `allow` as TOML, and state them in sentences.

An entry is a string, which sets no limit, or a table. `models.rule` checks it, and
`peer.agents.connections.matching` decides whether a call matches it.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from decimal import Context, Decimal
from hashlib import sha256
from typing import Any

from peer.agents.definition.config import Condition, Connection, Rule, dump_rule_fields
from peer.home.agent_facts import RULE_BINDING
from peer.home.config.toml_format import format_key, format_toml
from peer.home.text import format_count, truncate
from peer.trust.approvals.wording import label_field
from soma_protocol import canonical
from soma_protocol.errors import UsageError

EXACT = Context(prec=100)  # No sum or product of plain numbers is rounded.
_METHODS = "GET|HEAD|OPTIONS|PROPFIND|REPORT|POST|PUT|PATCH|DELETE|PROPPATCH|MKCOL|MKCALENDAR"
_VALUE_CHARS = 200


def parse_pattern(text: str, *, is_http: bool) -> str:
    """Return a pattern for a method and a path, or for a tool's name. Raise `UsageError`."""
    if not is_http:
        if not re.fullmatch("[!-~]+", text):
            raise UsageError("a pattern is invalid", 'name a tool, as in "send_mail" or "list_*"')
        return text
    match = re.fullmatch(rf"(?i)({_METHODS}|\*) +([/*][!-~]*)", text)
    if not match:
        raise UsageError(
            "a pattern is invalid", 'give a method and a path, as in "POST /orders/*/notes"'
        )
    return f"{match[1].upper()} {match[2].replace('%2f', '%2F')}"


def hash_rule(rule: str | Rule) -> str:
    """Return the digest by which a stored call names the rule that has let it pass."""
    return sha256(canonical.encode(dump_rule_fields(rule))).hexdigest()[:16]


def format_rule_binding(connection: Connection, rule: str | Rule) -> str:
    """Return the subject of the binding that keeps a rule at its connection's former address."""
    return f"{RULE_BINDING}{connection.name}/{hash_rule(rule)}"


def dump_rule(rule: str | Rule) -> Any:
    """Return the entry of `allow` that yields a rule."""
    if isinstance(rule, str):
        return rule
    table: dict[str, Any] = {"call": rule.call}
    if rule.per_day:
        table["per_day"] = rule.per_day
    if rule.fields is not None:
        table["fields"] = {condition.name: _dump_condition(condition) for condition in rule.fields}
    return table


def _dump_condition(condition: Condition) -> dict[str, Any]:
    table = {
        "equals": _dump_literal(condition.equals),
        "match": list(condition.match) or None,
        "max": _dump_literal(condition.max or None),
        "sum_per_day": _dump_literal(condition.sum_per_day or None),
        "optional": condition.is_optional or None,
        "in": condition.source or None,
    }
    return {key: value for key, value in table.items() if value is not None}


def _dump_literal(value: Any) -> Any:
    if isinstance(value, tuple):
        return list(map(_dump_literal, value))
    is_integer = isinstance(value, str) and re.fullmatch("0|[1-9][0-9]{0,14}", value)
    return int(value) if is_integer else value


def format_rule_table(connection: str, table: Mapping[str, Any]) -> str:
    """Return the lines of `agent.toml` that add a result of `dump_rule` to a connection."""
    lines = [f"[[connections.{connection}.allow]]"]
    for key, value in table.items():
        if key == "fields" and value:
            lines += [f"fields.{format_key(name)} = {format_toml(value[name])}" for name in value]
        else:
            lines.append(f"{key} = {format_toml(value)}")
    return "\n".join(lines)


def describe_rule(rule: str | Rule) -> str:
    """Return a rule as a noun phrase, such as `POST /notes, without any limit`."""
    if isinstance(rule, str):
        return f"{rule}, without any limit"
    count = f"up to {format_count(rule.per_day, 'time')} a day"
    start = f"{rule.call}, {count if rule.per_day else 'any number of times'}"
    if rule.fields is None:
        return f"{start}, with any values"
    phrases = [_describe_field(condition, rule) for condition in rule.fields]
    if not phrases:
        return f"{start}, with no field"
    return f"{start}, if {'; '.join(phrases)}; and it has no other field"


def _describe_field(condition: Condition, rule: Rule) -> str:
    name = label_field(rule.call, truncate(condition.name, _VALUE_CHARS))
    if condition.allows_any_value:
        return f"{name} is anything or left out"
    if condition.equals in ("", ()) and condition.is_optional:
        return f"{name} is empty or left out"
    phrase = f"{name} is {describe_condition(condition)}"
    totals = [Decimal(condition.sum_per_day)] if condition.sum_per_day else []
    if condition.max and rule.per_day:
        totals.append(EXACT.multiply(Decimal(condition.max), rule.per_day))
    if totals:
        phrase += f" (in total at most {min(totals):f} a day)"
    if condition.source == "query":
        phrase += " in the query"
    return f"{phrase} or left out" if condition.is_optional else phrase


def _format_literal(value: Any) -> str:
    """Write a number without quotes. A rule compares its digits, whether or not they are text."""
    if isinstance(value, tuple):
        return f"[{', '.join(map(_format_literal, value))}]"
    is_number = isinstance(value, str) and re.fullmatch(r"-?(0|[1-9][0-9]*)(\.[0-9]+)?", value)
    return str(value) if is_number else format_toml(value)


def describe_condition(condition: Condition) -> str:
    """Return the words after "must be" that say which values a condition allows."""
    phrases = []
    if condition.equals is not None:
        phrases.append(f"exactly {truncate(_format_literal(condition.equals), _VALUE_CHARS)}")
    if condition.match:
        phrases.append(f"like {' or '.join(map(format_toml, condition.match))}")
    if condition.is_numeric:
        phrases.append(f"a number up to {condition.max}" if condition.max else "a number")
    return " and ".join(phrases)
