"""Store proposals, ballots and the certificates that prove an agreed value.

Everything with a valid signature is stored, even if it does not count yet, because the documents
that define the voters may arrive later. `peer.voting.tally` decides who may vote and what was
agreed.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import NamedTuple

from peer.storage.database import Store
from soma_protocol.errors import RuleError
from soma_protocol.messages import Certificate, Item, Proposal, Vote, item_hash
from soma_protocol.voting import Choice, SignedBallot, Slot, get_choice, get_slot, verify_vote

MAX_CERTIFICATE_BODIES = 3  # Per key; older certificates lose their body.


class StoredProposal(NamedTuple):
    """A proposal to set a shared key to a value.

    Attributes:
        hash: The hash of the proposal item.
        id: The id of the proposal item.
        author: The proposer's full address.
        key: The key to set.
        roster: The number of the roster whose members vote.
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


class StoredCertificate(NamedTuple):
    """A verified proof that a quorum agreed on a value.

    Attributes:
        item: The id of the item that contained it.
        slot: The key, roster and version that were voted on.
        choice: The winning proposal.
        data: The certificate's encoded body, or None for an old or a regional one.
        day: The home's age in days when it was last published.
    """

    item: str
    slot: Slot
    choice: Choice
    data: bytes | None
    day: int


_SELECT_PROPOSALS = "SELECT hash, id, author, key, roster, version, value, reason, at FROM proposal"
_MATCH_SLOT = "key = ? AND roster = ? AND roster_hash = ? AND version = ?"


class VoteStore(Store):
    """Proposals, ballots, and certificates (proofs that a quorum agreed on a value).

    Writes require a transaction.
    """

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

    def list_versions(self, key: str, roster: int, members: str) -> list[int]:
        """Return the sorted versions of a key for which ballots were cast.

        Args:
            key: The key voted on.
            roster: The roster's number.
            members: The roster's digest.
        """
        rows = self._db.read_cached(
            "SELECT DISTINCT version FROM ballot WHERE key = ? AND roster = ? AND roster_hash = ?"
            " ORDER BY version",
            key,
            roster,
            members,
        )
        return [row[0] for row in rows]

    # Certificates.

    def add_unverified_certificate(
        self, item_id: str, slot: Slot, choice: Choice, day: int
    ) -> None:
        """Queue a certificate (a claimed proof that a quorum agreed on a value) for verification.

        Args:
            item_id: The item that contains the certificate.
            slot: The voting round that it claims was decided.
            choice: The proposal that it claims won.
            day: The home's age in days.
        """
        self._db.write(
            "INSERT OR IGNORE INTO certificate VALUES (?, 0, ?, ?, ?, ?, ?, ?, NULL, ?)",
            item_id,
            *slot,
            *choice,
            day,
        )

    def _touch_certificate(self, slot: Slot, choice: Choice, day: int) -> int:
        return self._db.write(
            f"UPDATE certificate SET day = ? WHERE verified AND {_MATCH_SLOT} AND proposal = ?"
            " AND value = ?",
            day,
            *slot,
            *choice,
        )

    def list_unverified_certificates(
        self, key: str, rosters: Collection[int]
    ) -> list[tuple[str, int]]:
        """Return (item id, roster) for the unverified vote results (certificates) on a key.

        Only certificates for one of `rosters` are returned, oldest version first.
        """
        rows = self._db.read_cached(
            "SELECT item, roster FROM certificate WHERE NOT verified AND key = ?"
            " ORDER BY roster, version, item",
            key,
        )
        return [(item, roster) for item, roster in rows if roster in rosters]

    def delete_unverified_certificate(self, item_id: str) -> None:
        """Remove a claimed vote result (certificate) from the verification queue."""
        self._db.write("DELETE FROM certificate WHERE item = ? AND NOT verified", item_id)

    def accept_certificate(
        self, item_id: str, slot: Slot, choice: Choice, data: bytes, day: int
    ) -> None:
        """Store a verified vote result (certificate), and delete its key's earlier ballots.

        Args:
            item_id: The item that contains the certificate.
            slot: The voting round that was decided.
            choice: The winning proposal.
            data: The certificate's encoded body.
            day: The home's age in days.
        """
        self.delete_unverified_certificate(item_id)
        if self._touch_certificate(slot, choice, day):
            return
        self._db.write(
            "INSERT INTO certificate VALUES (?, 1, ?, ?, ?, ?, ?, ?, ?, ?)",
            item_id,
            *slot,
            *choice,
            data,
            day,
        )
        self._db.write(
            "DELETE FROM ballot WHERE key = ? AND roster = ? AND roster_hash = ? AND version < ?",
            *slot,
        )
        self._db.write(
            "UPDATE certificate SET data = NULL WHERE verified AND key = ?1 AND item NOT IN"
            " (SELECT item FROM certificate WHERE verified AND key = ?1 AND data IS NOT NULL"
            " ORDER BY roster DESC, version DESC LIMIT ?2)",
            slot.key,
            MAX_CERTIFICATE_BODIES,
        )

    def add_regional_result(self, proposal: StoredProposal, slot: Slot) -> None:
        """Record that a region's clusters have agreed, as a certificate without a body."""
        self._db.write(
            "INSERT OR IGNORE INTO certificate VALUES (?, 1, ?, ?, ?, ?, ?, ?, NULL, 0)",
            proposal.id,
            *slot,
            *proposal.choice,
        )

    def delete_regional_result(self, proposal_id: str) -> None:
        """Forget that a region's clusters have agreed on a proposal. Its ballots stay."""
        self._db.write("DELETE FROM certificate WHERE item = ?", proposal_id)

    def list_certificates(self) -> list[StoredCertificate]:
        """Return the verified proofs of vote results (certificates), sorted by voting round."""
        rows = self._db.read_cached(
            "SELECT item, key, roster, roster_hash, version, proposal, value, data, day"
            " FROM certificate WHERE verified ORDER BY key, roster, roster_hash, version,"
            " proposal, value"
        )
        return [
            StoredCertificate(row[0], Slot(*row[1:5]), Choice(*row[5:7]), *row[7:]) for row in rows
        ]

    def mark_republished(self, item_id: str, day: int) -> None:
        """Record the home's age in days when a vote result (certificate) was published again."""
        self._db.write("UPDATE certificate SET day = ? WHERE item = ?", day, item_id)


def to_stored_proposal(item: Item) -> StoredProposal:
    """Convert an item whose body is a proposal."""
    body = item.body
    assert isinstance(body, Proposal)
    fields = (body.key, body.roster, body.version, body.value, body.reason)
    return StoredProposal(item_hash(item.data), item.id, item.head.author, *fields, item.head.at)


def find_vote_error(item: Item, network: str) -> str | None:
    """Return the reason why an item is not a valid proposal, vote or certificate, or None.

    A certificate is the proof that a quorum voted for a proposal.
    """
    if isinstance(item.body, Vote):
        try:
            verify_vote(item.body, network)
        except RuleError as error:
            return str(error)
    elif not isinstance(item.body, Proposal | Certificate):
        return "the item is not a proposal, vote or certificate"
    return None


def store_vote(votes: VoteStore, item: Item, network: str, day: int) -> None:
    """Store a proposal, vote or proof of a result (certificate) that passed `find_vote_error`.

    This is idempotent.

    Args:
        votes: The home's store.
        item: The item to store.
        network: The id of the local network.
        day: The home's age in days.
    """
    body = item.body
    if isinstance(body, Proposal):
        votes.add_proposal(to_stored_proposal(item))
    elif isinstance(body, Vote):
        votes.add_ballots([verify_vote(body, network)], item.id)
    elif isinstance(body, Certificate):
        votes.add_unverified_certificate(item.id, get_slot(body), get_choice(body), day)
