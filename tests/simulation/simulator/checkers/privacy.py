"""Checkers for what the host, a removed member or the holder of a used code can read."""

from __future__ import annotations

from typing import Any

import orjson

from soma_protocol.encrypted_fields import read_field_key_id
from soma_protocol.file_encryption import read_key_id
from tests.simulation.simulator.checkers import Checker
from tests.simulation.simulator.instance import Instance
from tests.simulation.simulator.ledger import PRIVATE_TEXT
from tests.simulation.simulator.parsing import (
    ADMISSION,
    REVOCATION,
    ROSTER,
    is_heartbeat_path,
    is_public_path,
    parse_direct_path,
    parse_document,
)
from tests.simulation.simulator.world import World

# HB-9. The product's own list is not used, because a mistake there must be caught.
PUBLIC_HEARTBEAT_FIELDS = frozenset(
    (
        *("type", "network", "author", "key", "epoch", "earlier_epochs", "seq", "tick", "at"),
        *("next_tick_ms", "lifecycle", "halted", "software", "resident", "feed"),
        *("pending_recipients", "heads", "encrypted"),
    )
)


class ConfidentialityChecker(Checker):
    """Check that the host reads no content, and that a removed member reads nothing new.

    Every version of every file is checked as it is written. A private file must be encrypted, and
    a direct one for its two peers only. A heartbeat may show only its public fields. No file may
    contain the text that the simulator puts into attachments and the steward's reasons.

    A writer *knows* of a removal once its home stores a revocation, a newest roster that marks the
    key as compromised, or an admission that is void. It must then use no key that the removed peer
    can derive from its own key and all documents ever signed. A removal that is stored while a
    write is already deferred, or by a concurrent process, counts from the next operation.
    """

    name = "confidentiality"

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._removed_keys: dict[Instance, list[str]] = {}
        self._overtaken: set[Instance] = set()  # Peers whose writes may predate their knowledge.
        self._checked_count = 0

    def before_operation(self, instance: Instance, operation: str) -> None:
        """Record the known removals if files may be written well after their encryption."""
        if self.world.drive.defers_writes or instance.running_processes:
            self._list_removed_keys(instance)
            self._overtaken.add(instance)

    def after_operation(self, instance: Instance, operation: str, calls: int) -> None:
        """Let all stored removals count again once the peer's last process has ended."""
        if not instance.running_processes:
            self._overtaken.discard(instance)

    def on_raw_write(self, instance: Instance, path: str, data: bytes) -> None:
        """Fail if the host or a peer that is known to be removed can read a file."""
        escrow = self.world.escrow
        if not escrow.is_encrypted:
            return
        if PRIVATE_TEXT.encode() in data:
            self.fail(instance.name, f"leaked plain text in {path}")
        if is_heartbeat_path(path):
            key_id = self._check_heartbeat(instance, orjson.loads(data)["signed"])
        else:
            key_id = b"" if is_public_path(path) else self._check_private_file(instance, path, data)
        for key in self._list_removed_keys(instance) if key_id else ():
            if escrow.can_open(key, key_id):
                self.fail(
                    instance.name,
                    f"leaked {path} to the key {key[:8]}, although it knows of that key's removal",
                )

    def on_round_end(self) -> None:
        """Fail if a new steward document shows its free text."""
        documents = [*self.world.ledger.signed.items()]
        for digest, data in documents[self._checked_count :]:
            if self.world.escrow.is_encrypted and PRIVATE_TEXT.encode() in data:
                self.fail("", f"the steward leaked plain text in document {digest[:8]}")
        self._checked_count = len(documents)

    def _check_heartbeat(self, instance: Instance, fields: dict[str, Any]) -> bytes:
        """Check a heartbeat's readable fields, and return the id of its key, or b"" if none."""
        for name in sorted(fields.keys() - PUBLIC_HEARTBEAT_FIELDS):
            self.fail(instance.name, f"leaked the field `{name}` of its heartbeat")
        return read_field_key_id(fields["encrypted"]) if "encrypted" in fields else b""

    def _check_private_file(self, instance: Instance, path: str, data: bytes) -> bytes:
        """Check that a file is encrypted for the readers of its path, and return its key's id."""
        escrow = self.world.escrow
        content = escrow.decrypt(path, data)
        if content is None or (len(content) >= 8 and content[:32] in data):
            self.fail(instance.name, f"wrote {path} without valid encryption")
        key_id = read_key_id(data)
        owners = sorted(name for name, _ in escrow.list_owners(key_id))
        if owners != sorted(parse_direct_path(path) or ()):
            readers = " and ".join(owners) or "the whole cluster"
            self.fail(instance.name, f"wrongly encrypted {path} for {readers}")
        return key_id

    def _list_removed_keys(self, instance: Instance) -> list[str]:
        if instance not in self._overtaken and instance.has_changed(
            self.name, "document", "admission"
        ):
            self._removed_keys[instance] = sorted(_read_removed_keys(instance))
        return self._removed_keys[instance]


def _read_bodies(instance: Instance, query: str, *arguments: str) -> list[dict[str, Any]]:
    documents = (parse_document(row[0]) for row in instance.home.db.read(query, *arguments))
    return [document.body for document in documents if document is not None]


def _read_removed_keys(instance: Instance) -> set[str]:
    """Return the keys that are removed whichever of a home's newest rosters is in effect."""
    by_type = "FROM document WHERE type = ?1"
    revoked = {body["key"] for body in _read_bodies(instance, f"SELECT data {by_type}", REVOCATION)}
    newest = f"SELECT data {by_type} AND number = (SELECT max(number) {by_type})"
    joiners: dict[str, set[str]] = {}
    for admission in _read_bodies(instance, "SELECT data FROM admission"):
        request = admission["request"]["signed"]
        joiners.setdefault(request["ticket"], set()).add(request["key"])
    by_roster = [
        _find_excluded_keys(roster, joiners, revoked)
        for roster in _read_bodies(instance, newest, ROSTER)
    ]
    return revoked | (set.intersection(*by_roster) if by_roster else set())


def _find_excluded_keys(
    roster: dict[str, Any], joiners: dict[str, set[str]], revoked: set[str]
) -> set[str]:
    """Return a roster's compromised keys, and the admitted keys to which it gives no place."""
    entries = [entry for member in roster["members"] for entry in member["keys"]]
    compromised = {entry["key"] for entry in entries if entry.get("state") == "compromised"}
    valid_tickets = {
        ticket["key"]
        for ticket in roster.get("tickets", ())
        if ticket["admitter_key"] not in compromised | revoked
    }
    void = {
        key
        for ticket, keys in joiners.items()
        if len(keys) > 1 or ticket not in valid_tickets
        for key in keys
    }
    return compromised | (void - {entry["key"] for entry in entries})


class TicketChecker(Checker):
    """Check that an invitation code admits at most one key.

    An admitter that was cloned or restored may forget its decision. `ConfidentialityChecker` covers
    the keys that it has then admitted.
    """

    name = "tickets"

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._admitted_keys: dict[str, str] = {}  # By ticket.

    def on_file_written(self, instance: Instance, path: str, data: bytes) -> None:
        """Fail if an admitter publishes a second key's admission for a ticket."""
        document = parse_document(data) if path.startswith("charter/") else None
        if (
            not document
            or document.type != ADMISSION
            or document.body["key"] != instance.signer.key
        ):
            return
        request = document.body["request"]["signed"]
        first_key = self._admitted_keys.setdefault(request["ticket"], request["key"])
        if first_key != request["key"] and not instance.cloned_epochs:
            self.fail(instance.name, f"wrongly admitted two keys as {request['name']}")
