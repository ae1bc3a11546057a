"""My own folders in the shared folder: what crowds them without being a document goes, and is told.

Only its owner may clear a folder, and it must: every listing of it pays for each name in it.
"""

from __future__ import annotations

from collections.abc import Callable

from peer.core.context import Context
from peer.core.report import Report
from protocol.errors import ShareError
from registry import peer_folder


def sweep(
    peer: Context, folder: str, junk: int, is_ours: Callable[[str], bool], report: Report
) -> None:
    """Clear some of the names that are not ours, where a listing of the folder met many of them."""
    state, key = peer.home.state, f"junk:{folder}"
    seen = state.data(key)
    if junk <= peer_folder.junk_max:
        if seen is not None:
            with peer.home.transaction(durable=False):
                state.forget(key)
        return
    try:
        cleared = peer_folder.clear_junk(peer.share, folder, is_ours, seen or b"")
    except ShareError as error:
        report.problems.append(f"{folder} is crowded with {junk} odd names: {error}")
        return
    with peer.home.transaction(durable=False):
        state.put(key, cleared.waiting)
    report.problems.append(
        f"{folder} is crowded with {junk} names that are none of the network's;"
        f" {cleared.names} of them are cleared away, more at the next tick"
    )
