"""Validating, dumping and describing wire records, and loading trusted ones without pydantic."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path
from typing import Annotated, Any, Literal, Union

import pytest
from pydantic import TypeAdapter

from soma_protocol.canonical import encode
from soma_protocol.errors import RuleError
from soma_protocol.names import check_name
from soma_protocol.records import record
from soma_protocol.wire import (
    AtMost,
    Between,
    Checked,
    Length,
    Matches,
    dump,
    trusted,
    validate,
)

Colour = Annotated[str, Matches("red|green", 5)]
Name = Annotated[str, Matches("[a-z]+", 8), Checked(check_name)]
Dot = Annotated[str, Matches(".", 1)]


@record(kw_only=True)
class Leaf:
    """A nested record."""

    colour: Colour
    size: Annotated[int, Between(-1, 10)] = 0


@record(kw_only=True)
class Tree:
    """A record with every kind of field that wire types use."""

    kind: Literal["tree"] = "tree"
    name: Name
    note: Annotated[str, Length(1, 3)] | None = None
    leaves: Annotated[tuple[Leaf, ...], AtMost(2)] = ()
    crown: Leaf | None = None
    numbers: tuple[tuple[int, ...], ...] = ()
    dot: Dot | None = None
    old: Union[Leaf, None] = None  # noqa: UP007 - the other spelling of the same
    tall: bool = False
    raw: dict[str, Any] | None = None


@record(kw_only=True)
class Muddle:
    """A record with a union that `trusted` does not support."""

    either: Leaf | Tree


FULL: dict[str, Any] = {
    "kind": "tree",
    "name": "oak",
    "note": "ab",
    "leaves": [{"colour": "red", "size": 10}, {"colour": "green", "size": -1}],
    "crown": {"colour": "red", "size": 0},
    "numbers": [[1, 2], []],
    "dot": "é",
    "old": {"colour": "green", "size": 1},
    "tall": True,
    "raw": {"a": [1]},
}
OAK = Tree(
    name="oak",
    note="ab",
    leaves=(Leaf(colour="red", size=10), Leaf(colour="green", size=-1)),
    crown=Leaf(colour="red"),
    numbers=((1, 2), ()),
    dot="é",
    old=Leaf(colour="green", size=1),
    tall=True,
    raw={"a": [1]},
)


def test_wire_format_validation_supports_every_field_type() -> None:
    assert validate(Tree, encode(FULL), "T-1") == OAK
    assert validate(Tree, b'{"name":"oak"}', "T-1") == Tree(name="oak")


def test_unknown_json_fields_are_ignored_when_validating_a_record() -> None:
    """Peers are upgraded one at a time, so newer peers may send more fields."""
    newer = {**FULL, "new": 1, "crown": {"colour": "red", "size": 0, "new": [[]]}}
    assert validate(Tree, encode(newer), "T-1") == OAK


@pytest.mark.parametrize(
    ("change", "field_path"),
    [
        ({"name": None}, "name"),
        ({"name": "Oak"}, "name"),
        ({"name": "a" * 9}, "name"),
        ({"name": "oak\n"}, "name"),
        ({"name": " oak"}, "name"),
        ({"name": 1}, "name"),
        ({"kind": "bush"}, "kind"),
        ({"note": ""}, "note"),
        ({"note": "abcd"}, "note"),
        ({"leaves": [{"colour": "red"}] * 3}, "leaves"),
        ({"leaves": {"colour": "red"}}, "leaves"),
        ({"leaves": ["red"]}, "leaves.0"),
        ({"crown": {"colour": "blue"}}, "crown.colour"),
        ({"crown": {"colour": "redx"}}, "crown.colour"),  # The whole string must match.
        ({"crown": {"colour": "xred"}}, "crown.colour"),
        ({"crown": {"colour": "xgreen"}}, "crown.colour"),
        ({"crown": {"size": 1}}, "crown.colour"),
        ({"crown": {"colour": "red", "size": 11}}, "crown.size"),
        ({"crown": {"colour": "red", "size": -2}}, "crown.size"),
        ({"crown": {"colour": "red", "size": True}}, "crown.size"),
        ({"crown": {"colour": "red", "size": "1"}}, "crown.size"),
        ({"crown": {"colour": "red", "size": None}}, "crown.size"),
        ({"numbers": [1]}, "numbers.0"),
        ({"tall": 1}, "tall"),
        ({"tall": "yes"}, "tall"),
    ],
)
def test_invalid_field_error_gives_the_field_path_and_the_callers_rule_id(
    change: dict[str, Any], field_path: str
) -> None:

    with pytest.raises(RuleError) as caught:
        validate(Tree, encode({**FULL, **change}), "T-7")
    assert caught.value.rule == "T-7"
    assert caught.value.reason.startswith(f"{field_path}: ")
    assert str(caught.value).isprintable()


@pytest.mark.parametrize(
    "body", [b"", b"[]", b"null", b"{", b"\xff", b"[" * 5000, b'{"name":"\xff']
)
def test_record_validation_rejects_input_that_is_not_a_json_object(body: bytes) -> None:
    with pytest.raises(RuleError) as caught:
        validate(Tree, body, "T-1")
    assert caught.value.rule == "T-1"
    assert str(caught.value).isprintable()


def test_validation_error_names_missing_field() -> None:
    with pytest.raises(RuleError, match=r"^T-1: name: Field required$"):
        validate(Tree, b"{}", "T-1")


def test_string_length_limit_counts_code_points_like_json_schema() -> None:

    assert validate(Tree, encode({"name": "oak", "note": "\U0001f600" * 3}), "T-1").note


def test_custom_field_validator_reports_its_own_rule_id_instead_of_the_callers() -> None:
    """NAME-3, NAME-4."""
    with pytest.raises(RuleError, match=r"^NAME-3: "):
        validate(Tree, b'{"name":"con"}', "T-1")
    with pytest.raises(RuleError, match=r"^NAME-4: "):
        validate(Tree, b'{"name":"all"}', "T-1")


def test_serializing_a_record_omits_fields_that_are_none() -> None:
    assert dump(OAK) == FULL
    assert dump(Tree(name="oak")) == {
        "kind": "tree",
        "name": "oak",
        "leaves": [],
        "numbers": [],
        "tall": False,
    }


def test_fast_loader_for_trusted_json_builds_the_same_record_as_full_validation() -> None:

    assert trusted(Tree, FULL) == OAK
    assert trusted(Tree, {"name": "oak", "new": 1}) == Tree(name="oak")
    assert trusted(Tree, {"name": "oak", "crown": None}) == Tree(name="oak")
    assert isinstance(trusted(Tree, FULL).leaves, tuple)
    assert isinstance(trusted(Tree, FULL).numbers[0], tuple)


def test_fast_loader_for_trusted_json_skips_validation() -> None:
    """This makes it fast, and safe only for JSON that this peer wrote or already validated."""
    assert trusted(Leaf, {"colour": "blue"}) == Leaf(colour="blue")


def test_fast_loader_for_trusted_json_rejects_ambiguous_union_types() -> None:
    with pytest.raises(TypeError, match=r"X \| None"):
        trusted(Muddle, {"either": {"colour": "red"}})


def test_json_schema_includes_every_constraint() -> None:

    schema = TypeAdapter(Tree).json_schema()
    leaf = schema["$defs"]["Leaf"]
    fields = schema["properties"]
    assert schema["required"] == ["name"]
    assert leaf["required"] == ["colour"]
    assert leaf["properties"]["colour"]["pattern"] == "^(?:red|green)$"
    assert leaf["properties"]["size"]["minimum"] == -1
    assert leaf["properties"]["size"]["maximum"] == 10
    assert fields["name"]["pattern"] == "^(?:[a-z]+)$"
    assert fields["name"]["maxLength"] == 8
    assert fields["note"]["anyOf"][0] == {"maxLength": 3, "minLength": 1, "type": "string"}
    assert fields["leaves"]["maxItems"] == 2
    assert fields["leaves"]["items"] == {"$ref": "#/$defs/Leaf"}
    assert fields["kind"]["const"] == "tree"
    assert schema.get("additionalProperties", True) is True


IMPORTS = """
import sys
for absent in {absent!r}:
    sys.modules[absent] = None  # an import of it raises
exec({code!r})
"""


@pytest.mark.integration
@pytest.mark.parametrize(
    ("absent", "code"),
    [
        (
            ["cryptography"],
            "import soma_protocol.canonical, soma_protocol.names, soma_protocol.wire",
        ),
        (
            ["pydantic", "pydantic_core"],
            "import soma_protocol.signing, soma_protocol.names, soma_protocol.wire",
        ),
        (
            ["orjson", "pydantic", "pydantic_core"],
            "import soma_protocol.names, soma_protocol.wire, soma_protocol.limits",
        ),
        (
            ["pydantic", "pydantic_core"],
            "from __future__ import annotations\n"
            "from soma_protocol.records import record\n"
            "from soma_protocol.wire import Between, dump, trusted\n"
            "from typing import Annotated\n"
            "@record(kw_only=True)\n"
            "class Leaf:\n"
            "    size: Annotated[int, Between(0, 1)]\n"
            "assert dump(trusted(Leaf, {'size': 1})) == {'size': 1}\n",
        ),
    ],
)
def test_lightweight_modules_import_without_slow_dependencies(absent: list[str], code: str) -> None:
    """Import time dominates the run time of short commands."""
    program = IMPORTS.format(absent=absent, code=code)
    repository = Path(__file__).parents[2]
    subprocess.run([sys.executable, "-c", program], check=True, timeout=60, cwd=repository)
