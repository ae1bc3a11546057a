"""Property tests for pages: built pages verify, and modified pages are rejected."""

from __future__ import annotations

from base64 import b32encode
from dataclasses import replace
from hashlib import sha256

import pytest
from hypothesis import assume, given
from hypothesis import strategies as st

from soma_protocol.canonical import decode, encode
from soma_protocol.errors import RuleError
from soma_protocol.messages import Item, id_of_hash, item_hash
from soma_protocol.page import (
    EquivocationProof,
    Page,
    PageHeader,
    build_page,
    get_stream,
    prove_equivocation,
    strip_items,
    verify_page,
)
from soma_protocol.signing import Signer, sign_envelope
from tests.support.samples import AUTHOR, CORE, LIBRARIAN, NETWORK, STRANGER, make_raw_page
from tests.support.strategies import (
    canonical_objects,
    canonical_values,
    capture_rule_error,
    hashes,
    mutated_bytes,
    valid_headers,
    valid_items,
)


def try_verify(data: bytes, network: str = NETWORK) -> tuple[Page | None, str | None]:
    return capture_rule_error(lambda: verify_page(data, network))


def try_read_item(value: object) -> tuple[Item | None, str | None]:
    (parsed,) = verify_page(make_raw_page([value]), NETWORK).items
    if isinstance(parsed, RuleError):
        return None, parsed.rule
    return parsed, None


item_lists = st.lists(valid_items(), max_size=4, unique_by=lambda item: item.id)


@pytest.mark.integration
@given(valid_items())
def test_item_round_trips_with_id_derived_from_its_bytes(item: Item) -> None:
    """ITEM-2, ITEM-7."""
    assert try_read_item(decode(item.data)) == (item, None)
    assert item.id == b32encode(sha256(item.data).digest()).decode().lower()[:26]
    assert id_of_hash(item_hash(item.data)) == item.id


@pytest.mark.integration
@given(canonical_objects)
def test_arbitrary_json_object_is_either_parsed_as_a_message_or_cleanly_rejected(
    value: dict[str, object],
) -> None:
    """ITEM-2."""
    parsed, rule = try_read_item(value)
    assert (parsed is None) == (rule is not None)


@pytest.mark.integration
@given(valid_items(), st.sampled_from(["kind", "body"]), canonical_values)
def test_message_with_arbitrary_kind_or_body_keeps_its_bytes_unless_its_kind_is_malformed(
    item: Item, field: str, replacement: object
) -> None:
    """ITEM-4."""
    value = {**decode(item.data), field: replacement}
    parsed, rule = try_read_item(value)
    if parsed is None:
        assert (field, rule) == ("kind", "ITEM-2")
    else:
        assert parsed.data == encode(value)
        assert parsed.head.author == AUTHOR


@pytest.mark.integration
@given(valid_headers(), item_lists)
def test_any_correctly_built_page_of_messages_passes_verification(
    header: PageHeader, items: list[Item]
) -> None:
    """PAGE-1 to PAGE-8."""
    built = build_page(header, [item.data for item in items], CORE)
    page = verify_page(built.data, NETWORK)
    assert page.header == replace(header, items=tuple(item_hash(item.data) for item in items))
    assert page.items == tuple(items)
    assert page.hash == built.hash
    assert page.stream == get_stream(header)
    assert encode(decode(built.data)) == built.data


@pytest.mark.integration
@given(valid_headers(), item_lists, st.data())
def test_corrupted_page_is_rejected_with_rule_error(
    header: PageHeader, items: list[Item], data: st.DataObject
) -> None:
    """PAGE-4, PAGE-8."""
    good = build_page(header, [item.data for item in items], CORE).data
    bad = data.draw(mutated_bytes(good))
    page, rule = try_verify(bad)
    assert (page is None) == (bad != good)
    assert (rule is None) == (bad == good)


@given(st.data())
def test_page_with_any_modified_byte_is_rejected(data: st.DataObject) -> None:
    """PAGE-4, PAGE-8."""
    offset = data.draw(st.integers(0, len(SAMPLE_PAGE) - 1))
    mask = data.draw(st.integers(1, 255))
    page, rule = try_verify(_xor_byte(SAMPLE_PAGE, offset, mask))
    assert page is None
    assert rule is not None


def _xor_byte(data: bytes, offset: int, change: int) -> bytes:
    return data[:offset] + bytes((data[offset] ^ change,)) + data[offset + 1 :]


SAMPLE_PAGE = build_page(
    PageHeader(
        network=NETWORK, author=AUTHOR, key=CORE.key, epoch="a" * 26, audience="all", seq=1, at=0
    ),
    [encode({"author": AUTHOR, "kind": "note", "salt": "c" * 26, "at": 0, "body": {"text": "é"}})],
    CORE,
).data


@pytest.mark.slow
def test_page_with_any_flipped_bit_is_rejected() -> None:
    """PAGE-4, PAGE-8."""
    assert verify_page(SAMPLE_PAGE, NETWORK).items
    for offset in range(len(SAMPLE_PAGE)):
        for bit in range(8):
            assert try_verify(_xor_byte(SAMPLE_PAGE, offset, 1 << bit))[0] is None


@pytest.mark.integration
@given(valid_headers(), item_lists, hashes)
def test_page_of_another_network_is_rejected(
    header: PageHeader, items: list[Item], network: str
) -> None:
    """PAGE-2."""
    assume(network != NETWORK)
    local_page = build_page(header, [item.data for item in items], CORE).data
    foreign_page = build_page(
        replace(header, network=network), [item.data for item in items], CORE
    ).data
    assert try_verify(local_page, network) == (None, "PAGE-2")
    assert try_verify(foreign_page) == (None, "PAGE-2")


@given(valid_headers(), st.sampled_from([LIBRARIAN, STRANGER]))
def test_page_signed_by_key_other_than_header_key_is_rejected(
    header: PageHeader, signer: Signer
) -> None:
    """PAGE-4."""
    signed = decode(build_page(header, [], CORE).data)["signed"]
    data = sign_envelope("soma/page/1", signed, [signer], rest={"items": []})
    assert try_verify(data) == (None, "PAGE-4")


@pytest.mark.integration
@given(valid_headers(), st.sampled_from(["soma/heartbeat/1", "soma/receipt/1", "soma/page/2"]))
def test_page_header_signed_as_another_document_type_is_rejected(
    header: PageHeader, type_: str
) -> None:
    """ENV-7, ENV-8: correcting the type afterwards invalidates the signature."""
    signed = decode(build_page(header, [], CORE).data)["signed"]
    data = sign_envelope(type_, {**signed, "type": type_}, [CORE], rest={"items": []})
    assert try_verify(data) == (None, "ENV-7")
    renamed = data.replace(type_.encode(), b"soma/page/1")
    assert try_verify(renamed) == (None, "PAGE-4")


@pytest.mark.integration
@given(valid_headers(), item_lists, st.data())
def test_null_in_place_of_a_message_is_accepted_only_for_a_broadcast_known_to_be_erased(
    header: PageHeader, items: list[Item], data: st.DataObject
) -> None:
    """PAGE-7."""
    assume(items)
    position = data.draw(st.integers(0, len(items) - 1))
    erased = frozenset(data.draw(st.sets(st.sampled_from([item_hash(i.data) for i in items]))))
    value = decode(build_page(header, [item.data for item in items], CORE).data)
    value["items"][position] = None
    page, rule = capture_rule_error(lambda: verify_page(encode(value), NETWORK, erased))
    if header.audience == "all" and item_hash(items[position].data) in erased:
        assert page is not None
        assert [entry is None for entry in page.items] == [
            index == position for index in range(len(items))
        ]
    else:
        assert rule == "PAGE-7"


def try_prove_equivocation(
    first: bytes, second: bytes
) -> tuple[EquivocationProof | None, str | None]:
    return capture_rule_error(lambda: prove_equivocation(first, second, NETWORK))


@pytest.mark.integration
@given(valid_headers(), valid_headers(), item_lists, item_lists)
def test_only_different_pages_with_same_sequence_number_prove_that_author_equivocated(
    first_header: PageHeader, second_header: PageHeader, first: list[Item], second: list[Item]
) -> None:
    """PAGE-9: the order of the two pages does not affect the proof."""
    same_position = replace(
        second_header,
        epoch=first_header.epoch,
        audience=first_header.audience,
        seq=first_header.seq,
        prev=first_header.prev,
        floor=first_header.floor,
    )
    for other in (second_header, same_position):
        pages = [
            build_page(header, [item.data for item in items], CORE)
            for header, items in ((first_header, first), (other, second))
        ]
        stripped = [strip_items(verify_page(page.data, NETWORK).envelope) for page in pages]
        forward = try_prove_equivocation(*stripped)
        backward = try_prove_equivocation(*reversed(stripped))
        assert forward == backward
        is_equivocation = (first_header.epoch, first_header.audience, first_header.seq) == (
            other.epoch,
            other.audience,
            other.seq,
        ) and pages[0].hash != pages[1].hash
        assert forward[1] == (None if is_equivocation else "PAGE-9")


@given(st.binary(max_size=200))
def test_random_bytes_are_rejected_as_a_message_page(data: bytes) -> None:
    """PAGE-1."""
    assert try_verify(data)[0] is None


@pytest.mark.integration
@given(canonical_objects, canonical_values)
def test_validly_signed_page_of_garbage_is_rejected_as_a_protocol_violation(
    signed: dict[str, object], items: object
) -> None:
    """PAGE-1."""
    signed = {name: value for name, value in signed.items() if name != "type"}
    data = sign_envelope("soma/page/1", signed, [CORE], rest={"items": items})
    page, rule = try_verify(data)
    assert page is None
    assert rule is not None
