"""Store the state of the exchange of commits and files with other peers.

The rules are in `peer.coding.tasks.transfer.artifacts` and
`peer.coding.tasks.transfer.commit_transfer`.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from typing import Literal, NamedTuple

from peer.home.storage.database import Store
from soma_protocol import wire
from soma_protocol.messages import Attachment

MAX_SHARED_COMMITS = 1_024  # Per channel. Only the most recently used ones are remembered.
_MAX_SMALL_BUNDLES = 64  # Per channel: unconfirmed bundles that are not reused.

CommitFlag = Literal["sent", "confirmed", "verified"]
CommitRole = Literal["root", "base", "change"]


class Channel(NamedTuple):
    """Another peer, and one repository of which it and the local peer exchange commits.

    Attributes:
        address: The other peer's full address.
        coordinator: The full address of the coordinator of the repository's tasks.
        submitter: The full address of the repository's owner.
        repository: The repository's id.
    """

    address: str
    coordinator: str
    submitter: str
    repository: str

    @property
    def key(self) -> str:
        """The channel as one string."""
        return " ".join(self)

    @classmethod
    def from_key(cls, key: str) -> Channel:
        """Return the channel with the given `key`."""
        return cls(*key.split(" "))


class PendingTransfer(NamedTuple):
    """A received message that has not been unpacked.

    Attributes:
        item: The message's id.
        sender: Its author's full address.
        purpose: A `peer.coding.tasks.transfer.artifacts.Purpose`, or a step of a recovery:
            `request` or `response`.
        channel: The channel of its commits, or None for a task without a repository.
        task: The task's ID, or "" in a recovery.
        term: The task's term when the message arrived.
        attempt: The task's attempt at that time.
        base: That attempt's base commit, or "".
        attachments: The message's attachments.
        row_id: The row id, once it is stored.
    """

    item: str
    sender: str
    purpose: str
    channel: Channel | None
    task: str = ""
    term: int = 0
    attempt: int = 0
    base: str = ""
    attachments: tuple[Attachment, ...] = ()
    row_id: int = 0


class SentBundle(NamedTuple):
    """A bundle whose delivery has not been confirmed.

    Attributes:
        heads: The commits that it delivers.
        parts: The attachments that hold it.
        is_reusable: Whether later messages list it again instead of repeating its objects.
        row_id: The row id, once it is stored.
    """

    heads: tuple[str, ...]
    parts: tuple[Attachment, ...]
    is_reusable: bool
    row_id: int = 0


class CommitClaim(NamedTuple):
    """A commit that another peer has named in a record, and that has not been verified.

    Attributes:
        commit: The commit's hash.
        role: `root` for the user's commit, `change` for a task's work, or `base` for either.
        channel: The channel over which the commit must have been exchanged.
    """

    commit: str
    role: CommitRole
    channel: Channel


class TransferError(NamedTuple):
    """The reason why attachments were refused. `is_fixable` if an agent can correct its work."""

    attempt: int
    reason: str
    is_fixable: bool = False


class TransferStore(Store):
    """The tables `transfer_*`. Writes require a transaction."""

    def add_pending(self, transfer: PendingTransfer) -> None:
        """Queue a received message for unpacking."""
        self._db.write(
            "INSERT INTO transfer_pending VALUES (NULL, ?, ?, ?, ?, ?, ?, ?, ?, ?)",
            transfer.item,
            transfer.sender,
            transfer.purpose,
            transfer.channel.key if transfer.channel else "",
            transfer.task,
            transfer.term,
            transfer.attempt,
            transfer.base,
            _dump_attachments(transfer.attachments),
        )

    def has_pending(self) -> bool:
        """Return whether a received message waits to be unpacked."""
        return bool(self._db.read_cached("SELECT 1 FROM transfer_pending LIMIT 1"))

    def list_pending(self) -> list[PendingTransfer]:
        """Return the messages that wait to be unpacked, oldest first."""
        rows = self._db.read("SELECT * FROM transfer_pending ORDER BY row_id")
        transfers = []
        for row_id, item, sender, purpose, key, *fields, attachments in rows:
            channel = Channel.from_key(key) if key else None
            values = (item, sender, purpose, channel, *fields, _load_attachments(attachments))
            transfers.append(PendingTransfer._make((*values, row_id)))
        return transfers

    def delete_pending(self, transfer: PendingTransfer) -> bool:
        """Remove a message from the queue. Return whether no other task needs its attachments."""
        self._db.write("DELETE FROM transfer_pending WHERE row_id = ?", transfer.row_id)
        return not self._db.read_one("SELECT 1 FROM transfer_pending WHERE item = ?", transfer.item)

    def flag_commits(
        self, channel: Channel, commits: Iterable[str], flag: CommitFlag | None
    ) -> None:
        """Record that commits were exchanged with a peer.

        Args:
            channel: The peer and the repository.
            commits: The hashes.
            flag: `sent` by the local peer, `confirmed` to be at the other peer, or `verified` as a
                change that the local peer may merge. None sets no flag.
        """
        sql = "SELECT coalesce(max(last_use), 0) + 1 FROM transfer_commit WHERE channel = ?"
        used = self._db.read(sql, channel.key)[0][0]
        column = flag or "sent"
        self._db.write_many(
            f"INSERT INTO transfer_commit (channel, hash, {column}, last_use) VALUES (?, ?, ?, ?)"
            f" ON CONFLICT DO UPDATE SET {column} = max({column}, excluded.{column}),"
            " last_use = excluded.last_use",
            [(channel.key, commit, flag is not None, used) for commit in commits],
        )
        self._db.write(
            "DELETE FROM transfer_commit WHERE channel = ?1 AND hash IN (SELECT hash FROM"
            " transfer_commit WHERE channel = ?1 ORDER BY last_use DESC LIMIT -1 OFFSET ?2)",
            channel.key,
            MAX_SHARED_COMMITS,
        )

    def list_commits(self, channel: Channel, flag: CommitFlag | None = None) -> set[str]:
        """Return the commits that were exchanged with a peer, or only those with a flag."""
        sql = f"SELECT hash FROM transfer_commit WHERE channel = ? AND {flag or 1}"
        return {row[0] for row in self._db.read(sql, channel.key)}

    def forget_confirmations(self, channel: Channel) -> None:
        """Assume that a peer has no commit of a repository."""
        self._db.write("UPDATE transfer_commit SET confirmed = 0 WHERE channel = ?", channel.key)
        self._db.write("DELETE FROM transfer_bundle WHERE channel = ?", channel.key)

    def add_bundle(self, channel: Channel, bundle: SentBundle) -> None:
        """Record a bundle that is about to be sent."""
        self._db.write(
            "INSERT INTO transfer_bundle VALUES (NULL, ?, ?, ?, ?)",
            channel.key,
            " ".join(bundle.heads),
            _dump_attachments(bundle.parts),
            bundle.is_reusable,
        )
        self._db.write(
            "DELETE FROM transfer_bundle WHERE row_id IN (SELECT row_id FROM transfer_bundle"
            " WHERE channel = ? AND NOT is_reusable ORDER BY row_id DESC LIMIT -1 OFFSET ?)",
            channel.key,
            _MAX_SMALL_BUNDLES,
        )

    def list_bundles(self, channel: Channel) -> list[SentBundle]:
        """Return the unconfirmed bundles for a peer, oldest first."""
        sql = (
            "SELECT heads, parts, is_reusable, row_id FROM transfer_bundle WHERE channel = ?"
            " ORDER BY row_id"
        )
        return [
            SentBundle(tuple(heads.split()), _load_attachments(parts), bool(reusable), row_id)
            for heads, parts, reusable, row_id in self._db.read(sql, channel.key)
        ]

    def delete_bundle(self, bundle: SentBundle) -> None:
        """Stop tracking a bundle."""
        self._db.write("DELETE FROM transfer_bundle WHERE row_id = ?", bundle.row_id)

    def is_acknowledged(self, address: str, attachment: Attachment) -> bool:
        """Return whether a peer has acknowledged a message with this attachment."""
        row = self._db.read_one(
            "SELECT 1 FROM attachment JOIN item ON item.id = attachment.item JOIN outgoing_page"
            " ON (outgoing_page.epoch, outgoing_page.audience, outgoing_page.seq)"
            " = (item.epoch, item.audience, item.seq)"
            " WHERE sha256 = ? AND item.is_local = 1 AND item.audience = ?"
            " AND acknowledged_at IS NOT NULL AND refused IS NULL AND expired_at IS NULL",
            attachment.sha256,
            address,
        )
        return row is not None

    def replace_claims(self, subject: str, claims: Sequence[CommitClaim]) -> None:
        """Set the unverified commits of the task or merge queue with the id `subject`."""
        self._db.write("DELETE FROM transfer_claim WHERE subject = ?", subject)
        self._db.write_many(
            "INSERT OR IGNORE INTO transfer_claim VALUES (?, ?, ?, ?)",
            [(subject, claim.commit, claim.role, claim.channel.key) for claim in claims],
        )

    def list_claims(self, subject: str) -> list[CommitClaim]:
        """Return the unverified commits of the task or merge queue with the id `subject`."""
        sql = "SELECT hash, role, channel FROM transfer_claim WHERE subject = ?"
        return [
            CommitClaim(commit, role, Channel.from_key(channel))
            for commit, role, channel in self._db.read(sql, subject)
        ]

    def delete_claims(self, subject: str, claims: Sequence[CommitClaim]) -> None:
        """Remove some of the claims of a task or merge queue."""
        self._db.write_many(
            "DELETE FROM transfer_claim WHERE (subject, hash, role, channel) = (?, ?, ?, ?)",
            [(subject, claim.commit, claim.role, claim.channel.key) for claim in claims],
        )

    def set_error(self, subject: str, error: TransferError | None) -> None:
        """Store or clear the latest refusal for a task's ID or a channel's key."""
        self._db.write("DELETE FROM transfer_error WHERE subject = ?", subject)
        if error is not None:
            self._db.write("INSERT INTO transfer_error VALUES (?, ?, ?, ?)", subject, *error)

    def find_error(self, subject: str) -> TransferError | None:
        """Return the latest refusal for a task's ID or a channel's key, or None."""
        sql = "SELECT attempt, reason, is_fixable FROM transfer_error WHERE subject = ?"
        row = self._db.read_one(sql, subject)
        return None if row is None else TransferError(row[0], row[1], bool(row[2]))

    def prune(self) -> None:
        """Forget deleted tasks and queues, and repositories that have no queue left.

        The other peer deletes its mirror at about the same time, so it needs the history again.
        """
        for table in ("transfer_commit", "transfer_bundle"):
            self._db.write(
                f"DELETE FROM {table} WHERE NOT EXISTS (SELECT 1 FROM merge_queue"
                " WHERE channel LIKE '% ' || json_extract(state, '$.repository'))"
            )
        for table in ("transfer_claim", "transfer_error"):
            self._db.write(
                f"DELETE FROM {table} WHERE subject NOT IN"
                " (SELECT id FROM task UNION ALL SELECT 'queue ' || id FROM merge_queue)"
            )


def name_queue_subject(queue_id: str) -> str:
    """Return the subject of a merge queue's claims. Another peer can give a task the queue's id."""
    return f"queue {queue_id}"


def _dump_attachments(attachments: Iterable[Attachment]) -> str:
    return json.dumps([wire.dump(attachment) for attachment in attachments])


def _load_attachments(text: str) -> tuple[Attachment, ...]:
    return tuple(Attachment(**fields) for fields in json.loads(text))
