"""Derive the JSON Schema of a turn's tool from its handler, and check a model's arguments.

A parameter is a `str`, `int`, `float`, `bool`, `dict` or `Literal`, a sequence of one of those, or
any of these or None. The MCP SDK would build a pydantic model for each tool, which costs more than
the rest of a turn.
"""

from __future__ import annotations

import inspect
import json
import math
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from types import NoneType, UnionType
from typing import Annotated, Any, Literal, Union, get_args, get_origin

from soma_protocol.errors import UsageError

Json = dict[str, Any]
_ONE_OR_SEVERAL = ("after",)  # The lists whose only item may be given as text.
_TYPE_NAMES: Mapping[object, str] = {
    str: "string",
    int: "integer",
    float: "number",
    bool: "boolean",
    **dict.fromkeys((dict, Mapping), "object"),
    **dict.fromkeys((list, tuple, Sequence), "array"),
}


def build_schema(handler: Callable[..., object]) -> Json:
    """Return the schema of a handler's parameters after the first, which is the peer.

    Raises:
        TypeError: A parameter has a type that no tool can take.
    """
    _, *parameters = inspect.signature(handler, eval_str=True).parameters.values()
    properties = {each.name: _describe_type(each.annotation) for each in parameters}
    required = [each.name for each in parameters if each.default is each.empty]
    for parameter in parameters:
        if parameter.default and parameter.name not in required:
            properties[parameter.name]["default"] = parameter.default
    schema = {"type": "object", "properties": properties}
    return schema | {"required": required} if required else schema


def _describe_type(annotation: object) -> Json:
    origin = get_origin(annotation) or annotation
    members = [member for member in get_args(annotation) if member is not NoneType]
    if origin is Annotated or (origin in (Union, UnionType) and len(members) == 1):
        return _describe_type(members[0])
    if origin is Literal:
        return _describe_type(type(members[0])) | {"enum": members}
    if origin not in _TYPE_NAMES:
        raise TypeError(f"a tool's parameter cannot have the type {annotation}")
    if _TYPE_NAMES[origin] == "array":
        return {"type": "array", "items": _describe_type(members[0])}
    return {"type": _TYPE_NAMES[origin]}


def read_arguments(schema: Json, given: Json) -> Json:
    """Return a call's arguments with the types of a schema from `build_schema`.

    Null selects the default. A value that the model has written as text is decoded.

    Raises:
        UsageError: An argument is unknown, missing or invalid.
    """
    properties = schema["properties"]
    given = {name: value for name, value in given.items() if value is not None}
    if unknown := given.keys() - properties.keys():
        names = ", ".join(properties) or "none"
        raise UsageError(f"there is no argument {min(unknown)[:40]!r}; this tool takes {names}")
    if missing := [name for name in schema.get("required", ()) if name not in given]:
        raise UsageError(f"an argument is missing; give {' and '.join(missing)}")
    return {name: _read_value(name, properties[name], value) for name, value in given.items()}


def _read_value(name: str, schema: Json, value: Any) -> Any:
    kind = schema["type"]
    if name in _ONE_OR_SEVERAL and kind == "array" and isinstance(value, str) and "[" not in value:
        value = [value] if value else []
    if isinstance(value, str) and kind != "string":
        with suppress(RecursionError, ValueError):
            value = json.loads(value.lower() if kind == "boolean" else value)
    with suppress(OverflowError):
        if kind == "number" and type(value) is int:
            value = float(value)
    if kind == "integer" and type(value) is float and value.is_integer():
        value = int(value)
    if _TYPE_NAMES.get(type(value)) != kind or (kind == "number" and not math.isfinite(value)):
        raise UsageError(f"{name} must be of the type {kind}")
    if "enum" in schema and value not in schema["enum"]:
        raise UsageError(f"{name} must be one of {', '.join(map(str, schema['enum']))}")
    if kind == "array":
        return tuple(_read_value(f"each item of {name}", schema["items"], item) for item in value)
    return value
