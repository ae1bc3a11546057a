"""The contract of snapshots and batches, on every backend. See `soma_registry.batch`."""

from __future__ import annotations

from contextlib import suppress

import pytest

from soma_protocol.errors import HomeError, ShareUnavailableError
from soma_registry.batch import get_batching
from soma_registry.interface import Entry, Share
from tests.contract.rigs import Rig

pytestmark = pytest.mark.integration


def test_batch_reads_its_own_writes_and_keeps_their_order(share: Share) -> None:
    """SHARE-22."""
    batching = get_batching(share)
    outcomes: list[bool] = []
    with batching.snapshot(), batching.batch():
        share.make_folder("f")
        share.write("f/a", b"first")
        share.write("f/b", b"removed")
        assert share.read("f/a", 9) == b"first"
        share.remove("f/b")
        share.write("f/a", b"second")
        assert share.list_entries("f", 9) == [Entry("a", 6)]
        batching.after_batch(outcomes.append)
    assert outcomes == [True]
    assert not batching.has_deferred_writes()
    with batching.snapshot():
        assert share.list_entries("f", 9) == [Entry("a", 6)]


def test_nested_batch_is_durable_even_if_the_outer_one_fails(share: Share) -> None:
    """SHARE-22."""
    batching = get_batching(share)
    outcomes: list[bool] = []
    with suppress(HomeError), batching.batch():
        share.write("before", b"x")
        with batching.batch():
            share.write("nested", b"x")
        share.write("uncertain", b"x")
        batching.after_batch(outcomes.append)
        raise HomeError("the disk is full")
    share.write("later", b"x")
    names = share.list_names("", 9)
    assert names[:3] == ["before", "later", "nested"]
    assert outcomes == ["uncertain" in names]


def test_batch_during_an_outage_raises_and_is_not_sent_later(rig: Rig) -> None:
    """SHARE-22."""
    batching = get_batching(rig.share)
    outcomes: list[bool] = []

    def write_into_outage() -> None:
        with batching.batch():
            rig.share.write("early", b"x")
            batching.after_batch(outcomes.append)
            rig.set_gone(True)
            rig.share.write("late", b"x")

    with pytest.raises(ShareUnavailableError):
        write_into_outage()
    rig.set_gone(False)
    rig.share.write("next", b"x")
    names = rig.share.list_names("", 9)
    assert "late" not in names
    assert outcomes == ["early" in names]
