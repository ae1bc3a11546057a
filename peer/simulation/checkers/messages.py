"""What is written arrives: nothing is lost, nothing twice, nothing half."""

from __future__ import annotations

from collections import Counter
from hashlib import sha256
from typing import Any

import orjson

from peer.simulation.checkers import Checker
from peer.simulation.instance import Instance
from peer.simulation.ledger import ALL, Message
from peer.simulation.parsing import (
    ENCRYPTED,
    PAGE,
    list_page_item_ids,
    parse_document,
    parse_page_path,
    parse_receipt_path,
    parse_signed_message,
    strip_cluster,
)
from peer.simulation.world import World
from peer.storage import Home

MAX_REPORTED_MESSAGES = 5


class DeliveryChecker(Checker):
    """Every message that an honest author still holds is processed by each honest reader.

    A message to all is for every honest member, also for whoever joined later. And what somebody
    sent is in their home: after a send that ended well, and at the end still. Not demanded of
    messages whose author or reader is hostile or has left, of those that a home which went back in
    time does not hold any more (`sure` in the ledger), nor of those that expired or had their year.
    """

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._sending: dict[Instance, list[tuple[Home, int]]] = {}

    def before_operation(self, instance: Instance, operation: str) -> None:
        if operation == "send":
            held = (instance.home, instance.newest_row_id(1))
            self._sending.setdefault(instance, []).append(held)

    def after_operation(self, instance: Instance, operation: str, calls: int) -> None:
        if operation != "send":
            return
        home, newest = self._sending[instance].pop()
        if (
            instance.failure is None
            and instance.home is home
            and instance.newest_row_id(1) == newest
        ):
            self.fail(instance.name, "a send ended well, and its home holds no new message")

    def on_run_end(self) -> None:
        if self.world.quiet:  # a shortened run has no quiet phase
            self._check_all_processed()
        for author in self.world.list_honest_members():
            held = set(self.world.list_own_item_ids(author))
            for message in self.world.ledger.messages.values():
                if message.author == author.name and message.guaranteed and message.id not in held:
                    if self.is_past_retention(message):
                        continue
                    what = (
                        f"{message.kind} {message.id[:8]} to {message.to} (round {message.round})"
                    )
                    self.fail(author.name, f"its own {what} is not in its home any more")

    def _check_all_processed(self) -> None:
        readers = [one for one in self.world.list_honest_members() if one.powered_on]
        authors = {one.name: one for one in readers}
        missing = [
            (message, reader)
            for message in self.world.ledger.messages.values()
            if message.guaranteed and message.author in authors
            for reader in readers
            if reader.name != message.author
            and message.to in (ALL, reader.name)
            and not reader.processed[message.id]
            and not _is_for_former_holder(message, reader)
            and not self._is_expired(message, authors[message.author])
        ]
        if not missing:
            return
        lines = [
            f"{message.kind} {message.id[:8]} of {message.author} (round {message.round})"
            f" to {message.to} never processed by {reader.name}:"
            f" {self._describe_progress(message, authors[message.author], reader)}"
            for message, reader in missing[:MAX_REPORTED_MESSAGES]
        ]
        more = (
            f"; and {len(missing) - MAX_REPORTED_MESSAGES} more"
            if len(missing) > MAX_REPORTED_MESSAGES
            else ""
        )
        self.fail(missing[0][1].name, "; ".join(lines) + more)

    def _is_expired(self, message: Message, author: Instance) -> bool:
        row = author.home.db.read_one("SELECT state FROM item WHERE id = ?", message.id)
        return self.is_past_retention(message) or (row is not None and row[0] == "expired")

    def _describe_progress(self, message: Message, author: Instance, recipient: Instance) -> str:
        """How far it came: author's home, page, share, reader's journal."""
        row = author.home.db.read_one(
            "SELECT state, epoch, seq, audience FROM item WHERE id = ? AND mine = 1", message.id
        )
        if row is None:
            return "not even in its author's home"
        state, epoch, seq, audience = row
        if epoch is None:
            return f"{state} in its author's home{self._describe_stopped_stream(author, audience)}"
        return (
            f"page {seq} of epoch {epoch[:8]} ({self._describe_page(author, epoch, seq, audience)}),"
            f" in the shared folder: {self._describe_shared_copies(author, recipient, message, epoch[:8], seq)},"
            f" journal: {self._describe_recipient_state(author, recipient, message, epoch, seq, audience)}"
        )

    def _describe_stopped_stream(self, author: Instance, audience: str) -> str:
        row = author.home.db.read_one(
            "SELECT stopped FROM own_stream WHERE audience = ? AND stopped IS NOT NULL", audience
        )
        return "" if row is None else f", stream stopped: {row[0]}"

    def _describe_page(self, author: Instance, epoch: str, seq: int, audience: str) -> str:
        row = author.home.db.read_one(
            "SELECT placed_at, covered_at, refused FROM own_page"
            " WHERE epoch = ? AND audience = ? AND seq = ?",
            *(epoch, audience, seq),
        )
        if row is None:
            return "its author does not hold it"
        words = ["placed" if row[0] else "not placed", "receipted" if row[1] else "open"]
        return " ".join([*words, f"refused by {row[2]}"] if row[2] else words)

    def _describe_shared_copies(
        self, author: Instance, recipient: Instance, message: Message, epoch8: str, seq: int
    ) -> str:
        to = message.to
        found = [
            name.location
            for path in self.world.drive.list_files(f"peers/{recipient.name}/inbox")
            | self.world.drive.list_files(f"peers/{author.name}/outbox")
            if (name := parse_page_path(path)) is not None
            and (name.author, name.to, name.epoch8, name.seq) == (author.name, to, epoch8, seq)
        ]
        return " and ".join(found) or "nowhere"

    def _describe_recipient_state(
        self,
        author: Instance,
        recipient: Instance,
        message: Message,
        epoch: str,
        seq: int,
        audience: str,
    ) -> str:
        db = recipient.home.db
        words = []
        item = db.read_one(
            "SELECT state, seq, tries FROM item WHERE id = ? AND mine = 0", message.id
        )
        words.append("no item" if item is None else f"item {item[0]} at page {item[1]}")
        stream = db.read_one(
            "SELECT n, received, floor, frozen, over, announced FROM stream"
            " WHERE author = ? AND epoch = ? AND audience = ?",
            *(author.identity.address, epoch, audience),
        )
        if stream is None:
            return f"{words[0]}, no stream"
        held = db.read_one("SELECT refused FROM page WHERE stream = ? AND seq = ?", stream[0], seq)
        words.append("no page" if held is None else f"page held{f' {held[0]}' if held[0] else ''}")
        words.append(f"received to {stream[1]}")
        words += [f"frozen {stream[3]}"] if stream[3] else []
        words += ["over"] if stream[4] else []
        words += [f"announced to {stream[5]}"] if audience == ALL else []
        return ", ".join(words)


def _is_for_former_holder(message: Message, recipient: Instance) -> bool:
    """Whether it was encrypted for who had the reader's name before: nobody else can open it."""
    return (
        recipient.reuses_name
        and message.kind == ENCRYPTED
        and recipient.read_item(message.id, recipient.identity.address)["kind"] == ENCRYPTED
    )


class ExactlyOnceChecker(Checker):
    """The effects of an item are committed at most once in a home, and never without its mark.

    At every commit, by counting; at the end also by what each home holds: what is marked processed
    and what had its effects are the same items, and no question has two automatic answers of one
    home, unless its agent has handlers of its own.
    """

    def on_item_processed(self, instance: Instance, item_id: str) -> None:
        times = instance.processed[item_id]
        if times > 1:
            self.fail(
                instance.name, f"item {item_id[:8]} had its effects {times} times in one home"
            )

    def on_run_end(self) -> None:
        for instance in self.world.list_honest_members():
            self._check_processed_marks(instance)
            if not instance.has_custom_handlers:
                self._check_single_answers(instance)

    def _check_processed_marks(self, instance: Instance) -> None:
        rows = instance.home.db.read(
            "SELECT id, kind, audience, author, stream FROM item"
            " WHERE mine = 0 AND state = 'processed' AND understood = 1"
        )
        marked = {
            id_
            for id_, kind, audience, author, stream in rows
            # What another cluster answered to all came in a relay, which is what was processed.
            if (stream is not None or not instance.is_remote_address(author))
            # What was encrypted for the former holder of a name has no effects at the next one.
            and (kind != ENCRYPTED or instance.read_item(id_, audience)["kind"] != ENCRYPTED)
        }
        done = {id_ for id_, times in instance.processed.items() if times}
        for id_ in sorted(marked - done):
            self.fail(
                instance.name, f"item {id_[:8]} is marked processed and never had its effects"
            )
        messages = self.world.ledger.messages
        old = {id_ for id_ in done if id_ in messages and self.is_past_retention(messages[id_])}
        for id_ in sorted(done - marked - old):
            self.fail(instance.name, f"item {id_[:8]} had its effects and is not marked processed")

    def _check_single_answers(self, instance: Instance) -> None:
        rows = instance.home.db.read(
            "SELECT id, audience FROM item WHERE mine = 1 AND auto = 1 AND kind <> 'alert'"
        )
        answered = Counter(instance.read_item(*row).get("re") for row in rows)
        for question, times in answered.items():
            if times > 1 and question is not None:  # nothing caused what a home writes by itself
                self.fail(instance.name, f"question {question[:8]} has {times} automatic answers")


class AttachmentChecker(Checker):
    """No message is in a home before all its files are, whole.

    Asked of every message of others at the moment it is there. Feeds bring no files.
    """

    def on_items_received(self, instance: Instance, items: list[tuple[str, str]]) -> None:
        for id_, author in items if instance.honest else ():
            row = instance.home.db.read_one("SELECT data, audience FROM item WHERE id = ?", id_)
            if row is None or row[1] == "all":
                continue
            for file in orjson.loads(row[0]).get("attachments", ()):
                data = instance.blobs.files.get(file["sha256"])
                if data is None or sha256(data).hexdigest() != file["sha256"]:
                    name = f"{file['sha256'][:8]} of {id_[:8]} by {author}"
                    self.fail(instance.name, f"holds a message without its file {name}")


# (author, epoch, audience, seq) of a page.
_PagePosition = tuple[str, str, str, int]


class ReceiptChecker(Checker):
    """A receipt covers only pages that its reader's home holds, with every item of theirs.

    Of each page of an honest author that a receipt newly covers the home holds a row under a digest
    which that author signed, and every item that its header lists; the head is the digest of the
    last page, and nothing waits below what it says was processed. Pages below the floor are
    nobody's duty, and of a refused page the items are not taken.
    """

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._pages: dict[_PagePosition, dict[str, tuple[str, ...]]] = {}
        self._checked: dict[Instance, tuple[Home, set[_PagePosition]]] = {}

    def on_signed(self, instance: Instance, message: bytes) -> None:
        if b" soma/page/1 " not in message[:40]:
            return
        said = parse_signed_message(message)
        if said is not None and said.type == PAGE:
            body = said.body
            place = (body["author"], body["epoch"], body["audience"], body["seq"])
            self._pages.setdefault(place, {})[said.digest] = list_page_item_ids(body)

    def on_file_written(self, instance: Instance, path: str, data: bytes) -> None:
        if not instance.honest or parse_receipt_path(path) is None:
            return
        receipt = parse_document(data)
        if receipt is None:
            self.fail(instance.name, f"wrote {path}, which is no receipt")
        author = receipt.body["author"]
        for line in receipt.body["streams"]:
            if line["audience"] == instance.identity.address:
                self._check_stream_receipt(instance, author, line)

    def _check_stream_receipt(self, instance: Instance, author: str, entry: dict[str, Any]) -> None:
        home, looked = self._checked.get(instance, (None, set()))
        if home is not instance.home:
            looked = set()
            self._checked[instance] = (instance.home, looked)
        said = f"its receipt for {strip_cluster(author)} (epoch {entry['epoch'][:8]})"
        stream = instance.home.db.read_one(
            "SELECT n, max(floor, kept) FROM stream"
            " WHERE author = ? AND key = ? AND epoch = ? AND audience = ?",
            *(author, entry["key"], entry["epoch"], entry["audience"]),
        )
        if stream is None:
            self.fail(instance.name, f"{said} is of a stream that it never saw")
        n, floor = stream
        rows = instance.home.db.read("SELECT seq, digest, refused FROM page WHERE stream = ?", n)
        pages = {row[0]: (row[1], row[2]) for row in rows}
        covered = list(range(max(floor, 1), entry["received"] + 1))
        for low, high in entry.get("have", ()):
            covered += range(low, high + 1)
        for seq in covered:
            place = (author, entry["epoch"], entry["audience"], seq)
            if place in looked:
                continue
            if seq not in pages:
                self.fail(instance.name, f"{said} covers page {seq}, which it does not hold")
            self._check_page_items(instance, place, *pages[seq], said)
            looked.add(place)
        row = instance.home.db.read_one(
            "SELECT min(seq) FROM item WHERE stream = ? AND state = 'new' AND seq <= ?",
            *(n, entry["processed"]),
        )
        if row is not None and row[0] is not None:
            self.fail(
                instance.name, f"{said} says processed to {entry['processed']}, and {row[0]} waits"
            )
        head = entry.get("head")
        last = entry["received"]
        if head is not None and last in pages and pages[last][0] != head:
            self.fail(instance.name, f"{said} names another page {last} than it holds")

    def _check_page_items(
        self,
        instance: Instance,
        position: _PagePosition,
        digest: str,
        refused: str | None,
        label: str,
    ) -> None:
        author = self.world.instances.get(strip_cluster(position[0]))
        if refused is not None or author is None or not author.honest:
            return
        ids = self._pages.get(position, {}).get(digest)
        if ids is None:
            self.fail(instance.name, f"{label} covers a page {position[3]} that nobody signed")
        for id_ in ids:
            row = instance.home.db.read_one("SELECT 1 FROM item WHERE id = ? AND mine = 0", id_)
            if row is None:
                self.fail(
                    instance.name, f"{label} covers page {position[3]} without its item {id_[:8]}"
                )
