"""The fast path of the hook that runs for every tool call of a connected agent.

It runs thousands of times a day, so it imports little more than SQLite, which also parses its JSON
input. It never blocks or warns an agent. In any doubtful case, such as an insight about the call,
or a document that a local steward has signed and the peer lacks, the full `peer hook` command
decides.
"""

from __future__ import annotations

import io
import os
import sqlite3
import sys

from peer.coding.sessions.runtime import AFTER_TOOL_EVENTS
from peer.engines.edit_tools import BEFORE_TOOL_EVENTS, EDIT_EVENTS, list_edited_files
from peer.engines.home_guard import touches_home
from peer.platform.terminal import is_terminal

TYPE_CHECKING = False  # Importing `typing` takes as long as importing SQLite.
if TYPE_CHECKING:
    from collections.abc import Sequence

    from peer.coding.lessons.triggers.tool_calls import ToolOutcome

PROMPT_EVENTS = ("UserPromptSubmit", "BeforeAgent")
_NOW_MS = "(CAST(strftime('%s', 'now') AS INTEGER) * 1000)"

# The hook can be skipped if a tick started within the last minute,
# `governance.authorization` has recorded that no halt applies until a future time, and either the
# session was recorded as busy within five minutes or it belongs to a task, whose worker records
# that.
_CLEARANCE_QUERY = f"""
SELECT (SELECT value FROM key_value WHERE name = 'tick_started_at') > now - 60000
    AND (SELECT value FROM key_value WHERE name = 'no_halt_until') > now
    AND (? OR NOT EXISTS (SELECT 1 FROM key_value WHERE name = 'agent_lifecycle'
        AND value NOT BETWEEN 'busy ' || (now - 300000) AND 'busy~'))
FROM (SELECT {_NOW_MS} AS now)
"""
# Whether a document is stored or was voided, given the start of its hash and its path.
_DOCUMENT_QUERY = """
SELECT 1 FROM document WHERE hash BETWEEN ?1 AND ?1 || '~'
UNION ALL SELECT 1 FROM key_value WHERE name = 'void_document:' || ?2
"""
# Whether the full hook has nothing to record about the caller's session. A subagent, which
# has an `agent_id`, may run while its session is idle.
_SESSION_QUERY = f"""
SELECT (state = 'busy' OR ?) AND abs({_NOW_MS} - active_at) < 60000 AND stuck <> 'limited'
FROM agent_session WHERE ended_at IS NULL AND handle = ? AND handle <> ''
"""
_LEARNING_QUERY = f"SELECT {_NOW_MS} FROM key_value WHERE name = 'is_learning' AND value"
_FAILURE_QUERY = """
SELECT group_concat(commands) FROM lesson_cue WHERE conversation = ? AND state = 'failed'
"""
_TRIGGER_INDEX_QUERY = """
SELECT EXISTS (SELECT 1 FROM node_trigger), EXISTS (SELECT 1 FROM node WHERE kind = 'insight'
    AND row_id > coalesce((SELECT value FROM key_value WHERE name = 'triggers_indexed_row'), 0))
"""


def can_skip_hook(argv: Sequence[str]) -> bool:
    """Return whether an agent's tool call can proceed without the slower, full `peer hook` check.

    The hook's input can still be read from `sys.stdin` afterwards.

    Args:
        argv: The arguments. Only `hook EVENT --home DIR --as ADDRESS`, as written by `peer
            connect`, can take the fast path.
    """
    if len(argv) != 6 or argv[1] not in (*BEFORE_TOOL_EVENTS, *AFTER_TOOL_EVENTS):
        return False
    if (argv[2], argv[4]) != ("--home", "--as"):
        return False
    try:
        folder = _find_peer_folder(argv[3], argv[5])
        database = _open_database(folder)
        try:
            return _can_skip_call(database, argv[3], folder, argv[1])
        finally:
            database.close()
    except OSError, ValueError, sqlite3.Error:
        return False


def _can_skip_call(database: sqlite3.Connection, home: str, folder: str, event: str) -> bool:
    fields = _parse_object(database, read_input())
    arguments = _parse_object(database, fields.get("tool_input"))
    if event in BEFORE_TOOL_EVENTS and (
        not _is_cleared(database, home, folder)
        or touches_home(home, fields.get("tool_name"), arguments, fields.get("cwd"))
    ):
        return False
    if "PEER_TASK" in os.environ:  # The worker shows insights to a task's agent.
        return True
    error = ""
    if event in AFTER_TOOL_EVENTS:
        from peer.coding.lessons.triggers.tool_calls import read_outcome

        outcome = read_outcome(event, fields, arguments, fields.get("tool_response"))
        error = outcome.error
        if not _record_outcome(database, fields, outcome):
            return False
    if _may_trigger(database, event, fields, arguments, error):
        return False
    is_recorded = event in (*BEFORE_TOOL_EVENTS, *EDIT_EVENTS)
    return not is_recorded or _is_settled(database, event, fields, arguments)


def _record_outcome(
    database: sqlite3.Connection, fields: dict[str, object], outcome: ToolOutcome
) -> bool:
    """Record a failed command for a later lesson, and return False if a command is a repair."""
    if not outcome.command or not (now := database.execute(_LEARNING_QUERY).fetchone()):
        return True
    from peer.coding.lessons.learning.failures import (
        identify_conversation,
        is_retry,
        record_failure,
    )

    def write(sql: str, *values: object) -> None:
        database.execute(sql, values)

    conversation = identify_conversation(fields)
    if outcome.seems_failed:
        database.execute("PRAGMA synchronous = NORMAL")
        record_failure(write, conversation, outcome.command, outcome.output, now[0])
        return True
    [fingerprints] = database.execute(_FAILURE_QUERY, (conversation,)).fetchone()
    return not (fingerprints and is_retry(outcome.command, fingerprints))


def _may_trigger(
    database: sqlite3.Connection,
    event: str,
    fields: dict[str, object],
    arguments: dict[str, object],
    error: str,
) -> bool:
    """Return whether an insight may have to be shown for a tool call's paths or error."""
    has_triggers, is_outdated = database.execute(_TRIGGER_INDEX_QUERY).fetchone()
    if not has_triggers and not is_outdated:
        return False
    from peer.coding.sessions.hooks.tool_triggers import list_new_matches, split_by_working_tree

    def read(sql: str, *values: object) -> list[object]:
        return database.execute(sql, values).fetchall()

    return any(
        is_outdated or list_new_matches(read, fields, *tree)
        for tree in split_by_working_tree(event, fields, arguments, error)
    )


def _find_peer_folder(home: str, address: str) -> str:
    """Return the directory of a peer, or raise ValueError unless exactly one matches."""
    peers = os.path.join(home, "peers")
    identity = address.replace("@", ".")
    # An identity's directory is named NAME.CLUSTER.NETWORK.
    [name] = [
        name
        for name in os.listdir(peers)
        if identity in (name.partition(".")[0], name.rpartition(".")[0])
    ]
    return os.path.join(peers, name)


def _open_database(folder: str) -> sqlite3.Connection:
    with open(os.path.join(folder, "identity.json"), "rb") as file:
        if b'"format":5,' not in file.read():  # IDENTITY_FORMAT, without its costly import.
            raise ValueError("the database of an old home must not be opened")
    path = os.path.join(folder, "home.db")
    os.stat(path)  # SQLite would create a missing file.
    database = sqlite3.connect(path, timeout=1, isolation_level=None)
    # Even a reader checkpoints if it is the last to close.
    database.execute("PRAGMA fullfsync = ON")
    return database


def _is_cleared(database: sqlite3.Connection, home: str, folder: str) -> bool:
    """Return whether the peer has synced recently and is known not to be halted."""
    stewards = os.path.join(home, "stewards")
    for steward in os.listdir(stewards) if os.path.exists(stewards) else ():
        archive = os.path.join(stewards, steward, "documents")
        if steward.endswith(os.path.splitext(folder)[1]) and os.path.exists(archive):
            for name in (name for name in os.listdir(archive) if name.endswith(".json")):
                keys = (name.split(".")[-2], name.replace(".", "/", 1))
                if not database.execute(_DOCUMENT_QUERY, keys).fetchone():
                    return False
    # Storing a document deletes the clearance, so the clearance must be read last.
    return bool(database.execute(_CLEARANCE_QUERY, ("PEER_TASK" in os.environ,)).fetchone()[0])


def read_input() -> str:
    """Read stdin to its end, and replace it with a copy for the full hook."""
    chunks = []
    try:
        while not is_terminal(sys.stdin) and (chunk := os.read(0, 65_536)):
            chunks.append(chunk)
    except OSError:  # There may be no stdin.
        pass
    data = b"".join(chunks)
    sys.stdin = io.TextIOWrapper(io.BytesIO(data), encoding="utf-8", errors="replace")
    return data.decode(errors="replace").removeprefix("\ufeff")  # PowerShell may add this mark.


def _parse_object(database: sqlite3.Connection, text: object) -> dict[str, object]:
    """Parse one level of a JSON object. Nested objects remain text, except a tool's response."""
    rows = database.execute("SELECT key, value, type FROM json_each(?)", (text or "{}",)).fetchall()
    return {
        key: _parse_object(database, value) if (key, kind) == ("tool_response", "object") else value
        for key, value, kind in rows
    }


def _is_settled(
    database: sqlite3.Connection,
    event: str,
    fields: dict[str, object],
    arguments: dict[str, object],
) -> bool:
    """Return whether the full hook would neither record the session's state nor warn of an edit."""
    is_subagent = bool(fields.get("agent_id"))
    session = database.execute(_SESSION_QUERY, (is_subagent, fields.get("session_id"))).fetchone()
    if session and not session[0]:
        return False
    if event not in EDIT_EVENTS:
        return True
    files = list_edited_files(fields.get("tool_name"), arguments, fields.get("cwd"))
    if not files:
        return True
    from peer.coding.handoff.queries import OPEN_HANDOFFS

    return not any(database.execute(OPEN_HANDOFFS, (root,)).fetchone() for root, _ in files)
