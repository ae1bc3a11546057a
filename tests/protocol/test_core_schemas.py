"""The schemas that validate untrusted input are those that pydantic itself would generate."""

from __future__ import annotations

import importlib
import pkgutil
from typing import Annotated, Any

import pytest
from pydantic import Field, TypeAdapter

import soma_protocol
from peer.bus.delivery.heartbeat_sections import load_sections
from peer.home.extension_points import ExtensionPoint
from soma_protocol.core_schemas import build_core_schema
from soma_protocol.errors import RuleError
from soma_protocol.records import record
from soma_protocol.wire import validate

# These entries only label a schema, or repeat a default of the engine.
LABELS = {"ref", "metadata"}
DEFAULTS = {
    "init": True,
    "computed_fields": [],
    "collect_init_only": False,
    "default_factory_takes_data": False,
    "post_init": False,
    "frozen": False,
}


@record(kw_only=True)
class Unusual:
    """A record with constructs that only pydantic translates."""

    sizes: list[Annotated[int, Field(gt=0)]]
    name: Annotated[str, Field(max_length=2)] = ""


def normalize(value: Any, definitions: dict[str, Any]) -> Any:
    """Return a core schema with its references resolved, and without entries of no effect."""
    if isinstance(value, list):
        return [normalize(element, definitions) for element in value]
    if not isinstance(value, dict):
        return value
    if value.get("type") == "definitions":
        added = {schema["ref"]: schema for schema in value["definitions"]}
        return normalize(value["schema"], definitions | added)
    if value.get("type") == "definition-ref":
        return normalize(definitions[value["schema_ref"]], definitions)
    return {
        key: normalize(entry, definitions)
        for key, entry in value.items()
        if key not in LABELS
        and (key, entry) not in DEFAULTS.items()
        and not (key == "config" and entry.keys() == {"title"})
    }


def list_wire_types() -> list[type[Any]]:
    """Return the keyword-only records of the protocol and of extensions' items and heartbeats."""
    names = {each.name for each in pkgutil.walk_packages(soma_protocol.__path__, "soma_protocol.")}
    names |= {body.__module__ for body in ExtensionPoint[type]("item_kinds").load_all()}
    names |= {section.wire_type.__module__ for section in load_sections().values()}
    return [
        value
        for name in sorted(names - {"soma_protocol.effect"})  # Effects are never parsed.
        for value in vars(importlib.import_module(name)).values()
        if hasattr(value, "__record__")
        and getattr(value, "__module__", "") == name
        and getattr(value, "__match_args__", None) == ()
        and isinstance(value, type)
    ]


@pytest.mark.costly
def test_schema_of_every_wire_type_equals_that_of_pydantic() -> None:
    wire_types = list_wire_types()
    assert len(wire_types) > 40
    for cls in wire_types:
        expected = normalize(TypeAdapter(cls).core_schema, {})
        assert normalize(build_core_schema(cls), {}) == expected, cls


@pytest.mark.parametrize("body", [b'{"sizes":[0]}', b'{"sizes":[1],"name":"abc"}'])
def test_constraints_that_only_pydantic_translates_are_enforced(body: bytes) -> None:
    assert validate(Unusual, b'{"sizes":[1]}', "T-1") == Unusual(sizes=[1])
    with pytest.raises(RuleError):
        validate(Unusual, body, "T-1")
