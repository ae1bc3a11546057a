"""Show the open proposals and the agreed values."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from contextlib import closing
from typing import TYPE_CHECKING

from peer.extensions.collective import statistics
from peer.home.action_item import ActionItem
from peer.home.local_peer import LocalPeer, open_peer
from peer.home.storage.paths import Identity, list_identities
from peer.home.text import Row, format_count
from peer.interfaces.formatting.status import format_fact
from peer.interfaces.views.hooks import (
    StatusPlace,
    ViewHooks,
)
from peer.interfaces.views.models import Status
from peer.trust.governance.authorization import get_authorization

if TYPE_CHECKING:
    from peer.extensions.collective.voting.proposals import ProposalStatus


def _list_open_proposals(peer: LocalPeer) -> list[ProposalStatus]:
    if not statistics.has_any_vote(peer.home.db):
        return []
    from peer.extensions.collective.voting.proposals import list_proposals

    return [proposal for proposal in list_proposals(peer) if proposal.state == "open"]


class VoteViewHooks(ViewHooks):
    """The votes of the team, and the summaries of other clusters."""

    def list_clusters(self, home: str, steward: Identity) -> Iterator[str]:
        """Yield the clusters of the steward's network that the peers in this home can reach."""
        from peer.extensions.collective.regions.refresh import refresh_summaries
        from peer.extensions.collective.regions.report import list_network_clusters

        for folder, identity in list_identities(home, "peers", errors=[]):
            if identity.network == steward.network:
                peer = open_peer(folder, identity)
                with closing(peer.home):
                    refresh_summaries(peer)
                    clusters = list_network_clusters(peer)
                yield from clusters

    def describe_clusters(self, peer: LocalPeer) -> tuple[Row, Iterable[str]]:
        """Return the health, critical alerts and spending of every reachable cluster."""
        from peer.extensions.collective.regions.formatting import format_cluster_report
        from peer.extensions.collective.regions.report import read_cluster_report

        report, warning = read_cluster_report(peer)
        fields = report.to_json()
        return fields, ["", *format_cluster_report(fields), *filter(None, [warning])]

    def list_action_items(self, peer: LocalPeer, *, summarize: bool) -> Iterator[ActionItem]:
        """Yield an item for each proposal that awaits this peer's vote."""
        for vote in _list_open_proposals(peer):
            if peer.name in vote.missing:
                text = f"a proposal by {vote.sender} is open for your vote"
                remedy = "read it with `peer charter vote list`"
                yield ActionItem(
                    "vote", vote.id, "info", text, remedy, vote.at, vote.sender, vote.id
                )

    def describe_status(self, peer: LocalPeer) -> Row:
        """Return the `agreed_values`, and the number of `pending_votes`: all for a steward."""
        if not statistics.has_any_vote(peer.home.db):
            return {"agreed_values": [], "pending_votes": 0}
        from peer.extensions.collective.voting.proposals import list_agreed_values

        is_mailbox = get_authorization(peer).is_mailbox
        count = sum(is_mailbox or peer.name in vote.missing for vote in _list_open_proposals(peer))
        return {"agreed_values": list_agreed_values(peer), "pending_votes": count}

    def format_status(self, status: Status) -> Mapping[StatusPlace, Iterable[str]]:
        """Return a line about the agreed values, and one about the open proposals."""
        lines: dict[StatusPlace, list[str]] = {}
        if agreed := status.details["agreed_values"]:
            values = ", ".join(f"{row['key']} = {row['value']}" for row in agreed)
            lines["charter"] = [format_fact("agreed", values)]
        if pending := status.details["pending_votes"]:
            count = format_count(pending, "open proposal")
            lines["requests"] = [f"  votes      {count}: `peer charter vote list`"]
        return lines
