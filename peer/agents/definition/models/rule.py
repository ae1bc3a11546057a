"""The entries of a connection's `allow`."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Annotated, Any, Literal

from pydantic import ConfigDict, Discriminator, Field, Tag

from peer.agents.definition.config import Condition, Rule
from peer.agents.definition.rules import parse_pattern
from peer.home.config.toml_model import TomlModel, checked_by, validate_model
from peer.home.config.toml_source import FieldError, locate_field
from peer.trust.approvals.fields import PLAIN_NUMBER


def _check_limit(limit: float | str) -> float | str:
    if not re.fullmatch(PLAIN_NUMBER, str(limit)):
        raise FieldError("it needs a number that is not negative", "use the form 5000 or 2.50")
    return limit


def _check_patterns(patterns: str | list[str]) -> str | list[str]:
    if not any(patterns):
        raise FieldError("it needs patterns", 'use the form match = ["*@example.org"]')
    return patterns


def _to_text(value: Any) -> Any:
    return repr(value) if type(value) in (int, float) else value


_Scalar = str | bool | int | float
_Limit = Annotated[int | float | str, checked_by(_check_limit)]


class ConditionTable(TomlModel):
    """The values that a rule allows for one field. `{}` allows any value, or none."""

    model_config = ConfigDict(title="Condition", allow_inf_nan=True)

    equals: _Scalar | list[_Scalar] | None = Field(
        None,
        description='The only value. `""` requires an empty one, as in `?dry_run`.',
        examples=["EUR"],
    )
    match: Annotated[str | list[str], checked_by(_check_patterns)] = Field(
        [],
        description="Patterns, one of which must fit the whole value, or each element of a list. "
        'A `*` crosses no space, and none of `, @ / ; \\ ? # % & < > "`.',
        examples=[["*@example.org"]],
    )
    max: _Limit = Field(
        "",
        description="The largest number. The value must be digits, with or without a decimal "
        "point, also in text. So it is never negative.",
        examples=[5000],
    )
    sum_per_day: _Limit = Field(
        "", description="The largest total of such numbers in 24 hours.", examples=[20000]
    )
    optional: bool = Field(
        False,
        description="Whether the value may be missing or empty. Otherwise it is required, because "
        "a refund without an amount may be a full one.",
        examples=[True],
    )
    source: Literal["query", "json", "form", "multipart"] | None = Field(
        None, alias="in", description="The part of an HTTP call that must have the value."
    )

    def to_condition(self, name: str) -> Condition:
        """Return the stored form, whose numbers are text."""
        equals: Any = self.equals
        return Condition(
            name=name,
            equals=tuple(map(_to_text, equals)) if isinstance(equals, list) else _to_text(equals),
            match=(self.match,) if isinstance(self.match, str) else tuple(self.match),
            max=str(self.max),
            sum_per_day=str(self.sum_per_day),
            is_optional=self.optional,
            source=self.source or "",
        )


def _classify_field(table: Any) -> str:
    """Tell the levels of a name such as `fields.customer.email` from the condition below them."""
    is_level = isinstance(table, dict) and any(isinstance(value, dict) for value in table.values())
    return "<level>" if is_level else "<condition>"


type FieldTree = Annotated[
    Annotated[ConditionTable, Tag("<condition>")] | Annotated[dict[str, FieldTree], Tag("<level>")],
    Discriminator(_classify_field),
]


class RuleTable(TomlModel):
    """The changing calls that need no approval, as a table `[[connections.NAME.allow]]`."""

    model_config = ConfigDict(title="Rule")

    call: str = Field(
        description="A method and a path without its query, or a tool's name. A `*` stays within "
        "one part of the path.",
        examples=["POST /refunds"],
    )
    per_day: int | None = Field(
        None, ge=1, le=100_000, description="The calls in 24 hours.", examples=[20]
    )
    fields: dict[str, FieldTree] | None = Field(
        None,
        description="Every field that a call may have. Without this key, it may have any.",
        examples=[{"amount": {"max": 5000}, "currency": {"equals": "EUR"}, "note": {}}],
    )

    def to_conditions(self, *, is_http: bool) -> tuple[Condition, ...]:
        """Return the conditions, or raise `FieldError` if the call cannot have such a field."""
        conditions: dict[str, Condition] = {}
        for keys, table in _list_fields(self.fields or {}):
            condition = table.to_condition(".".join(keys))
            with locate_field("fields", *keys):
                _check_place(condition, self.call, is_http=is_http)
                if conditions.setdefault(condition.name, condition) is not condition:
                    raise FieldError("the field is named twice", "keep one of them")
        return tuple(conditions.values())

    def to_rule(self, *, is_http: bool) -> Rule:
        """Return the stored form, or raise `FieldError` if it does not suit the connection."""
        with locate_field("call"):
            call = _parse_call(self.call, is_http=is_http)
        fields = None if self.fields is None else self.to_conditions(is_http=is_http)
        return Rule(call=call, per_day=self.per_day or 0, fields=fields)


def build_rule(entry: str | RuleTable, *, is_http: bool) -> str | Rule:
    """Return the stored form of an entry of `allow`, or raise `UsageError`."""
    if isinstance(entry, str):
        return parse_pattern(entry, is_http=is_http)
    return entry.to_rule(is_http=is_http)


def parse_rule(entry: object, *, is_http: bool) -> str | Rule:
    """Like `build_rule`, for the unchecked value in a file."""
    checked = entry if isinstance(entry, str) else validate_model(RuleTable, entry)
    return build_rule(checked, is_http=is_http)


def parse_conditions(fields: object, call: str, *, is_http: bool) -> tuple[Condition, ...]:
    """Return the conditions in the unchecked `fields` of a call's pattern, as a rule has them."""
    table = validate_model(RuleTable, {"call": call, "fields": fields})
    return table.to_conditions(is_http=is_http)


def _list_fields(level: Mapping[str, FieldTree]) -> Iterator[tuple[list[str], ConditionTable]]:
    for key, entry in level.items():
        if isinstance(entry, ConditionTable):
            yield [key], entry
        else:
            yield from (([key, *keys], table) for keys, table in _list_fields(entry))


def _parse_call(text: str, *, is_http: bool) -> str:
    call = parse_pattern(text, is_http=is_http)
    if is_http and not re.fullmatch(r"\S+ /[^?]*", call):
        raise FieldError(
            "a rule's call is a path without its query", "start it with /, and use `fields`"
        )
    if is_http and re.search("[{}<>]", call):
        raise FieldError("a path has no named parts", 'use *, as in "POST /orders/*/notes"')
    if is_http and call.startswith(("GET ", "HEAD ")):
        raise FieldError("reading is always free, so no rule limits it", "remove this rule")
    return call


def _check_place(condition: Condition, call: str, *, is_http: bool) -> None:
    if condition.source and not is_http:
        raise FieldError("a tool's arguments have only one place", "remove `in`")
    if is_http and (match := re.fullmatch(r"path\.([0-9]+)", condition.name)):
        count = call.count("/")
        if condition.source or not 1 <= int(match[1]) <= count:
            raise FieldError(
                "the path has no such segment", f"use path.1 to path.{count}, without `in`"
            )
