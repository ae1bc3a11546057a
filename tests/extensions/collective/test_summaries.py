"""Tests of summaries with hostile, silent and idle bridges.

The clusters `lab.eu` and `plant.eu` are linked to the region `eu`, and each has its own root. The
attacker holds both keys of the first bridge: `to-eu@lab.eu` and `to-lab@eu`.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import lru_cache, partial
from hashlib import sha256
from typing import Any

import pytest

from peer.bus.delivery.write_heartbeat import publish_heartbeat
from peer.extensions.collective.regions.report import ClusterStatus, build_cluster_report
from peer.extensions.collective.summaries import (
    fetch_summaries,
    list_summaries,
    load_own_summary,
)
from peer.extensions.collective.wire.limits import (
    bundle_bytes_max,
    summaries_max,
    summary_bytes_max,
    summary_topics_max,
)
from peer.extensions.collective.wire.summary import (
    SUMMARY,
    BundleEntry,
    Totals,
    encode_bundle,
)
from peer.home.storage import state_keys
from peer.membership.stewards.halts import sign_halt
from soma_protocol import DAY_MS, canonical, limits, wire
from soma_protocol.cache import enable_cache
from soma_protocol.governance.documents import Rule
from soma_protocol.messages import Alert, Insight
from soma_protocol.records import replace
from soma_protocol.signing import Signer, sign_envelope
from soma_registry import layout
from tests.support.homes import tasks as homes
from tests.support.links import add_bridge, copy_linked_clusters, revoke_key
from tests.support.network import Network

STRANGER = Signer(b"7" * 32)
INVENTED = Totals(clusters=1, members=99, alive=99)
MEMBERS = ("ada", "core")


class Region:
    """The three clusters, observed by `core@eu`."""

    def __init__(self, networks: list[Network]) -> None:
        self.networks = networks
        self.eu, self.lab, self.plant = networks
        self.observer = self.eu.peers["core"]

    def sync(self) -> None:
        for _ in range(4):
            self.eu.clock.advance(2_000)
            for network in self.networks:
                for name in sorted(network.peers):
                    network.tick(name)

    def observe(self) -> dict[str, ClusterStatus]:
        self.eu.tick("core")
        fetch_summaries(self.observer)
        return {row.name: row for row in build_cluster_report(self.observer).clusters}

    def forge(self, signer: Signer | None = None, **changes: Any) -> BundleEntry:
        """Sign a modified summary of `lab.eu`, by default with its bridge's real key."""
        bridge = self.lab.peers["to-eu"]
        signer = signer or bridge.signer
        self.eu.clock.advance(2_000)
        summary = load_own_summary(bridge)
        assert summary is not None
        fields = {"key": signer.key, "at": self.eu.clock.wall_ms()} | changes
        data = sign_envelope(SUMMARY, wire.dump(replace(summary, **fields)), [signer])
        return BundleEntry(cluster="lab.eu", summary=canonical.decode(data))

    def publish(self, *entries: BundleEntry, data: bytes = b"") -> dict[str, ClusterStatus]:
        """Publish a bundle as the attacker, and return the observer's view afterwards."""
        bridge = self.eu.peers["to-lab"]
        data = data or canonical.encode_unchecked({"summaries": list(map(wire.dump, entries))})
        bridge.share.write(layout.summaries_path("to-lab"), data)
        homes.set_value(
            bridge, state_keys.ANNOUNCED_BUNDLE_HASH["to-lab"], sha256(data).hexdigest()
        )
        publish_heartbeat(bridge, "idle")
        return self.observe()


@lru_cache
def build_template() -> list[Network]:
    names = ("eu", "lab.eu", "plant.eu")
    networks = [Network(MEMBERS, cluster=name, seed=i) for i, name in enumerate(names)]
    for network in networks[1:]:
        network.clock = networks[0].clock
        add_bridge(networks[0], network)
    Region(networks).sync()
    return networks


@pytest.fixture
def region() -> Iterator[Region]:
    with enable_cache(10_000):
        yield Region(copy_linked_clusters(build_template()))


@pytest.mark.costly
def test_forged_summaries_are_unverified_and_show_no_figures(region: Region) -> None:
    """SUM-1, SUM-2, SUM-3, SUM-4, SUM-5, SUM-10."""
    tampered = region.forge()
    tampered.summary["signed"]["totals"]["members"] = 99
    fractional = region.forge()
    fractional.summary["signed"]["extra"] = 0.5
    for entry in (
        tampered,
        fractional,
        region.forge(STRANGER),
        region.forge(region.lab.peers["ada"].signer, author="ada@lab.eu"),
        region.forge(author="to-eu@plant.eu"),
        region.forge(network=region.plant.network),
        region.forge(roster=99),
        region.forge(at=region.eu.clock.wall_ms() + 2 * DAY_MS),
        region.forge(topics=("tin",) * (summary_topics_max + 1)),
        region.forge(topics=("x" * summary_bytes_max,)),
    ):
        lab = region.publish(entry)["lab.eu"]
        assert (lab.summary, lab.health, lab.totals) == ("unverified", "unknown", None)
    assert region.publish(region.forge())["lab.eu"].summary == "current"


def test_bridge_can_neither_speak_for_nor_invent_nor_hide_a_cluster(region: Region) -> None:
    entry = region.forge(author="to-eu@plant.eu", network=region.plant.network, totals=INVENTED)
    names = ("plant.eu", "eu", "ghost.eu")
    rows = region.publish(*(replace(entry, cluster=name, via=("lab.eu",)) for name in names))
    members = {name: row.totals and row.totals["members"] for name, row in rows.items()}
    assert members == {"eu": 4, "lab.eu": None, "plant.eu": 3}
    assert rows["lab.eu"].summary == "missing"


@pytest.mark.integration
def test_older_summary_does_not_replace_newer_one_even_after_withdrawal(region: Region) -> None:
    """SUM-5."""
    older = region.forge()
    region.publish(region.forge(totals=Totals(critical=1)))
    for entries in ([older], [], [older]):
        assert region.publish(*entries)["lab.eu"].health == "critical"


def test_replayed_summary_is_stale_on_first_sight_and_left_out_of_totals(region: Region) -> None:
    recorded = region.forge()
    region.eu.clock.advance(3 * DAY_MS)
    rows = region.publish(recorded)
    assert (rows["lab.eu"].summary, rows["lab.eu"].health) == ("stale", "unknown")
    assert rows["eu"].region is not None
    assert (rows["eu"].region["clusters"], rows["eu"].region["uncounted"]) == (1, 2)


@pytest.mark.integration
def test_oversized_or_malformed_bundle_affects_only_its_own_link(region: Region) -> None:
    """SUM-6."""
    entry = wire.dump(region.forge())
    for data in (
        canonical.encode({"summaries": [entry], "padding": "x" * bundle_bytes_max}),
        canonical.encode({"summaries": [entry] * (summaries_max + 1)}),
        b"[" * 100_000,
        b"\xff",
    ):
        rows = region.publish(data=data)
        assert (rows["lab.eu"].summary, rows["plant.eu"].summary) == ("unverified", "current")


@pytest.mark.parametrize("padding", [1, 10_000])
def test_bundle_stays_within_limits_and_keeps_nearest_clusters(padding: int) -> None:
    summary = {"text": "x" * padding}
    far = [BundleEntry(cluster=f"c{i}.us", via=("us",), summary=summary) for i in range(400)]
    data = encode_bundle([*far, BundleEntry(cluster="us", summary=summary)])
    entries = canonical.decode(data)["summaries"]
    assert len(data) <= bundle_bytes_max
    assert 100 < len(entries) <= summaries_max
    assert entries[0]["cluster"] == "us"


@pytest.mark.integration
def test_revoked_bridge_no_longer_speaks_for_its_cluster(region: Region) -> None:
    add_bridge(region.eu, region.lab, "spare-")
    region.sync()
    region.observe()
    revoke_key(region.lab, region.lab.peers["to-eu"].signer.key)
    region.sync()
    assert region.publish(region.forge(totals=INVENTED))["lab.eu"].signer == "spare-eu@lab.eu"


@pytest.mark.integration
def test_idle_bridges_in_a_cycle_neither_read_nor_write_summaries(region: Region) -> None:
    add_bridge(region.lab, region.plant)
    region.sync()
    region.sync()
    for network, name in ((region.eu, "to-lab"), (region.lab, "to-plant"), (region.eu, "core")):
        region.eu.clock.advance(2_000)
        calls = network.record_calls(name, partial(network.tick_on_current_share, name))
        assert calls
        assert not [path for _, path in calls if "summaries" in path or "/links/" in path]
    region.eu.clock.advance(3 * DAY_MS)
    region.sync()
    assert region.observe()["lab.eu"].summary == "current"


@pytest.mark.integration
def test_summary_adds_up_spending_and_counts_silent_members(region: Region) -> None:
    now_ms = region.eu.clock.wall_ms()
    for network in (region.lab, region.plant):
        ada = network.peers["ada"]
        task = homes.add_task(ada, "a" * 26, "Write it.", now_ms)
        run_id = homes.start_run(ada, task, "claude", now_ms)
        homes.set_run_usage(ada, run_id, tokens=1_000, micro_usd=1_500_000)
    region.sync()
    del region.lab.peers["core"]
    region.eu.clock.advance(3 * DAY_MS)
    region.sync()
    rows = {name: row.to_json() for name, row in region.observe().items()}
    assert (rows["lab.eu"]["health"], rows["lab.eu"]["totals"]["alive"]) == ("degraded", 2)
    assert (rows["lab.eu"]["totals"]["cost"], rows["eu"]["region"]["cost"]) == (1.5, 3.0)


@pytest.mark.integration
def test_summary_omits_content_that_must_stay_in_the_cluster(region: Region) -> None:
    """SUM-9."""
    region.lab.sign_charter(Rule(effect="forward", kind="alert", verdict="forbidden"))
    region.plant.sign_charter(Rule(effect="forward", kind="summary", verdict="forbidden"))
    region.lab.send("ada", "all", Insight(text="we are buying", topics=("merger", "local")))
    region.lab.send("ada", "all", Insight(text="tin melts", topics=("tin",)))
    region.lab.send("ada", "all", Alert(text="the vault is open", severity="critical"))
    region.sync()
    rows = region.observe()
    assert (rows["lab.eu"].health, rows["lab.eu"].alerts) == ("critical", ())
    assert rows["plant.eu"].summary == "missing"
    assert [stored.summary.topics for stored in list_summaries(region.observer)] == [("tin",)]


@pytest.mark.integration
def test_halt_does_not_claim_to_bind_clusters_with_another_root(region: Region) -> None:
    sign_halt(region.eu.signing, "eu", "fire")
    region.sync()
    region.observe()
    [order] = build_cluster_report(region.observer).orders
    assert [entry.state for entry in order.clusters] == ["confirmed", "independent", "independent"]


@pytest.mark.integration
@pytest.mark.parametrize(
    "text", ["\u200b", " ", "\U0001f525" * 900], ids=["hidden", "blank", "long"]
)
def test_members_alert_cannot_invalidate_the_summary(region: Region, text: str) -> None:
    region.lab.send("ada", "all", Alert(text=text, severity="critical"))
    region.sync()
    assert region.observe()["lab.eu"].health == "critical"


@pytest.mark.integration
def test_members_exaggerated_spending_cannot_invalidate_the_summary(region: Region) -> None:
    now_ms = region.eu.clock.wall_ms()
    for name in MEMBERS:
        member = region.lab.peers[name]
        task = homes.add_task(member, "a" * 26, "Write it.", now_ms)
        run_id = homes.start_run(member, task, "claude", now_ms)
        homes.set_run_usage(member, run_id, tokens=limits.int_abs_max, micro_usd=1)
    region.sync()
    totals = region.observe()["lab.eu"].totals
    assert totals is not None
    assert totals["runs"] == 2
