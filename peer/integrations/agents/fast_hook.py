"""Before each call of a tool: whether the home says at a glance that nothing keeps the agent.

This runs thousands of times a day, so it loads SQLite and nothing of ours. It never decides that an
agent is stopped: where it is not sure, as after anything that a steward of this home signed since
the last tick, the whole command `peer hook` looks.
"""

from __future__ import annotations

import os
import sqlite3

TYPE_CHECKING = False  # `typing` takes as long to import as SQLite
if TYPE_CHECKING:
    from collections.abc import Sequence

BEFORE_TOOL_EVENTS = ("PreToolUse", "BeforeTool")

# When the last sync began, by whichever wrote that, is no more than a minute ago; and what stewards
# have signed stops nobody up to a time that has not come (`governance.in_force.note_free`). And
# that a session is busy was noted within five minutes, or its worker tells of it (`hooks._became`).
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
    """Whether `hook EVENT --home DIR --as ADDRESS`, as `connect` writes it, has nothing to say."""
    if len(argv) != 6 or argv[1] not in BEFORE_TOOL_EVENTS:
        return False
    if (argv[2], argv[4]) != ("--home", "--as"):
        return False
    peers = os.path.join(argv[3], "peers")
    who = argv[5].replace("@", ".")
    try:  # a directory is called NAME.CLUSTER.NETWORK
        [folder] = [
            name
            for name in os.listdir(peers)
            if who in (name.partition(".")[0], name.rpartition(".")[0])
        ]
        path = os.path.join(peers, folder, "home.db")
        if not os.path.exists(path):
            return False
        database = sqlite3.connect(path, timeout=1)
        began, free = database.execute(_CLEARANCE_QUERY, ("PEER_TASK" in os.environ,)).fetchone()
        database.close()
        free = free and not _has_signed_since(began, argv[3], folder.rpartition(".")[2])
    except (OSError, ValueError, sqlite3.Error):
        return False
    if free:
        _drain_stdin()
    return bool(free)


def _has_signed_since(since_ms: int, home: str, network: str) -> bool:
    """Whether a steward of the home has kept a document of this network since then."""
    stewards = os.path.join(home, "stewards")
    if not os.path.exists(stewards):
        return False
    kept = [
        os.path.join(stewards, name, "documents")
        for name in os.listdir(stewards)
        if name.endswith(f".{network}")
    ]
    return any(os.stat(one).st_mtime * 1000 >= since_ms for one in kept if os.path.exists(one))


def _drain_stdin() -> None:
    """Whoever writes to a pipe that nobody reads gets an error."""
    try:
        while not os.isatty(0) and os.read(0, 65_536):
            pass
    except OSError:  # there may be no stdin
        pass
