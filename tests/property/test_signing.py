"""Property tests for signatures with random keys, messages and corruption."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from soma_protocol import limits
from soma_protocol.signing import (
    Signer,
    compute_fingerprint,
    format_fingerprint,
    is_same_fingerprint,
    pre_auth_encode,
    verify_signature,
)
from tests.support.strategies import seeds, texts


@pytest.mark.integration
@given(texts, st.binary(), texts, st.binary())
def test_different_types_or_bodies_never_produce_the_same_bytes_to_sign(
    a: str, a_body: bytes, b: str, b_body: bytes
) -> None:
    """SIG-1."""
    assert (pre_auth_encode(a, a_body) == pre_auth_encode(b, b_body)) == (
        (a, a_body) == (b, b_body)
    )


@given(st.binary(), st.integers(0, 40))
def test_moving_bytes_between_document_type_and_body_changes_the_bytes_to_sign(
    data: bytes, cut: int
) -> None:
    """SIG-1."""
    text = data.hex()
    whole = pre_auth_encode(text, b"")
    moved = pre_auth_encode(text[:cut], text[cut:].encode())
    assert (whole == moved) == (cut >= len(text))


@pytest.mark.integration
@given(seeds, st.binary())
def test_valid_signature_verifies(seed: bytes, message: bytes) -> None:
    """SIG-5."""
    signer = Signer(seed)
    assert verify_signature(signer.public, message, signer.sign(message))


@given(seeds, st.binary(), st.integers(0, 511))
def test_signature_with_flipped_bit_is_rejected(seed: bytes, message: bytes, bit: int) -> None:
    """SIG-5."""
    signer = Signer(seed)
    flipped = int.from_bytes(signer.sign(message), "little") ^ 1 << bit
    assert not verify_signature(signer.public, message, flipped.to_bytes(64, "little"))


@given(st.binary(max_size=70), st.binary(max_size=80), st.binary(max_size=140))
def test_signature_verification_returns_false_for_arbitrary_bytes(
    key: bytes, message: bytes, signature: bytes
) -> None:
    """SIG-5."""
    assert verify_signature(key, message, signature) is False


@given(
    st.binary(min_size=limits.key_bytes, max_size=limits.key_bytes),
    st.binary(min_size=limits.signature_bytes, max_size=limits.signature_bytes),
)
def test_random_signature_of_correct_length_is_rejected(key: bytes, signature: bytes) -> None:
    """SIG-5: inputs of the correct length reach the curve arithmetic."""
    assert verify_signature(key, b"hello", signature) is False


@given(seeds)
def test_formatted_fingerprint_matches_stored_fingerprint(seed: bytes) -> None:
    """SIG-6."""
    plain = compute_fingerprint(seed)
    assert is_same_fingerprint(format_fingerprint(plain).upper(), plain)
