"""Cost of forwarding knowledge over a link, and how it scales with the source cluster's size."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace

from benchmarks.measure import Target, Trial, compare, measure
from benchmarks.network import Network, find_tmpfs, temporary_network
from peer.kernel.base import ingest
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.base.tick_report import TickReport
from peer.kernel.mail.send import send_items
from peer.kernel.tick.phases import run_tick
from peer.knowledge.gossip.forward import forward_knowledge
from peer.trust.stewards.signing import load_current_roster
from soma_protocol import canonical
from soma_protocol.governance.documents import LINK_ROLE_PREFIX, Roster
from soma_protocol.messages import Insight, ItemHead, build_item
from soma_protocol.page import ALL

ROUNDS = 7
ITEMS = 400  # The daily budget of a link.
FEW = 10
MANY = 1_000
INGEST = f"ingesting {ITEMS} insights"
FORWARD = "forwarding them"
SMALL_SOURCE = f"a link to {FEW} peers"
LARGE_SOURCE = f"a link to {MANY:,} peers"
TARGETS = (
    f"{FORWARD}: at most 2 times as long as {INGEST}",
    f"{LARGE_SOURCE}: at most 1.2 times as long to process as {SMALL_SOURCE}",
)


def run(rounds: int) -> None:
    """Print the forwarding and scaling comparisons."""
    with _linked_networks("lab", "eu") as (lab, bridge):
        ada = lab.peers["ada"]
        source_bridge = lab.peers["gate"]

        def measure_ingest() -> float:
            _publish(ada, ITEMS)
            seconds = measure(lambda: run_tick(source_bridge, tick_linked=None))
            _forward(bridge)
            _reset_budget(bridge)
            return seconds

        def measure_forwarding() -> float:
            _publish(ada, ITEMS)
            run_tick(source_bridge, tick_linked=None)
            seconds = measure(lambda: _forward(bridge))
            _reset_budget(bridge)  # Later rounds would otherwise exhaust the weekly budget.
            return seconds

        trials: dict[str, Trial] = {INGEST: measure_ingest, FORWARD: measure_forwarding}
        compare(
            "One day's budget of knowledge", INGEST, trials, [Target(FORWARD, at_most=2)], rounds
        )
    with _linked_networks("lab", "eu") as few, _linked_networks("lab", "eu") as many:
        for (network, bridge), authors in ((few, FEW), (many, MANY)):
            _add_authors(network.peers["gate"], authors)
            forward_knowledge(bridge, TickReport("gate"))
            pending_ids = [entry.id for _, entry in bridge.home.relays.list_pending()]
            with bridge.home.transaction(durable=False):
                # These insights cannot be forwarded, because their authors published no pages.
                bridge.home.relays.remove_pending("lab", pending_ids)
        trials = {
            SMALL_SOURCE: lambda: _measure_one_insight(*few),
            LARGE_SOURCE: lambda: _measure_one_insight(*many),
        }
        compare(
            "Forwarding one insight",
            SMALL_SOURCE,
            trials,
            [Target(LARGE_SOURCE, at_most=1.2)],
            3 * rounds,
        )


@contextmanager
def _linked_networks(source: str, target: str) -> Iterator[tuple[Network, LocalPeer]]:
    """Yield a source network and the bridge's identity in the linked target network."""
    with (
        temporary_network(("ada", "gate"), find_tmpfs(), source) as source_network,
        temporary_network(("gate",), find_tmpfs(), target) as target_network,
    ):
        for network, other in ((source_network, target_network), (target_network, source_network)):
            _grant_link_role(network, other.peers["gate"].identity.cluster)
            bridge = network.peers["gate"]
            bridge.folder = None
            bridge.linked = {other.peers["gate"].identity.cluster: other.peers["gate"]}
            bridge.next_tick_ms = 0
        for network in (source_network, target_network):
            run_tick(network.peers["gate"])
        yield source_network, target_network.peers["gate"]


def _grant_link_role(network: Network, cluster: str) -> None:
    """Sign a roster that lets the peer `gate` link to the given cluster."""
    current = load_current_roster(network.signing)
    assert isinstance(current.body, Roster)
    members = tuple(
        replace(member, roles=(LINK_ROLE_PREFIX + cluster,)) if member.name == "gate" else member
        for member in current.body.members
    )
    network.signing.sign(
        replace(current.body, version=current.number + 1, prev=current.hash, members=members)
    )


def _publish(author: LocalPeer, count: int) -> None:
    now = author.clock.monotonic_ms()
    send_items(author, [ALL], [Insight(text=f"fact {now} {number}") for number in range(count)])


def _forward(bridge: LocalPeer) -> None:
    report = TickReport("gate")
    forward_knowledge(bridge, report)
    if not report.published:
        raise RuntimeError("nothing was forwarded")


def _reset_budget(bridge: LocalPeer) -> None:
    with bridge.home.transaction(durable=False):
        bridge.home.db.write("UPDATE forwarded_item SET day = day - 30")


def _measure_one_insight(network: Network, bridge: LocalPeer) -> float:
    _publish(network.peers["ada"], 1)
    run_tick(network.peers["gate"], tick_linked=None)
    return measure(lambda: _forward(bridge))


def _add_authors(peer: LocalPeer, authors: int) -> None:
    """Store one insight from each of `authors` fictitious peers."""
    with peer.home.transaction():
        for number in range(authors):
            head = ItemHead(
                author=f"peer-{number}@{peer.identity.cluster}",
                kind=Insight.kind,
                salt=canonical.encode_base32(peer.entropy.random_bytes(16)),
                at=peer.clock.wall_ms(),
            )
            item = build_item(head, Insight(text=f"what peer {number} knows"))
            ingest.ingest_knowledge(peer, item, ALL)
