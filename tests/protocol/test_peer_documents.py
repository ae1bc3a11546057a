"""What heartbeat, receipt and card have in common: form, place, one signature by the key named."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any, NamedTuple

import pytest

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
    """A type of document: an honest one, who signs it, how it is opened where it belongs."""

    rules: str
    honest: Any
    signer: Signer
    open: Callable[..., Any]
    places: tuple[str, ...]
    elsewhere: tuple[tuple[str, ...], ...]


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
each_kind = pytest.mark.parametrize("kind", KINDS, ids=lambda kind: kind.rules)


def refused(kind: Kind, data: bytes, places: tuple[str, ...] | None = None) -> RuleError:
    with pytest.raises(RuleError) as caught:
        kind.open(data, *(places or kind.places))
    assert caught.value.reason.isprintable()
    return caught.value


@each_kind
def test_what_is_encrypted_opens_where_it_belongs(kind: Kind) -> None:
    """HB-1, RCPT-1, CARD-1: the same value comes back."""
    assert (
        kind.open(peer_documents.sign_peer_document(kind.honest, kind.signer), *kind.places)
        == kind.honest
    )


@each_kind
def test_every_member_without_a_default_is_needed(kind: Kind) -> None:
    """HB-1, RCPT-1, CARD-1: none may be left out, and none may be of another type."""
    whole = wire.dump(kind.honest)
    schema = wire.json_schema(type(kind.honest))
    assert {"network", "key", "at"} <= set(schema["required"])
    for member in schema["required"]:
        value = decode(encode(sign_with_overrides(kind.honest, kind.signer, **{member: None})))
        assert refused(kind, encode(value)).rule == f"{kind.rules}-1"
    for member in whole.keys() - {"type"}:
        value = sign_with_overrides(kind.honest, kind.signer, **{member: {"another": "type"}})
        assert refused(kind, encode(value)).rule == f"{kind.rules}-1"


@each_kind
def test_members_that_nobody_knows_are_ignored(kind: Kind) -> None:
    """ITEM-5: a later version may say more."""
    data = encode(sign_with_overrides(kind.honest, kind.signer, mood={"glad": True}))
    assert kind.open(data, *kind.places) == kind.honest


@each_kind
def test_a_document_counts_only_in_its_place(kind: Kind) -> None:
    """HB-2, RCPT-2, CARD-2: another network, author, reader or name."""
    data = peer_documents.sign_peer_document(kind.honest, kind.signer)
    for places in kind.elsewhere:
        assert refused(kind, data, places).rule == f"{kind.rules}-2"


@each_kind
def test_a_document_is_signed_by_the_key_that_it_names(kind: Kind) -> None:
    """HB-3, RCPT-3, CARD-3: not by another, not twice, not with a spoiled signature."""
    assert (
        refused(kind, peer_documents.sign_peer_document(kind.honest, STRANGER)).rule
        == f"{kind.rules}-3"
    )
    value = decode(peer_documents.sign_peer_document(kind.honest, kind.signer))
    message = pre_auth_encode(kind.honest.type, encode(value["signed"]))
    twice = [
        *value["signatures"],
        {"key": STRANGER.key, "sig": encode_base64(STRANGER.sign(message))},
    ]
    twice.sort(key=lambda entry: entry["key"])
    assert refused(kind, encode({**value, "signatures": twice})).rule == f"{kind.rules}-3"
    spoiled = [{"key": kind.signer.key, "sig": encode_base64(kind.signer.sign(b"something else"))}]
    assert refused(kind, encode({**value, "signatures": spoiled})).rule == f"{kind.rules}-3"


@each_kind
def test_nothing_beside_what_is_signed(kind: Kind) -> None:
    """ENV-3: no member rides along unsigned."""
    value = decode(peer_documents.sign_peer_document(kind.honest, kind.signer))
    assert refused(kind, encode({**value, "head": {}})).rule == "ENV-3"


@pytest.mark.parametrize("name", DOCUMENTS)
@each_kind
def test_a_document_of_another_type_is_refused(kind: Kind, name: str) -> None:
    """ENV-7: whatever else lies at this place."""
    if DOCUMENTS[name] != peer_documents.sign_peer_document(kind.honest, kind.signer):
        expected = {"item": "ENV-2", "network": "ENV-2", "page": "ENV-3"}
        steward = dict.fromkeys((type_.split("/")[1] for type_ in BODY_TYPES), "ENV-3")
        assert refused(kind, DOCUMENTS[name]).rule == (expected | steward).get(name, "ENV-7")


@each_kind
def test_a_signature_does_not_move_to_another_type(kind: Kind) -> None:
    """ENV-8: the same body under the type of another document."""
    for other in KINDS:
        if other.rules != kind.rules:
            value = decode(peer_documents.sign_peer_document(kind.honest, kind.signer))
            value["signed"]["type"] = other.honest.type
            with pytest.raises(RuleError):
                other.open(encode(value), *other.places)


def test_nobody_encrypts_what_nobody_would_read() -> None:
    """ENV-1: a document over its limit is our own mistake."""
    heads = HEARTBEAT.heads * limits.heads_max
    fits = replace(HEARTBEAT, heads=heads)
    assert verify_heartbeat(peer_documents.sign_peer_document(fits, CORE), NETWORK, AUTHOR) == fits
    grown = tuple({**head, "more": "x" * 1_000} for head in heads)
    with pytest.raises(ValueError, match="are allowed"):
        peer_documents.sign_peer_document(replace(HEARTBEAT, heads=grown), CORE)


def test_a_document_of_exactly_the_limit_is_encrypted_and_opened() -> None:
    """ENV-1: at the limit is fine, one byte more is not."""
    spare = limits.document_bytes_max - len(
        peer_documents.sign_peer_document(replace(HEARTBEAT, heads=({},)), CORE)
    )
    full = replace(HEARTBEAT, heads=({"m": "x" * (spare - len('"m":""'))},))
    data = peer_documents.sign_peer_document(full, CORE)
    assert len(data) == limits.document_bytes_max
    assert verify_heartbeat(data, NETWORK, AUTHOR) == full
    more = replace(HEARTBEAT, heads=({"m": "x" * (spare - len('"m":""') + 1)},))
    with pytest.raises(ValueError, match="are allowed"):
        peer_documents.sign_peer_document(more, CORE)
    with pytest.raises(RuleError) as caught:
        verify_heartbeat(data + b" ", NETWORK, AUTHOR)
    assert caught.value.rule == "ENV-1"
