"""Votes as they came: proposals, ballots, certificates, as far as their signatures hold.

Rules: everything that verifies is kept, whether it counts or not: who decides, and on what, stands
in documents that may come later. Writers stand inside a transaction. Not here: who may vote, and
what holds (`peer.voting.tally`).
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import TYPE_CHECKING, NamedTuple

from soma_protocol.errors import RuleError
from soma_protocol.messages import Certificate, Item, Proposal, Vote, item_hash
from soma_protocol.voting import Choice, SignedBallot, Slot, get_choice, get_slot, verify_vote

if TYPE_CHECKING:
    from peer.core.context import Context
    from peer.storage.database import Database

MAX_CERTIFICATE_BODIES = 3  # certificates of each key whose bytes are kept, the newest


class StoredProposal(NamedTuple):
    """A proposal; `author` is a full address, `at` its wall clock in ms."""

    hash: str
    id: str
    author: str
    key: str
    roster: int
    version: int
    value: str
    reason: str
    timestamp_ms: int

    @property
    def choice(self) -> Choice:
        """What a ballot for or against it names."""
        from soma_protocol.voting import Choice

        return Choice(self.hash, self.value)


class StoredCertificate(NamedTuple):
    """A certificate that was verified, and the item that brought it; `data`: its body's bytes."""

    item: str
    slot: Slot
    choice: Choice
    data: bytes | None
    day: int


_SELECT_PROPOSALS = (
    "SELECT hash, id, author, key, roster, version, value, because, at FROM proposal"
)
_MATCH_SLOT = "key = ? AND roster = ? AND members = ? AND version = ?"


class VoteStore:
    """The tables `proposal`, `ballot` and `certificate`."""

    def __init__(self, db: Database) -> None:
        self._db = db

    # ------------------------------------------------------------------------------- proposals

    def add_proposal(self, proposal: StoredProposal) -> None:
        """Keep a proposal."""
        self._db.write(
            "INSERT OR IGNORE INTO proposal VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)", *proposal
        )

    def list_proposals(self) -> list[StoredProposal]:
        """All proposals by key, roster, version and hash."""
        rows = self._db.read_cached(f"{_SELECT_PROPOSALS} ORDER BY key, roster, version, hash")
        return [StoredProposal(*row) for row in rows]

    def get_proposal(self, hash_or_id: str) -> StoredProposal | None:
        """The proposal that an item makes."""
        row = self._db.read_one(
            f"{_SELECT_PROPOSALS} WHERE hash = ? OR id = ?", hash_or_id, hash_or_id
        )
        return None if row is None else StoredProposal(*row)

    # --------------------------------------------------------------------------------- ballots

    def add_ballots(self, ballots: Iterable[SignedBallot], item_id: str) -> None:
        """Keep ballots that verified; of equal ones the first."""
        self._db.write_many(
            "INSERT OR IGNORE INTO ballot (key, roster, members, version, proposal, value, yes,"
            " voter, sig, item) VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?)",
            [(*b.slot, *b.choice, b.yes, b.voter, b.sig, item_id) for b in ballots],
        )

    def list_ballots(self, slot: Slot) -> list[SignedBallot]:
        """What was said in a slot, by whomever."""
        from soma_protocol.voting import Choice, SignedBallot

        rows = self._db.read_cached(
            f"SELECT proposal, value, yes, voter, sig FROM ballot WHERE {_MATCH_SLOT}", *slot
        )
        return [
            SignedBallot(slot, Choice(proposal, value), bool(yes), voter, sig)
            for proposal, value, yes, voter, sig in rows
        ]

    def get_ballot_item_id(self, ballot: SignedBallot) -> str | None:
        """The item that brought a ballot."""
        row = self._db.read_one(
            f"SELECT item FROM ballot WHERE {_MATCH_SLOT} AND voter = ? AND proposal = ? AND value = ?"
            " AND yes = ?",
            *(*ballot.slot, ballot.voter, *ballot.choice, ballot.yes),
        )
        return None if row is None else str(row[0])

    def list_versions(self, key: str, roster: int, members: str) -> list[int]:
        """The versions of a key in which a ballot was cast, ascending."""
        rows = self._db.read_cached(
            "SELECT DISTINCT version FROM ballot WHERE key = ? AND roster = ? AND members = ?"
            " ORDER BY version",
            *(key, roster, members),
        )
        return [row[0] for row in rows]

    # ---------------------------------------------------------------------------- certificates

    def add_unverified_certificate(
        self, item_id: str, slot: Slot, choice: Choice, day: int
    ) -> None:
        """An item claims that something was agreed on; that is to be verified."""
        self._db.write(
            "INSERT OR IGNORE INTO certificate VALUES (?, 0, ?, ?, ?, ?, ?, ?, NULL, ?)",
            *(item_id, *slot, *choice, day),
        )

    def _touch_certificate(self, slot: Slot, choice: Choice, day: int) -> int:
        return self._db.write(
            f"UPDATE certificate SET day = ? WHERE taken AND {_MATCH_SLOT} AND proposal = ?"
            " AND value = ?",
            *(day, *slot, *choice),
        )

    def list_unverified_certificates(
        self, key: str, rosters: Collection[int]
    ) -> list[tuple[str, int]]:
        """(item, roster) of what is claimed of a key and not verified yet, oldest version first."""
        rows = self._db.read_cached(
            "SELECT item, roster FROM certificate WHERE NOT taken AND key = ?"
            " ORDER BY roster, version, item",
            key,
        )
        return [(item, roster) for item, roster in rows if roster in rosters]

    def delete_unverified_certificate(self, item_id: str) -> None:
        """What an item claims was looked at, and needs no other look."""
        self._db.write("DELETE FROM certificate WHERE item = ? AND NOT taken", item_id)

    def accept_certificate(
        self, item_id: str, slot: Slot, choice: Choice, data: bytes, day: int
    ) -> None:
        """A certificate holds. Ballots of slots before are needed no more."""
        self.delete_unverified_certificate(item_id)
        if self._touch_certificate(slot, choice, day):
            return
        self._db.write(
            "INSERT INTO certificate VALUES (?, 1, ?, ?, ?, ?, ?, ?, ?, ?)",
            *(item_id, *slot, *choice, data, day),
        )
        self._db.write(
            "DELETE FROM ballot WHERE key = ? AND roster = ? AND members = ? AND version < ?",
            *slot,
        )
        self._db.write(
            "UPDATE certificate SET data = NULL WHERE taken AND key = ?1 AND item NOT IN"
            " (SELECT item FROM certificate WHERE taken AND key = ?1"
            " ORDER BY roster DESC, version DESC LIMIT ?2)",
            *(slot.key, MAX_CERTIFICATE_BODIES),
        )

    def list_certificates(self) -> list[StoredCertificate]:
        """Everything that was agreed on and verified, by slot."""
        from soma_protocol.voting import Choice, Slot

        rows = self._db.read_cached(
            "SELECT item, key, roster, members, version, proposal, value, data, day"
            " FROM certificate WHERE taken ORDER BY key, roster, members, version, proposal, value"
        )
        return [
            StoredCertificate(row[0], Slot(*row[1:5]), Choice(*row[5:7]), *row[7:]) for row in rows
        ]

    def mark_republished(self, item_id: str, day: int) -> None:
        """A certificate was offered again on this day."""
        self._db.write("UPDATE certificate SET day = ? WHERE item = ?", day, item_id)


def find_vote_error(peer: Context, item: Item) -> str | None:
    """Why an item says nothing in a vote, or None."""
    if isinstance(item.body, Vote):
        try:
            verify_vote(item.body, peer.identity.network)
        except RuleError as error:
            return str(error)
    elif not isinstance(item.body, Proposal | Certificate):
        return "it neither proposes nor votes"
    return None


def store_vote(peer: Context, item: Item) -> None:
    """Keep what an item without a fault says; saying it again changes nothing."""
    votes = peer.home.votes
    body = item.body
    if isinstance(body, Proposal):
        what = (body.key, body.roster, body.version, body.value, body.because)
        head = item.head
        votes.add_proposal(
            StoredProposal(item_hash(item.data), item.id, head.author, *what, head.at)
        )
    elif isinstance(body, Vote):
        votes.add_ballots([verify_vote(body, peer.identity.network)], item.id)
    elif isinstance(body, Certificate):
        day = peer.home.state.age_days
        votes.add_unverified_certificate(item.id, get_slot(body), get_choice(body), day)
