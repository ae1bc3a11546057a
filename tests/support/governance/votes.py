"""Helpers for proposing, voting and vetoing in an in-memory network."""

from __future__ import annotations

from collections.abc import Iterable

from peer.bus.mail.send import Sent
from peer.extensions.collective.voting import proposals
from peer.extensions.collective.voting.publishing import cast_vote, publish_proposal
from peer.extensions.collective.wire.voting import Vote
from peer.home.text import Row
from soma_protocol.governance.documents import Decision
from soma_protocol.governance.verify import StewardDocument
from soma_protocol.messages import item_hash
from tests.support import homes
from tests.support.network import CLUSTER, Network

KEY = "pace"
SALT = "c" * 26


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


def forge_vote(network: Network, proposal: str, yes: bool = True) -> Vote:
    """Build a vote without the checks of `cast_vote`."""
    return Vote(proposal=get_proposal_hash(network, proposal), yes=yes)


def get_agreed_by_peer(network: Network) -> dict[str, dict[str, str]]:
    """Return the agreed values according to each peer."""
    return {
        name: {row["key"]: row["value"] for row in proposals.list_agreed_values(peer)}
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
