"""Convert a charter to and from the TOML draft that stewards edit.

`parse_draft` returns exactly what `render_charter` wrote. Any invalid input raises UsageError with
the location and the expected value. Unknown states and verdicts, and budgets without a period, are
rejected, so that a typo such as `"aprove"` cannot become a rule. Unprintable characters are
escaped, so a draft cannot control a terminal. Signing is in `charters`.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Mapping
from dataclasses import asdict, fields
from typing import Annotated, Any, Final

import tomlkit
from tomlkit.exceptions import TOMLKitError

from peer.kernel.base.text import UNITS_MS, format_exact_duration
from peer.kernel.delivery.spending import REPORTED_DAYS
from soma_protocol import limits, wire
from soma_protocol.errors import RuleError, UsageError
from soma_protocol.governance.documents import (
    CLUSTER_RESOURCES,
    Budget,
    Charter,
    Goal,
    Rule,
    VotableKey,
)
from soma_protocol.governance.effective import STRICTNESS
from soma_protocol.records import record
from soma_protocol.wire import AtMost, Count, Line, Scope

GOAL_STATES: Final = ("active", "retired")
_RULE: Final = "AUTH-1"
_MISSING: Final = object()
# A rule or budget with a former name would restrict nothing.
_RENAMED_EFFECTS: Final = {
    "carry": "forward",
    "engage": "handle-task",
    "enter": "record-escalation",
    "remember": "store-knowledge",
    "settle": "resolve-alert",
}


@record(kw_only=True)
class CharterDraft:
    """An unsigned charter as parsed from a steward's TOML file.

    Attributes:
        scope: The scope that the charter applies to, or None if the file does not say.
        replaces: The version that the draft is based on. 0 means that no charter exists yet, and
            None means whichever version is newest.
    """

    scope: Scope | None = None
    replaces: Count | None = None
    values: Annotated[tuple[Line, ...], AtMost(limits.goals_max)] = ()
    goals: Annotated[tuple[Goal, ...], AtMost(limits.goals_max)] = ()
    policy: Annotated[tuple[Rule, ...], AtMost(limits.rules_max)] = ()
    budgets: Annotated[tuple[Budget, ...], AtMost(limits.rules_max)] = ()
    votable: Annotated[tuple[VotableKey, ...], AtMost(limits.rules_max)] = ()

    @property
    def sections(self) -> dict[str, Any]:
        """The draft's content as keyword arguments for `Charter`."""
        names = ("goals", "values", "policy", "budgets", "votable")
        return {name: getattr(self, name) for name in names}


_FILE_HEADER = (
    "The charter sets the network's goals and what agents may do. Edit this file, then run:",
    "  peer charter diff FILE    to see what would change",
    "  peer charter sign FILE    to sign it with a steward's key",
    "Every section is optional. Anything that no rule restricts is allowed.",
)
_SECTION_COMMENTS = {
    "values": ("The principles that guide the agents, one line each.",),
    "goals": (
        "The goals. Agents refer to a goal by its id, so do not change ids. A finished goal",
        'has state = "retired" and may give a reason with reason = "…".',
    ),
    "policy": (
        "Rules for agents. The first matching rule applies.",
        "effect: send, publish, … or * for any. kind: note, insight, … or * for any.",
        "verdict: allowed, notice (reported to stewards), approve (needs approval) or",
        "forbidden. The effect run covers tasks; its kind is a method such as agent or shell.",
    ),
    "budgets": (
        "Rate limits: at most `amount` in any period of length `per` (30m, 1h, 7d).",
        "resource: an effect, tokens, or money (in millionths of a currency unit), for each peer;",
        "cluster-tokens or cluster-money for all members of a cluster together.",
    ),
    "votable": (
        "Settings that the linked clusters of a region may vote on. Each cluster has one vote.",
        "The agents of a team need no entry here.",
    ),
}
# An empty section is written as a commented-out example of its syntax.
_EXAMPLES: Final[dict[str, dict[str, Any]]] = {
    "goals": {"id": "clean-stock", "text": "Know what we have."},
    "policy": {"effect": "publish", "kind": "insight", "verdict": "approve"},
    "budgets": {"resource": "send", "amount": 20, "per": "1h"},
    "votable": {"key": "pace", "cluster": "eu", "roster": 1, "regional": True},
}


def render_charter(charter: Charter) -> str:
    """Write a charter as a commented TOML draft that a steward can edit and sign."""
    replaces = tomlkit.item(charter.version).comment("The version that this draft is based on.")
    values = tomlkit.array().multiline(bool(charter.values))
    values.extend(charter.values)
    blocks = [
        _render_comment(_FILE_HEADER),
        tomlkit.dumps({"scope": charter.scope, "replaces": replaces}),
        _render_comment(_SECTION_COMMENTS["values"]) + tomlkit.dumps({"values": values}),
        _render_tables("goals", [_to_table(goal) for goal in charter.goals]),
        _render_tables("policy", [_to_table(rule) for rule in charter.policy]),
        _render_tables("budgets", [_budget_to_table(budget) for budget in charter.budgets]),
        _render_tables("votable", [_to_table(votable) for votable in charter.votable]),
    ]
    return "".join(map(_escape_unprintable, "\n".join(blocks)))


def _render_comment(lines: Iterable[str]) -> str:
    """Format lines as a TOML comment."""
    return "".join(f"# {line}\n" for line in lines)


def _to_table(entry: Goal | Rule | VotableKey) -> dict[str, Any]:
    """Return the fields of a charter entry that are set."""
    return {name: value for name, value in asdict(entry).items() if value is not None}


def _budget_to_table(budget: Budget) -> dict[str, Any]:
    """Return a budget's fields, with its period as a duration such as `1h`."""
    return {
        "resource": budget.resource,
        "amount": budget.amount,
        "per": format_exact_duration(budget.window_ms),
    }


def _render_tables(name: str, rows: list[dict[str, Any]]) -> str:
    """Format a section as an array of tables, or as a commented-out example if it is empty."""
    comment = _render_comment(_SECTION_COMMENTS[name])
    if rows:
        return comment + tomlkit.dumps({name: rows})
    return comment + _render_comment(tomlkit.dumps({name: [_EXAMPLES[name]]}).splitlines())


def _escape_unprintable(char: str) -> str:
    """Escape a character that TOML allows in a string but that could control a terminal."""
    if char == "\n" or char.isprintable():
        return char
    return f"\\u{ord(char):04x}" if ord(char) < 0x10000 else f"\\U{ord(char):08x}"


_TABLES: Final = {"goals": Goal, "policy": Rule, "budgets": Budget, "votable": VotableKey}
_WORD: Final = (
    f"a word of at most {limits.word_chars_max} characters from a-z, 0-9 and . _ / - that starts "
    "with a letter or digit"
)
_LINE: Final = f"one line of at most {limits.line_chars_max} characters"
# The expected value of each key, for error messages.
_EXPECTED_VALUES: Final = {
    **dict.fromkeys(("id", "resource", "key"), _WORD),
    **dict.fromkeys(("effect", "kind"), f"* or {_WORD}"),
    "reason": _LINE,
    "values": f'a list of lines such as ["Honesty."], each {_LINE}',
    **dict.fromkeys(("amount", "replaces"), "an integer of at least 0"),
    "roster": "an integer of at least 1",
    "text": f"a text of at most {limits.text_chars_max} characters",
    "state": f"one of {', '.join(GOAL_STATES)}",
    "verdict": f"one of {', '.join(STRICTNESS)}",
    "per": 'a duration such as "30m", "1h" or "7d"',
    "cluster": "the address of a cluster, such as lab.eu",
    "scope": "*, a cluster or region such as lab.eu, or a peer such as core@lab.eu",
    "goals": f"at most {limits.goals_max} tables, each starting with [[goals]]",
    **{
        name: f"at most {limits.rules_max} tables, each starting with [[{name}]]"
        for name in ("policy", "budgets", "votable")
    },
}


def parse_draft(text: str) -> CharterDraft:
    """Parse and validate the TOML text of a charter draft.

    Raises:
        UsageError: The draft is invalid. The message gives the line or key.
    """
    if len(text) > limits.steward_bytes_max:
        raise UsageError(f"the draft is longer than {limits.steward_bytes_max} characters")
    try:
        text.encode()
        value = tomlkit.parse(text).unwrap()
        encoded = json.dumps(_to_wire_fields(value), default=lambda _: {})  # Dates fail validation.
    except RecursionError as error:
        raise UsageError("invalid TOML: values are nested too deeply") from error
    except (TOMLKitError, ValueError) as error:
        raise UsageError(f"invalid TOML: {_sanitize_excerpt(str(error))}") from error
    try:
        draft = wire.validate(CharterDraft, encoded.encode(), _RULE)
    except RuleError as error:
        raise _explain_validation_error(json.loads(encoded), error) from error
    inconsistency = Charter(network="", version=1, at=0, **draft.sections).find_inconsistency()
    if inconsistency is not None:
        raise UsageError(inconsistency)
    for budget in draft.budgets:
        if (
            budget.resource in CLUSTER_RESOURCES
            and budget.window_ms > REPORTED_DAYS * UNITS_MS["d"]
        ):
            raise UsageError(
                f"members report only their last {REPORTED_DAYS} days; give the budget "
                f"{budget.resource} a `per` of at most {REPORTED_DAYS}d"
            )
    return draft


def _to_wire_fields(value: Mapping[str, Any]) -> dict[str, Any]:
    """Convert parsed TOML to the protocol's field names, rejecting unknown keys and values."""
    _check_keys("", value, [field.name for field in fields(CharterDraft)])
    converted = dict(value)
    for name, entry_type in _TABLES.items():
        rows = value.get(name)
        allowed_keys = [field.name for field in fields(entry_type)]
        if isinstance(rows, list):
            converted[name] = [
                _convert_table(f"{name}, entry {number}: ", row, allowed_keys)
                for number, row in enumerate(rows, 1)
            ]
    return converted


def _convert_table(location: str, row: Any, allowed_keys: list[str]) -> Any:
    """Check one table of a section, and convert its `per` duration to milliseconds."""
    if not isinstance(row, dict):
        return row
    _check_keys(location, row, ["per" if name == "window_ms" else name for name in allowed_keys])
    for key, choices in (("state", GOAL_STATES), ("verdict", STRICTNESS)):
        if key in row and row[key] not in choices:
            raise _make_value_error(location, key, row[key])
    effect = str(row.get("effect", row.get("resource")))
    if current := _RENAMED_EFFECTS.get(effect):
        raise UsageError(f"{location}the effect `{effect}` was renamed; write `{current}`")
    if "per" not in row:
        return row
    per = re.fullmatch(r"([0-9]{1,16})(ms|s|m|h|d)", str(row["per"]))
    if per is None or not int(per[1]):
        raise _make_value_error(location, "per", row["per"])
    return {**row, "window_ms": int(per[1]) * UNITS_MS[per[2]]}


def _check_keys(location: str, row: Mapping[str, Any], allowed_keys: list[str]) -> None:
    """Raise UsageError if a table has a key that is not allowed."""
    for key in row:
        if key not in allowed_keys:
            raise UsageError(
                f"{location}unknown key `{_sanitize_excerpt(key)}`; expected one of "
                f"{', '.join(allowed_keys)}"
            )


def _explain_validation_error(value: Any, error: RuleError) -> UsageError:
    """Convert a protocol validation error to one that names the key and the expected value."""
    path = [str(step) for step in error.field_path]
    if not path or path[0] not in value:
        return UsageError(_sanitize_excerpt(error.reason))
    location = f"{path[0]}, entry {int(path[1]) + 1}: " if len(path) > 1 else ""
    if path[-1] == "window_ms":  # Report the duration as it was typed.
        path[-1] = "per"
    for step in path:
        value = value[int(step)] if isinstance(value, list) else value.get(step, _MISSING)
    key = path[-1]
    return _make_value_error(location, key if key in _EXPECTED_VALUES else path[0], value)


def _make_value_error(location: str, key: str, value: Any) -> UsageError:
    """Build the error for a key that is missing or has an invalid value."""
    if value is _MISSING:
        return UsageError(f"{location}`{key}` is missing")
    return UsageError(
        f"{location}invalid `{key}` {_sanitize_excerpt(repr(value))}; expected "
        f"{_EXPECTED_VALUES[key]}"
    )


def _sanitize_excerpt(text: str) -> str:
    """Shorten a text from the draft and escape its unprintable characters."""
    excerpt = text if len(text) <= 120 else f"{text[:120]}…"
    return "".join(char if char.isprintable() else f"<{ord(char):02x}>" for char in excerpt)
