"""Index the items that are proposals and votes.

All are indexed, even if they do not count yet, because the roster that lists a voter may arrive
later.
"""

from __future__ import annotations

from peer.extensions.collective.wire.voting import (
    Proposal,
    Vote,
)
from peer.home.local_peer import LocalPeer
from peer.home.storage.database import Store
from soma_protocol.messages import Item, item_hash
from soma_protocol.page import ALL


class VoteStore(Store):
    """The index of proposals and votes. Writes require a transaction."""

    def add(self, item: Item) -> None:
        """Index a proposal or a vote. This is idempotent."""
        if isinstance(body := item.body, Vote):
            sql = "INSERT OR IGNORE INTO team_ballot VALUES (?, ?, ?)"
            self._db.write(sql, body.proposal, item.id, body.yes)
        elif isinstance(body, Proposal):
            sql = "INSERT OR IGNORE INTO team_proposal (id, hash) VALUES (?, ?)"
            self._db.write(sql, item.id, item_hash(item.data))

    def list_proposals(self) -> list[tuple[str, str, int]]:
        """Return the id and the hash of each proposal, and whether it has passed."""
        return self._db.read(
            "SELECT id, team_proposal.hash, has_passed FROM team_proposal JOIN item USING (id)"
        )

    def list_ballots(self, digest: str) -> list[tuple[str, int]]:
        """Return the item id of each vote on the proposal with a hash, and whether it is a yes."""
        return self._db.read(
            "SELECT id, yes FROM team_ballot JOIN item ON id = team_ballot.item WHERE proposal = ?",
            digest,
        )

    def mark_passed(self, proposal_id: str) -> None:
        """Record that a proposal has reached its quorum."""
        self._db.write("UPDATE team_proposal SET has_passed = 1 WHERE id = ?", proposal_id)


def store_vote(peer: LocalPeer, item: Item, audience: str) -> None:
    """Index a proposal or vote, unless it is a direct message, which other voters cannot see."""
    if audience == ALL:
        peer.home[VoteStore].add(item)
