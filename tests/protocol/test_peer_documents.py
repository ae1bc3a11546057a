"""Rules shared by heartbeats, receipts and cards: format, location and signature."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any, NamedTuple

import pytest
from pydantic import TypeAdapter

from soma_protocol import limits, peer_documents, wire
from soma_protocol.canonical import decode, encode, encode_base64
from soma_protocol.errors import RuleError
from soma_protocol.governance.trust import BODY_TYPES
from soma_protocol.peer_documents import verify_card, verify_heartbeat, verify_receipt
from soma_protocol.signing import Signer, pre_auth_encode
from tests.support.samples import (
    AUTHOR,
    CARD,
    CLUSTER,
    CORE,
    DOCUMENTS,
    HEARTBEAT,
    LIBRARIAN,
    NETWORK,
    OTHER_NETWORK,
    RECEIPT,
    RECIPIENT,
    STRANGER,
    sign_with_overrides,
)


class Kind(NamedTuple):
    """A document type with a sample, its signer, its verifier and the verifier's arguments."""

    rule_prefix: str
    sample: Any
    signer: Signer
    verify: Callable[..., Any]
    location: tuple[str, ...]
    wrong_locations: tuple[tuple[str, ...], ...]


KINDS = [
    Kind(
        "HB",
        HEARTBEAT,
        CORE,
        verify_heartbeat,
        (NETWORK, AUTHOR),
        ((OTHER_NETWORK, AUTHOR), (NETWORK, RECIPIENT)),
    ),
    Kind(
        "RCPT",
        RECEIPT,
        LIBRARIAN,
        verify_receipt,
        (NETWORK, RECIPIENT, AUTHOR),
        (
            (OTHER_NETWORK, RECIPIENT, AUTHOR),
            (NETWORK, AUTHOR, AUTHOR),
            (NETWORK, RECIPIENT, RECIPIENT),
        ),
    ),
    Kind(
        "CARD",
        CARD,
        CORE,
        verify_card,
        (NETWORK, "core", CLUSTER),
        ((OTHER_NETWORK, "core", CLUSTER), (NETWORK, "coré", CLUSTER), (NETWORK, "core", "lab")),
    ),
]
each_kind = pytest.mark.parametrize("kind", KINDS, ids=lambda kind: kind.rule_prefix)


def get_rule_error(kind: Kind, data: bytes, location: tuple[str, ...] | None = None) -> RuleError:
    with pytest.raises(RuleError) as caught:
        kind.verify(data, *(location or kind.location))
    assert caught.value.reason.isprintable()
    return caught.value


@each_kind
def test_document_signed_by_a_peer_is_unchanged_after_verification(kind: Kind) -> None:
    """HB-1, RCPT-1, CARD-1."""
    assert (
        kind.verify(peer_documents.sign_peer_document(kind.sample, kind.signer), *kind.location)
        == kind.sample
    )


@each_kind
def test_peer_document_with_missing_or_mistyped_field_is_rejected(kind: Kind) -> None:
    """HB-1, RCPT-1, CARD-1."""
    fields = wire.dump(kind.sample)
    schema = TypeAdapter(type(kind.sample)).json_schema()
    assert {"network", "key", "at"} <= set(schema["required"])
    for field in schema["required"]:
        value = decode(encode(sign_with_overrides(kind.sample, kind.signer, **{field: None})))
        assert get_rule_error(kind, encode(value)).rule == f"{kind.rule_prefix}-1"
    for field in fields.keys() - {"type"}:
        value = sign_with_overrides(kind.sample, kind.signer, **{field: {"another": "type"}})
        assert get_rule_error(kind, encode(value)).rule == f"{kind.rule_prefix}-1"


@each_kind
def test_unknown_fields_in_a_peer_document_are_ignored(kind: Kind) -> None:
    """ITEM-5."""
    data = encode(sign_with_overrides(kind.sample, kind.signer, mood={"glad": True}))
    document = kind.verify(data, *kind.location)
    if isinstance(document, peer_documents.Heartbeat):
        document = peer_documents.validate_extra_fields(document, lambda name: None)
    assert document == kind.sample


@each_kind
def test_document_for_another_network_or_peer_is_rejected(kind: Kind) -> None:
    """HB-2, RCPT-2, CARD-2."""
    data = peer_documents.sign_peer_document(kind.sample, kind.signer)
    for location in kind.wrong_locations:
        assert get_rule_error(kind, data, location).rule == f"{kind.rule_prefix}-2"


@each_kind
def test_peer_document_needs_exactly_one_valid_signature_by_the_key_that_it_names(
    kind: Kind,
) -> None:
    """HB-3, RCPT-3, CARD-3."""
    assert (
        get_rule_error(kind, peer_documents.sign_peer_document(kind.sample, STRANGER)).rule
        == f"{kind.rule_prefix}-3"
    )
    value = decode(peer_documents.sign_peer_document(kind.sample, kind.signer))
    message = pre_auth_encode(kind.sample.type, encode(value["signed"]))
    two_signatures = [
        *value["signatures"],
        {"key": STRANGER.key, "sig": encode_base64(STRANGER.sign(message))},
    ]
    two_signatures.sort(key=lambda entry: entry["key"])
    assert (
        get_rule_error(kind, encode({**value, "signatures": two_signatures})).rule
        == f"{kind.rule_prefix}-3"
    )
    invalid_signatures = [
        {"key": kind.signer.key, "sig": encode_base64(kind.signer.sign(b"something else"))}
    ]
    assert (
        get_rule_error(kind, encode({**value, "signatures": invalid_signatures})).rule
        == f"{kind.rule_prefix}-3"
    )


@each_kind
def test_peer_document_with_unsigned_extra_field_is_rejected(kind: Kind) -> None:
    """ENV-3."""
    value = decode(peer_documents.sign_peer_document(kind.sample, kind.signer))
    assert get_rule_error(kind, encode({**value, "head": {}})).rule == "ENV-3"


@pytest.mark.parametrize("name", DOCUMENTS)
@each_kind
def test_peer_document_of_unexpected_type_is_rejected(kind: Kind, name: str) -> None:
    """ENV-7."""
    if DOCUMENTS[name] != peer_documents.sign_peer_document(kind.sample, kind.signer):
        expected = {"item": "ENV-2", "network": "ENV-2", "page": "ENV-3"}
        steward = dict.fromkeys((type_.split("/")[1] for type_ in BODY_TYPES), "ENV-3")
        assert get_rule_error(kind, DOCUMENTS[name]).rule == (expected | steward).get(name, "ENV-7")


@each_kind
def test_signature_on_a_peer_document_is_invalid_for_another_document_type(kind: Kind) -> None:
    """ENV-8."""
    for other in KINDS:
        if other.rule_prefix != kind.rule_prefix:
            value = decode(peer_documents.sign_peer_document(kind.sample, kind.signer))
            value["signed"]["type"] = other.sample.type
            with pytest.raises(RuleError):
                other.verify(encode(value), *other.location)


def test_signing_oversized_document_raises_value_error() -> None:
    """ENV-1."""
    heads = HEARTBEAT.heads * limits.heads_max
    fits = replace(HEARTBEAT, heads=heads)
    assert verify_heartbeat(peer_documents.sign_peer_document(fits, CORE), NETWORK, AUTHOR) == fits
    grown = tuple({**head, "more": "x" * 1_000} for head in heads)
    with pytest.raises(ValueError, match=rf"\b{limits.document_bytes_max}\b"):
        peer_documents.sign_peer_document(replace(HEARTBEAT, heads=grown), CORE)


def test_peer_document_at_size_limit_is_accepted_and_larger_one_is_rejected() -> None:
    """ENV-1."""
    spare = limits.document_bytes_max - len(
        peer_documents.sign_peer_document(replace(HEARTBEAT, heads=({},)), CORE)
    )
    full = replace(HEARTBEAT, heads=({"m": "x" * (spare - len('"m":""'))},))
    data = peer_documents.sign_peer_document(full, CORE)
    assert len(data) == limits.document_bytes_max
    assert verify_heartbeat(data, NETWORK, AUTHOR) == full
    oversized = replace(HEARTBEAT, heads=({"m": "x" * (spare - len('"m":""') + 1)},))
    with pytest.raises(ValueError, match=rf"\b{limits.document_bytes_max}\b"):
        peer_documents.sign_peer_document(oversized, CORE)
    with pytest.raises(RuleError) as caught:
        verify_heartbeat(data + b" ", NETWORK, AUTHOR)
    assert caught.value.rule == "ENV-1"
