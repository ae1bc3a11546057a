"""Keep the record of an agent's changing calls, such as payments, beyond the agent (CALL-13).

Before a machine deletes or replaces the database of an agent or of its copy, the calls that may
have taken effect go to `former-calls/NAME.json` in the machine's identity directory. That file is
a list of objects, oldest first, and only its user deletes it. A damaged database is kept whole
beside it.
"""

from __future__ import annotations

import json
import os
from contextlib import closing
from pathlib import Path

from peer.agents.connections.store import CallStore, StoredCall
from peer.home.storage import open_home_in
from peer.home.storage.paths import DATABASE_FILE, make_private_folder, write_private
from peer.home.text import Row, format_timestamp
from soma_protocol.errors import DamagedHomeError, HomeError

_FOLDER = "former-calls"


def archive_calls(host_folder: str, name: str, folder: str) -> None:
    """Add the calls in a database to a machine's record of an agent. This can be repeated.

    Args:
        host_folder: The machine's identity directory.
        name: The agent's name.
        folder: Its identity directory, or that of its copy. The database may be missing or damaged.

    Raises:
        HomeError: The record cannot be read or written, so the database must stay.
    """
    if not os.path.exists(os.path.join(folder, DATABASE_FILE)):
        return
    try:
        with closing(open_home_in(folder)) as home:
            calls = home[CallStore].list_changed_since(0)
            rows = [_describe(call) for call in reversed(calls) if call.send_count]
    except DamagedHomeError, ArithmeticError, TypeError, ValueError:  # A copy's rows are untrusted.
        # SQLite's own tools can often recover the calls from such a file.
        make_private_folder(os.path.join(host_folder, _FOLDER))
        content = Path(folder, DATABASE_FILE).read_bytes()
        write_private(os.path.join(host_folder, _FOLDER, f"{name}.damaged.db"), content)
        return
    if rows:
        by_id = {row["id"]: row for row in (*load_former_calls(host_folder, name), *rows)}
        make_private_folder(os.path.join(host_folder, _FOLDER))
        text = json.dumps(list(by_id.values()), indent=1, default=str)
        write_private(_locate(host_folder, name), text.encode())


def load_former_calls(host_folder: str, name: str) -> list[Row]:
    """Return the archived calls of the agents that had a name, or raise `HomeError`."""
    path = _locate(host_folder, name)
    try:
        with open(path, "rb") as file:
            return list(json.load(file))
    except FileNotFoundError:
        return []
    except (OSError, ValueError) as error:
        raise HomeError(f"cannot read {path}", "repair that file, or move it away") from error


def _locate(host_folder: str, name: str) -> str:
    return os.path.join(host_folder, _FOLDER, f"{name}.json")


def _describe(call: StoredCall) -> Row:
    return {
        "id": call.id,
        "at": format_timestamp(call.changed_at),
        "connection": call.connection,
        "method": call.method,
        "path": call.path,
        "data": call.data,
        "outcome": call.outcome,
        "decision": call.decision,
        "status": call.status,
        "reply": call.reply if call.outcome != "denied" else "",
    }
