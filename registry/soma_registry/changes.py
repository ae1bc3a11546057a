"""Whether anything lies in a shared folder that a reader has not taken in yet; nothing is verified.

For commands that are typed often: to find out that nothing is new must cost next to nothing. It
reads and never writes.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence

from soma_protocol import canonical
from soma_protocol.errors import MissingError, RuleError
from soma_protocol.records import record
from soma_registry import layout, peer_folder, steward_documents
from soma_registry.interface import Share, content_digest

MAX_LISTED_NAMES = 20_000


@record
class ChangeSummary:
    """The marker, and a digest of everything that is new; b"" where nothing is."""

    marker: bytes
    change_digest: bytes


def detect_changes(
    share: Share,
    local_name: str,
    members: Sequence[str],
    feeds: Mapping[tuple[str, str], int],
    documents: Collection[str],
) -> ChangeSummary:
    """Compare the shared folder with what a reader knows.

    That is the members, up to which number it holds the feed of an author and epoch, and the
    digests of what stewards signed.
    """
    marker = steward_documents.fetch_marker(share)
    news = _list_names(share, layout.inbox_folder(local_name))
    known = {one[:length] for one in documents for length in (8, 16)}
    for folder in (layout.CHARTER, layout.ORDERS):
        for name in _list_names(share, folder):
            if name.endswith(".json") and name.split(".")[-2] not in known:
                news.append(name)
    beats = peer_folder.fetch_heartbeats(share, members, [None] * len(members))
    for data in beats:
        if isinstance(data, bytes) and (
            said := _describe_heartbeat_change(data, local_name, feeds)
        ):
            news.append(said)
    return ChangeSummary(
        marker, content_digest("\n".join(news).encode("utf-8", "surrogatepass")) if news else b""
    )


def _list_names(share: Share, folder: str) -> list[str]:
    try:
        return share.list_names(folder, MAX_LISTED_NAMES)
    except MissingError:  # the next tick makes it
        return []


def _describe_heartbeat_change(
    data: bytes, local_name: str, feeds: Mapping[tuple[str, str], int]
) -> str | None:
    """What a heartbeat tells a reader to fetch."""
    try:
        beat = canonical.decode(data)["signed"]
        author = str(beat["author"])
        feed = beat["feed"]
        if local_name in beat["mail"]:
            return f"{author} keeps mail {beat['seq']}"
        if feed is not None and feed["seq"] > feeds.get((author, feed["epoch"]), 0):
            return f"{author} {feed['epoch']} {feed['seq']}"
    except (RuleError, KeyError, TypeError):  # a tick says what is wrong with it
        return None
    return None
