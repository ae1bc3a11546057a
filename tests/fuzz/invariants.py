"""What must hold whatever was done to the share, told from outside: from homes and share alone."""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Iterator

from peer.delivery import remote_epochs
from soma_protocol import canonical
from soma_protocol.errors import RuleError
from soma_protocol.messages import load_stored_item
from soma_protocol.peer_documents import verify_card
from soma_registry import layout
from tests.fuzz import stewards
from tests.fuzz.world import APPLICANT, NAMES, World
from tests.support import homes
from tests.support.network import CLUSTER

ALARM_PREFIXES = (
    "frozen:",
    "claim:",
    "refused:",
    "hidden:",
    "paused",
    "rivals:",
    "returned:",
    "expired:",
)


def find_violations(world: World) -> list[str]:
    """What some home believes although nobody genuine ever said it; empty: nothing."""
    return [
        f"{name}: {fault}" for name in NAMES for look in PEER_CHECKS for fault in look(world, name)
    ]


def _hash_heartbeat(data: bytes) -> bytes:
    return hashlib.blake2b(data, digest_size=32).digest()


def _extract_payload(data: bytes) -> bytes:
    return canonical.encode(canonical.decode(data)["signed"])


def _check_items(world: World, name: str) -> Iterator[str]:
    genuine = {
        (f"{author}@{CLUSTER}", one.id, one.audience, one.data)
        for author, peer in world.network.peers.items()
        for one in homes.list_written(peer)
    }
    for one in homes.list_received(world.network.peers[name]):
        if (one.author, one.id, one.audience, one.data) not in genuine:
            yield f"holds item {one.id} that {one.author} never wrote so"
        if one.audience not in ("all", f"{name}@{CLUSTER}"):
            yield f"holds item {one.id} for {one.audience}"


def _check_documents(world: World, name: str) -> Iterator[str]:
    signing = world.network.signing
    true = {document.digest: document.data for document in signing.archive}
    true[world.network.root.digest] = world.network.root.data
    peer = world.network.peers[name]
    for digest, document in homes.get_documents(peer).items():
        if true.get(digest) != document.data:
            yield f"remembers document {digest[:8]} that no steward signed so"
    if homes.list_withheld(peer):
        yield "believes that documents are hidden"


def _check_heartbeats(world: World, name: str) -> Iterator[str]:
    home = world.network.peers[name].home
    for row in homes.get_neighbours(home).values():
        genuine = world.genuine[layout.heartbeat_path(row.name)]
        if row.digest not in {_hash_heartbeat(data) for data in genuine}:
            yield f"believes beat {row.seq} of {row.name}, who never signed it"
        peer = world.network.peers[row.name]
        ended = remote_epochs.get_ended_epochs(world.network.peers[name], peer.address)
        if not set(ended) <= set(homes.get_earlier_epochs(peer)):
            yield f"believes that epochs of {row.name} are over which go on"


def _check_receipts(world: World, name: str) -> Iterator[str]:
    peer = world.network.peers[name]
    for one in homes.list_receipts(peer):
        path = layout.receipt_path(one.reader.partition("@")[0], CLUSTER, name)
        if one.data not in {_extract_payload(true) for true in world.genuine[path]}:
            yield f"believes receipt {one.n} of {one.reader}, who never signed it"
    if any(page.refused is not None for page in homes.list_pages(peer)):
        yield "believes that a page of its own was refused"
    if homes.list_stopped_streams(peer):
        yield "stopped a stream of its own"


def _check_pages(world: World, name: str) -> Iterator[str]:
    signed = {
        (f"{author}@{CLUSTER}", page.epoch, page.audience, page.seq): page.digest
        for author, peer in world.network.peers.items()
        for page in homes.list_pages(peer)
    }
    streams = {one.n: one for one in homes.list_streams(world.network.peers[name])}
    for page in homes.list_received_pages(world.network.peers[name]):
        _, author, epoch, audience, *_ = streams[page.stream]
        if signed.get((author, epoch, audience, page.seq)) != page.digest or page.refused:
            yield (
                f"holds page {page.seq} of {author} to {audience}, who never signed it so"
                f" ({page.refused})"
            )
    for one in streams.values():
        if one.frozen:
            yield f"froze a stream of {one.author} by {one.frozen}"
        true = signed.get((one.author, one.epoch, "all", one.announced))
        if one.announced and (true is None or true != one.announced_hash):
            yield (
                f"believes that the feed of {one.author} has a page {one.announced} which it"
                " has not"
            )


def _check_no_alarms(world: World, name: str) -> Iterator[str]:
    peer = world.network.peers[name]
    for concern in homes.list_notices(peer):
        if concern.key.startswith(ALARM_PREFIXES):
            yield f"raised a false alarm: {concern.key}: {concern.text}"
    if homes.get_pause_reason(peer) is not None:
        yield f"paused itself: {homes.get_pause_reason(peer)}"
    for proof in homes.list_proofs(peer):
        if proof.kind not in ("endorsement", "dispute"):
            yield f"accuses {proof.about} of {proof.kind}"


def _check_processed_once(world: World, name: str) -> Iterator[str]:
    for id_, times in world.handled[name].counts.items():
        if times > 1:
            yield f"processed item {id_} {times} times"


def _check_attachments(world: World, name: str) -> Iterator[str]:
    """What is kept under a hash is what has it, and whoever processed a message has its files."""
    peer = world.network.peers[name]
    for file in peer.blobs.list_sizes():
        if not file.endswith(".part"):
            found = hashlib.sha256(b"".join(peer.blobs.read_chunks(file))).hexdigest()
            if found != file:
                yield f"keeps {found[:8]} as {file[:8]}"
    for file, size in homes.list_received_files(peer):
        if peer.blobs.get_size(file) != size:
            yield f"holds a message without its file {file[:8]}"


def _check_governance(world: World, name: str) -> Iterator[str]:
    yield from stewards.find_governance_violations(world, name)


def _get_item_text(data: bytes) -> str:
    item = load_stored_item(data, understood=True)
    return str(getattr(item.body, "text", item.head.kind))


PEER_CHECKS = (
    _check_items,
    _check_documents,
    _check_heartbeats,
    _check_receipts,
    _check_pages,
    _check_no_alarms,
    _check_processed_once,
    _check_attachments,
    _check_governance,
)


def find_accepted_forged_cards(world: World) -> list[str]:
    """Cards that a steward would take although their owner never wrote them."""
    found = []
    for name in (*NAMES, APPLICANT):
        path = layout.card_path(name)
        data = world.get_node(path)
        if not isinstance(data, bytes) or data in world.genuine[path]:
            continue
        try:
            card = verify_card(data, world.network.network, name, CLUSTER)
        except RuleError:
            continue
        true = {world.network.peers[name].signer.key, world.attacker_keys.stranger.key}
        # Whoever signs a card proves his own key and nothing else: the fingerprint decides.
        if card.key not in true | {
            world.attacker_keys.insider.key,
            world.attacker_keys.compromised.key,
        }:
            found.append(f"{path} is a valid card under {card.key}")
    return found


def find_delivery_errors(world: World) -> list[str]:
    """Messages and published items that did not arrive exactly once."""
    found = []
    for name in NAMES:
        came = Counter(
            f"{one.author.partition('@')[0]}: {_get_item_text(one.data)}"
            for one in homes.list_received(world.network.peers[name])
            if one.processed and not one.auto
        )
        wanted = Counter(world.expected[name])
        if came != wanted:
            found.append(f"{name}: lacks {wanted - came}, has too much {came - wanted}")
    return found
