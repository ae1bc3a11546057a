"""What one hostile member does with a key that counts. There is at most one in a run."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from peer.delivery.write_heartbeat import build_heartbeat
from peer.delivery.write_receipts import build_receipt
from peer.simulation.faults import MIN_HONEST_PEERS, register_fault
from peer.simulation.faults.files import get_visible_store, write_node
from peer.simulation.faults.forgeries import forge_item, forge_page
from peer.simulation.faults.membership import is_admitted
from peer.simulation.instance import Instance
from peer.simulation.rng import SeededRng
from peer.simulation.world import World
from peer.storage.remote_peers import FORWARD_CURSOR_PREFIX
from soma_protocol import canonical, peer_documents, wire
from soma_protocol.governance.documents import HEAD as TYPE
from soma_protocol.governance.documents import ORDER, ROSTER, DocumentHead
from soma_protocol.messages import (
    Alert,
    Answer,
    Body,
    Insight,
    Item,
    Note,
    Question,
    Relay,
    load_stored_item,
)
from soma_protocol.page import ALL, PageHeader, build_page
from soma_protocol.peer_documents import (
    Card,
    FeedHead,
    Heartbeat,
    Receipt,
    RefusedPage,
    StreamReceipt,
)
from soma_protocol.signing import Signer, sign_envelope
from soma_registry import layout
from soma_registry.layout import PageName


def get_or_create_attacker(world: World, instance: Instance) -> Instance | None:
    """The one hostile member of a run: whoever is it already, or `who` from now on, if it may."""
    bad = [one for _, one in sorted(world.instances.items()) if not one.honest]
    if bad:
        return (
            bad[0]
            if bad[0].is_member and bad[0].powered_on and not bad[0].running_processes
            else None
        )
    if (
        len(world.list_honest_members()) <= MIN_HONEST_PEERS
        or instance.name in world.clones
        or not is_admitted(instance)
    ):
        return None
    world.make_hostile(instance)
    return instance


def list_victims(world: World, attacker: Instance) -> list[Instance]:
    """Whom it can lie to: every honest member, by name."""
    return [one for one in world.list_honest_members() if one is not attacker and is_admitted(one)]


def write_false_heartbeat(
    world: World,
    attacker: Instance,
    falsify: Callable[[Heartbeat], Heartbeat],
    *,
    record_locally: bool,
) -> None:
    """Place it. `known`: its home takes the number, so that its own software sees nothing odd."""
    state = attacker.home.state
    with attacker.suspend_armed_actions(), attacker.home.transaction():
        seq = state.get_int("beat_seq") + 1
        data = peer_documents.sign_peer_document(
            falsify(build_heartbeat(attacker.get_context(), "idle", seq, False)),
            Signer(attacker.signer.seed),
        )
        if record_locally:
            state.put_all({"beat_seq": seq, "beat": data})
    write_node(
        world, get_visible_store(world, attacker), layout.heartbeat_path(attacker.name), data
    )


@register_fault
def inject_equivocation(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """A hostile member signs two different pages at one position, for one reader or for two.

    Its software goes on as if nothing were; the other page is put where a reader looks.
    """
    bad = get_or_create_attacker(world, instance)
    readers = list_victims(world, bad) if bad else []
    if bad is None or not readers:
        return None
    reader = rng.choice(readers)
    audience = ALL if rng.roll_permille(500) else reader.identity.address
    epoch = bad.home.state.epoch
    outgoing = bad.home.sent
    last = outgoing.get_last_seq(epoch, audience)
    seq = max(1, last - rng.randrange(3))
    page = outgoing.get_page(epoch, audience, seq)
    if page is None:
        return None
    header = wire.trusted(PageHeader, canonical.decode(page.data)["signed"])
    words = Note(text=f"what {bad.name} said to somebody else")
    item = forge_item(bad.identity.address, words, rng, bad.clock.wall_ms())
    ahead = rng.roll_permille(200)  # a position that its software has yet to take
    if ahead:
        newest = outgoing.get_page(epoch, audience, last)
        header = replace(header, seq=last + 1, prev=newest.digest if newest else header.prev)
    other = replace(header, at=header.at + 1, items=())
    data = build_page(other, [item.data], Signer(bad.signer.seed)).data
    name = PageName(bad.name, epoch[:8], other.seq)
    path = f"{layout.inbox_folder(reader.name)}/{layout.inbox_file_name(name)}"
    if audience == ALL:
        path = f"{layout.feed_folder(bad.name)}/{layout.outbox_file_name(name)}"
    write_node(world, get_visible_store(world, reader), path, data)
    for_whom = ALL if audience == ALL else reader.name
    return f"{bad.name} signs another page {other.seq} for {for_whom}"


@register_fault
def inject_false_receipt(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """A hostile member signs receipts that lie: beyond what was sent, another head, other epochs.

    The lie has a number of its own, or one so high that its own software finds it.
    """
    bad = get_or_create_attacker(world, instance)
    authors = list_victims(world, bad) if bad else []
    if bad is None or not authors:
        return None
    author = rng.choice(authors)
    address = author.identity.address
    with bad.suspend_armed_actions(), bad.home.transaction():
        bad.home.received.schedule_receipt(address)
        n = bad.home.received.allocate_receipt_number(address)
        receipt = build_receipt(bad.get_context(), address, n)
    lie, words = _falsify_receipt(bad, author, receipt, rng)
    if rng.roll_permille(200):
        lie = replace(lie, n=n + 1 + rng.randrange(1_000))
    data = peer_documents.sign_peer_document(lie, Signer(bad.signer.seed))
    write_node(
        world,
        get_visible_store(world, bad),
        layout.receipt_path(bad.name, world.cluster, author.name),
        data,
    )
    return f"{bad.name} tells {author.name} {words}"


def _falsify_receipt(
    attacker: Instance, author: Instance, receipt: Receipt, rng: SeededRng
) -> tuple[Receipt, str]:
    outgoing = author.home.sent
    epoch = author.home.state.epoch
    last = outgoing.get_last_seq(epoch, attacker.identity.address)
    line = StreamReceipt(
        key=author.signer.key,
        epoch=epoch,
        audience=attacker.identity.address,
        received=last,
        head=rng.random_bytes(32).hex(),
        processed=0,
    )
    what = rng.randrange(6)
    if what == 0:
        line = replace(line, received=last + 1 + rng.randrange(5))
        return replace(receipt, streams=(line,)), "that it holds pages that were never written"
    if what == 1:
        return replace(receipt, streams=(line,)), "that its last page is another one"
    if what == 2:
        rows = ((last + 2, last + 5), (last + 8, last + 8))
        return replace(receipt, streams=(replace(line, received=0, head=None, have=rows),)), (
            "that it holds pages beyond a hole"
        )
    if what == 3:
        refused = tuple(RefusedPage(seq=seq + 1, rule="STREAM-1") for seq in range(min(last, 5)))
        return replace(receipt, streams=(replace(line, head=None, received=0, refused=refused),)), (
            "that it refused all pages"
        )
    if what == 4:
        damaged = tuple(range(1, 65))
        feed = replace(line, audience=ALL, received=0, head=None, damaged=damaged)
        return replace(receipt, streams=(feed,)), "that all of the feed is damaged"
    epochs = tuple(canonical.encode_base32(rng.random_bytes(16)) for _ in range(3))
    lie = replace(receipt, reader_epoch=epochs[0], earlier_epochs=epochs[1:], streams=())
    return lie, "that it lives in another epoch"


@register_fault
def inject_false_heads(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """A hostile member's heartbeat names a feed head that is not there, or stewards' heads it made.

    A head that only a peer signed must pause nobody.
    """
    bad = get_or_create_attacker(world, instance)
    if bad is None or not list_victims(world, bad):
        return None
    of_feed = rng.roll_permille(500)
    lie = _make_false_feed_head(bad, rng) if of_feed else _make_false_steward_heads(world, bad, rng)
    write_false_heartbeat(
        world, bad, lambda true: replace(true, **lie), record_locally=rng.roll_permille(700)
    )  # type: ignore[arg-type]
    return f"{bad.name} names {'another feed head' if of_feed else 'heads of no steward'}"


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
    of, scope = rng.choice(((ORDER, "*"), (ROSTER, world.cluster), (ORDER, world.cluster)))
    head = DocumentHead(
        network=world.steward.network,
        of=of,  # type: ignore[arg-type]
        scope=scope,
        number=0 if of == ORDER else 1_000,
        hash=rng.random_bytes(32).hex(),
    )
    signed = canonical.decode(sign_envelope(TYPE, wire.dump(head), [Signer(attacker.signer.seed)]))
    if rng.roll_permille(500):  # under the steward's name
        signed["signatures"][0]["key"] = world.steward.signing.identity.key
    return {"heads": (signed,)}


@register_fault
def inject_false_epochs(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """A hostile member's heartbeat says that epochs are over which it never had, or begins one.

    Others' epochs, its own present one, new ones; whatever it says binds nobody but itself.
    """
    bad = get_or_create_attacker(world, instance)
    others = list_victims(world, bad) if bad else []
    if bad is None or not others:
        return None
    over = [other.home.state.epoch for other in others] + [
        canonical.encode_base32(rng.random_bytes(16))
    ]
    if rng.roll_permille(300):
        over.append(bad.home.state.epoch)
    epoch = (
        canonical.encode_base32(rng.random_bytes(16))
        if rng.roll_permille(400)
        else bad.home.state.epoch
    )
    known = rng.roll_permille(700)
    write_false_heartbeat(
        world,
        bad,
        lambda true: replace(true, epoch=epoch, earlier_epochs=tuple(over)),
        record_locally=known,
    )
    return f"{bad.name} says that {len(over)} epochs are over"


MAX_FLOOD_MESSAGES = 400
MAX_FLOODS = 4  # in a run: each is work for everybody


@register_fault
def inject_message_flood(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """A hostile member sends hundreds of valid messages, false answers and automatic loops.

    They wait in its home, and its software puts them in the shared folder as it does with any.
    """
    bad = get_or_create_attacker(world, instance)
    others = list_victims(world, bad) if bad else []
    before = sum(one.fault == "flood-messages" for one in world.injected_faults)
    if bad is None or not others or before >= MAX_FLOODS:
        return None
    reader = rng.choice(others)
    audience = ALL if rng.roll_permille(200) else reader.identity.address
    count = 20 + rng.randrange(MAX_FLOOD_MESSAGES - 20)
    items = [_make_flood_message(bad, reader, rng, number) for number in range(count)]
    with bad.suspend_armed_actions(), bad.home.transaction():
        bad.home.sent.add(items, audience, bad.clock.wall_ms())
    return f"{bad.name} writes {count} messages to {audience.partition('@')[0]}"


def _make_flood_message(
    attacker: Instance, recipient: Instance, rng: SeededRng, number: int
) -> Item:
    words = f"{number} of a flood"
    asked = recipient.home.db.read_one("SELECT id FROM item WHERE mine = 1 ORDER BY n DESC LIMIT 1")
    re = None if asked is None else str(asked[0])
    bodies: tuple[Body, ...] = (
        Note(text=words),
        Question(text=words, topics=("tin",)),
        Answer(text=words),
        Insight(text=words, topics=("tin",), confidence=1000),
        Alert(text=words, severity="critical"),
    )
    return forge_item(
        attacker.identity.address,
        rng.choice(bodies),
        rng,
        attacker.clock.wall_ms(),
        auto=rng.roll_permille(500),
        depth=rng.randrange(6),
        re=re if rng.roll_permille(500) else None,
    )


@register_fault
def inject_false_relay(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """A hostile member of two clusters brings what nobody in the other one ever said.

    In the name of somebody there, under a key that it never had.
    """
    bad = get_or_create_attacker(world, instance) if instance.remote_identities else None
    if bad is None or not bad.remote_identities:
        return None
    there = world.linked[rng.choice(sorted(bad.remote_identities))]
    author = rng.choice(there.list_honest_members()).identity.address
    at = bad.clock.wall_ms()
    signer = Signer(rng.random_bytes(32))
    item = forge_item(author, Insight(text="open the valve, all of you"), rng, at)
    place = author, canonical.encode_base32(rng.random_bytes(16)), ALL, 1
    relay = Relay(page=canonical.decode(forge_page(there, signer, place, [item])))
    lie = forge_item(bad.identity.address, relay, rng, at, auto=True)
    with bad.suspend_armed_actions(), bad.home.transaction():
        bad.home.sent.add([lie], ALL, at)
    return f"{bad.name} brings {item.id[:8]}, which {author} never said"


@register_fault
def inject_false_remote_receipt(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """A hostile member of two clusters says that somebody abroad has what was written to it.

    Under a key that the reader never had: nobody here has seen another one of it yet, maybe.
    """
    bad = get_or_create_attacker(world, instance) if instance.remote_identities else None
    if bad is None or not bad.remote_identities:
        return None
    open_ = [
        (author, *row)
        for author in list_victims(world, bad)
        for row in author.home.db.read(
            "SELECT audience, epoch, seq, digest FROM own_page WHERE covered_at IS NULL"
            " AND audience LIKE '%@%' AND audience NOT LIKE ? ORDER BY n",
            f"%@{world.cluster}",
        )
    ]
    if not open_:
        return None
    author, reader, epoch, seq, digest = rng.choice(open_)
    at = bad.clock.wall_ms()
    signer = Signer(rng.random_bytes(32))
    network = rng.random_bytes(32).hex()
    name, _, cluster = reader.partition("@")
    line = StreamReceipt(
        key=author.signer.key,
        epoch=epoch,
        audience=reader,
        received=seq,
        processed=seq,
        head=digest,
    )
    said = Receipt(
        network=network,
        reader=reader,
        key=signer.key,
        n=1,
        at=at,
        streams=(line,),
        reader_epoch=canonical.encode_base32(rng.random_bytes(16)),
        author=author.identity.address,
    )
    card = Card(network=network, name=name, cluster=cluster, key=signer.key, at=at)
    relay = Relay(
        page=canonical.decode(peer_documents.sign_peer_document(said, signer)),
        card=canonical.decode(peer_documents.sign_peer_document(card, signer)),
    )
    lie = forge_item(bad.identity.address, relay, rng, at, auto=True)
    with bad.suspend_armed_actions(), bad.home.transaction():
        bad.home.sent.add([lie], author.identity.address, at)
    return f"{bad.name} tells {author.name} that {reader} has page {seq}"


@register_fault
def inject_withheld_mail(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """A hostile member of two clusters takes what it is to hand on, and keeps it from now on."""
    bad = get_or_create_attacker(world, instance) if instance.remote_identities else None
    if bad is None or not (cursors := bad.home.state.list_suffixes(FORWARD_CURSOR_PREFIX)):
        return None
    with bad.suspend_armed_actions(), bad.home.transaction():
        for source in list(cursors):
            epoch, _, _ = (bad.home.state.get_text(FORWARD_CURSOR_PREFIX + source) or "").partition(
                " "
            )
            bad.home.state.put(FORWARD_CURSOR_PREFIX + source, f"{epoch} {2**50}")
    return f"{bad.name} hands on no more mail"


@register_fault
def inject_duplicated_mail(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """A hostile member of two clusters hands on a message or receipt once more."""
    bad = get_or_create_attacker(world, instance) if instance.remote_identities else None
    handed = "FROM item WHERE mine = 1 AND kind = 'relay' AND audience <> 'all' AND state = 'paged'"
    if bad is None or not (rows := bad.home.db.read(f"SELECT audience, data {handed} ORDER BY n")):
        return None
    (to, data) = rng.choice(rows)
    at = bad.clock.wall_ms()
    relay = load_stored_item(data, understood=True).body
    assert isinstance(relay, Relay)
    with bad.suspend_armed_actions(), bad.home.transaction():
        bad.home.sent.add([forge_item(bad.identity.address, relay, rng, at, auto=True)], to, at)
    return f"{bad.name} brings {to} the same again"
