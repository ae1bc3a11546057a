"""Networks that vote: a charter that lets the members decide on a key, and who says what.

Nothing here asserts.
"""

from __future__ import annotations

from collections.abc import Iterable

from peer.core.text import Row
from peer.mail.send import Sent
from peer.voting import proposals, tally
from peer.voting.electorate import get_votable_keys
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
    """Peers whose charter lets those of the newest roster agree on a key."""
    network = make_network(*names)
    allow_voting(network, key)
    network.run_rounds()
    return network


def allow_voting(network: Network, *keys: str, roster: int | None = None) -> StewardDocument:
    """The next charter: these keys may be voted on, by the newest roster or another one."""
    if roster is None:
        roster = max(d.number for d in network.signing.list_documents("soma/roster/1"))
    before = max(network.signing.list_documents("soma/charter/1"), key=lambda d: d.number)
    return network.signing.sign(
        Charter(
            network=network.network,
            version=before.number + 1,
            prev=before.digest,
            at=network.clock.wall_ms(),
            votable=tuple(VotableKey(key=key, cluster=CLUSTER, roster=roster) for key in keys),
        )
    )


def propose_value(network: Network, name: str, value: str, key: str = KEY) -> str:
    """The id of a proposal."""
    return proposals.publish_proposal(network.peers[name], key, value).ids[0]


def cast_votes(
    network: Network, names: Iterable[str], proposal: str, yes: bool = True
) -> list[Sent]:
    """These vote, by the program."""
    return [proposals.cast_vote(network.peers[name], proposal, yes) for name in names]


def veto_proposal(network: Network, proposal: str, scope: str = CLUSTER) -> StewardDocument:
    """A steward's no to a proposal."""
    no = Decision(
        network=network.network,
        decision="deny",
        scope=scope,
        of=get_proposal_hash(network, proposal),
        salt=SALT,
        at=network.clock.wall_ms(),
    )
    return network.signing.sign(no)


def get_proposal_hash(network: Network, proposal: str) -> str:
    """The hash of a proposal that some peer holds."""
    for peer in network.peers.values():
        for one in homes.list_written(peer, "proposal") + homes.list_received(peer, "proposal"):
            if one.id == proposal:
                return item_hash(one.data)
    raise LookupError(proposal)


def get_slot(network: Network, version: int = 1, key: str = KEY) -> Slot:
    """The slot of a version, by the newest charter."""
    poll = get_votable_keys(next(iter(network.peers.values())))[key]
    assert poll.electors is not None
    return poll.electors.make_slot(key, version)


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
    """A ballot as somebody makes it who does not ask our program."""
    choice = Choice(get_proposal_hash(network, proposal), value)
    signer = signer or network.peers[name].signer
    slot = get_slot(network, version)
    return voting.cast_vote(slot, choice, yes, other_network or network.network, signer)


def get_agreed_by_peer(network: Network) -> dict[str, dict[str, str]]:
    """What each peer holds agreed on."""
    return {
        name: {key: one.value for key, one in tally.get_agreed_values(peer).items()}
        for name, peer in network.peers.items()
    }


def get_proposal_states(network: Network, name: str) -> dict[str, str]:
    """The state of every proposal at a peer, by its value."""
    rows = proposals.list_proposals(network.peers[name], include_closed=True)
    return {row.value: row.state for row in rows}


def get_proposal_row(network: Network, name: str, proposal: str) -> Row:
    """A proposal as a peer shows it."""
    rows = proposals.list_proposals(network.peers[name], include_closed=True)
    return next(one.to_json() for one in rows if one.id == proposal)


def count_certificates(network: Network) -> int:
    """How many certificates were published by anybody."""
    return sum(len(homes.list_written(peer, "certificate")) for peer in network.peers.values())
