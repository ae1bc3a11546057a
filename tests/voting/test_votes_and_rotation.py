"""Tests that the charters and rosters behind a vote survive key rotation and file deletion.

All peers with the same certificates, including newcomers, must have the same agreed values.
"""

from __future__ import annotations

import pytest

from peer.governance.authorization import get_authorization, is_still_valid
from peer.stewards.cosigning import cosign_pending
from peer.stewards.delegation import RootChange, revoke_key, sign_next_root
from peer.voting import tally
from soma_protocol.errors import WaitingError
from soma_protocol.governance.documents import Charter, VotableKey
from soma_registry import layout
from tests.support import homes
from tests.support.governance.stewards import Stewards
from tests.support.governance.votes import cast_votes, propose_value
from tests.support.network import CLUSTER, FIVE_PEERS, make_network

ROSTER = "soma/roster/1"
CHARTER = "soma/charter/1"


@pytest.fixture
def stewards() -> Stewards:
    """Return root stewards kay and max, with a charter and a voting roster signed by max."""
    result = Stewards(make_network(*FIVE_PEERS))
    result.rotate(("kay", "max"), 1, "kay", "max")
    result.sign(result.roster(), "max")
    result.sign(build_voting_charter(result, "max"), "max")
    result.tick()
    return result


def build_voting_charter(stewards: Stewards, text: str) -> Charter:
    """Build a charter that lets the latest roster vote on `pace`."""
    number, _ = stewards.last[ROSTER, CLUSTER]
    votable = VotableKey(key="pace", cluster=CLUSTER, roster=number)
    return stewards.charter(text, votable=(votable,))


def agree_on(stewards: Stewards, value: str) -> None:
    """Let four of five peers vote for a value, and deliver the result."""
    network = stewards.network
    proposal = propose_value(network, "core", value)
    network.run_rounds()
    cast_votes(network, FIVE_PEERS[:4], proposal)
    network.run_rounds(2)


def get_agreed_by_peer(stewards: Stewards) -> dict[str, dict[str, str]]:
    """Return the agreed values according to each peer."""
    return {
        name: {key: agreed.value for key, agreed in tally.get_agreed_values(peer).items()}
        for name, peer in stewards.network.peers.items()
    }


def remove_max(stewards: Stewards) -> None:
    """Remove max from the root, keeping his documents."""
    sign_next_root(stewards.signing("kay"), RootChange(remove=("max",)))


def admit_newcomer(stewards: Stewards) -> None:
    """Admit zoe, who is only in the newest roster."""
    signing = stewards.signing("kay")
    current = max(signing.list_documents(ROSTER), key=lambda document: document.number)
    stewards.last[ROSTER, CLUSTER] = (current.number, current.hash)
    stewards.network.add_peer("zoe")
    stewards.sign(stewards.roster("zoe"), "kay")
    stewards.network.run_rounds(3)


def test_newcomer_learns_agreed_value_after_voting_rosters_signer_is_removed(
    stewards: Stewards,
) -> None:
    """AUTH-24, VOTE-20."""
    agree_on(stewards, "slow")
    stewards.sign(stewards.roster(), "kay")  # The effective roster now differs from the voting one.
    stewards.tick()
    remove_max(stewards)
    admit_newcomer(stewards)
    assert get_agreed_by_peer(stewards) == {name: {"pace": "slow"} for name in (*FIVE_PEERS, "zoe")}


def test_newcomer_learns_vote_result_from_earlier_charter_after_a_steward_is_removed(
    stewards: Stewards,
) -> None:
    """VOTE-20."""
    agree_on(stewards, "slow")
    stewards.sign(stewards.roster(), "kay")
    stewards.sign(build_voting_charter(stewards, "kay"), "kay")
    stewards.tick()
    remove_max(stewards)
    admit_newcomer(stewards)
    assert get_agreed_by_peer(stewards) == {name: {"pace": "slow"} for name in (*FIVE_PEERS, "zoe")}


def test_peers_keep_voter_list_after_its_signer_is_removed(
    stewards: Stewards,
) -> None:
    """Otherwise existing peers and newcomers could use different rosters (AUTH-24, VOTE-20)."""
    number, digest = stewards.last[ROSTER, CLUSTER]
    stewards.sign(stewards.roster(), "kay")
    stewards.tick()
    remove_max(stewards)
    stewards.tick()
    for name in FIVE_PEERS:
        stored = homes.get_documents(stewards.network.peers[name]).get(digest)
        assert stored is not None
        assert stored.number == number
        assert is_still_valid(stored, get_authorization(stewards.network.peers[name]).trust)


@pytest.mark.integration
def test_newcomer_learns_vote_result_after_steward_change_that_needs_two_signatures(
    stewards: Stewards,
) -> None:
    """AUTH-24."""
    stewards.rotate(("kay", "max", "lee"), 2, "kay", "max")
    stewards.sign(stewards.roster(), "kay", "max")
    stewards.sign(build_voting_charter(stewards, "two"), "kay", "max")
    stewards.tick()
    agree_on(stewards, "slow")
    stewards.sign(stewards.roster(), "kay", "lee")
    stewards.tick()
    kay = stewards.signing("kay")
    lee = stewards.signing("lee")
    for signing in (kay, lee):
        signing.archive_effective(signing.load_catalog())
    with pytest.raises(WaitingError):
        sign_next_root(kay, RootChange(remove=("max",)))
    assert all(signed.waits_for is None for signed in cosign_pending(lee))
    signing = stewards.signing("kay")
    before = max(signing.list_documents(ROSTER), key=lambda document: document.number)
    stewards.last[ROSTER, CLUSTER] = (before.number, before.hash)
    stewards.network.add_peer("zoe")
    stewards.sign(stewards.roster("zoe"), "kay", "lee")
    stewards.network.run_rounds(3)
    assert get_agreed_by_peer(stewards) == {name: {"pace": "slow"} for name in (*FIVE_PEERS, "zoe")}


def test_deleted_voting_roster_is_restored(stewards: Stewards) -> None:
    """AUTH-9, VOTE-20."""
    number, digest = stewards.last[ROSTER, CLUSTER]
    stewards.sign(stewards.roster(), "kay")
    stewards.tick()
    path = layout.document_path(ROSTER, number, digest)
    stewards.network.memory.remove(path)
    stewards.tick()
    assert path in stewards.network.list_files()


def test_roster_signed_with_an_already_revoked_key_is_not_kept(stewards: Stewards) -> None:
    """AUTH-23."""
    stewards.sign(stewards.delegation(CLUSTER, "eve"), "kay")
    stewards.tick()
    revoke_key(stewards.signing("kay"), stewards.keys["eve"].key, "*", "stolen")
    number, digest = stewards.last[ROSTER, CLUSTER]
    forged = stewards.roster(without="core")
    data = stewards.sign_to_bytes(forged, "eve")
    path = stewards.publish(data)
    remove_max(stewards)
    stewards.tick()
    assert stewards.network.read_file(path) == data
    assert forged.version == number + 1
    assert digest
