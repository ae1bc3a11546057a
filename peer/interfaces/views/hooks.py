"""The places at which extensions add to the status, the briefing and the other views.

`peer status` loads every subclass, so their modules import little until they have data to show.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Literal, NamedTuple

from peer.home.extension_points import list_hooks

if TYPE_CHECKING:
    from peer.home.action_item import ActionItem
    from peer.home.local_peer import LocalPeer
    from peer.home.storage.paths import Identity
    from peer.home.text import Row
    from peer.interfaces.views.models import Status
    from peer.interfaces.views.sections import Section

# The first four are among the labelled lines of the status screen. `tables` follows the members.
StatusPlace = Literal["work", "charter", "requests", "members", "tables"]


class MemberListing(NamedTuple):
    """The output of `peer member list`: its JSON rows, and the lines after the members' table."""

    rows: list[Row]
    notes: list[str]
    tables: list[str]


class ViewHooks:
    """An extension's part in the views of a peer."""

    def fetch_updates(self, peer: LocalPeer) -> str | None:
        """Read news from the shared folder, and return why a view may be out of date, if so."""
        return None

    def refresh(self, peer: LocalPeer) -> None:
        """Store the changes that were made on this machine, but outside peer."""

    def list_action_items(self, peer: LocalPeer, *, summarize: bool) -> Iterable[ActionItem]:
        """Return its action items. With `summarize`, one may stand for many similar ones."""
        return ()

    def revise_action_items(self, peer: LocalPeer, items: list[ActionItem]) -> list[ActionItem]:
        """Return the complete list with the changes that depend on other items or on the caller."""
        return items

    def describe_status(self, peer: LocalPeer) -> Row:
        """Return its JSON fields of `peer status`, which become `Status.details`."""
        return {}

    def format_status(self, status: Status) -> Mapping[StatusPlace, Iterable[str]]:
        """Return its lines of the status screen."""
        return {}

    def list_briefing_sections(self, peer: LocalPeer) -> Iterable[Section]:
        """Return its sections of a session's briefing, with other peers' words quoted."""
        return ()

    def extend_members(self, peer: LocalPeer, listing: MemberListing) -> None:
        """Add fields, rows and lines to the list of the other members."""

    def list_clusters(self, home: str, steward: Identity) -> Iterable[str]:
        """Return further clusters of a steward's network, which a halt may then name."""
        return ()

    def describe_clusters(self, peer: LocalPeer) -> tuple[Row, Iterable[str]]:
        """Return JSON fields and lines about linked clusters, for `peer network show`."""
        return {}, ()

    def describe_exposure(self) -> Sequence[str]:
        """Return the kinds of data and access that a revoked member keeps, one line each."""
        return ()


def refresh_views(peer: LocalPeer) -> None:
    """Let every extension bring the stored state up to date before it is shown."""
    for hooks in list_hooks(ViewHooks):
        hooks.refresh(peer)
