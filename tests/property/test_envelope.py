"""Property tests for envelopes: modified content never counts as signed."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from soma_protocol.canonical import encode
from soma_protocol.signing import Envelope, Signer, parse_envelope, sign_envelope
from tests.support.strategies import (
    canonical_objects,
    canonical_values,
    capture_rule_error,
    mutated_bytes,
)

TYPES = ("soma/page/1", "soma/card/1")
SIGNER = Signer(b"s" * 32)
OTHER = Signer(b"o" * 32)
BYTES_MAX = 1 << 20


def try_parse(data: bytes, rest: tuple[str, ...] = ()) -> tuple[Envelope | None, str | None]:
    return capture_rule_error(lambda: parse_envelope(data, TYPES, BYTES_MAX, rest))


def without_type(body: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in body.items() if name != "type"}


bodies = canonical_objects.map(without_type)


@pytest.mark.integration
@given(bodies, st.sampled_from(TYPES), canonical_values)
def test_signed_envelope_parses_and_verifies(body: dict[str, Any], kind: str, items: Any) -> None:
    """ENV-2, ENV-8."""
    envelope, rule = try_parse(sign_envelope(kind, body, [SIGNER], {"items": items}), ("items",))
    assert rule is None
    assert envelope is not None
    assert envelope.signed == {**body, "type": kind}
    assert envelope.rest == {"items": items}
    assert envelope.is_signed_by(SIGNER.key)
    assert not envelope.is_signed_by(OTHER.key)


@pytest.mark.integration
@given(bodies, st.data())
def test_corrupted_envelope_is_rejected_or_fails_signature_check(
    body: dict[str, Any], data: st.DataObject
) -> None:
    """ENV-8."""
    good = sign_envelope(TYPES[0], body, [SIGNER])
    bad = data.draw(mutated_bytes(good))
    envelope, _ = try_parse(bad)
    if envelope is not None:
        assert envelope.is_signed_by(SIGNER.key) == (bad == good)


@given(st.binary())
def test_random_bytes_are_rejected_as_a_signed_envelope(data: bytes) -> None:
    """ENV-2."""
    envelope, rule = try_parse(data)
    assert envelope is None
    assert rule is not None


@pytest.mark.costly
@given(
    canonical_values
    | st.fixed_dictionaries({"signatures": canonical_values, "signed": canonical_values})
)
def test_random_canonical_json_is_rejected_as_a_signed_envelope(document: Any) -> None:
    """ENV-2 to ENV-7."""
    envelope, rule = try_parse(encode(document))
    assert envelope is None
    assert rule is not None


@pytest.mark.integration
@given(bodies, bodies)
def test_signed_documents_have_equal_digests_exactly_when_their_contents_are_equal(
    first: dict[str, Any], second: dict[str, Any]
) -> None:
    """ENV-9."""
    digests = []
    for body in (first, second):
        envelope, _ = try_parse(sign_envelope(TYPES[0], body, [SIGNER]))
        assert envelope is not None
        digests.append(envelope.hash)
    assert (digests[0] == digests[1]) == (encode(first) == encode(second))
