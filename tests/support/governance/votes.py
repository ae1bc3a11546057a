"""Helpers for proposing, voting and vetoing in an in-memory network."""

from __future__ import annotations

from collections.abc import Iterable

from peer.core.text import Row
from peer.mail.send import Sent
from peer.voting import proposals, tally
from peer.voting.electorate import get_votable_keys
from peer.voting.publishing import cast_vote, publish_proposal
from soma_protocol import voting
from soma_protocol.governance.documents import Charter, Decision, VotableKey
from soma_protocol.governance.verify import StewardDocument
from soma_protocol.messages import Vote, item_hash
from soma_protocol.signing import Signer
from soma_protocol.voting import Choice, Slot
from tests.support import homes
from tests.support.network import CLUSTER, FIVE_PEERS, Network, make_network

KEY = "pace"
SALT = "c" * 26


def make_voting_network(names: Iterable[str] = FIVE_PEERS, key: str = KEY) -> Network:
    """Return a network whose charter lets the current members vote on `key`."""
    network = make_network(*names)
    allow_voting(network, key)
    network.run_rounds()
    return network


def allow_voting(network: Network, *keys: str, roster: int | None = None) -> StewardDocument:
    """Sign a charter that makes these keys votable by a roster version, by default the newest."""
    if roster is None:
        roster = max(
            document.number for document in network.signing.list_documents("soma/roster/1")
        )
    current = max(
        network.signing.list_documents("soma/charter/1"), key=lambda document: document.number
    )
    return network.signing.sign(
        Charter(
            network=network.network,
            version=current.number + 1,
            prev=current.hash,
            at=network.clock.wall_ms(),
            votable=tuple(VotableKey(key=key, cluster=CLUSTER, roster=roster) for key in keys),
        )
    )


def propose_value(network: Network, name: str, value: str, key: str = KEY) -> str:
    """Publish a proposal from the named peer and return its id."""
    return publish_proposal(network.peers[name], key, value).ids[0]


def cast_votes(
    network: Network, names: Iterable[str], proposal: str, yes: bool = True
) -> list[Sent]:
    """Cast the same vote from each of the named peers."""
    return [cast_vote(network.peers[name], proposal, yes) for name in names]


def veto_proposal(network: Network, proposal: str, scope: str = CLUSTER) -> StewardDocument:
    """Sign a steward's denial of a proposal."""
    veto = Decision(
        network=network.network,
        decision="deny",
        scope=scope,
        subject=get_proposal_hash(network, proposal),
        salt=SALT,
        at=network.clock.wall_ms(),
    )
    return network.signing.sign(veto)


def get_proposal_hash(network: Network, proposal: str) -> str:
    """Return the hash of a proposal that any peer has stored."""
    for peer in network.peers.values():
        for item in homes.list_written(peer, "proposal") + homes.list_received(peer, "proposal"):
            if item.id == proposal:
                return item_hash(item.data)
    raise LookupError(proposal)


def get_slot(network: Network, version: int = 1, key: str = KEY) -> Slot:
    """Return the slot of a voting round under the effective charter."""
    votable = get_votable_keys(next(iter(network.peers.values())))[key]
    assert votable.electors is not None
    return votable.electors.make_slot(key, version)


def forge_vote(
    network: Network,
    name: str,
    proposal: str,
    value: str,
    yes: bool = True,
    *,
    version: int = 1,
    signer: Signer | None = None,
    other_network: str | None = None,
) -> Vote:
    """Sign a ballot directly, bypassing the checks against double and invalid votes."""
    choice = Choice(get_proposal_hash(network, proposal), value)
    signer = signer or network.peers[name].signer
    slot = get_slot(network, version)
    return voting.cast_vote(slot, choice, yes, other_network or network.network, signer)


def get_agreed_by_peer(network: Network) -> dict[str, dict[str, str]]:
    """Return the agreed values according to each peer."""
    return {
        name: {key: agreed.value for key, agreed in tally.get_agreed_values(peer).items()}
        for name, peer in network.peers.items()
    }


def get_proposal_states(network: Network, name: str) -> dict[str, str]:
    """Return the state of each proposal on the named peer, keyed by proposed value."""
    rows = proposals.list_proposals(network.peers[name], include_closed=True)
    return {row.value: row.state for row in rows}


def get_proposal_row(network: Network, name: str, proposal: str) -> Row:
    """Return a proposal's JSON row according to the named peer."""
    rows = proposals.list_proposals(network.peers[name], include_closed=True)
    return next(status.to_json() for status in rows if status.id == proposal)


def count_certificates(network: Network) -> int:
    """Return the number of vote certificates that all peers have published."""
    return sum(len(homes.list_written(peer, "certificate")) for peer in network.peers.values())
