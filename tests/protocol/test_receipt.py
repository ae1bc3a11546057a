"""Receipt fields, coverage and ranges. Shared rules are in `test_peer_documents`."""

from __future__ import annotations

from typing import Any

import pytest

from soma_protocol import limits
from soma_protocol.canonical import encode
from soma_protocol.errors import RuleError
from soma_protocol.peer_documents import (
    Receipt,
    RefusedPage,
    StreamReceipt,
    to_ranges,
    verify_receipt,
)
from tests.support.samples import (
    AUTHOR,
    CORE,
    EPOCH,
    HASH,
    LIBRARIAN,
    NETWORK,
    RECEIPT,
    RECIPIENT,
    sign_with_overrides,
)

STREAM = {"key": CORE.key, "epoch": EPOCH, "audience": RECIPIENT, "received": 3, "processed": 2}


def verify_with(*streams: Any, **overrides: Any) -> Receipt:
    fields = {"streams": list(streams), **overrides}
    return verify_receipt(
        encode(sign_with_overrides(RECEIPT, LIBRARIAN, **fields)), NETWORK, RECIPIENT, AUTHOR
    )


def get_broken_rule(*streams: Any, **overrides: Any) -> str:
    with pytest.raises(RuleError) as caught:
        verify_with(*streams, **overrides)
    return caught.value.rule


def test_omitted_optional_receipt_fields_get_defaults() -> None:
    """RCPT-1."""
    (stream,) = verify_with(STREAM).streams
    assert (stream.head, stream.received_ranges, stream.refused, stream.damaged) == (
        None,
        (),
        (),
        (),
    )
    assert verify_with(earlier_epochs=None).streams == ()


@pytest.mark.parametrize(
    "overrides",
    [
        {"reader": "librarian"},
        {"author": 7},
        {"reader_epoch": "e"},
        {"seq": 0},
        {"seq": "1"},
        {"earlier_epochs": [EPOCH] * (limits.earlier_epochs_max + 1)},
        {"streams": {}},
        {"streams": [STREAM] * (limits.receipt_streams_max + 1)},
    ],
    ids=lambda overrides: repr(overrides)[:50],
)
def test_receipt_with_malformed_field_is_rejected(overrides: dict[str, Any]) -> None:
    """RCPT-1."""
    assert get_broken_rule(**overrides) == "RCPT-1"


@pytest.mark.parametrize(
    "overrides",
    [
        {"key": "k"},
        {"epoch": EPOCH + "a"},
        {"audience": "librarian"},
        {"received": -1},
        {"received": "3"},
        {"received": True},
        {"head": HASH[1:]},
        {"processed": -1},
        {"received_ranges": [[5]]},
        {"received_ranges": [[5, 6, 7]]},
        {"received_ranges": [5, 6]},
        {"received_ranges": [[0, 6]]},
        {"received_ranges": [[5, "6"]]},
        {"received_ranges": {}},
        {"received_ranges": [[n, n] for n in range(5, 135, 2)]},
        {"refused": [{"seq": 2}]},
        {"refused": [{"seq": 0, "rule": "PAGE-8"}]},
        {"refused": [{"seq": 2, "rule": "a\nb"}]},
        {"refused": [2]},
        {"refused": [{"seq": 2, "rule": ""}] * (limits.refused_max + 1)},
        {"damaged": [0]},
        {"damaged": ["4"]},
        {"damaged": [4] * (limits.damaged_max + 1)},
    ],
    ids=lambda overrides: repr(overrides)[:50],
)
def test_receipt_with_malformed_field_in_a_message_stream_entry_is_rejected(
    overrides: dict[str, Any],
) -> None:
    """RCPT-1."""
    verify_with(STREAM)
    assert get_broken_rule({**STREAM, **overrides}) == "RCPT-1"


@pytest.mark.parametrize("field", STREAM)
def test_receipt_with_missing_field_in_a_message_stream_entry_is_rejected(field: str) -> None:
    """RCPT-1."""
    assert (
        get_broken_rule({name: value for name, value in STREAM.items() if name != field})
        == "RCPT-1"
    )


@pytest.mark.parametrize(
    "overrides",
    [
        {"received_ranges": [[9, 5]]},
        {"received_ranges": [[3, 5]]},
        {"received_ranges": [[4, 5]]},
        {"received_ranges": [[1, 1]]},
        {"received_ranges": [[5, 6], [5, 6]]},
        {"received_ranges": [[8, 9], [5, 6]]},
        {"received_ranges": [[5, 6], [7, 8]]},
        {"received_ranges": [[5, 8], [7, 9]]},
        {"processed": 4},
    ],
    ids=repr,
)
def test_receipt_with_inconsistent_sequence_numbers_in_any_entry_is_rejected(
    overrides: dict[str, Any],
) -> None:
    """RCPT-14."""
    assert get_broken_rule({**STREAM, **overrides}) == "RCPT-14"
    assert get_broken_rule(STREAM, {**STREAM, **overrides}) == "RCPT-14"


def test_receipt_may_acknowledge_two_page_ranges_with_a_gap_of_one_page() -> None:
    """RCPT-14."""
    (stream,) = verify_with({**STREAM, "processed": 3, "received_ranges": [[5, 5], [7, 9]]}).streams
    assert stream.received_ranges == ((5, 5), (7, 9))


def make_stream_receipt(**overrides: Any) -> StreamReceipt:
    fields: dict[str, Any] = {**STREAM, **overrides}
    return StreamReceipt(**fields)


def test_receipt_acknowledges_pages_up_to_its_counter_and_in_its_listed_ranges() -> None:
    """RCPT-5."""
    stream = make_stream_receipt(received=3, received_ranges=((5, 5), (8, 10)))
    assert [seq for seq in range(1, 13) if stream.covers(seq)] == [1, 2, 3, 5, 8, 9, 10]
    assert not make_stream_receipt(received=0, processed=0).covers(1)


def test_page_refused_in_a_receipt_counts_as_acknowledged() -> None:
    """STREAM-7: the sender must not offer it again."""
    assert make_stream_receipt(received=3, refused=(RefusedPage(seq=2, rule="STREAM-2"),)).covers(2)


@pytest.mark.parametrize(
    ("numbers", "expected"),
    [
        ([], ()),
        ([7], ((7, 7),)),
        ([1, 2, 3], ((1, 3),)),
        ([2, 4, 5, 9], ((2, 2), (4, 5), (9, 9))),
    ],
)
def test_ascending_page_numbers_are_compressed_into_inclusive_ranges(
    numbers: list[int], expected: tuple[tuple[int, int], ...]
) -> None:
    """RCPT-5."""
    assert to_ranges(numbers) == expected


def test_receipt_with_too_many_page_ranges_keeps_only_the_lowest() -> None:
    """RCPT-1: omitted pages are offered again, which is harmless."""
    scattered = range(1, 4 * limits.receipt_ranges_max, 2)
    ranges = to_ranges(scattered)
    assert len(ranges) == limits.receipt_ranges_max
    assert ranges == tuple((number, number) for number in scattered)[: limits.receipt_ranges_max]
    assert to_ranges([1, 2, 4, 5, 7], 2) == ((1, 2), (4, 5))
    assert to_ranges([1, 2, 4, 5], 1) == ((1, 2),)


def test_compressing_numbers_into_ranges_stops_reading_input_at_the_maximum_range_count() -> None:
    """RCPT-1."""

    def holes() -> Any:
        yield from range(2, 100, 2)
        raise AssertionError("the iterator was read too far")

    assert len(to_ranges(holes(), 5)) == 5
