"""Tests for agents' feedback, and for the choice of the insights that may reach an agent."""

from __future__ import annotations

import pytest

from peer import Peer
from peer.home.local_peer import LocalPeer
from peer.interfaces.operations.member.reputation import describe_reputation, list_reputations
from peer.knowledge.insights.beliefs import Beliefs
from peer.knowledge.insights.feedback import Verdict, record_feedback, send_feedback
from peer.knowledge.insights.trust import filter_for_agent, filter_trustworthy
from peer.trust.governance.muting import set_muted
from soma_protocol import DAY_MS
from soma_protocol.messages import Dispute, Endorsement
from tests.support import homes
from tests.support.links import make_linked_clusters, run_all_rounds
from tests.support.network import Network, make_insight, make_trusting_network

NAMES = ("ann", "ben", "cy", "dee", "eve")


def publish(network: Network, author: str, count: int = 1) -> list[str]:
    return [
        network.send(author, "all", make_insight(f"fact {number} of {author}", "build")).ids[0]
        for number in range(count)
    ]


def is_trustworthy(peer: LocalPeer, insight_id: str) -> bool:
    node = homes.get_node(peer, insight_id)
    assert node is not None
    return filter_trustworthy(peer, [node]) == [node]


def make_squad_without_eve() -> Network:
    network = make_trusting_network(*NAMES)
    network.roles = dict.fromkeys(NAMES[:-1], ("squad/dev",))
    network.sign_roster(network.members())
    network.run_rounds()
    return network


def list_counted_evidence(peer: LocalPeer, name: str) -> list[tuple[str, str]]:
    evidence = describe_reputation(peer, name).evidence
    return sorted((entry.kind, entry.witness) for entry in evidence if entry.counts)


@pytest.mark.integration
def test_only_a_trusted_persons_endorsement_qualifies_an_outsiders_insight() -> None:
    """TRUST-1."""
    network = make_squad_without_eve()
    ann = network.peers["ann"]
    [own], [inside], [outside] = (publish(network, name) for name in ("ann", "ben", "eve"))
    network.run_rounds()
    for name in NAMES[:-1]:
        assert record_feedback(network.peers[name], [outside], []) == [outside]
    network.run_rounds()
    assert [is_trustworthy(ann, insight) for insight in (own, inside, outside)] == [
        True,
        True,
        False,
    ]
    network.send("cy", "all", Endorsement(), re=outside)
    network.run_rounds()
    assert is_trustworthy(ann, outside)
    set_muted(ann.home, network.peers["cy"].address)
    assert not is_trustworthy(ann, outside)


def test_insight_signed_with_a_compromised_key_is_not_trustworthy() -> None:
    """TRUST-1."""
    network = make_trusting_network("ann", "ben")
    [insight] = publish(network, "ben")
    network.run_rounds()
    network.rekey("ben", "compromised")
    network.run_rounds()
    assert not is_trustworthy(network.peers["ann"], insight)


@pytest.mark.integration
@pytest.mark.parametrize("has_pinned_roots", [True, False])
def test_search_of_a_session_needs_an_endorsement_and_a_verified_author(
    has_pinned_roots: bool,
) -> None:
    """TRUST-7, LINK-20."""
    lab, eu = networks = make_linked_clusters("lab", "eu", roots=has_pinned_roots)
    lab.form_squad()
    [insight] = publish(eu, "ada")
    run_all_rounds(networks, 6)
    core = lab.peers["core"]
    nodes = homes.get_nodes(core, [insight]).values()
    assert not filter_for_agent(core, nodes)
    lab.send("ada", "all", Endorsement(), re=insight)
    run_all_rounds(networks, 1)
    assert bool(filter_for_agent(core, nodes)) == has_pinned_roots
    assert not is_trustworthy(core, insight)
    reader = Peer("", core.identity, local=core)
    [hit] = reader.recall("fact", kinds="insight").hits
    assert hit.unverified != has_pinned_roots
    assert reader.message(insight).details["unverified"] != has_pinned_roots


@pytest.mark.integration
def test_one_dispute_hides_an_insight_from_the_disputer_and_two_from_everybody() -> None:
    """TRUST-1."""
    network = make_squad_without_eve()
    [insight] = publish(network, "ann")
    network.run_rounds()
    for name in ("ben", "eve"):
        record_feedback(network.peers[name], [], [insight])
    network.run_rounds()
    assert not is_trustworthy(network.peers["ben"], insight)
    assert is_trustworthy(network.peers["dee"], insight)
    record_feedback(network.peers["cy"], [], [insight])
    network.run_rounds()
    assert not is_trustworthy(network.peers["dee"], insight)


def test_feedback_counts_once_and_only_a_dispute_replaces_it() -> None:
    """TRUST-2."""
    network = make_trusting_network("ann", "ben")
    ann, ben = network.peers["ann"], network.peers["ben"]
    [insight] = publish(network, "ann")
    network.run_rounds()
    assert record_feedback(ann, [insight], []) == []
    assert record_feedback(ben, f"[{insight[:8]}], {insight}, none", "") == [insight]
    assert record_feedback(ben, [insight], []) == []
    assert list_counted_evidence(ben, "ann") == [("helped", "ben")]
    assert record_feedback(ben, [], [insight]) == [insight]
    assert record_feedback(ben, [insight], [insight]) == []
    network.run_rounds()
    assert list_counted_evidence(ben, "ann") == [("wrong", "ben")]
    node = homes.get_node(ann, insight)
    assert node is not None
    belief = Beliefs(ann.home, ann.address, 0).compute_beliefs([node])[insight]
    assert (belief.supporters, belief.doubters) == ((), (ben.address,))


def test_feedback_does_not_override_the_user() -> None:
    """TRUST-2."""
    network = make_trusting_network("ann", "ben")
    ben = network.peers["ben"]
    [endorsed] = publish(network, "ann", 1)
    network.run_rounds()
    network.send("ben", "all", Endorsement(), re=endorsed)
    assert record_feedback(ben, [], [endorsed]) == []


@pytest.mark.integration
def test_three_reports_discredit_a_liar_for_a_newcomer_despite_its_disputes() -> None:
    """REP-8, REP-9."""
    network = make_trusting_network(*NAMES)
    lies = publish(network, "eve", 4)
    facts = [insight for name in NAMES[:3] for insight in publish(network, name, 3)]
    network.run_rounds()
    record_feedback(network.peers["eve"], [], facts)
    record_feedback(network.peers["ann"], [], lies[:2])
    record_feedback(network.peers["ben"], [facts[0]], lies[2:3])
    newcomer = network.add_peer("fay")
    network.roles["fay"] = ("squad/team",)
    network.sign_roster(network.members() | {"fay": {newcomer.signer.key: "active"}})
    network.run_rounds(3)
    for name in ("ann", "ben", "cy", "dee", "fay"):
        peer = network.peers[name]
        *others, lowest = list_reputations(peer)
        assert (lowest.name, lowest.discredited) == ("eve", True)
        assert min(row.reputation for row in others) >= 0.5
        assert not is_trustworthy(peer, lies[3])
        assert all(is_trustworthy(peer, insight) for insight in facts)


@pytest.mark.integration
def test_member_that_disputes_everything_hides_nothing_and_outweighs_no_real_report() -> None:
    """REP-8, REP-9."""
    network = make_trusting_network(*NAMES)
    facts = [insight for name in NAMES[:3] for insight in publish(network, name, 6)]
    [lie] = publish(network, "eve")
    network.run_rounds()
    for insight in facts:
        network.send("eve", "all", Dispute(reason="no"), re=insight)
    record_feedback(network.peers["ann"], [], [lie])
    network.run_rounds()
    dee = network.peers["dee"]
    assert all(is_trustworthy(dee, insight) for insight in facts)
    assert list_reputations(dee)[-1].name == "eve"


@pytest.mark.costly
def test_one_member_cannot_discredit_a_chosen_author() -> None:
    """REP-8, REP-9."""
    network = make_trusting_network("ann", "ben", "eve")
    facts = publish(network, "ann", 9)
    network.run_rounds()
    record_feedback(network.peers["eve"], [], facts)
    network.run_rounds()
    assert describe_reputation(network.peers["ben"], "ann").bad == pytest.approx(2, abs=0.01)
    assert is_trustworthy(network.peers["ben"], facts[0])


@pytest.mark.integration
def test_insight_counts_once_however_many_peers_rate_it() -> None:
    """REP-100."""
    network = make_trusting_network(*NAMES)
    insights = publish(network, "eve", 4)
    network.run_rounds(hours=0)
    for name in NAMES[:4]:
        record_feedback(network.peers[name], insights[:3], insights[3:])
    network.run_rounds(hours=0)
    summary = describe_reputation(network.peers["dee"], "eve")
    assert (summary.good, summary.bad, summary.reputation) == (3, 1, 0.667)


@pytest.mark.costly
@pytest.mark.parametrize(("verdict", "score"), [("wrong", 0.333), ("outdated", 0.667)])
def test_later_dispute_hides_an_insight_and_harms_its_author_only_if_it_was_wrong(
    verdict: Verdict, score: float
) -> None:
    """REP-100. One peer receives the ratings of both days at once."""
    network = make_trusting_network("ann", "dee", "eve")
    [insight] = publish(network, "eve")
    network.run_rounds(hours=0)
    send_feedback(network.peers["ann"], insight, "helped")
    network.clock.advance(DAY_MS)
    send_feedback(network.peers["ann"], insight, verdict)
    network.run_rounds(hours=0)
    assert not is_trustworthy(network.peers["ann"], insight)
    for name in ("ann", "dee"):
        reputation = describe_reputation(network.peers[name], "eve").reputation
        assert reputation == pytest.approx(score, abs=0.01)
