"""Convert a charter to and from the TOML draft that stewards edit.

`parse_draft` returns exactly what `render_charter` wrote. Any invalid input raises UsageError with
the location and the expected value. Unknown words, and budgets without a period, are
rejected, so that a typo such as `"aprove"` cannot become a rule. Unprintable characters are
escaped, so a draft cannot control a terminal. Signing is in `charters`.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict, fields
from typing import Annotated, Any, Final

import tomlkit

from peer.home.config.toml_source import (
    FieldError,
    check_size,
    locate_errors,
    locate_field,
    parse_toml,
    suggest_key,
)
from peer.home.item_kinds import list_item_kinds
from peer.home.text import UNITS_MS, format_exact_duration
from peer.home.validation import check_utf8
from peer.trust.governance.charter_rules import WORK_TITLES_KIND
from soma_protocol import limits, wire
from soma_protocol.errors import RuleError, UsageError
from soma_protocol.governance.documents import (
    Budget,
    Charter,
    Goal,
    Rule,
)
from soma_protocol.governance.effective import RUN_EFFECT, STRICTNESS
from soma_protocol.records import record
from soma_protocol.wire import AtMost, Count, Line, Scope

GOAL_STATES: Final = ("active", "retired")
_RULE: Final = "AUTH-1"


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

    @property
    def sections(self) -> dict[str, Any]:
        """The draft's content as keyword arguments for `Charter`."""
        names = ("goals", "values", "policy", "budgets")
        return {name: getattr(self, name) for name in names}


_FILE_HEADER = (
    "The charter sets the network's goals and what agents may do. Edit this file, then run:",
    "  peer charter sign FILE",
    "Every section is optional. Anything that no policy restricts is allowed.",
)
_SECTION_COMMENTS = {
    "values": ("The principles that guide the agents, one line each.",),
    "goals": (
        "The goals. Agents refer to a goal by its id, so do not change ids. A finished goal",
        'has state = "retired" and may give a reason with reason = "…".',
    ),
    "policy": (
        "Policies for agents. The first matching policy applies.",
        "effect: send, publish, forward, run or *. kind: note, insight, … or *.",
        "verdict: allowed, approve (needs approval) or forbidden.",
        "The effect run covers tasks; its kind is a method such as agent or shell.",
    ),
    "budgets": (
        "Limits for each peer: at most `amount` in any period of length `per` (30m, 1h, 7d).",
        "resource: tokens, or money (in millionths of a dollar).",
    ),
}
# An empty section is written as a commented-out example of its syntax.
_EXAMPLES: Final[dict[str, dict[str, Any]]] = {
    "goals": {"id": "clean-stock", "text": "Know what we have."},
    "policy": {"effect": "publish", "kind": "insight", "verdict": "approve"},
    "budgets": {"resource": "money", "amount": 5_000_000, "per": "1d"},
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
    ]
    return "".join(map(_escape_unprintable, "\n".join(blocks)))


def _render_comment(lines: Iterable[str]) -> str:
    """Format lines as a TOML comment."""
    return "".join(f"# {line}\n" for line in lines)


def _to_table(entry: Goal | Rule) -> dict[str, Any]:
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


_TABLES: Final = {"goals": Goal, "policy": Rule, "budgets": Budget}


def parse_draft(text: str, path: str = "the draft") -> CharterDraft:
    """Parse and validate the TOML text of a charter draft.

    Raises:
        UsageError: The draft is invalid. The message gives `path`, the line and the key.
    """
    check_size(path, len(text), limits.steward_bytes_max)
    check_utf8(text, path)
    values = parse_toml(path, text, allows_controls=True)  # A signed goal may have them.
    with locate_errors(path, text):
        values = _to_wire_fields(values)
        try:
            encoded = json.dumps(values, default=lambda _: {})  # Dates fail validation.
            draft = wire.validate(CharterDraft, encoded.encode(), _RULE)
        except RuleError as error:
            problem = _sanitize_excerpt(error.reason)
            raise FieldError(problem, "correct that entry", error.field_path) from error
        except ValueError as error:  # A hexadecimal number can be too long for JSON.
            raise FieldError("a number is too large", "shorten it") from error
    inconsistency = Charter(network="", version=1, at=0, **draft.sections).find_inconsistency()
    if inconsistency is not None:
        raise UsageError(f"{path}: {inconsistency}")
    return draft


def _to_wire_fields(value: Mapping[str, Any]) -> dict[str, Any]:
    """Convert parsed TOML to the protocol's field names, rejecting unknown keys and values."""
    _check_keys(value, [field.name for field in fields(CharterDraft)])
    converted = dict(value)
    for name, entry_type in _TABLES.items():
        rows = value.get(name)
        allowed_keys = [field.name for field in fields(entry_type)]
        for index, row in enumerate(rows if isinstance(rows, list) else ()):
            with locate_field(name, index):
                converted[name][index] = _convert_table(row, allowed_keys)
    return converted


def _convert_table(row: Any, allowed_keys: list[str]) -> Any:
    """Check one table of a section, and convert its `per` duration to milliseconds."""
    if not isinstance(row, dict):
        return row
    _check_keys(row, ["per" if name == "window_ms" else name for name in allowed_keys])
    choices: dict[str, Sequence[str]] = {
        "state": GOAL_STATES,
        "verdict": STRICTNESS,
        "effect": ("send", "publish", "forward", RUN_EFFECT, "*"),
        "resource": ("tokens", "money"),
    }
    if row.get("effect") != RUN_EFFECT:  # Users name their own task methods.
        choices["kind"] = (*list_item_kinds(), WORK_TITLES_KIND, "*")
    for key, values in choices.items():
        if key in row and row[key] not in values:
            raise FieldError("the value is unknown", f"choose from {', '.join(values)}", (key,))
    if "window_ms" not in allowed_keys:
        return row
    per = re.fullmatch(r"([0-9]{1,16})(ms|s|m|h|d)", str(row.get("per")))
    if per is None or not int(per[1]):
        raise FieldError("it is not a duration", 'write "30m", "1h" or "7d"', ("per",))
    return {**row, "window_ms": int(per[1]) * UNITS_MS[per[2]]}


def _check_keys(row: Mapping[str, Any], allowed_keys: list[str]) -> None:
    """Raise `FieldError` if a table has a key that is not allowed."""
    for key in row:
        if key not in allowed_keys:
            raise FieldError("unknown key", suggest_key(key, allowed_keys), (key,))


def _sanitize_excerpt(text: str) -> str:
    """Shorten a text from the draft and escape its unprintable characters."""
    excerpt = text if len(text) <= 120 else f"{text[:120]}…"
    return "".join(char if char.isprintable() else f"<{ord(char):02x}>" for char in excerpt)
