"""The resident's process, started by a supervisor: `python -m peer.daemon '{"folder": …}'`.

`died` in that says why the resident before was killed, which nobody else can note in log and home.

Its pipes are those of `peer.daemon.ipc`. It ends with 0 when asked to stop, `RENEW` to be begun
anew at once, 5 when the drive is frozen, and otherwise with the exit code of what went wrong.
"""

from __future__ import annotations

import signal
import sys
from dataclasses import replace

import orjson

from peer.core.clock import SystemClock
from peer.core.context import open_peer
from peer.core.shared_folder import WatchdogShare
from peer.daemon.bootstrap import run_daemon
from peer.daemon.ipc import SupervisorPipe, open_pipes
from peer.daemon.outages import record_killed_daemon
from peer.daemon.supervisor import EXIT_RESTART
from peer.daemon.upgrade import is_installation_replaced
from peer.daemon.waiter import EventWaiter
from peer.health.default_checks import enable_builtin_checks
from peer.storage.paths import read_identity
from peer.tick.runner import reporting_errors
from soma_protocol.errors import SomaError


def main(job: str) -> int:
    """Live as one resident peer; returns the exit code."""
    orders, out = open_pipes()
    clock = SystemClock()
    waiter = EventWaiter()
    signs = SupervisorPipe(out, waiter, clock)
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # a terminal tells the supervisor, who tells us
    signal.signal(signal.SIGTERM, lambda *_: signs.stop())
    signs.listen_for_stop(orders)
    try:
        given = orjson.loads(job)
        identity = read_identity(given["folder"])
        if not identity.uses_share(given["share"]):  # for this once
            identity = replace(identity, share=given["share"])
        with reporting_errors(given["folder"], identity.name, clock):
            peer = open_peer(given["folder"], identity, clock=clock)
            enable_builtin_checks(peer)
            peer.settings.schedule.build_timetable(peer.address)
        peer.share = share = WatchdogShare(peer.share, clock)
        peer.should_continue = lambda: not signs.should_stop()
        if given.get("died"):
            record_killed_daemon(peer, given["died"])
        signs.start_watchdog(share)
        anew = run_daemon(
            peer,
            share,
            waiter,
            lambda: signs.should_stop() or is_installation_replaced(),
            signs.emit,
        )
        return EXIT_RESTART if anew or is_installation_replaced() else 0
    except SomaError as error:
        signs.emit("fault", error=str(error), code=error.exit_code)
        return error.exit_code


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
