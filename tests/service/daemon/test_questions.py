"""The daemon ticks for a question without waiting for its schedule (RUN-150)."""

from __future__ import annotations

import pytest

from soma_protocol import limits
from soma_protocol.messages import Question
from soma_protocol.page import ALL
from tests.support import homes
from tests.support.daemon_loop import MINUTE_MS, LoopHarness
from tests.support.gossip import list_insight_ids, share
from tests.support.links import make_linked_clusters, read_inbox
from tests.support.network import Network, fail_always

pytestmark = pytest.mark.costly

FACT = "The kiln reaches 900 degrees."
QUESTION = Question(text="How many degrees does the kiln reach?")


def run_bridge(site: Network) -> None:
    for _ in range(2):
        site.clock.advance(2_000)
        site.tick("to-eu")


def test_asker_is_woken_by_the_report_and_by_a_late_match() -> None:
    site, region = make_linked_clusters("lab.eu", "eu")
    site.send("core", ALL, QUESTION)
    asker = LoopHarness(site, cron="0 0 1 7 *")
    inbox_sizes = []
    asker.actions = {
        1_000: lambda: run_bridge(site),
        6_000: lambda: inbox_sizes.append(len(read_inbox(asker.peer))),
        7_000: lambda: share(region, FACT),
        8_000: lambda: region.tick("ada"),
        9_000: lambda: run_bridge(site),
    }
    assert len(asker.run_for(2 * MINUTE_MS)) == 3
    assert inbox_sizes == [1]
    assert len(list_insight_ids(site)) == 1


def test_asker_is_woken_once_when_a_dead_bridge_is_overdue() -> None:
    site, _ = make_linked_clusters("lab.eu", "eu")
    site.send("core", ALL, QUESTION)
    asker = LoopHarness(site, cron="0 0 1 7 *")
    assert len(asker.run_for(limits.linked_wait_ms + 5 * MINUTE_MS)) == 2
    assert len(read_inbox(asker.peer)) == 1


def test_bridge_is_woken_once_when_the_level_above_is_overdue() -> None:
    site, _, _ = make_linked_clusters("lab.eu.top", "eu.top", "top")
    site.send("core", ALL, QUESTION)
    site.tick("core")
    run_bridge(site)
    assert len(LoopHarness(site, "to-eu", cron="0 0 1 7 *").run_for(10 * MINUTE_MS)) == 2


def test_question_crosses_after_an_outage_that_only_the_other_identity_has_noticed() -> None:
    site, region = make_linked_clusters("lab.eu", "eu")

    def ask_during_outage() -> None:
        site.send("core", ALL, QUESTION)
        site.tick("core")
        with region.inject_faults("to-lab", fail_always("unavailable")):
            site.tick("to-eu")

    upper = LoopHarness(region, "to-lab", cron="0 0 1 7 *")
    upper.actions = {5_000: ask_during_outage}
    upper.run_for(MINUTE_MS)
    assert len(homes.list_nodes(upper.peer, "question")) == 1
