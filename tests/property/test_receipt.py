"""Receipts checked against a simple model, and corrupted receipts, heartbeats and cards."""

from __future__ import annotations

from itertools import pairwise
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from soma_protocol import peer_documents
from soma_protocol.peer_documents import (
    Receipt,
    StreamReceipt,
    to_ranges,
    verify_card,
    verify_heartbeat,
    verify_receipt,
)
from tests.support.samples import (
    AUTHOR,
    CARD_DATA,
    CLUSTER,
    CORE,
    EPOCH,
    HEARTBEAT_DATA,
    LIBRARIAN,
    NETWORK,
    RECEIPT_DATA,
    RECIPIENT,
)
from tests.support.strategies import capture_rule_error, mutated_bytes, receipts

seq_sets = st.sets(st.integers(1, 80))


@given(seq_sets, st.integers(1, 70))
def test_receipt_ranges_encode_exactly_the_lowest_page_numbers_that_fit(
    numbers: set[int], runs_max: int
) -> None:
    """RCPT-5."""
    ranges = to_ranges(sorted(numbers), runs_max)
    expanded = [n for low, high in ranges for n in range(low, high + 1)]
    assert expanded == sorted(numbers)[: len(expanded)]
    assert len(ranges) <= runs_max
    assert len(expanded) == len(numbers) or len(ranges) == runs_max
    for (_, high), (low, _) in pairwise(ranges):
        assert low > high + 1
    assert all(low <= high for low, high in ranges)


@given(seq_sets)
def test_receipt_acknowledges_exactly_the_received_pages(numbers: set[int]) -> None:
    """RCPT-5, RCPT-14."""
    received = next(n for n in range(1, 90) if n not in numbers) - 1
    stream = StreamReceipt(
        key=CORE.key,
        epoch=EPOCH,
        audience=RECIPIENT,
        received=received,
        processed=received,
        received_ranges=to_ranges(sorted(n for n in numbers if n > received)),
    )
    assert {n for n in range(1, 100) if stream.covers(n)} == numbers
    receipt = Receipt(
        network=NETWORK,
        reader=RECIPIENT,
        key=LIBRARIAN.key,
        reader_epoch=EPOCH,
        seq=1,
        at=0,
        author=AUTHOR,
        streams=(stream,),
    )
    assert try_verify_receipt(peer_documents.sign_peer_document(receipt, LIBRARIAN)) == (
        receipt,
        None,
    )


@given(seq_sets, seq_sets)
def test_receiving_more_pages_never_makes_a_receipt_acknowledge_fewer(
    numbers: set[int], extra: set[int]
) -> None:
    """RCPT-5."""
    assert get_covered_numbers(numbers) == numbers
    assert get_covered_numbers(numbers) <= get_covered_numbers(numbers | extra)


def get_covered_numbers(numbers: set[int]) -> set[int]:
    return {n for low, high in to_ranges(sorted(numbers), 80) for n in range(low, high + 1)}


def try_verify_receipt(data: bytes) -> tuple[Receipt | None, str | None]:
    return capture_rule_error(lambda: verify_receipt(data, NETWORK, RECIPIENT, AUTHOR))


@given(receipts)
def test_valid_receipt_round_trips(receipt: Receipt) -> None:
    """RCPT-1, RCPT-14."""
    assert try_verify_receipt(peer_documents.sign_peer_document(receipt, LIBRARIAN)) == (
        receipt,
        None,
    )


SAMPLES_AND_VERIFIERS: dict[str, tuple[bytes, Any]] = {
    "receipt": (RECEIPT_DATA, lambda data: verify_receipt(data, NETWORK, RECIPIENT, AUTHOR)),
    "heartbeat": (HEARTBEAT_DATA, lambda data: verify_heartbeat(data, NETWORK, AUTHOR)),
    "card": (CARD_DATA, lambda data: verify_card(data, NETWORK, "core", CLUSTER)),
}


def try_verify(name: str, data: bytes) -> tuple[Any, str | None]:
    return capture_rule_error(lambda: SAMPLES_AND_VERIFIERS[name][1](data))


@given(st.sampled_from(sorted(SAMPLES_AND_VERIFIERS)), st.data())
def test_corrupted_peer_document_is_rejected_as_a_protocol_violation(
    name: str, data: st.DataObject
) -> None:
    """HB-3, RCPT-3, CARD-3."""
    good = SAMPLES_AND_VERIFIERS[name][0]
    bad = data.draw(mutated_bytes(good))
    verified, rule = try_verify(name, bad)
    assert (verified is None) == (rule is not None) == (bad != good)


@pytest.mark.slow
def test_peer_document_with_any_flipped_bit_is_rejected() -> None:
    """HB-3, RCPT-3, CARD-3."""
    for name, (good, _) in SAMPLES_AND_VERIFIERS.items():
        assert try_verify(name, good)[0] is not None
        for offset in range(len(good)):
            for bit in range(8):
                bad = good[:offset] + bytes((good[offset] ^ (1 << bit),)) + good[offset + 1 :]
                assert try_verify(name, bad)[0] is None


@given(st.sampled_from(sorted(SAMPLES_AND_VERIFIERS)), st.binary(max_size=100))
def test_random_bytes_are_rejected_as_a_peer_document(name: str, data: bytes) -> None:
    """HB-1, RCPT-1, CARD-1."""
    assert try_verify(name, data)[0] is None
