"""Items that a home wrote or received."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

from peer.storage.messages import Message
from protocol import canonical
from protocol.messages import Item
from tests.homes._base import Readable, Whose, _home, _read, _rows


class Entry(NamedTuple):
    """An item as it stands in a home, in whatever state: also what was taken back or expired."""

    n: int
    id: str
    mine: int
    author: str
    audience: str
    kind: str
    auto: int
    state: str
    tries: int
    processed_at: int | None
    due_ms: int | None
    data: bytes

    @property
    def body(self) -> dict[str, Any]:
        """What it says."""
        body: dict[str, Any] = canonical.decode(self.data)["body"]
        return body

    @property
    def processed(self) -> bool:
        """Whether its reader did with it what is to be done."""
        return not self.mine and self.state == "processed"

    @property
    def waits(self) -> bool:
        """Whether it is in no page yet."""
        return self.state == "waiting"


def written(whose: Readable, *kinds: str) -> list[Entry]:
    """What it wrote, of these kinds or of all, oldest first."""
    entries = _rows(whose, Entry, "item", "WHERE mine = 1 ORDER BY n")
    return [entry for entry in entries if not kinds or entry.kind in kinds]


def received(whose: Readable, *kinds: str) -> list[Entry]:
    """What others wrote, of these kinds or of all, oldest first."""
    entries = _rows(whose, Entry, "item", "WHERE mine = 0 ORDER BY n")
    return [entry for entry in entries if not kinds or entry.kind in kinds]


def processed(whose: Readable) -> list[str]:
    """What others wrote and it processed, sorted, each "author: text".

    That a newcomer asks for a mentor by itself is nobody's message.
    """
    return sorted(
        f"{entry.author.partition('@')[0]}: {entry.body.get('text')}"
        for entry in received(whose)
        if entry.processed and entry.kind != "mentoring"
    )


def stored(whose: Whose, id_: str, *, cancelled: bool = False) -> Message:
    """A message as people see it; NotFoundError where there is none."""
    return _home(whose).messages.get(id_, cancelled=cancelled)


def inbox(whose: Whose) -> list[Message]:
    """What a person would see of what came, read or not."""
    return _home(whose).messages.inbox(everything=True)


def unread(whose: Whose) -> int:
    """How much of that nobody has read."""
    return _home(whose).messages.count()


def unacknowledged(whose: Whose) -> list[Message]:
    """What it wrote to somebody who has not said that it came."""
    return _home(whose).messages.unacknowledged()


def undelivered(whose: Whose) -> list[str]:
    """The addresses for which it still has something."""
    return _home(whose).sent.audiences()


def automatic(whose: Whose, to: str) -> int:
    """How much it wrote to an address by itself."""
    return _home(whose).sent.auto_count(to, 0)


def waiting(whose: Whose, to: str) -> int:
    """How much of what it wrote to an address is in no page yet."""
    return len(_home(whose).sent.waiting(to, 10_000))


def files(whose: Readable) -> list[tuple[str, int]]:
    """(hash, size) of the files of what it received."""
    return _read(whose, "SELECT sha256, size FROM attachment WHERE mine = 0")


def queue(whose: Whose, items: Sequence[Item], to: str, at: int = 0) -> None:
    """Let it send items that no program of ours would write."""
    with _home(whose).db.part():
        _home(whose).sent.add(items, to, at)


def store_received(whose: Whose, item: Item, audience: str) -> None:
    """Store an item as a processed message, without delivering it or running its handler."""
    with _home(whose).db.part():
        _home(whose).received.add_answer(item, audience, 1)


def change(whose: Whose, id_: str, *, to_id: str | None = None, thread: str | None = None) -> None:
    """Give an item another id, or put it into another thread."""
    with _home(whose).db.part():
        _home(whose).db.write(
            "UPDATE item SET id = coalesce(?, id), thread = coalesce(?, thread) WHERE id = ?",
            *(to_id, thread, id_),
        )


def forget(whose: Whose, id_: str) -> None:
    """An item was never there."""
    with _home(whose).db.part():
        _home(whose).db.write("DELETE FROM item WHERE id = ?", id_)


def make_due(whose: Whose, id_: str) -> None:
    """The term of an item is over, and that of its page."""
    db = _home(whose).db
    with db.part():
        db.write("UPDATE item SET due_ms = 1 WHERE id = ?", id_)
        db.write(
            "UPDATE own_page SET due_ms = 1 WHERE (epoch, audience, seq)"
            " = (SELECT epoch, audience, seq FROM item WHERE id = ?)",
            id_,
        )


def outbox(whose: Whose, most: int) -> list[Message]:
    """What a person wrote there, the newest first."""
    return _home(whose).messages.sent(most)


def conversation(whose: Whose, thread: str) -> list[Message]:
    """Everything in a thread, oldest first."""
    return _home(whose).messages.thread(thread)


def files_of(whose: Whose, id_: str) -> set[str]:
    """The hashes of the files that an item names."""
    return _home(whose).attachments.of(id_)


def hash_of(whose: Whose, id_: str) -> str | None:
    """The hash of an item that it holds whole; None: its content is gone."""
    return _home(whose).erasures.hash_of(id_)


def taken_back(whose: Whose, author: str) -> frozenset[str]:
    """The hashes of what an author took back."""
    return _home(whose).erasures.known(author)


def mark_read(whose: Whose, numbers: list[int], at: int) -> None:
    """A person has read these messages."""
    with _home(whose).db.part():
        _home(whose).messages.mark_read(numbers, at)


def process_again(whose: Whose, id_: str) -> bool:
    """Let it try an item again that it set aside; False: there is none such."""
    with _home(whose).db.part():
        return _home(whose).received.retry(id_)
