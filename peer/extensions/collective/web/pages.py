"""The dashboard's routes and page parts for votes and clusters."""

from __future__ import annotations

import os

from peer.extensions.collective.operations.charter import list_votes
from peer.extensions.collective.web.clusters import add_clusters
from peer.home.text import Row
from peer.interfaces.api.peer import Peer
from peer.interfaces.web.models import Page, Pages

MAX_DECIDED_VOTES = 5


def _list_votes(peer: Peer) -> list[Row]:
    proposals = sorted(list_votes(peer.local), key=lambda proposal: proposal.at, reverse=True)
    return [proposal.to_json() for proposal in proposals]


def _add_votes(peer: Peer, page: Page) -> Page:
    votes = _list_votes(peer)
    decided = [vote for vote in votes if vote["state"] != "open"]
    return page.with_values(
        team=page.values["team"] | {"votes": votes},
        records=page.values["records"] | {"vote": {vote["id"]: vote for vote in votes}},
        votes=[vote for vote in votes if vote not in decided[MAX_DECIDED_VOTES:]],
    )


PAGES = Pages(
    folder=os.path.dirname(__file__),
    parts={
        "team.sidebar": "votes.html",
        "item.vote": "vote_item.html",
        "network.top": "clusters.html",
    },
    revisions={"team.html": _add_votes, "network.html": add_clusters},
)
