"""Notice that ticks fail, crash or hang, so that the user is told (NOTIFY-14).

The failure of a machine's tick goes to `peer.channels.stoppage`. That of one agent's tick is stored
in its host, whose own notifications still work. The service watches its daemons itself.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from threading import Timer

from peer.channels.scan import has_own_targets, has_targets
from peer.channels.stoppage import (
    GRACE_S,
    STALL_S,
    STALLED,
    end_stoppage,
    read_stamp,
    report_stoppage,
)
from peer.home.agent_access import list_identity_folders
from peer.home.agent_facts import find_host_folder, list_agent_folders
from peer.home.local_peer import LocalPeer
from peer.home.storage import Home, state_keys
from peer.home.storage.paths import list_outdated_peers, read_identity
from soma_protocol.errors import HomeError, ShareError, SomaError


@contextmanager
def watching_tick(folder: str | None) -> Iterator[None]:
    """Report a stoppage if a block, which opens and ticks a machine's peer, fails or hangs."""
    if folder is None or find_host_folder(folder):
        yield
        return
    timer = Timer(STALL_S, report_stoppage, (folder, STALLED))
    timer.daemon = True
    if read_stamp(folder):
        timer.start()
    try:
        yield
    except Exception as error:
        report_stoppage(folder, _describe_failure(error))
        raise
    finally:
        timer.cancel()


def _describe_failure(error: Exception) -> str:
    """Return the cause of a failed tick. The text of an unexpected error may quote another peer."""
    if isinstance(error, SomaError | OSError):
        return str(error)
    return f"a tick has crashed with {type(error).__name__}"


def report_damaged_identities(home: str) -> None:
    """Report a stoppage for each peer of a home whose tick cannot even begin."""
    for folder in list_identity_folders(home):
        try:
            read_identity(folder)
        except HomeError as error:
            report_stoppage(folder, str(error))


def report_refused_migration(home: str, error: SomaError) -> None:
    """Report a stoppage for each peer of a home that still has an earlier format."""
    for folder in list_outdated_peers(home):
        report_stoppage(folder, str(error), grace_s=GRACE_S)


def confirm_tick(peer: LocalPeer) -> None:
    """Record that the ticks of a machine and of its agents have worked, which ends a stoppage."""
    if peer.folder is not None:
        # A machine with neither a target nor an agent, such as a laptop on a train, stops no work.
        has_work = has_own_targets(peer) or (has_targets(peer) and list_agent_folders(peer.folder))
        end_stoppage(peer.folder, peer.settings if has_work else None)


def has_stalled_tick(home: Home, now_ms: int) -> bool:
    """Return whether the last tick began long ago and has not ended: it hangs, or was killed."""
    started_ms = home.state.get(state_keys.TICK_STARTED_AT)
    ended_ms = max(map(home.state.get, (state_keys.LAST_TICK_AT, state_keys.TICK_ENDED_AT)))
    return ended_ms < started_ms < now_ms - STALL_S * 1000


def report_stalled_tick(peer: LocalPeer) -> None:
    """Report a tick that could not do so itself, unless the one that is about to run succeeds."""
    if peer.folder and has_stalled_tick(peer.home, peer.clock.wall_ms()):
        report_stoppage(peer.folder, STALLED, grace_s=GRACE_S)


def require_not_stalled(agent: LocalPeer) -> None:
    """Raise `SomaError` if the tick that holds an agent's lock hangs."""
    if has_stalled_tick(agent.home, agent.clock.wall_ms()):
        raise SomaError(STALLED, "end its process")


def has_agent_failed(host: LocalPeer, agent: LocalPeer) -> bool:
    """Return whether the last tick of a hosted agent has failed."""
    return host.home.state.has(_get_error_key(agent))


@contextmanager
def recording_agent_tick(host: LocalPeer, agent: LocalPeer) -> Iterator[None]:
    """Store in a host whether a block that ticks its agent has failed, except for an outage."""
    try:
        yield
    except SomaError as error:
        if not isinstance(error, ShareError):
            _store_error(host, agent, str(error).encode(errors="backslashreplace").decode())
        raise
    _store_error(host, agent, None)


def _store_error(host: LocalPeer, agent: LocalPeer, text: str | None) -> None:
    key = _get_error_key(agent)
    with suppress(HomeError):  # The host's own tick reports that.
        if host.home.state.get(key) != text:
            with host.home.transaction(durable=False):
                host.home.state.put_all({key: text})


def _get_error_key(agent: LocalPeer) -> state_keys.TextKey:
    return state_keys.AGENT_TICK_ERROR[os.path.basename(agent.folder or "")]
