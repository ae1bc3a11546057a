"""The paths and file name formats of everything in the shared folder.

    NETWORK.json                        the marker: root version 1, and the cluster as a hint
    charter/<n>.<type>.<hash8>.json     versioned steward documents: root, charter, roster
    charter/request.<ticket16>.<hash16>.json, admission.<ticket16>.<hash16>.json
    charter/term.<key16>.<n>.<hash16>.json
    charter/<hash16>.key                the key to the texts of another cluster's document
    orders/<hash16>.json                halts and resumes
    peers/<name>/card.json, heartbeat.json
                 inbox/<author>.<epoch8>.<seq>.page
                 outbox/feed/<epoch8>.<seq>.page
                 outbox/mail/<to>/<epoch8>.<seq>.page
                 receipts/<cluster>/<author>.json
                 links/<cluster>.json, summaries.json
                 blobs/<sha256>
                 copies/<reader>/<agent>/manifest, <sha256>, watch, steps
                 spares/<agent>.json

A name that does not match its format exactly is ignored, which covers the conflict copies and
temporary files of sync tools. Numbers are decimal without leading zeros. This module does no I/O.
"""

from __future__ import annotations

from typing import Literal

from soma_protocol import limits
from soma_protocol.records import NamedTuple
from soma_registry.interface import LazyPattern

MARKER = "NETWORK.json"
MARKER_BYTES_MAX = limits.steward_bytes_max + 4_096
CHARTER = "charter"
ORDERS = "orders"
PEERS = "peers"
HEARTBEAT_FILE = "heartbeat.json"
COPY_MANIFEST_FILE = "manifest"

_NAME = r"[a-z0-9](?:[a-z0-9-]{0,30}[a-z0-9])?"
_NUMBER = r"[1-9][0-9]{0,15}"
_MESSAGE = LazyPattern(rf"({_NAME})\.([a-z2-7]{{8}})\.({_NUMBER})\.page\Z")
_PAGE = LazyPattern(rf"([a-z2-7]{{8}})\.({_NUMBER})\.page\Z")
_TYPES = "root|charter|roster|delegation"
_DOCUMENT = LazyPattern(rf"({_NUMBER})\.({_TYPES})\.([0-9a-f]{{8}})\.json\Z")
_REVOCATION = LazyPattern(r"revocation\.[0-9a-f]{16}\.json\Z")
_TICKET_FILE = LazyPattern(r"(?:request|admission)(?:\.[0-9a-f]{16}){2}\.json\Z")
_TERM_FILE = LazyPattern(rf"(term\.[0-9a-f]{{16}}\.)({_NUMBER})\.[0-9a-f]{{16}}\.json\Z")
TicketFileKind = Literal["request", "admission"]
_READ_PRIORITY = {"root": 0, "delegation": 1, "revocation": 2}
_BLOB = LazyPattern(r"[0-9a-f]{64}\Z")
_ORDER = LazyPattern(r"[0-9a-f]{16}\.json\Z")
PROBE_FILE = "canary"
_PUBLIC = LazyPattern(
    rf"NETWORK\.json\Z|(?:{CHARTER}|{ORDERS})/"
    rf"|{PEERS}/[^/]+/(?:(?:card\.json|heartbeat\.json|{PROBE_FILE})\Z|blobs/|copies/|spares/)"
)


class Route(NamedTuple):
    """The short names of the writer and the only other reader of a direct page or a receipt."""

    writer: str
    reader: str


def is_public(path: str) -> bool:
    """Return whether a file is stored as it is. Any other path is private (CRYPT-4).

    Public files must be verifiable without a key, are random, or are ciphertext already.
    """
    return _PUBLIC.match(path) is not None


def parse_direct_path(path: str) -> Route | None:
    """Return the two members that a file concerns, or None if it is for the whole cluster."""
    match path.split("/"):
        case ["peers", owner, "inbox", name]:
            return Route(name.partition(".")[0], owner)
        case ["peers", owner, "outbox", "mail", recipient, _]:
            return Route(owner, recipient)
        case ["peers", owner, "receipts", _, name]:
            return Route(owner, name.partition(".")[0])
    return None


class PageName(NamedTuple):
    """A page's unverified identity from its file name: author, epoch prefix and sequence number.

    The epoch identifies the copy of the author's database in which the pages were numbered.
    """

    author: str
    epoch8: str
    seq: int


def inbox_file_name(page: PageName) -> str:
    """Return the file name of a page in its recipient's inbox."""
    return f"{page.author}.{page.epoch8}.{page.seq}.page"


def outbox_file_name(page: PageName) -> str:
    """Return the file name of a page in its author's outbox."""
    return f"{page.epoch8}.{page.seq}.page"


def parse_inbox_file_name(name: str) -> PageName | None:
    """Parse the file name of a page in an inbox, or return None if it has another format."""
    match = _MESSAGE.match(name)
    return PageName(match[1], match[2], int(match[3])) if match else None


def parse_outbox_file_name(name: str, author: str) -> PageName | None:
    """Parse the file name of a page in an author's outbox, or return None if it is not one."""
    match = _PAGE.match(name)
    return PageName(author, match[1], int(match[2])) if match else None


def document_path(type_: str, number: int, digest: str) -> str:
    """Return the shared-folder path of a steward document.

    Args:
        type_: The wire type, such as `soma/roster/1`.
        number: The version, or 0 if it is unversioned.
        digest: The document's digest.
    """
    kind = type_.split("/")[1]
    if kind in ("order", "decision"):
        return f"{ORDERS}/{digest[:16]}.json"
    if kind == "revocation":
        return f"{CHARTER}/{kind}.{digest[:16]}.json"
    return f"{CHARTER}/{number}.{kind}.{digest[:8]}.json"


def document_key_path(digest: str) -> str:
    """Return the path of the key to the texts of a document that was signed in another cluster."""
    return f"{CHARTER}/{digest[:16]}.key"


def document_read_order(path: str) -> tuple[int, int, str]:
    """Return a sort key that puts roots, delegations and revocations first, oldest version first.

    These determine who may sign the other documents.
    """
    name = path.removeprefix(f"{CHARTER}/")
    match = _DOCUMENT.match(name)
    if match:
        kind = match[2]
        number = int(match[1])
    else:
        kind = "revocation" if _REVOCATION.match(name) else ""
        number = 0
    return (_READ_PRIORITY.get(kind, len(_READ_PRIORITY)), number, path)


def is_document_file(name: str) -> bool:
    """Return whether a file name in `charter/` has the format of a steward document."""
    return _DOCUMENT.match(name) is not None or _REVOCATION.match(name) is not None


def ticket_file_prefix(kind: Literal[TicketFileKind, "term"], ticket_key: str) -> str:
    """Return the start of the file names of a ticket's requests or admissions, or a key's terms."""
    from hashlib import sha256

    return f"{kind}.{sha256(ticket_key.encode()).hexdigest()[:16]}."


def ticket_file_path(kind: TicketFileKind, ticket_key: str, data: bytes) -> str:
    """Return the path of a request or admission, given its ticket's public key and its content."""
    from hashlib import sha256

    return f"{CHARTER}/{ticket_file_prefix(kind, ticket_key)}{sha256(data).hexdigest()[:16]}.json"


def is_ticket_file(name: str) -> bool:
    """Return whether a file name in `charter/` is that of a join request or an admission."""
    return _TICKET_FILE.match(name) is not None


def term_path(key: str, number: int, data: bytes) -> str:
    """Return the path of a term, given its signer's public key, its number and its content."""
    from hashlib import sha256

    return (
        f"{CHARTER}/{ticket_file_prefix('term', key)}{number}.{sha256(data).hexdigest()[:16]}.json"
    )


def parse_term_file_name(name: str) -> tuple[str, int] | None:
    """Return the `ticket_file_prefix` and the number in a term's file name, or else None."""
    match = _TERM_FILE.match(name)
    return (match[1], int(match[2])) if match else None


def is_order_file(name: str) -> bool:
    """Return whether a file name in `orders/` is that of a halt, resume, approval or the like."""
    return _ORDER.match(name) is not None


def is_blob_file(name: str) -> bool:
    """Return whether a file name in `blobs/` is a SHA-256 hash."""
    return _BLOB.match(name) is not None


def peer_folder(name: str) -> str:
    """Return the path of the folder that a peer owns."""
    return f"{PEERS}/{name}"


def card_path(name: str) -> str:
    """Return the path of a peer's card, its signed request to join the cluster."""
    return f"{PEERS}/{name}/card.json"


def spares_folder(machine: str) -> str:
    """Return the folder of a machine's `spare_card_path` files."""
    return f"{PEERS}/{machine}/spares"


def spare_card_path(machine: str, agent: str) -> str:
    """Return the path of the card with which a machine asks to be an agent's standby."""
    return f"{spares_folder(machine)}/{agent}.json"


def heartbeat_path(name: str) -> str:
    """Return the path of a peer's heartbeat."""
    return f"{PEERS}/{name}/{HEARTBEAT_FILE}"


def inbox_folder(name: str) -> str:
    """Return the path of the folder into which other peers deliver a peer's messages."""
    return f"{PEERS}/{name}/inbox"


def is_inbox_folder(folder: str) -> bool:
    """Return whether a path is that of any peer's inbox."""
    return folder.split("/")[::2] == [PEERS, "inbox"] and folder.count("/") == 2


def feed_folder(name: str) -> str:
    """Return the path of the folder that holds a peer's published pages."""
    return f"{PEERS}/{name}/outbox/feed"


def mail_folder(name: str, recipient: str) -> str:
    """Return the outbox folder for a recipient whose inbox the peer `name` cannot write to."""
    return f"{PEERS}/{name}/outbox/mail/{recipient}"


def blobs_folder(name: str) -> str:
    """Return the path of the folder that holds a peer's attachments."""
    return f"{PEERS}/{name}/blobs"


def copies_folder(name: str) -> str:
    """Return the path of the folder in which a peer offers and acknowledges copies of agents."""
    return f"{PEERS}/{name}/copies"


def copy_folder(name: str, reader: str, agent: str) -> str:
    """Return the folder of the files that the peer `name` writes for a reader about one agent."""
    return f"{copies_folder(name)}/{reader}/{agent}"


def receipts_folder(name: str, cluster: str) -> str:
    """Return the path of the folder that holds a peer's receipts for one cluster's authors."""
    return f"{PEERS}/{name}/receipts/{cluster}"


def receipt_path(name: str, cluster: str, author: str) -> str:
    """Return the path of the receipt that one peer writes for another's pages.

    Args:
        name: The short name of the peer that writes the receipt.
        cluster: The author's cluster.
        author: The author's short name.
    """
    return f"{PEERS}/{name}/receipts/{cluster}/{author}.json"


def roster_chain_path(name: str, cluster: str) -> str:
    """Return the path at which the peer `name` publishes proof of a remote cluster's members."""
    return f"{PEERS}/{name}/links/{cluster}.json"


def summaries_path(name: str) -> str:
    """Return the path at which the bridge `name` publishes the summaries of other clusters."""
    return f"{PEERS}/{name}/summaries.json"


def is_temporary(name: str, writer: str) -> bool:
    """Return whether a file name is one of this writer's temporary files."""
    return name.startswith(f".{writer}.")
