"""The folder backend compared with one and three NATS servers, and with plain JetStream."""

from __future__ import annotations

import asyncio
import os
import tempfile
import threading
from contextlib import ExitStack
from functools import partial

from benchmarks.measure import Trial, compare, measure, measure_median
from benchmarks.network import KIBIBYTE, Network, deliver, make_notes, receive
from peer.kernel.base.shared_folder import open_share, watch_stream
from peer.kernel.storage.paths import is_nats_url
from peer.service.daemon.watcher import ChangeNotifier, NativeNotifier
from tests.support.servers.local_nats import LocalNatsServers

ROUNDS = 9
BATCH = 16
CALLS = 50
DATA = b"x" * (4 * KIBIBYTE)
PATH = "peers/core/benchmark"
FOLDER = "a folder"
ONE_SERVER = "one server"
THREE_SERVERS = "three servers"
TARGETS = ("no target; every backend syncs each write to disk before it returns",)


def run(rounds: int) -> None:
    """Print the times of file operations, sending, receiving and change notification."""
    with ExitStack() as stack:
        base = stack.enter_context(tempfile.TemporaryDirectory(prefix="soma-benchmark-"))
        urls: dict[str, str | None] = {FOLDER: None}
        for name, count in ((ONE_SERVER, 1), (THREE_SERVERS, 3)):
            os.mkdir(folder := os.path.join(base, f"nats-{count}"))
            servers = LocalNatsServers(folder, count)
            stack.callback(servers.close)
            urls[name] = servers.share_url("team")
        networks: dict[str, Network] = {}
        for name, url in urls.items():
            os.mkdir(folder := os.path.join(base, f"of {name}"))
            networks[name] = Network(folder, ("core", "scout"), share=url)
            stack.callback(networks[name].close)
        streams = {name: url for name, url in urls.items() if url is not None}
        for name, url in streams.items():
            _compare_file_operations(networks[FOLDER].share, name, url, rounds)
        sends: dict[str, Trial] = {
            name: partial(_measure_send, network) for name, network in networks.items()
        }
        compare(f"{BATCH} messages, sent", FOLDER, sends, [], rounds)
        ticks: dict[str, Trial] = {
            name: partial(_measure_receive, network) for name, network in networks.items()
        }
        compare(f"a tick that receives {BATCH} messages", FOLDER, ticks, [], rounds)
        wakes: dict[str, Trial] = {
            name: partial(_measure_notification, network.share)
            for name, network in networks.items()
        }
        compare("time from a write to its change notification", FOLDER, wakes, [], rounds)


def _compare_file_operations(folder: str, name: str, url: str, rounds: int) -> None:
    """Compare reads and writes with a plain NATS client that uses the same servers."""
    import nats

    with asyncio.Runner() as runner:
        wait = runner.get_loop().run_until_complete
        client = wait(nats.connect([f"nats://{host}" for host in url.split("/")[2].split(",")]))
        plain = client.jetstream()
        write_trials: dict[str, Trial] = {
            "plain": partial(measure_median, lambda: wait(plain.publish("team.plain", DATA)), CALLS)
        }
        read_trials: dict[str, Trial] = {
            "plain": partial(
                measure_median, lambda: wait(plain.get_last_msg("team", "team.plain")), CALLS
            )
        }
        for row, path in (("ours", url), (FOLDER, folder)):
            share = open_share(path, "core")
            write_trials[row] = partial(measure_median, partial(share.write, PATH, DATA), CALLS)
            read_trials[row] = partial(measure_median, partial(share.read, PATH, len(DATA)), CALLS)
        compare(f"4 KiB written to {name}; all sync each write", "plain", write_trials, [], rounds)
        compare(f"4 KiB read from {name}", "plain", read_trials, [], rounds)
        wait(client.close())


def _measure_send(network: Network) -> float:
    core = network.peers["core"]
    scout = network.peers["scout"]
    seconds = measure(partial(deliver, core, scout, make_notes(BATCH)))
    receive(scout, BATCH)
    return seconds


def _measure_receive(network: Network) -> float:
    core = network.peers["core"]
    scout = network.peers["scout"]
    deliver(core, scout, make_notes(BATCH))
    return measure(partial(receive, scout, BATCH))


def _measure_notification(location: str) -> float:
    notified = threading.Event()
    share = open_share(location, "core")
    notifier: ChangeNotifier = (
        watch_stream(location, notified.set)
        if is_nats_url(location)
        else NativeNotifier(location, notified.set, lambda operation, path, work: work())
    )
    notifier.watch_folders(["peers/core"])
    notified.clear()

    def write() -> None:
        share.write(PATH, DATA)
        assert notified.wait(10)

    seconds = measure(write)
    notifier.close()
    return seconds
