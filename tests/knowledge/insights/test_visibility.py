"""Every path that shows stored items to another peer applies the same visibility rules."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from peer.bus.mail.erase import erase_item
from peer.bus.mail.replies import retract_item
from peer.home.local_peer import LocalPeer
from peer.knowledge.insights.visibility import filter_visible
from soma_protocol.governance.documents import Charter, Rule
from soma_protocol.messages import (
    Answer,
    Dispute,
    Insight,
    Question,
)
from soma_protocol.page import ALL
from tests.support import homes
from tests.support.links import make_linked_clusters, run_all_rounds
from tests.support.network import Network

SECRET = "copper-4711"
SECRET_TEXT = f"the door code is {SECRET}"
QUESTION = Question(text="what is the door code?", topics=("doors",))


def publish_secret(network: Network, *topics: str) -> str:
    insight = Insight(text=SECRET_TEXT, topics=("doors", *topics), confidence=900)
    return network.send("core", ALL, insight).ids[0]


def sign_charter(network: Network, scope: str, **fields: object) -> None:
    charter = Charter(
        network=network.network,
        scope=scope,
        version=1,
        prev=None,
        at=network.clock.wall_ms(),
        **fields,  # type: ignore[arg-type]  # The callers pass fields of `Charter`.
    )
    network.signing.sign(charter)


def publish_local(network: Network) -> str:
    return publish_secret(network, "local")


def publish_with_forward_forbidden(network: Network) -> str:
    network.sign_charter(Rule(effect="forward", kind="insight", verdict="forbidden"))
    return publish_secret(network)


def publish_with_forward_approval(network: Network) -> str:
    network.sign_charter(Rule(effect="forward", kind="insight", verdict="approve"))
    return publish_secret(network)


def publish_with_author_restricted(network: Network) -> str:
    rule = Rule(effect="forward", kind="insight", verdict="forbidden")
    sign_charter(network, "core@lab", policy=(rule,))
    return publish_secret(network)


Publisher = Callable[[Network], str]
CLUSTER_ONLY = [
    publish_local,
    publish_with_forward_forbidden,
    publish_with_forward_approval,
    publish_with_author_restricted,
]


def has_secret(peer: LocalPeer) -> bool:
    return SECRET.encode() in homes.serialize_database(peer)


def is_visible(peer: LocalPeer, item_id: str, *readers: str) -> bool:
    node = homes.get_node(peer, item_id)
    assert node is not None
    return filter_visible(peer, readers, [node]) == [node]


@pytest.mark.integration
@pytest.mark.parametrize("publish", CLUSTER_ONLY)
def test_cluster_only_insight_does_not_reach_a_linked_cluster_by_any_request(
    publish: Publisher,
) -> None:
    """KNOW-13, LINK-10."""
    lab, region = make_linked_clusters("lab", "eu")
    publish(lab)
    run_all_rounds([lab, region], 1)
    for recipient in ("core@lab", "ada@lab"):
        region.send("ada", recipient, QUESTION)
        region.send("ada", recipient, Question(text=QUESTION.text))
        region.send("ada", recipient, Question(text="anything?", topics=("local",)))
    region.send("ada", ALL, QUESTION)
    lab.send("ada", "core", QUESTION)
    run_all_rounds([lab, region], 8)

    assert len(homes.list_received(lab.peers["core"], "question")) == 4
    assert not any(map(has_secret, region.peers.values()))
    [answer] = homes.list_received(lab.peers["ada"], "answer")
    assert SECRET in answer.body["text"]


@pytest.mark.integration
def test_direct_question_from_a_linked_cluster_gets_no_cluster_only_insight() -> None:
    lab, region = make_linked_clusters("lab", "eu")
    publish_local(lab)
    lab.send(
        "core", ALL, Insight(text="the door code is on the card", topics=("doors",), confidence=900)
    )
    run_all_rounds([lab, region], 1)
    region.send("ada", "core@lab", QUESTION)
    run_all_rounds([lab, region], 8)

    assert len(homes.list_received(region.peers["ada"], "answer")) == 1
    assert not has_secret(region.peers["ada"])


@pytest.mark.integration
def test_answer_to_a_linked_cluster_cites_public_but_not_cluster_only_insights() -> None:
    lab, region = make_linked_clusters("lab", "eu")
    for number in range(4):
        lab.send("core", ALL, Insight(text=f"door code {number}", topics=("doors", "local")))
    [public_id] = lab.send(
        "core", ALL, Insight(text="the door code is on the card", topics=("doors",))
    ).ids
    region.send("ada", "core@lab", QUESTION)
    run_all_rounds([lab, region], 6)

    [answer] = homes.list_received(region.peers["ada"], "answer")
    assert answer.body["insights"] == [public_id]


@pytest.mark.integration
@pytest.mark.parametrize("publish", CLUSTER_ONLY)
def test_answer_citing_a_cluster_only_insight_is_not_forwarded_to_a_linked_cluster(
    publish: Publisher,
) -> None:
    """LINK-10."""
    lab, region = make_linked_clusters("lab", "eu")
    insight_id = publish(lab)
    [question_id] = region.send("ada", ALL, Question(text="anything new?")).ids
    run_all_rounds([lab, region], 5)
    lab.send("ada", ALL, Answer(text=SECRET_TEXT, insights=(insight_id,)), re=question_id)
    [plain_id] = lab.send("ada", ALL, Answer(text="not much"), re=question_id).ids
    run_all_rounds([lab, region], 5)

    assert [node.id for node in homes.list_nodes(region.peers["ada"], "answer")] == [plain_id]


@pytest.mark.integration
@pytest.mark.parametrize("is_local", [True, False])
def test_items_that_build_on_a_cluster_only_insight_stay_in_the_cluster(is_local: bool) -> None:
    """KNOW-13, LINK-10."""
    lab, region = make_linked_clusters("lab", "eu")
    original = Insight(text="the door has a code", topics=("local",) if is_local else ())
    [original_id] = lab.send("core", ALL, original).ids
    [correction_id] = lab.send("core", ALL, Insight(text="new code", supersedes=(original_id,))).ids
    [derived_id] = lab.send(
        "core", ALL, Insight(text=SECRET_TEXT, derived_from=(correction_id,))
    ).ids
    lab.run_rounds()
    [dispute_id] = lab.send("ada", ALL, Dispute(reason="it changed"), re=correction_id).ids
    run_all_rounds([lab, region], 8)

    assert has_secret(region.peers["ada"]) != is_local
    for item_id in (correction_id, derived_id, dispute_id):
        assert is_visible(lab.peers["core"], item_id, "ada@lab")
        assert is_visible(lab.peers["core"], item_id, "ada@eu") != is_local


def test_answer_to_a_cluster_only_question_is_visible_only_inside_the_cluster() -> None:
    lab = Network(("ada", "core"), cluster="lab")
    lab.run_rounds()
    [question_id] = lab.send("ada", ALL, Question(text="which door?", topics=("local",))).ids
    lab.run_rounds()
    [answer_id] = lab.send("core", ALL, Answer(text=SECRET_TEXT), re=question_id).ids

    assert is_visible(lab.peers["core"], answer_id, "ada@lab")
    assert not is_visible(lab.peers["core"], answer_id, "ada@lab", "ada@eu")
    assert not is_visible(lab.peers["core"], answer_id, "ada@lab.eu")


@pytest.mark.parametrize(
    "withdraw", [erase_item, lambda peer, item_id: retract_item(peer, item_id, "")]
)
def test_answer_is_no_longer_shareable_once_the_insight_it_cites_is_erased_or_retracted(
    withdraw: Callable[[LocalPeer, str], object],
) -> None:
    lab = Network(("ada", "core"), cluster="lab")
    lab.run_rounds()
    insight_id = publish_secret(lab)
    [answer_id] = lab.send("ada", ALL, Answer(text=SECRET_TEXT, insights=(insight_id,))).ids
    lab.run_rounds(2)
    assert is_visible(lab.peers["ada"], answer_id, "core@lab")

    withdraw(lab.peers["core"], insight_id)
    lab.run_rounds(2)
    assert not is_visible(lab.peers["ada"], answer_id, "core@lab")


def test_insight_sent_as_direct_message_is_not_shareable_with_other_peers() -> None:
    lab = Network(("ada", "core"), cluster="lab")
    lab.run_rounds()
    [insight_id] = lab.send("ada", "core", Insight(text=SECRET_TEXT)).ids
    lab.run_rounds()

    assert not is_visible(lab.peers["core"], insight_id)
