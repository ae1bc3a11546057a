"""Tests for the freshness of summaries that cross many links."""

from __future__ import annotations

from itertools import pairwise

import pytest

from peer.extensions.collective.regions.report import build_cluster_report
from peer.extensions.collective.summaries import fetch_summaries
from soma_protocol import DAY_MS, HOUR_MS
from soma_protocol.cache import enable_cache
from tests.support.links import make_linked_clusters

pytestmark = pytest.mark.integration


def test_cluster_six_links_away_is_stale_only_after_its_renewals_stop() -> None:
    """SUM-10."""
    with enable_cache(10_000):
        networks = make_linked_clusters(*"abcdefg")
        local = networks[0]

        def observe_farthest() -> str:
            local.tick("core")
            fetch_summaries(local.peers["core"])
            return build_cluster_report(local.peers["core"]).clusters[-1].summary

        states = []
        for _ in range(16):
            local.clock.advance(6 * HOUR_MS)
            states.append(observe_farthest())
            # Each bridge ticks just before the one that supplies it, which is the slowest order.
            for near, far in pairwise(networks):
                near.tick(f"to-{far.cluster}")
        assert states[-4:] == ["current"] * 4
        local.clock.advance(3 * DAY_MS)
        assert observe_farthest() == "stale"
