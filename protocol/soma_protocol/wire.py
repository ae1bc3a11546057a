"""From bytes to records and back: how every wire type is validated, built and dumped.

Wire types are `@record(kw_only=True)`. Limits of a field are metadata that pydantic understands
without being imported here:

    Name = Annotated[str, Form(r"[a-z]+", 32)]          pattern of the whole text, maxLength
    Text = Annotated[str, Length(0, 4_000)]             minLength, maxLength
    seq: Annotated[int, Between(1, 2**53 - 1)]          minimum, maximum
    have: Annotated[tuple[Range, ...], AtMost(64)]      maxItems
    peer: Annotated[Name, Checked(check_name)]          a function that raises RuleError

`validate` is for what others wrote. Members nobody knows are ignored, so that networks can be
upgraded peer by peer. pydantic is the judge, and costs more to load than a whole short command:
the first documents of a process are taken without it where they are plainly right, by the same
limits; whatever is not, it judges. `trusted` is for what our own home stored after validating it.
This module does *not* check that bytes are canonical; `canonical.decode` did.

The field types that several documents share stand at the end: one name for each form. A form says
which text or number is allowed, nothing else; meaning is checked where the document is judged.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from inspect import get_annotations
from types import NoneType, UnionType
from typing import (
    TYPE_CHECKING,
    Annotated,
    Any,
    Literal,
    TypeVar,
    Union,
    get_args,
    get_origin,
    get_type_hints,
)

from soma_protocol import limits
from soma_protocol.errors import RuleError
from soma_protocol.names import (
    address_pattern,
    check_cluster,
    check_name,
    cluster_pattern,
    name_pattern,
)
from soma_protocol.records import declared_defaults, field_names

if TYPE_CHECKING:
    from pydantic import TypeAdapter

T = TypeVar("T")
Build = Callable[[Any], Any]

# Made once a class, at its first use; the classes are a closed set, so these stay small.
_adapters: dict[type[Any], TypeAdapter[Any]] = {}
_validators: dict[type[Any], Callable[..., Any]] = {}
_builders: dict[type[Any], dict[str, Build | None]] = {}  # by field
_takers: dict[type[Any], dict[str, Build]] = {}
_taken: dict[type[Any], int] = {}
_NESTED = (list, dict)
_PLAIN = (str, int, bool)
taken_max = 500  # KiB of one class; from then on pydantic, which is several times as fast, pays


class _Limit:
    """Metadata that adds constraints to the schema pydantic made of the type it stands at.

    `take` holds a value of that type to the same constraints, and returns it.
    """

    __slots__ = ("_constraints",)

    def __init__(self, **constraints: Any) -> None:
        self._constraints = constraints

    def __get_pydantic_core_schema__(self, source: Any, handler: Build) -> dict[str, Any]:
        return {**handler(source), **self._constraints}

    def take(self, value: Any) -> Any:
        for name, bound in self._constraints.items():
            if not _FITS[name](value, bound):
                raise _UnsureError
        return value


class _UnsureError(Exception):
    """Not plainly right: pydantic is to judge."""


_FITS: dict[str, Callable[[Any, Any], bool]] = {
    "max_length": lambda value, bound: len(value) <= bound,
    "min_length": lambda value, bound: len(value) >= bound,
    "le": lambda value, bound: value <= bound,
    "ge": lambda value, bound: value >= bound,
    "pattern": lambda value, bound: re.fullmatch(bound, value) is not None,
}


class Matches(_Limit):
    """Text that matches `pattern` from its first character to its last.

    The pattern is read by Rust's engine here and by JavaScript's or Python's wherever the JSON
    Schema goes: spell character classes out; no inline flags, no look-around.
    """

    __slots__ = ()

    def __init__(self, pattern: str, chars_max: int) -> None:
        super().__init__(max_length=chars_max, pattern=f"^(?:{pattern})$")


class Length(_Limit):
    """Text of `low` to `high` characters (code points)."""

    __slots__ = ()

    def __init__(self, low: int, high: int) -> None:
        super().__init__(min_length=low, max_length=high)


class Between(_Limit):
    """An integer from `low` to `high`, both included."""

    __slots__ = ()

    def __init__(self, low: int, high: int) -> None:
        super().__init__(ge=low, le=high)


class AtMost(_Limit):
    """A tuple of no more than `items_max` members."""

    __slots__ = ()

    def __init__(self, items_max: int) -> None:
        super().__init__(max_length=items_max)


class Checked:
    """A value that `check` returns, or refuses with its own RuleError."""

    __slots__ = ("take",)

    def __init__(self, check: Callable[[Any], Any]) -> None:
        self.take = check

    def __get_pydantic_core_schema__(self, source: Any, handler: Build) -> Any:
        from pydantic_core import core_schema

        return core_schema.no_info_after_validator_function(self.take, handler(source))


def validate(cls: type[T], body: bytes, rule: str) -> T:
    """The `cls` that the canonical JSON in `body` describes; RuleError `rule` where it does not."""
    if cls not in _validators:
        _taken[cls] = count = _taken.get(cls, 0) + 1 + len(body) // 1024
        if count <= taken_max and (plain := _plainly(cls, body)) is not None:
            return plain
    return _judged(cls, body, rule)


def _judged(cls: type[T], body: bytes, rule: str) -> T:
    """What pydantic says."""
    validator = _validators.get(cls)
    if validator is None:
        validator = _validators[cls] = _adapter(cls).validator.validate_json
    try:
        found: T = validator(body, strict=True)
    except ValueError as fault:  # pydantic's error is one, and is imported only now
        raise _broken(cls, rule, fault) from fault
    return found


def _plainly(cls: type[T], body: bytes) -> T | None:
    """What it would say, or None where only it can tell."""
    import orjson

    try:
        found: T = _take(cls, orjson.loads(body))
    except (_UnsureError, RuleError, ValueError):
        return None
    return found


def _take(cls: type[T], value: Any) -> T:
    takers = _takers.get(cls)
    if takers is None:
        hints = get_type_hints(cls, include_extras=True)
        takers = _takers[cls] = {name: _taker(hints[name]) for name in field_names(cls)}
    if type(value) is not dict or not value.keys() >= takers.keys() - declared_defaults(cls).keys():
        raise _UnsureError
    return cls(**{name: take(value[name]) for name, take in takers.items() if name in value})


def _taker(hint: Any) -> Build:
    """What takes JSON of exactly the type `hint`, and returns the value that it stands for."""
    origin = get_origin(hint)
    members = get_args(hint)
    if hasattr(hint, "__record__"):
        return lambda value: _take(hint, value)
    if origin is Annotated:
        return _all([_taker(members[0]), *(limit.take for limit in members[1:])])
    if origin is Literal:
        return lambda value: _only(value, type(value) is str and value in members)
    if origin is tuple:
        inner = [_taker(one) for one in members if one is not ...]
        many = ... in members
        return lambda value: _tuple(value, inner, many)
    if origin is dict and members[1] is not Any:
        take_key = _taker(members[0])
        take_value = _taker(members[1])
        return lambda value: _take_dict(value, take_key, take_value)
    if origin in (Union, UnionType) and len(members) == 2 and members[1] is NoneType:
        other = _taker(members[0])
        return lambda value: None if value is None else other(value)
    plain = origin or hint
    return lambda value: _only(value, type(value) is plain)


def _all(takers: list[Build]) -> Build:
    def take(value: Any) -> Any:
        for one in takers:
            value = one(value)
        return value

    return take


def _tuple(value: Any, takers: list[Build], many: bool) -> tuple[Any, ...]:
    if type(value) is not list or not (many or len(value) == len(takers)):
        raise _UnsureError
    each = takers * len(value) if many else takers
    return tuple(take(member) for take, member in zip(each, value, strict=True))


def _take_dict(value: Any, take_key: Build, take_value: Build) -> dict[Any, Any]:
    if type(value) is not dict:
        raise _UnsureError
    return {take_key(key): take_value(member) for key, member in value.items()}


def _only(value: Any, right: bool) -> Any:
    if not right:
        raise _UnsureError
    return value


def _broken(cls: type[Any], rule: str, fault: ValueError) -> RuleError:
    from pydantic import ValidationError

    assert isinstance(fault, ValidationError)  # a validator's own ValueError comes as one, too
    first = fault.errors(include_url=False, include_context=False, include_input=False)[0]
    where = ascii(".".join(map(str, first["loc"])))[1:-1][:80]
    return RuleError(rule, f"{where or cls.__name__}: {first['msg']}")


def json_schema(cls: type[Any]) -> dict[str, Any]:
    """The JSON Schema (2020-12) of `cls`."""
    return _adapter(cls).json_schema()


def _adapter(cls: type[T]) -> TypeAdapter[T]:
    adapter = _adapters.get(cls)
    if adapter is None:
        from pydantic import TypeAdapter

        adapter = _adapters[cls] = TypeAdapter(cls)
    return adapter


def dump(instance: Any) -> dict[str, Any]:
    """The JSON object of a record: members that are None left out, tuples as lists."""
    return {
        name: value if type(value) in _PLAIN else _dumped(value)
        for name in field_names(instance)
        if (value := getattr(instance, name)) is not None
    }


def _dumped(value: Any) -> Any:
    if isinstance(value, tuple):
        return [_dumped(member) for member in value]
    return dump(value) if hasattr(value, "__record__") else value


def trusted(cls: type[T], value: dict[str, Any]) -> T:
    """The `cls` that `value` describes, *unchecked*: only for JSON this peer validated before."""
    builders = _builders.setdefault(cls, {})
    fields = {}
    for name in field_names(cls):
        if name in value:
            part = value[name]
            if type(part) in _NESTED:  # anything else is its own value
                if name not in builders:
                    builders[name] = _builder(_hint(cls, name))
                build = builders[name]
                part = build(part) if build else part
            fields[name] = part
    return cls(**fields)


def _hint(cls: type[Any], name: str) -> Any:
    """The type of one field: to work out those of a whole class takes a short command long."""
    owner = next(base for base in cls.__mro__ if name in get_annotations(base))
    members = {
        "__module__": owner.__module__,
        "__annotations__": {name: get_annotations(owner)[name]},
    }
    return get_type_hints(type(name, (), members), include_extras=True)[name]


def _builder(hint: Any) -> Build | None:
    """What turns JSON into a value of type `hint`: records, tuple[X, ...], X | None."""
    origin = get_origin(hint)
    members = get_args(hint)
    if origin is Annotated:
        return _builder(members[0])
    if hasattr(hint, "__record__"):
        return lambda value: trusted(hint, value)
    if origin is tuple:
        inner = _builder(members[0])
        return tuple if inner is None else lambda value: tuple(map(inner, value))
    if origin in (Union, UnionType):
        chosen = [built for m in members if m is not NoneType and (built := _builder(m))]
        if not chosen:
            return None
        if len(members) != 2 or NoneType not in members:
            raise TypeError(f"{hint} is no X | None: say which member it is before building it")
        return lambda value: None if value is None else chosen[0](value)
    return None


PeerName = Annotated[str, Matches(name_pattern, limits.name_chars_max), Checked(check_name)]
ClusterName = Annotated[
    str, Matches(cluster_pattern, limits.cluster_chars_max), Checked(check_cluster)
]
AddressText = Annotated[str, Matches(address_pattern, limits.address_chars_max)]
Audience = Annotated[str, Matches(rf"all|{address_pattern}", limits.address_chars_max)]
Scope = Annotated[
    str, Matches(rf"\*|{cluster_pattern}|{address_pattern}", limits.address_chars_max)
]

Hash = Annotated[str, Matches(r"[0-9a-f]{64}", 64)]
NetworkId = Hash
ItemId = Annotated[str, Matches(r"[a-z2-7]{26}", 26)]
Epoch = Annotated[str, Matches(r"[a-z2-7]{26}", 26)]
Salt = Annotated[str, Matches(r"[a-z2-7]{26}", 26)]
Key = Annotated[str, Matches(r"[A-Za-z0-9_-]{43}", 43)]
Signature = Annotated[str, Matches(r"[A-Za-z0-9_-]{86}", 86)]

Seq = Annotated[int, Between(1, limits.int_abs_max)]
Count = Annotated[int, Between(0, limits.int_abs_max)]
Millis = Annotated[int, Between(0, limits.int_abs_max)]
Permille = Annotated[int, Between(0, 1000)]

Text = Annotated[str, Length(0, limits.text_chars_max)]
Line = Annotated[str, Matches(r"[^\x00-\x1f\x7f-\x9f]*", limits.line_chars_max)]
Word = Annotated[str, Matches(r"[a-z0-9][a-z0-9._/-]*", limits.word_chars_max)]
Topics = Annotated[tuple[Word, ...], AtMost(limits.topics_max)]
Epochs = Annotated[tuple[Epoch, ...], AtMost(limits.earlier_epochs_max)]
