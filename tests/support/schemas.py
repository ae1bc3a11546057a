"""Generate the JSON Schemas (2020-12) of all shared-folder files from the wire types.

There is one self-contained schema for each file, or part of a file, that another implementation
writes. The schemas describe valid output. Parsers also accept unknown fields, kinds and bodies
(ITEM-4, ITEM-5). Rules that involve several fields (PAGE-3) or a key are not expressed.

Generation needs pydantic.
`tests/support/write_schemas.py` writes the files.
"""

from __future__ import annotations

from typing import Any

import orjson
from pydantic import TypeAdapter

from peer.bus.delivery.heartbeat_sections import (
    load_sections,
)
from peer.extensions.collective.wire.summary import Summary
from peer.home.item_kinds import find_body_type, list_item_kinds
from soma_protocol import limits, page
from soma_protocol.copies import CopyManifest
from soma_protocol.governance.documents import (
    Charter,
    Decision,
    Delegation,
    DocumentHead,
    Order,
    Revocation,
    Root,
    Roster,
)
from soma_protocol.governance.pools import LeaseList
from soma_protocol.governance.terms import Term
from soma_protocol.governance.tickets import Admission, JoinRequest
from soma_protocol.governance.verify import NetworkMarker
from soma_protocol.live import StepReport, Watch
from soma_protocol.messages import ItemHead, StewardApproval
from soma_protocol.peer_documents import Card, Heartbeat, Receipt

Schema = dict[str, Any]

DIALECT = "https://json-schema.org/draft/2020-12/schema"
_PEER_DOCUMENTS = {  # Signed by one peer.
    "admission": Admission,
    "leases": LeaseList,
    "term": Term,
    "page": page.PageHeader,
    "card": Card,
    "copy": CopyManifest,
    "watch": Watch,
    "steps": StepReport,
    "heartbeat": Heartbeat,
    "receipt": Receipt,
    "summary": Summary,
}
_STEWARD_DOCUMENTS = {  # Signed by stewards, with a signed head.
    "root": Root,
    "charter": Charter,
    "roster": Roster,
    "order": Order,
    "delegation": Delegation,
    "revocation": Revocation,
    "decision": Decision,
}
# The published schemas keep these names in `$defs`, because other implementations refer to them.
_PUBLISHED_NAMES = {
    "Capacity": "Work",
    "KeySuccession": "Succeeds",
    "LinkedCluster": "Linked",
    "RefusedPage": "Refused",
    "TaskRequest": "Task",
}
# They also keep the order of these kinds, whichever package defines them. New kinds follow.
_PUBLISHED_KINDS = (
    "note question research answer insight alert endorsement dispute retraction "
    "erasure proposal vote escalation request digest relay task task-submit task-state task-event "
    "task-commits task-notifier"
)
_ITEM = {"$ref": "#/$defs/Item"}
_HEAD = {"$ref": "#/$defs/SignedHead"}
_JOIN = {"$ref": "#/$defs/SignedJoin"}
_ROOT = {"$ref": "#/$defs/SignedRoot"}


def build_schemas() -> dict[str, Schema]:
    """Return the JSON Schema of every wire document, by name, such as `page` or `card`."""
    schemas = {name: _envelope_schema(record_type) for name, record_type in _PEER_DOCUMENTS.items()}
    schemas["head"] = _envelope_schema(DocumentHead, signatures_max=limits.signatures_max)
    schemas["join"] = _envelope_schema(JoinRequest, signatures_max=2)
    schemas["admission"]["$defs"]["Signed"]["properties"]["request"] = _JOIN
    _embed_schema(schemas["admission"], "SignedJoin", schemas["join"])
    schemas["leases"]["$defs"]["Lease"]["properties"]["request"] = _JOIN
    _embed_schema(schemas["leases"], "SignedJoin", schemas["join"])
    schemas["item"] = _item_schema()
    for name, record_type in _STEWARD_DOCUMENTS.items():
        schemas[name] = _envelope_schema(record_type, {"head": _HEAD}, limits.signatures_max)
        _embed_schema(schemas[name], "SignedHead", schemas["head"])
    schemas["page"]["properties"]["items"] = _page_items_schema(
        {"anyOf": [_ITEM, {"type": "null"}]}
    )
    schemas["page"]["required"].append("items")
    _embed_schema(schemas["page"], "Item", schemas["item"])
    schemas["heartbeat"]["$defs"]["Signed"]["properties"]["heads"]["items"] = _HEAD
    _embed_schema(schemas["heartbeat"], "SignedHead", schemas["head"])
    _add_heartbeat_sections(schemas["heartbeat"]["$defs"])
    schemas["network"] = _marker_schema(schemas["root"])
    return {name: _add_schema_header(name, schemas[name]) for name in sorted(schemas)}


def render_schema(schema: Schema) -> bytes:
    """Serialize a schema for its file, with sorted keys, indentation and a final newline."""
    options = orjson.OPT_SORT_KEYS | orjson.OPT_INDENT_2 | orjson.OPT_APPEND_NEWLINE
    return orjson.dumps(schema, option=options)


def _add_schema_header(name: str, schema: Schema) -> Schema:
    return {"$schema": DIALECT, "$id": f"urn:soma:{name}:1", **schema}


def _envelope_schema(
    record_type: type[Any], rest: Schema | None = None, signatures_max: int = 1
) -> Schema:
    """Return the schema of an envelope with `signatures`, `signed` and the fields in `rest`."""
    signed = _record_schema(record_type)
    defs = signed.pop("$defs", {})
    signed["required"] = ["type", *signed["required"]]
    del signed["properties"]["type"]["default"]
    signatures = {
        "type": "array",
        "items": {"$ref": "#/$defs/Signature"},
        "minItems": 1,
        "maxItems": signatures_max,
    }
    properties = {"signatures": signatures, "signed": {"$ref": "#/$defs/Signed"}, **(rest or {})}
    return _closed_object_schema(properties) | {
        "$defs": {"Signature": _signature_schema(), "Signed": signed, **defs}
    }


def _signature_schema() -> Schema:
    return _closed_object_schema(
        {
            "key": _base64url_schema(limits.key_bytes),
            "sig": _base64url_schema(limits.signature_bytes),
        }
    )


def _base64url_schema(length: int) -> Schema:
    chars = (length * 8 + 5) // 6
    return {"type": "string", "pattern": f"^[A-Za-z0-9_-]{{{chars}}}$"}


def _item_schema() -> Schema:
    """Return the schema of an item, whose body must match its kind if the kind is known."""
    schema = _record_schema(ItemHead)
    schema["properties"]["body"] = {"type": "object"}
    schema["required"].append("body")
    schema.setdefault("$defs", {})
    # An approval request contains an item. Its body is unconstrained, to avoid recursion.
    requested_item = {keyword: value for keyword, value in schema.items() if keyword != "$defs"}
    schema["allOf"] = []
    order = [*_PUBLISHED_KINDS.split(), *list_item_kinds()]
    for kind in sorted(list_item_kinds(), key=order.index):
        body_type = find_body_type(kind)
        assert body_type is not None
        body = _record_schema(body_type)
        name = _PUBLISHED_NAMES.get(body_type.__name__, body_type.__name__)
        schema["$defs"] |= body.pop("$defs", {}) | {name: body}
        schema["allOf"].append(
            {
                "if": {"properties": {"kind": {"const": kind}}},
                "then": {"properties": {"body": {"$ref": f"#/$defs/{name}"}}},
            }
        )
    # The published order has `task` before the inherited fields.
    schema["$defs"]["Task"]["required"].sort(key=lambda field: field != "task")
    schema["$defs"]["Asked"] = requested_item
    schema["$defs"][StewardApproval.__name__]["properties"]["item"] = {"$ref": "#/$defs/Asked"}
    return schema


def _add_heartbeat_sections(defs: Schema) -> None:
    """Replace `extra_fields` by the fields that the installed extensions define."""
    properties = defs["Signed"]["properties"]
    del properties["extra_fields"]
    for section in load_sections().values():
        schema = _record_schema(section.wire_type)
        properties |= schema["properties"]
        defs |= schema.get("$defs", {})


def _marker_schema(signed_root: Schema) -> Schema:
    """Return the schema of `NETWORK.json`, which is not itself an envelope."""
    schema = _record_schema(NetworkMarker)
    schema["properties"]["root"] = _ROOT
    _embed_schema(schema, "SignedRoot", signed_root)
    return schema


def _closed_object_schema(properties: Schema) -> Schema:
    """Return the schema of an object that has exactly these properties."""
    return {
        "type": "object",
        "properties": properties,
        "required": sorted(properties),
        "additionalProperties": False,
    }


def _page_items_schema(items: Schema) -> Schema:
    return {"type": "array", "items": items, "maxItems": limits.page_items_max}


def _embed_schema(schema: Schema, name: str, other: Schema) -> None:
    """Add `other` and its definitions to `schema`, prefixed with `name` to avoid collisions."""
    defs = schema.setdefault("$defs", {})
    other_defs = other.get("$defs", {})
    renamed = {f"#/$defs/{old}": f"#/$defs/{name}.{old}" for old in other_defs}
    body = {keyword: value for keyword, value in other.items() if keyword != "$defs"}
    defs[name] = _rewrite_refs(body, renamed)
    for old, definition in other_defs.items():
        defs[f"{name}.{old}"] = _rewrite_refs(definition, renamed)


def _rewrite_refs(value: Any, renamed: dict[str, str]) -> Any:
    if isinstance(value, list):
        return [_rewrite_refs(child, renamed) for child in value]
    if isinstance(value, dict):
        return {
            name: renamed[child] if name == "$ref" else _rewrite_refs(child, renamed)
            for name, child in value.items()
        }
    return value


def _record_schema(record_type: type[Any]) -> Schema:
    """Return a wire type's schema, without descriptions and with its published names."""
    schema: Schema = _strip_descriptions(TypeAdapter(record_type).json_schema())
    if "$defs" not in schema:
        return schema
    names = {name: _PUBLISHED_NAMES.get(name, name) for name in schema["$defs"]}
    refs = {f"#/$defs/{old}": f"#/$defs/{new}" for old, new in names.items()}
    renamed: Schema = _rewrite_refs(schema, refs)
    renamed["$defs"] = {names[name]: definition for name, definition in renamed["$defs"].items()}
    return renamed


def _strip_descriptions(value: Any) -> Any:
    """Remove titles and descriptions, so that editing a docstring does not change a schema."""
    if isinstance(value, list):
        return [_strip_descriptions(child) for child in value]
    if not isinstance(value, dict):
        return value
    return {
        name: {key: _strip_descriptions(subschema) for key, subschema in child.items()}
        if name in ("properties", "$defs")
        else _strip_descriptions(child)
        for name, child in value.items()
        if name not in ("title", "description")
    }
