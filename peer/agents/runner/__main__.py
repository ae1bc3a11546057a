"""Entry point of a turn's process: `python -m peer.agents.runner FOLDER TURN [TICKER]`.

FOLDER is the agent's identity directory. If the process dies, the next tick records the failure.
After the turn it ticks the agents of its machine through TICKER, so that a conversation between
them does not wait for the scheduler. Nor does the repetition of a failed turn. If the service runs,
that tick is left to it. The process then stays as long as it keeps a local MCP server for a held
call.
"""

from __future__ import annotations

import gc
import os
import sys
from contextlib import suppress

from peer.agents.connections.kept_servers import outlive_kept_servers
from peer.agents.peers import open_host
from peer.agents.replication.machines import exchanges_copies
from peer.agents.runner import launcher
from peer.agents.runner.command import run_command
from peer.agents.runner.context import RunningTurn
from peer.agents.runner.ticker import Ticker, delegate_tick, load_ticker
from peer.agents.snapshots.tracking import begin_tracking, compact_store, finish_tracking
from peer.agents.turns.hooks import TurnHooks
from peer.agents.turns.store import TurnResult, TurnStore
from peer.engines.environment import use_user_environment
from peer.engines.file_names import CONVERSATIONS
from peer.home import lock
from peer.home.caller import TURN_PROGRAM, Caller
from peer.home.clock import sleep_ms
from peer.home.extension_points import list_hooks
from peer.home.local_peer import LocalPeer, open_peer
from peer.home.shared_folder import start_watchdog
from peer.home.storage.paths import read_identity
from soma_protocol.errors import SomaError
from soma_protocol.records import replace
from soma_registry.batch import get_batching
from soma_registry.drive.access import get_drive

_LOCK_ATTEMPTS = 100  # Other commands hold the lock briefly to test it.
_LOCK_RETRY_MS = 20
_MAX_RETRY_WAIT_MS = 15_000


def main(folder: str, turn_id: int, ticker_module: str = "") -> None:
    """Run a turn that a tick has begun, unless it has been given up in the meantime."""
    peer = open_peer(folder, read_identity(folder))
    with open_host(peer) as host:
        for _ in range(_LOCK_ATTEMPTS):
            with lock.try_acquire(folder, launcher.TURN_LOCK) as acquired:
                if acquired:
                    if launcher.confirm_start(peer, turn_id):
                        turn = _select_class(peer)(peer, host, turn_id, ticker_module)
                        if not turn.is_restricted:
                            begin_tracking(
                                peer, turn_id, turn.config.directory, _list_written(turn)
                            )
                        result = _run_turn(turn)
                        turn.publish_steps(is_last=True)
                        finish_tracking(peer)
                        _end_turn(peer, turn_id, result)
                    break
            sleep_ms(_LOCK_RETRY_MS)
        if exchanges_copies(peer):
            _send_copies(peer)
        if os.path.isdir(os.path.join(folder, CONVERSATIONS)):
            from peer.agents.runner.conversations import delete_finished_conversations

            delete_finished_conversations(peer)
        for hooks in list_hooks(TurnHooks):
            hooks.follow_turn(peer, host)
        if ticker_module and not delegate_tick(peer):
            _tick_after_turn(peer, host, load_ticker(ticker_module))
    compact_store(folder)


def _list_written(turn: RunningTurn) -> list[str]:
    """Return the usable `write` folders. They are checked against the PATH that the runner gets."""
    if turn.config.write_folders:
        # The start of the runner meets the same error, and reports it.
        with suppress(OSError, SomaError), use_user_environment(turn.host, ""):
            return turn.granted_folders.writable
    return []


def _select_class(peer: LocalPeer) -> type[RunningTurn]:
    if (turn := peer.home[TurnStore].get_running_turn()) and not turn.is_restricted:
        return RunningTurn
    from peer.agents.runner.restricted import RestrictedRun

    return RestrictedRun


def _send_copies(peer: LocalPeer) -> None:
    """Publish the turn's results at once, unless that is slow and better left to a tick."""
    from peer.agents.replication.send import send_copies

    if not (get_batching(peer.share).is_rate_limited or get_drive(peer.raw_share)):
        with suppress(SomaError):  # It is recorded, and the next tick tries again.
            send_copies(replace(peer, raw_share=start_watchdog(peer.raw_share, peer.clock)))


def _tick_after_turn(peer: LocalPeer, host: LocalPeer, ticker: Ticker) -> None:
    host.raw_share = peer.raw_share = start_watchdog(peer.raw_share, peer.clock)
    with suppress(SomaError):  # The next scheduled tick reports it.
        ticker.tick_agent(peer)
        ticker.tick_unattended_agents(host)
        if not lock.is_held(host.folder, lock.DAEMON_LOCK) and _wait_for_retry(peer):
            ticker.tick_agent(peer)


def _wait_for_retry(peer: LocalPeer) -> bool:
    """Sleep until a failed cause is due, and return whether there is one."""
    now_ms = peer.clock.wall_ms()
    pending = peer.home[TurnStore].list_causes("pending")
    delays_ms = [cause.due_at - now_ms for cause in pending if cause.failures]
    delays_ms = [delay_ms for delay_ms in delays_ms if 0 < delay_ms <= _MAX_RETRY_WAIT_MS]
    sleep_ms(min(delays_ms, default=0))
    return bool(delays_ms)


def _run_turn(turn: RunningTurn) -> TurnResult:
    try:
        with use_user_environment(turn.host, ""), turn.prepare():
            if not turn.config.engines:
                return run_command(turn)
            from peer.agents.runner.engine.run import run_engines

            return run_engines(turn)
    except (OSError, SomaError) as error:
        return TurnResult(error=f"cannot start: {error}", is_unavailable=True)


def _end_turn(peer: LocalPeer, turn_id: int, result: TurnResult) -> None:
    from peer.agents.runner.lifecycle import end_turn

    end_turn(replace(peer, caller=Caller(program=TURN_PROGRAM)), turn_id, result)


if __name__ == "__main__":
    gc.set_threshold(50_000, 20, 100)  # Imports allocate many objects, but leave little garbage.
    with outlive_kept_servers():
        main(sys.argv[1], int(sys.argv[2]), *sys.argv[3:])
    gc.freeze()  # Skips the final garbage collection.
