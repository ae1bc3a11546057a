"""Start the chat's process at the end of a tick, so that a slow server delays no tick.

The service's daemon starts one that stays. Any other tick starts one that scans once. Without
the service, so does the tick that follows an agent's turn, on behalf of the agent's host.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from peer.bus.delivery.key_state import is_restored
from peer.channels.scan import (
    READ_LOCK,
    RESIDENT_LOCK,
    SCAN_LOCK,
    has_targets,
    is_scan_due,
    summarize_agent_home,
)
from peer.channels.state_keys import AGENT_NEWS_STAMP, CHAT_LEASED_SINCE, PING_STARTED_AT
from peer.home import lock
from peer.home.agent_facts import find_host_folder
from peer.home.config.channel_settings import PING, has_bot
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.tick_report import TickReport
from peer.service.tick.jobs import Job, Tick
from soma_protocol import HOUR_MS
from soma_protocol.errors import UsageError

if TYPE_CHECKING:
    from subprocess import Popen

CHAT_MODULE = "peer.interfaces.chat"  # The entry point of the chat's process.
PING_MODULE = "peer.channels.ping"
_MIN_RESTART_DELAY_MS = 1_000
_MAX_RESTART_DELAY_MS = 300_000
_MIN_PING_INTERVAL_MS = 45_000  # The service also ticks for each message.
_CLEAN_EXIT_WINDOW_MS = 60_000
# The children that count for the backoff, with the monotonic times of their starts. One that has
# failed counts for an hour, and one that has ended, such as for new settings, for a minute.
_started: list[tuple[Popen[bytes], int]] = []
_pings: list[Popen[bytes]] = []  # A daemon must reap them.


def should_start_resident(peer: LocalPeer) -> bool:
    """Return whether a daemon must start the process that stays. Restarts have a backoff."""
    if not has_targets(peer):
        return False
    now_ms = _reap_children(peer)
    delay_ms = min(_MIN_RESTART_DELAY_MS << len(_started), _MAX_RESTART_DELAY_MS)
    if any(child.poll() is None or now_ms - start_ms < delay_ms for child, start_ms in _started):
        return False
    return not any(lock.is_held(peer.folder, name) for name in (RESIDENT_LOCK, READ_LOCK))


def _reap_children(peer: LocalPeer) -> int:
    """Forget the old children that have exited, and return the monotonic time in milliseconds."""
    now_ms = peer.clock.monotonic_ms()
    _started[:] = [
        (child, start_ms)
        for child, start_ms in _started
        if child.poll() is None
        or now_ms - start_ms < (HOUR_MS if child.returncode else _CLEAN_EXIT_WINDOW_MS)
    ]
    return now_ms


def _is_process_needed(tick: Tick) -> bool:
    peer = tick.peer
    if peer.folder is None:
        return False
    if peer.is_resident and has_targets(peer):
        return should_start_resident(peer)
    has_work = has_bot(peer.settings) or is_scan_due(peer) or _holds_lease(peer)
    return has_work and not any(lock.is_held(peer.folder, name) for name in (READ_LOCK, SCAN_LOCK))


def _holds_lease(peer: LocalPeer) -> bool:
    """Return whether this machine reads another's bot, as a standby."""
    return has_targets(peer) and bool(peer.home.state.list_suffixes(CHAT_LEASED_SINCE))


def _start_chat(peer: LocalPeer) -> None:
    import json

    options = json.dumps({"share": peer.identity.share, "stays": peer.is_resident})
    if child := _start_module(peer, CHAT_MODULE, options):
        now_ms = _reap_children(peer)
        _started.append((child, now_ms))


def start_chat_if_needed(peer: LocalPeer) -> None:
    """Start the chat's process for a tick that hangs, and so will not reach its end."""
    tick = Tick(peer, TickReport(peer.name), is_alone=True)
    if not is_restored(peer.home) and _is_process_needed(tick):
        _start_chat(peer)


def _start_module(peer: LocalPeer, module: str, *arguments: str) -> Popen[bytes] | None:
    from peer.engines.environment import start_user_process
    from peer.home.processes.departure import is_departing
    from peer.home.storage.paths import get_home_root
    from peer.home.version import python_command

    if peer.folder is not None and not is_departing(peer.folder):
        command = [*python_command(module), peer.folder, *arguments]
        with suppress(OSError):  # The next tick tries again.
            return start_user_process(get_home_root(peer.folder), command, peer.folder)
    return None


def _has_news_for_host(tick: Tick) -> bool:
    agent = tick.peer
    host_folder = find_host_folder(agent.folder)
    if host_folder is None or lock.is_held(host_folder, lock.DAEMON_LOCK):
        return False
    stamp = summarize_agent_home(agent.home, agent.clock.wall_ms())
    return stamp != agent.home.state.get(AGENT_NEWS_STAMP)


def _start_chat_of_host(tick: Tick) -> None:
    from peer.agents.peers import open_host

    home = tick.peer.home
    with home.transaction(durable=False):
        home.state.put(AGENT_NEWS_STAMP, summarize_agent_home(home, tick.peer.clock.wall_ms()))
    # The host's own tick reports invalid settings.
    with suppress(UsageError), open_host(tick.peer) as host:
        if is_scan_due(host) and not lock.is_held(host.folder, SCAN_LOCK):
            _start_chat(host)


def _is_ping_due(tick: Tick) -> bool:
    peer, state = tick.peer, tick.peer.home.state
    if not peer.settings[PING].success:
        return bool(peer.home.problems.list_open("ping"))  # The process resolves it.
    elapsed_ms = peer.clock.wall_ms() - state.get(PING_STARTED_AT)
    if peer.is_resident and 0 <= elapsed_ms < _MIN_PING_INTERVAL_MS:
        return False
    # A tick that could not store its outcome, or that hangs, leaves that of an earlier one.
    is_recorded = state.get(state_keys.LAST_TICK_AT) >= state.get(state_keys.TICK_STARTED_AT)
    return bool(tick.report.seq) and is_recorded and state.get(state_keys.LAST_TICK_RESULT) == "ok"


def _start_ping(tick: Tick) -> None:
    peer = tick.peer
    with peer.home.transaction(durable=False):
        peer.home.state.put(PING_STARTED_AT, peer.clock.wall_ms())
    children = [*_pings, _start_module(peer, PING_MODULE)]
    _pings[:] = [child for child in children if child and child.poll() is None]


CHANNEL_JOBS = (
    Job("chat", lambda tick: _start_chat(tick.peer), _is_process_needed, acts=False),
    Job("chat of the host", _start_chat_of_host, _has_news_for_host, acts=False),
    Job("ping", _start_ping, _is_ping_due, acts=False),
)
