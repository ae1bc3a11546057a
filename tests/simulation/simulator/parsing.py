"""The checkers' independent parser for paths, documents and hashes.

It is written from SPEC.md and does not use `soma_protocol`, so that a bug there cannot hide itself
from the checkers. Malformed paths and documents parse as None.
"""

from __future__ import annotations

import re
from base64 import b32encode
from functools import lru_cache
from hashlib import sha256
from typing import Any, NamedTuple

import orjson

ID_CHARS = 26
PAGE = "soma/page/1"
HEARTBEAT = "soma/heartbeat/1"
RECEIPT = "soma/receipt/1"
ORDER = "soma/order/1"
ROSTER = "soma/roster/1"
CHARTER = "soma/charter/1"
DECISION = "soma/decision/1"
REVOCATION = "soma/revocation/1"
ADMISSION = "soma/admission/1"

_INBOX = re.compile(r"peers/([a-z0-9-]+)/inbox/([a-z0-9-]+)\.([a-z2-7]{8})\.([1-9][0-9]*)\.page\Z")
_MAIL = re.compile(
    r"peers/([a-z0-9-]+)/outbox/mail/([a-z0-9-]+)/([a-z2-7]{8})\.([1-9][0-9]*)\.page\Z"
)
_FEED = re.compile(r"peers/([a-z0-9-]+)/outbox/feed/([a-z2-7]{8})\.([1-9][0-9]*)\.page\Z")
_RECEIPT = re.compile(r"peers/([a-z0-9-]+)/receipts/[a-z0-9.-]+/([a-z0-9-]+)\.json\Z")
_PUBLIC = re.compile(
    r"NETWORK\.json|(charter|orders)/.+|peers/[^/]+/(card\.json|heartbeat\.json|canary|blobs/.+)"
)


class PagePath(NamedTuple):
    """The components of a page's path in the shared folder.

    Attributes:
        to: The recipient's short name, or "all" for a page published to all peers.
        epoch8: The first eight characters of the author's epoch (its database's id).
        location: "inbox", "mail" (the author's outbox) or "feed".
    """

    author: str
    to: str
    epoch8: str
    seq: int
    location: str


class SignedPayload(NamedTuple):
    """The type, digest and decoded body of a signed document."""

    type: str
    hash: str
    body: dict[str, Any]


def parse_page_path(path: str) -> PagePath | None:
    """Parse a page's path into its author, recipient and number; None for any other path."""
    if match := _INBOX.match(path):
        return PagePath(match[2], match[1], match[3], int(match[4]), "inbox")
    if match := _MAIL.match(path):
        return PagePath(match[1], match[2], match[3], int(match[4]), "mail")
    if match := _FEED.match(path):
        return PagePath(match[1], "all", match[2], int(match[3]), "feed")
    return None


def parse_receipt_path(path: str) -> tuple[str, str] | None:
    """Return the (recipient, author) names in a receipt's path, or None for any other path."""
    match = _RECEIPT.match(path)
    return (match[1], match[2]) if match else None


def parse_direct_path(path: str) -> tuple[str, str] | None:
    """Return the (writer, reader) names of a direct page or a receipt; None for any other path."""
    page = parse_page_path(path)
    return (page.author, page.to) if page and page.to != "all" else parse_receipt_path(path)


def is_public_path(path: str) -> bool:
    """Return whether an encrypted network stores a path's content as it is (CRYPT-4)."""
    return _PUBLIC.fullmatch(path) is not None


def is_heartbeat_path(path: str) -> bool:
    """Return whether a path in the shared folder is a peer's heartbeat file."""
    return path.startswith("peers/") and path.endswith("/heartbeat.json") and path.count("/") == 2


def strip_cluster(address: str) -> str:
    """Return the short name in a `name@cluster` address."""
    return address.partition("@")[0]


def compute_item_id(data: bytes) -> str:
    """Compute the id of an item from its encoded bytes."""
    return digest_to_item_id(sha256(data).digest())


@lru_cache(maxsize=2_048)
def digest_to_item_id(digest: bytes) -> str:
    """Convert the SHA-256 digest of an item to its base32 id."""
    return b32encode(digest).decode().lower()[:ID_CHARS]


def list_page_item_ids(body: dict[str, Any]) -> tuple[str, ...]:
    """Return the ids of the items that a decoded page header lists."""
    return tuple(digest_to_item_id(bytes.fromhex(item_hash)) for item_hash in body["items"])


def compute_approval_hash(network: str, author: str, audience: str, item_hash: str) -> str:
    """Compute the hash by which a steward's decision refers to an approval request.

    Args:
        network: The network id.
        author: The requester's full address.
        audience: The recipient's full address, or "all".
        item_hash: The hex hash of the item that needs approval.
    """
    effect = {"all": "publish", author: "run"}.get(audience, "send")
    value = {"audience": audience, "author": author, "effect": effect, "item": item_hash}
    body = orjson.dumps({**value, "network": network}, option=orjson.OPT_SORT_KEYS)
    return sha256(b"DSSEv1 14 soma/request/1 %d %b" % (len(body), body)).hexdigest()


def parse_signed_message(message: bytes) -> SignedPayload | None:
    """Extract a document's type and body from the bytes that a peer signed.

    The bytes are a DSSE pre-authentication encoding: `DSSEv1 <n> <type> <n> <body>`.
    """
    parts = message.split(b" ", 4)
    if len(parts) != 5 or parts[0] != b"DSSEv1":
        return None
    body = orjson.loads(parts[4])
    return SignedPayload(parts[2].decode(), sha256(message).hexdigest(), body)


@lru_cache(maxsize=2_048)
def parse_document(data: bytes) -> SignedPayload | None:
    """Parse a signed document without verifying its signature; return None if malformed."""
    try:
        body = orjson.loads(data)["signed"]
        document_type = body["type"].encode()
        text = orjson.dumps(body, option=orjson.OPT_SORT_KEYS)
    except ValueError, TypeError, KeyError, AttributeError:
        return None
    message = b"DSSEv1 %d %b %d %b" % (len(document_type), document_type, len(text), text)
    return SignedPayload(document_type.decode(), sha256(message).hexdigest(), body)


MAX_LOGGED_HEARTBEATS = 64


class HeartbeatRecord(NamedTuple):
    """A heartbeat that a simulated peer really wrote.

    Attributes:
        at_ms: The true time of writing.
        next_ms: The announced interval until the next heartbeat.
        data: The content of the file.
    """

    at_ms: int
    epoch: str
    seq: int
    next_ms: int
    data: bytes


class HeartbeatLog:
    """The most recent heartbeats written by each peer, used to recognise genuine ones."""

    def __init__(self) -> None:
        self._by_name: dict[str, dict[bytes, HeartbeatRecord]] = {}

    def record_write(self, name: str, path: str, data: bytes, at_ms: int) -> None:
        """Log a file that a peer wrote, if it is a heartbeat.

        Args:
            name: The short name of the writer.
            path: The path in the shared folder.
            data: The content of the file.
            at_ms: The true time of the write.
        """
        if not is_heartbeat_path(path):
            return
        document = parse_document(data)
        if document is None:
            return
        body = document.body
        records = self._by_name.setdefault(name, {})
        records[data] = HeartbeatRecord(
            at_ms, body["epoch"], body["seq"], body["next_tick_ms"], data
        )
        if len(records) > MAX_LOGGED_HEARTBEATS:
            del records[next(iter(records))]

    def filter_genuine(self, visible: dict[str, bytes]) -> dict[str, HeartbeatRecord]:
        """Return records for the visible heartbeats that their peers really wrote recently."""
        genuine = {}
        for name, data in visible.items():
            heartbeat = self._by_name.get(name, {}).get(data)
            if heartbeat is not None:
                genuine[name] = heartbeat
        return genuine
