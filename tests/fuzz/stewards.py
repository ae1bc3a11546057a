"""What stewards and their peers do in a case: rule, delegate, revoke, ask, decide, vote.

`prepare` puts one of every document into a network; the rest happens while files are struck.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from peer.stewards.catalog import build_catalog
from peer.voting import proposals
from soma_protocol.errors import ShareError
from soma_protocol.governance import verify
from soma_protocol.governance.documents import (
    Charter,
    Decision,
    Delegation,
    Order,
    Revocation,
    Rule,
    Steward,
    VotableKey,
)
from soma_protocol.governance.verify import StewardDocument
from soma_protocol.signing import Signer
from soma_registry import steward_documents
from tests.support import homes
from tests.support.network import CLUSTER, DAY_MS, Network, get_document_path

if TYPE_CHECKING:
    from tests.fuzz.world import World

MAILBOX = "warden"
VOTE_KEY = "pace"
# Two of them sign together, so that what one of them signed waits as a part.
DEPUTIES = (Signer(b"d" * 32), Signer(b"e" * 32))


def set_up_governance(network: Network, compromised: Signer) -> None:
    """A charter that wants a yes, a delegation, a revocation, a part, requests and a vote."""
    signing = network.signing
    now = network.clock.wall_ms()
    roster = max(signing.list_documents("soma/roster/1"), key=lambda one: one.number)
    first = signing.list_documents("soma/charter/1")[-1]
    rules = (Rule(effect="publish", kind="announcement", verdict="approve"),)
    votable = (VotableKey(key=VOTE_KEY, cluster=CLUSTER, roster=roster.number),)
    signing.sign(
        Charter(
            network=network.network,
            version=2,
            prev=first.digest,
            at=now,
            policy=rules,
            votable=votable,
        )
    )
    signing.sign(
        Delegation(
            network=network.network,
            scope=CLUSTER,
            version=1,
            at=now,
            roles=("order",),
            stewards=tuple(Steward(name=f"dee-{n}", key=d.key) for n, d in enumerate(DEPUTIES)),
            threshold=2,
        )
    )
    signing.sign(Revocation(network=network.network, scope=CLUSTER, key=compromised.key, at=now))


def sign_partial_resume(network: Network, halt_digest: str) -> StewardDocument:
    """One deputy wants to lift a halt; the other has not signed yet, and never does."""
    body = Order(
        network=network.network,
        order="resume",
        scope=CLUSTER,
        salt="r" * 26,
        at=network.clock.wall_ms(),
        lifts=(halt_digest,),
    )
    data = verify.sign_document(body, network.network, DEPUTIES[0])
    part = verify.verify_partial_document(data, network.signing.load_catalog().trust)
    steward_documents.publish_partial_document(network.memory, part)
    return part


def propose_or_vote(world: World, author: str) -> None:
    """Propose where nothing is open, else vote for that; everybody is to get what is new."""
    peer = world.network.peers[author]
    if author == MAILBOX:  # no member where members are counted
        return
    before = _count_own_voting_items(world, author)
    open_ = [one for one in proposals.list_proposals(peer) if one.state == "open"]
    peer.last_polled_ms.clear()
    if open_:
        # Two may have proposed at once, and a yes to one of them is final.
        mine = [one for one in open_ if {author, peer.address} & {*one.yes}]
        proposals.cast_vote(peer, (mine or open_)[0].id, yes=True)
    else:
        proposals.publish_proposal(peer, VOTE_KEY, f"value {before}")
    for _ in range(_count_own_voting_items(world, author) - before):
        world.expect_delivery(author, "all", "proposal" if not open_ else "vote")


def _count_own_voting_items(world: World, author: str) -> int:
    return len(homes.list_written(world.network.peers[author], "proposal", "vote"))


def approve_requests(world: World, max_per_peer: int) -> None:
    """The steward says yes to what waits, as he was told of it face to face."""
    network = world.network
    now = world.network.clock.wall_ms()
    bodies = [
        Decision(
            network=network.network,
            decision="approve",
            scope=f"{name}@{CLUSTER}",
            of=ask.hash,
            salt=ask.item,
            at=now,
            until=now + 10 * DAY_MS,
        )
        for name, peer in sorted(network.peers.items())
        for ask in [one for one in homes.list_approvals(peer) if one.state == "open"][:max_per_peer]
    ]
    for document in network.signing.sign_all(bodies) if bodies else ():
        world.genuine[get_document_path(document)].append(document.data)


def find_steward_violations(world: World) -> list[str]:
    """What another steward's program would believe of the share although nobody signed it so."""
    network = world.network
    first = world.network.root
    try:
        known = build_catalog(
            network.signing.archive.read_all(), network.memory, first, network.clock.wall_ms()
        )
    except ShareError:
        return []  # it refuses to look, and says so
    true = {document.digest for document in network.signing.archive} | {first.digest}
    found = [f"a desk believes {d[:8]}" for d in known.documents if d not in true]
    return found + [
        f"a desk would complete {part.digest[:8]}"
        for part in known.incomplete
        if part.digest not in world.parts and part.digest not in true
    ]


def find_governance_violations(world: World, name: str) -> list[str]:
    """Asks that somebody answered who is no steward, and ballots that their voters never cast."""
    home = world.network.peers[name].home
    bodies = [one.body for one in world.network.signing.archive]
    said = {(b.of, b.decision) for b in bodies if isinstance(b, Decision)}
    found = [
        f"takes an ask for {ask.state}, which nobody said"
        for ask in homes.list_approvals(home)
        if ask.state != "open" and (ask.hash, ask.state.replace("approved", "approve")) not in said
    ]
    cast = {
        one.body["sig"]
        for peer in world.network.peers.values()
        for one in homes.list_written(peer, "vote")
    }
    ballots = homes.list_ballots(home)
    found += [f"counts a ballot that {v[:8]} never cast" for v, sig in ballots if sig not in cast]
    return found
