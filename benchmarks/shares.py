"""The shared folder on a disk, on one NATS server and on three, beside plain JetStream."""

from __future__ import annotations

import asyncio
import os
import tempfile
import threading
from contextlib import ExitStack
from functools import partial

from benchmarks.measure import Turn, contest, timed, typical
from benchmarks.network import KIBIBYTE, Network, deliver, messages, receive
from peer.core.shared_folder import open_share, watch_stream
from peer.daemon.watcher import ChangeNotifier, NativeNotifier
from peer.demo.nats_servers import LocalNatsServers
from peer.storage.paths import is_nats_url

ROUNDS = 9
BATCH = 16
CALLS = 50
DATA = b"x" * (4 * KIBIBYTE)
PATH = "peers/core/benchmark"
FOLDER = "a folder"
ONE = "one server"
THREE = "three servers"
TARGETS = ("none; each syncs every write to its disk before it answers",)


def run(rounds: int) -> None:
    """Print tables for one file, for messages, and for the wake of who waits for them."""
    with ExitStack() as stack:
        base = stack.enter_context(tempfile.TemporaryDirectory(prefix="soma-benchmark-"))
        places: dict[str, str | None] = {FOLDER: None}
        for name, count in ((ONE, 1), (THREE, 3)):
            os.mkdir(folder := os.path.join(base, f"nats-{count}"))
            servers = LocalNatsServers(folder, count)
            stack.callback(servers.close)
            places[name] = servers.share_url("team")
        made: dict[str, Network] = {}
        for name, place in places.items():
            os.mkdir(folder := os.path.join(base, f"of {name}"))
            made[name] = Network(folder, ("core", "scout"), share=place)
            stack.callback(made[name].close)
        streams = {name: place for name, place in places.items() if place is not None}
        for name, place in streams.items():
            _files(made[FOLDER].share, name, place, rounds)
        sends: dict[str, Turn] = {name: partial(_sent, one) for name, one in made.items()}
        contest(f"{BATCH} messages, sent", FOLDER, sends, [], rounds)
        ticks: dict[str, Turn] = {name: partial(_ticked, one) for name, one in made.items()}
        contest(f"a tick that receives {BATCH} messages", FOLDER, ticks, [], rounds)
        wakes: dict[str, Turn] = {name: partial(_woken, one.share) for name, one in made.items()}
        contest("from a write until who waits is told", FOLDER, wakes, [], rounds)


def _files(folder: str, name: str, place: str, rounds: int) -> None:
    """Plain is the client of NATS with nothing of ours around it, at the same servers."""
    import nats

    with asyncio.Runner() as runner:
        wait = runner.get_loop().run_until_complete
        client = wait(nats.connect([f"nats://{host}" for host in place.split("/")[2].split(",")]))
        plain = client.jetstream()
        placed: dict[str, Turn] = {
            "plain": partial(typical, lambda: wait(plain.publish("team.plain", DATA)), CALLS)
        }
        read: dict[str, Turn] = {
            "plain": partial(typical, lambda: wait(plain.get_last_msg("team", "team.plain")), CALLS)
        }
        for row, path in (("ours", place), (FOLDER, folder)):
            share = open_share(path, "core")
            placed[row] = partial(typical, partial(share.write, PATH, DATA), CALLS)
            read[row] = partial(typical, partial(share.read, PATH, len(DATA)), CALLS)
        contest(f"4 KiB placed on {name}; all sync each write", "plain", placed, [], rounds)
        contest(f"4 KiB read from {name}", "plain", read, [], rounds)
        wait(client.close())


def _sent(network: Network) -> float:
    core = network.peers["core"]
    scout = network.peers["scout"]
    seconds = timed(partial(deliver, core, scout, messages(BATCH)))
    receive(scout, BATCH)
    return seconds


def _ticked(network: Network) -> float:
    core = network.peers["core"]
    scout = network.peers["scout"]
    deliver(core, scout, messages(BATCH))
    return timed(partial(receive, scout, BATCH))


def _woken(place: str) -> float:
    told = threading.Event()
    share = open_share(place, "core")
    hints: ChangeNotifier = (
        watch_stream(place, told.set)
        if is_nats_url(place)
        else NativeNotifier(place, told.set, lambda what, path, work: work())
    )
    hints.watch_folders(["peers/core"])
    told.clear()

    def write() -> None:
        share.write(PATH, DATA)
        assert told.wait(10)

    seconds = timed(write)
    hints.close()
    return seconds
