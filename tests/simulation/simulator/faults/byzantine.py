"""Faults caused by one hostile (Byzantine) member that has a valid key.

A simulated cluster has at most one hostile member.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from peer.bus.delivery.write_heartbeat import build_heartbeat
from peer.bus.delivery.write_receipts import build_receipt
from peer.home.encryption.keyring import get_writing_key
from peer.home.item_kinds import load_stored_item
from peer.home.storage import state_keys
from soma_protocol import canonical, peer_documents, wire
from soma_protocol.encrypted_fields import encrypt_heartbeat
from soma_protocol.file_encryption import derive_decryption_key
from soma_protocol.governance.documents import HEAD, ORDER, ROSTER, DocumentHead
from soma_protocol.messages import Insight, Note, Relay
from soma_protocol.page import ALL, PageHeader, build_page
from soma_protocol.peer_documents import (
    Card,
    FeedHead,
    Heartbeat,
    Receipt,
    RefusedPage,
    StreamReceipt,
)
from soma_protocol.relay_encryption import encrypt_mail
from soma_protocol.signing import Signer, sign_envelope
from soma_registry import layout
from soma_registry.layout import PageName
from tests.simulation.simulator.faults import MIN_HONEST_PEERS, register_fault
from tests.simulation.simulator.faults.files import get_visible_store, write_as_insider
from tests.simulation.simulator.faults.forgeries import forge_item, forge_page
from tests.simulation.simulator.faults.membership import is_admitted
from tests.simulation.simulator.instance import Instance
from tests.simulation.simulator.rng import SeededRng
from tests.simulation.simulator.world import World


def get_or_create_attacker(world: World, instance: Instance) -> Instance | None:
    """Return the hostile member, turning `instance` hostile if there is none yet.

    Returns:
        None if the existing attacker is not available, or if `instance` cannot turn hostile.
    """
    hostile = [member for _, member in sorted(world.instances.items()) if not member.honest]
    if hostile:
        attacker = hostile[0]
        is_available = attacker.is_member and attacker.powered_on and not attacker.running_processes
        return attacker if is_available else None
    if (
        len(world.list_honest_members()) <= MIN_HONEST_PEERS
        or instance.name in world.clones
        or not is_admitted(instance)
    ):
        return None
    world.make_hostile(instance)
    return instance


def list_victims(world: World, attacker: Instance) -> list[Instance]:
    """Return the admitted honest members that an attacker can target, sorted by name."""
    return [
        member
        for member in world.list_honest_members()
        if member is not attacker and is_admitted(member)
    ]


def write_false_heartbeat(
    world: World,
    attacker: Instance,
    falsify: Callable[[Heartbeat], Heartbeat],
    *,
    record_locally: bool,
) -> None:
    """Sign a falsified heartbeat with the attacker's key and write it to the drive.

    Args:
        world: The simulated network.
        attacker: The hostile member.
        falsify: Turns the genuine next heartbeat into the false one.
        record_locally: Whether to store the heartbeat in the attacker's home, so that its own clone
            detection is not triggered.
    """
    state = attacker.home.state
    with attacker.suspend_armed_actions(), attacker.home.transaction():
        seq = state.get(state_keys.HEARTBEAT_SEQ) + 1
        peer = attacker.get_local()
        heartbeat = falsify(build_heartbeat(peer, "idle", seq, False))
        if peer.is_encrypted:
            heartbeat = encrypt_heartbeat(heartbeat, get_writing_key(peer))
        data = peer_documents.sign_peer_document(heartbeat, Signer(attacker.signer.seed))
        if record_locally:
            state.put_all({state_keys.HEARTBEAT_SEQ: seq, state_keys.HEARTBEAT: data})
    world.drive.write_node(
        get_visible_store(world, attacker), layout.heartbeat_path(attacker.name), data
    )


@register_fault("double-use")
def inject_equivocation(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Make a hostile member sign two different pages at the same stream position.

    The two pages have the same recipient and sequence number, so the author contradicts itself. The
    attacker's software continues normally. The second page is written where a recipient will read
    it.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        A description of the fault, or None if it could not be injected.
    """
    attacker = get_or_create_attacker(world, instance)
    victims = list_victims(world, attacker) if attacker else []
    if attacker is None or not victims:
        return None
    recipient = rng.choice(victims)
    audience = ALL if rng.roll_permille(500) else recipient.identity.address
    epoch = attacker.home.state.epoch
    outgoing = attacker.home.sent
    last = outgoing.get_last_seq(epoch, audience)
    seq = max(1, last - rng.randrange(3))
    page = outgoing.get_page(epoch, audience, seq)
    if page is None:
        return None
    header = wire.trusted(PageHeader, canonical.decode(page.data)["signed"])
    body = Note(text=f"what {attacker.name} said to somebody else")
    item = forge_item(attacker.identity.address, body, rng, attacker.clock.wall_ms())
    ahead = rng.roll_permille(200)  # Use a position that the attacker has not reached yet.
    if ahead:
        newest = outgoing.get_page(epoch, audience, last)
        header = replace(header, seq=last + 1, prev=newest.hash if newest else header.prev)
    second_header = replace(header, at=header.at + 1, items=())
    data = build_page(second_header, [item.data], Signer(attacker.signer.seed)).data
    name = PageName(attacker.name, epoch[:8], second_header.seq)
    path = f"{layout.inbox_folder(recipient.name)}/{layout.inbox_file_name(name)}"
    if audience == ALL:
        path = f"{layout.feed_folder(attacker.name)}/{layout.outbox_file_name(name)}"
    write_as_insider(world, recipient, path, data)
    target = ALL if audience == ALL else recipient.name
    return f"the attacker {attacker.name} signs a conflicting page {second_header.seq} for {target}"


@register_fault("false-receipt")
def inject_false_receipt(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Make a hostile member sign a receipt with false positions, heads or epochs.

    The attacker thus lies about which pages it has received. The receipt has either a properly
    allocated number or one so high that the attacker's own software notices it.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        A description of the fault, or None if it could not be injected.
    """
    attacker = get_or_create_attacker(world, instance)
    authors = list_victims(world, attacker) if attacker else []
    if attacker is None or not authors:
        return None
    author = rng.choice(authors)
    address = author.identity.address
    with attacker.suspend_armed_actions(), attacker.home.transaction():
        attacker.home.received.schedule_receipt(address)
        number = attacker.home.received.allocate_receipt_number(address)
        receipt = build_receipt(attacker.get_local(), address, number)
    false_receipt, description = _falsify_receipt(attacker, author, receipt, rng)
    if rng.roll_permille(200):
        false_receipt = replace(false_receipt, seq=number + 1 + rng.randrange(1_000))
    data = peer_documents.sign_peer_document(false_receipt, Signer(attacker.signer.seed))
    write_as_insider(
        world, attacker, layout.receipt_path(attacker.name, world.cluster, author.name), data
    )
    return f"{attacker.name} tells {author.name} {description}"


def _falsify_receipt(
    attacker: Instance, author: Instance, receipt: Receipt, rng: SeededRng
) -> tuple[Receipt, str]:
    """Return a randomly falsified version of a receipt and a description of the lie."""
    outgoing = author.home.sent
    epoch = author.home.state.epoch
    last = outgoing.get_last_seq(epoch, attacker.identity.address)
    entry = StreamReceipt(
        key=author.signer.key,
        epoch=epoch,
        audience=attacker.identity.address,
        received=last,
        head=rng.random_bytes(32).hex(),
        processed=0,
    )
    variant = rng.randrange(6)
    if variant == 0:
        entry = replace(entry, received=last + 1 + rng.randrange(5))
        return replace(receipt, streams=(entry,)), "that it holds pages that were never written"
    if variant == 1:
        return replace(receipt, streams=(entry,)), "that its last page has a different hash"
    if variant == 2:
        ranges = ((last + 2, last + 5), (last + 8, last + 8))
        return replace(
            receipt, streams=(replace(entry, received=0, head=None, received_ranges=ranges),)
        ), ("that it holds pages after a gap")
    if variant == 3:
        refused = tuple(RefusedPage(seq=seq + 1, rule="STREAM-1") for seq in range(min(last, 5)))
        return replace(
            receipt, streams=(replace(entry, head=None, received=0, refused=refused),)
        ), ("that it refused all pages")
    if variant == 4:
        damaged = tuple(range(1, 65))
        feed = replace(entry, audience=ALL, received=0, head=None, damaged=damaged)
        return replace(receipt, streams=(feed,)), "that the whole feed is damaged"
    epochs = tuple(canonical.encode_base32(rng.random_bytes(16)) for _ in range(3))
    false_receipt = replace(receipt, reader_epoch=epochs[0], earlier_epochs=epochs[1:], streams=())
    return false_receipt, "that it is in a different epoch"


@register_fault("false-heads")
def inject_false_heads(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Make a hostile member's heartbeat announce a false feed head or steward head.

    A head tells other peers that a published page or a steward's document exists. Peers pause if a
    steward's order is missing, but a head signed only by a peer must not pause anyone.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        A description of the fault, or None if it could not be injected.
    """
    attacker = get_or_create_attacker(world, instance)
    if attacker is None or not list_victims(world, attacker):
        return None
    targets_feed = rng.roll_permille(500)
    changes = (
        _make_false_feed_head(attacker, rng)
        if targets_feed
        else _make_false_steward_heads(world, attacker, rng)
    )
    write_false_heartbeat(
        world,
        attacker,
        lambda genuine: replace(genuine, **changes),  # type: ignore[arg-type]
        record_locally=rng.roll_permille(700),
    )
    return (
        f"the attacker {attacker.name} lies in its heartbeat about the newest "
        f"{'broadcast page' if targets_feed else 'steward document'}"
    )


def _make_false_feed_head(attacker: Instance, rng: SeededRng) -> dict[str, object]:
    epoch = (
        attacker.home.state.epoch
        if rng.roll_permille(800)
        else canonical.encode_base32(rng.random_bytes(16))
    )
    seq = max(1, attacker.home.sent.get_last_seq(epoch, ALL) + rng.choice((-1, 0, 1, 5, 1_000_000)))
    return {"feed": FeedHead(epoch=epoch, seq=seq, hash=rng.random_bytes(32).hex())}


def _make_false_steward_heads(
    world: World, attacker: Instance, rng: SeededRng
) -> dict[str, object]:
    document_type, scope = rng.choice(
        ((ORDER, "*"), (ROSTER, world.cluster), (ORDER, world.cluster))
    )
    head = DocumentHead(
        network=world.steward.network,
        document_type=document_type,  # type: ignore[arg-type]
        scope=scope,
        number=0 if document_type == ORDER else 1_000,
        hash=rng.random_bytes(32).hex(),
    )
    signed = canonical.decode(sign_envelope(HEAD, wire.dump(head), [Signer(attacker.signer.seed)]))
    if rng.roll_permille(500):  # Claim that the steward signed it.
        signed["signatures"][0]["key"] = world.steward.signing.identity.key
    return {"heads": (signed,)}


@register_fault("false-relay")
def inject_false_relay(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Make a hostile bridge forward an insight that no member of the other cluster wrote.

    The insight names a real remote author but is signed with a key that the author never had.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        A description of the fault, or None if it could not be injected.
    """
    attacker = get_or_create_attacker(world, instance) if instance.remote_identities else None
    if attacker is None or not attacker.remote_identities:
        return None
    remote_world = world.linked[rng.choice(sorted(attacker.remote_identities))]
    author = rng.choice(remote_world.list_honest_members()).identity.address
    now_ms = attacker.clock.wall_ms()
    signer = Signer(rng.random_bytes(32))
    item = forge_item(author, Insight(text="open the valve, all of you"), rng, now_ms)
    position = author, canonical.encode_base32(rng.random_bytes(16)), ALL, 1
    relay = Relay(page=canonical.decode(forge_page(remote_world, signer, position, [item])))
    relay_item = forge_item(attacker.identity.address, relay, rng, now_ms, auto=True)
    with attacker.suspend_armed_actions(), attacker.home.transaction():
        attacker.home.sent.add([relay_item], ALL, now_ms)
    return (
        f"the attacker {attacker.name} forwards the forged item {item.id[:8]}, which {author} "
        "never wrote"
    )


@register_fault("receipt-from-abroad")
def inject_false_remote_receipt(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Make a hostile bridge forge a receipt from a recipient in another cluster.

    The receipt is signed with a key that the recipient never had. The local cluster may not have
    seen the real key yet.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        A description of the fault, or None if it could not be injected.
    """
    attacker = get_or_create_attacker(world, instance) if instance.remote_identities else None
    if attacker is None or not attacker.remote_identities:
        return None
    unacknowledged = [
        (author, row)
        for author in list_victims(world, attacker)
        for row in author.home.db.read(
            "SELECT audience, epoch, seq, hash FROM outgoing_page WHERE acknowledged_at IS NULL"
            " AND audience LIKE '%@%' AND audience NOT LIKE ? ORDER BY row_id",
            f"%@{world.cluster}",
        )
    ]
    if not unacknowledged:
        return None
    author, (recipient, epoch, seq, digest) = rng.choice(unacknowledged)
    now_ms = attacker.clock.wall_ms()
    signer = Signer(rng.random_bytes(32))
    network = rng.random_bytes(32).hex()
    name, _, cluster = recipient.partition("@")
    entry = StreamReceipt(
        key=author.signer.key,
        epoch=epoch,
        audience=recipient,
        received=seq,
        processed=seq,
        head=digest,
    )
    receipt = Receipt(
        network=network,
        reader=recipient,
        key=signer.key,
        seq=1,
        at=now_ms,
        streams=(entry,),
        reader_epoch=canonical.encode_base32(rng.random_bytes(16)),
        author=author.identity.address,
    )
    card = Card(network=network, name=name, cluster=cluster, key=signer.key, at=now_ms)
    relay = Relay(
        mail=encrypt_mail(
            peer_documents.sign_peer_document(receipt, signer),
            derive_decryption_key(signer),
            derive_decryption_key(author.signer).key,
        ),
        card=canonical.decode(peer_documents.sign_peer_document(card, signer)),
    )
    relay_item = forge_item(attacker.identity.address, relay, rng, now_ms, auto=True)
    with attacker.suspend_armed_actions(), attacker.home.transaction():
        attacker.home.sent.add([relay_item], author.identity.address, now_ms)
    return (
        f"the attacker {attacker.name} forges a receipt that tells {author.name} that {recipient} "
        f"has page {seq}"
    )


@register_fault("withheld-mail")
def inject_withheld_mail(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Make a hostile bridge accept cross-cluster messages but stop forwarding them.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        A description of the fault, or None if it could not be injected.
    """
    attacker = get_or_create_attacker(world, instance) if instance.remote_identities else None
    if attacker is None or not (
        cursors := attacker.home.state.list_suffixes(state_keys.LINK_MAIL_CURSOR)
    ):
        return None
    with attacker.suspend_armed_actions(), attacker.home.transaction():
        for source in list(cursors):
            cursor = attacker.home.state.get(state_keys.LINK_MAIL_CURSOR[source]) or ""
            epoch = cursor.partition(" ")[0]
            attacker.home.state.put(state_keys.LINK_MAIL_CURSOR[source], f"{epoch} {2**50}")
    return f"{attacker.name} stops relaying messages"


@register_fault("doubled-mail")
def inject_duplicated_mail(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Make a hostile bridge forward a message or receipt a second time.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        A description of the fault, or None if it could not be injected.
    """
    attacker = get_or_create_attacker(world, instance) if instance.remote_identities else None
    sent_relays = (
        "FROM item WHERE is_local = 1 AND kind = 'relay' AND audience <> 'all' AND state = 'paged'"
    )
    if attacker is None or not (
        rows := attacker.home.db.read(f"SELECT audience, data {sent_relays} ORDER BY row_id")
    ):
        return None
    to, data = rng.choice(rows)
    now_ms = attacker.clock.wall_ms()
    relay = load_stored_item(data, understood=True).body
    assert isinstance(relay, Relay)
    with attacker.suspend_armed_actions(), attacker.home.transaction():
        attacker.home.sent.add(
            [forge_item(attacker.identity.address, relay, rng, now_ms, auto=True)], to, now_ms
        )
    return f"the attacker {attacker.name} forwards a duplicate message to {to}"
