"""Verification of homes after a crash, independent of the code under test.

The ledger is a JSON-lines file next to the homes. It records each message before it is sent
("attempted") and again if the command reports success ("confirmed"). Triggers in each home's
database log every item that is written or marked as processed, in the same transaction and unknown
to the product.

- lost: a confirmed message was never processed, expired without a problem, or was processed without
  its attachments.
- duplicated: an item was processed or answered twice, or a roster version was signed twice.
- corrupt: a processed item was never written, or its bytes do not match its id.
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
    """The problems found by verifying all homes, one description each."""

    lost: list[str] = field(default_factory=list)
    duplicated: list[str] = field(default_factory=list)
    corrupt: list[str] = field(default_factory=list)
    # Pending work, a traceback or a damaged home.
    unhealthy: list[str] = field(default_factory=list)

    def __bool__(self) -> bool:
        return bool(self.lost or self.duplicated or self.corrupt or self.unhealthy)

    def lines(self) -> list[str]:
        """Return all findings, each prefixed with its category."""
        return [f"{kind}: {line}" for kind, entries in vars(self).items() for line in entries]


class Ledger:
    """A JSON-lines file of events, written only by processes that are never killed."""

    def __init__(self, path: Path) -> None:
        self.path = path

    def append(self, kind: str, **fields: Any) -> None:
        """Append an event of the given kind."""
        with self.path.open("a", encoding="utf-8") as file:
            file.write(json.dumps({"kind": kind, **fields}) + "\n")

    def read(self, kind: str) -> list[dict[str, Any]]:
        """Return all events of one kind, oldest first."""
        if not self.path.exists():
            return []
        text = self.path.read_text(encoding="utf-8")
        return [line for line in map(json.loads, text.splitlines()) if line["kind"] == kind]


def find_databases(home: Path) -> dict[str, Path]:
    """Return the database path of each peer in a home directory, by peer name."""
    return {
        folder.name.partition(".")[0]: folder / "home.db"
        for folder in sorted((home / "peers").iterdir())
        if (folder / "home.db").exists()
    }


def needs_repair(home: Path, name: str) -> bool:
    """Return whether a peer's database is missing, damaged or paused."""
    path = find_databases(home).get(name)
    if path is None:
        return True
    try:
        with homes.open_database(path) as db:
            return not homes.is_intact(db) or homes.get_pause_reason(db) is not None
    except sqlite3.DatabaseError:
        return True


def install_audit_triggers(home: Path) -> None:
    """Install triggers that log the written and processed items in every peer's database."""
    for path in find_databases(home).values():
        with homes.open_database(path) as db:
            homes.install_crash_log(db)


@dataclass(frozen=True)
class LoggedItem:
    """An item from a home's audit log; `genuine` is whether its bytes match its id."""

    id: str
    author: str
    text: str
    re: str | None
    auto: bool
    genuine: bool


class _HomeSnapshot:
    """The state of one home, read without using the product's code."""

    def __init__(self, path: Path) -> None:
        with homes.open_database(path) as db:
            self.intact = homes.is_intact(db)
            self.processed = [
                _parse_logged_item(*row) for row in homes.read_crash_log(db, "crash_log")
            ]
            written = dict(homes.read_crash_log(db, "crash_mine"))
            for damaged_path in path.parent.glob(f"{path.name}.damaged-*[0-9]"):
                with (
                    homes.open_database(damaged_path) as damaged_db,
                    suppress(sqlite3.DatabaseError),
                ):
                    self.processed += [
                        _parse_logged_item(*row)
                        for row in homes.read_crash_log(damaged_db, "crash_log")
                    ]
                    written |= dict(homes.read_crash_log(damaged_db, "crash_mine"))
            self.answers = [
                _parse_logged_item(*row)
                for row in written.items()
                if json.loads(row[1]).get("auto")
            ]
            self.files = [
                (sha256, path.parent / "blobs" / sha256, size)
                for sha256, size in homes.list_received_files(db)
            ]
            self.own_items: list[dict[str, Any]] = [
                {"id": row.id, "audience": row.audience, "state": row.state, **json.loads(row.data)}
                for row in homes.list_written(db)
            ]
            self.all_problems = homes.get_problem_history(db)
            self.open_problems = [
                key for key, resolved in self.all_problems.items() if not resolved
            ]
            self.quarantine = [f"{row.rule} {row.file}" for row in homes.list_quarantined(db)]
            self.members = _list_newest_members(
                row.data for row in homes.get_documents(db).values() if "roster" in row.type
            )
            self.paused = homes.get_pause_reason(db)
            self.pending = [
                *((row.audience, "page", row.seq) for row in homes.list_pages(db) if row.is_open),
                *(
                    (row.audience, "item", row.row_id)
                    for row in homes.list_written(db)
                    if row.is_waiting
                ),
                *(
                    (row.audience, "approval of item", row.row_id)
                    for row in homes.list_written(db)
                    if row.state == "held"
                ),
            ]


def _list_newest_members(rosters: Iterator[bytes]) -> set[str]:
    signed: list[dict[str, Any]] = [json.loads(data)["signed"] for data in rosters]
    empty: dict[str, Any] = {"members": []}
    newest = max(signed, key=lambda body: body["version"], default=empty)
    return {member["name"] for member in newest["members"]}


def _parse_logged_item(item_id: str, data: bytes) -> LoggedItem:
    item = json.loads(data)
    body = item["body"]
    digest = base64.b32encode(hashlib.sha256(bytes(data)).digest()).decode().lower()[:26]
    return LoggedItem(
        id=item_id,
        author=item["author"].partition("@")[0],
        text=next((body[name] for name in ("text", "reason", "value") if body.get(name)), ""),
        re=item.get("re"),
        auto=bool(item.get("auto")),
        genuine=digest == item_id,
    )


def verify_homes(home: Path, share: Path, ledger: Ledger, *, strict: bool = True) -> Findings:
    """Check all homes against the ledger; `strict` also rejects problems and quarantined files."""
    snapshots: dict[str, _HomeSnapshot] = {}
    findings = Findings()
    for name, path in find_databases(home).items():
        try:
            snapshots[name] = _HomeSnapshot(path)
        except sqlite3.DatabaseError as error:
            findings.lost.append(f"the database of {name} cannot be read: {error}")
    if findings:
        return findings
    findings.lost += [*_find_lost(snapshots, ledger), *_find_lost_admissions(snapshots, ledger)]
    findings.duplicated += _find_duplicates(snapshots)
    findings.corrupt += _find_corruption(snapshots, ledger)
    findings.duplicated += _find_conflicting_documents(home, share)
    for name, snapshot in snapshots.items():
        if not snapshot.intact:
            findings.unhealthy.append(f"the database of {name} is damaged")
        if snapshot.paused is not None:
            findings.unhealthy.append(f"{name} is paused: {snapshot.paused}")
        findings.unhealthy += [
            f"{name} waits for {to}: {label} {number}" for to, label, number in snapshot.pending
        ]
        if strict:
            findings.unhealthy += [
                f"{name} has an unexpected problem {key}"
                for key in snapshot.open_problems
                if _is_unexpected_problem(key)
            ]
            findings.unhealthy += [f"{name} quarantined {label}" for label in snapshot.quarantine]
    return findings


def _is_unexpected_problem(key: str) -> bool:
    """Return whether a problem indicates a bug, as opposed to a peer being offline for long.

    A peer that is offline for days is reported dead, and messages to it wait and expire. The
    problem about messages that have waited for a week stays until the home's next active day.
    """
    return not key.startswith(("expired_messages:", "dead_peer:", "undelivered_messages:"))


def _find_lost(snapshots: dict[str, _HomeSnapshot], ledger: Ledger) -> Iterator[str]:
    for entry in ledger.read("confirmed"):
        for item_id, to in zip(entry["ids"], entry["to"], strict=True):
            recipients = (
                [name for name in entry["recipients"] if name != entry["by"]]
                if to == "all"
                else [to]
            )
            for recipient in recipients:
                if recipient not in snapshots:
                    continue
                if not any(
                    item.id == item_id for item in snapshots[recipient].processed
                ) and not _was_reported_expired(snapshots[entry["by"]], item_id):
                    yield (
                        f"{recipient} never processed {entry['text']!r} of {entry['by']} "
                        f"({item_id})"
                    )
    for name, snapshot in snapshots.items():
        for sha256, file, size in snapshot.files:
            if not file.exists() or file.stat().st_size != size:
                yield f"{name} is missing attachment {sha256}"


def _find_lost_admissions(snapshots: dict[str, _HomeSnapshot], ledger: Ledger) -> Iterator[str]:
    for line in ledger.read("admitted"):
        for name, snapshot in snapshots.items():
            if line["name"] not in snapshot.members:
                yield f"{name} never learned that {line['name']} was admitted"


def _was_reported_expired(snapshot: _HomeSnapshot, item_id: str) -> bool:
    """Return whether a message expired and its author got a problem about that."""
    return any(
        item["id"] == item_id
        and item["state"] == "expired"
        and f"expired_messages:{item['audience']}" in snapshot.all_problems
        for item in snapshot.own_items
    )


def _find_duplicates(snapshots: dict[str, _HomeSnapshot]) -> Iterator[str]:
    for name, snapshot in snapshots.items():
        for label, counts in (
            ("id", Counter(item.id for item in snapshot.processed)),
            (
                "text",
                Counter((item.author, item.text) for item in snapshot.processed if not item.auto),
            ),
            ("question", Counter(answer.re for answer in snapshot.answers if answer.re)),
        ):
            yield from (
                f"{name}: {label} {key} {count} times" for key, count in counts.items() if count > 1
            )


def _find_corruption(snapshots: dict[str, _HomeSnapshot], ledger: Ledger) -> Iterator[str]:
    attempted = {
        (line["by"], line["text"], to)
        for line in ledger.read("attempted")
        for to in line["recipients"]
    }
    for name, snapshot in snapshots.items():
        for sha256, file, _ in snapshot.files:
            if file.exists() and hashlib.sha256(file.read_bytes()).hexdigest() != sha256:
                yield f"{name} has an attachment whose content does not match {sha256}"
        for item in snapshot.processed:
            if not item.genuine:
                yield f"{name} processed {item.id}, whose bytes do not match its id"
            elif item.auto:
                if not any(answer.id == item.id for answer in snapshots[item.author].answers):
                    yield f"{name} processed an answer that {item.author} never gave: {item.id}"
            elif not {(item.author, item.text, name), (item.author, item.text, "all")} & attempted:
                yield f"{name} processed {item.text!r}, which {item.author} did not write to it"


def _find_conflicting_documents(home: Path, share: Path) -> Iterator[str]:
    """Yield steward document versions that exist with two contents, published or archived."""
    contents: dict[str, set[str]] = {}
    archives = [path for path in home.glob("stewards/*/documents/*") if path.suffix == ".json"]
    for file in [*share.glob("charter/*.json"), *archives]:
        if ".new" in file.name or file.name.startswith("."):
            continue
        number, type_, *_ = file.name.removeprefix("charter.").split(".")
        if not number.isdigit():
            continue  # Orders have no version.
        with suppress(ValueError):  # A torn file is never accepted as a document.
            signed = json.loads(file.read_bytes())["signed"]
            contents.setdefault(f"{type_} {number}", set()).add(json.dumps(signed))
    yield from (
        f"{label} was signed twice" for label, versions in contents.items() if len(versions) > 1
    )
