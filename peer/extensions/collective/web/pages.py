"""The dashboard's routes and page parts for votes and clusters."""

from __future__ import annotations

import os

from peer.extensions.collective.api import Votes
from peer.extensions.collective.web.clusters import add_clusters
from peer.interfaces.api.peer import Peer
from peer.interfaces.web.actions import describe_sent
from peer.interfaces.web.models import Form, FormResult, Page, Pages
from peer.kernel.base.text import Row
from soma_protocol.errors import NotFoundError

MAX_DECIDED_VOTES = 5


def _list_votes(peer: Peer) -> list[Row]:
    proposals = sorted(Votes(peer).proposals(), key=lambda proposal: proposal.at, reverse=True)
    return [proposal.to_json() for proposal in proposals]


def _add_votes(peer: Peer, page: Page) -> Page:
    votes = _list_votes(peer)
    decided = [vote for vote in votes if vote["state"] != "open"]
    return page.with_values(
        team=page.values["team"] | {"votes": votes},
        records=page.values["records"] | {"vote": {vote["id"]: vote for vote in votes}},
        votes=[vote for vote in votes if vote not in decided[MAX_DECIDED_VOTES:]],
    )


def cast_vote(peer: Peer, form: Form, id: str, choice: str) -> FormResult:
    """Handle the form that votes "yes" or "no" on proposal `id`, like `peer charter vote cast`."""
    if choice not in ("yes", "no"):
        raise NotFoundError(f"invalid vote {choice!r}; use yes or no")
    message = describe_sent(f"Your {choice} vote", Votes(peer).vote(id, choice == "yes"))
    return FormResult("/", message, f"peer charter vote cast {id[:8]} {choice}")


PAGES = Pages(
    folder=os.path.dirname(__file__),
    forms={"/votes/{id}/{choice}": cast_vote},
    parts={
        "team.sidebar": "votes.html",
        "item.vote": "vote_item.html",
        "network.top": "clusters.html",
    },
    revisions={"team.html": _add_votes, "network.html": add_clusters},
)
