"""A charter as TOML, for people to edit: `render` writes a draft, `read` reads one.

Rules: what `render` writes `read` gives back, to the last character; nothing that is written into a
file raises anything but UsageError, which says where, and what would be right. States and verdicts
that this version does not know are refused, and so is a budget without a time: `"aprove"` must not
become a rule. Nothing can act on a terminal: what is not printable stands as an escape.
Not here: signing (`charters`).
"""

from __future__ import annotations

import json
import re
import tomllib
from collections.abc import Iterator, Mapping
from dataclasses import asdict, fields
from typing import Annotated, Any, Final

from peer.core.validation import UNITS_MS
from peer.stewards.describe import format_exact_duration
from soma_protocol import limits, wire
from soma_protocol.errors import RuleError, UsageError
from soma_protocol.governance.documents import Budget, Charter, Goal, Rule, VotableKey
from soma_protocol.governance.effective import STRICTNESS
from soma_protocol.records import record
from soma_protocol.wire import AtMost, Count, Line, Scope

GOAL_STATES: Final = ("active", "retired")
_RULE: Final = "AUTH-1"
_MISSING: Final = object()


@record(kw_only=True)
class CharterDraft:
    """What a person wrote. `scope` None: the file does not say; `replaces`: the version it changes.

    None as `replaces` is whatever is the newest; 0 is none yet.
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
        """The members of a charter that it says."""
        names = ("goals", "values", "policy", "budgets", "votable")
        return {name: getattr(self, name) for name in names}


# ------------------------------------------------------------------------------------ writing

_FILE_HEADER = """\
# The charter: what the network is for, and what agents may do. Change it, then
#   peer charter diff FILE    says in plain words what would change
#   peer charter sign FILE    signs it, with a steward's key
# A missing table says nothing: what no rule forbids is free.
"""
_SECTION_COMMENTS = {
    "values": "Why: one line each.",
    "goals": "What is wanted. Agents name a goal by its id, so keep ids as they are; what is over\n"
    '# has state = "retired", and may say because = "…".',
    "policy": "What agents may do. effect: send, publish … or * for any; kind: note, insight …\n"
    "# or *; verdict: free, notice (stewards are told), approve (one must agree), forbidden.\n"
    "# effect run: what tasks do on their machine; its kind is a method: agent, shell …\n"
    "# Of several rules that fit the first holds.",
    "budgets": "At most `amount` in any time of `per` (30m, 1h, 7d). what: an effect, tokens, or\n"
    "# money in millionths of a unit.",
    "votable": "What the peers of a cluster may agree on by votes; roster: the version that votes.",
}

# What stands, as a comment, where there is none: whoever sees it knows how to write one.
_EXAMPLES: Final[dict[str, dict[str, Any]]] = {
    "goals": {"id": "clean-stock", "text": "Know what we have."},
    "policy": {"effect": "publish", "kind": "insight", "verdict": "approve"},
    "budgets": {"what": "send", "amount": 20, "per": "1h"},
    "votable": {"key": "pace", "cluster": "lab", "roster": 3},
}


def render_charter(charter: Charter) -> str:
    """A draft that says what a charter says."""
    blocks = [
        _FILE_HEADER,
        f"scope = {_quote_string(charter.scope)}\n"
        f"replaces = {charter.version}  # the version that this was made from\n",
        _render_comment("values") + _render_array("values", charter.values),
        _render_tables("goals", [_to_table(goal) for goal in charter.goals]),
        _render_tables("policy", [_to_table(rule) for rule in charter.policy]),
        _render_tables("budgets", [_budget_to_table(budget) for budget in charter.budgets]),
        _render_tables("votable", [_to_table(votable) for votable in charter.votable]),
    ]
    return "\n".join(blocks)


def _render_comment(name: str) -> str:
    return f"# {_SECTION_COMMENTS[name]}\n"


def _render_array(name: str, texts: tuple[str, ...]) -> str:
    if not texts:
        return f"{name} = []\n"
    return f"{name} = [\n" + "".join(f"    {_quote_string(text)},\n" for text in texts) + "]\n"


def _to_table(part: Goal | Rule | VotableKey) -> dict[str, Any]:
    return {name: value for name, value in asdict(part).items() if value is not None}


def _budget_to_table(budget: Budget) -> dict[str, Any]:
    return {"what": budget.what, "amount": budget.amount, "per": format_exact_duration(budget.ms)}


def _render_tables(name: str, rows: list[dict[str, Any]]) -> str:
    if not rows:
        return _render_comment(name) + "".join(
            f"# {line}\n" for line in _render_table(name, _EXAMPLES[name])
        )
    return _render_comment(name) + "\n".join(
        "".join(f"{line}\n" for line in _render_table(name, row)) for row in rows
    )


def _render_table(name: str, row: dict[str, Any]) -> Iterator[str]:
    yield f"[[{name}]]"
    yield from (f"{key} = {_render_value(value)}" for key, value in row.items())


def _render_value(value: str | int) -> str:
    return str(value) if isinstance(value, int) else _quote_string(value)


def _quote_string(text: str) -> str:
    """A basic string of TOML, in which everything that cannot be seen is an escape."""
    return '"' + "".join(map(_escape_char, text)) + '"'


def _escape_char(char: str) -> str:
    if char in '"\\':
        return "\\" + char
    if char == "\n":
        return "\\n"
    if char.isprintable():
        return char
    return f"\\u{ord(char):04x}" if ord(char) < 0x10000 else f"\\U{ord(char):08x}"


# ------------------------------------------------------------------------------------ reading

_TABLES: Final = {"goals": Goal, "policy": Rule, "budgets": Budget, "votable": VotableKey}
_WORD: Final = (
    "a word of a-z, 0-9 and . _ / - that begins with a letter or digit, at most"
    f" {limits.word_chars_max} long"
)
_LINE: Final = f"one line of at most {limits.line_chars_max} characters"
# What would be right, by the name of a member.
_EXPECTED_VALUES: Final = {
    **dict.fromkeys(("id", "what", "key"), _WORD),
    **dict.fromkeys(("effect", "kind"), f"* or {_WORD}"),
    "because": _LINE,
    "values": f'a list of lines such as ["Honesty."], each {_LINE}',
    **dict.fromkeys(("amount", "replaces"), "a whole number from 0 on"),
    "roster": "a whole number from 1 on",
    "text": f"a text of at most {limits.text_chars_max} characters",
    "state": f"one of {', '.join(GOAL_STATES)}",
    "verdict": f"one of {', '.join(STRICTNESS)}",
    "per": 'a time such as "30m", "1h" or "7d"',
    "cluster": "the address of a cluster, such as lab.eu",
    "scope": "*, a cluster or region such as lab.eu, or a peer such as core@lab.eu",
    "goals": f"a list of at most {limits.goals_max} tables; each begins with [[goals]]",
    **{
        name: f"a list of at most {limits.rules_max} tables; each begins with [[{name}]]"
        for name in ("policy", "budgets", "votable")
    },
}


def parse_draft(text: str) -> CharterDraft:
    """What a draft says; UsageError, with the line or the key, where it cannot be understood."""
    if len(text) > limits.steward_bytes_max:
        raise UsageError(f"it is longer than {limits.steward_bytes_max} characters")
    try:
        text.encode()
        value = tomllib.loads(text)
        said = json.dumps(_to_wire_fields(value), default=lambda _: {})  # a date is never right
    except RecursionError as error:
        raise UsageError("it is no TOML that anybody would write: nested too deep") from error
    except ValueError as error:
        raise UsageError(f"it is no TOML: {_sanitize_excerpt(str(error))}") from error
    try:
        draft = wire.validate(CharterDraft, said.encode(), _RULE)
    except RuleError as error:
        raise _explain_validation_error(json.loads(said), error) from error
    fault = Charter(network="", version=1, at=0, **draft.sections).find_inconsistency()
    if fault is not None:
        raise UsageError(fault)
    return draft


def _to_wire_fields(value: Mapping[str, Any]) -> dict[str, Any]:
    """As the protocol writes it; UsageError for what this version does not know."""
    _check_keys("", value, [field.name for field in fields(CharterDraft)])
    found = dict(value)
    for name, form in _TABLES.items():
        rows = value.get(name)
        known = [field.name for field in fields(form)]
        if isinstance(rows, list):
            found[name] = [
                _convert_table(f"{name}, entry {n}: ", row, known) for n, row in enumerate(rows, 1)
            ]
    return found


def _convert_table(location: str, row: Any, allowed_keys: list[str]) -> Any:
    if not isinstance(row, dict):
        return row
    _check_keys(location, row, ["per" if name == "ms" else name for name in allowed_keys])
    for key, words in (("state", GOAL_STATES), ("verdict", STRICTNESS)):
        if key in row and row[key] not in words:
            raise _make_value_error(location, key, row[key])
    if "per" not in row:
        return row
    per = re.fullmatch(r"([0-9]{1,16})(ms|s|m|h|d)", str(row["per"]))
    if per is None or not int(per[1]):
        raise _make_value_error(location, "per", row["per"])
    return {**row, "ms": int(per[1]) * UNITS_MS[per[2]]}


def _check_keys(location: str, row: Mapping[str, Any], allowed_keys: list[str]) -> None:
    for key in row:
        if key not in allowed_keys:
            raise UsageError(
                f"{location}`{_sanitize_excerpt(key)}` is none of {', '.join(allowed_keys)}"
            )


def _explain_validation_error(value: Any, error: RuleError) -> UsageError:
    """What the protocol refuses, with its place in the file, and what would be right there."""
    place = error.reason.partition(": ")[0].split(".")
    if error.rule != _RULE or place[0] not in value:
        return UsageError(_sanitize_excerpt(error.reason))
    where = f"{place[0]}, entry {int(place[1]) + 1}: " if len(place) > 1 else ""
    for step in place:
        value = value[int(step)] if isinstance(value, list) else value.get(step, _MISSING)
    key = "per" if place[-1] == "ms" else place[-1]
    return _make_value_error(where, key if key in _EXPECTED_VALUES else place[0], value)


def _make_value_error(location: str, key: str, value: Any) -> UsageError:
    if value is _MISSING:
        return UsageError(f"{location}`{key}` is missing")
    return UsageError(
        f"{location}`{key}` is {_sanitize_excerpt(repr(value))}; it is {_EXPECTED_VALUES[key]}"
    )


def _sanitize_excerpt(text: str) -> str:
    short = text if len(text) <= 120 else f"{text[:120]}…"
    return "".join(char if char.isprintable() else f"<{ord(char):02x}>" for char in short)
