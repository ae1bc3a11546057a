"""Sign documents of every wire type, with a distinct marker in each of their strings.

The fields come from the JSON Schemas of the wire types, so a new field or kind is covered without a
change here. A field that must have its true value, such as the author, gets its marker in a second,
invalid document.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from hashlib import sha256
from itertools import count
from typing import Any, NamedTuple

from pydantic import TypeAdapter

from peer.bus.delivery.heartbeat_sections import load_sections
from peer.bus.delivery.pool_heartbeats import encrypt_for_readers
from peer.bus.mail.attachments import AttachmentSource, register_attachments, store_attachments
from peer.home.item_kinds import find_body_type
from peer.trust.approvals.kinds import ID_CHARS
from peer.trust.policy import Party
from soma_protocol import canonical, wire
from soma_protocol.governance import documents
from soma_protocol.governance.tickets import Admission, JoinRequest
from soma_protocol.messages import ItemHead, item_hash, parse_item
from soma_protocol.page import ALL, PageHeader
from soma_protocol.peer_documents import (
    Card,
    Heartbeat,
    Receipt,
    select_extra_fields,
    sign_peer_document,
)
from soma_protocol.records import replace
from soma_protocol.signing import sign_envelope
from soma_registry import layout
from tests.support import heartbeats, homes
from tests.support.canaries import Canaries, Schema
from tests.support.planting.world import AGENT, USER, World

TOPIC = "valve"  # Every free text has this word, so that searches and prompts select it.
_PERSON_FIELDS = ("from_person", "to_person")
Fields = dict[str, Any]
STEWARD_TYPES = (
    *(documents.Root, documents.Charter, documents.Roster, documents.Order),
    *(documents.Delegation, documents.Revocation, documents.Decision),
)


class Marker(NamedTuple):
    """The place of a planted string.

    Attributes:
        document: A document's type or an item's kind. It is `invalid` in a file that breaks a rule.
        field: The path of the field in it.
    """

    party: Party
    document: str
    field: str


class Planter:
    """Plants markers as one party.

    Attributes:
        markers: The place of each marker.
        item_ids: The id of an item of each kind that it has sent.
    """

    def __init__(self, world: World, party: Party) -> None:
        self.world = world
        self.party = party
        self.markers: dict[str, Marker] = {}
        self.item_ids: dict[str, str] = {}
        self._numbers = count(1_000)
        self._originals: dict[str, Any] = {}

    def plant(self, document: str, field: str) -> str:
        """Return the marker for a field. It is valid in hexadecimal, base32 and base64."""
        marker = Canaries().plant(f"{self.party.name} {document} {field}")
        self.markers[marker] = Marker(self.party, document, field)
        return marker

    def fill(self, wire_type: type[Any], document: str, given: Fields, *, is_full: bool) -> Fields:
        """Return the fields of a wire type.

        Args:
            wire_type: The type.
            document: The name under which its markers are recorded.
            given: Values by the end of their field's path. None leaves a field out.
            is_full: Whether optional fields with a restrictive pattern get a marker too. Without
                these, which often refer to something, a document is more likely to take effect.
        """
        schema = TypeAdapter(wire_type).json_schema()

        def fill(schema: Schema, path: str, is_required: bool) -> Any:
            if ends := [end for end in given if f".{path}".endswith(f".{end}")]:
                return given[max(ends, key=len)]
            while "$ref" in schema or "anyOf" in schema:
                name = schema.get("$ref", "").rpartition("/")[2]
                schema = definitions[name] if name else schema["anyOf"][0]
            kind = schema.get("type", "string")
            if "const" in schema or "enum" in schema:
                options = schema.get("enum", [schema.get("const")])
                return options[-is_full] if is_required or is_full or len(options) == 1 else None
            if kind == "object":
                children = schema.get("properties", {"any": {}} if is_full else {})
                values = {
                    name: fill(
                        child, f"{path}.{name}".lstrip("."), name in schema.get("required", ())
                    )
                    for name, child in children.items()
                }
                values = {name: value for name, value in values.items() if value is not None}
                return values if values or is_required else None
            if kind == "array":
                entries = schema.get("prefixItems") or [schema["items"]]
                elements = [fill(entry, path, is_required) for entry in entries]
                return None if None in elements else elements
            if kind == "string":
                is_free = re.search(schema.get("pattern", ""), "Two words")
                return (
                    self._fit(schema, document, path) if is_required or is_full or is_free else None
                )
            number = max(schema.get("minimum", 1), 1)
            return None if not is_required else False if kind == "boolean" else number

        definitions = schema.get("$defs", {})
        fields: Fields = fill(schema, "", True)
        return fields

    def _fit(self, schema: Schema, document: str, field: str) -> str:
        if schema.get("maxLength") == ID_CHARS:  # An approval's ID has no room for a marker.
            return "a" * ID_CHARS
        marker = self.plant(document, field)
        padded = (marker.ljust(length, "a") for length in range(len(marker), 129))
        texts = (f"{TOPIC} {marker}", *padded, f"{marker}@{self.world.cluster}")
        is_fitting = re.compile(schema.get("pattern", "")).search
        return next(t for t in texts if is_fitting(t) and len(t) <= schema.get("maxLength", 999))

    def send_items(self, kinds: Iterable[str], parent: str = "", /, **given: Any) -> None:
        """Queue items of each kind for the user, the agent and everyone, as `fill` makes them."""
        author = self.world.authors[self.party]
        audiences = [self.world.peers[name].address for name in (USER, AGENT)]
        given = {"at": self.world.clock.wall_ms(), **given}
        for kind in kinds:
            body_type = find_body_type(kind)
            assert body_type is not None
            # A person's name changes who gets an item, so it would hide the other full fields.
            variants = [(False, ""), (True, "")]
            variants += [(False, field) for field in _PERSON_FIELDS if kind in ("note", "insight")]
            for is_full, person_field in variants:
                body = self.fill(body_type, kind, given, is_full=is_full)
                # A pool worker has no key for its feed, and only a machine has tasks.
                is_direct = self.party is Party.POOL_WORKER or kind.startswith("task")
                for audience in audiences[:1] if is_direct else (*audiences, ALL):
                    salt = canonical.encode_base32(author.entropy.random_bytes(16))
                    head = {"author": author.address, "kind": kind, "salt": salt, "at": given["at"]}
                    head |= {"re": parent, "thread": parent} if parent else {}
                    head |= {"to_session": None} if audience == ALL else {}
                    head |= dict.fromkeys(_PERSON_FIELDS)
                    head |= {person_field: self.plant(kind, person_field)} if person_field else {}
                    has_file = is_full and not is_direct
                    head["attachments"] = self._attach(kind) if has_file else None
                    fields = self.fill(ItemHead, kind, head, is_full=is_full) | {"body": body}
                    data = canonical.encode(fields)
                    item = parse_item(fields, data, item_hash(data), author.address)
                    homes.queue_items(author, [item], audience, given["at"])
                    with author.home.transaction():
                        register_attachments(author, [item], is_outgoing=True)
                    if not person_field and audience == (
                        ALL if kind == "insight" else audiences[0]
                    ):
                        self.item_ids[kind] = item.id

    def _attach(self, kind: str) -> list[Fields]:
        """Store a real file, because a false hash, size or key would hold up all later items."""
        content = self.plant(kind, "attachments.content").encode()
        source = AttachmentSource(self.plant(kind, "attachments.name"), lambda: [content])
        return list(map(wire.dump, store_attachments(self.world.authors[self.party], [source])))

    def write_invalid_files(self) -> Iterator[None]:
        """Write files that break a rule, pausing whenever the next would overwrite one."""
        world, author = self.world, self.world.authors[self.party]
        inbox = layout.inbox_folder(USER)
        world.write_in_clear(f"{inbox}/{self.plant('invalid', 'file name')}.json", b"{}")
        note = canonical.decode(world.forge_item(author.name, "text"))
        for item in self._spoil("item", note):
            page = world.forge_page(
                author.name, USER, [canonical.encode(item)], seq=next(self._numbers), prev="a" * 64
            )
            world.put_in_inbox(USER, *page[:2])
        name, data, _ = world.forge_page(author.name, USER)
        page_fields = canonical.decode(data)
        header = self.fill(PageHeader, "page", page_fields["signed"], is_full=True)
        for fields in self._spoil("page", header):
            number = next(self._numbers)
            fields |= {"seq": number}
            envelope = page_fields | canonical.decode(self._sign(header["type"], fields))
            world.put_in_inbox(USER, name._replace(seq=number), canonical.encode(envelope))
        for wire_type in (*STEWARD_TYPES, JoinRequest, Admission):
            self.write_unauthorized(wire_type)
        for path, fields in self._list_own_documents().items():
            for spoiled in self._spoil(
                fields["type"].split("/")[1], fields, ("network", "author", "name", "reader")
            ):
                self._write_own(path, fields["type"], spoiled)
                yield

    def write_unauthorized(self, wire_type: type[Any]) -> None:
        """Write a document that only a steward or the holder of a ticket could sign."""
        world = self.world
        given = {"network": world.network, "at": world.clock.wall_ms(), "encrypted": None}
        fields = self.fill(wire_type, wire_type.__name__.lower(), given, is_full=True)
        data = self._sign(fields["type"], fields)
        if wire_type in STEWARD_TYPES:
            path = layout.document_path(fields["type"], 9, sha256(data).hexdigest())
        else:
            kind: layout.TicketFileKind = "request" if wire_type is JoinRequest else "admission"
            path = layout.ticket_file_path(kind, world.steward.key, data)
        world.write_in_clear(path, data)

    def write_own_documents(self) -> None:
        """Replace the party's card, heartbeat and receipt by valid ones with markers."""
        for path, fields in self._list_own_documents().items():
            self._write_own(path, fields["type"], fields)

    def _list_own_documents(self) -> dict[str, Fields]:
        world, author = self.world, self.world.authors[self.party]
        now = {"at": world.clock.wall_ms()}
        path = layout.receipt_path(author.name, world.cluster, USER)
        receipt = self._originals.setdefault(path, None) or world.read_receipt(author.name, USER)
        heartbeat = self._originals.get("heartbeat") or world.read_heartbeat(author.name)
        self._originals |= {path: receipt, "heartbeat": heartbeat}
        stream = next(entry for entry in receipt["streams"] if entry["audience"] != ALL)
        true = _select(receipt, "network reader key reader_epoch author") | now
        true |= {f"streams.{name}": value for name, value in stream.items() if name != "refused"}
        true |= {"progress.item": world.parents["note"], "refused.seq": stream["received"]}
        true |= {"events.event": "routed"}
        receipt = self.fill(Receipt, "receipt", true, is_full=True)
        true = _select(heartbeat, "network author key epoch tick next_tick_ms feed") | now
        true |= dict.fromkeys(("encrypted", "extra_fields", "wrapped_keys"))
        heartbeat = self.fill(Heartbeat, "heartbeat", true, is_full=True)
        for section in load_sections().values():
            heartbeat |= self.fill(section.wire_type, "heartbeat", {}, is_full=True)
        true = {"network": world.network, "name": author.name, "cluster": world.cluster} | now
        true |= {"key": author.signer.key, "encryption": world.encryption.get(author.signer.key)}
        card = self.fill(Card, "card", true | {"succession": None, "host": None}, is_full=True)
        return {
            path: receipt,
            layout.heartbeat_path(author.name): heartbeat,
            layout.card_path(author.name): card,
        }

    def _write_own(self, path: str, document_type: str, fields: Fields) -> None:
        author = self.world.authors[self.party]
        fields = fields | ({"seq": next(self._numbers)} if "seq" in fields else {})
        if "tick" in fields and self.party is Party.POOL_WORKER:
            heartbeat = wire.trusted(Heartbeat, fields)
            heartbeat = replace(heartbeat, extra_fields=select_extra_fields(fields))
            data = sign_peer_document(encrypt_for_readers(author, heartbeat), author.signer)
        elif "tick" in fields:
            data = heartbeats.sign_heartbeat(author, fields)
        else:
            data = self._sign(document_type, fields)
        write = self.world.write_in_clear if "cluster" in fields else self.world.files.write
        write(path, data)

    def _sign(self, document_type: str, fields: Fields) -> bytes:
        return sign_envelope(document_type, fields, [self.world.authors[self.party].signer])

    def _spoil(self, name: str, fields: Fields, only: Iterable[str] = ()) -> Iterator[Fields]:
        """Yield copies of a document in which a field breaks its rule or its pattern."""
        unknown = self.plant("invalid", f"{name}.unknown field")
        yield fields | {unknown: unknown, "at": unknown}
        for field, value in fields.items():
            if isinstance(value, str) and field != "type" and field in (only or fields):
                marker = self.plant("invalid", f"{name}.{field}")
                cluster = value.partition("@")[2]
                yield fields | {
                    field: f"{marker}@{cluster}" if cluster else marker.ljust(len(value), "a")
                }
                yield fields | {field: f"{TOPIC} {marker}"}


def _select(fields: Mapping[str, Any], names: str) -> Fields:
    return {name: fields.get(name) for name in names.split()}
