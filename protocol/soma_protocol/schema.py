"""The JSON Schemas (2020-12) of all files in the shared folder, made from the wire types.

One schema for each file or part of a file that another implementation writes; each stands alone.
They say what a writer may write. A reader accepts a little more: members it does not know, items
whose kind or body it does not understand (SPEC.md: ITEM-4, ITEM-5). They do not say what crosses
two members (PAGE-3) or needs a key.

Only this module and `wire` know pydantic, and neither imports it before it is asked. This module
does *not* write files: `python -m peer.api.schemas` does.
"""

from __future__ import annotations

from typing import Any

import orjson

from soma_protocol import limits, page, voting, wire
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
from soma_protocol.governance.verify import NetworkMarker
from soma_protocol.messages import BODY_TYPES_BY_KIND, ItemHead, Request
from soma_protocol.peer_documents import Card, Heartbeat, Receipt

Schema = dict[str, Any]

DIALECT = "https://json-schema.org/draft/2020-12/schema"
_PEER_DOCUMENTS = {  # signed once, by the key that they name; a ballot by that of its voter
    "ballot": voting.Ballot,
    "page": page.PageHeader,
    "card": Card,
    "heartbeat": Heartbeat,
    "receipt": Receipt,
}
_STEWARD_DOCUMENTS = {  # signed by stewards, with a signed head beside
    "root": Root,
    "charter": Charter,
    "roster": Roster,
    "order": Order,
    "delegation": Delegation,
    "revocation": Revocation,
    "decision": Decision,
}
_ITEM = {"$ref": "#/$defs/Item"}
_HEAD = {"$ref": "#/$defs/SignedHead"}
_ROOT = {"$ref": "#/$defs/SignedRoot"}


def build_schemas() -> dict[str, Schema]:
    """The schemas by the name of their file: `page`, `item`, `ballot` … `network`."""
    found = {name: _envelope_schema(form) for name, form in _PEER_DOCUMENTS.items()}
    found["head"] = _envelope_schema(DocumentHead, signatures_max=limits.signatures_max)
    found["item"] = _item_schema()
    for name, form in _STEWARD_DOCUMENTS.items():
        found[name] = _envelope_schema(form, {"head": _HEAD}, limits.signatures_max)
        _embed_schema(found[name], "SignedHead", found["head"])
    found["page"]["properties"]["items"] = _page_items_schema({"anyOf": [_ITEM, {"type": "null"}]})
    found["page"]["required"].append("items")
    _embed_schema(found["page"], "Item", found["item"])
    found["heartbeat"]["$defs"]["Signed"]["properties"]["heads"]["items"] = _HEAD
    _embed_schema(found["heartbeat"], "SignedHead", found["head"])
    found["network"] = _marker_schema(found["root"])
    return {name: _add_schema_header(name, found[name]) for name in sorted(found)}


def render_schema(schema: Schema) -> bytes:
    """A schema as the bytes of its file: members sorted, two spaces, a newline at the end."""
    options = orjson.OPT_SORT_KEYS | orjson.OPT_INDENT_2 | orjson.OPT_APPEND_NEWLINE
    return orjson.dumps(schema, option=options)


def _add_schema_header(name: str, schema: Schema) -> Schema:
    return {"$schema": DIALECT, "$id": f"urn:soma:{name}:1", **schema}


def _envelope_schema(
    record_type: type[Any], rest: Schema | None = None, signatures_max: int = 1
) -> Schema:
    """A signed document: signatures, `signed` and what `rest` names, and nothing else."""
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
    members = {"signatures": signatures, "signed": {"$ref": "#/$defs/Signed"}, **(rest or {})}
    return _closed_object_schema(members) | {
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
    """An item: its head, and a body that fits its kind where the kind is known."""
    schema = _record_schema(ItemHead)
    schema["properties"]["body"] = {"type": "object"}
    schema["required"].append("body")
    schema.setdefault("$defs", {})
    # What a request asks for is an item, too; its body is left open, or schemas would go in rings.
    asked = {member: value for member, value in schema.items() if member != "$defs"}
    schema["allOf"] = []
    for kind, form in BODY_TYPES_BY_KIND.items():
        body = _record_schema(form)
        schema["$defs"] |= body.pop("$defs", {}) | {form.__name__: body}
        schema["allOf"].append(
            {
                "if": {"properties": {"kind": {"const": kind}}},
                "then": {"properties": {"body": {"$ref": f"#/$defs/{form.__name__}"}}},
            }
        )
    schema["$defs"]["Asked"] = asked
    schema["$defs"][Request.__name__]["properties"]["item"] = {"$ref": "#/$defs/Asked"}
    return schema


def _marker_schema(signed_root: Schema) -> Schema:
    """NETWORK.json, which is not signed as a whole."""
    schema = _record_schema(NetworkMarker)
    schema["properties"]["root"] = _ROOT
    _embed_schema(schema, "SignedRoot", signed_root)
    return schema


def _closed_object_schema(properties: Schema) -> Schema:
    """An object of exactly these members."""
    return {
        "type": "object",
        "properties": properties,
        "required": sorted(properties),
        "additionalProperties": False,
    }


def _page_items_schema(items: Schema) -> Schema:
    return {"type": "array", "items": items, "maxItems": limits.page_items_max}


def _embed_schema(schema: Schema, name: str, other: Schema) -> None:
    """Put `other` and all that it refers to among the definitions of `schema`.

    Definitions of one name would hide each other, so what `other` brings is prefixed with `name`.
    """
    defs = schema.setdefault("$defs", {})
    own = other.get("$defs", {})
    renamed = {f"#/$defs/{old}": f"#/$defs/{name}.{old}" for old in own}
    body = {member: value for member, value in other.items() if member != "$defs"}
    defs[name] = _rewrite_refs(body, renamed)
    for old, definition in own.items():
        defs[f"{name}.{old}"] = _rewrite_refs(definition, renamed)


def _rewrite_refs(value: Any, renamed: dict[str, str]) -> Any:
    if isinstance(value, list):
        return [_rewrite_refs(member, renamed) for member in value]
    if isinstance(value, dict):
        return {
            name: renamed[member] if name == "$ref" else _rewrite_refs(member, renamed)
            for name, member in value.items()
        }
    return value


def _record_schema(record_type: type[Any]) -> Schema:
    """The schema of a wire type, without the words: those are SPEC.md's."""
    plain: Schema = _strip_descriptions(wire.json_schema(record_type))
    return plain


def _strip_descriptions(value: Any) -> Any:
    """Without titles and descriptions, so that no reworded docstring changes a schema."""
    if isinstance(value, list):
        return [_strip_descriptions(member) for member in value]
    if not isinstance(value, dict):
        return value
    return {
        name: {key: _strip_descriptions(one) for key, one in member.items()}
        if name in ("properties", "$defs")
        else _strip_descriptions(member)
        for name, member in value.items()
        if name not in ("title", "description")
    }
