"""Rebuild the stored values that the current code computes, after the last step."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

from peer.agents.definition.config import decode_agent_config, save_agent_config
from peer.agents.definition.editing import keep_spare_definition
from peer.agents.replication.copies import MALFORMED_ROW_ERRORS, list_copy_folders
from peer.agents.replication.rows import RowStore
from peer.home.item_kinds import load_stored_item
from peer.home.storage import Home, open_home_in, paths, state_keys
from peer.service.migration.backups import set_aside_copy
from soma_protocol import canonical
from soma_protocol.messages import InboxUpdate, Listing, PendingApprovals, parse_body

# A machine that was upgraded earlier sends these only once. Its orders would be stale by now.
_KINDS_SENT_ONCE = (PendingApprovals, InboxUpdate, Listing)
_SELECT_UNREAD = (
    "SELECT row_id, data FROM item"
    " WHERE kind = ? AND NOT understood AND state IN ('new', 'processed')"
    " AND json_type(CAST(data AS TEXT), '$.salt') IS NOT NULL"  # A spent item is only a stub.
)


def rebuild_derived(folder: str) -> None:
    """Rebuild the values of a converted peer, and of its copies of agents. This can be repeated."""
    with closing(open_home_in(folder)) as home:
        with home.transaction():
            home.db.write("UPDATE neighbour SET digest = x''")  # Heartbeats are read again.
            _read_new_kinds(home)
            _restart_copies(home)
        if home.state.has(state_keys.AGENT_CONFIG):
            with keep_spare_definition(home), home.transaction():
                _derive_config(home)
    for copy_folder in list_copy_folders(folder):
        if Path(copy_folder, paths.DATABASE_FILE).exists():
            try:
                with closing(open_home_in(copy_folder)) as copy, copy.transaction():
                    _derive_config(copy)
            except MALFORMED_ROW_ERRORS:
                set_aside_copy(Path(copy_folder))


def _derive_config(home: Home) -> None:
    if data := home.state.get(state_keys.AGENT_CONFIG):
        fields = canonical.decode(data) | {"derived": {}}
        save_agent_config(home, decode_agent_config(canonical.encode(fields)))


def _read_new_kinds(home: Home) -> None:
    for body_type in _KINDS_SENT_ONCE:
        for row_id, data in home.db.read(_SELECT_UNREAD, body_type.kind):
            if parse_body(load_stored_item(data, understood=False), body_type).body:
                sql = "UPDATE item SET understood = 1, state = 'new' WHERE row_id = ?"
                home.db.write(sql, row_id)


def _restart_copies(home: Home) -> None:
    """Offer a complete copy next, since each machine has converted its own earlier one."""
    home.db.write("DELETE FROM key_value WHERE name GLOB ?", f"{state_keys.COPY_OFFER.prefix}*")
    if home.state.has(state_keys.AGENT_COPY):
        home[RowStore].start_tracking()
        home[RowStore].add_version()
