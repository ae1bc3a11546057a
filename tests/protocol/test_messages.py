"""Items: validation of heads and bodies, ids, and the handling of unknown content."""

from __future__ import annotations

import hashlib
import subprocess
import sys
from base64 import b32encode
from typing import Any

import pytest

from peer.home.item_kinds import load_stored_item
from soma_protocol import limits, wire
from soma_protocol.canonical import decode, encode
from soma_protocol.errors import RuleError
from soma_protocol.messages import (
    BODY_TYPES_BY_KIND,
    Alert,
    Body,
    Control,
    Dispute,
    Endorsement,
    Insight,
    Item,
    ItemHead,
    Note,
    OpenApproval,
    Question,
    Retraction,
    build_item,
    id_of_hash,
    item_hash,
    item_id,
)
from soma_protocol.page import verify_page
from tests.support.samples import (
    AT,
    AUTHOR,
    BODIES,
    EPOCH,
    ITEM,
    NETWORK,
    RECIPIENT,
    SALT,
    make_item,
    make_raw_page,
)

HEAD = {"author": AUTHOR, "kind": "note", "salt": SALT, "at": AT}
BODY = {"text": "hello"}
HUGE = "9" * 60_000


def parse_item(value: Any) -> Item:
    """Parse `value` as an item in a page by `AUTHOR`, raising `RuleError` if it is invalid."""
    (item,) = verify_page(make_raw_page([value]), NETWORK).items
    if isinstance(item, RuleError):
        raise item
    assert item is not None
    return item


def parse_with(**overrides: Any) -> Item:
    """Parse a sample item with some fields replaced, or removed if they are None."""
    fields = {**HEAD, "body": BODY, **overrides}
    value = {name: field_value for name, field_value in fields.items() if field_value is not None}
    return parse_item(value)


def get_rule_error(**overrides: Any) -> RuleError:
    with pytest.raises(RuleError) as caught:
        parse_with(**overrides)
    return caught.value


def test_sample_messages_include_every_kind_of_message() -> None:
    assert tuple(type(body) for body in BODIES) == tuple(BODY_TYPES_BY_KIND.values())
    assert [body_type.kind for body_type in BODY_TYPES_BY_KIND.values()] == list(BODY_TYPES_BY_KIND)


@pytest.mark.parametrize("body", BODIES, ids=lambda body: body.kind)
def test_message_of_every_kind_is_unchanged_after_encoding_and_parsing(body: Body) -> None:
    """ITEM-2."""
    written = make_item(body, re=EPOCH, thread=SALT, auto=True, depth=3, priority=0, expires=AT + 1)
    read_back = parse_item(decode(written.data))
    assert read_back == written
    assert read_back.body == body
    assert (read_back.head.kind, read_back.head.re, read_back.head.depth) == (body.kind, EPOCH, 3)


def test_default_values_are_omitted_when_encoding_a_message() -> None:
    """ITEM-2."""
    assert ITEM.data.decode() == (
        f'{{"at":{AT},"author":"{AUTHOR}","body":{{"text":"hello"}},"kind":"note","salt":"{SALT}"}}'
    )


def test_omitted_optional_message_fields_get_defaults() -> None:
    """ITEM-2."""
    head = parse_with().head
    assert (head.auto, head.depth, head.priority) == (False, 0, 2)
    assert (head.re, head.thread, head.expires) == (None, None, None)
    assert parse_with(kind="insight").body == Insight(
        text="hello", topics=(), confidence=500, evidence=()
    )
    assert parse_with(kind="alert").body == Alert(text="hello", severity="warn")
    assert parse_with(kind="endorsement", body={}).body == Endorsement(text="")
    assert parse_with(kind="retraction", body={}).body == Retraction(reason="")


def test_null_message_field_is_treated_as_omitted() -> None:
    """ITEM-2."""
    value: dict[str, Any] = {**HEAD, "body": BODY, "re": None}
    assert parse_item(value).head.re is None


def test_message_id_is_base32_prefix_of_its_hash() -> None:
    """ITEM-7."""
    digest = hashlib.sha256(ITEM.data)
    expected = b32encode(digest.digest()).decode().lower()[:26]
    assert ITEM.id == item_id(ITEM.data) == expected
    assert item_hash(ITEM.data) == digest.hexdigest()
    assert id_of_hash(item_hash(ITEM.data)) == expected
    assert make_item(salt="d" * 26).id != ITEM.id


def test_message_at_size_limit_is_accepted_and_larger_one_is_rejected() -> None:
    """ITEM-1."""
    frame = len(encode({**HEAD, "body": {"a": "", "text": ""}}))
    full = {"a": HUGE, "text": "x" * (limits.item_bytes_max - frame - len(HUGE))}
    assert len(parse_with(body=full).data) == limits.item_bytes_max
    assert get_rule_error(body={**full, "text": full["text"] + "x"}).rule == "ITEM-1"


def test_building_oversized_item_raises_value_error() -> None:
    """ITEM-1: the limit counts bytes, not characters."""
    fits = (limits.item_bytes_max - len(make_item(Note(text="")).data)) // 2
    assert len(make_item(Note(text="é" * fits)).data) <= limits.item_bytes_max
    with pytest.raises(ValueError, match=rf"\b{limits.item_bytes_max}\b"):
        make_item(Note(text="é" * (fits + 1)))


@pytest.mark.parametrize("body_type", [Note, Dispute])
def test_building_item_with_overlong_text_raises_value_error(body_type: Any) -> None:
    """ITEM-4: the limit counts characters, as readers do."""
    name = "text" if body_type is Note else "reason"
    assert make_item(body_type(**{name: "x" * limits.text_chars_max})).body is not None
    with pytest.raises(ValueError, match=rf"\b{limits.text_chars_max}\b"):
        make_item(body_type(**{name: "x" * (limits.text_chars_max + 1)}))


def test_building_message_whose_header_and_body_differ_in_kind_raises_value_error() -> None:
    with pytest.raises(ValueError, match="kind"):
        build_item(ItemHead(author=AUTHOR, kind="alert", salt=SALT, at=AT), Note(text="hello"))


@pytest.mark.parametrize(
    "overrides",
    [
        {"author": None},
        {"kind": None},
        {"salt": None},
        {"at": None},
        {"author": 1},
        {"author": "core"},
        {"author": "core@lab.eu\n"},
        {"author": "Core@lab.eu"},
        {"author": "core@lab..eu"},
        {"author": "a" * 40 + "@" + "b" * 100},
        {"kind": ""},
        {"kind": "Note"},
        {"kind": "1note"},
        {"kind": "n" * 33},
        {"kind": ["note"]},
        {"salt": SALT[1:]},
        {"salt": SALT + "a"},
        {"salt": SALT.upper()},
        {"salt": "1" * 26},
        {"at": -1},
        {"at": "0"},
        {"at": True},
        {"auto": 1},
        {"auto": "true"},
        {"depth": -1},
        {"depth": False},
        {"priority": 5},
        {"priority": -1},
        {"priority": "2"},
        {"re": SALT[1:]},
        {"re": 0},
        {"thread": ""},
        {"expires": -1},
        {"expires": "soon"},
    ],
    ids=repr,
)
def test_message_with_malformed_header_field_is_rejected(overrides: dict[str, Any]) -> None:
    """ITEM-2."""
    error = get_rule_error(**overrides)
    assert error.rule == "ITEM-2"
    assert error.reason.isprintable()


@pytest.mark.parametrize("value", [[], "note", 1, False, [HEAD]], ids=repr)
def test_message_that_is_not_a_json_object_is_rejected(value: Any) -> None:
    """ITEM-2."""
    with pytest.raises(RuleError) as caught:
        parse_item(value)
    assert caught.value.rule == "ITEM-2"


def test_message_whose_author_differs_from_author_of_its_signed_page_is_rejected() -> None:
    """ITEM-3."""
    assert get_rule_error(author=RECIPIENT).rule == "ITEM-3"
    assert get_rule_error(author="core@lab.eu.acme").rule == "ITEM-3"


@pytest.mark.parametrize(
    "overrides",
    [
        {"kind": "dream"},
        {"kind": "insight", "body": {"text": "x", "confidence": 1001}},
        {"kind": "insight", "body": {"text": "x", "confidence": True}},
        {"kind": "insight", "body": {"text": "x", "evidence": ["a\x1bb"]}},
        {"kind": "insight", "body": {"text": "x", "evidence": ["a\x9bb"]}},
        {"kind": "question", "body": {"text": "x", "topics": ["Upper"]}},
        {"kind": "question", "body": {"text": "x", "topics": ["t"] * 17}},
        {"kind": "alert", "body": {"text": "x", "severity": "fatal"}},
        {"kind": "dispute", "body": {"text": "x"}},
        {"body": {}},
        {"body": {"text": 1}},
        {"body": {"text": None}},
        {"body": []},
        {"body": "hello"},
        {"body": None},
        {"body": {"text": "x" * (limits.text_chars_max + 1)}},
    ],
    ids=lambda overrides: repr(overrides)[:60],
)
def test_message_of_unknown_kind_or_with_invalid_body_keeps_its_header_id_and_bytes(
    overrides: dict[str, Any],
) -> None:
    """ITEM-4."""
    item = parse_with(**overrides)
    fields = {**HEAD, "body": BODY, **overrides}
    data = encode(
        {name: field_value for name, field_value in fields.items() if field_value is not None}
    )
    assert item.body is None
    assert (item.data, item.id, item.head.kind) == (data, item_id(data), fields["kind"])


def test_unknown_message_fields_are_ignored_but_still_affect_the_message_id() -> None:
    """ITEM-5."""
    item = parse_with(mood="glad", body={**BODY, "colour": {"deep": [1]}})
    assert item.body == Note(text="hello")
    assert decode(item.data)["mood"] == "glad"
    assert item.id != ITEM.id


@pytest.mark.parametrize("body", BODIES, ids=lambda body: body.kind)
def test_stored_message_loads_with_or_without_body(body: Body) -> None:
    """ITEM-4."""
    written = make_item(body, re=EPOCH)
    assert load_stored_item(written.data, understood=True) == written
    without_body = load_stored_item(written.data, understood=False)
    assert (without_body.head, without_body.body, without_body.id) == (
        written.head,
        None,
        written.id,
    )


def test_message_of_unknown_kind_stored_by_newer_version_loads_without_body() -> None:
    """ITEM-4."""
    dream = parse_with(kind="dream")
    assert load_stored_item(dream.data, understood=True) == dream


@pytest.mark.integration
def test_loading_stored_item_does_not_import_pydantic() -> None:
    program = (
        "import sys\n"
        "from peer.home.item_kinds import load_stored_item\n"
        f"assert load_stored_item({ITEM.data!r}, True).body.text == 'hello'\n"
        "print('pydantic_core' in sys.modules)"
    )
    process = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True)
    assert process.stdout == "False\n", process.stderr


def test_open_approval_of_an_earlier_version_belongs_to_no_request() -> None:
    """FORMAT-231."""
    fields = {"id": "a" * 8, "kind": "call", "digest": "0" * 64, "asked_at": "now"}
    data = encode(fields | {"summary": "Refund", "text": "12 euros"})
    assert wire.validate(OpenApproval, data, "ITEM-4").request == ""


def test_question_and_order_of_an_earlier_version_name_no_request() -> None:
    """FORMAT-232, FORMAT-320."""
    question = wire.validate(Question, encode({"text": "Price?"}), "ITEM-4")
    order = wire.validate(Control, encode({"action": "cancel"}), "ITEM-4")
    assert (question.parent, question.goal, order.request, order.attempt) == (None,) * 4
