"""Validate, serialize and rebuild wire types, and define the field types that they share.

Wire types are `@record(kw_only=True)` classes. Field constraints are metadata that pydantic
understands, although this module does not import it up front:

    Name = Annotated[str, Matches(r"[a-z]+", 32)]       full-match pattern, maxLength
    Text = Annotated[str, Length(0, 4_000)]             minLength, maxLength
    seq: Annotated[int, Between(1, 2**53 - 1)]          minimum, maximum
    have: Annotated[tuple[Range, ...], AtMost(64)]      maxItems
    peer: Annotated[Name, Checked(check_name)]          a function that raises RuleError

`validate` checks untrusted input with pydantic's engine; see `core_schemas`. It ignores unknown
fields, so that a network can be upgraded one peer at a time. Loading the engine slows down a short
command, so data that the home has already validated is loaded with `trusted` instead.

`canonical.decode` checks that bytes are canonical. The field types constrain only the format; each
document's verifier checks the meaning.
"""

from __future__ import annotations

from collections.abc import Callable
from inspect import get_annotations
from types import NoneType, UnionType
from typing import (
    Annotated,
    Any,
    Union,
    get_args,
    get_origin,
    get_type_hints,
)

from soma_protocol import limits
from soma_protocol.core_schemas import build_core_schema
from soma_protocol.errors import RuleError
from soma_protocol.names import (
    address_pattern,
    check_cluster,
    check_name,
    cluster_pattern,
    engine_pattern,
    model_pattern,
    name_pattern,
    repository_pattern,
    session_pattern,
)
from soma_protocol.records import declared_defaults, field_names

Converter = Callable[[Any], Any]

# These caches are filled on first use. They stay small because the set of classes is fixed.
_validators: dict[type[Any], Callable[..., Any]] = {}
_converters: dict[type[Any], dict[str, Converter | None]] = {}
_CONTAINER_TYPES = (list, dict)
_SCALAR_TYPES = (str, int, bool)


class _Constraint:
    """Field metadata that adds constraints to the pydantic schema of the annotated type."""

    __slots__ = ("_constraints",)

    def __init__(self, **constraints: Any) -> None:
        self._constraints = constraints

    def __get_pydantic_core_schema__(self, source: Any, handler: Converter) -> dict[str, Any]:
        return {**handler(source), **self._constraints}


class Matches(_Constraint):
    """A field constraint that requires a string to match a pattern fully, up to a maximum length.

    The pattern is run by Rust's regex engine here, and by JavaScript's or Python's through the JSON
    Schemas. Spell out character classes, and avoid inline flags and look-around.
    """

    __slots__ = ()

    def __init__(self, pattern: str, chars_max: int) -> None:
        super().__init__(max_length=chars_max, pattern=f"^(?:{pattern})$")


class Length(_Constraint):
    """A field constraint that requires a string of `low` to `high` code points."""

    __slots__ = ()

    def __init__(self, low: int, high: int) -> None:
        super().__init__(min_length=low, max_length=high)


class Between(_Constraint):
    """A field constraint that requires an integer from `low` to `high`, inclusive."""

    __slots__ = ()

    def __init__(self, low: int, high: int) -> None:
        super().__init__(ge=low, le=high)


class AtMost(_Constraint):
    """A field constraint that limits a tuple to `items_max` elements."""

    __slots__ = ()

    def __init__(self, items_max: int) -> None:
        super().__init__(max_length=items_max)


class Checked:
    """A field constraint that calls a function, which returns the value or raises RuleError."""

    __slots__ = ("_check",)

    def __init__(self, check: Callable[[Any], Any]) -> None:
        self._check = check

    def __get_pydantic_core_schema__(self, source: Any, handler: Converter) -> Any:
        from pydantic_core import core_schema

        return core_schema.no_info_after_validator_function(self._check, handler(source))


class _Unchecked:
    """A field constraint that accepts any value, because the document's verifier replaces it."""

    def __get_pydantic_core_schema__(self, source: Any, handler: Converter) -> dict[str, Any]:
        return {"type": "any"}


def validate[T](cls: type[T], body: bytes, rule: str) -> T:
    """Parse and validate untrusted JSON as a wire type.

    Args:
        cls: The record class.
        body: Canonical JSON.
        rule: The rule id to report if validation fails.

    Raises:
        RuleError: The JSON does not match the class.
    """
    validator = prepare_validator(cls)
    try:
        instance: T = validator(body, strict=True)
    except ValueError as error:  # This catches pydantic's ValidationError without importing it.
        raise _to_rule_error(cls, rule, error) from error
    return instance


def prepare_validator(cls: type[Any]) -> Callable[..., Any]:
    """Return the function with which `validate` checks a type. The first call takes 30 ms."""
    validator = _validators.get(cls)
    if validator is None:
        from pydantic_core import SchemaValidator

        validator = _validators[cls] = SchemaValidator(build_core_schema(cls)).validate_json
    return validator


def _to_rule_error(cls: type[Any], rule: str, error: ValueError) -> RuleError:
    from pydantic_core import ValidationError

    assert isinstance(error, ValidationError)  # pydantic wraps a validator's ValueError too.
    first = error.errors(include_url=False, include_context=False, include_input=False)[0]
    location = ascii(".".join(map(str, first["loc"])))[1:-1][:80]
    return RuleError(rule, f"{location or cls.__name__}: {first['msg']}", first["loc"])


def dump(instance: Any) -> dict[str, Any]:
    """Convert a record to a JSON object, omitting None fields and turning tuples into lists.

    The entries of a field named `extra_fields` become fields of the object.
    """
    fields = {
        name: value if type(value) in _SCALAR_TYPES else _dump_value(value)
        for name in field_names(instance)
        if (value := getattr(instance, name)) is not None
    }
    if extra_fields := fields.pop("extra_fields", None):
        return {name: _dump_value(value) for name, value in extra_fields.items()} | fields
    return fields


def dump_changed(instance: Any) -> dict[str, Any]:
    """Convert a record to a JSON object, omitting the fields that have their default values."""
    defaults = declared_defaults(instance)
    return {
        name: _dump_value(value)
        for name in field_names(instance)
        if (value := getattr(instance, name)) != defaults.get(name)
    }


def _dump_value(value: Any) -> Any:
    if isinstance(value, tuple):
        return [_dump_value(element) for element in value]
    return dump(value) if hasattr(value, "__record__") else value


def trusted[T](cls: type[T], value: dict[str, Any]) -> T:
    """Build a record from decoded JSON without validating it; for already validated data."""
    converters = _converters.setdefault(cls, {})
    fields = {}
    for name in field_names(cls):
        if name in value:
            field_value = value[name]
            if type(field_value) in _CONTAINER_TYPES:  # Scalars need no conversion.
                if name not in converters:
                    converters[name] = _make_converter(_resolve_field_type(cls, name))
                convert = converters[name]
                field_value = convert(field_value) if convert else field_value
            fields[name] = field_value
    return cls(**fields)


def _resolve_field_type(cls: type[Any], name: str) -> Any:
    """Resolve the type of one field, because resolving a whole class slows down short commands."""
    owner = next(base for base in cls.__mro__ if name in get_annotations(base))
    namespace = {
        "__module__": owner.__module__,
        "__annotations__": {name: get_annotations(owner)[name]},
    }
    return get_type_hints(type(name, (), namespace), include_extras=True)[name]


def _make_converter(hint: Any) -> Converter | None:
    """Return a function that converts JSON to a record, tuple or optional, or None if unneeded."""
    origin = get_origin(hint)
    arguments = get_args(hint)
    if origin is Annotated:
        return _make_converter(arguments[0])
    if hasattr(hint, "__record__"):
        return lambda value: trusted(hint, value)
    if origin is tuple:
        inner = _make_converter(arguments[0])
        return tuple if inner is None else lambda value: tuple(map(inner, value))
    if origin in (Union, UnionType):
        converters = [
            converter
            for argument in arguments
            if argument is not NoneType and (converter := _make_converter(argument))
        ]
        if not converters:
            return None
        if len(arguments) != 2 or NoneType not in arguments:
            raise TypeError(
                f"cannot build {hint} without validation; the only supported union is X | None"
            )
        return lambda value: None if value is None else converters[0](value)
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
SessionName = Annotated[str, Matches(session_pattern, limits.session_chars_max)]
RepositoryName = Annotated[str, Matches(repository_pattern, limits.session_chars_max)]

Hash = Annotated[str, Matches(r"[0-9a-f]{64}", 64)]
NetworkId = Hash
ItemId = Annotated[str, Matches(r"[a-z2-7]{26}", 26)]
Epoch = Annotated[str, Matches(r"[a-z2-7]{26}", 26)]
Salt = Annotated[str, Matches(r"[a-z2-7]{26}", 26)]
Key = Annotated[str, Matches(r"[A-Za-z0-9_-]{43}", 43)]
Signature = Annotated[str, Matches(r"[A-Za-z0-9_-]{86}", 86)]
Ciphertext = Annotated[str, Matches(r"[A-Za-z0-9_-]+", limits.steward_bytes_max)]

Seq = Annotated[int, Between(1, limits.int_abs_max)]
Count = Annotated[int, Between(0, limits.int_abs_max)]
Millis = Annotated[int, Between(0, limits.int_abs_max)]
Permille = Annotated[int, Between(0, 1000)]

Text = Annotated[str, Length(0, limits.text_chars_max)]
Line = Annotated[str, Matches(r"[^\x00-\x1f\x7f-\x9f]*", limits.line_chars_max)]
Word = Annotated[str, Matches(r"[a-z0-9][a-z0-9._/-]*", limits.word_chars_max)]
EngineName = Annotated[str, Matches(engine_pattern, limits.word_chars_max)]
ModelName = Annotated[str, Matches(model_pattern, limits.model_chars_max)]
Topics = Annotated[tuple[Word, ...], AtMost(limits.topics_max)]
Epochs = Annotated[tuple[Epoch, ...], AtMost(limits.earlier_epochs_max)]
ExtraFields = Annotated[dict[str, Any] | None, _Unchecked()]
