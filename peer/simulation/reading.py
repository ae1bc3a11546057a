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
PAGE, BEAT, RECEIPT = "soma/page/1", "soma/heartbeat/1", "soma/receipt/1"
ORDER, ROSTER = "soma/order/1", "soma/roster/1"
CHARTER, DECISION = "soma/charter/1", "soma/decision/1"
BALLOT = "soma/ballot/1"

_INBOX = re.compile(r"peers/([a-z0-9-]+)/inbox/([a-z0-9-]+)\.([a-z2-7]{8})\.([1-9][0-9]*)\.page\Z")
_MAIL = re.compile(
    r"peers/([a-z0-9-]+)/outbox/mail/([a-z0-9-]+)/([a-z2-7]{8})\.([1-9][0-9]*)\.page\Z"
)
_FEED = re.compile(r"peers/([a-z0-9-]+)/outbox/feed/([a-z2-7]{8})\.([1-9][0-9]*)\.page\Z")
_RECEIPT = re.compile(r"peers/([a-z0-9-]+)/receipts/[a-z0-9.-]+/([a-z0-9-]+)\.json\Z")


class PageFile(NamedTuple):
    """A name at which a page stands: in an inbox, among kept mail, or in a feed (`to` is all)."""

    author: str
    to: str
    epoch8: str
    seq: int
    where: str


class Signed(NamedTuple):
    """A message as it was signed: its type, its digest and what it says."""

    type: str
    digest: str
    body: dict[str, Any]


def page_file(path: str) -> PageFile | None:
    """What a path says, where it is that of a page."""
    if found := _INBOX.match(path):
        return PageFile(found[2], found[1], found[3], int(found[4]), "inbox")
    if found := _MAIL.match(path):
        return PageFile(found[1], found[2], found[3], int(found[4]), "mail")
    if found := _FEED.match(path):
        return PageFile(found[1], "all", found[2], int(found[3]), "feed")
    return None


def receipt_file(path: str) -> tuple[str, str] | None:
    """(reader, author) of the path of a receipt."""
    found = _RECEIPT.match(path)
    return (found[1], found[2]) if found else None


def is_beat(path: str) -> bool:
    """Whether a heartbeat stands there."""
    return path.startswith("peers/") and path.endswith("/heartbeat.json") and path.count("/") == 2


def bare(address: str) -> str:
    """The name in a full address."""
    return address.partition("@")[0]


def item_id(data: bytes) -> str:
    """The id that the bytes of an item have."""
    return hash_id(sha256(data).digest())


@lru_cache(maxsize=2_048)
def hash_id(digest: bytes) -> str:
    """The id of an item by its hash."""
    return b32encode(digest).decode().lower()[:ID_CHARS]


def page_ids(body: dict[str, Any]) -> tuple[str, ...]:
    """The ids of the items that the header of a page lists."""
    return tuple(hash_id(bytes.fromhex(text)) for text in body["items"])


def asked_hash(network: str, author: str, audience: str, item: str) -> str:
    """What a steward's decision on an item with this hash names."""
    effect = {"all": "publish", author: "run"}.get(audience, "send")
    value = {"audience": audience, "author": author, "effect": effect, "item": item}
    body = orjson.dumps({**value, "network": network}, option=orjson.OPT_SORT_KEYS)
    return sha256(b"DSSEv1 14 soma/request/1 %d %b" % (len(body), body)).hexdigest()


def signed_message(message: bytes) -> Signed | None:
    """What a pre-authentication encoding says ("DSSEv1 <n> <type> <n> <body>")."""
    parts = message.split(b" ", 4)
    if len(parts) != 5 or parts[0] != b"DSSEv1":
        return None
    body = orjson.loads(parts[4])
    return Signed(parts[2].decode(), sha256(message).hexdigest(), body)


@lru_cache(maxsize=2_048)
def document(data: bytes) -> Signed | None:
    """What the bytes of a document say, wherever it lies; no signature is checked."""
    try:
        body = orjson.loads(data)["signed"]
        type_ = body["type"].encode()
        text = orjson.dumps(body, option=orjson.OPT_SORT_KEYS)
    except (ValueError, TypeError, KeyError, AttributeError):
        return None
    message = b"DSSEv1 %d %b %d %b" % (len(type_), type_, len(text), text)
    return Signed(type_.decode(), sha256(message).hexdigest(), body)


ENCRYPTED = "encrypted"


def said(home: Home, seed: bytes, network: str, id_: str, audience: str) -> dict[str, Any]:
    """An item of a home as its author wrote it; what cannot be opened is left as it is."""
    row = home.db.one("SELECT data FROM item WHERE id = ?", id_)
    item: dict[str, Any] = {} if row is None else orjson.loads(row[0])
    if item.get("kind") != ENCRYPTED:
        return item
    row = home.db.one("SELECT plain FROM encrypted WHERE item = ?", id_)
    plain = _opened(item, seed, network, audience) if row is None else row[0]
    return item if plain is None else item | orjson.loads(plain)


def _opened(item: dict[str, Any], seed: bytes, network: str, audience: str) -> bytes | None:
    bound = {"audience": audience, "author": item["author"], "network": network}
    mine = X25519PrivateKey.from_private_bytes(_derived(seed, b"", b"soma/encryption-key/1"))
    try:
        ephemeral, box = _bytes(item["body"]["ephemeral"]), _bytes(item["body"]["box"])
        secret = mine.exchange(X25519PublicKey.from_public_bytes(ephemeral))
        salt = ephemeral + mine.public_key().public_bytes_raw()
        key = _derived(secret, salt, b"soma/encrypted/1")
        return ChaCha20Poly1305(key).decrypt(
            bytes(12), box, orjson.dumps(bound | {"salt": item["salt"]})
        )
    except (InvalidTag, KeyError, ValueError):
        return None


def _derived(secret: bytes, salt: bytes, use: bytes) -> bytes:
    key = hmac.digest(salt or bytes(32), secret, hashlib.sha256)
    return hmac.digest(key, use + b"\x01", hashlib.sha256)


def _bytes(text: str) -> bytes:
    return urlsafe_b64decode(text + "=" * (-len(text) % 4))


kept_max = 64


class Beat(NamedTuple):
    """One heartbeat: when it was written (true time, ms), and what it says."""

    at_ms: int
    epoch: str
    seq: int
    next_ms: int
    data: bytes


class Beats:
    """The newest heartbeats of each peer."""

    def __init__(self) -> None:
        self._by_name: dict[str, dict[bytes, Beat]] = {}

    def wrote(self, name: str, path: str, data: bytes, at_ms: int) -> None:
        """A peer placed a file."""
        if not is_beat(path):
            return
        read = document(data)
        if read is None:
            return
        body, mine = read.body, self._by_name.setdefault(name, {})
        mine[data] = Beat(at_ms, body["epoch"], body["seq"], body["next_beat_ms"], data)
        if len(mine) > kept_max:
            del mine[next(iter(mine))]

    def genuine(self, seen: dict[str, bytes]) -> dict[str, Beat]:
        """The heartbeats that these bytes are, by name, where that peer wrote them (lately)."""
        found = {}
        for name, data in seen.items():
            beat = self._by_name.get(name, _nothing).get(data)
            if beat is not None:
                found[name] = beat
        return found


_nothing: dict[bytes, Beat] = {}
