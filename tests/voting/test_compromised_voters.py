"""Tests for ballots whose key is compromised or revoked while it is still on the voting roster."""

from __future__ import annotations

import pytest

from peer.cli.commands.charter.vote import _format_proposal
from peer.stewards.delegation import revoke_key
from peer.views.status import build_status
from peer.voting.proposals import list_proposals
from tests.support.governance.votes import (
    cast_votes,
    count_certificates,
    get_agreed_by_peer,
    get_proposal_row,
    get_proposal_states,
    make_voting_network,
    propose_value,
    veto_proposal,
)
from tests.support.network import CLUSTER, FIVE_PEERS, Network


def compromise_key(network: Network, name: str, how: str) -> None:
    """Invalidate a peer's key with a roster or a revocation, leaving the charter as it is."""
    if how == "roster":
        network.rekey(name, old_key_state="compromised")
        return
    key = network.peers[name].signer.key
    revoke_key(network.signing, key, CLUSTER, "stolen")


def format_proposal(network: Network, name: str, proposal: str) -> str:
    """Return a proposal as printed by `peer charter vote list`."""
    statuses = list_proposals(network.peers[name], include_closed=True)
    return "\n".join(_format_proposal(next(status for status in statuses if status.id == proposal)))


@pytest.mark.parametrize("how", ["roster", "revocation"])
def test_ballot_of_compromised_key_stops_counting(how: str) -> None:
    """VOTE-19."""
    network = make_voting_network()
    slow = propose_value(network, "core", "slow")
    network.run_rounds()
    cast_votes(network, ["core", "librarian", "smith"], slow)
    network.run_rounds(2)
    assert get_proposal_row(network, "core", slow)["yes"] == ["core", "librarian", "smith"]
    compromise_key(network, "smith", how)
    others = [name for name in FIVE_PEERS if name != "smith"]
    network.run_rounds(1, only=others)
    cast_votes(network, ["scout"], slow)
    network.run_rounds(2, only=others)
    for name in others:
        row = get_proposal_row(network, name, slow)
        assert row["state"] == "open"
        assert row["yes"] == ["core", "librarian", "scout"]
        assert (row["compromised"], row["missing"]) == (["smith"], ["warden"])
    assert count_certificates(network) == 0
    output = format_proposal(network, "core", slow)
    assert "1 vote does not count" in output
    assert "name a newer roster" in output
    cast_votes(network, ["warden"], slow)
    network.run_rounds(2, only=others)
    assert [get_agreed_by_peer(network)[name] for name in others] == [{"pace": "slow"}] * 4


@pytest.mark.parametrize("how", ["roster", "revocation"])
def test_agreed_value_survives_key_compromise_until_vetoed(how: str) -> None:
    """A peer that learns of the compromise before the certificate reaches the same result.

    See VOTE-10, VOTE-19.
    """
    network = make_voting_network()
    slow = propose_value(network, "core", "slow")
    network.run_rounds()
    cast_votes(network, ["core", "librarian", "scout", "smith"], slow)
    quick = [name for name in FIVE_PEERS if name not in ("smith", "warden")]
    network.run_rounds(2, only=quick)
    assert count_certificates(network) == 1
    compromise_key(network, "smith", how)
    others = [*quick, "warden"]
    network.run_rounds(2, only=others)
    for name in others:
        assert get_agreed_by_peer(network)[name] == {"pace": "slow"}
        row = get_proposal_row(network, name, slow)
        assert (row["state"], row["compromised"]) == ("agreed", ["smith"])
        assert f"a steward can undo it with `peer steward deny {slow[:8]}`" in format_proposal(
            network, name, slow
        )
    veto_proposal(network, slow)
    network.run_rounds(1, only=others)
    assert [get_agreed_by_peer(network)[name] for name in others] == [{}] * 4
    assert get_proposal_states(network, "warden") == {"slow": "vetoed"}


def test_stewards_status_shows_number_of_proposals_open_for_voting() -> None:
    """The steward cannot vote but may veto."""
    network = make_voting_network()
    network.add_mailboxes("kay")
    network.run_rounds()
    propose_value(network, "core", "slow")
    network.run_rounds()
    assert build_status(network.peers["kay"]).pending_votes == 1
    cast_votes(network, FIVE_PEERS, list_proposals(network.peers["core"])[0].id)
    network.run_rounds(2)
    assert build_status(network.peers["kay"]).pending_votes == 0
