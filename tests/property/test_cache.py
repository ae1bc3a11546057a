"""Whatever is opened says the same with a memory as without, the second time, too."""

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
FORMS: list[tuple[Callable[..., Any], bytes, tuple[Any, ...]]] = [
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
    (verify.verify_non_root_document, ROSTER, ()),
    (verify_marker, build_marker(samples.CLUSTER, samples.ROOT_DATA), ()),
]
WORDS = {"author": samples.AUTHOR, "reader": samples.RECIPIENT}


def arguments(function: Callable[..., Any], more: tuple[Any, ...]) -> tuple[Any, ...]:
    if function in (verify.verify_head, verify.verify_non_root_document):
        return (samples.TRUST,)
    return (samples.NETWORK, *(WORDS.get(word, word) for word in more))


def said(function: Callable[..., Any], data: bytes, more: tuple[Any, ...]) -> object:
    try:
        return repr(function(data, *more))
    except RuleError as error:
        return (error.rule, error.reason)


@pytest.mark.parametrize(
    ("function", "good", "more"), FORMS, ids=[function.__name__ for function, *_ in FORMS]
)
@given(data=st.data())
def test_a_memory_changes_no_answer(
    function: Callable[..., Any], good: bytes, more: tuple[Any, ...], data: st.DataObject
) -> None:
    """ENV-8: remembered or not, the same bytes open or break the same rule."""
    asked = data.draw(st.just(good) | mutated_bytes(good))
    others = arguments(function, more)
    plain = said(function, asked, others)
    with enable_cache(100):
        assert [said(function, asked, others) for _ in range(2)] == [plain] * 2


@given(st.binary(min_size=32, max_size=32), st.binary(), st.data())
def test_what_was_signed_here_verifies_and_nothing_else(
    seed: bytes, body: bytes, data: st.DataObject
) -> None:
    """SIG-1: who signed need not verify; what he did not sign is verified all the same."""
    message = pre_auth_encode("soma/page/1", body)
    with enable_cache(100):
        signer = Signer(seed)
        signature = signer.sign(message)
        assert verify_signature(signer.public, message, signature)
        bad = data.draw(mutated_bytes(signature))
        told = verify_signature(signer.public, message, bad)
    assert told == verify_signature(signer.public, message, bad) == (bad == signature)
