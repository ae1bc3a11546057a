"""The base of the tables below the top of `agent.toml`, and the types that several keys have."""

from __future__ import annotations

from typing import Annotated

from pydantic import AfterValidator, Field

from peer.agents.definition.declaration import KEY_FIELDS
from peer.home.config.toml_model import TomlModel, checked_by
from peer.home.validation import validate_name, validate_text
from soma_protocol import limits


class AgentTable(TomlModel):
    """A routine or a connection."""

    @classmethod
    def explain_unknown_key(cls, key: str) -> tuple[str, str]:
        """Also explain a top-level key that was appended to the file, and so is in a table."""
        if key in KEY_FIELDS:
            return "this table has no such key", "move it above the first table"
        return super().explain_unknown_key(key)


def _check_person(name: str) -> str:
    validate_name(name, "person")
    return name


Distinct = AfterValidator(lambda values: list(dict.fromkeys(values)))
Text = checked_by(lambda text: validate_text(text).strip())
People = Annotated[
    list[Annotated[str, checked_by(_check_person)]],
    Field(max_length=limits.named_people_max),
    Distinct,
]
