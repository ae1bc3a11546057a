"""Nobody speaks for somebody else, or says two things at one place."""

from __future__ import annotations

from base64 import urlsafe_b64decode
from functools import lru_cache
from hashlib import blake2b, sha256
from typing import Any

import orjson
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

from peer.simulation.checkers import Checker
from peer.simulation.instance import Instance
from peer.simulation.ledger import ALL
from peer.simulation.reading import (
    BEAT,
    PAGE,
    RECEIPT,
    ROSTER,
    Signed,
    bare,
    document,
    is_beat,
    item_id,
    page_file,
    receipt_file,
    signed_message,
)
from peer.simulation.world import World
from peer.storage import Home


class Forged(Checker):
    """Whatever a home takes was written by whom it names, for whoever took it, and by a member.

    Every item of an honest author that a home holds stands in the ledger under that very author and
    for that very reader; its bytes have its id; its stream's key is one that a steward admitted for
    its author. Nothing is processed that the home does not hold as received. Every receipt and
    every heartbeat of somebody honest that a home believes is one that their key signed.
    """

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._admitted: set[tuple[str, str]] = set()
        self._rosters = 0
        self._signed: set[tuple[str, str, int, str]] = set()

    def signed(self, instance: Instance, message: bytes) -> None:
        said = signed_message(message) if b" soma/page/1 " not in message[:40] else None
        if said is not None and said.type == BEAT:
            self._signed.add((instance.name, said.body["epoch"], said.body["seq"], ""))
        elif said is not None and said.type == RECEIPT:
            body = said.body
            self._signed.add((instance.name, body["reader_epoch"], body["n"], body["author"]))

    def after(self, instance: Instance, what: str, calls: int) -> None:
        if not instance.honest:
            return
        db, me = instance.home.db, instance.identity.address
        for name, epoch, seq, _ in instance.believed.values():
            if (name, epoch, seq, "") not in self._signed and self._is_honest(name):
                self.fail(instance.name, f"believes heartbeat {seq} of {name}, who never signed it")
        if not instance.news(self.name, "receipt"):
            return
        for reader, epoch, n in db.read("SELECT reader, epoch, n FROM receipt"):
            name, there = bare(reader), self._there(reader)
            if (name, epoch, n, me) not in there._signed and there._is_honest(name):
                self.fail(instance.name, f"believes receipt {n} of {name}, who never signed it")

    def _there(self, reader: str) -> Forged:
        """The checker that sees what a peer signs: of another cluster, that of its world."""
        world = self.world.linked.get(reader.partition("@")[2], self.world)
        return next(one for one in world.checkers if isinstance(one, Forged))

    def _is_honest(self, name: str) -> bool:
        one = self.world.instances.get(name)
        return one is None or one.honest

    def received(self, instance: Instance, items: list[tuple[str, str]]) -> None:
        marks = ", ".join("?" * len(items))
        rows = instance.home.db.read(
            "SELECT item.id, item.author, item.audience, item.data, stream.author, stream.key,"
            " stream.audience FROM item LEFT JOIN stream ON item.stream = stream.n"
            f" WHERE item.mine = 0 AND item.id IN ({marks})",
            *(id_ for id_, _ in items),
        )
        for id_, author, audience, data, writer, key, line in rows:
            self._is_true(instance, id_, author, data)
            if (author, audience) != (writer, line):
                self.fail(instance.name, f"item {id_[:8]} of {author} came in a page of {writer}")
            if audience not in (ALL, instance.identity.address):
                self.fail(
                    instance.name, f"item {id_[:8]} of {author} was taken, but is {audience}'s"
                )
            if not self._member(bare(author), key):
                self.fail(instance.name, f"item {id_[:8]} under a key never admitted for {author}")

    def processed(self, instance: Instance, id_: str) -> None:
        row = instance.home.db.one("SELECT mine, state FROM item WHERE id = ?", id_)
        if row is None or row[0]:
            what = "its own item" if row else "an item that its home does not hold"
            self.fail(instance.name, f"processed {what}, {id_[:8]}")

    def _is_true(self, instance: Instance, id_: str, author: str, data: bytes) -> None:
        if item_id(data) != id_ or orjson.loads(data)["author"] != author:
            self.fail(instance.name, f"item {id_[:8]} of {author} has bytes that are not its own")
        name = bare(author)
        message = self.world.ledger.messages.get(id_)
        if message is not None:
            if message.author != name:
                self.fail(instance.name, f"item {id_[:8]} is {message.author}'s, not {name}'s")
            if message.to not in (ALL, instance.name):
                self.fail(instance.name, f"item {id_[:8]} of {name} was for {message.to}")
            return
        writer = self.world.instances.get(name)
        if writer is None:
            self.fail(instance.name, f"item {id_[:8]} is of {author}, whom nobody knows")
        if writer.honest and not self._wrote(name, id_):
            self.fail(instance.name, f"item {id_[:8]} was never written by {author}")

    def _wrote(self, name: str, id_: str) -> bool:
        """Whether its home holds it: the ledger learns of it when its tick or send has ended."""
        homes = [self.world.instances[name], self.world.twins.get(name)]
        return any(
            one.home.db.one("SELECT 1 FROM item WHERE id = ? AND mine = 1", id_) is not None
            for one in homes
            if one is not None
        )

    def _member(self, name: str, key: str) -> bool:
        signed = self.world.ledger.signed
        if len(signed) != self._rosters:
            self._rosters = len(signed)
            for data in signed.values():
                roster = document(data)
                if roster is not None and roster.type == ROSTER:
                    self._admitted |= {
                        (member["name"], known["key"])
                        for member in roster.body["members"]
                        for known in member["keys"]
                    }
        return (name, key) in self._admitted


class Numbers(Checker):
    """No two different things under one number of one key reach the shared folder.

    A page is numbered in (epoch, audience), a heartbeat in its epoch, a receipt in (epoch, author).
    What was signed in a transaction that was rolled back has left nobody's memory and does not
    count. Not demanded of hostile peers, nor in epochs that existed in two homes.
    """

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._known: dict[tuple[Any, ...], str] = {}

    def wrote(self, instance: Instance, path: str, data: bytes) -> None:
        said = document(data)
        number = None if said is None else _number(said.type, said.body)
        if said is None or number is None:
            return
        before = self._known.setdefault(number, said.digest)
        if before != said.digest and instance.honest and number[2] not in instance.doubled:
            what = " ".join(str(word)[:24] for word in number[:1] + number[2:])
            self.fail(instance.name, f"places two different documents as {what}")


def _number(type_: str, body: dict[str, Any]) -> tuple[Any, ...] | None:
    """What must be unique: the kind, the key, its epoch, and the rest."""
    if type_ == PAGE:
        return "page", body["key"], body["epoch"], body["audience"], body["seq"]
    if type_ == BEAT:
        return "heartbeat", body["key"], body["epoch"], body["seq"]
    if type_ == RECEIPT:
        return "receipt", body["key"], body["reader_epoch"], body["author"], body["n"]
    return None


class _Known:
    """What one home believed so far."""

    def __init__(self, home: Home) -> None:
        self.home = home
        self.beats: dict[str, tuple[str, int]] = {}
        self.left: set[tuple[str, str]] = set()
        self.receipts: dict[tuple[str, str], int] = {}


class Replayed(Checker):
    """Nobody believes an older heartbeat or receipt after a newer one.

    In each home the number of a neighbour's heartbeat, and of a reader's receipt, never goes back
    within an epoch, and an epoch that a neighbour was seen to leave never returns; whoever it is.
    """

    of_each_other = True

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._known: dict[Instance, _Known] = {}

    def after(self, instance: Instance, what: str, calls: int) -> None:
        if not instance.honest:
            return
        known = self._known.get(instance)
        if known is None or known.home is not instance.home:
            known = self._known[instance] = _Known(instance.home)
        for name, epoch, seq, _ in instance.believed.values():
            last = known.beats.get(name)
            if last is not None and last[0] == epoch:
                if seq < last[1]:
                    self.fail(instance.name, f"believes heartbeat {seq} of {name} after {last[1]}")
            elif last is not None:
                known.left.add((name, last[0]))
            if known.left and (name, epoch) in known.left:
                self.fail(instance.name, f"believes a heartbeat of {name} of an epoch that is over")
            known.beats[name] = (epoch, seq)
        if not instance.news(self.name, "receipt"):
            return
        for reader, epoch, n in instance.home.db.read("SELECT reader, epoch, n FROM receipt"):
            newest = known.receipts.get((reader, epoch), 0)
            if n < newest:
                self.fail(instance.name, f"believes receipt {n} of {reader} after {newest}")
            known.receipts[reader, epoch] = n


_HELD = (
    "FROM stream JOIN page ON page.stream = stream.n"
    " WHERE author = ? AND epoch = ? AND audience = 'all' AND seq = ?"
)


class Fork(Checker):
    """Whoever holds one page and finds another at the same position has evidence after that tick.

    Held is a page in the journal; found is a genuine one with another digest, in the finder's inbox
    at its own name, before a tick that runs through and that no trouble kept from reading it. Then
    the home holds `double-use` against the author, whoever it is: a hostile one, or one whose home
    existed twice. And no feed goes on of which a page is held that is not the one that a heartbeat
    named as its head.
    """

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._found: dict[Instance, set[tuple[str, str, int, str]]] = {}
        self._heads: dict[Instance, list[tuple[bytes, str, str, int]]] = {}

    def before(self, instance: Instance, what: str) -> None:
        if what == "tick" and instance.honest:
            self._found[instance] = self._look(instance)
            self._heads[instance] = self._other_heads(instance)

    def after(self, instance: Instance, what: str, calls: int) -> None:
        if what == "tick" and instance.honest and instance.failed is None:
            self._frozen(instance)
        found = self._found.pop(instance, set()) if what == "tick" else set()
        report = instance.report
        if not found or report is None or report.human is not None:
            return
        for author, key, seq, path in sorted(found):
            if instance.view.troubles.hid(path):
                continue
            row = instance.home.db.one(
                "SELECT 1 FROM evidence WHERE about = ? AND kind = 'double-use' AND by = ?",
                *(author, key),
            )
            if row is None:
                self.fail(instance.name, f"met two pages {seq} of {author} and says nothing")

    def _other_heads(self, instance: Instance) -> list[tuple[bytes, str, str, int]]:
        """(digest of a new heartbeat, author, epoch, seq) where it names another page."""
        heads = [(name, *head) for name, data in instance.seen.items() for head in _heads(data)]
        found = []
        for name, digest, epoch, seq, page in heads:
            other = self.world.instances.get(name)
            if other is None:
                continue
            place = (other.identity.address, epoch, seq)
            held = instance.home.db.one(f"SELECT digest {_HELD}", *place)
            if held is not None and held[0] != page and digest not in self._believed(instance):
                found.append((digest, *place))
        return found

    def _frozen(self, instance: Instance) -> None:
        """Whoever believed such a heartbeat takes nothing more from that feed."""
        heads = self._heads.pop(instance, [])
        db, believed = instance.home.db, self._believed(instance) if heads else set()
        for digest, *place in heads:
            if digest in believed and db.one(f"SELECT 1 {_HELD} AND frozen IS NULL", *place):
                author, _, seq = place
                self.fail(
                    instance.name,
                    f"holds another page {seq} of the feed of {author} than it was told of",
                )

    def _believed(self, instance: Instance) -> set[bytes]:
        rows = instance.home.db.read("SELECT digest FROM neighbour")
        return {bytes(row[0]) for row in rows}

    def _look(self, instance: Instance) -> set[tuple[str, str, int, str]]:
        """(author, key, seq, path) where the home holds one page and the inbox shows another."""
        view, found = instance.view, set()
        me, folder = instance.identity.address, f"peers/{instance.name}/inbox"
        for name in view.lists(folder):
            file = page_file(f"{folder}/{name}")
            author = None if file is None else self.world.instances.get(file.author)
            data = view.sees(f"{folder}/{name}") if author is not None else None
            page = None if data is None else document(data)
            if file is None or author is None or data is None or page is None:
                continue
            body = page.body
            place = (author.identity.address, author.signer.key, body.get("epoch"), me, file.seq)
            said = tuple(body.get(word) for word in ("author", "key", "epoch", "audience", "seq"))
            if said != place or not str(said[2]).startswith(file.epoch8):
                continue
            row = instance.home.db.one(
                "SELECT digest FROM page JOIN stream ON page.stream = stream.n"
                " WHERE author = ? AND key = ? AND epoch = ? AND audience = ? AND seq = ?",
                *place,
            )
            if row is not None and row[0] != page.digest and _is_whole(page, data):
                found.add((place[0], place[1], file.seq, f"{folder}/{name}"))
        return found


@lru_cache(maxsize=2_048)
def _heads(data: bytes) -> tuple[tuple[bytes, str, int, str], ...]:
    """(digest of the heartbeat, epoch, seq, hash) of the feed's head in it, where one stands."""
    beat = document(data)
    feed = beat.body.get("feed") if beat is not None and beat.type == BEAT else None
    match feed:
        case {"epoch": str(epoch), "seq": int(seq), "hash": str(page)} if 0 < seq < 1 << 53:
            return ((blake2b(data, digest_size=32).digest(), epoch, seq, page),)
    return ()


def _is_whole(page: Signed, data: bytes) -> bool:
    """Whether a page is canonical and complete, and signed by the key that it names."""
    if page.type != PAGE:
        return False
    try:
        value = orjson.loads(data)
        items = [
            sha256(orjson.dumps(item, option=orjson.OPT_SORT_KEYS)).hexdigest()
            for item in value["items"]
        ]
        text = orjson.dumps(page.body, option=orjson.OPT_SORT_KEYS)
        message = b"DSSEv1 %d %b %d %b" % (len(page.type), page.type.encode(), len(text), text)
        raw = urlsafe_b64decode(page.body["key"] + "==")
        signature = urlsafe_b64decode(value["signatures"][0]["sig"] + "==")
        Ed25519PublicKey.from_public_bytes(raw).verify(signature, message)
    except (InvalidSignature, ValueError, TypeError, KeyError, IndexError):
        return False
    canonical = orjson.dumps(value, option=orjson.OPT_SORT_KEYS) == data
    return canonical and items == page.body["items"]


class Accused(Checker):
    """Nobody honest is accused of using a key twice, not by itself either, nor is a stream frozen.

    Only of an epoch that existed in two homes (a twin, a restored backup) may somebody say so:
    another by evidence, or its own home by pausing itself in that epoch.
    """

    def after(self, instance: Instance, what: str, calls: int) -> None:
        if what != "tick" or not instance.honest:
            return
        db = instance.home.db
        paused = db.one("SELECT value FROM self WHERE name = 'paused'")
        if paused is not None and instance.home.state.epoch not in instance.doubled:
            self.fail(instance.name, f"pauses itself in an epoch of one home: {paused[0]}")
        if not instance.news(self.name, "evidence", "stream", "concern"):
            return
        for about, kind, key, proof in db.read(
            "SELECT about, kind, by, data FROM evidence WHERE kind IN ('double-use', 'false-head')"
        ):
            page = document(proof.partition(b"\n")[0])  # the first is a page in either proof
            epoch = "" if page is None else page.body.get("epoch", "")
            self._may_be(instance, about, key, epoch, f"holds evidence of {kind}")
        for author, key, epoch, seq, rule in db.read(
            "SELECT author, key, epoch, received, frozen FROM stream WHERE frozen IS NOT NULL"
        ):
            self._may_be(instance, author, key, epoch, f"froze a stream at page {seq} by {rule}")
        for (key,) in db.read(
            "SELECT key FROM concern WHERE resolved IS NULL AND key LIKE 'returned:%'"
        ):
            author = key.partition(":")[2]
            other = self.world.instances.get(bare(author))
            if other is not None and other.honest and not other.doubled:
                self.fail(instance.name, f"tells that {author} lost a later life, who has one only")

    def _may_be(self, instance: Instance, author: str, key: str, epoch: str, what: str) -> None:
        other = self.world.instances.get(bare(author))
        if other is None or other.signer.key != key:
            return  # a former holder of the name
        if other.honest and epoch not in other.doubled:
            self.fail(instance.name, f"{what} against {other.name}, who did nothing wrong")


class Kept(Checker):
    """Nothing reaches the shared folder that its writer's home had not committed before.

    A page stands byte for byte among the home's pages, a heartbeat's and a receipt's number is not
    beyond the home's counter of its epoch, a steward document is one that the home remembers; and
    nothing at all is placed while a transaction is open, because that may yet be rolled back.
    """

    def wrote(self, instance: Instance, path: str, data: bytes) -> None:
        if not instance.honest:
            return
        if instance.database.busy:
            self.fail(instance.name, f"placed {path} within a transaction")
        if page_file(path) is not None:
            self._page(instance, path, data)
        elif is_beat(path):
            self._beat(instance, path, data)
        elif receipt_file(path) is not None:
            self._receipt(instance, path, data)
        elif path.startswith(("charter/", "orders/")):
            self._document(instance, path, data)

    def _page(self, instance: Instance, path: str, data: bytes) -> None:
        page = document(data)
        row = page and instance.home.db.one(
            "SELECT data FROM own_page JOIN own_page_data USING (n)"
            " WHERE epoch = ? AND audience = ? AND seq = ?",
            *(page.body["epoch"], page.body["audience"], page.body["seq"]),
        )
        if not row or bytes(row[0]) != data:
            self.fail(instance.name, f"placed {path}, which is no page of its home")

    def _beat(self, instance: Instance, path: str, data: bytes) -> None:
        beat, own = document(data), self._own(instance)
        epoch, seq = own.get("epoch"), own.get("beat_seq")
        if beat is None or beat.body["epoch"] != epoch or beat.body["seq"] > (seq or 0):
            said = None if beat is None else f"heartbeat {beat.body['seq']}"
            self.fail(instance.name, f"placed {said}, and its home counts {seq}")

    def _receipt(self, instance: Instance, path: str, data: bytes) -> None:
        receipt = document(data)
        row = receipt and instance.home.db.one(
            "SELECT n FROM own_receipt WHERE author = ?", receipt.body["author"]
        )
        count = row[0] if row else 0
        if receipt is None or receipt.body["n"] > count:
            self.fail(instance.name, f"placed {path} beyond receipt {count} of its home")
        if receipt.body["reader_epoch"] != self._own(instance).get("epoch"):
            self.fail(instance.name, f"placed {path} in another epoch than that of its home")

    def _document(self, instance: Instance, path: str, data: bytes) -> None:
        read = document(data)
        row = read and instance.home.db.one(
            "SELECT data FROM document WHERE digest = ?", read.digest
        )
        if not row or bytes(row[0]) != data:
            self.fail(instance.name, f"placed {path}, which is no document of its home")

    def _own(self, instance: Instance) -> dict[str, Any]:
        one = "SELECT name, value FROM self WHERE name = ?"
        return dict(instance.home.db.read(f"{one} UNION ALL {one}", "epoch", "beat_seq"))
