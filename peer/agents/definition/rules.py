"""Check the entries of a connection's `allow`, write them as TOML, and state them in sentences.

An entry is a string, which sets no limit, or a table. `peer.agents.connections.matching` decides
whether a call matches one.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager
from decimal import Context, Decimal
from hashlib import sha256
from typing import Any

from peer.agents.definition.config import Condition, Rule, dump_rule_fields
from peer.home.text import format_count, truncate
from peer.trust.approvals.fields import PLAIN_NUMBER
from soma_protocol import canonical
from soma_protocol.errors import UsageError

# It opens a block whose errors are about the key at a path below the rule.
ErrorLocator = Callable[..., AbstractContextManager[None]]

EXACT = Context(prec=100)  # No sum or product of plain numbers is rounded.
MAX_CALLS_PER_DAY = 100_000
_RULE_KEYS = ("call", "per_day", "fields")
_CONDITION_KEYS = ("equals", "match", "max", "sum_per_day", "optional", "in")
_SOURCES = ("query", "json", "form", "multipart")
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


def parse_read(text: str, *, is_http: bool) -> str:
    """Return an entry of `reads`, or raise `UsageError`."""
    pattern = parse_pattern(text, is_http=is_http)
    if is_http and not re.fullmatch("POST /[^?]*", pattern):
        raise UsageError("a read is a POST without its query", 'use the form "POST /search"')
    return pattern


def parse_rule(entry: object, locate: ErrorLocator, *, is_http: bool) -> str | Rule:
    """Return the rule that an entry of `allow` defines.

    Args:
        entry: Its value in the file.
        locate: Adds the line of a key within the entry to an error.
        is_http: False for an MCP server.

    Raises:
        UsageError: The entry is invalid.
    """
    with locate():
        if isinstance(entry, str):
            return parse_pattern(entry, is_http=is_http)
        if not isinstance(entry, dict):
            raise UsageError("the type is wrong", 'use "POST /notes", or a table with `call`')
    _check_keys(entry, _RULE_KEYS, locate)
    with locate("call"):
        call = _parse_call(entry.get("call"), is_http=is_http)
    per_day = entry.get("per_day", 0)
    with locate("per_day"):
        if "per_day" in entry and not (type(per_day) is int and 1 <= per_day <= MAX_CALLS_PER_DAY):
            raise UsageError(
                "the number is invalid", f"give the calls a day, from 1 to {MAX_CALLS_PER_DAY}"
            )
    if "fields" not in entry:
        return Rule(call=call, per_day=per_day)
    fields = parse_conditions(entry["fields"], call, locate, is_http=is_http)
    return Rule(call=call, per_day=per_day, fields=fields)


def parse_conditions(
    fields: object, call: str, locate: ErrorLocator, *, is_http: bool
) -> tuple[Condition, ...]:
    """Return the conditions in the `fields` of a call's pattern, as `parse_rule` does."""
    conditions: dict[str, Condition] = {}
    for keys, table in _list_fields(fields, ("fields",), locate):
        _check_keys(table, _CONDITION_KEYS, locate, *keys)
        with locate(*keys):
            condition = _parse_condition(".".join(keys[1:]), table)
            _check_place(condition, call, is_http=is_http)
            if conditions.setdefault(condition.name, condition) is not condition:
                raise UsageError("the field is named twice", "keep one of them")
    return tuple(conditions.values())


def _check_keys(
    table: Mapping[str, Any], known: tuple[str, ...], locate: ErrorLocator, *keys: str
) -> None:
    for key in (key for key in table if key not in known):
        with locate(*keys, key):
            raise UsageError("unknown key", f"use one of {', '.join(known)}")


def _parse_call(text: object, *, is_http: bool) -> str:
    if not isinstance(text, str):
        example = "POST /refunds" if is_http else "send_mail"
        raise UsageError("the rule names no call", f'add call = "{example}"')
    call = parse_pattern(text, is_http=is_http)
    if is_http and not re.fullmatch(r"\S+ /[^?]*", call):
        raise UsageError(
            "a rule's call is a path without its query", "start it with /, and use `fields`"
        )
    if is_http and re.search("[{}<>]", call):
        raise UsageError("a path has no named parts", 'use *, as in "POST /orders/*/notes"')
    if is_http and call.startswith(("GET ", "HEAD ")):
        raise UsageError("reading is always free, so no rule limits it", "remove this rule")
    return call


def _list_fields(
    table: object, keys: tuple[str, ...], locate: ErrorLocator
) -> Iterator[tuple[tuple[str, ...], dict[str, Any]]]:
    """Yield the keys and the conditions of each field. A table of tables is a level of names."""
    with locate(*keys):
        if not isinstance(table, dict):
            raise UsageError(
                "a field needs a table",
                'use the form fields.amount = { max = 5000 }, { equals = "EUR" }, or {} for any',
            )
    is_level = len(keys) == 1 or any(isinstance(value, dict) for value in table.values())
    if not is_level:
        yield keys, table
    for key, value in table.items() if is_level else ():
        yield from _list_fields(value, (*keys, key), locate)


def _parse_condition(name: str, table: Mapping[str, Any]) -> Condition:
    patterns = table.get("match", [])
    patterns = [patterns] if isinstance(patterns, str) else patterns
    is_valid = isinstance(patterns, list) and all(isinstance(text, str) for text in patterns)
    if not is_valid or ("match" in table and not any(patterns)):
        raise UsageError("`match` needs patterns", 'use the form match = ["*@example.org"]')
    if not isinstance(table.get("optional", False), bool):
        raise UsageError("the type of `optional` is wrong", "use optional = true")
    if table.get("in", _SOURCES[0]) not in _SOURCES:
        raise UsageError("`in` is invalid", f"use one of {', '.join(map(json.dumps, _SOURCES))}")
    equals = table.get("equals")
    if isinstance(equals, list):
        equals = tuple(map(_parse_literal, equals))
    elif equals is not None:
        equals = _parse_literal(equals)
    return Condition(
        name=name,
        equals=equals,
        match=tuple(patterns),
        max=_parse_limit(table, "max"),
        sum_per_day=_parse_limit(table, "sum_per_day"),
        is_optional=table.get("optional", False),
        source=table.get("in", ""),
    )


def _parse_literal(value: object) -> str | bool:
    if isinstance(value, str | bool):
        return value
    if not isinstance(value, int | float):
        raise UsageError("the type of `equals` is wrong", "put the value in quotes")
    return repr(value)


def _parse_limit(table: Mapping[str, Any], key: str) -> str:
    if key not in table:
        return ""
    if not re.fullmatch(PLAIN_NUMBER, text := str(table[key])):
        raise UsageError(f"`{key}` needs a number that is not negative", f"use {key} = 5000")
    return text


def _check_place(condition: Condition, call: str, *, is_http: bool) -> None:
    if condition.source and not is_http:
        raise UsageError("a tool's arguments have only one place", "remove `in`")
    if is_http and (match := re.fullmatch(r"path\.([0-9]+)", condition.name)):
        count = call.count("/")
        if condition.source or not 1 <= int(match[1]) <= count:
            raise UsageError(
                "the path has no such segment", f"use path.1 to path.{count}, without `in`"
            )


def hash_rule(rule: str | Rule) -> str:
    """Return the digest by which a stored call names the rule that has let it pass."""
    return sha256(canonical.encode(dump_rule_fields(rule))).hexdigest()[:16]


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
            lines += [f"fields.{_format_key(name)} = {_format_toml(value[name])}" for name in value]
        else:
            lines.append(f"{key} = {_format_toml(value)}")
    return "\n".join(lines)


def _format_key(name: str) -> str:
    return name if re.fullmatch("[A-Za-z0-9_-]+", name) else _format_toml(name)


def _format_toml(value: Any) -> str:
    """Return a value on one line, with escapes for the characters that an editor would hide."""
    if isinstance(value, dict):
        pairs = ", ".join(f"{key} = {_format_toml(item)}" for key, item in value.items())
        return f"{{ {pairs} }}" if pairs else "{}"
    text = json.dumps(value, ensure_ascii=False)
    return "".join(char if char.isprintable() else f"\\U{ord(char):08X}" for char in text)


def describe_rule(rule: str | Rule) -> str:
    """Return a rule as a noun phrase, such as `POST /notes, without any limit`."""
    if isinstance(rule, str):
        return f"{rule}, without any limit"
    count = f"up to {format_count(rule.per_day, 'time')} a day"
    start = f"{rule.call}, {count if rule.per_day else 'any number of times'}"
    if rule.fields is None:
        return f"{start}, with any values"
    phrases = [_describe_field(condition, rule.per_day) for condition in rule.fields]
    if not phrases:
        return f"{start}, with no field"
    return f"{start}, if {'; '.join(phrases)}; and it has no other field"


def _describe_field(condition: Condition, per_day: int) -> str:
    name = f"`{_format_toml(truncate(condition.name, _VALUE_CHARS))[1:-1]}`"
    if condition.allows_any_value:
        return f"{name} is anything or left out"
    if condition.equals in ("", ()) and condition.is_optional:
        return f"{name} is empty or left out"
    phrase = f"{name} is {describe_condition(condition)}"
    totals = [Decimal(condition.sum_per_day)] if condition.sum_per_day else []
    if condition.max and per_day:
        totals.append(EXACT.multiply(Decimal(condition.max), per_day))
    if totals:
        phrase += f" (in total at most {min(totals):f} a day)"
    if condition.source == "query":
        phrase += " in the query"
    return f"{phrase} or left out" if condition.is_optional else phrase


def describe_condition(condition: Condition) -> str:
    """Return the words after "must be" that say which values a condition allows."""
    phrases = []
    if condition.equals is not None:
        phrases.append(
            f"exactly {truncate(_format_toml(_dump_literal(condition.equals)), _VALUE_CHARS)}"
        )
    if condition.match:
        phrases.append(f"like {' or '.join(map(_format_toml, condition.match))}")
    if condition.is_numeric:
        phrases.append(f"a number up to {condition.max}" if condition.max else "a number")
    return " and ".join(phrases)
