"""Define and parse the JSON object with which the brain (the planning agent) replies."""

from __future__ import annotations

import json
import os
from typing import Any, Final

from peer.catalog import get_program
from soma_protocol import canonical

Proposal = dict[str, Any]
_TEXTS: Final = {"type": "array", "items": {"type": "string"}}
_REQUIRED_FIELDS: Final[dict[str, dict[str, Any]]] = {
    "action": {"type": "string", "enum": ["do", "ask", "propose", "wait"]},
    "goal": {"type": "string", "description": "the ID of the goal that the task serves"},
    "on": {"type": "string", "description": "the subject of the task, in a few words"},
    "method": {"type": "string", "description": "agent, or the name of a skill"},
    "details": {
        "type": "string",
        "description": "a title line, then full instructions for an agent without other context",
    },
    "risk": {
        "type": "string",
        "enum": ["low", "high"],
        "description": "use high if a human should approve the task first",
    },
    "causes": _TEXTS | {"description": "the IDs of the goals or triggers that justify the task"},
    "progress": {
        "type": "string",
        "description": "the current status of the goal, in one sentence",
    },
}
_OPTIONAL_FIELDS: Final[dict[str, dict[str, Any]]] = {
    "peer": {"type": "string", "description": "the peer that should run the task, or empty"},
    "squad": {"type": "string", "description": "the squad that should run the task, or empty"},
    "topics": _TEXTS | {"description": "a few one-word topics of the task or question"},
    "key": {"type": "string", "description": "for propose: a votable key"},
    "value": {"type": "string", "description": "for propose: its new value"},
    "helped": _TEXTS | {"description": "the IDs of insights that helped"},
    "wrong": _TEXTS | {"description": "the IDs of insights that are false"},
}
_FIELDS: Final = _REQUIRED_FIELDS | _OPTIONAL_FIELDS
SCHEMA: Final[dict[str, Any]] = {
    "type": "object",
    "additionalProperties": False,
    "required": [*_REQUIRED_FIELDS],
    "properties": _FIELDS,
}


def write_proposal_schema(folder: str, engine: str) -> str:
    """Write the JSON Schema that an engine must follow in a planning cycle, and return its path."""
    requires_all = get_program(engine).requires_all_schema_fields
    schema = SCHEMA | {"required": [*_FIELDS]} if requires_all else SCHEMA
    path = os.path.join(folder, "schema.json")
    with open(path, "wb") as file:
        file.write(canonical.encode(schema))
    return path


def parse_proposal(text: str) -> Proposal | str:
    """Return the JSON object in a model's answer, or a text on how it violates the schema."""
    try:
        proposal = json.loads(text[text.find("{") : text.rfind("}") + 1])
        json.dumps(proposal, ensure_ascii=False).encode()  # A lone surrogate cannot be stored.
    except (ValueError, RecursionError):
        return "the answer is not valid JSON"
    if not isinstance(proposal, dict) or not {*_REQUIRED_FIELDS} <= {*proposal} <= {*_FIELDS}:
        return f"the answer must have exactly the fields {', '.join(_FIELDS)}"
    for name, field_schema in _OPTIONAL_FIELDS.items():
        value = proposal.get(name) or ""
        is_word_list = field_schema["type"] == "array" and isinstance(value, str)
        proposal[name] = value.split() if is_word_list else value
    for name, field_schema in _FIELDS.items():
        value = proposal[name]
        is_valid = (
            value in field_schema["enum"] if "enum" in field_schema else isinstance(value, str)
        )
        if field_schema["type"] == "array":
            is_valid = isinstance(value, list) and all(
                isinstance(element, str) for element in value
            )
        if not is_valid:
            return f"the field {name} has the invalid value {str(value)[:40]!r}"
    return proposal
