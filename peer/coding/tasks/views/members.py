"""The engines that other members offer and the work that they announce, for `peer member list`."""

from __future__ import annotations

from collections.abc import Iterator

from peer.coding.tasks.dispatch.engine_offers import list_peer_engines
from peer.coding.tasks.dispatch.team_work import list_active_work
from peer.home.local_peer import LocalPeer
from peer.home.text import Row, one_line
from peer.interfaces.formatting import output
from peer.interfaces.views.hooks import MemberListing
from peer.knowledge.insights.team_work import AnnouncedWork

_TITLE_CHARS = 55


def add_engines_and_work(peer: LocalPeer, listing: MemberListing) -> None:
    """Add each member's `work` and `engines`, which are None if its heartbeats do not tell."""
    work = list_active_work(peer)
    for row in listing.rows:
        row["engines"] = list_peer_engines(peer, row["name"])
        row["work"] = [
            {"id": entry.id, "state": entry.state, "text": entry.text}
            for entry in work
            if entry.peer == row["name"]
        ]
    listing.tables.extend([*_format_engines(listing.rows), *_format_work(work)])


def _format_engines(rows: list[Row]) -> Iterator[str]:
    """Yield a table of the engines that the other members offer, most preferred first."""
    if cells := [(row["name"], ", ".join(row["engines"])) for row in rows if row["engines"]]:
        yield ""
        yield from output.format_table(("NAME", "ENGINES"), cells)


def _format_work(work: list[AnnouncedWork]) -> Iterator[str]:
    """Yield a table of the work that the other members have announced."""
    if work:
        cells = [
            (entry.peer, entry.state, output.sanitize_line(one_line(entry.text, _TITLE_CHARS)))
            for entry in work
        ]
        yield ""
        yield from output.format_table(("NAME", "STATE", "WORK"), cells)
