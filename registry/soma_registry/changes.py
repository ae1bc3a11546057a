"""A cheap, read-only check for unprocessed content in the shared folder.

Frequently used commands call it to skip a tick when nothing is new. It verifies nothing.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import TYPE_CHECKING

from soma_protocol import canonical
from soma_protocol.errors import MissingError, RuleError
from soma_protocol.records import record
from soma_registry import layout, peer_folder, steward_documents
from soma_registry.interface import Share, content_digest

if TYPE_CHECKING:
    from soma_registry.heartbeat_cache import HeartbeatCache

MAX_LISTED_NAMES = 20_000


@record
class ChangeSummary:
    """The content of `NETWORK.json`, and a digest of all new content (empty if there is none)."""

    marker: bytes
    change_digest: bytes


def detect_changes(
    share: Share,
    local_name: str,
    members: Sequence[str],
    feeds: Mapping[tuple[str, str], int],
    documents: Collection[str],
    cache: HeartbeatCache | None = None,
) -> ChangeSummary:
    """Check the shared folder for new direct messages, published pages and steward documents.

    Args:
        share: The shared folder.
        local_name: The local peer's short name.
        members: The short names of the members whose heartbeats to check.
        feeds: The highest feed sequence number received, by (author, epoch).
        documents: The digests of the steward documents that are already known.
        cache: The heartbeats that the machine's other peers have just read.
    """
    marker = steward_documents.fetch_marker(share)
    changes = _list_names(share, layout.inbox_folder(local_name))
    known_prefixes = {digest[:length] for digest in documents for length in (8, 16)}
    for folder in (layout.CHARTER, layout.ORDERS):
        for name in _list_names(share, folder):
            if name.endswith(".json") and name.split(".")[-2] not in known_prefixes:
                changes.append(name)
    heartbeats = peer_folder.fetch_heartbeats(share, members, [None] * len(members), cache)
    for data in heartbeats:
        if isinstance(data, bytes) and (
            change := _describe_heartbeat_change(data, local_name, feeds)
        ):
            changes.append(change)
    return ChangeSummary(
        marker,
        content_digest("\n".join(changes).encode("utf-8", "surrogatepass")) if changes else b"",
    )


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
