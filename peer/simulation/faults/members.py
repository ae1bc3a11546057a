"""What one hostile member does with a key that counts. There is at most one in a run."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from peer.delivery.heartbeat import compose
from peer.delivery.own_receipts import compose_receipt
from peer.simulation.chance import Chance
from peer.simulation.faults import fault, honest_min
from peer.simulation.faults.files import put, store_of
from peer.simulation.faults.forgeries import item_by, page_by
from peer.simulation.faults.people import is_admitted
from peer.simulation.instance import Instance
from peer.simulation.world import World
from peer.storage.correspondents import HANDED_ON
from protocol import canonical, self_signed, wire
from protocol.governance.documents import HEAD as TYPE
from protocol.governance.documents import ORDER, ROSTER, Head
from protocol.messages import Alert, Answer, Body, Insight, Item, Note, Question, Relay, stored_item
from protocol.page import ALL, Header, form_page
from protocol.self_signed import Card, FeedHead, Heartbeat, Receipt, Refused, StreamReceipt
from protocol.signing import Signer, sign_envelope
from registry import layout
from registry.layout import PageName


def villain(world: World, who: Instance) -> Instance | None:
    """The one hostile member of a run: whoever is it already, or `who` from now on, if it may."""
    bad = [one for _, one in sorted(world.instances.items()) if not one.honest]
    if bad:
        return bad[0] if bad[0].member and bad[0].on and not bad[0].depth else None
    if len(world.honest()) <= honest_min or who.name in world.twins or not is_admitted(who):
        return None
    world.turn(who)
    return who


def victims(world: World, bad: Instance) -> list[Instance]:
    """Whom it can lie to: every honest member, by name."""
    return [one for one in world.honest() if one is not bad and is_admitted(one)]


def beat(
    world: World, bad: Instance, lie: Callable[[Heartbeat], Heartbeat], *, known: bool
) -> None:
    """Place it. `known`: its home takes the number, so that its own software sees nothing odd."""
    state = bad.home.state
    with bad.unharmed(), bad.home.transaction():
        seq = state.number("beat_seq") + 1
        data = self_signed.sign(
            lie(compose(bad.process(), "idle", seq, False)), Signer(bad.signer.seed)
        )
        if known:
            state.put_all({"beat_seq": seq, "beat": data})
    put(world, store_of(world, bad), layout.heartbeat(bad.name), data)


@fault
def double_use(world: World, who: Instance, chance: Chance) -> str | None:
    """A hostile member signs two different pages at one position, for one reader or for two.

    Its software goes on as if nothing were; the other page is put where a reader looks.
    """
    bad = villain(world, who)
    readers = victims(world, bad) if bad else []
    if bad is None or not readers:
        return None
    reader = chance.pick(readers)
    audience = ALL if chance.hits(500) else reader.identity.address
    epoch, outgoing = bad.home.state.epoch, bad.home.sent
    last = outgoing.position(epoch, audience)
    seq = max(1, last - chance.below(3))
    page = outgoing.page(epoch, audience, seq)
    if page is None:
        return None
    header = wire.trusted(Header, canonical.decode(page.data)["signed"])
    words = Note(text=f"what {bad.name} said to somebody else")
    item = item_by(bad.identity.address, words, chance, bad.clock.wall_ms())
    ahead = chance.hits(200)  # a position that its software has yet to take
    if ahead:
        newest = outgoing.page(epoch, audience, last)
        header = replace(header, seq=last + 1, prev=newest.digest if newest else header.prev)
    other = replace(header, at=header.at + 1, items=())
    data = form_page(other, [item.data], Signer(bad.signer.seed)).data
    name = PageName(bad.name, epoch[:8], other.seq)
    path = f"{layout.inbox(reader.name)}/{layout.message_file(name)}"
    if audience == ALL:
        path = f"{layout.feed(bad.name)}/{layout.page_file(name)}"
    put(world, store_of(world, reader), path, data)
    for_whom = ALL if audience == ALL else reader.name
    return f"{bad.name} signs another page {other.seq} for {for_whom}"


@fault
def false_receipt(world: World, who: Instance, chance: Chance) -> str | None:
    """A hostile member signs receipts that lie: beyond what was sent, another head, other epochs.

    The lie has a number of its own, or one so high that its own software finds it.
    """
    bad = villain(world, who)
    authors = victims(world, bad) if bad else []
    if bad is None or not authors:
        return None
    author = chance.pick(authors)
    address = author.identity.address
    with bad.unharmed(), bad.home.transaction():
        bad.home.received.owe_receipt(address)
        n = bad.home.received.next_receipt(address)
        receipt = compose_receipt(bad.process(), address, n)
    lie, words = _false_receipt(bad, author, receipt, chance)
    if chance.hits(200):
        lie = replace(lie, n=n + 1 + chance.below(1_000))
    data = self_signed.sign(lie, Signer(bad.signer.seed))
    put(world, store_of(world, bad), layout.receipt(bad.name, world.cluster, author.name), data)
    return f"{bad.name} tells {author.name} {words}"


def _false_receipt(
    bad: Instance, author: Instance, receipt: Receipt, chance: Chance
) -> tuple[Receipt, str]:
    outgoing, epoch = author.home.sent, author.home.state.epoch
    last = outgoing.position(epoch, bad.identity.address)
    line = StreamReceipt(
        key=author.signer.key,
        epoch=epoch,
        audience=bad.identity.address,
        received=last,
        head=chance.draw(32).hex(),
        processed=0,
    )
    what = chance.below(6)
    if what == 0:
        line = replace(line, received=last + 1 + chance.below(5))
        return replace(receipt, streams=(line,)), "that it holds pages that were never written"
    if what == 1:
        return replace(receipt, streams=(line,)), "that its last page is another one"
    if what == 2:
        rows = ((last + 2, last + 5), (last + 8, last + 8))
        return replace(receipt, streams=(replace(line, received=0, head=None, have=rows),)), (
            "that it holds pages beyond a hole"
        )
    if what == 3:
        refused = tuple(Refused(seq=seq + 1, rule="STREAM-1") for seq in range(min(last, 5)))
        return replace(receipt, streams=(replace(line, head=None, received=0, refused=refused),)), (
            "that it refused all pages"
        )
    if what == 4:
        damaged = tuple(range(1, 65))
        feed = replace(line, audience=ALL, received=0, head=None, damaged=damaged)
        return replace(receipt, streams=(feed,)), "that all of the feed is damaged"
    epochs = tuple(canonical.b32(chance.draw(16)) for _ in range(3))
    lie = replace(receipt, reader_epoch=epochs[0], earlier_epochs=epochs[1:], streams=())
    return lie, "that it lives in another epoch"


@fault
def false_heads(world: World, who: Instance, chance: Chance) -> str | None:
    """A hostile member's heartbeat names a feed head that is not there, or stewards' heads it made.

    A head that only a peer signed must pause nobody.
    """
    bad = villain(world, who)
    if bad is None or not victims(world, bad):
        return None
    of_feed = chance.hits(500)
    lie = _feed_head(bad, chance) if of_feed else _steward_heads(world, bad, chance)
    beat(world, bad, lambda true: replace(true, **lie), known=chance.hits(700))  # type: ignore[arg-type]
    return f"{bad.name} names {'another feed head' if of_feed else 'heads of no steward'}"


def _feed_head(bad: Instance, chance: Chance) -> dict[str, object]:
    epoch = bad.home.state.epoch if chance.hits(800) else canonical.b32(chance.draw(16))
    seq = max(1, bad.home.sent.position(epoch, ALL) + chance.pick((-1, 0, 1, 5, 1_000_000)))
    return {"feed": FeedHead(epoch=epoch, seq=seq, hash=chance.draw(32).hex())}


def _steward_heads(world: World, bad: Instance, chance: Chance) -> dict[str, object]:
    of, scope = chance.pick(((ORDER, "*"), (ROSTER, world.cluster), (ORDER, world.cluster)))
    head = Head(
        network=world.steward.network,
        of=of,  # type: ignore[arg-type]
        scope=scope,
        number=0 if of == ORDER else 1_000,
        hash=chance.draw(32).hex(),
    )
    signed = canonical.decode(sign_envelope(TYPE, wire.dump(head), [Signer(bad.signer.seed)]))
    if chance.hits(500):  # under the steward's name
        signed["signatures"][0]["key"] = world.steward.signing.identity.key
    return {"heads": (signed,)}


@fault
def false_epochs(world: World, who: Instance, chance: Chance) -> str | None:
    """A hostile member's heartbeat says that epochs are over which it never had, or begins one.

    Others' epochs, its own present one, new ones; whatever it says binds nobody but itself.
    """
    bad = villain(world, who)
    others = victims(world, bad) if bad else []
    if bad is None or not others:
        return None
    over = [other.home.state.epoch for other in others] + [canonical.b32(chance.draw(16))]
    if chance.hits(300):
        over.append(bad.home.state.epoch)
    epoch = canonical.b32(chance.draw(16)) if chance.hits(400) else bad.home.state.epoch
    known = chance.hits(700)
    beat(
        world, bad, lambda true: replace(true, epoch=epoch, earlier_epochs=tuple(over)), known=known
    )
    return f"{bad.name} says that {len(over)} epochs are over"


messages_max = 400
strikes_max = 4  # in a run: each is work for everybody


@fault
def flood_messages(world: World, who: Instance, chance: Chance) -> str | None:
    """A hostile member sends hundreds of valid messages, false answers and automatic loops.

    They wait in its home, and its software puts them in the shared folder as it does with any.
    """
    bad = villain(world, who)
    others = victims(world, bad) if bad else []
    before = sum(one.fault == "flood-messages" for one in world.strikes)
    if bad is None or not others or before >= strikes_max:
        return None
    reader = chance.pick(others)
    audience = ALL if chance.hits(200) else reader.identity.address
    count = 20 + chance.below(messages_max - 20)
    items = [_flood_message(bad, reader, chance, number) for number in range(count)]
    with bad.unharmed(), bad.home.transaction():
        bad.home.sent.add(items, audience, bad.clock.wall_ms())
    return f"{bad.name} writes {count} messages to {audience.partition('@')[0]}"


def _flood_message(bad: Instance, reader: Instance, chance: Chance, number: int) -> Item:
    words = f"{number} of a flood"
    asked = reader.home.db.one("SELECT id FROM item WHERE mine = 1 ORDER BY n DESC LIMIT 1")
    re = None if asked is None else str(asked[0])
    bodies: tuple[Body, ...] = (
        Note(text=words), Question(text=words, topics=("tin",)), Answer(text=words),
        Insight(text=words, topics=("tin",), confidence=1000),
        Alert(text=words, severity="critical"),
    )  # fmt: skip
    return item_by(
        bad.identity.address,
        chance.pick(bodies),
        chance,
        bad.clock.wall_ms(),
        auto=chance.hits(500),
        depth=chance.below(6),
        re=re if chance.hits(500) else None,
    )


@fault
def false_relay(world: World, who: Instance, chance: Chance) -> str | None:
    """A hostile member of two clusters brings what nobody in the other one ever said.

    In the name of somebody there, under a key that it never had.
    """
    bad = villain(world, who) if who.others else None
    if bad is None or not bad.others:
        return None
    there = world.linked[chance.pick(sorted(bad.others))]
    author = chance.pick(there.honest()).identity.address
    at, signer = bad.clock.wall_ms(), Signer(chance.draw(32))
    item = item_by(author, Insight(text="open the valve, all of you"), chance, at)
    place = author, canonical.b32(chance.draw(16)), ALL, 1
    relay = Relay(page=canonical.decode(page_by(there, signer, place, [item])))
    lie = item_by(bad.identity.address, relay, chance, at, auto=True)
    with bad.unharmed(), bad.home.transaction():
        bad.home.sent.add([lie], ALL, at)
    return f"{bad.name} brings {item.id[:8]}, which {author} never said"


@fault
def receipt_from_abroad(world: World, who: Instance, chance: Chance) -> str | None:
    """A hostile member of two clusters says that somebody abroad has what was written to it.

    Under a key that the reader never had: nobody here has seen another one of it yet, maybe.
    """
    bad = villain(world, who) if who.others else None
    if bad is None or not bad.others:
        return None
    open_ = [
        (author, *row)
        for author in victims(world, bad)
        for row in author.home.db.read(
            "SELECT audience, epoch, seq, digest FROM own_page WHERE covered_at IS NULL"
            " AND audience LIKE '%@%' AND audience NOT LIKE ? ORDER BY n",
            f"%@{world.cluster}",
        )
    ]
    if not open_:
        return None
    author, reader, epoch, seq, digest = chance.pick(open_)
    at, signer, network = bad.clock.wall_ms(), Signer(chance.draw(32)), chance.draw(32).hex()
    name, _, cluster = reader.partition("@")
    line = StreamReceipt(
        key=author.signer.key, epoch=epoch, audience=reader, received=seq, processed=seq,
        head=digest,
    )  # fmt: skip
    said = Receipt(
        network=network, reader=reader, key=signer.key, n=1, at=at, streams=(line,),
        reader_epoch=canonical.b32(chance.draw(16)), author=author.identity.address,
    )  # fmt: skip
    card = Card(network=network, name=name, cluster=cluster, key=signer.key, at=at)
    relay = Relay(
        page=canonical.decode(self_signed.sign(said, signer)),
        card=canonical.decode(self_signed.sign(card, signer)),
    )
    lie = item_by(bad.identity.address, relay, chance, at, auto=True)
    with bad.unharmed(), bad.home.transaction():
        bad.home.sent.add([lie], author.identity.address, at)
    return f"{bad.name} tells {author.name} that {reader} has page {seq}"


@fault
def withheld_mail(world: World, who: Instance, chance: Chance) -> str | None:
    """A hostile member of two clusters takes what it is to hand on, and keeps it from now on."""
    bad = villain(world, who) if who.others else None
    if bad is None or not (cursors := bad.home.state.flags(HANDED_ON)):
        return None
    with bad.unharmed(), bad.home.transaction():
        for source in list(cursors):
            epoch, _, _ = (bad.home.state.text(HANDED_ON + source) or "").partition(" ")
            bad.home.state.put(HANDED_ON + source, f"{epoch} {2**50}")
    return f"{bad.name} hands on no more mail"


@fault
def doubled_mail(world: World, who: Instance, chance: Chance) -> str | None:
    """A hostile member of two clusters hands on a message or receipt once more."""
    bad = villain(world, who) if who.others else None
    handed = "FROM item WHERE mine = 1 AND kind = 'relay' AND audience <> 'all' AND state = 'paged'"
    if bad is None or not (rows := bad.home.db.read(f"SELECT audience, data {handed} ORDER BY n")):
        return None
    (to, data), at = chance.pick(rows), bad.clock.wall_ms()
    relay = stored_item(data, understood=True).body
    assert isinstance(relay, Relay)
    with bad.unharmed(), bad.home.transaction():
        bad.home.sent.add([item_by(bad.identity.address, relay, chance, at, auto=True)], to, at)
    return f"{bad.name} brings {to} the same again"
