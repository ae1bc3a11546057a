"""Store proposals, ballots and the results of votes.

Everything with a valid signature is stored, even if it does not count yet, because the documents
that define the voters may arrive later. `peer.extensions.collective.voting` decides which ballots
count.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from peer.extensions.collective.wire.voting import (
    Choice,
    Proposal,
    SignedBallot,
    Slot,
    Vote,
    verify_vote,
)
from peer.kernel.storage.database import Store
from soma_protocol.errors import RuleError
from soma_protocol.messages import Item, id_of_hash, item_hash


class StoredProposal(NamedTuple):
    """A proposal to set a shared key to a value.

    Attributes:
        hash: The hash of the proposal item.
        id: The id of the proposal item.
        author: The proposer's full address.
        key: The key to set.
        roster: The proposal's `roster`.
        version: The version of the key that this value would be.
        value: The proposed value.
        reason: The proposer's justification.
        at: The time of the proposal, by the proposer's clock.
    """

    hash: str
    id: str
    author: str
    key: str
    roster: int
    version: int
    value: str
    reason: str
    at: int

    @property
    def choice(self) -> Choice:
        """The fields by which a ballot names this proposal as the voter's choice."""
        return Choice(self.hash, self.value)


_SELECT_PROPOSALS = "SELECT hash, id, author, key, roster, version, value, reason, at FROM proposal"
_MATCH_SLOT = "key = ? AND roster = ? AND roster_hash = ? AND version = ?"


class VoteStore(Store):
    """Proposals, ballots and results. Writes require a transaction."""

    # Proposals.

    def add_proposal(self, proposal: StoredProposal) -> None:
        """Store a proposal unless it is already known."""
        self._db.write(
            "INSERT OR IGNORE INTO proposal VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)", *proposal
        )

    def list_proposals(self) -> list[StoredProposal]:
        """Return all proposals, sorted by key, roster, version and hash."""
        rows = self._db.read_cached(f"{_SELECT_PROPOSALS} ORDER BY key, roster, version, hash")
        return [StoredProposal(*row) for row in rows]

    def get_proposal(self, hash_or_id: str) -> StoredProposal | None:
        """Return the proposal with this item hash or item id, or None."""
        row = self._db.read_one(
            f"{_SELECT_PROPOSALS} WHERE hash = ? OR id = ?", hash_or_id, hash_or_id
        )
        return None if row is None else StoredProposal(*row)

    # Ballots.

    def add_ballots(self, ballots: Iterable[SignedBallot], item_id: str) -> None:
        """Store verified ballots with the id of their item, ignoring duplicates."""
        self._db.write_many(
            "INSERT OR IGNORE INTO ballot (key, roster, roster_hash, version, proposal, value, yes,"
            " voter, sig, item) VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?)",
            [
                (*ballot.slot, *ballot.choice, ballot.yes, ballot.voter, ballot.sig, item_id)
                for ballot in ballots
            ],
        )

    def list_ballots(self, slot: Slot) -> list[SignedBallot]:
        """Return all ballots of one voting round (slot), even those of ineligible voters."""
        rows = self._db.read_cached(
            f"SELECT proposal, value, yes, voter, sig FROM ballot WHERE {_MATCH_SLOT}", *slot
        )
        return [
            SignedBallot(slot, Choice(proposal, value), bool(yes), voter, sig)
            for proposal, value, yes, voter, sig in rows
        ]

    def get_ballot_item_id(self, ballot: SignedBallot) -> str | None:
        """Return the id of the item in which a ballot first arrived, or None."""
        row = self._db.read_one(
            f"SELECT item FROM ballot WHERE {_MATCH_SLOT} AND voter = ?"
            " AND proposal = ? AND value = ?"
            " AND yes = ?",
            *ballot.slot,
            ballot.voter,
            *ballot.choice,
            ballot.yes,
        )
        return None if row is None else str(row[0])

    # Results.

    def add_result(self, slot: Slot, choice: Choice) -> None:
        """Record that a proposal has reached its quorum."""
        self._db.write(
            "INSERT OR IGNORE INTO vote_result VALUES (?, ?, ?, ?, ?, ?)", *slot, *choice
        )

    def delete_result(self, proposal_id: str) -> None:
        """Forget that a proposal has reached its quorum. Its ballots stay."""
        for _, choice in self.list_results():
            if id_of_hash(choice.proposal) == proposal_id:
                self._db.write("DELETE FROM vote_result WHERE proposal = ?", choice.proposal)

    def list_results(self) -> list[tuple[Slot, Choice]]:
        """Return the voting round and the choice of each proposal that has reached its quorum."""
        rows = self._db.read_cached("SELECT * FROM vote_result ORDER BY proposal")
        return [(Slot(*row[:4]), Choice(*row[4:])) for row in rows]


def to_stored_proposal(item: Item) -> StoredProposal:
    """Convert an item whose body is a proposal."""
    body = item.body
    assert isinstance(body, Proposal)
    fields = (body.key, body.roster, body.version, body.value, body.reason)
    return StoredProposal(item_hash(item.data), item.id, item.head.author, *fields, item.head.at)


def find_vote_error(item: Item, network: str) -> str | None:
    """Return the reason why an item is not a valid proposal or vote, or None."""
    if isinstance(item.body, Vote):
        try:
            verify_vote(item.body, network)
        except RuleError as error:
            return str(error)
    elif not isinstance(item.body, Proposal):
        return "the item is not a proposal or a vote"
    return None


def store_vote(votes: VoteStore, item: Item, network: str) -> None:
    """Store a proposal or vote that passed `find_vote_error`. This is idempotent."""
    body = item.body
    if isinstance(body, Proposal):
        votes.add_proposal(to_stored_proposal(item))
    elif isinstance(body, Vote):
        votes.add_ballots([verify_vote(body, network)], item.id)
