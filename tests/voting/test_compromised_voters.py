"""Votes under keys that a roster or a revocation calls compromised while the charter lets them."""

from __future__ import annotations

import pytest

from peer.cli.commands.vote import _format_proposal
from peer.stewards.delegation import revoke_key
from peer.views.status import build_status
from peer.voting.proposals import list_proposals
from tests.support.network import CLUSTER, FIVE_PEERS, Network
from tests.support.votes import (
    cast_votes,
    count_certificates,
    get_agreed_by_peer,
    get_proposal_row,
    get_proposal_states,
    make_voting_network,
    propose_value,
    veto_proposal,
)


def lose(network: Network, name: str, how: str) -> None:
    """A steward learns that others have the key of a peer; the charter is not changed."""
    if how == "roster":
        network.rekey(name, old_key_state="compromised")
        return
    key = network.peers[name].signer.key
    revoke_key(network.signing, key, CLUSTER, "stolen")


def shown(network: Network, who: str, proposal: str) -> str:
    found = list_proposals(network.peers[who], include_closed=True)
    return "\n".join(_format_proposal(next(one for one in found if one.id == proposal)))


@pytest.mark.parametrize("how", ["roster", "revocation"])
def test_a_compromised_key_votes_no_more(how: str) -> None:
    """VOTE-19: its YES is lost, also one that was cast before, and makes no certificate."""
    network = make_voting_network()
    slow = propose_value(network, "core", "slow")
    network.run_rounds()
    cast_votes(network, ["core", "librarian", "smith"], slow)
    network.run_rounds(2)
    assert get_proposal_row(network, "core", slow)["yes"] == ["core", "librarian", "smith"]
    lose(network, "smith", how)
    others = [name for name in FIVE_PEERS if name != "smith"]
    network.run_rounds(1, only=others)
    cast_votes(network, ["scout"], slow)
    network.run_rounds(2, only=others)
    for name in others:
        found = get_proposal_row(network, name, slow)
        assert found["state"] == "open"
        assert found["yes"] == ["core", "librarian", "scout"]
        assert (found["compromised"], found["missing"]) == (["smith"], ["warden"])
    assert count_certificates(network) == 0
    said = shown(network, "core", slow)
    assert "1 vote does not count" in said
    assert "by naming a newer members' list" in said
    cast_votes(network, ["warden"], slow)
    network.run_rounds(2, only=others)
    assert [get_agreed_by_peer(network)[name] for name in others] == [{"pace": "slow"}] * 4


@pytest.mark.parametrize("how", ["roster", "revocation"])
def test_what_was_agreed_on_before_holds_until_a_steward_denies_it(how: str) -> None:
    """VOTE-10, VOTE-19: nothing flips when a key is lost; all are shown it, and a no ends it.

    Who learns of the loss first and of the certificate afterwards holds the same as all others.
    """
    network = make_voting_network()
    slow = propose_value(network, "core", "slow")
    network.run_rounds()
    cast_votes(network, ["core", "librarian", "scout", "smith"], slow)
    quick = [name for name in FIVE_PEERS if name not in ("smith", "warden")]
    network.run_rounds(2, only=quick)
    assert count_certificates(network) == 1
    lose(network, "smith", how)
    others = [*quick, "warden"]
    network.run_rounds(2, only=others)
    for name in others:
        assert get_agreed_by_peer(network)[name] == {"pace": "slow"}
        found = get_proposal_row(network, name, slow)
        assert (found["state"], found["compromised"]) == ("agreed", ["smith"])
        assert f"a steward can undo it with `peer deny {slow[:8]}`" in shown(network, name, slow)
    veto_proposal(network, slow)
    network.run_rounds(1, only=others)
    assert [get_agreed_by_peer(network)[name] for name in others] == [{}] * 4
    assert get_proposal_states(network, "warden") == {"slow": "vetoed"}


def test_a_mailbox_is_shown_that_a_vote_is_open() -> None:
    """Its steward may deny what is proposed, and has no vote."""
    network = make_voting_network()
    network.add_mailboxes("kay")
    network.run_rounds()
    propose_value(network, "core", "slow")
    network.run_rounds()
    assert build_status(network.peers["kay"]).votes == 1
    cast_votes(network, FIVE_PEERS, list_proposals(network.peers["core"])[0].id)
    network.run_rounds(2)
    assert build_status(network.peers["kay"]).votes == 0
