"""Queries over stored items for display: the inbox, threads, feeds and sent messages."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence

from peer.home.extension_points import list_hooks
from peer.home.storage.database import Store, make_placeholders
from peer.home.storage.hooks import StorageHooks
from soma_protocol import canonical
from soma_protocol.errors import NotFoundError, UsageError
from soma_protocol.records import NamedTuple, record

MIN_ID_CHARS = 4
# The state of a message that was sent within this home. It is stored once, as a received item.
_CITATION = '"insights":["'  # In an answer's data. Inside a text, the quotes would be escaped.
INTERNAL = "internal"
SOURCE_MARK = b'"source":{'  # In the data of a note that passes on a reply.


class Signer(NamedTuple):
    """A peer that has signed a message on its way, and when the next one received it (Unix ms)."""

    signer: str
    key: str
    received_at: int


@record
class StoredMessage:
    """A sent or received item with its delivery status. Times are wall-clock milliseconds.

    Attributes:
        row_id: The item's row id, or 0 for an item forwarded from another cluster.
        id: The item's id.
        is_local: 1 if the local peer wrote it.
        author: The author's full address.
        audience: The recipient's full address, or `all`.
        kind: The item's kind.
        thread: The id of its thread.
        auto: 1 if a handler wrote it rather than a user.
        depth: Its depth in a chain of automatic replies.
        understood: 1 if this version can parse its body.
        data: The encoded item.
        state: Its delivery or processing state; see the table `item`.
        stored_at: When it was written or received.
        processed_at: When it was processed here or, for an old outgoing item, acknowledged.
        read_at: When the user read it.
        seq: The sequence number of its page.
        delivered_at: When its outgoing page was written to the shared folder.
        acknowledged_at: When its outgoing page was acknowledged.
        refused: The rule under which the recipient rejected that page.
        key: The key that signed a received item; None for a local one.
        page_processed_at: When the recipient reported having processed that page.
        expired_at: When it expired undelivered.
        cancelled_at: When it was cancelled or dismissed.
    """

    row_id: int
    id: str
    is_local: int
    author: str
    audience: str
    kind: str
    thread: str
    auto: int
    depth: int
    understood: int
    data: bytes
    state: str
    stored_at: int
    processed_at: int | None
    read_at: int | None
    seq: int | None
    delivered_at: int | None
    acknowledged_at: int | None
    refused: str | None
    key: str | None
    page_processed_at: int | None
    expired_at: int | None
    cancelled_at: int | None

    @property
    def has_content(self) -> bool:
        """Whether `data` is still a whole item. Cancelling or erasing leaves a stub."""
        return self.state not in ("cancelled", "erased")

    @property
    def agent(self) -> str:
        """The agent that wrote the item for its author, or "" if none did."""
        return str(canonical.decode(self.data).get("agent") or "") if self.has_content else ""

    @property
    def from_person(self) -> str:
        """The invited person for whom its author claims to have signed it, or ""."""
        return self._read_person("from_person")

    @property
    def to_person(self) -> str:
        """The invited person for whom it is meant, or ""."""
        return self._read_person("to_person")

    def _read_person(self, field: str) -> str:
        has_field = b'_person":"' in self.data and self.has_content  # Decoding is slow.
        return str(canonical.decode(self.data).get(field) or "") if has_field else ""

    @property
    def sender(self) -> str:
        """The invited person who wrote it, or else its author. Only the latter has an `@`."""
        return self.from_person or self.author

    @property
    def recipient(self) -> str:
        """The invited person for whom it is meant, or else its audience."""
        return self.to_person or self.audience

    @property
    def is_match(self) -> bool:
        """Whether it is an automatic answer that only quotes a similar insight (ASKED-130)."""
        return bool(self.auto) and self.kind == "answer" and _CITATION.encode() in self.data

    @property
    def is_restricted(self) -> bool:
        """Whether it is knowledge for some readers only, which travels in direct messages."""
        is_outside_feed = self.audience == "all" and self.row_id > 0 and self.seq is None
        return is_outside_feed and b'"restriction":{' in self.data

    @property
    def is_mirrored(self) -> bool:
        """Whether it is mail to another machine of the user; see `peer.bus.mail.shared_inbox`."""
        return self.key is not None and self.seq is None and self.audience != "all"

    @property
    def is_internal(self) -> bool:
        """Whether a session or the user of this home sent it to another of them."""
        return self.state == INTERNAL

    def is_addressed_to(self, address: str) -> bool:
        """Return whether the audience includes a peer, given by its full address.

        Any peer that knows the id can reply, but only a reply from the audience answers it.
        """
        return self.audience in ("all", "restricted", address)


_MESSAGE_COLUMNS = (
    "item.row_id, item.id, item.is_local, item.author, item.audience, item.kind, item.thread,"
    " item.auto, item.depth, item.understood, item.data, item.state, item.stored_at,"
    " item.processed_at, item.read_at, item.seq, outgoing_page.delivered_at,"
    " outgoing_page.acknowledged_at, outgoing_page.refused, incoming_stream.key,"
    " outgoing_page.processed_at, item.expired_at, item.cancelled_at FROM item"
    " LEFT JOIN outgoing_page ON item.is_local = 1 AND outgoing_page.epoch = item.epoch"
    " AND outgoing_page.audience = item.audience AND outgoing_page.seq = item.seq"
    " LEFT JOIN incoming_stream ON incoming_stream.row_id = item.stream_row_id"
)
# An item from another cluster is inside a relay in its bridge's feed, and counts as published.
_FORWARDED_COLUMNS = (
    "0, node.id, 0, node.author, node.audience, node.kind, node.id, 0, 0, 1, node.data,"
    " 'processed', relay.stored_at, relay.processed_at, NULL, NULL, NULL, NULL, NULL,"
    " forwarded_item.key, NULL, NULL, NULL FROM forwarded_item JOIN node"
    " ON node.id = forwarded_item.id JOIN item AS relay ON relay.id = forwarded_item.relay"
)
# The kinds of `soma_protocol.messages` that people read. No other is shown as mail (ITEM-4).
MAIL_KINDS_SQL = (
    "'note', 'question', 'research', 'answer', 'insight', 'alert', 'endorsement',"
    " 'dispute', 'retraction', 'erasure', 'escalation', 'request'"
)
# The inbox holds direct messages and manual broadcasts. Escalations appear only in a steward's
# mailbox, and only the latest per topic. Shared knowledge is shown by `peer knowledge search`.
IN_INBOX_SQL = (
    "item.is_local = 0 AND (item.audience <> 'all'"
    " OR (item.auto = 0 AND item.kind IN ('note', 'question', 'alert')))"
    f" AND item.kind IN ({MAIL_KINDS_SQL})"
    " AND (item.kind NOT IN ('escalation', 'request')"
    " OR item.id IN (SELECT item FROM received_escalation))"
)
IS_MIRRORED_SQL = "(item.stream_row_id IS NOT NULL AND item.seq IS NULL AND item.audience <> 'all')"
_PUBLISHED = (
    "item.audience = 'all' AND item.state NOT IN ('held', 'dropped') AND item.kind <> 'relay'"
)


def _build_inbox_condition(include_read: bool, row_ids: list[int] | None) -> str:
    condition = IN_INBOX_SQL if include_read else f"{IN_INBOX_SQL} AND item.read_at IS NULL"
    if row_ids is None:
        return condition
    return f"{condition} AND item.row_id IN ({', '.join(f'{row_id:d}' for row_id in row_ids)})"


def _build_conversation_condition(excluded: Sequence[str]) -> str:
    """Select the inbox and the user's mail. The query takes the `excluded` addresses twice."""
    places = make_placeholders(excluded)
    return (
        f"item.author NOT IN ({places}) AND item.audience NOT IN ({places})"
        f" AND item.state <> 'cancelled' AND (({IN_INBOX_SQL})"
        f" OR (+item.is_local = 1 AND item.auto = 0 AND item.kind IN ({MAIL_KINDS_SQL})"
        " AND (item.audience <> 'all' OR item.kind IN ('note', 'question', 'alert'))))"
    )


class MessageStore(Store):
    """Read access to sent and received items. The only write is marking them as read."""

    def list_inbox(
        self, *, include_read: bool, limit: int = -1, row_ids: list[int] | None = None
    ) -> list[StoredMessage]:
        """Return the direct messages and broadcasts in the inbox, oldest first.

        Args:
            include_read: Whether to include messages that have been read.
            limit: Return only this many of the newest, or all if -1.
            row_ids: If given, consider only these items.
        """
        where = _build_inbox_condition(include_read, row_ids)
        return self._select_visible(f"{where} ORDER BY item.row_id DESC LIMIT ?", limit)[::-1]

    def list_unread_from(self, authors: Sequence[str], max_items: int) -> list[StoredMessage]:
        """Return the newest unread direct messages from within this home or from some addresses."""
        return self._select_visible(
            f"{IN_INBOX_SQL} AND item.read_at IS NULL AND item.audience <> 'all'"
            f" AND (item.state = ? OR item.author IN ({make_placeholders(authors)}))"
            " ORDER BY item.row_id DESC LIMIT ?",
            INTERNAL,
            *authors,
            max_items,
        )

    def list_call_reports(self, texts: Sequence[str], *, include_read: bool) -> list[StoredMessage]:
        """Return the inbox's direct messages with calls and one of some texts, oldest first."""
        matches = " OR ".join("instr(item.data, ?)" for _ in texts)
        where = f"{_build_inbox_condition(include_read, None)} AND item.audience <> 'all'"
        where += f" AND instr(item.data, ?) AND ({matches})"
        values = [text.encode() for text in ('"calls":', *texts)]
        return self._select_visible(f"{where} ORDER BY item.row_id", *values)

    def list_unread_since(self, since_ms: int) -> list[StoredMessage]:
        """Return the inbox's unread messages from a wall-clock time on, oldest first."""
        where = f"{IN_INBOX_SQL} AND item.read_at IS NULL AND item.stored_at >= ?"
        return self._select_visible(f"{where} ORDER BY item.row_id", since_ms)

    def list_written_since(self, since_ms: int) -> list[StoredMessage]:
        """Return the local peer's mail from a wall-clock time on, oldest first."""
        return self._select_visible(
            "item.is_local = 1 AND item.stored_at > 0 AND item.stored_at >= ?"
            f" AND item.kind IN ({MAIL_KINDS_SQL}) ORDER BY item.stored_at, item.row_id",
            since_ms,
        )

    def list_received_for_people(self, since_ms: int, max_scanned: int) -> list[StoredMessage]:
        """Return the mail for invited people among the last items, from a wall-clock time on."""
        return self._select_visible(
            "item.row_id > (SELECT max(row_id) FROM item) - ? AND +item.is_local = 0"
            " AND item.stored_at >= ? AND instr(item.data, ?) ORDER BY item.row_id",
            max_scanned,
            since_ms,
            b'"to_person":"',
        )

    def list_unanswered(self, read_since_ms: int, max_items: int) -> list[StoredMessage]:
        """Return the direct questions that have no later reply and are not withdrawn, newest first.

        Args:
            read_since_ms: Messages that were read before this time are omitted.
            max_items: The maximum number of messages.
        """
        return self._select_visible(
            "item.is_local = 0 AND item.auto = 0 AND item.audience <> 'all'"
            " AND item.kind = 'question'"
            " AND (item.read_at IS NULL OR item.read_at >= ?) AND NOT EXISTS"
            " (SELECT 1 FROM item AS reply WHERE reply.thread = item.thread"
            " AND reply.thread <> reply.id AND reply.row_id > item.row_id"
            " AND (reply.is_local = 1 OR reply.state = 'internal')"
            " AND reply.state <> 'cancelled' AND (reply.auto = 0 OR (reply.kind = 'answer'"
            f" AND NOT instr(reply.data, CAST('{_CITATION}' AS BLOB)))))"
            " AND NOT EXISTS (SELECT 1 FROM inbox_mark"
            " WHERE inbox_mark.item = item.id AND is_answered)"
            " AND NOT EXISTS (SELECT 1 FROM item AS notice WHERE notice.thread = item.thread"
            " AND notice.thread <> notice.id AND notice.author = item.author AND notice.auto"
            " AND json_extract(CAST(notice.data AS TEXT), '$.re') = item.id"
            " AND json_extract(CAST(notice.data AS TEXT), '$.body.is_cancellation'))"
            " ORDER BY item.row_id DESC LIMIT ?",
            read_since_ms,
            max_items,
        )

    def list_open_alerts(
        self, severities: Sequence[str], *, include_direct: bool = False
    ) -> list[tuple[str, str]]:
        """Return the id and text of each unresolved alert of the local peer, oldest first."""
        audience = "" if include_direct else " AND audience = 'all'"
        rows = self._db.read(
            "SELECT id, json_extract(CAST(data AS TEXT), '$.body.text') FROM item"
            f" WHERE is_local = 1{audience} AND kind = 'alert'"
            " AND state IN ('held', 'waiting', 'paged') AND thread = id"
            " AND json_extract(CAST(data AS TEXT), '$.body.severity')"
            f" IN ({make_placeholders(severities)}) AND NOT EXISTS"
            " (SELECT 1 FROM item AS later WHERE later.thread = item.id"
            " AND later.thread <> later.id AND later.is_local = 1 AND later.kind = 'alert'"
            " AND json_extract(CAST(later.data AS TEXT), '$.body.severity') = 'info')"
            " ORDER BY +row_id",
            *severities,
        )
        return [(item_id, text) for item_id, text in rows]

    def list_recently_published(self, max_items: int, window: int) -> list[StoredMessage]:
        """Return up to `max_items` published items among the last `window` stored, newest first."""
        where = f"{_PUBLISHED} AND item.row_id > (SELECT max(row_id) FROM item) - ?"
        return self._select_visible(f"{where} ORDER BY item.row_id DESC LIMIT ?", window, max_items)

    def list_published(self, author: str | None, max_items: int) -> list[StoredMessage]:
        """Return the items published by an author, or by anyone if it is None, newest first."""
        if author is None:
            return self._select_visible(
                f"{_PUBLISHED} ORDER BY item.row_id DESC LIMIT ?", max_items
            )
        return self._select_visible(
            f"{_PUBLISHED} AND item.author = ? ORDER BY item.row_id DESC LIMIT ?", author, max_items
        )

    def list_sent(self, max_items: int) -> list[StoredMessage]:
        """Return the direct messages that the user sent, without automatic ones, newest first."""
        return self._select_visible(
            "item.is_local = 1 AND item.auto = 0 AND item.audience <> 'all'"
            " ORDER BY item.row_id DESC LIMIT ?",
            max_items,
        )

    def list_threads(
        self, start: int, limit: int, excluded: Sequence[str]
    ) -> list[tuple[str, int, int]]:
        """Return the threads of the inbox and of the user's mail from an index on, latest first.

        Mail from and to the `excluded` addresses is left out.

        Returns:
            The id of each thread, the number of its unread messages, and the number of all threads.
        """
        return self._db.read(
            "SELECT thread, sum(is_local = 0 AND read_at IS NULL), count(*) OVER () FROM item"
            f" WHERE {_build_conversation_condition(excluded)}"
            " GROUP BY +thread ORDER BY max(row_id) DESC LIMIT ? OFFSET ?",
            *excluded,
            *excluded,
            limit,
            start,
        )

    def list_latest(
        self, thread: str, max_items: int, excluded: Sequence[str]
    ) -> list[StoredMessage]:
        """Return the messages of one of `list_threads`, newest first."""
        return self._select(
            "item.row_id IN (SELECT row_id FROM item WHERE id = ? UNION ALL SELECT row_id"
            " FROM item WHERE thread = ? AND thread <> id) AND +item.thread = ?"
            f" AND {_build_conversation_condition(excluded)} ORDER BY item.row_id DESC LIMIT ?",
            thread,
            thread,
            thread,
            *excluded,
            *excluded,
            max_items,
        )

    def is_pruned(self, message: StoredMessage) -> bool:
        """Return whether a sent message was in a page that is too old to be stored."""
        return message.state == "paged" and not self._db.read_int(
            "SELECT count(*) FROM item JOIN outgoing_page USING (epoch, audience, seq)"
            " WHERE item.row_id = ?",
            message.row_id,
        )

    def has_reply(self, message: StoredMessage) -> bool:
        """Return whether the recipient of a sent message has replied to it."""
        row = self._db.read_one(
            "SELECT 1 FROM item WHERE thread = ? AND thread <> id AND row_id > ? AND +author = ?"
            " AND json_extract(CAST(data AS TEXT), '$.re') = ? LIMIT 1",
            message.thread,
            message.row_id,
            message.audience,
            message.id,
        )
        return row is not None

    def list_exchanged(
        self, addresses: Sequence[str], max_items: int, person: str = ""
    ) -> list[StoredMessage]:
        """Return the direct mail from and to some addresses, newest first.

        It is either the mail of an invited `person`, or all that concerns no such person.
        """
        return self._select_visible(
            "item.kind IN ('note', 'question', 'answer', 'alert') AND item.audience <> 'all'"
            " AND (instr(item.data, ?) > 0) = ?"
            " AND CASE WHEN item.is_local THEN item.audience ELSE item.author END"
            f" IN ({', '.join('?' * len(addresses))}) ORDER BY item.row_id DESC LIMIT ?",
            (f'_person":"{person}"' if person else '_person":"').encode(),
            bool(person),
            *addresses,
            max_items,
        )

    def list_thread(self, thread: str) -> list[StoredMessage]:
        """Return all items in a conversation, oldest first.

        A reply may name its parent as the thread instead of the first item, so such threads are
        merged. Each item is visited once, even if a peer forges a cycle.
        """
        root = thread
        seen = {thread}
        while (row := self._db.read_one("SELECT thread FROM item WHERE id = ?", root)) is not None:
            if row[0] in seen:
                break
            root = row[0]
            seen.add(root)
        messages = {message.id: message for message in self._select_visible("item.id = ?", root)}
        thread_ids = [root]
        for thread_id in thread_ids:
            for message in self._select_visible(
                "item.thread = ? AND item.thread <> item.id", thread_id
            ):
                if message.id not in messages:
                    messages[message.id] = message
                    thread_ids.append(message.id)
        return sorted(messages.values(), key=lambda message: message.row_id)

    def list_passed(self, question_id: str) -> list[StoredMessage]:
        """Return the notes in which a question's author passes on earlier answers, oldest first."""
        return self._select(
            "item.thread = ?1 AND item.thread <> item.id AND +item.kind = 'note'"
            " AND item.understood AND instr(item.data, ?2)"
            " AND +item.author = (SELECT author FROM item WHERE id = ?1) ORDER BY +item.row_id",
            question_id,
            SOURCE_MARK,
        )

    def find_with_replies(self, ids: Collection[str]) -> set[str]:
        """Return the ids that another item names as its thread."""
        rows = self._db.read(
            "SELECT value FROM json_each(?) WHERE EXISTS"
            " (SELECT 1 FROM item WHERE thread = value AND thread <> item.id)",
            canonical.encode(sorted(ids)).decode(),
        )
        return {item_id for (item_id,) in rows}

    def get_by_row_ids(self, row_ids: list[int]) -> list[StoredMessage]:
        """Return the items with these row ids, in the given order, skipping missing ones."""
        placeholders = ", ".join("?" * len(row_ids))
        messages = {
            message.row_id: message
            for message in self._select_visible(f"item.row_id IN ({placeholders})", *row_ids)
        }
        return [messages[row_id] for row_id in row_ids if row_id in messages]

    def get_many(self, ids: Iterable[str]) -> dict[str, StoredMessage]:
        """Return the items among some full ids that still have their content, by their id."""
        listed = canonical.encode(sorted(ids)).decode()
        messages = self._select_visible("item.id IN (SELECT value FROM json_each(?))", listed)
        return {each.id: each for each in messages if each.has_content and each.understood}

    def list_unacknowledged(self) -> list[StoredMessage]:
        """Return the outgoing messages that have no receipt or have expired, oldest first."""
        return self._select_visible(
            "item.is_local = 1 AND item.audience NOT IN ('all', item.author)"
            " AND item.row_id IN (SELECT row_id FROM item WHERE is_local = 1 AND state <> 'paged'"
            " AND state NOT IN ('dropped', 'unassigned') UNION SELECT item.row_id"
            " FROM outgoing_page CROSS JOIN item USING (epoch, audience, seq)"
            " WHERE is_local = 1 AND outgoing_page.acknowledged_at IS NULL) ORDER BY item.row_id"
        )

    def list_unpublished(self, kinds: Sequence[str]) -> list[StoredMessage]:
        """Return the local peer's held or queued publications of some kinds, newest first."""
        return self._select(
            f"+item.audience = 'all' AND +item.kind IN ({make_placeholders(kinds)})"
            " AND item.row_id IN (SELECT row_id FROM item WHERE is_local = 1 AND state <> 'paged'"
            " AND +state IN ('held', 'waiting') UNION SELECT item.row_id FROM outgoing_page"
            " CROSS JOIN item USING (epoch, audience, seq) WHERE is_local = 1 AND +state = 'paged'"
            " AND outgoing_page.audience = 'all' AND acknowledged_at IS NULL"
            " AND delivered_at IS NULL) ORDER BY item.row_id DESC",
            *kinds,
        )

    def count_inbox(self, *, include_read: bool = False, row_ids: list[int] | None = None) -> int:
        """Count the messages that `list_inbox` returns when it has no limit."""
        where = _build_inbox_condition(include_read, row_ids)
        return self._db.read_int(f"SELECT count(*) FROM item WHERE {where}")

    def get(self, prefix: str, *, cancelled: bool = False) -> StoredMessage:
        """Return the item whose id starts with a prefix.

        Args:
            prefix: At least `MIN_ID_CHARS` characters of the id.
            cancelled: Whether to accept a cancelled item, which has no content.

        Raises:
            NotFoundError: No item matches, or it was cancelled.
            UsageError: The prefix is too short or ambiguous.
        """
        if len(prefix) < MIN_ID_CHARS:
            raise UsageError(
                f"the id {prefix!r} is too short; give at least {MIN_ID_CHARS} characters"
            )
        upper_bound = prefix + "\x7f"
        matches = self._select(
            "item.id BETWEEN ? AND ? ORDER BY item.id LIMIT 3", prefix, upper_bound
        )
        matches += self._select_forwarded(prefix, upper_bound, {message.id for message in matches})
        if not matches:
            raise NotFoundError(
                f"no item with id {prefix}; list all messages with `peer inbox --all`"
            )
        if len(matches) > 1:
            raise UsageError(f"{prefix} matches several items; give more characters of the id")
        if matches[0].state == "cancelled" and not cancelled:
            short_id = matches[0].id[:8]
            raise NotFoundError(
                f"{short_id} was cancelled and its content deleted; see `peer message trace "
                f"{short_id}` for details"
            )
        return matches[0]

    def _select_forwarded(self, first: str, last: str, exclude: set[str]) -> list[StoredMessage]:
        where = (
            "forwarded_item.id BETWEEN ? AND ? GROUP BY forwarded_item.id"
            " ORDER BY forwarded_item.id LIMIT 3"
        )
        rows = self._db.read(f"SELECT {_FORWARDED_COLUMNS} WHERE {where}", first, last)
        return [
            message
            for message in (StoredMessage(*row) for row in rows)
            if message.id not in exclude
        ]

    def find_withheld(self, ids: Collection[str]) -> set[str]:
        """Return those of `ids` that await approval or were denied, cancelled or erased."""
        rows = self._db.read(
            "SELECT id FROM item WHERE id IN (SELECT value FROM json_each(?))"
            " AND +state IN ('held', 'dropped', 'cancelled', 'erased')",
            canonical.encode(sorted(ids)).decode(),
        )
        return {row[0] for row in rows}

    def list_signers(self, item_id: str) -> list[Signer]:
        """Return a received item's author, and each machine of the user that has passed it on."""
        row = self._db.read_one(
            "SELECT hops, incoming_stream.author, key, stored_at FROM item JOIN incoming_stream"
            " ON incoming_stream.row_id = item.stream_row_id WHERE id = ?",
            item_id,
        )
        if row is None:
            return []
        return [*(Signer(**hop) for hop in canonical.decode(row[0] or b"[]")), Signer(*row[1:])]

    def mark_read(self, row_ids: list[int], now_ms: int) -> None:
        """Mark messages as read. Must be called inside a transaction."""
        for hooks in list_hooks(StorageHooks):
            hooks.record_reads(self._db, row_ids, now_ms)
        self._db.write_many(
            "INSERT OR IGNORE INTO inbox_mark (item, is_answered, is_local) SELECT id, 0, 1"
            " FROM item WHERE row_id = ? AND read_at IS NULL"
            " AND EXISTS (SELECT 1 FROM key_value WHERE name = 'inbox_stamp')"
            " AND NOT EXISTS (SELECT 1 FROM key_value WHERE name = 'agent_config')",
            [(row_id,) for row_id in row_ids],
        )
        self._db.write_many(
            "UPDATE item SET read_at = ? WHERE row_id = ? AND read_at IS NULL",
            [(now_ms, row_id) for row_id in row_ids],
        )

    def _select_visible(self, where: str, *values: object) -> list[StoredMessage]:
        return self._select(
            "item.state <> 'cancelled'"
            " AND item.kind NOT IN ('relay', 'copies', 'sharing', 'approvals', 'decision',"
            " 'handled', 'handover', 'stopped', 'listing', 'signal', 'inbox')"
            f" AND {where}",
            *values,
        )

    def _select(self, where: str, *values: object) -> list[StoredMessage]:
        return [
            StoredMessage(*row)
            for row in self._db.read(f"SELECT {_MESSAGE_COLUMNS} WHERE {where}", *values)
        ]
