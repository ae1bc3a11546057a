"""Pause an engine after a usage limit, an outage or a failed login.

These errors are not the task's fault, so they never count as a failed attempt. The engine gets a
cooldown, and the task goes to the next engine or waits.
"""

from __future__ import annotations

import os
from collections.abc import Sequence

from peer.engines.catalog import get_program
from peer.engines.interface.engine import EngineEvent, ErrorKind, UsageWindow
from peer.engines.interface.error_kinds import MAX_MESSAGE_CHARS, classify_message
from peer.engines.interface.reset_times import find_reset_time
from peer.engines.selection.usage_windows import StoredWindow, store_windows
from peer.engines.state_keys import ENGINE_COOLDOWN
from peer.home.local_peer import LocalPeer
from peer.home.text import format_minute, format_timestamp
from peer.platform.system import LAUNCHD_JOB_VARIABLE
from soma_protocol import DAY_MS, HOUR_MS

_DEFAULT_COOLDOWN_MS = {"usage_limit": HOUR_MS // 2, "outage": 5 * 60_000, "login": 10 * 60_000}
MIN_COOLDOWN_MS = 10_000
MAX_COOLDOWN_MS = 32 * DAY_MS  # The longest limits are monthly.
# Another peer's task can make a program that runs inside the sandbox print any error.
MAX_UNTRUSTED_COOLDOWN_MS = 6 * HOUR_MS
_STALE_RESET_COOLDOWN_MS = 60_000


def cooldown_end_ms(event: EngineEvent, now_ms: int) -> int | None:
    """Return the Unix time until which an agent program is avoided after reporting an error.

    Args:
        event: The event with the error. Its structured fields have priority over its wording.
        now_ms: The current Unix time in milliseconds.

    Returns:
        The time in milliseconds, or None if the error is an ordinary failure.
    """
    kind = event.error_kind or classify_message(event.error)
    if kind not in _DEFAULT_COOLDOWN_MS:
        return None
    reset_ms = event.reset_at_ms or find_reset_time(event.error[:MAX_MESSAGE_CHARS], now_ms)
    if kind == "login" or not reset_ms or reset_ms > now_ms + MAX_COOLDOWN_MS:
        return now_ms + _DEFAULT_COOLDOWN_MS[kind]
    if reset_ms <= now_ms:
        return now_ms + _STALE_RESET_COOLDOWN_MS
    return max(reset_ms, now_ms + MIN_COOLDOWN_MS)


def start_cooldown(
    peer: LocalPeer,
    engine: str,
    error: str,
    until_ms: int,
    login_command: str,
    kind: ErrorKind = "",
) -> str:
    """Stop using an agent program for a while, and notify the user of a rate limit or logout.

    Args:
        peer: The local peer.
        engine: The engine's name, or `ENGINE:MODEL` for a limit on one model.
        error: The error that the engine reported.
        until_ms: The end of the cooldown, in Unix milliseconds.
        login_command: The command that logs the engine in, or empty.
        kind: The class of the error. By default, its wording decides.

    Returns:
        The reason that is shown until then.
    """
    key = ENGINE_COOLDOWN[engine]
    kind = kind or classify_message(error)
    problem = ""
    remedy = ""
    if kind == "usage_limit":
        problem = f"{engine.removesuffix(':')} has reached its rate limit"
        retry_time = format_minute(format_timestamp(until_ms))
        remedy = f"it is tried again at {retry_time} UTC; after raising the limit, run"
        remedy += f" `peer agent engines --retry --as {peer.name}`"
    elif kind == "login":
        if login_command.startswith("peer "):  # Stewards also see the problem, so name the peer.
            login_command += f" --as {peer.name}"
        problem = f"{engine} is not logged in"
        action = f"run `{login_command}`" if login_command else f"log in to {engine}"
        remedy = f"{action}; its tasks then resume automatically"
        advice = get_program(engine).launchd_login_advice
        if advice and LAUNCHD_JOB_VARIABLE in os.environ:
            remedy += f". {advice}"
        # A task shows this reason, also to a submitter on another machine.
        error = f"{problem} on {peer.name} ({action} there): {error}"
    with peer.home.transaction():
        peer.home.state.put(key, f"{until_ms} {error}"[:500])
        if problem:
            peer.home.problems.open_or_update(
                "engine_cooldown", "critical", problem, remedy, peer.clock.wall_ms(), engine
            )
    return error


def record_usage_windows(peer: LocalPeer, engine: str, windows: Sequence[UsageWindow]) -> None:
    """Store the reported usage of a subscription. Without a plausible end, it is soon forgotten."""
    now_ms = peer.clock.wall_ms()
    stored = []
    for window in windows:
        reset_at_ms = window.reset_at_ms
        if not 0 < reset_at_ms <= now_ms + MAX_COOLDOWN_MS:
            reset_at_ms = now_ms + _DEFAULT_COOLDOWN_MS["usage_limit"]
        stored.append(StoredWindow(window.name, window.used_percent, reset_at_ms))
    store_windows(peer, engine, stored)
