"""Delivery and idle ticks on an encrypted network, compared with an unencrypted one."""

from __future__ import annotations

import os
import subprocess
import sys
from contextlib import ExitStack, closing
from functools import partial
from tempfile import TemporaryDirectory

from benchmarks.measure import Target, compare, measure_median
from benchmarks.network import Network, deliver, make_notes, receive
from peer.kernel.tick.phases import run_tick

ROUNDS = 9
MAX_RATIO = 1.2
TARGETS = (f"delivery and an idle tick cost at most {MAX_RATIO} times the unencrypted ones",)
NAMES = ("core", "scout", *(f"worker-{number}" for number in range(8)))


def run(rounds: int) -> None:
    """Measure ten peers on a local disk, in one process and as commands."""
    with ExitStack() as stack:
        networks = {}
        for name in ("unencrypted", "encrypted"):
            folder = stack.enter_context(TemporaryDirectory(prefix="soma-benchmark-"))
            network = Network(folder, NAMES, encrypted=name == "encrypted")
            networks[name] = stack.enter_context(closing(network))
        for title, work, calls in (
            ("an idle tick of each of ten peers", _tick_all, 3),
            ("an idle `peer tick`", partial(_run_command, ["tick"]), 3),
            ("one message, sent and received", partial(_exchange, 1), 15),
            ("200 messages, sent and received", partial(_exchange, 200), 1),
            ("`peer send`", partial(_run_command, ["send", "scout", "hello"]), 3),
        ):
            trials = {
                name: partial(measure_median, partial(work, network), calls)
                for name, network in networks.items()
            }
            compare(title, "unencrypted", trials, [Target("encrypted", at_most=MAX_RATIO)], rounds)


def _tick_all(network: Network) -> None:
    for peer in network.peers.values():
        run_tick(peer)


def _exchange(count: int, network: Network) -> None:
    deliver(network.peers["core"], network.peers["scout"], make_notes(count))
    receive(network.peers["scout"], count)


def _run_command(arguments: list[str], network: Network) -> None:
    subprocess.run(
        [sys.executable, "-m", "peer", *arguments, "--as", "core"],
        env=os.environ | {"PEER_HOME": network.home},
        capture_output=True,
        check=True,
    )
