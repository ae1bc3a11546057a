"""Tell cheaply whether a tool call matches a trigger that the selector has not evaluated yet.

Most matches lead to nothing, because the insight was shown already or belongs to another
repository. The full hook caches the matches that it has evaluated, and the fast hook skips
them for a few minutes, until the insight gains support, or until the context is lost.
"""

from __future__ import annotations

from peer.coding.lessons.triggers.tool_calls import group_named_paths
from peer.engines.edit_tools import EDIT_EVENTS, locate_file

TYPE_CHECKING = False  # Importing `typing` takes as long as importing SQLite.
if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence
    from typing import Any

MATCH_CACHE_MS = 10 * 60_000
OVERFLOW = "overflow"  # Stands for the triggers beyond the limit, and never counts as evaluated.

# A mark has the pattern's length in place of its text, which an erasure could not remove.
_CANDIDATE_QUERY = f"""
SELECT key, pattern, printf('%s %d %d %d', ?1, row_id, supporter_count, length(pattern)) AS mark
FROM node_trigger CROSS JOIN node ON row_id = node_row_id
WHERE key IN (SELECT value FROM json_each(?2)) AND NOT EXISTS (
    SELECT 1 FROM shown_insight WHERE conversation = ?3 AND digest = mark
        AND abs(strftime('%s', 'now') * 1000 - shown_at) < {MATCH_CACHE_MS})
LIMIT ?4
"""


def build_match_cache_key(payload: Mapping[str, object]) -> str:
    """Return the key in `shown_insight` for the cached matches of a session and its subagents."""
    return f"triggers {payload.get('session_id')!a}"


def split_by_working_tree(
    event: str, payload: Mapping[str, object], arguments: Mapping[str, object], error: str
) -> list[tuple[str, list[str], str]]:
    """Return the working trees that a tool call concerns, each with its paths and its error.

    The error belongs to the agent's own tree, which is "" outside a repository.
    """
    cwd = payload.get("cwd")
    tool = payload.get("tool_name")
    groups = group_named_paths(tool, arguments, cwd) if event in EDIT_EVENTS else {}
    trees = []
    if error:
        location = locate_file(f"{cwd}/file") if cwd and str(cwd).isprintable() else None
        root = location[0] if location else ""
        trees.append((root, groups.pop(root, []), error))
    return trees + [(root, paths, "") for root, paths in groups.items()]


def list_new_matches(
    read: Callable[..., Sequence[Any]],
    payload: Mapping[str, object],
    root: str,
    paths: Sequence[str],
    error: str,
) -> list[str]:
    """Return a mark for each match that has not been evaluated.

    Args:
        read: Runs a query with its parameters in the peer's database.
        payload: The hook's input.
        root: A working tree.
        paths: The paths in it that the call names.
        error: The call's error output.
    """
    from peer.coding.lessons.triggers.probe import MAX_CANDIDATES, TriggerProbe

    probe = TriggerProbe(paths, error)
    reader = ascii((root, payload.get("agent_id"), payload.get("conversation_id")))
    conversation = build_match_cache_key(payload)
    rows = read(_CANDIDATE_QUERY, reader, probe.encode_keys(), conversation, MAX_CANDIDATES)
    marks = [mark for key, pattern, mark in rows if probe.matches(key, pattern)]
    return [*marks, OVERFLOW] if len(rows) == MAX_CANDIDATES or probe.is_exhausted else marks
