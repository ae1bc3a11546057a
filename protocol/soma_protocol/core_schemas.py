"""Translate the type of a record into the schema that pydantic's validation engine runs.

pydantic makes the same translation, but importing its generator takes as long as a whole tick.
The engine, `pydantic_core`, loads in a sixth of that time. Wire types use few constructs, so these
are translated here, and any other is left to pydantic. A test checks that both translations are
equal for every wire type.
"""

from __future__ import annotations

from types import NoneType, UnionType
from typing import Annotated, Any, Literal, Union, get_args, get_origin, get_type_hints

from soma_protocol.records import field_names

CoreSchema = dict[str, Any]

_SIMPLE_TYPES: dict[Any, str] = {str: "str", int: "int", bool: "bool", Any: "any"}


def build_core_schema(hint: Any) -> CoreSchema:
    """Return the core schema of a record class, or of the type of one of its fields."""
    origin, arguments = get_origin(hint), get_args(hint)
    if origin is None and hint in _SIMPLE_TYPES:
        return {"type": _SIMPLE_TYPES[hint]}
    if origin is None and hasattr(hint, "__record__"):
        return _build_record_schema(hint)
    if origin is Annotated and hasattr(arguments[-1], "__get_pydantic_core_schema__"):
        inner = Annotated[arguments[:-1]] if len(arguments) > 2 else arguments[0]
        return dict(arguments[-1].__get_pydantic_core_schema__(inner, build_core_schema))
    if origin in (Union, UnionType):
        return _build_union_schema(arguments)
    if origin is Literal:
        return {"type": "literal", "expected": list(arguments)}
    if origin is tuple and arguments:
        items = [build_core_schema(item) for item in arguments if item is not ...]
        repetition = {"variadic_item_index": 0} if arguments[-1] is ... else {}
        return {"type": "tuple", "items_schema": items, **repetition}
    if origin is dict:
        keys, values = map(build_core_schema, arguments)
        return {"type": "dict", "keys_schema": keys, "values_schema": values}
    from pydantic import TypeAdapter

    return dict(TypeAdapter(hint).core_schema)


def _build_union_schema(members: tuple[Any, ...]) -> CoreSchema:
    choices = [build_core_schema(member) for member in members if member is not NoneType]
    schema = choices[0] if len(choices) == 1 else {"type": "union", "choices": choices}
    return {"type": "nullable", "schema": schema} if NoneType in members else schema


def _build_record_schema(cls: type[Any]) -> CoreSchema:
    hints = get_type_hints(cls, include_extras=True)
    defaults, factories = cls.__record__.defaults, cls.__record__.factories
    fields = []
    for name in field_names(cls):
        schema = build_core_schema(hints[name])
        if name in defaults:
            schema = {"type": "default", "schema": schema, "default": defaults[name]}
        elif name in factories:
            schema = {"type": "default", "schema": schema, "default_factory": factories[name]}
        fields.append({"type": "dataclass-field", "name": name, "schema": schema})
    return {
        "type": "dataclass",
        "cls": cls,
        "fields": list(field_names(cls)),
        "schema": {"type": "dataclass-args", "dataclass_name": cls.__name__, "fields": fields},
        "slots": True,
    }
