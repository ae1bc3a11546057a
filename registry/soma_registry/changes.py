"""A cheap, read-only check for unprocessed content in the shared folder.

Frequently used commands call it to skip a tick when nothing is new. It verifies nothing.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence

from soma_protocol import canonical
from soma_protocol.errors import MissingError, RuleError, SpecialFileError
from soma_protocol.records import record
from soma_registry import layout, peer_folder, steward_documents
from soma_registry.drive.access import prefetch
from soma_registry.interface import Share, content_digest

MAX_LISTED_NAMES = 20_000


@record
class Changes:
    """The content of the shared folder that a peer may not have processed.

    Attributes:
        marker: The content of `NETWORK.json`.
        pages: The names in the peer's inbox.
        documents: The paths of the steward documents that it lacks.
        ticket_files: The names of all join requests, admissions and terms, which stay once used.
        announcements: A token for each heartbeat that announces mail for it, or new feed pages.
    """

    marker: bytes
    pages: list[str]
    documents: list[str]
    ticket_files: list[str]
    announcements: list[str]

    @property
    def digest(self) -> bytes:
        """A digest of all but the marker, which is empty if there is nothing else."""
        text = "\n".join([*self.pages, *self.documents, *self.ticket_files, *self.announcements])
        return content_digest(text.encode("utf-8", "surrogatepass")) if text else b""


def detect_changes(
    share: Share,
    local_name: str,
    members: Sequence[str],
    feeds: Mapping[tuple[str, str], int],
    digests: Collection[str],
) -> Changes:
    """Check the shared folder for new direct messages, published pages and steward documents.

    Args:
        share: The shared folder.
        local_name: The local peer's short name.
        members: The short names of the members whose heartbeats to check.
        feeds: The highest feed sequence number received, by (author, epoch).
        digests: Those of the steward documents that are already known.
    """
    inbox = layout.inbox_folder(local_name)
    prefetch(share, (*steward_documents.PREFETCH_KEYS, f"{inbox}/"))
    prefetch(share, map(layout.heartbeat_path, members))
    marker = steward_documents.fetch_marker(share)
    try:
        pages = _list_names(share, inbox)
    except SpecialFileError:  # The next tick removes whatever has taken the inbox's place.
        pages = [inbox]
    charter = _list_names(share, layout.CHARTER)
    known_prefixes = {digest[:length] for digest in digests for length in (8, 16)}
    documents = [
        f"{folder}/{name}"
        for folder, names in (
            (layout.CHARTER, filter(layout.is_document_file, charter)),
            (layout.ORDERS, filter(layout.is_order_file, _list_names(share, layout.ORDERS))),
        )
        for name in names
        if name.split(".")[-2] not in known_prefixes
    ]
    tokens = (
        _describe_heartbeat_change(data, local_name, feeds)
        for data in peer_folder.fetch_heartbeats(share, members, [None] * len(members))
        if isinstance(data, bytes)
    )
    ticket_files = [
        name for name in charter if layout.is_ticket_file(name) or layout.parse_term_file_name(name)
    ]
    return Changes(marker, pages, documents, ticket_files, [*filter(None, tokens)])


def _list_names(share: Share, folder: str) -> list[str]:
    try:
        return share.list_names(folder, MAX_LISTED_NAMES)
    except MissingError:  # The next tick creates the folder.
        return []


def _describe_heartbeat_change(
    data: bytes, local_name: str, feeds: Mapping[tuple[str, str], int]
) -> str | None:
    """Return a token for the mail or feed pages that a heartbeat announces, or None."""
    try:
        heartbeat = canonical.decode(data)["signed"]
        author = str(heartbeat["author"])
        feed = heartbeat["feed"]
        if local_name in heartbeat["pending_recipients"]:
            return f"{author} keeps mail {heartbeat['seq']}"
        if feed is not None and feed["seq"] > feeds.get((author, feed["epoch"]), 0):
            return f"{author} {feed['epoch']} {feed['seq']}"
    except RuleError, KeyError, TypeError:  # The next tick reports the invalid heartbeat.
        return None
    return None
