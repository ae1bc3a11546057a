"""Property tests for canonical JSON with random values, random bytes and corrupted documents."""

from __future__ import annotations

import pytest
import rfc8785
from hypothesis import given
from hypothesis import strategies as st

from soma_protocol.canonical import decode, decode_base64, encode, encode_base64
from tests.support.strategies import (
    Json,
    canonical_values,
    capture_rule_error,
    mutated_bytes,
    with_shuffled_keys,
)


@given(canonical_values)
def test_encoding_matches_rfc_8785_reference(value: Json) -> None:
    """CANON-6."""
    assert encode(value) == rfc8785.dumps(value)


@pytest.mark.integration
@given(canonical_values)
def test_decoding_canonical_json_returns_the_value_that_was_encoded(value: Json) -> None:
    """CANON-6."""
    decoded = decode(encode(value))
    assert decoded == value
    assert encode(decoded) == encode(value)


@pytest.mark.integration
@given(st.data(), canonical_values)
def test_json_encoding_is_independent_of_key_order(data: st.DataObject, value: Json) -> None:
    """CANON-6."""
    assert encode(data.draw(with_shuffled_keys(value))) == encode(value)


@given(st.data(), canonical_values)
def test_corrupted_json_is_accepted_only_if_it_is_still_in_canonical_form(
    data: st.DataObject, value: Json
) -> None:
    """CANON-1 to CANON-6."""
    _assert_rejected_or_canonical(data.draw(mutated_bytes(encode(value))))


@given(st.binary())
def test_random_bytes_are_accepted_only_if_they_are_canonical_json(data: bytes) -> None:
    """CANON-1."""
    _assert_rejected_or_canonical(data)


@given(st.text('{}[]:,"0123456789.eE+- \\unatrlfse', max_size=30))
def test_json_like_text_is_accepted_only_if_it_is_canonical_json(text: str) -> None:
    """CANON-1 to CANON-6."""
    _assert_rejected_or_canonical(text.encode())


def _assert_rejected_or_canonical(data: bytes) -> None:
    value, rule = capture_rule_error(lambda: decode(data))
    if rule is None:
        assert rfc8785.dumps(value) == data
    else:
        assert rule in {f"CANON-{n}" for n in range(1, 7)}


@given(st.binary(max_size=70))
def test_base64_round_trips(data: bytes) -> None:
    """CANON-7."""
    assert decode_base64(encode_base64(data), len(data)) == data


@pytest.mark.integration
@given(st.binary(min_size=1, max_size=40), st.data())
def test_each_byte_string_has_only_one_accepted_base64_encoding(
    raw: bytes, data: st.DataObject
) -> None:
    """CANON-7."""
    encoded = encode_base64(raw)
    other = data.draw(mutated_bytes(encoded.encode())).decode("latin-1")
    decoded, rule = capture_rule_error(lambda: decode_base64(other, len(raw)))
    assert (decoded == raw) == (other == encoded)
    assert rule in (None, "CANON-7")


@given(st.text(), st.integers(0, 70))
def test_arbitrary_text_is_decoded_only_if_it_is_canonical_base64(text: str, length: int) -> None:
    """CANON-7."""
    decoded, rule = capture_rule_error(lambda: decode_base64(text, length))
    if decoded is None:
        assert rule == "CANON-7"
    else:
        assert encode_base64(decoded) == text


def test_reference_json_encoder_sorts_keys_and_rejects_oversized_integers() -> None:
    """The comparisons with the reference encoder would be meaningless otherwise."""
    assert rfc8785.dumps({"b": 1, "a": "\u007f\n"}) == b'{"a":"\x7f\\n","b":1}'
    with pytest.raises(rfc8785.IntegerDomainError):
        rfc8785.dumps(2**53)
