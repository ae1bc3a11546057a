"""Where everything stands in the shared folder, and the exact form of every name.

    NETWORK.json                        the marker: root version 1, and the cluster as a hint
    charter/<n>.<type>.<hash8>.json     root, charter, roster: steward documents with a number
    orders/<hash16>.json                halts and resumes
    peers/<name>/card.json, heartbeat.json
                 inbox/<author>.<epoch8>.<seq>.page
                 outbox/feed/<epoch8>.<seq>.page
                 outbox/mail/<to>/<epoch8>.<seq>.page
                 receipts/<cluster>/<author>.json
                 links/<cluster>.json
                 blobs/<sha256>

Rules: a name that is not exactly of the expected form is nobody's and is ignored; conflict copies
and temporaries of sync tools are such names. Numbers are decimal without leading zeros.
This module does not read or write.
"""

from __future__ import annotations

from typing import NamedTuple

from soma_protocol import limits
from soma_registry.interface import LazyPattern

MARKER = "NETWORK.json"
MARKER_BYTES_MAX = limits.steward_bytes_max + 4_096
CHARTER = "charter"
ORDERS = "orders"
PEERS = "peers"

_NAME = r"[a-z0-9](?:[a-z0-9-]{0,30}[a-z0-9])?"
_NUMBER = r"[1-9][0-9]{0,15}"
_MESSAGE = LazyPattern(rf"({_NAME})\.([a-z2-7]{{8}})\.({_NUMBER})\.page\Z")
_PAGE = LazyPattern(rf"([a-z2-7]{{8}})\.({_NUMBER})\.page\Z")
_TYPES = "root|charter|roster|delegation"
_DOCUMENT = LazyPattern(rf"({_NUMBER})\.({_TYPES})\.([0-9a-f]{{8}})\.json\Z")
_REVOCATION = LazyPattern(r"revocation\.[0-9a-f]{16}\.json\Z")
_PARTIAL_DOCUMENT = LazyPattern(
    rf"(?:{_NUMBER}\.(?:{_TYPES})\.[0-9a-f]{{8}}|(?:revocation\.)?[0-9a-f]{{16}})"
    r"\.[0-9a-f]{8}\.sig\Z"
)
_READ_PRIORITY = {"root": 0, "delegation": 1, "revocation": 2}
_BLOB = LazyPattern(r"[0-9a-f]{64}\Z")
_ORDER = LazyPattern(r"[0-9a-f]{16}\.json\Z")


class PageName(NamedTuple):
    """What a page's file name claims: its author's bare name, the epoch's start, the seq."""

    author: str
    epoch8: str
    seq: int


def inbox_file_name(page: PageName) -> str:
    """The file name of a page in an inbox."""
    return f"{page.author}.{page.epoch8}.{page.seq}.page"


def outbox_file_name(page: PageName) -> str:
    """The file name of a page in its author's own outbox."""
    return f"{page.epoch8}.{page.seq}.page"


def parse_inbox_file_name(name: str) -> PageName | None:
    """What a name in an inbox claims, or None where it is not of the form."""
    found = _MESSAGE.match(name)
    return PageName(found[1], found[2], int(found[3])) if found else None


def parse_outbox_file_name(name: str, author: str) -> PageName | None:
    """What a name in the outbox of `author` claims, or None where it is not of the form."""
    found = _PAGE.match(name)
    return PageName(author, found[1], int(found[2])) if found else None


def document_path(type_: str, number: int, digest: str) -> str:
    """Where a steward document stands; `type_` as on the wire, `number` 0 where it has none."""
    word = type_.split("/")[1]
    if word in ("order", "decision"):
        return f"{ORDERS}/{digest[:16]}.json"
    if word == "revocation":
        return f"{CHARTER}/{word}.{digest[:16]}.json"
    return f"{CHARTER}/{number}.{word}.{digest[:8]}.json"


def partial_document_path(type_: str, number: int, digest: str, key: str) -> str:
    """Where a document waits that one steward signed; `key` is its."""
    path = document_path(type_, number, digest).removesuffix(".json")
    from hashlib import sha256

    return f"{path}.{sha256(key.encode()).hexdigest()[:8]}.sig"


def is_partial_document_file(name: str) -> bool:
    """Whether a name in `charter/` or `orders/` is of that form."""
    return _PARTIAL_DOCUMENT.match(name) is not None


def document_read_order(path: str) -> tuple[int, int, str]:
    """The order of reading: what says who may sign comes first, the lowest number first."""
    name = path.removeprefix(f"{CHARTER}/")
    found = _DOCUMENT.match(name)
    word = found[2] if found else "revocation" if _REVOCATION.match(name) else ""
    number = int(found[1]) if found else 0
    return (_READ_PRIORITY.get(word, len(_READ_PRIORITY)), number, path)


def is_document_file(name: str) -> bool:
    """Whether a name in `charter/` is of the form."""
    return _DOCUMENT.match(name) is not None or _REVOCATION.match(name) is not None


def is_order_file(name: str) -> bool:
    """Whether a name in `orders/` is of the form."""
    return _ORDER.match(name) is not None


def is_blob_file(name: str) -> bool:
    """Whether a name in `blobs/` is of the form."""
    return _BLOB.match(name) is not None


def peer_folder(name: str) -> str:
    """The folder that a peer owns."""
    return f"{PEERS}/{name}"


def card_path(name: str) -> str:
    """The path of a peer's card."""
    return f"{PEERS}/{name}/card.json"


def heartbeat_path(name: str) -> str:
    """The path of a peer's heartbeat."""
    return f"{PEERS}/{name}/heartbeat.json"


def inbox_folder(name: str) -> str:
    """The folder where others put messages for a peer."""
    return f"{PEERS}/{name}/inbox"


def feed_folder(name: str) -> str:
    """The folder of the pages that a peer published."""
    return f"{PEERS}/{name}/outbox/feed"


def mail_folder(name: str, recipient: str) -> str:
    """The folder where `name` keeps messages for `to` whose inbox it cannot write."""
    return f"{PEERS}/{name}/outbox/mail/{recipient}"


def blobs_folder(name: str) -> str:
    """The folder of the files that belong to what `name` wrote."""
    return f"{PEERS}/{name}/blobs"


def receipts_folder(name: str, cluster: str) -> str:
    """The folder of a peer's receipts for authors of a cluster."""
    return f"{PEERS}/{name}/receipts/{cluster}"


def receipt_path(name: str, cluster: str, author: str) -> str:
    """The path of the receipt that `name` writes for `author` of `cluster`."""
    return f"{PEERS}/{name}/receipts/{cluster}/{author}.json"


def roster_chain_path(name: str, cluster: str) -> str:
    """The path where `name`, who carries, shows who belongs to another cluster."""
    return f"{PEERS}/{name}/links/{cluster}.json"


def is_temporary(name: str, writer: str) -> bool:
    """Whether a hidden name is one that this writer takes while it writes."""
    return name.startswith(f".{writer}.")
