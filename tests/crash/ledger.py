"""What was promised and what came of it, seen from outside the code under test.

A ledger is a file of lines beside the homes: what somebody was about to write ("tried"), and what a
command said when it ended well ("told"). Triggers in every home's database note whatever turns to
"processed", and whatever it writes, in the very transaction: logs that the product does not know
of.

    lost      told, and never processed by a reader (or expired, with no word to a person), or
    processed
              on without its files
    doubled   processed twice, answered twice, or one number of a roster signed twice
    corrupt   processed, and nobody wrote that, or its bytes are not what its id says
"""

from __future__ import annotations

import base64
import hashlib
import json
import sqlite3
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from tests.support import homes


@dataclass
class Findings:
    """What was found; each line says who and what."""

    lost: list[str] = field(default_factory=list)
    duplicated: list[str] = field(default_factory=list)
    corrupt: list[str] = field(default_factory=list)
    unhealthy: list[str] = field(default_factory=list)  # not settled, a trace, a sick home

    def __bool__(self) -> bool:
        return bool(self.lost or self.duplicated or self.corrupt or self.unhealthy)

    def lines(self) -> list[str]:
        """Everything, each with its kind."""
        return [f"{kind}: {line}" for kind, found in vars(self).items() for line in found]


class Ledger:
    """Lines of JSON in a file, written by whoever is never killed."""

    def __init__(self, path: Path) -> None:
        self.path = path

    def append(self, kind: str, **fields: Any) -> None:
        """Add a line."""
        with self.path.open("a", encoding="utf-8") as file:
            file.write(json.dumps({"what": kind, **fields}) + "\n")

    def read(self, kind: str) -> list[dict[str, Any]]:
        """The lines of one kind."""
        if not self.path.exists():
            return []
        text = self.path.read_text(encoding="utf-8")
        return [line for line in map(json.loads, text.splitlines()) if line["what"] == kind]


def find_databases(home: Path) -> dict[str, Path]:
    """The database of each peer in a home."""
    return {
        folder.name.partition(".")[0]: folder / "home.db"
        for folder in sorted((home / "peers").iterdir())
        if (folder / "home.db").exists()
    }


def needs_repair(home: Path, name: str) -> bool:
    """Whether a peer does nothing until a person repairs it."""
    path = find_databases(home).get(name)
    if path is None:
        return True
    try:
        with homes.open_database(path) as db:
            return not homes.is_intact(db) or homes.get_pause_reason(db) is not None
    except sqlite3.DatabaseError:
        return True


def install_audit_triggers(home: Path) -> None:
    """Let every home note what it acts on."""
    for path in find_databases(home).values():
        with homes.open_database(path) as db:
            homes.install_crash_log(db)


@dataclass(frozen=True)
class LoggedItem:
    """Something that a home processed."""

    id: str
    author: str
    text: str
    re: str | None
    auto: bool
    genuine: bool


class _HomeSnapshot:
    """One home, read without any code of the product."""

    def __init__(self, path: Path) -> None:
        with homes.open_database(path) as db:
            self.intact = homes.is_intact(db)
            self.processed = [
                _parse_logged_item(*row) for row in homes.read_crash_log(db, "crash_log")
            ]
            wrote = dict(homes.read_crash_log(db, "crash_mine"))
            for aside in path.parent.glob(f"{path.name}.damaged-*[0-9]"):
                with homes.open_database(aside) as before, suppress(sqlite3.DatabaseError):
                    self.processed += [
                        _parse_logged_item(*row)
                        for row in homes.read_crash_log(before, "crash_log")
                    ]
                    wrote |= dict(homes.read_crash_log(before, "crash_mine"))
            self.answers = [
                _parse_logged_item(*row) for row in wrote.items() if json.loads(row[1]).get("auto")
            ]
            self.files = [
                (sha256, path.parent / "blobs" / sha256, size)
                for sha256, size in homes.list_received_files(db)
            ]
            self.own_items: list[dict[str, Any]] = [
                {"id": one.id, "audience": one.audience, "state": one.state, **json.loads(one.data)}
                for one in homes.list_written(db)
            ]
            self.all_notices = homes.get_notice_history(db)
            self.open_notices = [key for key, over in self.all_notices.items() if not over]
            self.quarantine = [f"{one.rule} {one.file}" for one in homes.list_quarantined(db)]
            self.members = _list_newest_members(
                one.data for one in homes.get_documents(db).values() if "roster" in one.type
            )
            self.paused = homes.get_pause_reason(db)
            self.pending = [
                *((one.audience, "page", one.seq) for one in homes.list_pages(db) if one.is_open),
                *(
                    (one.audience, "item", one.n)
                    for one in homes.list_written(db)
                    if one.is_waiting
                ),
                *(
                    (one.audience, "a yes", one.n)
                    for one in homes.list_written(db)
                    if one.state == "asked"
                ),
            ]


def _list_newest_members(rosters: Iterator[bytes]) -> set[str]:
    signed: list[dict[str, Any]] = [json.loads(data)["signed"] for data in rosters]
    nothing: dict[str, Any] = {"members": []}
    newest = max(signed, key=lambda body: body["version"], default=nothing)
    return {member["name"] for member in newest["members"]}


def _parse_logged_item(item_id: str, data: bytes) -> LoggedItem:
    said = json.loads(data)
    body = said["body"]
    digest = base64.b32encode(hashlib.sha256(bytes(data)).digest()).decode().lower()[:26]
    return LoggedItem(
        id=item_id,
        author=said["author"].partition("@")[0],
        text=next((body[name] for name in ("text", "because", "value") if body.get(name)), ""),
        re=said.get("re"),
        auto=bool(said.get("auto")),
        genuine=digest == item_id,
    )


def verify_homes(home: Path, share: Path, ledger: Ledger, *, strict: bool = True) -> Findings:
    """Hold all homes to what was told; `strict`: nobody was to damage or refuse anything."""
    books: dict[str, _HomeSnapshot] = {}
    verdict = Findings()
    for name, path in find_databases(home).items():
        try:
            books[name] = _HomeSnapshot(path)
        except sqlite3.DatabaseError as error:
            verdict.lost.append(f"the database of {name} cannot be read: {error}")
    if verdict:
        return verdict
    verdict.lost += [*_find_lost(books, ledger), *_find_lost_admissions(books, ledger)]
    verdict.duplicated += _find_duplicates(books)
    verdict.corrupt += _find_corruption(books, ledger)
    verdict.duplicated += _find_conflicting_documents(home, share)
    for name, book in books.items():
        if not book.intact:
            verdict.unhealthy.append(f"the database of {name} is damaged")
        if book.paused is not None:
            verdict.unhealthy.append(f"{name} is paused: {book.paused}")
        verdict.unhealthy += [f"{name} waits for {to}: {what} {n}" for to, what, n in book.pending]
        if strict:
            verdict.unhealthy += [
                f"{name} is told of {key}"
                for key in book.open_notices
                if _is_unexpected_notice(key)
            ]
            verdict.unhealthy += [f"{name} refused {what}" for what in book.quarantine]
    return verdict


def _is_unexpected_notice(key: str) -> bool:
    """Who is silent for days is taken for dead, and messages to him wait, and expire; no fault.

    That they wait for a week is told in lives of months, and until the next day that is lived.
    """
    return not key.startswith(("expired:", "dead:", "unheard:"))


def _find_lost(snapshots: dict[str, _HomeSnapshot], ledger: Ledger) -> Iterator[str]:
    for told in ledger.read("told"):
        for id_, to in zip(told["ids"], told["to"], strict=True):
            readers = [n for n in told["readers"] if n != told["by"]] if to == "all" else [to]
            for reader in readers:
                if reader not in snapshots:
                    continue
                if not any(
                    deed.id == id_ for deed in snapshots[reader].processed
                ) and not _was_reported_expired(snapshots[told["by"]], id_):
                    yield f"{reader} never processed {told['text']!r} of {told['by']} ({id_})"
    for name, book in snapshots.items():
        for sha256, file, size in book.files:
            if not file.exists() or file.stat().st_size != size:
                yield f"{name} has not got the file {sha256}"


def _find_lost_admissions(snapshots: dict[str, _HomeSnapshot], ledger: Ledger) -> Iterator[str]:
    for line in ledger.read("admitted"):
        for name, book in snapshots.items():
            if line["name"] not in book.members:
                yield f"{name} never heard that {line['name']} is admitted"


def _was_reported_expired(snapshot: _HomeSnapshot, item_id: str) -> bool:
    """Whether its writer was told that nobody received it in time."""
    return any(
        item["id"] == item_id
        and item["state"] == "expired"
        and f"expired:{item['audience']}" in snapshot.all_notices
        for item in snapshot.own_items
    )


def _find_duplicates(snapshots: dict[str, _HomeSnapshot]) -> Iterator[str]:
    for name, book in snapshots.items():
        for what, seen in (
            ("id", Counter(deed.id for deed in book.processed)),
            ("text", Counter((d.author, d.text) for d in book.processed if not d.auto)),
            ("question", Counter(answer.re for answer in book.answers if answer.re)),
        ):
            yield from (f"{name}: {what} {key} {n} times" for key, n in seen.items() if n > 1)


def _find_corruption(snapshots: dict[str, _HomeSnapshot], ledger: Ledger) -> Iterator[str]:
    tried = {
        (line["by"], line["text"], to) for line in ledger.read("tried") for to in line["readers"]
    }
    for name, book in snapshots.items():
        for sha256, file, _ in book.files:
            if file.exists() and hashlib.sha256(file.read_bytes()).hexdigest() != sha256:
                yield f"{name} keeps another file as {sha256}"
        for deed in book.processed:
            if not deed.genuine:
                yield f"{name} processed {deed.id}, whose bytes are others"
            elif deed.auto:
                if not any(answer.id == deed.id for answer in snapshots[deed.author].answers):
                    yield f"{name} processed an answer that {deed.author} never gave: {deed.id}"
            elif not {(deed.author, deed.text, name), (deed.author, deed.text, "all")} & tried:
                yield f"{name} processed {deed.text!r}, which {deed.author} did not write to it"


def _find_conflicting_documents(home: Path, share: Path) -> Iterator[str]:
    """One version of a steward document with two contents, on the share and on shelves."""
    found: dict[str, set[str]] = {}
    archives = [f for f in home.glob("stewards/*/documents/*") if f.suffix == ".json"]
    for file in [*share.glob("charter/*.json"), *archives]:
        if ".new" in file.name or file.name.startswith("."):
            continue
        number, type_, *_ = file.name.removeprefix("charter.").split(".")
        if not number.isdigit():
            continue  # orders have no number
        with suppress(ValueError):  # torn, and nobody takes it for a document
            signed = json.loads(file.read_bytes())["signed"]
            found.setdefault(f"{type_} {number}", set()).add(json.dumps(signed))
    yield from (f"{what} was signed twice" for what, those in found.items() if len(those) > 1)
