"""Invariants that must hold after any mutation, checked from the homes and shared folder."""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Iterator

from peer.bus.delivery import remote_epochs
from peer.home.item_kinds import load_stored_item
from soma_protocol import canonical
from soma_protocol.errors import RuleError
from soma_protocol.peer_documents import verify_card
from soma_registry import layout
from tests.fuzz import stewards
from tests.fuzz.world import APPLICANT, NAMES, World
from tests.support import homes
from tests.support.network import CLUSTER

ALARM_PREFIXES = (
    "forked_stream:",
    "invalid_receipt:",
    "refused_page:",
    "withheld_document:",
    "paused",
    "conflicting_documents:",
    "ended_epoch:",
    "expired_messages:",
    "discarded_items",
)


def find_violations(world: World) -> list[str]:
    """Describe all forged data that a home has accepted and all false alarms that it raised."""
    return [
        f"{name}: {problem}"
        for name in NAMES
        for check in PEER_CHECKS
        for problem in check(world, name)
    ]


def _hash_heartbeat(data: bytes) -> bytes:
    return hashlib.blake2b(data, digest_size=32).digest()


def _extract_payload(data: bytes) -> bytes:
    return canonical.encode(canonical.decode(data)["signed"])


def _check_items(world: World, name: str) -> Iterator[str]:
    genuine = {
        (f"{author}@{CLUSTER}", item.id, item.audience, item.data)
        for author, peer in world.network.peers.items()
        for item in homes.list_written(peer)
    }
    for item in homes.list_received(world.network.peers[name]):
        if (item.author, item.id, item.audience, item.data) not in genuine:
            yield f"stores item {item.id}, which {item.author} never wrote"
        if item.audience not in ("all", f"{name}@{CLUSTER}"):
            yield f"stores item {item.id}, which is addressed to {item.audience}"


def _check_documents(world: World, name: str) -> Iterator[str]:
    signing = world.network.signing
    genuine = {document.hash: document.data for document in signing.archive}
    genuine[world.network.root.hash] = world.network.root.data
    peer = world.network.peers[name]
    for digest, document in homes.get_documents(peer).items():
        if genuine.get(digest) != document.data:
            yield f"stores document {digest[:8]}, which no steward signed"
    if homes.list_withheld(peer):
        yield "wrongly treats documents as withheld"


def _check_heartbeats(world: World, name: str) -> Iterator[str]:
    home = world.network.peers[name].home
    for row in homes.get_neighbours(home).values():
        genuine = world.genuine[layout.heartbeat_path(row.name)]
        if row.digest not in {_hash_heartbeat(data) for data in genuine}:
            yield f"accepted heartbeat {row.seq}, which {row.name} never signed"
        peer = world.network.peers[row.name]
        ended = remote_epochs.get_ended_epochs(world.network.peers[name], peer.address)
        if not set(ended) <= set(homes.get_earlier_epochs(peer)):
            yield f"wrongly treats an epoch of {row.name} as ended"


def _check_receipts(world: World, name: str) -> Iterator[str]:
    peer = world.network.peers[name]
    for receipt in homes.list_receipts(peer):
        path = layout.receipt_path(receipt.reader.partition("@")[0], CLUSTER, name)
        contents = (world.decrypt(path, data) for data in world.genuine[path])
        if receipt.data not in {_extract_payload(content) for content in contents if content}:
            yield f"accepted receipt {receipt.seq}, which {receipt.reader} never signed"
    if any(page.refused is not None for page in homes.list_pages(peer)):
        yield "wrongly treats one of its own pages as refused"
    if homes.list_stopped_streams(peer):
        yield "stopped a stream of its own"


def _check_pages(world: World, name: str) -> Iterator[str]:
    signed = {
        (f"{author}@{CLUSTER}", page.epoch, page.audience, page.seq): page.hash
        for author, peer in world.network.peers.items()
        for page in homes.list_pages(peer)
    }
    streams = {stream.row_id: stream for stream in homes.list_streams(world.network.peers[name])}
    for page in homes.list_received_pages(world.network.peers[name]):
        _, author, epoch, audience, *_ = streams[page.stream_row_id]
        if signed.get((author, epoch, audience, page.seq)) != page.hash or page.refused:
            yield (
                f"stores page {page.seq} to {audience}, which {author} never signed "
                f"({page.refused})"
            )
    for stream in streams.values():
        if stream.frozen:
            yield f"froze a stream of {stream.author} by {stream.frozen}"
        genuine_digest = signed.get((stream.author, stream.epoch, "all", stream.announced_seq))
        if stream.announced_seq and (
            genuine_digest is None or genuine_digest != stream.announced_hash
        ):
            yield (
                f"expects page {stream.announced_seq} in the feed of {stream.author}, "
                "which does not "
                "exist"
            )


def _check_no_alarms(world: World, name: str) -> Iterator[str]:
    peer = world.network.peers[name]
    for problem in homes.list_problems(peer):
        if problem.key.startswith(ALARM_PREFIXES):
            yield f"raised a false alarm: {problem.key}: {problem.text!r}"
    if homes.get_pause_reason(peer) is not None:
        yield f"paused itself: {homes.get_pause_reason(peer)}"
    for proof in homes.list_proofs(peer):
        if proof.kind not in ("endorsement", "dispute"):
            yield f"accuses {proof.offender} of {proof.kind}"


def _check_processed_once(world: World, name: str) -> Iterator[str]:
    for item_id, times in world.handled[name].counts.items():
        if times > 1:
            yield f"processed item {item_id} {times} times"


def _check_attachments(world: World, name: str) -> Iterator[str]:
    """Check that blobs match their hashes and that received messages have their attachments."""
    peer = world.network.peers[name]
    for file in peer.blobs.list_sizes():
        if not file.endswith(".part"):
            digest = hashlib.sha256(b"".join(peer.blobs.read_chunks(file))).hexdigest()
            if digest != file:
                yield f"stores content with hash {digest[:8]} as {file[:8]}"
    for file, size in homes.list_received_files(peer):
        if peer.blobs.get_size(file) != size:
            yield f"stores a message without its attachment {file[:8]}"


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
    """Describe the cards that verify under a key which neither owner nor attacker holds."""
    problems = []
    for name in (*NAMES, APPLICANT):
        path = layout.card_path(name)
        data = world.get_node(path)
        if not isinstance(data, bytes) or data in world.genuine[path]:
            continue
        try:
            card = verify_card(data, world.network.network, name, CLUSTER)
        except RuleError:
            continue
        known_keys = {world.network.peers[name].signer.key, world.attacker_keys.stranger.key}
        # A card proves only possession of its key; admission depends on the fingerprint.
        if card.key not in known_keys | {
            world.attacker_keys.insider.key,
            world.attacker_keys.compromised.key,
        }:
            problems.append(f"{path} is a valid card under {card.key}")
    return problems


def find_delivery_errors(world: World) -> list[str]:
    """Describe the messages and published items that were not processed exactly once."""
    errors = []
    for name in NAMES:
        delivered = Counter(
            f"{item.author.partition('@')[0]}: {_get_item_text(item.data)}"
            for item in homes.list_received(world.network.peers[name])
            if item.processed and not item.auto
        )
        expected = Counter(world.expected[name])
        if delivered != expected:
            errors.append(
                f"{name}: missing {expected - delivered}, unexpected {delivered - expected}"
            )
    return errors
