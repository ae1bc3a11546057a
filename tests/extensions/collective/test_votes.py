"""Proposals, ballots and vetoes in a team without agents, whose members vote themselves."""

from __future__ import annotations

from dataclasses import replace

import pytest

from peer.bus.mail.erase import erase_item
from peer.extensions.collective.voting import proposals
from peer.extensions.collective.wire.voting import Proposal
from peer.service.tick import routing
from soma_protocol import DAY_MS, canonical
from soma_protocol.effect import Publish
from soma_protocol.errors import NotFoundError, SomaError, UsageError
from soma_protocol.governance import verify
from soma_protocol.governance.documents import Decision
from soma_protocol.messages import Note, Question
from soma_registry import layout
from tests.support import homes
from tests.support.governance.stewards import Stewards, reset_stewards
from tests.support.governance.votes import (
    KEY,
    cast_votes,
    forge_vote,
    get_agreed_by_peer,
    get_proposal_row,
    get_proposal_states,
    propose_value,
    veto_proposal,
)
from tests.support.network import CLUSTER, Network, make_trusting_network

THREE = ("core", "scout", "warden")


def assert_all_agree(network: Network, **values: str) -> None:
    """Assert that every peer has exactly these agreed values."""
    assert get_agreed_by_peer(network) == dict.fromkeys(network.peers, values)


@pytest.mark.costly
def test_veto_signed_with_peer_key_is_quarantined() -> None:
    """VOTE-14."""
    network = make_trusting_network(*THREE)
    slow = propose_value(network, "core", "slow")
    network.run_rounds()
    cast_votes(network, ["scout"], slow)
    network.run_rounds(2)
    [proposed] = proposals.list_proposals(network.peers["core"])
    veto = Decision(
        network=network.network,
        decision="deny",
        scope=CLUSTER,
        subject=proposed.hash,
        salt="c" * 26,
        at=network.clock.wall_ms(),
    )
    data = verify.sign_document(veto, network.network, network.peers["scout"].signer)
    digest = canonical.sha256_hex(data)
    network.memory.write(layout.document_path(veto.type, 0, digest), data)
    network.run_rounds()
    assert_all_agree(network, pace="slow")
    assert "AUTH-4" in network.quarantine_rules("core")


@pytest.mark.integration
def test_ballot_sent_as_direct_message_is_not_counted() -> None:
    """VOTE-22."""
    network = make_trusting_network(*THREE)
    slow = propose_value(network, "core", "slow")
    network.run_rounds(2)
    for name in THREE:
        others = [other for other in THREE if other != name]
        ballot = forge_vote(network, slow)
        network.send(name, others, ballot)
    network.run_rounds(3)
    assert_all_agree(network)
    assert get_proposal_row(network, "core", slow)["yes"] == ["core"]


def test_message_handler_cannot_propose_a_vote() -> None:
    """VOTE-22."""
    network = make_trusting_network(*THREE)
    core = network.peers["core"]
    core.handlers = {
        **routing.HANDLERS,
        "question": lambda received, view: [Publish(body=Proposal(key=KEY, value="slow"))],
    }

    network.send("scout", "core", Question(text="what now?"))
    report = network.tick("core")
    assert any("cannot send items of the kind `proposal`" in line for line in report.problems)
    network.run_rounds()
    assert get_proposal_states(network, "scout") == {}


def test_proposal_can_be_erased_but_ballot_cannot() -> None:
    """ERASE-1, VOTE-12."""
    network = make_trusting_network(*THREE)
    slow = propose_value(network, "core", "slow")
    network.run_rounds()
    (ballot,) = cast_votes(network, ["warden"], slow)
    with pytest.raises(UsageError, match=rf"{ballot.ids[0][:8]} .*\bvote\b"):
        erase_item(network.peers["warden"], ballot.ids[0])
    erase_item(network.peers["core"], slow)
    network.run_rounds(2)
    assert get_proposal_states(network, "scout") == {}
    with pytest.raises(NotFoundError, match="erased"):
        cast_votes(network, ["scout"], slow)


def agree_on(network: Network, value: str) -> str:
    """Have core and scout agree on a value, and return the id of the proposal."""
    network.clock.advance(1_000)
    proposal = propose_value(network, "core", value)
    network.run_rounds()
    cast_votes(network, ["scout"], proposal)
    network.run_rounds(2)
    return proposal


@pytest.mark.costly
def test_newer_decision_replaces_an_earlier_one_until_it_is_vetoed() -> None:
    """VOTE-11, VOTE-14."""
    network = make_trusting_network(*THREE)
    agree_on(network, "slow")
    fast = agree_on(network, "fast")
    assert_all_agree(network, pace="fast")
    veto_proposal(network, fast)
    network.run_rounds()
    assert_all_agree(network, pace="slow")
    with pytest.raises(SomaError, match="vetoed"):
        propose_value(network, "scout", "fast")


@pytest.mark.parametrize("first", [True, False])
def test_voter_with_conflicting_ballots_is_not_counted(first: bool) -> None:
    """VOTE-22, VOTE-12."""
    network = make_trusting_network(*THREE)
    slow = propose_value(network, "core", "slow")
    for yes in (first, not first):
        network.send("scout", "all", forge_vote(network, slow, yes))
    network.run_rounds(2)
    assert get_proposal_row(network, "warden", slow)["yes"] == ["core"]


@pytest.mark.costly
def test_guest_can_neither_vote_nor_propose() -> None:
    """VOTE-22, VOTE-24."""
    network = make_trusting_network(*THREE)
    members = network.members()
    members["guest"] = {network.add_peer("guest").signer.key: "active"}
    network.sign_roster(members)
    network.run_rounds(2)
    listed = Proposal(key=KEY, value="slow", voters=("core", "guest"))
    [slow] = network.send("core", "all", listed).ids
    [fast] = network.send("guest", "all", replace(listed, value="fast")).ids
    network.send("guest", "all", forge_vote(network, slow))
    network.run_rounds(2)
    assert get_proposal_states(network, "scout") == {"slow": "open", "fast": "untrusted"}
    with pytest.raises(SomaError):
        cast_votes(network, ["core"], fast)


def test_decision_outlasts_the_removal_of_its_proposer() -> None:
    """VOTE-22, VOTE-24."""
    network = make_trusting_network(*THREE)
    agree_on(network, "slow")
    network.sign_roster(
        network.members() | {"core": {network.peers["core"].signer.key: "compromised"}}
    )
    network.tick("warden")
    assert get_proposal_states(network, "warden") == {"slow": "agreed"}


@pytest.mark.integration
def test_newcomer_learns_a_decision_half_a_year_later() -> None:
    """KEEP-1."""
    network = make_trusting_network(*THREE)
    agree_on(network, "slow")
    for _ in range(36):
        network.clock.advance(5 * DAY_MS)
        network.send("core", "all", Note(text="A newer page."))
        network.send("scout", "all", Note(text="A newer page."))
        network.run_rounds()
    members = network.members()
    members["late"] = {network.add_peer("late").signer.key: "active"}
    network.roles["late"] = ("squad/team",)
    network.sign_roster(members)
    network.run_rounds(3)
    assert_all_agree(network, pace="slow")


@pytest.mark.parametrize("resume", [False, True])
def test_veto_outlasts_a_reset_unless_the_user_resumes(resume: bool) -> None:
    """AUTH-30, VOTE-14."""
    network = make_trusting_network(*THREE)
    veto_proposal(network, agree_on(network, "fast"))
    reset_stewards(Stewards(network).signing("kay"), resume=resume)
    network.run_rounds()
    assert_all_agree(network, **({"pace": "fast"} if resume else {}))


def test_peer_with_lost_database_cannot_cast_conflicting_vote() -> None:
    """It recovers its earlier ballot from its own feed (VOTE-12)."""
    network = make_trusting_network(*THREE)
    slow = propose_value(network, "core", "slow")
    network.tick("scout")
    cast_votes(network, ["scout"], slow)
    fresh = homes.make_home(
        network.peers["scout"].entropy.random_bytes,
        network.root,
        network.marker,
        network.clock.wall_ms(),
    )
    network.restart("scout", fresh)
    network.repair("scout")
    network.run_rounds(2)
    with pytest.raises(SomaError, match="final"):
        cast_votes(network, ["scout"], slow, yes=False)
