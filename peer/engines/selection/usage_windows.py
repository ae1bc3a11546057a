"""Keep a share of a subscription free for the user (the setting `work.reserve`).

Agent programs report how much of each window (such as five hours or a week) is used. The last
report is stored until its window ends. The reserve is derived from it whenever it is needed, so a
change of the setting applies at once.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from typing import NamedTuple

from peer.engines.settings import WORK
from peer.engines.state_keys import USAGE_WINDOWS
from peer.home.local_peer import LocalPeer


class StoredWindow(NamedTuple):
    """The last reported state of one window of a subscription.

    Attributes:
        name: The program's name for the window, such as `five_hour`.
        used_percent: The share that has been used, from 0 to 100.
        reset_at_ms: The Unix time at which the window ends.
        is_released: Whether the user lets tasks use this window's reserve.
    """

    name: str
    used_percent: int
    reset_at_ms: int
    is_released: bool = False


def list_windows(peer: LocalPeer, engine: str) -> list[StoredWindow]:
    """Return the reported windows of an engine's subscription that have not ended."""
    rows = json.loads(peer.home.state.get(USAGE_WINDOWS[engine]) or "[]")
    now_ms = peer.clock.wall_ms()
    return [window for window in map(StoredWindow._make, rows) if window.reset_at_ms > now_ms]


def store_windows(peer: LocalPeer, engine: str, reported: Iterable[StoredWindow]) -> None:
    """Update an engine's windows. One that the user has released stays so until it ends."""
    with peer.home.transaction(durable=False):
        windows = {window.name: window for window in list_windows(peer, engine)}
        released = {name for name, window in windows.items() if window.is_released}
        for window in reported:
            is_released = window.is_released or window.name in released
            windows[window.name] = window._replace(is_released=is_released)
        peer.home.state.put(USAGE_WINDOWS[engine], json.dumps([*windows.values()]))


def release_reserves(peer: LocalPeer) -> None:
    """Let tasks use the rest of each window that has reached its reserve."""
    for engine in [*peer.home.state.list_suffixes(USAGE_WINDOWS)]:
        windows = _list_reserved_windows(peer, engine)
        store_windows(peer, engine, [window._replace(is_released=True) for window in windows])


def get_reserve_pause(peer: LocalPeer, engine: str) -> tuple[int, str] | None:
    """Return until when (Unix milliseconds) and why an engine is kept for the user, or None."""
    windows = _list_reserved_windows(peer, engine)
    if not windows:
        return None
    window = max(windows, key=lambda window: window.reset_at_ms)
    reason = (
        f"{engine} has used {window.used_percent}% of its {window.name} window, and work.reserve"
        f" keeps {peer.settings[WORK].reserve}% free; to use the rest, run"
        f" `peer agent engines --retry --as {peer.name}`"
    )
    return window.reset_at_ms, reason


def _list_reserved_windows(peer: LocalPeer, engine: str) -> list[StoredWindow]:
    reserve = peer.settings[WORK].reserve
    return [
        window
        for window in list_windows(peer, engine)
        if reserve and window.used_percent >= 100 - reserve and not window.is_released
    ]
