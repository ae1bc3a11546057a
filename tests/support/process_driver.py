"""A program for tests that need real processes: `python -m tests.support.process_driver`.

    DIR kill ACTION TARGET     for every crash point: fork, act, SIGKILL, recover and report
    DIR send NAME TO FIRST N   send N messages, one per call, numbered from FIRST
    DIR ticks NAME N           run N ticks
    DIR stall                  run a tick on a shared folder that hangs

DIR is the base directory of a `FolderNetwork`. The output is JSON lines.
"""

from __future__ import annotations

import json
import os
import shutil
import signal
import sys
import time
import traceback
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

from peer.home import shared_folder
from peer.home.local_peer import LocalPeer
from peer.home.storage import Home
from soma_protocol.messages import Note, Question
from tests.support import homes
from tests.support.faulty_share import Fault, FaultyShare
from tests.support.network import (
    FolderNetwork,
    make_insight,
    open_folder_peer,
    run_tick,
    send_items,
)

KILL_FAULTS = ("kill_before", "kill_after", "kill_torn")


def _kill_self() -> None:
    os.kill(os.getpid(), signal.SIGKILL)


class _KilledDatabase(homes.CrashingDatabase):
    def kill(self) -> None:
        _kill_self()


def _run_action(base: Path, action: str, *, fault: Fault | None = None, step: int = 0) -> LocalPeer:
    """Tick or send as core, and die at the given share fault or database step."""
    peer = open_folder_peer(base, "core")
    if step or fault is None:
        peer.home.close()
        database = _KilledDatabase(os.path.join(peer.folder or "", "home.db"))
        database.crash_at = step
        peer.home = Home(database)
    peer.raw_share = FaultyShare(peer.raw_share, [fault] if fault else [], kill=_kill_self)
    if action == "tick":
        run_tick(peer)
    else:
        send_items(peer, ["scout", "smith"], [Note(text="sent")])
    return peer


def _prepare_network(base: Path) -> None:
    """Create a network with messages, knowledge, a question and receipts in flight."""
    base.mkdir()
    network = FolderNetwork(base, ("core", "scout", "smith"))
    network.run_rounds()
    core, scout, smith = (network.peers[name] for name in network.names)
    send_items(core, ["all"], [make_insight("copper conducts")])
    send_items(core, ["scout"], [Note(text="pushed")])
    send_items(smith, ["core"], [Question(text="what conducts?", topics=("metal",))])
    send_items(scout, ["core", "smith"], [Note(text="to both")])
    network.tick("scout")
    send_items(scout, ["all"], [make_insight("tin melts", "tin")])
    network.close()


def _run_recovery(base: Path) -> dict[str, Any]:
    """Reopen all peers, run a few rounds, and return their state."""
    names = ("core", "scout", "smith")
    peers = [open_folder_peer(base, name) for name in names]
    for _ in range(4):
        for peer in peers:
            run_tick(peer)
    try:
        return {
            "processed": {peer.name: homes.list_processed_texts(peer) for peer in peers},
            "open": sum(
                homes.count_open_pages(peer, other.address) for peer in peers for other in peers
            ),
            "problems": [problem.key for peer in peers for problem in homes.list_problems(peer)],
        }
    finally:
        for peer in peers:
            peer.home.close()


def _run_forked(action: Callable[[], object]) -> int:
    """Run an action in a child process, and return its wait status."""
    child = os.fork()
    if child == 0:
        try:
            action()
        except BaseException:  # noqa: BLE001 - a forked child must end here, whatever happened
            traceback.print_exc()
            os._exit(1)
        os._exit(0)
    return os.waitpid(child, 0)[1]


def run_kill_trials(base: Path, action: str, target: str) -> None:
    """Print the outcome of a clean run, then of a SIGKILL at each point in the home or share."""
    _prepare_network(base / "now")
    shutil.copytree(base / "now", base / "then", symlinks=True)

    def reset() -> None:
        shutil.rmtree(base / "now")
        shutil.copytree(base / "then", base / "now", symlinks=True)

    peer = _run_action(base / "now", action)
    assert isinstance(peer.raw_share, FaultyShare)
    database = homes.get_database(peer)
    assert isinstance(database, homes.CrashingDatabase)
    calls = len(peer.raw_share.calls)
    steps = database.steps
    writes = sum(call.op == "place" for call in peer.raw_share.calls)
    peer.home.close()
    print(json.dumps(_run_recovery(base / "now")))
    trials: list[tuple[str, int]] = []
    if target == "home":
        trials = [("step", position) for position in range(1, steps + 1)]
    else:
        trials += [(kind, position) for kind in KILL_FAULTS[:2] for position in range(1, calls + 1)]
        trials += [("kill_torn", position) for position in range(1, writes + 1)]
    for kind, position in trials:
        reset()
        if kind == "step":
            status = _run_forked(partial(_run_action, base / "now", action, step=position))
        else:
            fault = Fault(name=kind, at=position, op="place" if kind == "kill_torn" else None)
            status = _run_forked(partial(_run_action, base / "now", action, fault=fault))
        signal_number = os.WTERMSIG(status) if os.WIFSIGNALED(status) else 0
        print(
            json.dumps(
                {"at": [kind, position], "signal": signal_number, **_run_recovery(base / "now")}
            )
        )


def send_messages(base: Path, name: str, recipients: str, first: int, count: int) -> None:
    """Send messages one by one, as a shell loop would."""
    for number in range(first, first + count):
        peer = open_folder_peer(base, name)
        result = send_items(peer, recipients.split(","), [Note(text=f"{number}")])
        peer.home.close()
        print(json.dumps({"ids": result.ids}))


def run_ticks(base: Path, name: str, count: int) -> None:
    """Run several ticks, and print each one's state."""
    peer = open_folder_peer(base, name)
    for _ in range(count):
        report = run_tick(peer)
        print(json.dumps({"state": report.state, "problems": report.problems}))
        time.sleep(0.005)
    peer.home.close()


def run_stalled_tick(base: Path) -> None:
    """Run a tick whose third call to the shared folder hangs."""
    shared_folder.MAX_STALL_MS = 300
    peer = open_folder_peer(base, "core")
    frozen = FaultyShare(
        peer.raw_share, [Fault(name="slow", at=3, seconds=60)], sleep=lambda seconds: time.sleep(50)
    )
    peer.raw_share = shared_folder.start_watchdog(frozen, peer.clock)
    run_tick(peer)
    print(json.dumps({"survived": True}))


def main() -> None:
    base, command, *arguments = sys.argv[1:]
    match command:
        case "kill":
            run_kill_trials(Path(base), *arguments)
        case "send":
            send_messages(
                Path(base), arguments[0], arguments[1], int(arguments[2]), int(arguments[3])
            )
        case "ticks":
            run_ticks(Path(base), arguments[0], int(arguments[1]))
        case "stall":
            run_stalled_tick(Path(base))


if __name__ == "__main__":
    main()
