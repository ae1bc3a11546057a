"""Entry point of a daemon process, started by the supervisor.

    python -m peer.service.daemon '{"folder": ..., "share": ..., "kill_reason": ...}'

`kill_reason` is the reason why the previous daemon was killed. This process records it, because the
supervisor never opens a home. `peer.service.daemon.ipc` describes the pipes.

The exit code is 0 after a stop request, `EXIT_RESTART` to be restarted immediately, 5 if the shared
folder hangs, and otherwise that of the error.
"""

from __future__ import annotations

import gc
import signal
import sys
from dataclasses import replace

import orjson

from peer.bus.health.self_checks import enable_builtin_checks
from peer.engines.environment import apply_user_environment, load_connection
from peer.home.clock import SystemClock
from peer.home.local_peer import open_peer
from peer.home.shared_folder import WatchdogShare
from peer.home.storage.paths import get_home_root, read_identity
from peer.service.daemon.bootstrap import run_daemon
from peer.service.daemon.ipc import SupervisorPipe, open_pipes
from peer.service.daemon.supervisor import EXIT_RESTART
from peer.service.daemon.upgrade import is_installation_replaced
from peer.service.daemon.waiter import EventWaiter
from peer.service.tick.recorder import record_failed_tick, reporting_errors
from soma_protocol.errors import SomaError


def main(spec_json: str) -> int:
    """Run the daemon for the identity described by a JSON string, and return the exit code."""
    commands, out = open_pipes()
    clock = SystemClock()
    waiter = EventWaiter()
    pipe = SupervisorPipe(out, waiter, clock)
    # The supervisor handles Ctrl-C and closes the pipe.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.signal(signal.SIGTERM, lambda *_: pipe.stop())
    pipe.listen_for_stop(commands)
    try:
        spec = orjson.loads(spec_json)
        home = get_home_root(spec["folder"])
        connection = load_connection(home)
        apply_user_environment(home)
        identity = read_identity(spec["folder"])
        if not identity.uses_share(spec["share"]):  # Override the path for this run only.
            identity = replace(identity, share=spec["share"])
        with reporting_errors(spec["folder"], identity.name, clock):
            peer = open_peer(spec["folder"], identity, clock=clock)
            enable_builtin_checks(peer)
        peer.raw_share = share = WatchdogShare(peer.raw_share, clock)
        peer.should_continue = lambda: not pipe.should_stop()
        if spec.get("kill_reason"):
            record_failed_tick(peer, "Silent", spec["kill_reason"])
        pipe.start_watchdog(share)

        def is_outdated() -> bool:
            return is_installation_replaced() or load_connection(home) != connection

        files_changed = run_daemon(
            peer, share, waiter, lambda: pipe.should_stop() or is_outdated(), pipe.emit
        )
        return EXIT_RESTART if files_changed or is_outdated() else 0
    except SomaError as error:
        pipe.emit("failure", error=str(error), code=error.exit_code)
        return error.exit_code


if __name__ == "__main__":
    gc.set_threshold(50_000, 20, 100)  # A tick allocates many objects, but leaves little garbage.
    sys.exit(main(sys.argv[1]))
