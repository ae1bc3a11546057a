"""The verification cache never changes a result."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from soma_protocol import peer_documents
from soma_protocol.cache import enable_cache
from soma_protocol.errors import RuleError
from soma_protocol.governance import verify
from soma_protocol.governance.verify import build_marker, verify_marker
from soma_protocol.page import verify_page
from soma_protocol.peer_documents import verify_card, verify_heartbeat, verify_receipt
from soma_protocol.signing import Signer, pre_auth_encode, verify_signature
from tests.support import samples
from tests.support.strategies import mutated_bytes

ROSTER = verify.sign_document(samples.ROSTER, samples.NETWORK, samples.STEWARD)
VERIFY_CASES: list[tuple[Callable[..., Any], bytes, tuple[Any, ...]]] = [
    (
        verify_heartbeat,
        peer_documents.sign_peer_document(samples.HEARTBEAT, samples.CORE),
        ("author",),
    ),
    (
        verify_receipt,
        peer_documents.sign_peer_document(samples.RECEIPT, samples.LIBRARIAN),
        ("reader", "author"),
    ),
    (
        verify_card,
        peer_documents.sign_peer_document(samples.CARD, samples.CORE),
        ("core", samples.CLUSTER),
    ),
    (verify_page, samples.make_page().data, ()),
    (verify.verify_first_root, samples.ROOT_DATA, ()),
    (verify.verify_head, samples.make_signed_head(samples.ROSTER), ()),
    (verify.verify_document, ROSTER, ()),
    (verify_marker, build_marker(samples.CLUSTER, samples.ROOT_DATA), ()),
]
PRINCIPALS = {"author": samples.AUTHOR, "reader": samples.RECIPIENT}


def build_arguments(function: Callable[..., Any], extra_args: tuple[Any, ...]) -> tuple[Any, ...]:
    if function in (verify.verify_head, verify.verify_document):
        return (samples.TRUST,)
    return (samples.NETWORK, *(PRINCIPALS.get(arg, arg) for arg in extra_args))


def call_and_describe(function: Callable[..., Any], data: bytes, args: tuple[Any, ...]) -> object:
    try:
        return repr(function(data, *args))
    except RuleError as error:
        return (error.rule, error.reason)


@pytest.mark.parametrize(
    ("function", "good", "extra_args"),
    VERIFY_CASES,
    ids=[function.__name__ for function, *_ in VERIFY_CASES],
)
@given(data=st.data())
def test_cached_and_uncached_verification_agree(
    function: Callable[..., Any], good: bytes, extra_args: tuple[Any, ...], data: st.DataObject
) -> None:
    """ENV-8."""
    document = data.draw(st.just(good) | mutated_bytes(good))
    args = build_arguments(function, extra_args)
    uncached = call_and_describe(function, document, args)
    with enable_cache(100):
        assert [call_and_describe(function, document, args) for _ in range(2)] == [uncached] * 2


@given(st.binary(min_size=32, max_size=32), st.binary(), st.data())
def test_cache_of_own_signatures_accepts_no_modified_signature(
    seed: bytes, body: bytes, data: st.DataObject
) -> None:
    """SIG-1: a signer skips verifying its own signature, but verifies every other one."""
    message = pre_auth_encode("soma/page/1", body)
    with enable_cache(100):
        signer = Signer(seed)
        signature = signer.sign(message)
        assert verify_signature(signer.public, message, signature)
        bad = data.draw(mutated_bytes(signature))
        cached_result = verify_signature(signer.public, message, bad)
    assert cached_result == verify_signature(signer.public, message, bad) == (bad == signature)
