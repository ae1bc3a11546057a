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
from peer.simulation.parsing import (
    HEARTBEAT,
    PAGE,
    RECEIPT,
    ROSTER,
    SignedPayload,
    compute_item_id,
    is_heartbeat_path,
    parse_document,
    parse_page_path,
    parse_receipt_path,
    parse_signed_message,
    strip_cluster,
)
from peer.simulation.world import World
from peer.storage import Home


class ForgeryChecker(Checker):
    """Whatever a home takes was written by whom it names, for whoever took it, and by a member.

    Every item of an honest author that a home holds stands in the ledger under that very author and
    for that very reader; its bytes have its id; its stream's key is one that a steward admitted for
    its author. Nothing is processed that the home does not hold as received. Every receipt and
    every heartbeat of somebody honest that a home believes is one that their key signed.
    """

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._admitted: set[tuple[str, str]] = set()
        self._indexed_count = 0
        self._signed: set[tuple[str, str, int, str]] = set()

    def on_signed(self, instance: Instance, message: bytes) -> None:
        said = parse_signed_message(message) if b" soma/page/1 " not in message[:40] else None
        if said is not None and said.type == HEARTBEAT:
            self._signed.add((instance.name, said.body["epoch"], said.body["seq"], ""))
        elif said is not None and said.type == RECEIPT:
            body = said.body
            self._signed.add((instance.name, body["reader_epoch"], body["n"], body["author"]))

    def after_operation(self, instance: Instance, operation: str, calls: int) -> None:
        if not instance.honest:
            return
        db = instance.home.db
        me = instance.identity.address
        for name, epoch, seq, _ in instance.neighbours.values():
            if (name, epoch, seq, "") not in self._signed and self._is_honest(name):
                self.fail(instance.name, f"believes heartbeat {seq} of {name}, who never signed it")
        if not instance.has_changed(self.name, "receipt"):
            return
        for reader, epoch, n in db.read("SELECT reader, epoch, n FROM receipt"):
            name = strip_cluster(reader)
            there = self._get_checker_for(reader)
            if (name, epoch, n, me) not in there._signed and there._is_honest(name):
                self.fail(instance.name, f"believes receipt {n} of {name}, who never signed it")

    def _get_checker_for(self, address: str) -> ForgeryChecker:
        """The checker that sees what a peer signs: of another cluster, that of its world."""
        world = self.world.linked.get(address.partition("@")[2], self.world)
        return next(one for one in world.checkers if isinstance(one, ForgeryChecker))

    def _is_honest(self, name: str) -> bool:
        one = self.world.instances.get(name)
        return one is None or one.honest

    def on_items_received(self, instance: Instance, items: list[tuple[str, str]]) -> None:
        marks = ", ".join("?" * len(items))
        rows = instance.home.db.read(
            "SELECT item.id, item.author, item.audience, item.data, stream.author, stream.key,"
            " stream.audience FROM item LEFT JOIN stream ON item.stream = stream.n"
            f" WHERE item.mine = 0 AND item.id IN ({marks})",
            *(id_ for id_, _ in items),
        )
        for id_, author, audience, data, writer, key, line in rows:
            self._check_item_genuine(instance, id_, author, data)
            if (author, audience) != (writer, line):
                self.fail(instance.name, f"item {id_[:8]} of {author} came in a page of {writer}")
            if audience not in (ALL, instance.identity.address):
                self.fail(
                    instance.name, f"item {id_[:8]} of {author} was taken, but is {audience}'s"
                )
            if not self._was_admitted(strip_cluster(author), key):
                self.fail(instance.name, f"item {id_[:8]} under a key never admitted for {author}")

    def on_item_processed(self, instance: Instance, item_id: str) -> None:
        row = instance.home.db.read_one("SELECT mine, state FROM item WHERE id = ?", item_id)
        if row is None or row[0]:
            what = "its own item" if row else "an item that its home does not hold"
            self.fail(instance.name, f"processed {what}, {item_id[:8]}")

    def _check_item_genuine(
        self, instance: Instance, item_id: str, author: str, data: bytes
    ) -> None:
        if compute_item_id(data) != item_id or orjson.loads(data)["author"] != author:
            self.fail(
                instance.name, f"item {item_id[:8]} of {author} has bytes that are not its own"
            )
        name = strip_cluster(author)
        message = self.world.ledger.messages.get(item_id)
        if message is not None:
            if message.author != name:
                self.fail(instance.name, f"item {item_id[:8]} is {message.author}'s, not {name}'s")
            if message.to not in (ALL, instance.name):
                self.fail(instance.name, f"item {item_id[:8]} of {name} was for {message.to}")
            return
        writer = self.world.instances.get(name)
        if writer is None:
            self.fail(instance.name, f"item {item_id[:8]} is of {author}, whom nobody knows")
        if writer.honest and not self._has_written(name, item_id):
            self.fail(instance.name, f"item {item_id[:8]} was never written by {author}")

    def _has_written(self, name: str, item_id: str) -> bool:
        """Whether its home holds it: the ledger learns of it when its tick or send has ended."""
        homes = [self.world.instances[name], self.world.clones.get(name)]
        return any(
            one.home.db.read_one("SELECT 1 FROM item WHERE id = ? AND mine = 1", item_id)
            is not None
            for one in homes
            if one is not None
        )

    def _was_admitted(self, name: str, key: str) -> bool:
        signed = self.world.ledger.signed
        if len(signed) != self._indexed_count:
            self._indexed_count = len(signed)
            for data in signed.values():
                roster = parse_document(data)
                if roster is not None and roster.type == ROSTER:
                    self._admitted |= {
                        (member["name"], known["key"])
                        for member in roster.body["members"]
                        for known in member["keys"]
                    }
        return (name, key) in self._admitted


class SequenceNumberChecker(Checker):
    """No two different things under one number of one key reach the shared folder.

    A page is numbered in (epoch, audience), a heartbeat in its epoch, a receipt in (epoch, author).
    What was signed in a transaction that was rolled back has left nobody's memory and does not
    count. Not demanded of hostile peers, nor in epochs that existed in two homes.
    """

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._digests: dict[tuple[Any, ...], str] = {}

    def on_file_written(self, instance: Instance, path: str, data: bytes) -> None:
        said = parse_document(data)
        number = None if said is None else _get_sequence_key(said.type, said.body)
        if said is None or number is None:
            return
        before = self._digests.setdefault(number, said.digest)
        if before != said.digest and instance.honest and number[2] not in instance.cloned_epochs:
            what = " ".join(str(word)[:24] for word in number[:1] + number[2:])
            self.fail(instance.name, f"places two different documents as {what}")


def _get_sequence_key(type_: str, body: dict[str, Any]) -> tuple[Any, ...] | None:
    """What must be unique: the kind, the key, its epoch, and the rest."""
    if type_ == PAGE:
        return "page", body["key"], body["epoch"], body["audience"], body["seq"]
    if type_ == HEARTBEAT:
        return "heartbeat", body["key"], body["epoch"], body["seq"]
    if type_ == RECEIPT:
        return "receipt", body["key"], body["reader_epoch"], body["author"], body["n"]
    return None


class _AcceptedNumbers:
    """What one home believed so far."""

    def __init__(self, home: Home) -> None:
        self.home = home
        self.heartbeats: dict[str, tuple[str, int]] = {}
        self.ended_epochs: set[tuple[str, str]] = set()
        self.receipts: dict[tuple[str, str], int] = {}


class ReplayChecker(Checker):
    """Nobody believes an older heartbeat or receipt after a newer one.

    In each home the number of a neighbour's heartbeat, and of a reader's receipt, never goes back
    within an epoch, and an epoch that a neighbour was seen to leave never returns; whoever it is.
    """

    has_quadratic_state = True

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._accepted: dict[Instance, _AcceptedNumbers] = {}

    def after_operation(self, instance: Instance, operation: str, calls: int) -> None:
        if not instance.honest:
            return
        known = self._accepted.get(instance)
        if known is None or known.home is not instance.home:
            known = self._accepted[instance] = _AcceptedNumbers(instance.home)
        for name, epoch, seq, _ in instance.neighbours.values():
            last = known.heartbeats.get(name)
            if last is not None and last[0] == epoch:
                if seq < last[1]:
                    self.fail(instance.name, f"believes heartbeat {seq} of {name} after {last[1]}")
            elif last is not None:
                known.ended_epochs.add((name, last[0]))
            if known.ended_epochs and (name, epoch) in known.ended_epochs:
                self.fail(instance.name, f"believes a heartbeat of {name} of an epoch that is over")
            known.heartbeats[name] = (epoch, seq)
        if not instance.has_changed(self.name, "receipt"):
            return
        for reader, epoch, n in instance.home.db.read("SELECT reader, epoch, n FROM receipt"):
            newest = known.receipts.get((reader, epoch), 0)
            if n < newest:
                self.fail(instance.name, f"believes receipt {n} of {reader} after {newest}")
            known.receipts[reader, epoch] = n


_STORED_FEED_PAGE_SQL = (
    "FROM stream JOIN page ON page.stream = stream.n"
    " WHERE author = ? AND epoch = ? AND audience = 'all' AND seq = ?"
)


class ForkDetectionChecker(Checker):
    """Whoever holds one page and finds another at the same position has evidence after that tick.

    Held is a page in the journal; found is a genuine one with another digest, in the finder's inbox
    at its own name, before a tick that runs through and that no trouble kept from reading it. Then
    the home holds `double-use` against the author, whoever it is: a hostile one, or one whose home
    existed twice. And no feed goes on of which a page is held that is not the one that a heartbeat
    named as its head.
    """

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._forks: dict[Instance, set[tuple[str, str, int, str]]] = {}
        self._heads: dict[Instance, list[tuple[bytes, str, str, int]]] = {}

    def before_operation(self, instance: Instance, operation: str) -> None:
        if operation == "tick" and instance.honest:
            self._forks[instance] = self._find_inbox_forks(instance)
            self._heads[instance] = self._find_conflicting_heads(instance)

    def after_operation(self, instance: Instance, operation: str, calls: int) -> None:
        if operation == "tick" and instance.honest and instance.failure is None:
            self._check_feeds_frozen(instance)
        found = self._forks.pop(instance, set()) if operation == "tick" else set()
        report = instance.report
        if not found or report is None or report.human is not None:
            return
        for author, key, seq, path in sorted(found):
            if instance.view.interceptors.was_hidden(path):
                continue
            row = instance.home.db.read_one(
                "SELECT 1 FROM evidence WHERE about = ? AND kind = 'double-use' AND by = ?",
                *(author, key),
            )
            if row is None:
                self.fail(instance.name, f"met two pages {seq} of {author} and says nothing")

    def _find_conflicting_heads(self, instance: Instance) -> list[tuple[bytes, str, str, int]]:
        """(digest of a new heartbeat, author, epoch, seq) where it names another page."""
        heads = [
            (name, *head)
            for name, data in instance.visible_heartbeats.items()
            for head in _parse_feed_heads(data)
        ]
        found = []
        for name, digest, epoch, seq, page in heads:
            other = self.world.instances.get(name)
            if other is None:
                continue
            place = (other.identity.address, epoch, seq)
            held = instance.home.db.read_one(f"SELECT digest {_STORED_FEED_PAGE_SQL}", *place)
            if (
                held is not None
                and held[0] != page
                and digest not in self._list_accepted_heartbeats(instance)
            ):
                found.append((digest, *place))
        return found

    def _check_feeds_frozen(self, instance: Instance) -> None:
        """Whoever believed such a heartbeat takes nothing more from that feed."""
        heads = self._heads.pop(instance, [])
        db = instance.home.db
        believed = self._list_accepted_heartbeats(instance) if heads else set()
        for digest, *place in heads:
            if digest in believed and db.read_one(
                f"SELECT 1 {_STORED_FEED_PAGE_SQL} AND frozen IS NULL", *place
            ):
                author, _, seq = place
                self.fail(
                    instance.name,
                    f"holds another page {seq} of the feed of {author} than it was told of",
                )

    def _list_accepted_heartbeats(self, instance: Instance) -> set[bytes]:
        rows = instance.home.db.read("SELECT digest FROM neighbour")
        return {bytes(row[0]) for row in rows}

    def _find_inbox_forks(self, instance: Instance) -> set[tuple[str, str, int, str]]:
        """(author, key, seq, path) where the home holds one page and the inbox shows another."""
        view = instance.view
        found = set()
        me = instance.identity.address
        folder = f"peers/{instance.name}/inbox"
        for name in view.peek_names(folder):
            file = parse_page_path(f"{folder}/{name}")
            author = None if file is None else self.world.instances.get(file.author)
            data = view.peek_file(f"{folder}/{name}") if author is not None else None
            page = None if data is None else parse_document(data)
            if file is None or author is None or data is None or page is None:
                continue
            body = page.body
            place = (author.identity.address, author.signer.key, body.get("epoch"), me, file.seq)
            said = tuple(body.get(word) for word in ("author", "key", "epoch", "audience", "seq"))
            if said != place or not str(said[2]).startswith(file.epoch8):
                continue
            row = instance.home.db.read_one(
                "SELECT digest FROM page JOIN stream ON page.stream = stream.n"
                " WHERE author = ? AND key = ? AND epoch = ? AND audience = ? AND seq = ?",
                *place,
            )
            if row is not None and row[0] != page.digest and _is_valid_page(page, data):
                found.add((place[0], place[1], file.seq, f"{folder}/{name}"))
        return found


@lru_cache(maxsize=2_048)
def _parse_feed_heads(data: bytes) -> tuple[tuple[bytes, str, int, str], ...]:
    """(digest of the heartbeat, epoch, seq, hash) of the feed's head in it, where one stands."""
    beat = parse_document(data)
    feed = beat.body.get("feed") if beat is not None and beat.type == HEARTBEAT else None
    match feed:
        case {"epoch": str(epoch), "seq": int(seq), "hash": str(page)} if 0 < seq < 1 << 53:
            return ((blake2b(data, digest_size=32).digest(), epoch, seq, page),)
    return ()


def _is_valid_page(page: SignedPayload, data: bytes) -> bool:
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


class FalseAccusationChecker(Checker):
    """Nobody honest is accused of using a key twice, not by itself either, nor is a stream frozen.

    Only of an epoch that existed in two homes (a twin, a restored backup) may somebody say so:
    another by evidence, or its own home by pausing itself in that epoch.
    """

    def after_operation(self, instance: Instance, operation: str, calls: int) -> None:
        if operation != "tick" or not instance.honest:
            return
        db = instance.home.db
        paused = db.read_one("SELECT value FROM self WHERE name = 'paused'")
        if paused is not None and instance.home.state.epoch not in instance.cloned_epochs:
            self.fail(instance.name, f"pauses itself in an epoch of one home: {paused[0]}")
        if not instance.has_changed(self.name, "evidence", "stream", "concern"):
            return
        for about, kind, key, proof in db.read(
            "SELECT about, kind, by, data FROM evidence WHERE kind IN ('double-use', 'false-head')"
        ):
            page = parse_document(proof.partition(b"\n")[0])  # the first is a page in either proof
            epoch = "" if page is None else page.body.get("epoch", "")
            self._check_accusation(instance, about, key, epoch, f"holds evidence of {kind}")
        for author, key, epoch, seq, rule in db.read(
            "SELECT author, key, epoch, received, frozen FROM stream WHERE frozen IS NOT NULL"
        ):
            self._check_accusation(
                instance, author, key, epoch, f"froze a stream at page {seq} by {rule}"
            )
        for (key,) in db.read(
            "SELECT key FROM concern WHERE resolved IS NULL AND key LIKE 'returned:%'"
        ):
            author = key.partition(":")[2]
            other = self.world.instances.get(strip_cluster(author))
            if other is not None and other.honest and not other.cloned_epochs:
                self.fail(instance.name, f"tells that {author} lost a later life, who has one only")

    def _check_accusation(
        self, instance: Instance, author: str, key: str, epoch: str, accusation: str
    ) -> None:
        other = self.world.instances.get(strip_cluster(author))
        if other is None or other.signer.key != key:
            return  # a former holder of the name
        if other.honest and epoch not in other.cloned_epochs:
            self.fail(instance.name, f"{accusation} against {other.name}, who did nothing wrong")


class WriteAheadChecker(Checker):
    """Nothing reaches the shared folder that its writer's home had not committed before.

    A page stands byte for byte among the home's pages, a heartbeat's and a receipt's number is not
    beyond the home's counter of its epoch, a steward document is one that the home remembers; and
    nothing at all is placed while a transaction is open, because that may yet be rolled back.
    """

    def on_file_written(self, instance: Instance, path: str, data: bytes) -> None:
        if not instance.honest:
            return
        if instance.database.has_open_transaction:
            self.fail(instance.name, f"placed {path} within a transaction")
        if parse_page_path(path) is not None:
            self._check_page(instance, path, data)
        elif is_heartbeat_path(path):
            self._check_heartbeat(instance, path, data)
        elif parse_receipt_path(path) is not None:
            self._check_receipt(instance, path, data)
        elif path.startswith(("charter/", "orders/")):
            self._check_document(instance, path, data)

    def _check_page(self, instance: Instance, path: str, data: bytes) -> None:
        page = parse_document(data)
        row = page and instance.home.db.read_one(
            "SELECT data FROM own_page JOIN own_page_data USING (n)"
            " WHERE epoch = ? AND audience = ? AND seq = ?",
            *(page.body["epoch"], page.body["audience"], page.body["seq"]),
        )
        if not row or bytes(row[0]) != data:
            self.fail(instance.name, f"placed {path}, which is no page of its home")

    def _check_heartbeat(self, instance: Instance, path: str, data: bytes) -> None:
        beat = parse_document(data)
        own = self._read_counters(instance)
        epoch = own.get("epoch")
        seq = own.get("beat_seq")
        if beat is None or beat.body["epoch"] != epoch or beat.body["seq"] > (seq or 0):
            said = None if beat is None else f"heartbeat {beat.body['seq']}"
            self.fail(instance.name, f"placed {said}, and its home counts {seq}")

    def _check_receipt(self, instance: Instance, path: str, data: bytes) -> None:
        receipt = parse_document(data)
        row = receipt and instance.home.db.read_one(
            "SELECT n FROM own_receipt WHERE author = ?", receipt.body["author"]
        )
        count = row[0] if row else 0
        if receipt is None or receipt.body["n"] > count:
            self.fail(instance.name, f"placed {path} beyond receipt {count} of its home")
        if receipt.body["reader_epoch"] != self._read_counters(instance).get("epoch"):
            self.fail(instance.name, f"placed {path} in another epoch than that of its home")

    def _check_document(self, instance: Instance, path: str, data: bytes) -> None:
        read = parse_document(data)
        row = read and instance.home.db.read_one(
            "SELECT data FROM document WHERE digest = ?", read.digest
        )
        if not row or bytes(row[0]) != data:
            self.fail(instance.name, f"placed {path}, which is no document of its home")

    def _read_counters(self, instance: Instance) -> dict[str, Any]:
        one = "SELECT name, value FROM self WHERE name = ?"
        return dict(instance.home.db.read(f"{one} UNION ALL {one}", "epoch", "beat_seq"))
