"""The shipped JSON Schemas are current, accept our documents and match SPEC.md.

They describe the core together with all extensions that ship with it.
"""

from __future__ import annotations

import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from peer.bus.delivery.heartbeat_sections import load_sections, validate_sections
from peer.coding.sessions.wire import AnnouncedSession
from peer.coding.tasks.wire.heartbeat import Capacity
from peer.coding.tasks.wire.task_messages import (
    Assignment,
    AttemptRecord,
    NoteRecord,
    TaskCommits,
    TaskEvent,
    TaskRecord,
    TaskRequest,
    TaskState,
    TaskSubmission,
)
from peer.extensions.collective.wire.summary import Summary, Totals
from peer.extensions.collective.wire.voting import Proposal, Vote
from peer.home.item_kinds import list_item_kinds, load_stored_item, parse_extension_bodies
from soma_protocol import canonical, wire
from soma_protocol.copies import CopyManifest, Part, Update
from soma_protocol.errors import RuleError
from soma_protocol.live import ReportedStep, StepReport, Watch
from soma_protocol.messages import Body, Item
from soma_protocol.page import verify_page
from soma_protocol.peer_documents import Heartbeat, sign_peer_document, verify_heartbeat
from soma_protocol.records import replace
from tests.support.samples import (
    AT,
    AUTHOR,
    BODIES,
    CORE,
    DOCUMENTS,
    HEARTBEAT,
    NETWORK,
    SALT,
    make_item,
    make_page,
    make_raw_page,
    sign_with_overrides,
)
from tests.support.schemas import DIALECT, build_schemas, render_schema
from tests.support.specification import read_specification
from tests.support.write_schemas import FOLDER, write_schemas

Schema = dict[str, Any]
SCHEMAS = build_schemas()
TASK_RECORD = TaskRecord(
    id=SALT,
    submitter="core@lab.eu",
    term=1,
    revision=2,
    text="Clean up.",
    method="agent",
    state="running",
    attempts=(AttemptRecord(attempt=1, worker="scout@lab.eu"),),
    notes=(NoteRecord(sender="core@lab.eu", text="Keep the logs.", at=AT),),
)
SUMMARY = Summary(
    network=NETWORK,
    author=AUTHOR,
    key=CORE.key,
    at=AT,
    renew_ms=3_600_000,
    roster=1,
    totals=Totals(clusters=1, members=2, alive=2),
    topics=("tin",),
)
EXTENSION_BODIES: tuple[Body, ...] = (
    Proposal(key="pace", value="slow", reason="drives are old"),
    Vote(proposal="0" * 64, yes=True),
    TaskRequest(task=SALT, method="shell", text="make clean", check="make test"),
    TaskSubmission(task=TASK_RECORD, batch=SALT),
    TaskState(
        task=TASK_RECORD, epoch=SALT, assignment=Assignment(lease_ms=1, context_files={"a": "b"})
    ),
    TaskEvent(task=SALT, term=1, attempt=1, action="result", text="cleaned"),
    TaskCommits(coordinator="core@lab.eu", submitter="scout@lab.eu", repository=SALT),
)
SECTIONS = {
    "work": Capacity(free_slots=1, leases=(f"{SALT}:1",)),
    "sessions": (
        AnnouncedSession(
            name="shop",
            program="claude",
            state="busy",
            repository="shop",
            branch="main",
        ),
    ),
}
COPY_MANIFEST = CopyManifest(
    network=NETWORK,
    author="core",
    key=CORE.key,
    reader="scout",
    agent="core",
    at=AT,
    epoch=SALT,
    version=2,
    updates=(Update(base=0, version=2, parts=(Part(sha256="0" * 64, size=9),)),),
)
WATCH = Watch(
    network=NETWORK,
    author="core",
    key=CORE.key,
    reader="scout",
    agent="scout",
    at=AT,
    shown=(SALT,),
)
STEP_REPORT = StepReport(
    network=NETWORK,
    author="core",
    key=CORE.key,
    reader="scout",
    agent="core",
    at=AT,
    turn=1,
    state="steers",
    steps=(ReportedStep(kind="tool", text="shell"),),
    steered=(SALT,),
)
ALL_DOCUMENTS = DOCUMENTS | {
    "watch": sign_peer_document(WATCH, CORE),
    "steps": sign_peer_document(STEP_REPORT, CORE),
    "copy": sign_peer_document(COPY_MANIFEST, CORE),
    "summary": sign_peer_document(SUMMARY, CORE),
    "page": make_page(tuple(make_item(body).data for body in BODIES + EXTENSION_BODIES)).data,
    "heartbeat": sign_peer_document(replace(HEARTBEAT, extra_fields=SECTIONS), CORE),
}
DATA = {name: canonical.decode(data) for name, data in ALL_DOCUMENTS.items()}

# The JSON Schema keywords that `find_violations` implements.
SUPPORTED_KEYWORDS = {
    "$defs",
    "$id",
    "$schema",
    "$ref",
    "default",
    "type",
    "const",
    "enum",
    "pattern",
    "minLength",
    "maxLength",
    "minimum",
    "maximum",
    "minItems",
    "maxItems",
    "items",
    "prefixItems",
    "properties",
    "required",
    "additionalProperties",
    "anyOf",
    "allOf",
    "if",
    "then",
}
TYPES = {
    "object": dict,
    "array": list,
    "string": str,
    "integer": int,
    "boolean": bool,
    "null": type(None),
}


def find_violations(
    value: Any, schema: Schema, root_schema: Schema, path: str = "$"
) -> Iterator[str]:
    """Yield a description of each way in which `value` violates `schema`."""
    assert schema.keys() <= SUPPORTED_KEYWORDS, schema.keys() - SUPPORTED_KEYWORDS
    if "$ref" in schema:
        yield from find_violations(
            value, resolve_ref(schema["$ref"], root_schema), root_schema, path
        )
    if "type" in schema and not isinstance(value, TYPES[schema["type"]]):
        yield f"{path} is not of type {schema['type']}"
        return
    if schema.get("type") == "integer" and isinstance(value, bool):
        yield f"{path} is not an integer"
    if "const" in schema and value != schema["const"]:
        yield f"{path} is not {schema['const']}"
    if value not in schema.get("enum", [value]):
        yield f"{path} is not one of {schema['enum']}"
    if isinstance(value, str):
        yield from find_string_violations(value, schema, path)
    if isinstance(value, int) and not (
        schema.get("minimum", value) <= value <= schema.get("maximum", value)
    ):
        yield f"{path} is too small or large"
    if isinstance(value, list):
        yield from find_array_violations(value, schema, root_schema, path)
    if isinstance(value, dict):
        yield from find_object_violations(value, schema, root_schema, path)
    if "anyOf" in schema and all(
        list(find_violations(value, subschema, root_schema, path)) for subschema in schema["anyOf"]
    ):
        yield f"{path} matches no option of anyOf"
    for subschema in schema.get("allOf", []):
        yield from find_violations(value, subschema, root_schema, path)
    if "if" in schema and not list(find_violations(value, schema["if"], root_schema, path)):
        yield from find_violations(value, schema["then"], root_schema, path)


def find_string_violations(value: str, schema: Schema, path: str) -> Iterator[str]:
    if not schema.get("minLength", 0) <= len(value) <= schema.get("maxLength", len(value)):
        yield f"{path} is too short or long"
    if "pattern" in schema and re.search(schema["pattern"], value) is None:
        yield f"{path} does not match the pattern"


def find_array_violations(
    value: list[Any], schema: Schema, root_schema: Schema, path: str
) -> Iterator[str]:
    if not schema.get("minItems", 0) <= len(value) <= schema.get("maxItems", len(value)):
        yield f"{path} has too few or many entries"
    for index, member in enumerate(value):
        item_schemas = schema.get("prefixItems", [schema.get("items", {})] * len(value))
        if index < len(item_schemas):
            yield from find_violations(member, item_schemas[index], root_schema, f"{path}[{index}]")


def find_object_violations(
    value: Schema, schema: Schema, root_schema: Schema, path: str
) -> Iterator[str]:
    properties = schema.get("properties", {})
    for name in schema.get("required", []):
        if name not in value:
            yield f"{path}.{name} is missing"
    for name, member in value.items():
        if name in properties:
            yield from find_violations(member, properties[name], root_schema, f"{path}.{name}")
        elif isinstance(others := schema.get("additionalProperties", True), dict):
            yield from find_violations(member, others, root_schema, f"{path}.{name}")
        elif not others:
            yield f"{path}.{name} is unknown"


def resolve_ref(ref: str, root_schema: Schema) -> Schema:
    definition: Schema = root_schema["$defs"][ref.removeprefix("#/$defs/")]
    return definition


def test_every_kind_of_an_extension_is_unchanged_after_verification_and_storage() -> None:
    """ITEM-2."""
    assert {body.kind for body in BODIES + EXTENSION_BODIES} == set(list_item_kinds())
    items = tuple(make_item(body) for body in EXTENSION_BODIES)
    page = verify_page(make_page(tuple(item.data for item in items)).data, NETWORK)
    assert parse_extension_bodies(page).items == items
    assert tuple(load_stored_item(item.data, understood=True) for item in items) == items


@pytest.mark.parametrize("body", EXTENSION_BODIES, ids=lambda body: body.kind)
def test_invalid_body_of_an_extension_is_not_understood(body: Body) -> None:
    """ITEM-4."""
    value = canonical.decode(make_item(body).data) | {"body": dict.fromkeys(wire.dump(body), (7,))}
    [item] = parse_extension_bodies(verify_page(make_raw_page([value]), NETWORK)).items
    assert isinstance(item, Item)
    assert item.body is None


def test_heartbeat_sections_are_validated_and_their_unknown_fields_ignored() -> None:
    """HB-1, FORMAT-3."""

    def read_with(**overrides: Any) -> Heartbeat:
        heartbeat = replace(HEARTBEAT, extra_fields=SECTIONS)
        data = canonical.encode(sign_with_overrides(heartbeat, CORE, **overrides))
        return validate_sections(verify_heartbeat(data, NETWORK, AUTHOR))

    assert read_with().extra_fields == SECTIONS
    old_work = {"free_slots": 1, "answers_questions": True, "results": [{"accepted": 1}]}
    assert read_with(work=old_work).extra_fields == SECTIONS | {"work": Capacity(free_slots=1)}
    for name in load_sections():
        with pytest.raises(RuleError, match="HB-1"):
            read_with(**{name: {"another": "type"}})


def test_every_json_schema_has_a_sample_document_and_every_sample_a_schema() -> None:
    assert SCHEMAS.keys() == DATA.keys()


@pytest.mark.parametrize("name", SCHEMAS)
def test_sample_document_satisfies_its_schema(name: str) -> None:
    assert not list(find_violations(DATA[name], SCHEMAS[name], SCHEMAS[name]))


@pytest.mark.parametrize("name", sorted(SCHEMAS.keys() - {"item", "network"}))
@pytest.mark.parametrize("member", ["signatures", "signed"])
def test_schema_rejects_missing_or_extra_envelope_field(name: str, member: str) -> None:
    schema = SCHEMAS[name]
    without = {key: value for key, value in DATA[name].items() if key != member}
    assert list(find_violations(without, schema, schema))
    assert list(find_violations(DATA[name] | {"extra": 1}, schema, schema))


@pytest.mark.parametrize("member", ["author", "kind", "salt", "at", "body"])
def test_item_schema_rejects_missing_required_field(member: str) -> None:
    """ITEM-2."""
    schema = SCHEMAS["item"]
    without = {name: value for name, value in DATA["item"].items() if name != member}
    assert list(find_violations(without, schema, schema))


def corrupt_each_leaf(value: Any) -> Iterator[Any]:
    """Yield copies of the value, each with one leaf replaced by an invalid number."""
    if isinstance(value, dict):
        for name in value:
            for corrupted in corrupt_each_leaf(value[name]):
                yield {**value, name: corrupted}
    elif isinstance(value, list):
        for index, member in enumerate(value):
            for corrupted in corrupt_each_leaf(member):
                yield [*value[:index], corrupted, *value[index + 1 :]]
    else:
        yield -1.5


@pytest.mark.integration
@pytest.mark.parametrize("name", SCHEMAS)
def test_json_schema_rejects_sample_document_with_any_one_field_corrupted(name: str) -> None:

    schema = SCHEMAS[name]
    for corrupted in corrupt_each_leaf(DATA[name]):
        assert list(find_violations(corrupted, schema, schema)), corrupted


def test_message_schema_validates_known_message_kinds_and_allows_unknown_ones() -> None:
    """ITEM-4."""
    schema = SCHEMAS["item"]
    assert list(find_violations(DATA["item"] | {"body": {}}, schema, schema))
    assert not list(find_violations(DATA["item"] | {"kind": "dream", "body": {}}, schema, schema))


@pytest.mark.integration
def test_shipped_schemas_are_up_to_date() -> None:
    """If this fails, run `python -m tests.support.write_schemas`."""
    shipped = {file.name: file.read_bytes() for file in Path(FOLDER).iterdir()}
    assert shipped == {
        f"{name}.json": render_schema(schema) for name, schema in build_schemas().items()
    }


@pytest.mark.integration
def test_schema_generator_writes_current_schemas_and_removes_only_stale_json_files(
    tmp_path: Path,
) -> None:
    (tmp_path / "gone.json").write_text("{}")
    (tmp_path / "README.md").write_text("kept")
    names = write_schemas(str(tmp_path))
    assert sorted(file.name for file in tmp_path.iterdir()) == sorted([*names, "README.md"])
    assert (tmp_path / "page.json").read_bytes() == render_schema(SCHEMAS["page"])


@pytest.mark.integration
def test_json_schema_generator_can_be_run_as_a_python_module(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "tests.support.write_schemas", str(tmp_path)]
    process = subprocess.run(command, capture_output=True, text=True)
    assert process.stdout.startswith(f"{len(SCHEMAS)} schemas: admission.json, "), process.stderr
    assert len(list(tmp_path.iterdir())) == len(SCHEMAS)


@pytest.mark.parametrize("name", SCHEMAS)
def test_json_schema_declares_its_dialect_and_id_and_has_no_unused_or_missing_definitions(
    name: str,
) -> None:
    schema = SCHEMAS[name]
    assert schema["$schema"] == DIALECT
    assert schema["$id"] == f"urn:soma:{name}:1"
    text = render_schema(schema).decode()
    assert text.endswith("}\n")
    used = set(re.findall(r'"\$ref": "#/\$defs/([^"]+)"', text))
    assert used == schema.get("$defs", {}).keys()


def list_field_paths(schema: Schema, root_schema: Schema, prefix: str = "") -> Iterator[str]:
    """Yield the dotted path of every field that the schema describes."""
    schema = resolve_ref(schema["$ref"], root_schema) if "$ref" in schema else schema
    for option in schema.get("anyOf", []):
        yield from list_field_paths(option, root_schema, prefix)
    if "items" in schema:
        yield from list_field_paths(schema["items"], root_schema, prefix)
    for name, member in schema.get("properties", {}).items():
        yield f"{prefix}{name}"
        if name not in ("heads", "encrypted", "request"):  # These have tables of their own.
            yield from list_field_paths(member, root_schema, f"{prefix}{name}.")


@pytest.mark.parametrize("name", sorted(SCHEMAS.keys() - {"network"}))
def test_specification_table_lists_exactly_the_schema_fields(name: str, root: Path) -> None:
    """A chapter adds fields to a core document in a table under `### Heartbeat fields`."""
    under_heading = rf"^### {name.capitalize()}\b.*\n\n((?:\|.*\n)+)"
    tables = re.findall(under_heading, read_specification(root), re.MULTILINE)
    first_cells = re.findall(r"^\| (`[^|]+) \|", "".join(tables), re.MULTILINE)
    documented = re.findall(r"`([a-z0-9_.]+)`", "".join(first_cells))
    signed = SCHEMAS[name]["$defs"].get("Signed", SCHEMAS[name])
    in_schema = [member for member in list_field_paths(signed, SCHEMAS[name]) if member != "type"]
    assert sorted(documented) == sorted(in_schema)
