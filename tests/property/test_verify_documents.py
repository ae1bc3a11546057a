"""Property tests for steward documents: only unmodified documents from authorized keys verify."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from soma_protocol.canonical import decode, encode
from soma_protocol.governance.verify import (
    sign_document,
    verify_first_root,
    verify_head,
    verify_marker,
)
from soma_protocol.signing import Signer, sign_envelope
from tests.support.protocol_checks import verify_non_root_document
from tests.support.samples import (
    CHARTER,
    CORE,
    DEPUTY,
    DOCUMENTS,
    HALT,
    LIBRARIAN,
    MARKER_DATA,
    NETWORK,
    ROOT,
    ROSTER,
    STEWARD,
    STRANGER,
    TRUST,
)
from tests.support.strategies import (
    canonical_objects,
    canonical_values,
    capture_rule_error,
    hashes,
    mutated_bytes,
)

STEWARD_DOCUMENTS = ("charter", "roster", "order")
VERIFIERS: dict[str, Any] = {
    **{name: lambda data: verify_non_root_document(data, TRUST) for name in STEWARD_DOCUMENTS},
    "root": lambda data: verify_first_root(data, NETWORK),
    "head": lambda data: verify_head(data, TRUST),
}


def try_verify(name: str, data: bytes) -> tuple[Any, str | None]:
    return capture_rule_error(lambda: VERIFIERS[name](data))


@given(st.sampled_from(sorted(VERIFIERS)), st.data())
def test_modified_steward_document_is_rejected_as_a_protocol_violation(
    name: str, data: st.DataObject
) -> None:
    """AUTH-5, AUTH-6, HEAD-2."""
    bad = data.draw(mutated_bytes(DOCUMENTS[name]))
    verified, rule = try_verify(name, bad)
    assert (verified is None) == (rule is not None) == (bad != DOCUMENTS[name])


@pytest.mark.integration
def test_steward_document_with_a_flipped_bit_in_any_byte_is_rejected() -> None:
    """AUTH-5, AUTH-6, HEAD-2."""
    for name in VERIFIERS:
        good = DOCUMENTS[name]
        assert try_verify(name, good)[0] is not None
        for offset in range(len(good)):
            bit = 1 << offset % 8
            bad = good[:offset] + bytes((good[offset] ^ bit,)) + good[offset + 1 :]
            assert try_verify(name, bad)[0] is None


@pytest.mark.costly
@given(mutated_bytes(MARKER_DATA))
def test_modified_network_id_file_is_rejected_or_yields_the_same_root_document(bad: bytes) -> None:
    """ROOT-2, ROOT-4: the marker's cluster hint is unsigned, but its root is not."""
    verified, rule = capture_rule_error(lambda: verify_marker(bad, NETWORK))
    if verified is None:
        assert rule is not None
    else:
        assert verified[1].hash == NETWORK
        assert verified[1].body == ROOT


signers = st.sampled_from([STEWARD, DEPUTY, CORE, LIBRARIAN, STRANGER])


@given(st.sampled_from([CHARTER, ROSTER, HALT]), signers, signers)
def test_document_and_its_summary_must_be_signed_by_same_authorized_key(
    body: Any, first: Signer, second: Signer
) -> None:
    """AUTH-4, AUTH-6."""
    value = decode(sign_document(body, NETWORK, first))
    value["head"] = decode(sign_document(body, NETWORK, second))["head"]
    verified, rule = capture_rule_error(lambda: verify_non_root_document(encode(value), TRUST))
    authorized = {STEWARD.key, DEPUTY.key} if body is HALT else {STEWARD.key}
    assert (verified is not None) == (first.key in authorized and first.key == second.key)
    if first.key not in authorized:
        assert rule == "AUTH-4"


@given(st.sampled_from([CHARTER, ROSTER, HALT]), hashes)
def test_document_of_another_network_is_rejected(body: Any, network: str) -> None:
    """AUTH-2: this holds even if both networks have the same stewards."""
    data = sign_document(body, NETWORK, STEWARD)
    verified, rule = capture_rule_error(
        lambda: verify_non_root_document(data, replace(TRUST, network=network))
    )
    assert (verified is None) == (rule == "AUTH-2") == (network != NETWORK)


@pytest.mark.integration
@given(st.sampled_from([*STEWARD_DOCUMENTS, "root"]), canonical_objects, canonical_values)
def test_malformed_document_signed_by_steward_is_rejected_as_a_protocol_violation(
    name: str, body: dict[str, Any], head: Any
) -> None:
    """AUTH-1, ROOT-1."""
    body = {member: value for member, value in body.items() if member != "type"}
    data = sign_envelope(f"soma/{name}/1", body, [STEWARD], rest={"head": head})
    verified, rule = try_verify(name, data)
    assert verified is None
    assert rule is not None


@pytest.mark.integration
@given(st.sampled_from(sorted(VERIFIERS)), canonical_objects)
def test_steward_document_with_unsigned_extra_fields_is_rejected(
    name: str, extra: dict[str, Any]
) -> None:
    """ENV-3."""
    value = decode(DOCUMENTS[name])
    verified, rule = try_verify(name, encode({**extra, **value}))
    assert (verified is not None) == (extra.keys() <= value.keys())
    assert rule in (None, "ENV-3", "CANON-5")
