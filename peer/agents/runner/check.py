"""Entry point of a routine's check: `python -m peer.agents.runner.check FOLDER ROUTINE [TICKER]`.

FOLDER is the agent's identity directory. Afterwards it ticks the agent if there is news, so that an
event does not wait for the scheduler.
"""

from __future__ import annotations

import sys
from contextlib import suppress

from peer.agents.peers import open_host
from peer.agents.routines import checks
from peer.agents.routines.conditions import poll_condition
from peer.agents.routines.files import collect_files, record_copy_failure
from peer.agents.routines.store import RoutineStore
from peer.agents.runner.ticker import delegate_tick, load_ticker
from peer.agents.turns.store import TurnStore
from peer.engines.environment import use_user_environment
from peer.home import lock
from peer.home.clock import sleep_ms
from peer.home.local_peer import LocalPeer, open_peer
from peer.home.shared_folder import start_watchdog
from peer.home.storage.paths import read_identity
from soma_protocol.errors import HomeError, SomaError

_LOCK_ATTEMPTS = 10  # Ticks hold the lock briefly to test it.
_LOCK_RETRY_MS = 20


def main(folder: str, name: str, ticker_module: str = "") -> None:
    """Run the check of a routine, unless another process does."""
    peer = open_peer(folder, read_identity(folder))
    for _ in range(_LOCK_ATTEMPTS):
        with lock.try_acquire(folder, checks.get_lock_name(name)) as acquired:
            if acquired:
                _check_routine(peer, name)
                break
        sleep_ms(_LOCK_RETRY_MS)
    routine = peer.home[RoutineStore].find(name) if ticker_module else None
    is_news = routine and (routine.watch or routine.notice or (routine.mail and routine.failures))
    has_cause = routine and peer.home[TurnStore].list_causes("pending")
    if (is_news or has_cause) and not delegate_tick(peer):
        peer.raw_share = start_watchdog(peer.raw_share, peer.clock)
        with suppress(SomaError):  # The next scheduled tick reports it.
            load_ticker(ticker_module).tick_agent(peer)


def _check_routine(peer: LocalPeer, name: str) -> None:
    routine = peer.home[RoutineStore].find(name)
    if routine is None or not checks.may_check(peer):
        return
    if routine.mail:
        from peer.agents.connections.mailbox.polling import check_mail  # Its libraries are slow.

        check_mail(peer, routine)
        return
    if checks.is_poll_due(peer, routine):
        with open_host(peer) as host, use_user_environment(host, ""):
            poll_condition(peer, routine)
    try:
        collect_files(peer, name, sleep_ms)
    except (HomeError, OSError) as error:
        record_copy_failure(peer, name, error)  # The check is repeated after a delay.
        return
    with peer.home.transaction(durable=False):
        peer.home[RoutineStore].update(name, check_started_at=0)


if __name__ == "__main__":
    main(*sys.argv[1:])
