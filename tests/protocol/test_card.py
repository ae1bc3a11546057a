"""Field validation and key succession of cards. Shared rules are in `test_peer_documents`."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from soma_protocol import limits, peer_documents
from soma_protocol.canonical import decode_base64, encode
from soma_protocol.errors import RuleError
from soma_protocol.peer_documents import Card, find_predecessor_key, sign_succession, verify_card
from soma_protocol.signing import pre_auth_encode, verify_signature
from tests.support.samples import (
    CARD,
    CLUSTER,
    CORE,
    LIBRARIAN,
    NETWORK,
    OTHER_NETWORK,
    STRANGER,
    sign_with_overrides,
)


def verify_with(**overrides: Any) -> Card:
    return verify_card(
        encode(sign_with_overrides(CARD, CORE, **overrides)), NETWORK, "core", CLUSTER
    )


def test_omitted_optional_fields_of_peer_identity_card_get_defaults() -> None:
    """CARD-1."""
    assert verify_with(capabilities=None).capabilities == ()


@pytest.mark.parametrize(
    ("overrides", "rule"),
    [
        ({"name": "Core"}, "CARD-1"),
        ({"name": "-core"}, "CARD-1"),
        ({"name": "c" * 33}, "CARD-1"),
        ({"name": "nul"}, "NAME-3"),
        ({"name": "feed"}, "NAME-4"),
        ({"cluster": "lab..eu"}, "CARD-1"),
        ({"cluster": "lab.con"}, "NAME-3"),
        ({"cluster": ".".join(["abcdefghi"] * 11)}, "CARD-1"),
        ({"cluster": "lab." + "a" * 33}, "NAME-1"),
        ({"at": "now"}, "CARD-1"),
        ({"capabilities": ["Python"]}, "CARD-1"),
        ({"capabilities": ["w" * 65]}, "CARD-1"),
        ({"capabilities": ["w"] * (limits.capabilities_max + 1)}, "CARD-1"),
        ({"key": CORE.key + "A"}, "CARD-1"),
        ({"succession": {"key": CORE.key}}, "CARD-1"),
        ({"succession": {"key": CORE.key, "sig": "A" * 85}}, "CARD-1"),
    ],
    ids=lambda value: repr(value)[:50],
)
def test_peer_identity_card_with_malformed_field_is_rejected(
    overrides: dict[str, Any], rule: str
) -> None:
    """CARD-1, NAME-1 to NAME-4."""
    with pytest.raises(RuleError) as caught:
        verify_with(**overrides)
    assert caught.value.rule == rule


# ------------------------------------------------------------------------------ succession

NEW_CARD = replace(CARD, key=LIBRARIAN.key)


def test_key_handover_signed_by_old_key_links_new_identity_card_to_that_key() -> None:
    """CARD-4."""
    card = sign_succession(NEW_CARD, CORE)
    assert find_predecessor_key(card) == CORE.key
    data = peer_documents.sign_peer_document(card, LIBRARIAN)
    assert find_predecessor_key(verify_card(data, NETWORK, "core", CLUSTER)) == CORE.key
    assert find_predecessor_key(NEW_CARD) is None


@pytest.mark.parametrize("field", ["network", "name", "cluster", "key"])
def test_key_handover_proof_is_invalid_when_copied_to_another_identity_card(field: str) -> None:
    """CARD-4."""
    replacements: dict[str, Any] = {
        "network": OTHER_NETWORK,
        "name": "scout",
        "cluster": "lab",
        "key": STRANGER.key,
    }
    card = sign_succession(NEW_CARD, CORE)
    assert find_predecessor_key(replace(card, **{field: replacements[field]})) is None


def test_key_handover_proof_with_bad_signature_is_ignored() -> None:
    """CARD-4, CANON-7."""
    succession = sign_succession(NEW_CARD, CORE).succession
    assert succession is not None
    for corrupted in (
        replace(succession, key=STRANGER.key),
        replace(succession, sig="A" * 86),
        replace(succession, sig=succession.sig[:-1] + "-"),
        replace(succession, key=succession.key[:-1] + "-"),
    ):
        assert find_predecessor_key(replace(NEW_CARD, succession=corrupted)) is None


def test_key_handover_signature_is_not_valid_as_an_identity_card_signature() -> None:
    """CARD-4, SIG-1: no other document signed by the old key can be used as a succession."""
    message = b'{"cluster":"%s","key":"%s","name":"core","network":"%s","next":"%s"}' % tuple(
        value.encode() for value in (CLUSTER, CORE.key, NETWORK, LIBRARIAN.key)
    )
    succession = sign_succession(NEW_CARD, CORE).succession
    assert succession is not None
    signature = decode_base64(succession.sig, 64)
    assert verify_signature(CORE.public, pre_auth_encode("soma/succession/1", message), signature)
    assert not verify_signature(CORE.public, pre_auth_encode("soma/card/1", message), signature)
