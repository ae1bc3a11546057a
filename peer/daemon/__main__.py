"""The resident's process, started by a supervisor: `python -m peer.daemon '{"folder": …}'`.

`died` in that says why the resident before was killed, which nobody else can note in log and home.

Its pipes are those of `peer.daemon.signs`. It ends with 0 when asked to stop, `RENEW` to be begun
anew at once, 5 when the drive is frozen, and otherwise with the exit code of what went wrong.
"""

from __future__ import annotations

import signal
import sys
from dataclasses import replace

import orjson

from peer.core.clock import SystemClock
from peer.core.context import open_peer
from peer.core.share import WatchedShare
from peer.daemon.assembly import live
from peer.daemon.outages import note_death
from peer.daemon.signs import Signs, pipes
from peer.daemon.supervisor import RENEW
from peer.daemon.upgrade import is_replaced
from peer.daemon.waiting import EventWaiter
from peer.health.default_checks import look_after
from peer.storage.paths import read_identity
from peer.tick.monitored import reporting_errors
from protocol.errors import SomaError


def main(job: str) -> int:
    """Live as one resident peer; returns the exit code."""
    orders, out = pipes()
    clock, waiter = SystemClock(), EventWaiter()
    signs = Signs(out, waiter, clock)
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # a terminal tells the supervisor, who tells us
    signal.signal(signal.SIGTERM, lambda *_: signs.stop())
    signs.listen(orders)
    try:
        given = orjson.loads(job)
        identity = read_identity(given["folder"])
        if not identity.is_on(given["share"]):  # for this once
            identity = replace(identity, share=given["share"])
        with reporting_errors(given["folder"], identity.name, clock):
            peer = open_peer(given["folder"], identity, clock=clock)
            look_after(peer)
            peer.settings.schedule.timetable(peer.address)
        peer.share = share = WatchedShare(peer.share, clock)
        peer.goes_on = lambda: not signs.stopped()
        if given.get("died"):
            note_death(peer, given["died"])
        signs.watch(share)
        anew = live(peer, share, waiter, lambda: signs.stopped() or is_replaced(), signs.tell)
        return RENEW if anew or is_replaced() else 0
    except SomaError as error:
        signs.tell("fault", error=str(error), code=error.exit_code)
        return error.exit_code


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
