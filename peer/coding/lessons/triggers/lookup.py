"""Maintain and search the index of triggers. It is updated by ticks and before a search."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from peer.coding.lessons.state_keys import TRIGGERS_INDEXED_ROW
from peer.coding.lessons.storage.triggers import TriggerStore
from peer.coding.lessons.triggers.derivation import derive_triggers
from peer.coding.lessons.triggers.probe import MAX_CANDIDATES, TriggerProbe, list_possible_keys
from peer.home.local_peer import LocalPeer
from peer.home.storage import Home
from peer.knowledge.storage.index import NodeFilter
from soma_protocol import canonical


class TriggerMatch(NamedTuple):
    """An insight that concerns a path or an error.

    Attributes:
        row_id: The row id of the insight's node.
        kind: `error`, `glob` for a declared path, or `citation` for a path in the text.
        pattern: The normalised error or glob that matched.
    """

    row_id: int
    kind: str
    pattern: str


def find_triggered(
    peer: LocalPeer, node_filter: NodeFilter, *, paths: Sequence[str] = (), error: str = ""
) -> list[TriggerMatch]:
    """Return one match for each triggered insight: errors first, then the most specific paths.

    Args:
        peer: The reader.
        node_filter: The insights to consider. The caller must still check that they are trusted.
        paths: The repository-relative paths that an agent reads or changes.
        error: The output of a failed tool call.
    """
    if not paths and not error:
        return []
    index_triggers(peer.home)
    probe = TriggerProbe(paths, error)
    rows = peer.home[TriggerStore].list_candidates(probe.encode_keys(), node_filter, MAX_CANDIDATES)
    matches = [
        TriggerMatch(row_id, kind, pattern)
        for row_id, kind, key, pattern, owner in rows
        if probe.matches(key, pattern, owner)
    ]
    best_matches: dict[int, TriggerMatch] = {}
    for match in sorted(matches, key=_rank_match):
        best_matches.setdefault(match.row_id, match)
    return list(best_matches.values())


def _rank_match(match: TriggerMatch) -> tuple[int, int, int]:
    name = match.pattern.removesuffix("/**").rpartition("/")[2]
    # A citation of a directory or an extension is the weakest evidence.
    ranks = [match.kind == "error", "." in name and "*" not in name, match.kind == "glob", True]
    return ranks.index(True), -sum(map(str.isalnum, match.pattern)), -match.row_id


def index_triggers(home: Home) -> None:
    """Index the triggers of the insights that have arrived since the last call."""
    cursor = TRIGGERS_INDEXED_ROW
    while home[TriggerStore].list_nodes_after(home.state.get(cursor), 1):
        with home.transaction(durable=False):
            # Read inside the transaction, so that text erased by another process is not indexed.
            nodes = home[TriggerStore].list_nodes_after(home.state.get(cursor))
            for row_id, kind, data in nodes:
                if kind == "insight":
                    _index_insight(home, row_id, data)
            if nodes:
                home.state.put(cursor, nodes[-1][0])


def _index_insight(home: Home, row_id: int, data: bytes) -> None:
    body = canonical.decode(data).get("body", {})
    declared = body.get("triggers") or {}
    for kind, pattern in derive_triggers(
        body.get("text", ""),
        declared.get("paths") or (),
        declared.get("errors") or (),
    ):
        home[TriggerStore].add(row_id, kind, pattern, list_possible_keys(kind, pattern))
