"""In a hierarchy, knowledge goes up, and comes down when it is asked for."""

from __future__ import annotations

from unittest.mock import patch

import pytest

from peer.bus.mail.erase import erase_item
from peer.knowledge.insights.search import rank_insights
from peer.knowledge.questions.linked import PARTIAL, SEARCHED, find_search_report
from soma_protocol.messages import Dispute, Question, Retraction
from soma_protocol.page import ALL
from tests.support import homes
from tests.support.gossip import list_insight_ids, share, share_many
from tests.support.links import (
    add_bridge,
    list_holders,
    make_linked_clusters,
    publish_forgery,
    run_all_rounds,
)
from tests.support.network import Network, make_insight

pytestmark = pytest.mark.integration

CLUSTERS = ["mill.us.top", "us.top", "top", "eu.top", "dock.eu.top"]
FACT = "The kiln reaches 900 degrees."
QUESTION = "How many degrees does the kiln reach?"


@pytest.fixture
def tree() -> list[Network]:
    """Return the clusters on the way from one site over the top to another."""
    return make_linked_clusters(*CLUSTERS)


def settle(networks: list[Network], down: str = "") -> None:
    """Tick back and forth within seconds, without the bridge identities named in `down`."""
    for network in [*networks, *reversed(networks)] * 2:
        network.clock.advance(1_000)
        for name in sorted(network.peers.keys() - down.split(), reverse=True):
            network.tick(name)


def ask(network: Network, text: str = QUESTION) -> str:
    return network.send("core", ALL, Question(text=text)).ids[0]


def holds(network: Network, item_id: str) -> bool:
    return homes.get_node(network.peers["core"], item_id) is not None


def copy_fact(tree: list[Network]) -> str:
    """Bring a fact from the first cluster to the last, and close the question."""
    fact = share(tree[0], FACT)
    asked = ask(tree[-1])
    settle(tree)
    tree[-1].send("core", ALL, Retraction(reason="done"), re=asked)
    settle(tree)
    assert holds(tree[-1], fact)
    return fact


def test_only_the_insights_of_an_ancestor_go_down_unasked(tree: list[Network]) -> None:
    """LINK-120."""
    of_site, of_region, of_top = (share(network, FACT) for network in tree[:3])
    asked = ask(tree[1], "Is the gate open?")
    settle(tree)
    assert list_holders(tree, of_site) == list_holders(tree, of_region) == CLUSTERS[:3]
    assert list_holders(tree, of_top) == CLUSTERS
    assert list_holders(tree, asked) == CLUSTERS[1:3]


def test_question_rises_without_visits_and_brings_three_matches(
    tree: list[Network], monkeypatch: pytest.MonkeyPatch
) -> None:
    """LINK-35, LINK-121."""
    monkeypatch.setattr("soma_protocol.limits.question_visits_max", 1)
    share_many(tree[0], 10)
    for number in range(5):
        share(tree[0], f"Old kiln {number} reaches fewer degrees in winter.")
    fact = share(tree[0], FACT)
    settle(tree)
    for _ in range(2):
        asked = ask(tree[-1])
        settle(tree)
        assert holds(tree[-1], fact)
        assert len(list_insight_ids(tree[-1])) == 3
        assert find_search_report(tree[-1].peers["core"], asked) == SEARCHED


def test_late_match_comes_down_and_other_questions_are_not_searched(tree: list[Network]) -> None:
    """LINK-121."""
    for number in range(3):
        share(tree[0], f"Kiln {number} is blue.")
        ask(tree[-1], f"Is gate G{number} open?")
    ask(tree[-1])
    settle(tree)
    with patch("peer.knowledge.gossip.matching.rank_insights", wraps=rank_insights) as search:
        fact = share(tree[0], FACT)
        settle(tree)
    assert holds(tree[-1], fact)
    assert [call.args[1] for call in search.call_args_list] == [QUESTION] * 2


def test_expired_question_brings_nothing(tree: list[Network]) -> None:
    ask(tree[-1])
    settle(tree)
    run_all_rounds(tree, 1, hours=8 * 24)
    fact = share(tree[0], FACT)
    settle(tree)
    assert list_holders(tree, fact) == CLUSTERS[:3]


def test_private_and_forged_insights_take_no_place_among_the_matches() -> None:
    mill, top, dock = networks = make_linked_clusters("mill.top", "top", "dock.top")
    for number in range(4):
        share(top, f"secret valves {number}", topics=("local",))
        publish_forgery(
            top.peers["to-mill"], "ada@mill.top", make_insight(f"secret valves {number}")
        )
    fact = share(mill, "Most of the valves in the old hall stick in winter.")
    ask(dock, "secret valves?")
    settle(networks)
    assert list_insight_ids(dock) == {fact}


def test_region_answers_alone_while_its_bridge_is_down() -> None:
    mill, region, dock = networks = make_linked_clusters("mill.eu.top", "eu.top", "dock.eu.top")
    top = Network(("ada",), cluster="top", seed=9)
    top.clock = region.clock
    add_bridge(region, top)
    fact = share(mill, FACT)
    asked = ask(dock)
    settle(networks, down="to-top")
    assert not holds(dock, fact)
    dock.clock.advance(180_000)
    settle(networks, down="to-top")
    assert holds(dock, fact)
    assert not find_search_report(dock.peers["core"], asked)
    settle([top, *networks])
    assert find_search_report(dock.peers["core"], asked) == SEARCHED


def test_corrections_follow_only_copies_and_need_no_budget(
    tree: list[Network], monkeypatch: pytest.MonkeyPatch
) -> None:
    """LINK-122."""
    mill, *_, dock = tree
    other = share(mill, "The gate is blue.")
    chain = [copy_fact(tree)]
    monkeypatch.setattr("peer.knowledge.gossip.link.get_forwarding_budget", lambda *_: 0)
    for number in range(8):
        chain.append(share(mill, f"Now {number}.", supersedes=(chain[-1],)))
    followers = [
        share(mill, "Not at all.", "core", supersedes=(chain[-1],)),
        *mill.send("core", ALL, Dispute(reason="measured"), re=chain[-1]).ids,
        *dock.send("core", ALL, Dispute(reason="too hot"), re=chain[0]).ids,
    ]
    uncopied = share(mill, "The gate is red.", supersedes=(other,))
    settle(tree)
    followers += mill.send("ada", ALL, Retraction(reason="sold"), re=chain[-1]).ids
    settle(tree)
    for item_id in chain + followers:
        assert list_holders(tree, item_id) == CLUSTERS
    assert list_holders(tree, uncopied) == CLUSTERS[:3]
    erase_item(mill.peers["ada"], chain[0])
    settle(tree)
    assert list_holders(tree, chain[0]) == []


def test_flood_of_revisions_needs_budget(monkeypatch: pytest.MonkeyPatch) -> None:
    """LINK-122."""
    mill, top = networks = make_linked_clusters("mill.top", "top")
    fact = share(mill, FACT)
    settle(networks)
    monkeypatch.setattr("soma_protocol.limits.author_daily_max", 1)
    monkeypatch.setattr("peer.knowledge.gossip.link.get_forwarding_budget", lambda *_: 0)
    for number in range(12):
        share(mill, f"Now {number}.", supersedes=(fact,))
    settle(networks)
    assert len(list_insight_ids(top)) == 1 + 8


def test_second_bridge_corrects_the_copy_of_one_that_is_down() -> None:
    """LINK-122."""
    mill, top, dock = networks = make_linked_clusters("mill.top", "top", "dock.top")
    fact = copy_fact(networks)
    revision = share(mill, "It was sold.", supersedes=(fact,))
    add_bridge(top, dock, "also-")
    settle([mill])
    for _ in range(2):
        top.tick_alone("also-dock")
        dock.tick("also-top")
    dock.tick("core")
    assert holds(dock, revision)


@pytest.mark.parametrize("index", [0, 3], ids=["upward", "downward"])
def test_no_copy_outlives_an_erasure_after_its_bridge_was_replaced(
    tree: list[Network], index: int
) -> None:
    """LINK-123."""
    fact = copy_fact(tree)
    kept = share(tree[0], "The gate is blue.")
    ask(tree[-1], "Is the gate blue?")
    settle(tree)
    pair = tree[index : index + 2]
    for network, other in (pair, pair[::-1]):
        name = "to-" + other.cluster.partition(".")[0]
        del network.roles[name], network.peers[name]
    erase_item(tree[0].peers["ada"], fact)
    add_bridge(pair[0], pair[1], "new-")
    settle(tree)
    settle(tree)
    assert not [network.cluster for network in tree if holds(network, fact)]
    assert all(holds(network, kept) for network in tree)


@pytest.mark.parametrize(("members_max", "expected"), [(1_000, 3 * 7), (2, 2 * 7)])
def test_upward_budget_grows_with_the_members_up_to_a_limit(
    monkeypatch: pytest.MonkeyPatch, members_max: int, expected: int
) -> None:
    """LINK-124."""
    mill, top = networks = make_linked_clusters("mill.top", "top")
    for name in ("link_daily_max", "cluster_daily_max", "link_members"):
        monkeypatch.setattr(f"soma_protocol.limits.{name}", 1)
    monkeypatch.setattr("soma_protocol.limits.link_members_max", members_max)
    share_many(mill, 30)
    settle(networks)
    assert len(list_insight_ids(top)) == expected


def test_matches_beyond_the_budget_are_reported_and_come_later() -> None:
    mill, _, dock = networks = make_linked_clusters("mill.top", "top", "dock.top")
    fact = share(mill, FACT)
    settle(networks)
    asked = ask(dock)
    with patch(
        "peer.knowledge.gossip.link.get_forwarding_budget", lambda _, source: 9 * (source != "top")
    ):
        settle(networks)
    assert find_search_report(dock.peers["core"], asked) == PARTIAL
    assert not holds(dock, fact)
    run_all_rounds(networks, 3, hours=12)
    assert holds(dock, fact)


@pytest.mark.parametrize(("count", "site"), [(1, 3), (20, 3), (3, 0)])
def test_stuffer_leaves_a_place_for_the_truth(tree: list[Network], count: int, site: int) -> None:
    """LINK-125. The truth comes last, from another cluster or from the stuffer's own."""
    question = "How many degrees does the big old northern kiln reach?"
    yard = Network(("ada", "core"), cluster="yard.eu.top", seed=9)
    yard.clock = tree[0].clock
    add_bridge(tree[3], yard)
    networks = [*tree[:3], yard, *tree[3:]]
    for number in range(count):
        author = "ada" if site and number % 2 else "core"
        share(networks[site], f"{question} {number}.", author)
    ask(tree[-1], question)
    settle(networks)
    fact = share(tree[0], FACT)
    settle(networks)
    assert holds(tree[-1], fact)


@pytest.mark.parametrize(("critic", "arrives"), [(0, False), (1, False), (3, True)])
def test_third_site_cannot_withhold_a_match(critic: int, *, arrives: bool) -> None:
    """LINK-126. The author's own cluster and the region can."""
    mill, top, dock = make_linked_clusters("mill.top", "top", "dock.top")
    yard = Network(("core",), cluster="yard.top", seed=9)
    yard.clock = top.clock
    add_bridge(top, yard)
    networks = [mill, top, dock, yard]
    fact = copy_fact([mill, top, yard])
    networks[critic].send("core", ALL, Dispute(reason="no"), re=fact)
    settle(networks)
    ask(dock)
    settle(networks)
    assert holds(dock, fact) == arrives


def test_site_cannot_push_insights_into_another_as_corrections() -> None:
    """LINK-126."""
    mill, top, dock = networks = make_linked_clusters("mill.top", "top", "dock.top")
    notice = share(top, FACT)
    settle(networks)
    share(mill, "Buy from us.", "core", supersedes=(notice,))
    settle(networks)
    assert list_insight_ids(dock) == {notice}


def test_site_cannot_push_insights_into_another_in_the_name_of_an_ancestor() -> None:
    """LINK-126."""
    _, region, dock = networks = make_linked_clusters("mill.eu.top", "eu.top", "dock.eu.top")
    publish_forgery(region.peers["to-mill"], "ada@top", make_insight(FACT), ("a@mill.eu.top",))
    settle(networks)
    assert list_insight_ids(region)
    assert not list_insight_ids(dock)


def test_site_cannot_claim_the_name_of_a_site_in_another_region() -> None:
    """LINK-127."""
    networks = make_linked_clusters("mill.us.top", "yard.top", "top", "dock.top")
    lie = share(networks[0], "The kiln reaches 5 degrees.")
    settle(networks)
    mill, region = make_linked_clusters("mill.us.top", "us.top", seed=20)
    mill.clock.advance(networks[0].clock.wall_ms() - mill.clock.wall_ms())
    add_bridge(region, networks[2])
    fact = share(mill, FACT)
    ask(networks[-1])
    settle([mill, region, *networks[2:]])
    assert (holds(networks[-1], fact), holds(networks[-1], lie)) == (True, False)
