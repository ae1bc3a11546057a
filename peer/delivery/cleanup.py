"""My own folders in the shared folder: what crowds them without being a document goes, and is told.

Only its owner may clear a folder, and it must: every listing of it pays for each name in it.
"""

from __future__ import annotations

from collections.abc import Callable

from peer.core.context import Context
from peer.core.tick_report import TickReport
from soma_protocol.errors import ShareError
from soma_registry import peer_folder


def remove_junk_files(
    peer: Context,
    folder: str,
    junk_count: int,
    is_valid_name: Callable[[str], bool],
    report: TickReport,
) -> None:
    """Clear some of the names that are not ours, where a listing of the folder met many of them."""
    state = peer.home.state
    key = f"junk:{folder}"
    seen = state.get_bytes(key)
    if junk_count <= peer_folder.JUNK_THRESHOLD:
        if seen is not None:
            with peer.home.transaction(durable=False):
                state.delete(key)
        return
    try:
        cleared = peer_folder.remove_junk(peer.share, folder, is_valid_name, seen or b"")
    except ShareError as error:
        report.problems.append(f"{folder} is crowded with {junk_count} odd names: {error}")
        return
    with peer.home.transaction(durable=False):
        state.put(key, cleared.pending_hashes)
    report.problems.append(
        f"{folder} is crowded with {junk_count} names that are none of the network's;"
        f" {cleared.removed_count} of them are cleared away, more at the next tick"
    )
