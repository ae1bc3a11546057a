"""Checkers for forgery, equivocation, replay and write ordering."""

from __future__ import annotations

from base64 import urlsafe_b64decode
from functools import lru_cache
from hashlib import blake2b, sha256
from typing import Any

import orjson
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

from peer.home.storage import Home
from peer.home.storage.state_keys import HEARTBEAT_SEQ
from tests.simulation.simulator.checkers import Checker
from tests.simulation.simulator.instance import Instance
from tests.simulation.simulator.ledger import ALL
from tests.simulation.simulator.parsing import (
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
    strip_cluster,
)
from tests.simulation.simulator.world import World


class ForgeryChecker(Checker):
    """Check that a home accepts only data that the named member wrote for that recipient.

    Every stored item of an honest author must be in the ledger (the simulator's record of all sent
    messages) with that author and recipient. Its bytes must hash to its id, and a steward must have
    admitted the signing key for the author. Every accepted
    receipt and heartbeat of an honest peer must have been signed with that peer's key.
    """

    name = "forgery"

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._signed: set[tuple[str, str, int, str]] = set()

    def on_signed(self, instance: Instance, payload: SignedPayload) -> None:
        """Record each genuine heartbeat and receipt, so that forged ones can be recognised."""
        if payload.type == HEARTBEAT:
            self._signed.add((instance.name, payload.body["epoch"], payload.body["seq"], ""))
        elif payload.type == RECEIPT:
            body = payload.body
            self._signed.add((instance.name, body["reader_epoch"], body["seq"], body["author"]))

    def after_operation(self, instance: Instance, operation: str, calls: int) -> None:
        """Fail if the peer accepted a heartbeat or receipt that its sender never signed."""
        if not instance.honest:
            return
        db = instance.home.db
        own_address = instance.identity.address
        for name, epoch, seq, _ in instance.neighbours.values():
            if (name, epoch, seq, "") not in self._signed and self._is_honest(name):
                self.fail(
                    instance.name, f"accepted the forged heartbeat {seq}, which {name} never signed"
                )
        if not instance.has_changed(self.name, "incoming_receipt"):
            return
        for recipient, epoch, number in db.read("SELECT reader, epoch, seq FROM incoming_receipt"):
            name = strip_cluster(recipient)
            checker = self._get_checker_for(recipient)
            if (name, epoch, number, own_address) not in checker._signed and checker._is_honest(
                name
            ):
                self.fail(
                    instance.name,
                    f"accepted the forged receipt {number}, which {name} never signed",
                )

    def _get_checker_for(self, address: str) -> ForgeryChecker:
        """Return the checker that observes the signatures of the peer's cluster."""
        world = self.world.linked.get(address.partition("@")[2], self.world)
        return next(checker for checker in world.checkers if isinstance(checker, ForgeryChecker))

    def _is_honest(self, name: str) -> bool:
        member = self.world.instances.get(name)
        return member is None or member.honest

    def on_items_received(self, instance: Instance, items: list[tuple[str, str]]) -> None:
        """Fail if a stored item is forged, meant for another peer or has an unadmitted key."""
        for item_id, author in items:
            if defect := self._find_defect(instance, item_id, author):
                self.fail(instance.name, f"wrongly accepted {item_id[:8]} of {author}: {defect}")

    def _find_defect(self, instance: Instance, item_id: str, author: str) -> str:
        [(audience, data, key, *stream)] = instance.home.db.read(
            "SELECT item.audience, item.data, stream.key, stream.author, stream.audience FROM item"
            " LEFT JOIN incoming_stream AS stream ON item.stream_row_id = stream.row_id"
            " WHERE item.is_local = 0 AND item.id = ?",
            item_id,
        )
        name = strip_cluster(author)
        if compute_item_id(data) != item_id or orjson.loads(data)["author"] != author:
            return "its content does not match its id or author"
        if [author, audience] != stream or audience not in (ALL, instance.identity.address):
            return "its page has another author or recipient"
        if not self._was_admitted(name, key):
            return "its key was never admitted"
        return "" if self._was_sent(name, item_id, instance) else "it was never sent to this peer"

    def _was_sent(self, name: str, item_id: str, recipient: Instance) -> bool:
        """Ask the ledger, or else the author's homes, whose newest items it may not list yet."""
        world = self.world
        if message := world.ledger.messages.get(item_id):
            return message.author == name and message.to in (ALL, recipient.name)
        copies = filter(None, (world.instances.get(name), world.clones.get(name)))
        return any(not copy.honest or item_id in world.list_own_item_ids(copy) for copy in copies)

    def _was_admitted(self, name: str, key: str) -> bool:
        requests = (admission["request"]["signed"] for admission in self.world.ledger.admissions)
        return any((request["name"], request["key"]) == (name, key) for request in requests) or any(
            (member["name"], entry["key"]) == (name, key)
            for roster in self.world.ledger.list_signed(ROSTER)
            for member in roster.body["members"]
            for entry in member["keys"]
        )


class SequenceNumberChecker(Checker):
    """Check that a key never publishes two different documents with one sequence number.

    Numbering restarts with each epoch (the id of one copy of a peer's database).

    Pages are numbered per (epoch, audience), heartbeats per epoch and receipts per (epoch, author).
    A document signed in a rolled-back transaction never left memory and does not count. Hostile
    peers and epochs that existed in two homes are exempt.
    """

    name = "sequence-numbers"

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._digests: dict[tuple[Any, ...], str] = {}

    def on_file_written(self, instance: Instance, path: str, data: bytes) -> None:
        """Fail if the peer already wrote a different document with this sequence number."""
        payload = parse_document(data)
        sequence_key = None if payload is None else _get_sequence_key(payload.type, payload.body)
        if payload is None or sequence_key is None:
            return
        first_digest = self._digests.setdefault(sequence_key, payload.hash)
        if (
            first_digest != payload.hash
            and instance.honest
            and sequence_key[2] not in instance.cloned_epochs
        ):
            label = " ".join(str(part)[:24] for part in sequence_key[:1] + sequence_key[2:])
            self.fail(
                instance.name,
                f"wrongly signed two different documents with the same sequence number: {label}",
            )


def _get_sequence_key(document_type: str, body: dict[str, Any]) -> tuple[Any, ...] | None:
    """Return the tuple that must be unique for a document: type, key, epoch and position."""
    if document_type == PAGE:
        return "page", body["key"], body["epoch"], body["audience"], body["seq"]
    if document_type == HEARTBEAT:
        return "heartbeat", body["key"], body["epoch"], body["seq"]
    if document_type == RECEIPT:
        return "receipt", body["key"], body["reader_epoch"], body["author"], body["seq"]
    return None


class ReplayChecker(Checker):
    """Check that no peer accepts an older heartbeat or receipt after a newer one.

    Within an epoch (one copy of the sender's database), the accepted numbers never decrease. An
    epoch that a neighbour was seen to leave is never accepted again. This also holds for hostile
    neighbours.
    """

    name = "replay"

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._numbers: dict[tuple[Home, str, str, str], int] = {}  # By kind, sender and epoch.
        self._epochs: dict[tuple[Home, str], str] = {}  # The latest one of each neighbour.

    def after_operation(self, instance: Instance, operation: str, calls: int) -> None:
        """Fail if the peer replaced an accepted heartbeat or receipt with an older one."""
        if not instance.honest:
            return
        home = instance.home
        for name, epoch, seq, _ in instance.neighbours.values():
            is_known = (home, "heartbeat", name, epoch) in self._numbers
            if is_known and self._epochs[home, name] != epoch:
                self.fail(instance.name, f"wrongly accepted an ended epoch of {name}")
            self._epochs[home, name] = epoch
            self._check_number(instance, "heartbeat", name, epoch, seq)
        if instance.has_changed(self.name, "incoming_receipt"):
            for row in home.db.read("SELECT reader, epoch, seq FROM incoming_receipt"):
                self._check_number(instance, "receipt", *row)

    def _check_number(self, instance: Instance, kind: str, name: str, epoch: str, seq: int) -> None:
        key = instance.home, kind, name, epoch
        if seq < (newest := self._numbers.get(key, 0)):
            self.fail(instance.name, f"wrongly accepted {kind} {seq} of {name} after {newest}")
        self._numbers[key] = seq


_STORED_FEED_PAGE_SQL = (
    "FROM incoming_stream JOIN incoming_page ON incoming_page.stream_row_id ="
    " incoming_stream.row_id WHERE author = ? AND epoch = ? AND audience = 'all' AND seq = ?"
)


class ForkDetectionChecker(Checker):
    """Check that a peer records evidence when it sees two different pages at one position.

    Suppose that a home stores one page, and its inbox holds a genuine page with another digest
    under the correct name. After a completed tick that could read that file, the home must have
    `equivocation` evidence against the author, whether the author is hostile or was cloned.
    Likewise, the peer must freeze (stop reading) an author's published pages if a stored one
    differs from the hash that the author's heartbeat announced.
    """

    name = "fork-detection"

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._forks: dict[Instance, set[tuple[str, str, int, str]]] = {}
        self._heads: dict[Instance, list[tuple[bytes, str, str, int]]] = {}

    def before_operation(self, instance: Instance, operation: str) -> None:
        """Find the conflicting versions of pages that the coming tick should detect."""
        if operation == "tick" and instance.honest:
            self._forks[instance] = self._find_inbox_forks(instance)
            self._heads[instance] = self._find_conflicting_heads(instance)

    def after_operation(self, instance: Instance, operation: str, calls: int) -> None:
        """Fail if the tick saw two conflicting versions of a page and did not react."""
        if operation == "tick" and instance.honest and instance.failure is None:
            self._check_feeds_frozen(instance)
        forks = self._forks.pop(instance, set()) if operation == "tick" else set()
        report = instance.report
        if not forks or report is None or report.required_action is not None:
            return
        for author, key, seq, path in sorted(forks):
            if instance.view.interceptors.was_hidden(path):
                continue
            row = instance.home.db.read_one(
                "SELECT 1 FROM misbehaviour"
                " WHERE offender = ? AND kind = 'equivocation' AND key = ?",
                *(author, key),
            )
            if row is None:
                self.fail(
                    instance.name,
                    "should have recorded evidence after seeing two conflicting versions of page "
                    f"{seq} of {author}, but recorded none",
                )

    def _find_conflicting_heads(self, instance: Instance) -> list[tuple[bytes, str, str, int]]:
        """Return (heartbeat digest, author, epoch, seq) for heads that contradict a stored page."""
        heads = [
            (name, *head)
            for name, data in instance.visible_heartbeats.items()
            for head in _parse_feed_heads(data)
        ]
        conflicts = []
        for name, digest, epoch, seq, page_digest in heads:
            other = self.world.instances.get(name)
            if other is None:
                continue
            position = (other.identity.address, epoch, seq)
            stored = instance.home.db.read_one(f"SELECT hash {_STORED_FEED_PAGE_SQL}", *position)
            if (
                stored is not None
                and stored[0] != page_digest
                and digest not in self._list_accepted_heartbeats(instance)
            ):
                conflicts.append((digest, *position))
        return conflicts

    def _check_feeds_frozen(self, instance: Instance) -> None:
        """Fail if the peer accepted a conflicting feed head but did not freeze that feed."""
        heads = self._heads.pop(instance, [])
        db = instance.home.db
        accepted = self._list_accepted_heartbeats(instance) if heads else set()
        for digest, *position in heads:
            if digest in accepted and db.read_one(
                f"SELECT 1 {_STORED_FEED_PAGE_SQL} AND frozen IS NULL", *position
            ):
                author, _, seq = position
                self.fail(
                    instance.name,
                    f"failed to stop accepting the broadcasts of {author} although page {seq} "
                    "differs from the hash in the author's heartbeat",
                )

    def _list_accepted_heartbeats(self, instance: Instance) -> set[bytes]:
        rows = instance.home.db.read("SELECT digest FROM neighbour")
        return {bytes(row[0]) for row in rows}

    def _find_inbox_forks(self, instance: Instance) -> set[tuple[str, str, int, str]]:
        """Return (author, key, seq, path) for inbox pages that contradict a stored page."""
        view = instance.view
        forks = set()
        own_address = instance.identity.address
        folder = f"peers/{instance.name}/inbox"
        for name in view.peek_names(folder):
            file = parse_page_path(f"{folder}/{name}")
            author = None if file is None else self.world.instances.get(file.author)
            data = view.peek_file(f"{folder}/{name}") if author is not None else None
            data = data and self.world.escrow.decrypt(f"{folder}/{name}", data)
            page = None if data is None else parse_document(data)
            if file is None or author is None or data is None or page is None:
                continue
            body = page.body
            position = (
                author.identity.address,
                author.signer.key,
                body.get("epoch"),
                own_address,
                file.seq,
            )
            claimed = tuple(
                body.get(field) for field in ("author", "key", "epoch", "audience", "seq")
            )
            if claimed != position or not str(claimed[2]).startswith(file.epoch8):
                continue
            row = instance.home.db.read_one(
                "SELECT hash FROM incoming_page JOIN incoming_stream"
                " ON incoming_page.stream_row_id = incoming_stream.row_id WHERE author = ?"
                " AND key = ? AND epoch = ? AND audience = ? AND seq = ?",
                *position,
            )
            if row is not None and row[0] != page.hash and _is_valid_page(page, data):
                forks.add((position[0], position[1], file.seq, f"{folder}/{name}"))
        return forks


@lru_cache(maxsize=2_048)
def _parse_feed_heads(data: bytes) -> tuple[tuple[bytes, str, int, str], ...]:
    """Return (heartbeat digest, epoch, seq, page hash) for a heartbeat's feed head, if any."""
    heartbeat = parse_document(data)
    feed = (
        heartbeat.body.get("feed")
        if heartbeat is not None and heartbeat.type == HEARTBEAT
        else None
    )
    match feed:
        case {"epoch": str(epoch), "seq": int(seq), "hash": str(page_digest)} if 0 < seq < 1 << 53:
            return ((blake2b(data, digest_size=32).digest(), epoch, seq, page_digest),)
    return ()


def _is_valid_page(page: SignedPayload, data: bytes) -> bool:
    """Return whether a page is canonical, complete and signed by the key that it names."""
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
        public_key = urlsafe_b64decode(page.body["key"] + "==")
        signature = urlsafe_b64decode(value["signatures"][0]["sig"] + "==")
        Ed25519PublicKey.from_public_bytes(public_key).verify(signature, message)
    except InvalidSignature, ValueError, TypeError, KeyError, IndexError:
        return False
    is_canonical = orjson.dumps(value, option=orjson.OPT_SORT_KEYS) == data
    return is_canonical and items == page.body["items"]


class FalseAccusationChecker(Checker):
    """Check that no honest peer is accused of equivocation or has its stream frozen.

    Equivocation is signing two different pages with the same number. Recipients react by freezing
    the stream: they stop reading that sequence of pages.

    An accusation is justified only for an epoch that existed in two homes (a clone or a restored
    backup). That applies to evidence recorded by others and to a peer that pauses itself.
    """

    name = "false-accusation"

    def after_operation(self, instance: Instance, operation: str, calls: int) -> None:
        """Fail if the tick accused an honest peer, or paused this one, without a reason."""
        if operation != "tick" or not instance.honest:
            return
        db = instance.home.db
        paused = db.read_one("SELECT value FROM key_value WHERE name = 'pause_reason'")
        if paused is not None and instance.home.state.epoch not in instance.cloned_epochs:
            self.fail(
                instance.name,
                "wrongly paused itself although its home was never cloned or restored: "
                f"{paused[0]}",
            )
        if not instance.has_changed(self.name, "misbehaviour", "incoming_stream", "problem"):
            return
        for accused, kind, key, proof in db.read(
            "SELECT offender, kind, key, data FROM misbehaviour"
            " WHERE kind IN ('equivocation', 'false-head')"
        ):
            # Both kinds of proof start with a page.
            page = parse_document(proof.partition(b"\n")[0])
            epoch = "" if page is None else page.body.get("epoch", "")
            self._check_accusation(instance, accused, key, epoch, f"recorded {kind} evidence")
        for author, key, epoch, seq, rule in db.read(
            "SELECT author, key, epoch, received, frozen FROM incoming_stream"
            " WHERE frozen IS NOT NULL"
        ):
            self._check_accusation(
                instance,
                author,
                key,
                epoch,
                f"stopped accepting that peer's pages at page {seq} under rule {rule}",
            )
        for author in sorted(instance.home.problems.get_subjects("ended_epoch")):
            other = self.world.instances.get(strip_cluster(author))
            if other is not None and other.honest and not other.cloned_epochs:
                self.fail(
                    instance.name,
                    f"wrongly reports that {author} was restored from a backup, which never "
                    "happened",
                )

    def _check_accusation(
        self, instance: Instance, author: str, key: str, epoch: str, accusation: str
    ) -> None:
        other = self.world.instances.get(strip_cluster(author))
        if other is None or other.signer.key != key:
            return  # The key belongs to a previous holder of the name.
        if other.honest and epoch not in other.cloned_epochs:
            self.fail(instance.name, f"falsely accused {other.name}: {accusation}")


class WriteAheadChecker(Checker):
    """Check that a peer commits data to its home before writing it to the shared folder.

    A page or steward document must be stored in the home byte for byte. The number of a heartbeat
    or receipt must not exceed the home's counter for that epoch. Nothing may be written while a
    transaction is open, because it could still be rolled back.
    """

    name = "write-ahead"

    def on_file_written(self, instance: Instance, path: str, data: bytes) -> None:
        """Fail if the peer wrote the file before committing its content to the database."""
        if instance.honest and (
            instance.database.has_open_transaction or not self._is_stored(instance, path, data)
        ):
            self.fail(instance.name, f"wrongly wrote {path} before committing it to its home")

    def _is_stored(self, instance: Instance, path: str, data: bytes) -> bool:
        db = instance.home.db
        state = instance.home.state
        document = parse_document(data)
        body = {} if document is None else document.body
        if parse_page_path(path) is not None:
            return (data,) == db.read_one(
                "SELECT data FROM outgoing_page JOIN outgoing_page_data USING (row_id)"
                " WHERE epoch = ? AND audience = ? AND seq = ?",
                *map(body.get, ("epoch", "audience", "seq")),
            )
        if is_heartbeat_path(path):
            return body.get("epoch") == state.epoch and body["seq"] <= state.get(HEARTBEAT_SEQ)
        if parse_receipt_path(path) is not None:
            query = "SELECT 1 FROM outgoing_receipt WHERE author = ? AND seq >= ?"
            is_current = body.get("reader_epoch") == state.epoch
            return is_current and bool(db.read_one(query, body["author"], body["seq"]))
        if path.startswith(("charter/", "orders/")) and data != self.world.joiners.get(instance):
            table = "admission" if path.startswith("charter/admission.") else "document"
            return bool(db.read_one(f"SELECT 1 FROM {table} WHERE data = ?", data))
        return True
