"""Validation and signatures of steward document heads."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from soma_protocol import limits
from soma_protocol.canonical import decode, encode, encode_base64
from soma_protocol.errors import RuleError
from soma_protocol.governance.verify import verify_head
from soma_protocol.signing import pre_auth_encode
from tests.support.samples import (
    CLUSTER,
    DEPUTY,
    HALT,
    HEAD_DATA,
    OTHER_NETWORK,
    ROSTER,
    STEWARD,
    TRUST,
    make_signed_head,
)


def get_broken_rule(data: bytes) -> str:
    with pytest.raises(RuleError) as caught:
        verify_head(data, TRUST)
    return caught.value.rule


def test_signed_summary_of_steward_document_gives_its_type_scope_and_version() -> None:
    """HEAD-1, HEAD-2."""
    head = verify_head(HEAD_DATA, TRUST)
    assert (head.document_type, head.scope, head.number) == (
        "soma/roster/1",
        CLUSTER,
        ROSTER.version,
    )


@pytest.mark.parametrize(
    "overrides",
    [
        {"document_type": "soma/card/1"},
        {"document_type": "roster"},
        {"document_type": None},
        {"scope": "Lab"},
        {"scope": ""},
        {"number": -1},
        {"number": "1"},
        {"number": True},
        {"hash": "0" * 63},
        {"hash": None},
        {"network": ""},
    ],
    ids=repr,
)
def test_malformed_signed_summary_of_steward_document_is_rejected(
    overrides: dict[str, Any],
) -> None:
    """HEAD-1: this includes heads of unknown document types."""
    assert get_broken_rule(make_signed_head(ROSTER, **overrides)) == "HEAD-1"


def test_signed_document_summary_from_another_network_is_rejected() -> None:
    """HEAD-2: a steward may use the same key in two networks."""
    data = make_signed_head(ROSTER, network=OTHER_NETWORK)
    assert get_broken_rule(data) == "HEAD-2"
    assert verify_head(data, replace(TRUST, network=OTHER_NETWORK)).network == OTHER_NETWORK


def test_signed_document_summary_is_rejected_if_any_of_its_signatures_is_invalid() -> None:
    """HEAD-2."""
    value = decode(make_signed_head(HALT))  # Both stewards may sign an order.
    message = pre_auth_encode("soma/head/1", encode(value["signed"]))
    own = value["signatures"][0]
    other = {"key": DEPUTY.key, "sig": encode_base64(DEPUTY.sign(message))}
    assert verify_head(encode({**value, "signatures": [other]}), TRUST).document_type == HALT.type
    both = sorted([own, other], key=lambda entry: entry["key"])
    assert verify_head(encode({**value, "signatures": both}), TRUST).document_type == HALT.type
    both[0] = {**both[0], "sig": both[1]["sig"]}
    assert get_broken_rule(encode({**value, "signatures": both})) == "HEAD-2"
    forged = {"key": STEWARD.key, "sig": other["sig"]}
    assert get_broken_rule(encode({**value, "signatures": [forged]})) == "HEAD-2"


def test_signed_document_summary_with_extra_field_or_excess_size_is_rejected() -> None:
    """ENV-1, ENV-3: heads are copied into heartbeats."""
    assert get_broken_rule(encode({**decode(HEAD_DATA), "head": {}})) == "ENV-3"
    assert (
        get_broken_rule(make_signed_head(ROSTER, more="x" * limits.document_bytes_max)) == "ENV-1"
    )
