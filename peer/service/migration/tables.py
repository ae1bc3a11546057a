"""Give a database of version 0.5 the current schema, and convert the rows that every peer has.

Tables and indexes are created with the statements of a new database, so the two cannot differ.
"""

from __future__ import annotations

import os
from contextlib import closing

from peer.bus.delivery.agent_keys import describe_holder
from peer.home.item_kinds import load_stored_item
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.storage.database import SCHEMA_VERSION, Database, run_script
from peer.trust.governance.remote_members import get_remote_roster, store_proofs
from soma_protocol.governance.documents import is_below
from soma_protocol.governance.remote_roster import split_roster_chain
from soma_protocol.messages import PendingApprovals, parse_body

_SCRIPT_PATH = os.path.join(os.path.dirname(__file__), "from_0_5.sql")
# The tables whose columns have changed, with the values of the new ones that have no default.
_CHANGED_TABLES: dict[str, dict[str, str]] = {
    "approval": {},
    "lesson": {},
    "turn": {"journal_id": "id", "is_continuation": "0"},
    "turn_cause": {"reports_to_owner": "0", "is_served": "0"},
}


class OldDatabase(Database):
    """A database that is opened whatever its version is."""

    def _ensure_schema(self, version: int) -> None:
        """Leave the schema as it is."""

    def get_version(self) -> int:
        """Return the version of the schema."""
        return self.read_int("PRAGMA user_version")

    def is_current(self) -> bool:
        """Return whether it has the released schema. Unreleased ones have had the same number."""
        is_complete = _read_new_schema().keys() <= _read_schema(self).keys()
        return is_complete and self.get_version() == SCHEMA_VERSION

    def convert_schema(self) -> None:
        """Change the tables and indexes. Requires a transaction."""
        schema = _read_new_schema()
        if "lesson" in _read_schema(self):  # Its extension may be absent for now.
            self.write("ALTER TABLE lesson RENAME COLUMN needs_merge TO is_held")
        for table in sorted(_CHANGED_TABLES.keys() & schema.keys() & _read_schema(self).keys()):
            names = self.read("SELECT name FROM pragma_table_info(?)", table)
            columns = {name: name for (name,) in names} | _CHANGED_TABLES[table]
            self.write(f"ALTER TABLE {table} RENAME TO old_table")
            self.write(schema[table])
            self.write(
                f"INSERT INTO {table} ({', '.join(columns)})"
                f" SELECT {', '.join(columns.values())} FROM old_table"
            )
            self.write("DROP TABLE old_table")
        for name, sql in schema.items():
            if not self.read("SELECT 1 FROM sqlite_master WHERE name = ?", name):
                self.write(sql)
        run_script(self._connection, _SCRIPT_PATH)
        self.write(f"PRAGMA user_version = {SCHEMA_VERSION}")


def _read_schema(db: Database) -> dict[str, str]:
    return dict(db.read("SELECT name, sql FROM sqlite_master WHERE name NOT GLOB 'sqlite_*'"))


def _read_new_schema() -> dict[str, str]:
    with closing(Database(":memory:")) as db:
        return _read_schema(db)


def convert_rows(peer: LocalPeer) -> None:
    """Convert the state of mail and links, after the schema. Requires a transaction."""
    _split_roster_chains(peer)
    db = peer.home.db
    for (address,) in db.read("SELECT DISTINCT audience FROM outgoing_page"):
        peer.home.state.put(state_keys.AGENT_HOLDER[address], describe_holder(peer, address))
    # An upgraded machine sends its requests for approval only once. The other new kinds are
    # orders and results, which would be stale.
    sql = "SELECT row_id, data FROM item WHERE kind = ? AND state IN ('new', 'processed')"
    for row_id, data in db.read(sql, PendingApprovals.kind):
        if parse_body(load_stored_item(data, understood=False), PendingApprovals).body:
            db.write("UPDATE item SET understood = 1, state = 'new' WHERE row_id = ?", row_id)


def _split_roster_chains(peer: LocalPeer) -> None:
    state = peer.home.state
    prefix = state_keys.REMOTE_ROSTER.prefix
    chains = peer.home.db.read("SELECT name, value FROM key_value WHERE name GLOB ?", f"{prefix}*")
    peer.home.db.write("DELETE FROM key_value WHERE name GLOB ?", f"{prefix}*")
    for name, data in chains:
        cluster = name.removeprefix(prefix)
        store_proofs(peer.home, cluster, split_roster_chain(data))
        is_lower = is_below(cluster, peer.identity.cluster)
        if is_lower and (roster := get_remote_roster(peer, cluster)):
            count = sum(member.active for member in roster.members)
            state.put(state_keys.REMOTE_MEMBER_COUNT[cluster], count)
