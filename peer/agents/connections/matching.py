"""Decide whether the owner's rules let a changing call pass unasked (CALL-2).

`match_call` is the only function that decides, and it is pure. It fails closed: a call passes only
if one rule covers its target, accounts for each of its fields, and has room left for the day.
"""

from __future__ import annotations

import json
import re
import unicodedata
from collections.abc import Iterator, Mapping, Sequence
from decimal import Decimal
from fnmatch import fnmatchcase
from functools import reduce
from typing import Any, NamedTuple

from peer.agents.connections.fields import Field, parse_fields
from peer.agents.connections.permissions import covers_target, list_open_fields
from peer.agents.connections.store import PastCall
from peer.agents.connections.transport import Call
from peer.agents.definition.config import Condition, Connection, Rule
from peer.agents.definition.rules import EXACT, describe_condition, hash_rule
from peer.home.text import format_count, one_line
from peer.trust.approvals.fields import PLAIN_NUMBER
from soma_protocol.errors import UsageError

# A `*` crosses none of these. They end an address, or the host in a URL, for some parser.
_SEPARATOR = re.compile(r'([\s,@/;\\?#%&<>"])')
_NAME_CHARS = 60
_MAX_REASONS = 4


class Usage(NamedTuple):
    """The number of a rule's calls in the last 24 hours, and the total of each limited field."""

    call_count: int
    sums: Mapping[str, Decimal]


class Verdict(NamedTuple):
    """The rule that lets a call pass, or else None and the limits that it exceeds, if any."""

    rule: str | Rule | None
    reason: str = ""


def match_call(connection: Connection, call: Call, history: Sequence[PastCall] | None) -> Verdict:
    """Return the first of a connection's rules that lets a normalized call pass.

    Args:
        connection: The call's connection.
        call: The call.
        history: The connection's calls of the last 24 hours that a rule has let pass, or None if
            their records may be lost. Every daily limit then counts as used up.
    """
    rules = [rule for rule in connection.allow if covers_target(rule, call)]
    reasons = []
    # A stranger chooses whom a reply to all reaches, so a rule must say that it allows that.
    is_to_all = connection.imap and call.method == "reply" and "cc" in json.loads(call.data)
    for rule in rules:
        if is_to_all and (isinstance(rule, str) or rule.fields is None):
            reasons.append("a reply to all needs `fields.cc`")
            continue
        if isinstance(rule, str):
            return Verdict(rule)
        violations = list(_list_violations(rule, connection, call, history))
        if not violations:
            return Verdict(rule)
        reasons += violations
    if not reasons:
        return Verdict(None)
    subject = "its rule" if len(rules) == 1 else f"its {len(rules)} rules"
    shown = list(dict.fromkeys(reasons))
    rest = "; and others" if shown[_MAX_REASONS:] else ""
    return Verdict(None, f"it is beyond {subject}: {'; '.join(shown[:_MAX_REASONS])}{rest}")


def _list_violations(
    rule: Rule, connection: Connection, call: Call, history: Sequence[PastCall] | None
) -> Iterator[str]:
    fields: dict[str, Field] = {}
    if rule.fields is not None:
        try:
            fields = {field.name: field for field in parse_fields(connection, call)}
        except UsageError:
            yield "its fields are ambiguous"
            return
        yield from _check_fields(rule.fields, fields, _list_implied_fields(connection, call))
    if not (rule.per_day or rule.summed_fields):
        return
    if history is None:
        yield "daily limits count as used up for a day after a takeover or a loss of records"
        return
    usage = measure_usage(rule, connection, history)
    if rule.per_day and usage.call_count >= rule.per_day:
        yield f"the limit of {format_count(rule.per_day, 'call')} a day is used up"
    for condition in rule.summed_fields:
        used = usage.sums[condition.name]
        if EXACT.add(used, _read_amount(fields, condition.name)) > Decimal(condition.sum_per_day):
            yield (
                f"{one_line(condition.name, _NAME_CHARS)} may total {condition.sum_per_day} a day,"
                f" and {used:f} is used"
            )


def _list_implied_fields(connection: Connection, call: Call) -> Sequence[str]:
    """Return the fields that a rule need not list. The answered mail decides a reply's `to`."""
    is_reply = connection.imap and call.method == "reply"
    return [*list_open_fields(connection), *(["to"] if is_reply else [])]


def _check_fields(
    conditions: Sequence[Condition], fields: Mapping[str, Field], implied: Sequence[str]
) -> Iterator[str]:
    for condition in conditions:
        name = one_line(condition.name, _NAME_CHARS)
        given = fields.get(condition.name)
        if given is None or _counts_as_missing(condition, given):
            if not (condition.is_optional or condition.allows_any_value):
                yield f"{name} is missing or empty"
        elif condition.source not in ("", given.source):
            yield f"{name} must be in the {condition.source}, not in the {given.source}"
        elif given.source == "query" and not (condition.source or condition.allows_any_value):
            # A service that reads only the body would miss the value, and use its default.
            yield f'{name} must be in the body, unless the rule has in = "query"'
        elif not _satisfies(condition, given):
            yield f"{name} must be {describe_condition(condition)}"
    listed = {condition.name for condition in conditions}
    for field in fields.values():
        if field.source == "text":
            yield "its body cannot be parsed into fields"
        elif field.source != "path" and field.name not in {*listed, *implied}:
            yield f"the field {one_line(field.name, _NAME_CHARS)} is not allowed"


def satisfies_condition(condition: Condition, field: Field) -> bool:
    """Return whether a field has a value and a place that a condition allows."""
    if _counts_as_missing(condition, field):
        return condition.is_optional
    return condition.source in ("", field.source) and _satisfies(condition, field)


def _counts_as_missing(condition: Condition, field: Field) -> bool:
    """Return whether a field is empty, unless `equals` asks for that, as for a flag in a query."""
    return _is_empty(field.value) and (
        condition.equals is None or not _equals(condition.equals, field.value, field.source)
    )


def _is_empty(value: Any) -> bool:
    return value in (None, [], {}) or (isinstance(value, str) and not value.strip())


def _satisfies(condition: Condition, field: Field) -> bool:
    value = field.value
    if condition.is_numeric:
        number = _parse_number(value)
        if number is None or (condition.max and number > Decimal(condition.max)):
            return False
    if condition.equals is not None and not _equals(condition.equals, value, field.source):
        return False
    return not condition.match or all(
        any(_matches_text(pattern, element) for pattern in condition.match)
        for element in (value if isinstance(value, list) else [value])
    )


def _parse_number(value: Any) -> Decimal | None:
    return Decimal(value) if isinstance(value, str) and re.fullmatch(PLAIN_NUMBER, value) else None


def _equals(expected: Any, value: Any, source: str) -> bool:
    if isinstance(expected, tuple):
        return (
            isinstance(value, list)
            and len(value) == len(expected)
            and all(_equals(*pair, source) for pair in zip(expected, value, strict=True))
        )
    if isinstance(expected, bool) and source != "json":  # In JSON, the text "false" may be true.
        expected = str(expected).lower()
    return bool(value == expected)


def _matches_text(pattern: str, value: Any) -> bool:
    if not isinstance(value, str) or _is_empty(value):
        return False
    patterns, parts = _SEPARATOR.split(pattern), _SEPARATOR.split(value)
    return len(patterns) == len(parts) and all(map(_matches_part, patterns, parts, strict=True))


def _matches_part(pattern: str, text: str) -> bool:
    if "*" not in pattern:
        return text == pattern
    folded = unicodedata.normalize("NFKC", text)  # Some services read a wide `@` as `@`.
    is_plain = text.isprintable() and not _SEPARATOR.search(folded) and folded.strip(".") != ""
    return is_plain and fnmatchcase(text, pattern.replace("[", "[[]"))


def _read_amount(fields: Mapping[str, Field], name: str) -> Decimal:
    return (_parse_number(fields[name].value) if name in fields else None) or Decimal()


def measure_usage(rule: str | Rule, connection: Connection, history: Sequence[PastCall]) -> Usage:
    """Return how much of a rule is used.

    A call counts for the rule that let it pass. If that rule has since been edited or revoked, the
    call counts for every rule that covers its target, so that an edit resets nothing.
    """
    own_hash, present_hashes = hash_rule(rule), set(map(hash_rule, connection.allow))
    calls = [
        past.call
        for past in history
        if past.rule_hash == own_hash
        or (past.rule_hash not in present_hashes and covers_target(rule, past.call))
    ]
    names = [] if isinstance(rule, str) else [condition.name for condition in rule.summed_fields]
    parsed = [_parse_leniently(connection, call) for call in calls] if names else []
    sums = {
        name: reduce(EXACT.add, (_read_amount(fields, name) for fields in parsed), Decimal())
        for name in names
    }
    return Usage(len(calls), sums)


def _parse_leniently(connection: Connection, call: Call) -> dict[str, Field]:
    try:
        return {field.name: field for field in parse_fields(connection, call)}
    except UsageError:  # A rule without `fields` has let it pass.
        return {}
