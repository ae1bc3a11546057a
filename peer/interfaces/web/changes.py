"""The calls and the changes to files that the user's agents have made today."""

from __future__ import annotations

from contextlib import closing
from datetime import UTC, datetime
from functools import partial
from typing import NamedTuple

from peer.agents.board_rows import format_time
from peer.agents.connections.actions import list_recent_actions
from peer.agents.requests.records import TeamRecords
from peer.agents.snapshots.changes import load_changes
from peer.agents.turns.store import TurnStore
from peer.home.local_peer import LocalPeer
from peer.home.text import Row, format_count
from peer.platform.dates import convert_to_local_time
from soma_protocol import DAY_MS

_MAX_PATHS = 3


class Change(NamedTuple):
    """One changing call, or the files of one turn. Its texts are untrusted.

    Attributes:
        at: Its time in ISO 8601.
        agent: The name of the agent that made it.
        request: The id of its request, or "".
        outcome: A call's label, `undone` for files that were taken back, or else `done`.
        text: One line about it.
        is_call: Whether it is a call.
    """

    at: str
    agent: str
    request: str
    outcome: str
    text: str
    is_call: bool


def describe_changes(host: LocalPeer) -> Row:
    """Return the changes since local midnight as `rows`.

    Calls come before files, because an agent edits its notes in most turns, and then the newest.
    `count` is the number of those that may be in effect, and `gaps` names the unreadable agents.
    """
    now = convert_to_local_time(datetime.fromtimestamp(host.clock.wall_ms() / 1000, UTC))
    since_ms = int(now.replace(hour=0, minute=0, second=0, microsecond=0).timestamp() * 1000)
    changes, gaps = list[Change](), list[str]()
    with closing(TeamRecords(host)) as records:
        for name in records.agents:
            listed = records.read(name, partial(_list_changes, since_ms))
            changes += listed or ()
            if listed is None:
                gaps.append(name)
    changes.sort(key=lambda change: (change.is_call, change.at), reverse=True)
    return {
        "rows": changes,
        "count": sum(change.outcome not in ("refused", "undone") for change in changes),
        "gaps": [f"This machine has no readable records of {', '.join(gaps)}."] if gaps else [],
    }


def _list_changes(since_ms: int, agent: LocalPeer) -> list[Change]:
    changes = []
    for each in list_recent_actions(agent, since_ms):
        call = each.action
        text = f"{call.call} on {call.connection}" + f" · {call.arguments}" * bool(call.arguments)
        text += f" ({call.remark})" if call.remark else ""
        outcome = "no reply, repeat denied" if each.is_repeat_denied else call.outcome
        changes.append(Change(each.at, agent.name, str(each.request), outcome, text, True))
    # A turn that began yesterday may have ended today.
    for turn in agent.home[TurnStore].list_turns_since(since_ms - DAY_MS):
        if turn.changes and (at_ms := turn.ended_at or turn.started_at) >= since_ms:
            files = load_changes(turn)
            parts = [f"{each.change.replace('_', ' ')} {each.path}" for each in files.files]
            if (omitted := files.file_count - len(parts[:_MAX_PATHS])) > 0:
                parts[_MAX_PATHS:] = [format_count(omitted, "more file")]
            text = ", ".join(parts) or "may have changed files, but has no snapshot"
            outcome = "undone" if files.is_undone else "done"
            at = format_time(at_ms)
            changes.append(Change(at, agent.name, str(turn.request_id), outcome, text, False))
    return changes
