"""Helpers for tests of linked clusters: bridges, cross-cluster mail and forged items."""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache
from itertools import pairwise
from pathlib import Path
from typing import Any

from peer.bus.mail.mailbox import Mailbox
from peer.bus.mail.message import Message
from peer.bus.mail.send import send_items
from peer.home.local_peer import LocalPeer
from soma_protocol import canonical
from soma_protocol.file_encryption import derive_decryption_key
from soma_protocol.governance.documents import Revocation
from soma_protocol.messages import Body, Item, ItemHead, Relay, build_item
from soma_protocol.page import ALL, PageHeader, build_page
from soma_protocol.peer_documents import Card, Receipt, StreamReceipt, sign_peer_document
from soma_protocol.relay_encryption import encrypt_mail
from soma_protocol.signing import Signer, root_fingerprint
from tests.support import homes
from tests.support.network import Network
from tests.support.peer_cli import PeerCli


def make_linked_clusters(*clusters: str, seed: int = 1, roots: bool = True) -> list[Network]:
    """Create a chain of clusters, each with its own root and one bridge to the next.

    Args:
        *clusters: The cluster names. Each cluster has the peers `ada` and `core`.
        seed: The seed of the first cluster.
        roots: Whether each roster pins the roots of the neighbouring clusters.
    """
    return copy_linked_clusters(_build_linked_clusters(clusters, seed, roots))


@lru_cache
def _build_linked_clusters(clusters: tuple[str, ...], seed: int, roots: bool) -> list[Network]:
    networks = []
    for index, cluster in enumerate(clusters):
        network = Network(("ada", "core"), cluster=cluster, seed=seed + index)
        networks.append(network)
    for first, second in pairwise(networks):
        second.clock = first.clock
        add_bridge(first, second, roots=roots)
    for network in networks:
        network.run_rounds(2)
    return networks


def copy_linked_clusters(originals: Sequence[Network]) -> list[Network]:
    """Return independent copies of networks that share a clock, with their bridges linked."""
    copies = {network.cluster: network.copy() for network in originals}
    clock = copies[originals[0].cluster].clock
    for original, network in zip(originals, copies.values(), strict=True):
        network.clock = network.signing.clock = clock
        for name, peer in network.peers.items():
            peer.clock = clock
            for cluster, identity in original.peers[name].linked.items():
                peer.linked[cluster] = copies[cluster].peers[identity.name]
    return list(copies.values())


def add_bridge(first: Network, second: Network, prefix: str = "to-", *, roots: bool = True) -> None:
    """Link two clusters with a bridge that has an identity in each.

    Args:
        first: One cluster, whose clock both share afterwards.
        second: The other cluster.
        prefix: Each identity is named by this prefix and the opposite cluster's name.
        roots: Whether each roster pins the other cluster's root.
    """
    identities = []
    for local, remote in ((first, second), (second, first)):
        name = prefix + remote.cluster.partition(".")[0]
        identities.append(local.add_peer(name))
        local.roles[name] = (f"link/{remote.cluster}",)
        if roots:
            local.linked[remote.cluster] = root_fingerprint(remote.network)
        local.sign_roster(local.members() | {name: {local.peers[name].signer.key: "active"}})
    first_identity, second_identity = identities
    first_identity.linked[second.cluster] = second_identity
    second_identity.linked[first.cluster] = first_identity
    for peer in second.peers.values():
        peer.clock = first.clock


def run_all_rounds(networks: list[Network], times: int, *, hours: int = 6) -> None:
    """Advance the clock by `hours` and tick every peer of every network, `times` times."""
    for _ in range(times):
        networks[0].clock.advance(hours * 3_600_000)
        for network in networks:
            for name in sorted(network.peers):
                network.tick(name)


def read_inbox(peer: LocalPeer) -> list[Message]:
    """Return a peer's inbox in display form."""
    return Mailbox(peer.home, peer.identity).to_messages(homes.list_inbox(peer))


def read_inbox_texts(peer: LocalPeer) -> list[str]:
    """Return the text of each message in a peer's inbox."""
    return [message.text for message in read_inbox(peer)]


def forge_receipt(lab: Network, recipient: str) -> Relay:
    """Forge a remote recipient's receipt for ada's messages, as a hostile bridge could."""
    signer = Signer(b"7" * 32)
    network = "7" * 64
    now_ms = lab.clock.wall_ms()
    name, _, cluster = recipient.partition("@")
    last_page = homes.list_pages(lab.peers["ada"], "core@eu")[-1]
    page = canonical.decode(last_page.data)["signed"]
    stream = StreamReceipt(
        key=page["key"],
        epoch=last_page.epoch,
        audience=recipient,
        received=last_page.seq,
        processed=last_page.seq,
        head=last_page.hash,
    )
    receipt = Receipt(
        network=network,
        reader=recipient,
        key=signer.key,
        reader_epoch="a" * 26,
        seq=1,
        at=now_ms,
        author="ada@lab",
        streams=(stream,),
    )
    card = Card(network=network, name=name, cluster=cluster, key=signer.key, at=now_ms)
    return wrap_mail(sign_peer_document(receipt, signer), card, signer, lab.peers["ada"])


def wrap_mail(data: bytes, card: Card, signer: Signer, recipient: LocalPeer) -> Relay:
    """Encrypt a signed page or receipt for a peer, and wrap it with its signer's card."""
    recipient_key = derive_decryption_key(recipient.signer).key
    mail = encrypt_mail(data, derive_decryption_key(signer), recipient_key)
    return Relay(mail=mail, card=canonical.decode(sign_peer_document(card, signer)))


def queue_forged_item(peer: LocalPeer, to: str, body: Body, **head: Any) -> None:
    """Queue an item without validation, so that the peer signs and sends it in its next tick.

    Args:
        peer: The hostile member.
        to: The recipient's name.
        body: The item's body.
        **head: Header fields to override.
    """
    salt = canonical.encode_base32(peer.entropy.random_bytes(16))
    now_ms = peer.clock.wall_ms()
    head.setdefault("at", now_ms)
    item = build_item(ItemHead(author=peer.address, kind=body.kind, salt=salt, **head), body)
    with peer.home.transaction():
        homes.queue_items(peer, [item], peer.full_address(to), now_ms)


def publish_forgery(
    bridge: LocalPeer, author: str, body: Body, path: tuple[str, ...] = (), **head: Any
) -> str:
    """Let a bridge forward an item that it signed with an invented key; return the item's id."""
    now_ms = bridge.clock.wall_ms()
    salt = canonical.encode_base32(bridge.entropy.random_bytes(16))
    item = build_item(ItemHead(author=author, kind=body.kind, salt=salt, at=now_ms, **head), body)
    publish_under_invented_key(bridge, item, path)
    return item.id


def publish_under_invented_key(bridge: LocalPeer, item: Item, path: tuple[str, ...] = ()) -> None:
    """Let a bridge forward an item in a page that the item's author did not sign."""
    signer = Signer(bytes(32))
    header = PageHeader(
        network="0" * 64,
        author=item.head.author,
        key=signer.key,
        epoch=item.head.salt,
        audience=ALL,
        seq=1,
        at=item.head.at,
    )
    page = canonical.decode(build_page(header, [item.data], signer).data)
    send_items(bridge, [ALL], [Relay(page=page, path=path)])


def revoke_key(network: Network, key: str) -> None:
    """Sign and publish a steward's revocation of a key."""
    now_ms = network.clock.wall_ms()
    network.signing.sign(Revocation(network=network.network, scope="*", key=key, at=now_ms))


class ClusterCli(PeerCli):
    """A CLI user that creates a cluster and is its steward."""

    def create_cluster(self, cluster: str, steward: str) -> ClusterCli:
        """Create the cluster and its steward in this user's shared folder."""
        self.base.mkdir()
        self(
            "network",
            "create",
            str(self.share),
            "--cluster",
            cluster,
            "--steward",
            steward,
            "--no-passphrase",
        )
        return self


def invite_bridge(steward: PeerCli, cluster: str, *options: str) -> tuple[str, str]:
    """Let a steward invite a bridge from a cluster, and return the option with the code."""
    invited = steward("member", "invite", cluster, "--link", *options, "--json")
    return "--code", invited.json["code"]


def link_clusters(site: PeerCli, remote: PeerCli, *options: str) -> None:
    """Link the clusters of two stewards. The bridge is in the home `site`, and has not ticked."""
    cluster = site("network", "show", "--json").json["cluster"]
    site("network", "link", "add", str(remote.share), *invite_bridge(remote, cluster), *options)
    remote("tick")


def link_via_folder(
    inviter: PeerCli, partner: PeerCli, folder: Path, *, options: Sequence[str] = ()
) -> None:
    """Link two stewards' clusters with `--via`, and tick until both can verify each other.

    Args:
        inviter: The machine that invites.
        partner: The machine that accepts.
        folder: The folder between them. Its parent must exist.
        options: Options for both commands, such as `--export`.
    """
    cluster = partner("network", "show", "--json").json["cluster"]
    code = invite_bridge(inviter, cluster, "--via", str(folder), *options)
    partner("network", "link", "add", str(folder), *code, *options)
    tick_machines(inviter, partner)


def tick_machines(*machines: PeerCli, rounds: int = 2) -> None:
    """Tick each machine in turn, with its agents and bridges. Two rounds cross one link."""
    for _ in range(rounds):
        for machine in machines:
            machine("tick")


def make_star(*leaves: str) -> list[Network]:
    """Return the cluster `hub`, followed by clusters that are linked only to it."""
    networks = make_linked_clusters("hub")
    for seed, name in enumerate(leaves, start=2):
        networks.append(Network(("ada",), cluster=name, seed=seed))
        networks[-1].clock = networks[0].clock
        add_bridge(networks[0], networks[-1])
    run_all_rounds(networks, 2)
    return networks


def list_holders(networks: list[Network], item_id: str) -> list[str]:
    """Return the clusters that have an item."""
    return [
        network.cluster
        for network in networks
        if any(homes.get_node(peer, item_id) for peer in network.peers.values())
    ]
