"""Building and verifying pages, with a violation of each rule, and equivocation proofs."""

from __future__ import annotations

import hashlib
from typing import Any

import pytest

from soma_protocol import limits
from soma_protocol.canonical import decode, encode, encode_base64
from soma_protocol.errors import RuleError
from soma_protocol.messages import Erasure, Item, Note, item_hash
from soma_protocol.page import (
    ALL,
    TYPE,
    Page,
    Stream,
    build_page,
    erase_items,
    get_stream,
    list_erased_hashes,
    prove_equivocation,
    strip_items,
    verify_page,
    verify_page_allowing_erasures,
    verify_page_header,
)
from soma_protocol.signing import Signer, parse_envelope, pre_auth_encode
from tests.support.samples import (
    AT,
    AUTHOR,
    BODIES,
    CORE,
    EPOCH,
    HASH,
    HEARTBEAT_DATA,
    ITEM,
    LATER_EPOCH,
    LIBRARIAN,
    NETWORK,
    OTHER_NETWORK,
    RECIPIENT,
    make_header,
    make_item,
    make_page,
    make_raw_page,
)

ITEM_JSON = decode(ITEM.data)


def get_broken_rule(data: bytes, erased: frozenset[str] = frozenset()) -> str:
    with pytest.raises(RuleError) as caught:
        verify_page(data, NETWORK, erased)
    assert caught.value.reason.isprintable()
    return caught.value.rule


def test_built_page_of_messages_is_unchanged_after_verification() -> None:
    """PAGE-1."""
    items = [make_item(body) for body in BODIES]
    built = make_page(tuple(item.data for item in items), seq=3, prev=HASH, floor=2, audience=ALL)
    page = verify_page(built.data, NETWORK)
    hashes = tuple(item_hash(item.data) for item in items)
    assert page.header == make_header(seq=3, prev=HASH, floor=2, audience=ALL, items=hashes)
    assert page.items == tuple(items)
    assert page.hash == built.hash
    assert page.stream == Stream(AUTHOR, CORE.key, EPOCH, ALL) == get_stream(page.header)


def test_page_digest_is_hash_of_signed_bytes() -> None:
    """ENV-9."""
    built = make_page()
    body = encode(decode(built.data)["signed"])
    assert built.hash == hashlib.sha256(pre_auth_encode("soma/page/1", body)).hexdigest()


def test_built_page_is_canonical_json() -> None:
    """CANON-6: `build_page` concatenates bytes instead of encoding the whole page."""
    built = make_page(tuple(make_item(body).data for body in BODIES))
    assert encode(decode(built.data)) == built.data
    assert built.data.startswith(b'{"items":[{"at":')


def test_signed_page_without_messages_is_accepted() -> None:
    """PAGE-5."""
    assert verify_page(make_page(()).data, NETWORK).items == ()


@pytest.mark.parametrize(
    ("overrides", "rule"),
    [
        ({"author": "core"}, "PAGE-1"),
        ({"author": "a" * 40 + "@" + "b" * 100}, "PAGE-1"),
        ({"key": CORE.key[1:]}, "PAGE-1"),
        ({"epoch": "A" * 26}, "PAGE-1"),
        ({"audience": "everyone"}, "PAGE-1"),
        ({"audience": "all@"}, "PAGE-1"),
        ({"audience": "*"}, "PAGE-1"),
        ({"seq": 0}, "PAGE-1"),
        ({"seq": "1"}, "PAGE-1"),
        ({"seq": True}, "PAGE-1"),
        ({"floor": 0}, "PAGE-1"),
        ({"at": -1}, "PAGE-1"),
        ({"network": NETWORK[:-1]}, "PAGE-1"),
        ({"items": [HASH.upper() + "A"]}, "PAGE-1"),
        ({"items": {}}, "PAGE-1"),
        ({"prev": "x", "seq": 2}, "PAGE-1"),
        ({"network": OTHER_NETWORK}, "PAGE-2"),
        ({"prev": HASH}, "PAGE-3"),
        ({"seq": 2}, "PAGE-3"),
        ({"floor": 2}, "PAGE-3"),
        ({"seq": 4, "prev": HASH, "floor": 5}, "PAGE-3"),
        ({"key": LIBRARIAN.key}, "PAGE-4"),
        ({"key": CORE.key[:-1] + ("B" if CORE.key[-1] == "A" else "A")}, "PAGE-4"),
        ({"items": []}, "PAGE-5"),
        ({"items": [HASH, HASH]}, "PAGE-5"),
        ({"items": [HASH]}, "PAGE-8"),
    ],
    ids=repr,
)
def test_signed_page_with_invalid_header_field_is_rejected_with_violated_rule(
    overrides: dict[str, Any], rule: str
) -> None:
    """PAGE-1 to PAGE-8."""
    assert get_broken_rule(make_raw_page([ITEM_JSON], **overrides)) == rule


def test_hand_built_page_is_accepted_unless_modified_after_signing() -> None:
    """This is the control case for the rejections above."""
    assert verify_page(make_raw_page([ITEM_JSON]), NETWORK).items == (ITEM,)
    assert (
        verify_page(make_raw_page([ITEM_JSON], seq=4, prev=HASH, floor=4), NETWORK).header.floor
        == 4
    )
    value = decode(make_raw_page([ITEM_JSON]))
    value["signed"] |= {"prev": None}
    # Null parses as absent but changes the signed bytes.
    assert get_broken_rule(encode(value)) == "PAGE-4"


def test_unknown_page_header_fields_are_ignored_but_covered_by_the_signature() -> None:
    """ITEM-5."""
    data = make_raw_page([ITEM_JSON], mood="glad")
    assert verify_page(data, NETWORK).items == (ITEM,)
    assert get_broken_rule(data.replace(b"glad", b"grim")) == "PAGE-4"


@pytest.mark.parametrize(
    "items",
    [None, {}, "", 1, {"0": ITEM_JSON}],
    ids=repr,
)
def test_page_whose_items_field_is_not_a_list_is_rejected(items: Any) -> None:
    """PAGE-5."""
    value = decode(make_page(()).data)
    value["items"] = items
    assert get_broken_rule(encode(value)) == "PAGE-5"


def test_page_without_items_field_is_rejected() -> None:
    """PAGE-5."""
    value = decode(make_page(()).data)
    del value["items"]
    assert get_broken_rule(encode(value)) == "PAGE-5"


def test_page_with_two_valid_signatures_is_rejected() -> None:
    """PAGE-4."""
    value = decode(make_page().data)
    message = pre_auth_encode(TYPE, encode(value["signed"]))
    value["signatures"].append(
        {"key": LIBRARIAN.key, "sig": encode_base64(LIBRARIAN.sign(message))}
    )
    value["signatures"].sort(key=lambda entry: entry["key"])
    assert get_broken_rule(encode(value)) == "PAGE-4"


def test_page_containing_the_same_message_twice_is_rejected() -> None:
    """PAGE-6."""
    assert get_broken_rule(make_raw_page([ITEM_JSON, ITEM_JSON])) == "PAGE-6"
    with pytest.raises(ValueError, match="header"):
        make_page((ITEM.data, ITEM.data))


def make_page_with_null_item(audience: str) -> tuple[bytes, str]:
    """Return a page whose second item was replaced by null, and that item's hash."""
    second = make_item(Note(text="second"))
    value = decode(make_page((ITEM.data, second.data), audience=audience).data)
    value["items"][1] = None
    return encode(value), item_hash(second.data)


def test_null_in_place_of_a_message_is_rejected_unless_it_is_an_erased_broadcast() -> None:
    """PAGE-7."""
    message, digest = make_page_with_null_item(RECIPIENT)
    feed, _ = make_page_with_null_item(ALL)
    assert get_broken_rule(message) == get_broken_rule(feed) == "PAGE-7"
    assert get_broken_rule(message, frozenset((digest,))) == "PAGE-7"
    assert get_broken_rule(feed, frozenset((item_hash(ITEM.data),))) == "PAGE-7"
    assert verify_page(feed, NETWORK, frozenset((digest,))).items == (ITEM, None)


def test_message_marked_as_erased_is_still_parsed_if_the_page_still_contains_it() -> None:
    """PAGE-7."""
    page = verify_page(make_page(audience=ALL).data, NETWORK, frozenset((item_hash(ITEM.data),)))
    assert page.items == (ITEM,)


@pytest.mark.parametrize("change", [{"at": AT + 1}, {"body": {"text": "hallo"}}, {"more": 1}])
def test_page_with_message_modified_after_signing_is_rejected(change: dict[str, Any]) -> None:
    """PAGE-8: the signature covers the items through their hashes."""
    value = decode(make_page().data)
    value["items"][0] |= change
    assert get_broken_rule(encode(value)) == "PAGE-8"


def test_page_with_messages_reordered_after_signing_is_rejected() -> None:
    """PAGE-8."""
    value = decode(make_page((ITEM.data, make_item(Note(text="second")).data)).data)
    value["items"].reverse()
    assert get_broken_rule(encode(value)) == "PAGE-8"


def test_invalid_message_does_not_invalidate_other_messages_in_the_same_page() -> None:
    """ITEM-6."""
    foreign = dict(ITEM_JSON, author=RECIPIENT)
    huge = dict(ITEM_JSON, more="x" * limits.item_bytes_max)
    incomplete = {"author": AUTHOR}
    page = verify_page(make_raw_page([foreign, ITEM_JSON, huge, incomplete, 7]), NETWORK)
    rules = [item.rule if isinstance(item, RuleError) else item for item in page.items]
    assert rules == ["ITEM-3", ITEM, "ITEM-1", "ITEM-2", "ITEM-2"]


@pytest.mark.integration
def test_page_may_hold_the_maximum_number_of_messages_but_no_more() -> None:
    """PAGE-1."""
    items = tuple(b"[%d]" % number for number in range(limits.page_items_max))
    assert len(verify_page(make_page(items).data, NETWORK).items) == limits.page_items_max
    with pytest.raises(ValueError, match=f"{limits.page_items_max + 1} items"):
        make_page((*items, b"[]"))
    assert (
        get_broken_rule(make_raw_page([[number] for number in range(limits.page_items_max + 1)]))
        == "PAGE-1"
    )


def test_page_at_size_limit_is_accepted_and_larger_one_is_rejected() -> None:
    """ENV-1."""
    chunk = b'"' + b"x" * 50_000 + b'"'
    items = tuple(chunk[:-1] + b"%d" % number + b'"' for number in range(10))
    spare_bytes = limits.page_bytes_max - len(make_page((*items, b'""')).data)
    full = make_page((*items, b'"' + b"y" * spare_bytes + b'"'))
    assert len(full.data) == limits.page_bytes_max
    assert verify_page(full.data, NETWORK).hash == full.hash
    with pytest.raises(ValueError, match=f"{limits.page_bytes_max + 1} bytes"):
        make_page((*items, b'"' + b"y" * (spare_bytes + 1) + b'"'))
    assert get_broken_rule(full.data + b" ") == "ENV-1"


@pytest.mark.parametrize(
    "changes",
    [
        {"prev": HASH},
        {"seq": 2},
        {"floor": 2},
        {"key": LIBRARIAN.key},
        {"seq": 4, "prev": HASH, "floor": 5},
    ],
    ids=repr,
)
def test_building_invalid_page_raises_value_error(changes: dict[str, Any]) -> None:
    """PAGE-3, PAGE-4: a sequence number cannot be reused once a page has been signed."""
    with pytest.raises(ValueError, match="header"):
        make_page(**changes)


def test_document_of_another_type_is_rejected_as_a_message_page() -> None:
    """ENV-7."""
    assert get_broken_rule(HEARTBEAT_DATA) == "ENV-7"


# Equivocation

FIRST = make_page((ITEM.data,))
SECOND = make_page((make_item(Note(text="something else")).data,))


def verify(data: bytes) -> Page:
    return verify_page(data, NETWORK)


def without_items(data: bytes) -> bytes:
    return strip_items(verify(data).envelope)


def test_page_with_its_messages_removed_keeps_its_digest_and_valid_signature() -> None:
    """PAGE-9."""
    data = without_items(FIRST.data)
    envelope = parse_envelope(data, (TYPE,), limits.page_bytes_max)
    assert envelope.rest == {}
    assert envelope.hash == FIRST.hash
    assert envelope.is_signed_by(CORE.key)


def test_two_different_pages_with_same_sequence_number_prove_that_author_equivocated() -> None:
    """PAGE-9."""
    first = without_items(FIRST.data)
    second = without_items(SECOND.data)
    proof = prove_equivocation(first, second, NETWORK)
    assert proof == prove_equivocation(second, first, NETWORK)
    assert (proof.stream, proof.seq) == (Stream(AUTHOR, CORE.key, EPOCH, RECIPIENT), 1)
    assert {proof.first, proof.second} == {first, second}
    assert prove_equivocation(proof.first, proof.second, NETWORK) == proof


@pytest.mark.parametrize(
    "other",
    [
        make_page((ITEM.data,)),
        make_page(seq=2, prev=HASH),
        make_page(epoch=LATER_EPOCH),
        make_page(audience=ALL),
        make_page((), author="core@lab.us"),
        make_page((), signer=LIBRARIAN, key=LIBRARIAN.key),
    ],
    ids=["same", "seq", "epoch", "audience", "author", "key"],
)
def test_identical_pages_or_pages_at_different_positions_do_not_prove_equivocation(
    other: Any,
) -> None:
    """PAGE-9."""
    first = without_items(FIRST.data)
    second = without_items(other.data)
    for pair in ((first, second), (second, first)):
        with pytest.raises(RuleError) as caught:
            prove_equivocation(*pair, NETWORK)
        assert caught.value.rule == "PAGE-9"


def test_equivocation_proof_needs_validly_signed_page_headers_of_this_network() -> None:
    """PAGE-9."""
    first = without_items(FIRST.data)
    second = without_items(SECOND.data)
    for broken, rule in (
        (second.replace(b'"at":', b'"at":1'), "PAGE-4"),
        (without_items(make_page((), Signer(b"x" * 32), key=Signer(b"x" * 32).key).data), "PAGE-9"),
        (SECOND.data, "ENV-3"),
        (b"", "CANON-1"),
    ):
        with pytest.raises(RuleError) as caught:
            prove_equivocation(first, broken, NETWORK)
        assert caught.value.rule == rule
    with pytest.raises(RuleError) as caught:
        prove_equivocation(first, second, OTHER_NETWORK)
    assert caught.value.rule == "PAGE-2"


def test_building_a_page_is_deterministic() -> None:
    """SEND-2: rebuilding a page therefore never looks like equivocation."""
    assert build_page(make_header(), [ITEM.data], CORE) == FIRST
    assert isinstance(verify(FIRST.data).items[0], Item)


def test_erasing_a_message_keeps_page_signature_valid_and_only_affects_own_broadcasts() -> None:
    """PAGE-7, ERASE-1."""
    pair = tuple(make_item(Note(text=text)).data for text in "ab")
    message = make_page(pair)
    feed = make_page(pair, audience=ALL)
    erased_hashes = frozenset({item_hash(pair[0])})
    erased_page = erase_items(feed.data, AUTHOR, erased_hashes)
    page = verify_page(erased_page, NETWORK, erased_hashes)
    assert page.hash == feed.hash
    assert [item is None for item in page.items] == [True, False]
    assert verify_page_allowing_erasures(erased_page, NETWORK).items == page.items
    assert verify_page_header(erased_page, NETWORK) == page.header
    assert erase_items(message.data, AUTHOR, erased_hashes) == message.data
    assert erase_items(feed.data, RECIPIENT, erased_hashes) == feed.data
    assert get_broken_rule(erased_page) == "PAGE-7"


def test_erasure_request_takes_effect_only_when_broadcast_not_when_sent_to_one_peer() -> None:
    """ERASE-3."""
    items = (make_item(Erasure(items=(HASH,))).data, ITEM.data)
    assert list_erased_hashes(verify_page(make_page(items).data, NETWORK)) == ()
    assert list_erased_hashes(verify_page(make_page(items, audience=ALL).data, NETWORK)) == (HASH,)
