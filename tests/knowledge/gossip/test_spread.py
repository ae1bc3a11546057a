"""Tests for the speed, completeness and order of gossip over several hops."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from peer.bus.mail.send import send_items
from soma_protocol import DAY_MS, HOUR_MS
from soma_protocol.messages import Alert, Dispute, Endorsement, Insight, Question
from soma_protocol.page import ALL
from tests.support import homes
from tests.support.gossip import (
    assert_nothing_leaked,
    list_insight_ids,
    share,
    share_invalid_insights,
    share_many,
    small_budget,
)
from tests.support.links import (
    add_bridge,
    make_linked_clusters,
    read_inbox,
    run_all_rounds,
)
from tests.support.network import Network

__all__ = ["small_budget"]

FIRE = Alert(text="the kiln is on fire", severity="critical")


def count_worst_rounds(networks: list[Network], has_arrived: Callable[[], object]) -> int:
    """Count the rounds until an item arrives, if every peer ticks just before its source does."""
    lab, region, plant = networks
    for number in range(1, 10):
        lab.clock.advance(6 * HOUR_MS - 1_000)  # Schedulers are not exact.
        plant.run_rounds(hours=0, only=("core", "ada", "to-eu"))
        region.run_rounds(hours=0, only=("to-plant", "core", "ada", "to-lab"))
        lab.run_rounds(hours=0, only=("to-eu", "core", "ada"))
        if has_arrived():
            return number
    pytest.fail("the item never arrived")


@pytest.mark.integration
def test_each_hop_of_an_insight_takes_one_round() -> None:
    lab, _, plant = networks = make_linked_clusters("lab", "eu", "plant")
    insight = share(lab, "the valve sticks")
    assert count_worst_rounds(networks, lambda: insight in list_insight_ids(plant)) == 3


@pytest.mark.parametrize("side", [0, 1])
@pytest.mark.integration
def test_tick_of_either_identity_forwards_in_both_directions(side: int) -> None:
    lab, region = networks = make_linked_clusters("lab", "eu")
    lab.send("ada", "core@eu", "out")
    region.send("ada", "core@lab", "in")
    networks[side].tick(("to-eu", "to-lab")[side])
    for network, text in ((lab, "in"), (region, "out")):
        network.tick("core")
        assert [message.text for message in read_inbox(network.peers["core"])] == [text]


@pytest.mark.costly
@pytest.mark.parametrize(
    ("depths", "crosses"), [((1,), True), ((0,), False), ((1, 1), False)], ids=str
)
def test_dispute_of_a_person_or_of_two_agents_holds_an_insight(
    depths: tuple[int, ...], crosses: bool
) -> None:
    """An item with a depth is automatic, like an agent's rating."""
    lab = Network(("ada", "core", "scout"), cluster="lab")
    region = Network(("core",), cluster="eu", seed=2)
    insight = share(lab, "the valve sticks")
    lab.run_rounds(1)
    for name, depth in zip(("core", "scout"), depths, strict=False):
        send_items(lab.peers[name], [ALL], [Dispute(reason="no")], re=insight, depth=depth)
    add_bridge(lab, region)
    run_all_rounds([lab, region], 3)
    assert (insight in list_insight_ids(region)) == crosses


@pytest.mark.integration
def test_flood_of_new_identities_leaves_budget_for_an_established_author(small_budget: int) -> None:
    """LINK-28."""
    newcomers = [f"new{number}" for number in range(small_budget + 1)]
    lab = Network(("ada", *newcomers), cluster="lab")
    region = Network(("core",), cluster="eu", seed=2)
    add_bridge(lab, region)
    run_all_rounds([lab, region], 1)
    share(lab, "the valve sticks")
    lab.tick("to-eu")
    lab.clock.advance(DAY_MS)
    for name in newcomers:
        share(lab, f"noise of {name}", name)
    run_all_rounds([lab, region], 1)
    facts = share_many(lab, small_budget // 4)
    run_all_rounds([lab, region], 1)
    assert facts <= list_insight_ids(region)


@pytest.mark.integration
def test_new_links_backfill_only_valid_insights_over_two_hops() -> None:
    """LINK-23."""
    lab, region, plant = networks = [
        make_linked_clusters(name, seed=seed)[0] for seed, name in enumerate(("lab", "eu", "plant"))
    ]
    valid = {share(lab, "new advice", supersedes=(share(lab, "secret old advice"),))}
    lab.run_rounds(12, hours=120)  # The original pages expire.
    share_invalid_insights(lab)
    lab.send("ada", ALL, Question(text="an old question"))
    send_items(lab.peers["ada"], [ALL], [FIRE])
    region.clock = plant.clock = lab.clock
    add_bridge(lab, region)
    run_all_rounds([lab, region], 4)
    add_bridge(region, plant)
    run_all_rounds(networks, 2)
    for network in (region, plant):
        assert list_insight_ids(network) == valid
        assert not read_inbox(network.peers["core"])
        assert not homes.list_nodes(network.peers["core"], "question")
        assert_nothing_leaked(network)


@pytest.mark.costly
def test_insight_from_a_cluster_that_is_no_longer_linked_is_not_backfilled() -> None:
    lab, region = make_linked_clusters("lab", "eu")
    insight = share(lab, "the valve sticks")
    run_all_rounds([lab, region], 3)
    [plant] = make_linked_clusters("plant", seed=5)
    plant.clock = lab.clock
    add_bridge(region, plant)
    region.tick_alone("to-plant")
    assert homes.get_node(region.peers["to-plant"], insight)
    region.roles.pop("to-lab")
    region.sign_roster(region.members())
    run_all_rounds([region, plant], 3)
    assert not list_insight_ids(plant)


@pytest.mark.costly
def test_backfill_starts_with_endorsed_insights_and_leaves_room_for_new_ones(
    small_budget: int,
) -> None:
    """LINK-23."""
    [lab] = make_linked_clusters("lab")
    [region] = make_linked_clusters("eu", seed=2)
    share_many(lab, 2 * small_budget)
    best = share(lab, "the valve sticks")
    lab.send("core", ALL, Endorsement(), re=best)
    region.clock = lab.clock
    add_bridge(lab, region)
    run_all_rounds([lab, region], 4)
    fresh = share(lab, "the pump leaks")
    run_all_rounds([lab, region], 3)
    assert {best, fresh} < list_insight_ids(region)
    assert len(list_insight_ids(region)) == small_budget // 2


@pytest.mark.integration
def test_full_link_forwards_the_best_endorsed_first_and_the_rest_later(
    small_budget: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    lab = Network(("ada", "core", "liar", "new1", "new2"), cluster="lab")
    [region] = make_linked_clusters("eu", seed=2)
    region.clock = lab.clock
    add_bridge(lab, region)
    for author, verdict in (("core", Endorsement()), ("liar", Dispute(reason="it is false"))):
        lab.send("to-eu", ALL, verdict, re=share(lab, "a test", author, topics=("local",)))
    run_all_rounds([lab, region], 2)
    budget = 0
    monkeypatch.setattr("peer.knowledge.gossip.link.get_forwarding_budget", lambda *_: budget)
    noise = share_many(lab, 5)
    ranking: list[str] = []
    for endorsers in (["liar"], ["new1"], ["new1", "new2"], ["core"], ["to-eu"]):
        ranking.insert(0, share(lab, f"endorsed by {endorsers}"))
        for endorser in endorsers:
            lab.send(endorser, ALL, Endorsement(), re=ranking[0])
    run_all_rounds([lab, region], 3)
    for budget in range(5):
        run_all_rounds([lab, region], 1)
        assert list_insight_ids(region) == set(ranking[:budget])
    for _ in range(8):
        lab.clock.advance(8 * DAY_MS)
        run_all_rounds([lab, region], 1)
    assert list_insight_ids(region) == noise | set(ranking)


@pytest.mark.integration
def test_revision_crosses_a_full_link(small_budget: int) -> None:
    """LINK-12."""
    lab, region = networks = make_linked_clusters("lab", "eu")
    [first] = lab.send("ada", ALL, Insight(text="the gasket leaks")).ids
    run_all_rounds(networks, 2)
    noise = share_many(lab, small_budget + 2)
    run_all_rounds(networks, 2)
    [revision] = lab.send("ada", ALL, Insight(text="it was the hose", supersedes=(first,))).ids
    run_all_rounds(networks, 2)
    assert revision in list_insight_ids(region)
    assert noise - list_insight_ids(region)
