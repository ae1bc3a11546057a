"""The fast path of the hook that runs before every tool call of a connected agent.

It runs thousands of times a day, so it imports only SQLite and the terminal check. It never blocks
an agent. In any doubtful case, such as when a local steward has signed a document since the last
tick, the full `peer hook` command decides.
"""

from __future__ import annotations

import os
import sqlite3
import sys

from peer.platform.terminal import is_terminal

TYPE_CHECKING = False  # Importing `typing` takes as long as importing SQLite.
if TYPE_CHECKING:
    from collections.abc import Sequence

BEFORE_TOOL_EVENTS = ("PreToolUse", "BeforeTool")

# The hook can be skipped if a tick or a hook started a sync within the last minute,
# `governance.authorization` has recorded that no halt applies until a future time, and either the
# session was recorded as busy within five minutes or it belongs to a task, whose worker records
# that.
_CLEARANCE_QUERY = """
SELECT began,
    (SELECT max(value) FROM self WHERE name IN ('tick_began', 'hook_tick')) > now - 60000
    AND (SELECT value FROM self WHERE name = 'free_until') > now
    AND (? OR NOT EXISTS (SELECT 1 FROM self WHERE name = 'session'
        AND value NOT BETWEEN 'busy ' || (now - 300000) AND 'busy~'))
FROM (SELECT CAST(strftime('%s', 'now') AS INTEGER) * 1000 AS now,
             (SELECT value FROM self WHERE name = 'tick_began') AS began)
"""


def can_skip_hook(argv: Sequence[str]) -> bool:
    """Return whether an agent's tool call can proceed without the slower, full `peer hook` check.

    Args:
        argv: The arguments. Only `hook EVENT --home DIR --as ADDRESS`, as written by `peer
            connect`, can take the fast path.
    """
    if len(argv) != 6 or argv[1] not in BEFORE_TOOL_EVENTS:
        return False
    if (argv[2], argv[4]) != ("--home", "--as"):
        return False
    peers = os.path.join(argv[3], "peers")
    identity = argv[5].replace("@", ".")
    try:  # An identity's directory is named NAME.CLUSTER.NETWORK.
        [folder] = [
            name
            for name in os.listdir(peers)
            if identity in (name.partition(".")[0], name.rpartition(".")[0])
        ]
        path = os.path.join(peers, folder, "home.db")
        if not os.path.exists(path):
            return False
        database = sqlite3.connect(path, timeout=1)
        tick_started_ms, is_clear = database.execute(
            _CLEARANCE_QUERY, ("PEER_TASK" in os.environ,)
        ).fetchone()
        database.close()
        is_clear = is_clear and not _has_signed_since(
            tick_started_ms, argv[3], folder.rpartition(".")[2]
        )
    except (OSError, ValueError, sqlite3.Error):
        return False
    if is_clear:
        _drain_stdin()
    return bool(is_clear)


def _has_signed_since(since_ms: int, home: str, network: str) -> bool:
    """Return whether a steward in this home has stored a document for the network since then."""
    stewards = os.path.join(home, "stewards")
    if not os.path.exists(stewards):
        return False
    directories = [
        os.path.join(stewards, name, "documents")
        for name in os.listdir(stewards)
        if name.endswith(f".{network}")
    ]
    return any(
        os.stat(path).st_mtime * 1000 >= since_ms for path in directories if os.path.exists(path)
    )


def _drain_stdin() -> None:
    """Read stdin to its end, so that the caller does not get a broken pipe."""
    try:
        while not is_terminal(sys.stdin) and os.read(0, 65_536):
            pass
    except OSError:  # There may be no stdin.
        pass
