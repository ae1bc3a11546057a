"""Store the sessions of agent programs, and the messages that belong to them.

`peer.coding.sessions.runtime` gives these tables their meaning. Times are wall-clock
milliseconds.

A store that routes a message, records a wake-up or marks a message as read also adds an event for
`peer message trace`, in the same transaction.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Literal

from peer.home.storage.database import Store
from peer.home.storage.mail.message_events import READ, ROUTED
from peer.home.storage.mail.messages import IN_INBOX_SQL, IS_MIRRORED_SQL
from soma_protocol.records import NamedTuple

if TYPE_CHECKING:
    from soma_protocol.messages import ItemHead

SessionState = Literal["busy", "idle"]
StuckReason = Literal["", "waiting", "limited", "dead"]

# A mirrored message is left to the sessions of the machine to which it was sent.
_UNREAD = f"{IN_INBOX_SQL} AND item.read_at IS NULL AND NOT {IS_MIRRORED_SQL}"


class AgentSession(NamedTuple):
    """One interactive run of an agent program.

    Attributes:
        id: The row id, which is never reused and never 0.
        name: The part of its address after the slash. It is unique among the live sessions.
        program: The agent program, such as `claude`.
        instance: Identifies the run of the program, and survives a restart of the lock's holder.
        lock: The name of the file whose lock keeps the session alive.
        root: The top directory of its working tree, or its directory outside a repository.
        started_at: When it was first registered.
        active_at: When it last began or ended a turn, or called a tool.
        ended_at: When it was found to have ended, or None.
        handle: The program's own id for the conversation, or "" if unknown.
        repository: The repository's name, or "" outside a repository.
        root_commit: The repository's first commit, or "" if unknown.
        branch: The checked-out branch, or "" if there is none.
        state: Whether a turn is running.
        unattended: 1 if it bypasses permission prompts, 0 if it does not, or None if unknown.
        waker: The wake-up mechanism in use, or "" if there is none.
        waker_problem: Why a wake-up mechanism is missing or broken, or "".
        wake_depth: The depth of the messages that it sends now; 0 after a user's prompt.
        stuck: `waiting` at a dialog, `limited` at a usage limit, `dead` if it ended during a turn,
            or "".
        stuck_at: When it became stuck, or None.
        alert_at: When to notify the user of that, or None if the user need not act.
    """

    id: int
    name: str
    program: str
    instance: str
    lock: str
    root: str
    started_at: int
    active_at: int
    ended_at: int | None
    handle: str
    repository: str
    root_commit: str
    branch: str
    state: SessionState
    unattended: int | None
    waker: str
    waker_problem: str
    wake_depth: int
    stuck: StuckReason
    stuck_at: int | None
    alert_at: int | None


class RoutedMessage(NamedTuple):
    """An unread inbox message, with the facts that decide its routing and wake-up.

    Attributes:
        id: The item id.
        row_id: The item's row id.
        author: The author's full address.
        key: The key that signed it, or None if it did not arrive in a page.
        audience: The local peer's address, or `all`.
        state: The item's state, which is `internal` if it was sent within this home.
        kind: Its kind, or "" if its content is unavailable.
        to_session: The session that it names.
        from_session: The session that sent it, according to its author.
        repository: The sender's repository, according to its author.
        wake_depth: Its wake depth, according to its author.
        session_id: The session that it is assigned to, or None.
        shown_to: The session that has been shown its text, or None.
        sender_id: The local session that sent it, if it is internal.
        parent_audience: The audience of the item that it replies to, if the local peer wrote that.
        asker_id: The session that wrote that item, if an agent did.
        parent_wake_depth: The wake depth of that item, if an agent wrote it.
        is_from_turn: 1 if an agent's turn wrote it to a user's peer, according to its author.
    """

    id: str
    row_id: int
    author: str
    key: str | None
    audience: str
    state: str
    kind: str
    to_session: str | None
    from_session: str | None
    repository: str | None
    wake_depth: int
    session_id: int | None
    shown_to: int | None
    sender_id: int | None
    parent_audience: str | None
    asker_id: int | None
    parent_wake_depth: int | None
    is_from_turn: int

    @property
    def from_person(self) -> str:
        """Always "", because only agents name people. For a session, the signer is the sender."""
        return ""


_SELECT_SESSIONS = f"SELECT id, {', '.join(AgentSession._fields[1:])} FROM agent_session"


class AgentSessionStore(Store):
    """Sessions and the routing of their messages. Writes require a transaction."""

    def add(self, columns: Mapping[str, object]) -> int:
        """Store a session with the given fields of `AgentSession`, and return its id."""
        placeholders = ", ".join("?" * len(columns))
        return self._db.insert(
            f"INSERT INTO agent_session ({', '.join(columns)}) VALUES ({placeholders})",
            *columns.values(),
        )

    def update(self, session_id: int, columns: Mapping[str, object]) -> None:
        """Change the given fields of `AgentSession` for one session."""
        assignments = ", ".join(f"{name} = ?" for name in columns)
        self._db.write(
            f"UPDATE agent_session SET {assignments} WHERE id = ?", *columns.values(), session_id
        )

    def get(self, session_id: int) -> AgentSession | None:
        """Return a session, whether or not it has ended, or None if it is unknown."""
        return self._select_newest("id = ?", session_id)

    def find_by_name(self, name: str) -> AgentSession | None:
        """Return the session that used a name last, whether or not it has ended."""
        return self._select_newest("name = ?", name)

    def find_by_instance(self, program: str, instance: str) -> AgentSession | None:
        """Return the session of one run of a program, whether or not it has ended."""
        return self._select_newest("program = ? AND instance = ?", program, instance)

    def _select_newest(self, where: str, *values: object) -> AgentSession | None:
        order = "ended_at IS NULL DESC, ended_at DESC, id DESC"
        row = self._db.read_one(f"{_SELECT_SESSIONS} WHERE {where} ORDER BY {order}", *values)
        return None if row is None else AgentSession(*row)

    def list_by_root(self, root: str) -> list[AgentSession]:
        """Return the ended and then the open sessions of a working tree, each oldest first."""
        sql = f"{_SELECT_SESSIONS} WHERE root = ? ORDER BY ended_at IS NULL, id"
        return [AgentSession(*row) for row in self._db.read(sql, root)]

    def list_open(self) -> list[AgentSession]:
        """Return the sessions that are not marked as ended, oldest first. Some may have died."""
        rows = self._db.read_cached(f"{_SELECT_SESSIONS} WHERE ended_at IS NULL ORDER BY id")
        return [AgentSession(*row) for row in rows]

    def list_stuck(self) -> list[AgentSession]:
        """Return the stuck sessions that need the user, ended or not, oldest first."""
        rows = self._db.read_cached(f"{_SELECT_SESSIONS} WHERE alert_at IS NOT NULL ORDER BY id")
        return [AgentSession(*row) for row in rows]

    def list_alert_times(self, until_ms: int) -> list[int]:
        """Return the times up to `until_ms` at which notifications of stuck sessions fell due."""
        times = (session.alert_at for session in self.list_stuck())
        return [time_ms for time_ms in times if time_ms is not None and time_ms <= until_ms]

    def dismiss_alert(self, session_id: int) -> None:
        """Record that a session's work continues elsewhere, even if the session stays stuck."""
        self.update(session_id, {"alert_at": None})

    # Messages.

    def add_sent(self, item_id: str, session_id: int, wake_depth: int, is_question: bool) -> None:
        """Record that an agent sent an item, so that replies return to its session.

        Args:
            item_id: The item's id.
            session_id: The session, or 0 for an agent that is not a registered session.
            wake_depth: The item's wake depth.
            is_question: Whether the item asks for a reply.
        """
        self._db.write(
            "INSERT INTO agent_sent VALUES (?, ?, ?, ?)",
            item_id,
            session_id,
            is_question,
            wake_depth,
        )

    def get_sender_id(self, item_id: str) -> int | None:
        """Return the session that sent an item, 0 for another agent, or None for anyone else."""
        row = self._db.read_one("SELECT session_id FROM agent_sent WHERE item = ?", item_id)
        return None if row is None else int(row[0])

    def list_unindexed(self, max_items: int) -> list[int]:
        """Return the row ids of the oldest unread inbox messages that `index_message` lacks."""
        rows = self._db.read_cached(
            f"SELECT row_id FROM item WHERE {_UNREAD}"
            " AND NOT EXISTS (SELECT 1 FROM agent_inbox WHERE agent_inbox.item = item.id)"
            " ORDER BY row_id LIMIT ?",
            max_items,
        )
        return [row[0] for row in rows]

    def index_message(
        self, item_id: str, head: ItemHead | None, *, is_from_turn: bool = False
    ) -> None:
        """Store the routing fields of a message's head, which is None if unreadable.

        A turn cannot choose a session, so the one that it names is left out.
        """
        if head is None:
            self._db.write("INSERT OR IGNORE INTO agent_inbox (item) VALUES (?)", item_id)
            return
        self._db.write(
            "INSERT OR IGNORE INTO agent_inbox"
            " (item, kind, re, to_session, from_session, repository, wake_depth, is_from_turn)"
            " VALUES (?, ?, ?, ?, ?, ?, ?, ?)",
            item_id,
            head.kind,
            head.re,
            None if is_from_turn else head.to_session,
            head.from_session,
            head.repository,
            head.wake_depth or 0,
            is_from_turn,
        )

    def list_unread(self) -> list[RoutedMessage]:
        """Return the unread messages whose routing fields are stored, oldest first."""
        rows = self._db.read_cached(
            "SELECT item.id, item.row_id, item.author, incoming_stream.key, item.audience,"
            " item.state, route.kind, route.to_session, route.from_session,"
            " route.repository, route.wake_depth, route.session_id, route.shown_to,"
            " sender.session_id, parent.audience, asker.session_id,"
            " asker.wake_depth, route.is_from_turn FROM item CROSS JOIN agent_inbox AS route"
            " ON route.item = item.id LEFT JOIN incoming_stream"
            " ON incoming_stream.row_id = item.stream_row_id LEFT JOIN agent_sent AS sender"
            " ON sender.item = item.id LEFT JOIN item AS parent ON parent.id = route.re"
            " AND (parent.is_local = 1 OR parent.state = 'internal')"
            f" LEFT JOIN agent_sent AS asker ON asker.item = parent.id WHERE {_UNREAD}"
            " ORDER BY item.row_id"
        )
        return [RoutedMessage(*row) for row in rows]

    def list_first_replies(self) -> set[int]:
        """Return the row id of the recipient's first reply to each direct question of an agent.

        A message that names another session than the asking one does not count as a reply.
        """
        rows = self._db.read_cached(
            "SELECT min(item.row_id) FROM agent_inbox AS route"
            " CROSS JOIN agent_sent AS asker ON asker.item = route.re AND asker.is_question"
            " CROSS JOIN item ON item.id = route.item AND item.audience <> 'all'"
            " CROSS JOIN item AS question ON question.id = route.re"
            " AND question.audience = item.author WHERE route.to_session IS NULL"
            " OR route.to_session = (SELECT name FROM agent_session WHERE id = asker.session_id)"
            " GROUP BY route.re, item.author"
        )
        return {row[0] for row in rows}

    def list_read(self, session_id: int) -> list[int]:
        """Return the row ids of the read messages that were assigned to a session or to none."""
        rows = self._db.read(
            "SELECT row_id FROM item LEFT JOIN agent_inbox ON agent_inbox.item = item.id"
            " WHERE is_local = 0 AND read_at IS NOT NULL AND coalesce(session_id, ?1) = ?1",
            session_id,
        )
        return [row[0] for row in rows]

    def assign_messages(self, session_ids: Mapping[str, int | None], now_ms: int) -> None:
        """Assign each message, given by item id, to a session or to none."""
        self._db.write_many(
            "UPDATE agent_inbox SET session_id = ?, shown_to = NULL WHERE item = ?",
            [(session_id, item_id) for item_id, session_id in session_ids.items()],
        )
        events = SessionEventStore(self._db)
        for item_id, session_id in session_ids.items():
            if session_id is not None:
                events.add(item_id, ROUTED, session_id, now_ms)

    def unassign_unread(self, session_id: int) -> None:
        """Take a session's unread messages away from it."""
        self._db.write(
            "UPDATE agent_inbox SET session_id = NULL, shown_to = NULL WHERE session_id = ?"
            " AND EXISTS (SELECT 1 FROM item WHERE id = agent_inbox.item AND read_at IS NULL)",
            session_id,
        )

    def get_receiver_id(self, item_id: str) -> int | None:
        """Return the id of the session to which a message is assigned, or None."""
        row = self._db.read_one(
            "SELECT id FROM agent_inbox JOIN agent_session ON id = session_id WHERE item = ?",
            item_id,
        )
        return None if row is None else int(row[0])

    def mark_shown(self, item_ids: Iterable[str], session_id: int) -> None:
        """Record that a session was shown some messages, except those of other sessions."""
        self._db.write_many(
            "UPDATE agent_inbox SET shown_to = ?1 WHERE item = ?2 AND coalesce(session_id, 0) = ?1",
            [(session_id, item_id) for item_id in item_ids],
        )

    def prune(self, max_ended: int, kept_ids: Iterable[int] = ()) -> None:
        """Delete the rows about deleted items, and old sessions that nothing refers to.

        Args:
            max_ended: The number of most recently ended sessions to keep in any case.
            kept_ids: The sessions to which tasks refer.
        """
        for table in ("agent_sent", "agent_inbox"):
            self._db.write(f"DELETE FROM {table} WHERE item NOT IN (SELECT id FROM item)")
        self._db.write(
            "DELETE FROM agent_session WHERE ended_at IS NOT NULL"
            " AND id NOT IN (SELECT id FROM agent_session WHERE ended_at IS NOT NULL"
            " ORDER BY ended_at DESC, id DESC LIMIT ?)"
            " AND id NOT IN (SELECT session_id FROM agent_sent)"
            " AND id NOT IN (SELECT session_id FROM agent_inbox WHERE session_id IS NOT NULL)"
            f" AND id NOT IN ({', '.join(map(str, kept_ids))})",
            max_ended,
        )


class SessionEventStore(Store):
    """Adds the events of received messages. Writes require a transaction."""

    def add(self, item_id: str, event: str, session_id: int, now_ms: int, reason: str = "") -> None:
        """Record an event of a received message. An id that names no such message is ignored.

        Args:
            item_id: The message's id.
            event: One of `EVENT_TYPES`. It replaces an earlier one of this type and session.
            session_id: The session, or 0 if there is none.
            now_ms: The wall-clock time.
            reason: For `WITHHELD`, the code of the reason.
        """
        self._db.write(
            "INSERT OR REPLACE INTO message_event"
            " SELECT id, ?, coalesce((SELECT name FROM agent_session WHERE id = ?), ''), ?, ?,"
            " CASE WHEN audience NOT IN ('all', author) THEN author END,"
            " audience NOT IN ('all', author) FROM item WHERE id = ? AND is_local = 0",
            event,
            session_id,
            reason,
            now_ms,
            item_id,
        )

    def add_reads(self, row_ids: Iterable[int], now_ms: int) -> None:
        """Record that messages are being read, if they are unread and a session was involved."""
        for row_id in row_ids:
            row = self._db.read_one(
                "SELECT id, shown_to FROM item JOIN agent_inbox ON agent_inbox.item = id"
                " WHERE row_id = ? AND read_at IS NULL"
                " AND EXISTS (SELECT 1 FROM message_event WHERE message_event.item = id)",
                row_id,
            )
            if row is not None:
                self.add(row[0], READ, row[1] or 0, now_ms)
