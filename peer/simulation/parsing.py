"""What checkers read themselves: documents, names, hashes and encrypted items, from bytes alone.

Written anew from SPEC.md and not with `protocol`, so that a mistake there does not blind whoever
looks for it. A name or a document that is not what it seems gives None.
"""

from __future__ import annotations

import hashlib
import hmac
import re
from base64 import b32encode, urlsafe_b64decode
from functools import lru_cache
from hashlib import sha256
from typing import Any, NamedTuple

import orjson
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305

from peer.storage import Home

ID_CHARS = 26
PAGE = "soma/page/1"
HEARTBEAT = "soma/heartbeat/1"
RECEIPT = "soma/receipt/1"
ORDER = "soma/order/1"
ROSTER = "soma/roster/1"
CHARTER = "soma/charter/1"
DECISION = "soma/decision/1"
BALLOT = "soma/ballot/1"

_INBOX = re.compile(r"peers/([a-z0-9-]+)/inbox/([a-z0-9-]+)\.([a-z2-7]{8})\.([1-9][0-9]*)\.page\Z")
_MAIL = re.compile(
    r"peers/([a-z0-9-]+)/outbox/mail/([a-z0-9-]+)/([a-z2-7]{8})\.([1-9][0-9]*)\.page\Z"
)
_FEED = re.compile(r"peers/([a-z0-9-]+)/outbox/feed/([a-z2-7]{8})\.([1-9][0-9]*)\.page\Z")
_RECEIPT = re.compile(r"peers/([a-z0-9-]+)/receipts/[a-z0-9.-]+/([a-z0-9-]+)\.json\Z")


class PagePath(NamedTuple):
    """A name at which a page stands: in an inbox, among kept mail, or in a feed (`to` is all)."""

    author: str
    to: str
    epoch8: str
    seq: int
    location: str


class SignedPayload(NamedTuple):
    """A message as it was signed: its type, its digest and what it says."""

    type: str
    digest: str
    body: dict[str, Any]


def parse_page_path(path: str) -> PagePath | None:
    """What a path says, where it is that of a page."""
    if found := _INBOX.match(path):
        return PagePath(found[2], found[1], found[3], int(found[4]), "inbox")
    if found := _MAIL.match(path):
        return PagePath(found[1], found[2], found[3], int(found[4]), "mail")
    if found := _FEED.match(path):
        return PagePath(found[1], "all", found[2], int(found[3]), "feed")
    return None


def parse_receipt_path(path: str) -> tuple[str, str] | None:
    """(reader, author) of the path of a receipt."""
    found = _RECEIPT.match(path)
    return (found[1], found[2]) if found else None


def is_heartbeat_path(path: str) -> bool:
    """Whether a heartbeat stands there."""
    return path.startswith("peers/") and path.endswith("/heartbeat.json") and path.count("/") == 2


def strip_cluster(address: str) -> str:
    """The name in a full address."""
    return address.partition("@")[0]


def compute_item_id(data: bytes) -> str:
    """The id that the bytes of an item have."""
    return digest_to_item_id(sha256(data).digest())


@lru_cache(maxsize=2_048)
def digest_to_item_id(digest: bytes) -> str:
    """The id of an item by its hash."""
    return b32encode(digest).decode().lower()[:ID_CHARS]


def list_page_item_ids(body: dict[str, Any]) -> tuple[str, ...]:
    """The ids of the items that the header of a page lists."""
    return tuple(digest_to_item_id(bytes.fromhex(text)) for text in body["items"])


def compute_request_hash(network: str, author: str, audience: str, item_hash: str) -> str:
    """What a steward's decision on an item with this hash names."""
    effect = {"all": "publish", author: "run"}.get(audience, "send")
    value = {"audience": audience, "author": author, "effect": effect, "item": item_hash}
    body = orjson.dumps({**value, "network": network}, option=orjson.OPT_SORT_KEYS)
    return sha256(b"DSSEv1 14 soma/request/1 %d %b" % (len(body), body)).hexdigest()


def parse_signed_message(message: bytes) -> SignedPayload | None:
    """What a pre-authentication encoding says ("DSSEv1 <n> <type> <n> <body>")."""
    parts = message.split(b" ", 4)
    if len(parts) != 5 or parts[0] != b"DSSEv1":
        return None
    body = orjson.loads(parts[4])
    return SignedPayload(parts[2].decode(), sha256(message).hexdigest(), body)


@lru_cache(maxsize=2_048)
def parse_document(data: bytes) -> SignedPayload | None:
    """What the bytes of a document say, wherever it lies; no signature is checked."""
    try:
        body = orjson.loads(data)["signed"]
        type_ = body["type"].encode()
        text = orjson.dumps(body, option=orjson.OPT_SORT_KEYS)
    except (ValueError, TypeError, KeyError, AttributeError):
        return None
    message = b"DSSEv1 %d %b %d %b" % (len(type_), type_, len(text), text)
    return SignedPayload(type_.decode(), sha256(message).hexdigest(), body)


ENCRYPTED = "encrypted"


def read_plain_item(
    home: Home, seed: bytes, network: str, item_id: str, audience: str
) -> dict[str, Any]:
    """An item of a home as its author wrote it; what cannot be opened is left as it is."""
    row = home.db.read_one("SELECT data FROM item WHERE id = ?", item_id)
    item: dict[str, Any] = {} if row is None else orjson.loads(row[0])
    if item.get("kind") != ENCRYPTED:
        return item
    row = home.db.read_one("SELECT plain FROM encrypted WHERE item = ?", item_id)
    plain = _decrypt_item(item, seed, network, audience) if row is None else row[0]
    return item if plain is None else item | orjson.loads(plain)


def _decrypt_item(item: dict[str, Any], seed: bytes, network: str, audience: str) -> bytes | None:
    bound = {"audience": audience, "author": item["author"], "network": network}
    mine = X25519PrivateKey.from_private_bytes(_derive_key(seed, b"", b"soma/encryption-key/1"))
    try:
        ephemeral = _decode_base64(item["body"]["ephemeral"])
        box = _decode_base64(item["body"]["box"])
        secret = mine.exchange(X25519PublicKey.from_public_bytes(ephemeral))
        salt = ephemeral + mine.public_key().public_bytes_raw()
        key = _derive_key(secret, salt, b"soma/encrypted/1")
        return ChaCha20Poly1305(key).decrypt(
            bytes(12), box, orjson.dumps(bound | {"salt": item["salt"]})
        )
    except (InvalidTag, KeyError, ValueError):
        return None


def _derive_key(secret: bytes, salt: bytes, info: bytes) -> bytes:
    key = hmac.digest(salt or bytes(32), secret, hashlib.sha256)
    return hmac.digest(key, info + b"\x01", hashlib.sha256)


def _decode_base64(text: str) -> bytes:
    return urlsafe_b64decode(text + "=" * (-len(text) % 4))


MAX_LOGGED_HEARTBEATS = 64


class HeartbeatRecord(NamedTuple):
    """One heartbeat: when it was written (true time, ms), and what it says."""

    at_ms: int
    epoch: str
    seq: int
    next_ms: int
    data: bytes


class HeartbeatLog:
    """The newest heartbeats of each peer."""

    def __init__(self) -> None:
        self._by_name: dict[str, dict[bytes, HeartbeatRecord]] = {}

    def record_write(self, name: str, path: str, data: bytes, at_ms: int) -> None:
        """A peer placed a file."""
        if not is_heartbeat_path(path):
            return
        read = parse_document(data)
        if read is None:
            return
        body = read.body
        mine = self._by_name.setdefault(name, {})
        mine[data] = HeartbeatRecord(at_ms, body["epoch"], body["seq"], body["next_beat_ms"], data)
        if len(mine) > MAX_LOGGED_HEARTBEATS:
            del mine[next(iter(mine))]

    def filter_genuine(self, visible: dict[str, bytes]) -> dict[str, HeartbeatRecord]:
        """The heartbeats that these bytes are, by name, where that peer wrote them (lately)."""
        found = {}
        for name, data in visible.items():
            beat = self._by_name.get(name, _NO_HEARTBEATS).get(data)
            if beat is not None:
                found[name] = beat
        return found


_NO_HEARTBEATS: dict[bytes, HeartbeatRecord] = {}
