"""Store the index of the paths and errors that insights concern (their triggers)."""

from __future__ import annotations

from collections.abc import Sequence

from peer.home.storage.database import Row, Store
from peer.knowledge.storage.index import NodeFilter

_BATCH = 200
_CROWDED_KEY_ROWS = 8
# Quotes inside a text are escaped, so a text cannot match.
_OWNER = """node.author || (instr(node.data, CAST('"auto":true' AS BLOB))
    OR instr(node.data, CAST('"agent":"' AS BLOB)))"""


class TriggerStore(Store):
    """The table `node_trigger`. Writes require a transaction."""

    def add(self, row_id: int, kind: str, pattern: str, keys: Sequence[str]) -> None:
        """Index a node's trigger under the first of its possible keys that few others have."""
        sql = f"SELECT 1 FROM node_trigger WHERE key = ? LIMIT 1 OFFSET {_CROWDED_KEY_ROWS}"
        key = next((key for key in keys if not self._db.read(sql, key)), keys[0])
        self._db.write(
            "INSERT OR IGNORE INTO node_trigger VALUES (?, ?, ?, ?)", key, row_id, kind, pattern
        )

    def list_nodes_after(self, row_id: int, max_nodes: int = _BATCH) -> list[Row]:
        """Return the row id, kind and data of the next nodes."""
        sql = "SELECT row_id, kind, data FROM node WHERE row_id > ? ORDER BY row_id LIMIT ?"
        return self._db.read(sql, row_id, max_nodes)

    def list_candidates(self, keys: str, node_filter: NodeFilter, max_rows: int) -> list[Row]:
        """Return the row id, kind, key, pattern and owner of the triggers with a JSON array's keys.

        An owner is a peer's user, or all of its agents. Owners and keys take turns, so that no
        flood of triggers displaces the others.
        """
        return self._db.read(
            f"SELECT node.row_id, node_trigger.kind, key, pattern, {_OWNER} FROM node_trigger"
            " CROSS JOIN node ON node.row_id = node_trigger.node_row_id"
            f" WHERE key IN (SELECT value FROM json_each(?)){node_filter.sql} ORDER BY row_number()"
            f" OVER (PARTITION BY {_OWNER}, key ORDER BY node.row_id DESC) LIMIT ?",
            keys,
            *node_filter.values,
            max_rows,
        )
