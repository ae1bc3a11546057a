"""The rosters that a leaf of a hierarchy keeps (LINK-150)."""

from __future__ import annotations

from collections.abc import Collection, Iterator

import pytest

from peer.trust.governance.remote_members import find_encryption_key, get_remote_roster
from soma_protocol import canonical, limits
from soma_protocol.cache import enable_cache
from soma_protocol.errors import RuleError
from soma_protocol.governance.remote_roster import split_roster_chain
from soma_protocol.messages import Note
from soma_registry import layout
from tests.support.links import (
    add_bridge,
    copy_linked_clusters,
    queue_forged_item,
    read_inbox_texts,
    revoke_key,
)
from tests.support.network import Network

pytestmark = pytest.mark.costly

HOME, SIBLING, FAR = "lab.eu.top", "mill.eu.top", "dock.us.top"
Tree = dict[str, Network]


def sync(tree: Tree, rounds: int = 6, *, step_s: int = 2, offline: Collection[str] = ()) -> None:
    """Tick all peers except those whose addresses are in `offline`."""
    for _ in range(rounds):
        tree["top"].clock.advance(step_s * 1000)
        for network in tree.values():
            for name, peer in network.peers.items():
                if peer.address not in offline:
                    network.tick(name)


def list_distant_rosters(tree: Tree, leaf: str) -> set[str]:
    """Return the clusters in a leaf's folder or homes, except the regions above it."""
    network = tree[leaf]
    files = network.list_files()
    return {
        cluster
        for cluster in tree
        for name, peer in network.peers.items()
        if layout.roster_chain_path(name, cluster) in files or get_remote_roster(peer, cluster)
        if not leaf.endswith(cluster)
    }


@pytest.fixture(scope="module")
def template() -> Tree:
    tree: Tree = {}
    with enable_cache(10_000):
        for seed, name in enumerate(("top", "eu.top", "us.top", HOME, SIBLING, FAR)):
            tree[name] = Network(("ada",), cluster=name, seed=seed)
            if parent := name.partition(".")[2]:
                tree[name].clock = tree[parent].clock
                add_bridge(tree[parent], tree[name])
        sync(tree)
    return tree


@pytest.fixture
def tree(template: Tree) -> Iterator[Tree]:
    with enable_cache(10_000):
        yield dict(zip(template, copy_linked_clusters(list(template.values())), strict=True))


def test_mail_between_leaves_brings_only_their_rosters_and_needs_no_retry(tree: Tree) -> None:
    assert list_distant_rosters(tree, HOME) == set()
    tree[HOME].send("ada", f"ada@{FAR}", "hello")
    sync(tree, 12)
    assert read_inbox_texts(tree[FAR].peers["ada"]) == ["hello"]
    tree[FAR].send("ada", f"ada@{HOME}", "welcome")
    sync(tree)
    assert read_inbox_texts(tree[HOME].peers["ada"]) == ["welcome"]
    kept = {leaf: list_distant_rosters(tree, leaf) for leaf in (HOME, SIBLING, FAR)}
    assert kept == {HOME: {FAR}, SIBLING: set(), FAR: {HOME}}


def test_first_mail_arrives_although_sender_and_recipient_are_never_online_together(
    tree: Tree,
) -> None:
    tree[HOME].send("ada", f"ada@{FAR}", "hello")
    sync(tree, 20, step_s=6 * 3600, offline=[f"ada@{FAR}"])
    sync(tree, offline=[f"ada@{HOME}"])
    assert read_inbox_texts(tree[FAR].peers["ada"]) == ["hello"]


@pytest.mark.parametrize("cluster", [HOME, "eu.top"])
def test_automatic_mail_passes_either_dead_bridge_without_a_retry(tree: Tree, cluster: str) -> None:
    """LINK-151."""
    above, below = tree[cluster.partition(".")[2]], tree[cluster]
    add_bridge(above, below, "spare-")
    sync(tree, 2)
    tree[HOME].send("ada", f"ada@{FAR}", "hello")
    sync(tree, 12)
    for prefix in ("to-", "spare-"):
        bridge = above.peers[prefix + cluster.partition(".")[0]]
        queue_forged_item(tree[HOME].peers["ada"], f"ada@{FAR}", Note(text=prefix), auto=True)
        sync(tree, offline=(bridge.address, bridge.linked[cluster].address))
        assert prefix in read_inbox_texts(tree[FAR].peers["ada"])
    assert len(read_inbox_texts(tree[FAR].peers["ada"])) == 3


@pytest.mark.parametrize(
    "step_s", [86_400, pytest.param(2, marks=pytest.mark.extensions("collective"))]
)
def test_rotation_and_revocation_reach_a_kept_roster(tree: Tree, step_s: int) -> None:
    """SUM-151."""
    address = f"ada@{FAR}"
    tree[FAR].send("ada", f"ada@{HOME}", "hello")
    sync(tree, 16)
    reader = tree[HOME].peers["ada" if step_s == 86_400 else "to-eu"]
    first_key = find_encryption_key(reader, address)
    assert first_key is not None
    tree[FAR].rekey("ada")
    sync(tree, step_s=step_s, offline=[address])
    assert find_encryption_key(reader, address) not in (first_key, None)
    revoke_key(tree[FAR], tree[FAR].peers["ada"].signer.key)
    sync(tree, step_s=step_s, offline=[address])
    assert find_encryption_key(reader, address) is None


@pytest.mark.parametrize("proofs", [None, 1, "text", {}, [{}] * (limits.path_max + 1)])
def test_chain_without_a_bounded_list_of_proofs_is_refused(proofs: object) -> None:
    """LINK-18."""
    with pytest.raises(RuleError):
        split_roster_chain(canonical.encode({"clusters": proofs}))
