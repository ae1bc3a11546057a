"""Tests for gossiping published knowledge between clusters over bridges."""

from __future__ import annotations

import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from peer.bus.delivery.local_epochs import load_epoch_history, start_new_epoch
from peer.bus.mail.erase import erase_item
from peer.bus.mail.mailbox import Mailbox
from peer.bus.mail.send import send_items
from peer.bus.mail.trace import build_trace
from peer.home.local_peer import LocalPeer
from peer.knowledge.insights.beliefs import Beliefs
from peer.membership.stewards.halts import sign_halt
from soma_protocol import canonical
from soma_protocol.governance.documents import Rule
from soma_protocol.messages import (
    Dispute,
    Endorsement,
    Insight,
    Question,
    Relay,
    Retraction,
)
from soma_protocol.opinion import Opinion
from soma_protocol.page import ALL
from tests.simulation.simulator.drive import Killed
from tests.support import homes
from tests.support.faulty_share import Fault
from tests.support.links import add_bridge, make_linked_clusters, run_all_rounds
from tests.support.network import Network

REPOSITORY = Path(__file__).parents[3]


def get_opinion(peer: LocalPeer, insight_id: str) -> Opinion:
    """Return a peer's computed opinion of an insight."""
    node = homes.get_node(peer, insight_id)
    assert node is not None
    return (
        Beliefs(peer.home, peer.address, peer.clock.wall_ms())
        .compute_beliefs([node])[insight_id]
        .opinion
    )


@pytest.mark.integration
def test_insight_is_forwarded_across_two_bridges_with_its_original_author() -> None:
    """LINK-2, STREAM-6."""
    lab, region, plant = make_linked_clusters("lab", "eu", "plant")
    [insight_id] = lab.send("ada", "all", Insight(text="the valve sticks below 4 °C")).ids
    run_all_rounds([lab, region, plant], 8)
    node = homes.get_node(plant.peers["core"], insight_id)
    assert node is not None
    assert (node.author, node.text) == ("ada@lab", "the valve sticks below 4 °C")
    assert not plant.quarantined("core")
    core = plant.peers["core"]
    route = build_trace(core.home, core.identity, homes.get_message(core, insight_id)).route
    assert route == ("ada@lab", "to-lab@eu", "to-eu")


def publish_insight(network: Network, author: str, text: str) -> str:
    """Publish an insight and return its id."""
    [insight_id] = network.send(author, "all", Insight(text=text)).ids
    return insight_id


@pytest.mark.integration
def test_dispute_from_remote_cluster_is_forwarded_back_to_the_author() -> None:
    lab, region = make_linked_clusters("lab", "eu")
    insight = publish_insight(lab, "ada", "grease keeps the valve free")
    run_all_rounds([lab, region], 6)
    region.send("core", "all", Dispute(reason="grease froze at −20 °C"), re=insight)
    run_all_rounds([lab, region], 4)
    assert [edge.author for edge in homes.list_incoming_links(lab.peers["ada"], insight)] == [
        "core@eu"
    ]


@pytest.mark.integration
def test_broadcast_question_is_answered_from_another_cluster() -> None:
    lab, region = make_linked_clusters("lab", "eu")
    publish_insight(region, "core", "pump seven leaks when the gasket is dry")
    [question_id] = lab.send("ada", "all", Question(text="why does pump seven leak?")).ids
    run_all_rounds([lab, region], 10)
    answers = [
        answer
        for answer in homes.list_nodes(lab.peers["ada"], "answer")
        if question_id in str(answer.data)
    ]
    assert [answer.author for answer in answers] == ["core@eu"]
    assert "gasket" in answers[0].text
    assert [answer.author for answer in lab.messages("ada")] == ["core@eu"]
    ada = lab.peers["ada"]
    (message,) = Mailbox(ada.home, ada.identity).to_messages(homes.list_inbox(ada))
    assert message.details["via"] == ["to-eu"], "the answer names its bridge"


@pytest.mark.integration
def test_answer_reaches_the_inbox_of_an_asker_that_is_the_bridge() -> None:
    lab, region = make_linked_clusters("lab", "eu")
    publish_insight(region, "core", "pump seven leaks when the gasket is dry")
    lab.send("to-eu", "all", Question(text="why does pump seven leak?"))
    run_all_rounds([lab, region], 10)
    assert "core@eu" in [answer.author for answer in lab.messages("to-eu")]


@pytest.mark.integration
def test_erasure_is_forwarded_to_every_cluster_that_has_the_item() -> None:
    """LINK-9."""
    lab, region, plant = make_linked_clusters("lab", "eu", "plant")
    erased_ids = lab.send("ada", "all", Insight(text="the code is 4711")).ids
    surviving_id = publish_insight(lab, "ada", "b")
    run_all_rounds([lab, region, plant], 8)
    assert homes.get_node(plant.peers["core"], erased_ids[0])
    erase_item(lab.peers["ada"], erased_ids[0])
    run_all_rounds([lab, region, plant], 4)
    for network in (lab, region, plant):
        for peer in network.peers.values():
            assert homes.get_node(peer, erased_ids[0]) is None
            assert homes.get_node(peer, surviving_id)


@pytest.mark.costly
def test_nothing_is_forwarded_by_member_without_link_role() -> None:
    """LINK-1."""
    lab, region = make_linked_clusters("lab", "eu")
    region.roles["to-lab"] = ()
    region.sign_roster(region.members())
    insight = publish_insight(lab, "ada", "trust me")
    run_all_rounds([lab, region], 6)
    assert homes.get_node(region.peers["core"], insight) is None
    assert not region.quarantined("core")


@pytest.mark.integration
def test_two_bridges_do_not_forward_the_same_item_twice() -> None:
    """LINK-3."""
    lab, region = make_linked_clusters("lab", "eu")
    add_bridge(lab, region, "second-")
    run_all_rounds([lab, region], 2)
    insights = {publish_insight(lab, "ada", f"fact {number}") for number in range(5)}
    run_all_rounds([lab, region], 6)
    assert {node.id for node in homes.list_nodes(region.peers["core"], "insight")} == insights
    assert len([peer for peer in region.peers.values() if homes.has_published(peer)]) == 1


@pytest.mark.integration
def test_bridge_forwards_nothing_while_it_is_halted_in_the_source_cluster() -> None:
    """LINK-8."""
    lab, region = make_linked_clusters("lab", "eu")
    sign_halt(lab.signing, "to-eu@lab", "")
    insight = publish_insight(lab, "ada", "it is quiet here")
    run_all_rounds([lab, region], 6)
    assert homes.get_node(region.peers["core"], insight) is None
    lab.resume_all()
    run_all_rounds([lab, region], 6)
    assert homes.get_node(region.peers["core"], insight)


@pytest.mark.costly
def test_insight_with_local_topic_or_forbidden_by_charter_is_not_forwarded() -> None:
    """LINK-10."""
    lab, region = make_linked_clusters("lab", "eu")
    [local_id] = lab.send(
        "ada", ALL, Insight(text="the key is under the mat", topics=("local",))
    ).ids
    lab.sign_charter(Rule(effect="forward", kind="insight", verdict="forbidden"))
    run_all_rounds([lab, region], 1)
    forbidden_id = publish_insight(lab, "ada", "we are short of money")
    run_all_rounds([lab, region], 6)
    assert homes.list_nodes(region.peers["core"], "insight") == []
    assert {node.id for node in homes.list_nodes(lab.peers["core"], "insight")} == {
        local_id,
        forbidden_id,
    }


@pytest.mark.integration
def test_many_endorsements_forwarded_by_one_bridge_are_outweighed_by_two_local_disputes() -> None:
    """LINK-6."""
    lab = Network([f"liar{number}" for number in range(8)], cluster="lab", seed=3)
    region = Network(("ada", "core", "scout"), cluster="eu", seed=4)
    add_bridge(lab, region)
    run_all_rounds([lab, region], 2)
    insight = publish_insight(lab, "liar0", "the moon is a cheese")
    for number in range(1, 8):
        lab.send(f"liar{number}", ALL, Endorsement(), re=insight)
    run_all_rounds([lab, region], 6)
    believed = get_opinion(region.peers["core"], insight)
    region.send("ada", ALL, Dispute(reason="it is rock"), re=insight)
    region.send("scout", ALL, Dispute(reason="people were there"), re=insight)
    run_all_rounds([lab, region], 2)
    assert believed.certainty < 0.7
    assert get_opinion(region.peers["core"], insight).certainty < 0.5


@pytest.mark.integration
def test_remote_author_loses_earned_trust_after_changing_key() -> None:
    """LINK-20."""
    lab, region = make_linked_clusters("lab", "eu")
    first_insight = publish_insight(lab, "ada", "the sky is blue")
    core = region.peers["core"]
    run_all_rounds([lab, region], 6)
    for _ in range(6):
        region.send("core", ALL, Endorsement(), re=first_insight)
        insight = publish_insight(lab, "ada", f"fact {_}")
        run_all_rounds([lab, region], 6)
        region.send("core", ALL, Endorsement(), re=insight)
    before = get_opinion(core, insight).certainty
    lab.rekey("ada")
    run_all_rounds([lab, region], 1)
    after = publish_insight(lab, "ada", "and so is the sea")
    run_all_rounds([lab, region], 6)
    assert get_opinion(core, after).certainty < before


@pytest.mark.integration
def test_bridge_killed_during_tick_forwards_all_items_after_restart() -> None:
    """LINK-3."""
    for call in (3, 20, 24, 28):
        lab, region = make_linked_clusters("lab", "eu")
        insights = {publish_insight(lab, "ada", f"fact {number}") for number in range(3)}
        run_all_rounds([lab], 1)
        with suppress(Killed):
            region.clock.advance(30 * 3_600_000)
            region.tick("to-lab", Fault(name="kill_after", at=call))
        region.restart("to-lab").linked["lab"] = lab.peers["to-eu"]
        run_all_rounds([lab, region], 6)
        nodes = homes.list_nodes(region.peers["core"], "insight")
        assert sorted(node.id for node in nodes) == sorted(insights)


@pytest.mark.integration
def test_bridge_keeps_forwarding_after_it_is_restored_from_backup() -> None:
    """LINK-3."""
    lab, region = make_linked_clusters("lab", "eu")
    backup = lab.backup("to-eu")
    publish_insight(lab, "core", "it is cold")
    publish_insight(lab, "core", "it is wet")
    run_all_rounds([lab, region], 6)
    restored = lab.restart("to-eu", backup)
    start_new_epoch(
        backup,
        load_epoch_history(restored.share, restored.identity),
        restored.clock,
        restored.entropy,
    )
    region.peers["to-lab"].linked["lab"] = restored
    restored.linked["eu"] = region.peers["to-lab"]
    publish_insight(lab, "ada", "it is dark")
    run_all_rounds([lab, region], 6)
    assert len(homes.list_nodes(region.peers["core"], "insight")) == 3


@pytest.mark.costly
def test_large_batch_of_insights_is_forwarded_completely_to_linked_cluster() -> None:
    """LINK-11."""
    lab, region = make_linked_clusters("lab", "eu")
    insights = [Insight(text=f"{number} " + "long " * 2_000) for number in range(12)]
    ids = send_items(lab.peers["ada"], [ALL], insights).ids
    run_all_rounds([lab, region], 6)
    assert {node.id for node in homes.list_nodes(region.peers["core"], "insight")} == set(ids)


@pytest.mark.costly
def test_insights_forwarded_beyond_a_bridges_budget_are_quarantined(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """LINK-12."""
    lab, region = make_linked_clusters("lab", "eu")
    monkeypatch.setattr("soma_protocol.limits.link_daily_max", 1)
    monkeypatch.setattr("peer.knowledge.gossip.ingest.INGEST_BUDGET_DAYS", 8)
    ids = send_items(
        lab.peers["ada"], [ALL], [Insight(text=f"noise {index}") for index in range(9)]
    ).ids
    run_all_rounds([lab, region], 5)
    assert len(homes.list_nodes(region.peers["core"], "insight")) == 7
    monkeypatch.setattr("peer.knowledge.gossip.link.get_forwarding_budget", lambda *_: 100)
    run_all_rounds([lab, region], 3)
    assert len(homes.list_nodes(region.peers["to-lab"], "insight")) == len(ids)
    assert len(homes.list_nodes(region.peers["core"], "insight")) == 7
    assert "LINK-12" in region.quarantine_rules("core")


@pytest.mark.integration
def test_items_from_bridge_with_bad_reputation_are_not_forwarded_further() -> None:
    """Otherwise a hostile bridge could evade its reputation by inventing authors (REP-1)."""
    lab, region, plant = networks = make_linked_clusters("lab", "eu", "plant")
    lie = publish_insight(lab, "ada", "the bridge is closed")
    run_all_rounds([lab, region], 4)
    region.send("to-plant", ALL, Dispute(reason="I crossed it"), re=lie)
    run_all_rounds(networks, 1)
    other = publish_insight(lab, "core", "so is the tunnel")
    run_all_rounds(networks, 8)
    assert homes.get_node(region.peers["core"], other)
    assert not homes.get_node(plant.peers["core"], other)


@pytest.mark.integration
def test_insights_by_peer_that_endorsed_only_false_insights_are_not_forwarded() -> None:
    """Otherwise a group of liars would lose reputation and still be forwarded (REP-1)."""
    lab, region = make_linked_clusters("lab", "eu")
    lies = [publish_insight(lab, "core", f"lie {number}") for number in range(3)]
    run_all_rounds([lab], 1)
    for lie in lies:
        lab.send("ada", ALL, Endorsement(), re=lie)
    run_all_rounds([lab], 5)
    for lie in lies:
        lab.send("to-eu", ALL, Dispute(reason="no"), re=lie)
    run_all_rounds([lab], 1)
    insight = publish_insight(lab, "ada", "one more")
    run_all_rounds([lab, region], 6)
    assert homes.get_node(lab.peers["to-eu"], insight)
    assert not homes.get_node(region.peers["core"], insight)


@pytest.mark.integration
def test_disputing_an_insight_lowers_trust_in_its_author_endorsers_and_bridge() -> None:
    """A peer that takes a side after the local dispute gains nothing (REP-1)."""
    lab, region = make_linked_clusters("lab", "eu")
    core = region.peers["core"]
    insight = publish_insight(lab, "ada", "the bridge is closed")
    run_all_rounds([lab, region], 6)
    region.send("ada", ALL, Endorsement(), re=insight)
    run_all_rounds([region], 5)
    region.send("core", ALL, Dispute(reason="I crossed it"), re=insight)
    region.add_peer("late")
    region.sign_roster(region.members() | {"late": {region.peers["late"].signer.key: "active"}})
    region.run_rounds(6)
    region.send("late", ALL, Dispute(reason="so did I"), re=insight)
    region.run_rounds(1)
    beliefs = Beliefs(core.home, core.address, core.clock.wall_ms())
    trust = {
        name: beliefs.get_trust(name) for name in ("ada@lab", "ada@eu", "to-lab@eu", "late@eu")
    }
    assert trust["ada@lab"] == trust["ada@eu"] == trust["to-lab@eu"] == pytest.approx(1 / 3, 0.01)
    assert trust["late@eu"] == 0.5
    assert beliefs.evidence.get_author_reputation("ada@eu").expectation == 0.5


@pytest.mark.parametrize("page", [{}, {"signed": []}, {"signed": {"author": 5, "items": [7]}}])
@pytest.mark.integration
def test_malformed_forwarded_item_does_not_block_gossip_between_clusters(
    page: dict[str, Any],
) -> None:
    """LINK-2."""
    lab, region = make_linked_clusters("lab", "eu")
    region.send("core", ALL, Relay(page=page))
    insight = publish_insight(lab, "ada", "all is well")
    run_all_rounds([lab, region], 6)
    assert homes.get_node(region.peers["ada"], insight)


@pytest.mark.integration
def test_item_withdrawn_by_one_bridge_is_forwarded_again_by_another() -> None:
    """LINK-9."""
    lab, region = make_linked_clusters("lab", "eu")
    add_bridge(lab, region, "second-")
    run_all_rounds([lab, region], 2)
    insight = publish_insight(lab, "ada", "the dam holds")
    run_all_rounds([lab, region], 5)
    [bridge_address] = homes.list_bridges(region.peers["core"], insight)
    bridge = region.peers[bridge_address.partition("@")[0]]
    for relay in homes.find_relays(bridge, [insight], bridge.address):
        erase_item(bridge, relay)
    bridge.linked.clear()
    run_all_rounds([lab, region], 5)
    assert homes.get_node(region.peers["core"], insight)


@pytest.mark.integration
def test_remote_question_is_not_answered_from_local_only_insight() -> None:
    """LINK-10."""
    lab, region = make_linked_clusters("lab", "eu")
    secret = Insight(text="the spare key lies under the mat", topics=("local", "keys"))
    lab.send("core", ALL, secret)
    lab.run_rounds(1)
    region.send("ada", ALL, Question(text="where is the spare key?"))
    run_all_rounds([lab, region], 8)
    assert homes.list_nodes(lab.peers["core"], "question")
    assert homes.list_nodes(lab.peers["ada"], "answer") == []
    assert homes.list_nodes(region.peers["ada"], "answer") == []


@pytest.mark.integration
def test_bridge_forwarding_insight_to_only_one_member_cannot_keep_it_from_the_cluster() -> None:
    """Otherwise the honest bridge would assume that the whole cluster has the item (LINK-2)."""
    lab, region = make_linked_clusters("lab", "eu")
    add_bridge(lab, region, "second-")
    run_all_rounds([lab, region], 2)
    insight = publish_insight(lab, "ada", "the dam leaks")
    lab.tick("to-eu")
    [page] = [page for page in homes.list_pages(lab.peers["ada"], ALL) if page.seq == 1]
    region.send("second-lab", "to-lab", Relay(page=canonical.decode(page.data)))
    region.peers["second-lab"].linked.clear()
    run_all_rounds([lab, region], 6)
    assert homes.get_node(region.peers["core"], insight)


@pytest.mark.integration
def test_tick_without_links_does_not_import_gossip_package() -> None:

    script = (
        "import sys; from tests.support.network import Network; Network().run_rounds(2);"
        "print([name for name in sys.modules if name.startswith('peer.knowledge.gossip')])"
    )
    argv = [sys.executable, "-c", script]
    result = subprocess.run(argv, capture_output=True, text=True, check=True, cwd=REPOSITORY)
    assert result.stdout.strip() == "[]", result


@pytest.mark.integration
def test_returning_link_backfills_the_insights_and_retractions_that_it_missed() -> None:
    """LINK-23."""
    lab, region = make_linked_clusters("lab", "eu")
    retracted_id = publish_insight(lab, "ada", "a mistake")
    run_all_rounds([lab, region], 3)
    roles = region.roles.pop("to-lab")
    region.sign_roster(region.members())
    missed_id = publish_insight(lab, "ada", "said during the break")
    lab.send("ada", ALL, Retraction(), re=retracted_id)
    run_all_rounds([lab, region], 1)
    region.roles["to-lab"] = roles
    region.sign_roster(region.members())
    run_all_rounds([lab, region], 1)
    fresh = publish_insight(lab, "ada", "said after it")
    run_all_rounds([lab, region], 6)
    assert {node.id for node in homes.list_nodes(region.peers["core"], "insight")} == {
        retracted_id,
        missed_id,
        fresh,
    }
    assert homes.list_nodes(region.peers["core"], "retraction")
