"""Sending one message per call from a warm process, compared with a raw durable file write."""

from __future__ import annotations

import os

from benchmarks.baselines.files import RawFiles
from benchmarks.measure import Target, compare, measure_median
from benchmarks.network import deliver, make_notes, receive, temporary_network

ROUNDS = 100  # With 25 rounds, the result varies by 25% between runs.
CALLS = 8  # Per trial. Many more unacknowledged messages would fill the send window.
RAW_WRITE = "raw file write"
TARGETS = ("one message per call: at least 0.6 times the speed of a raw file write",)


def run(rounds: int) -> None:
    """Print the comparison. Both sides write to the same file system."""
    bodies = make_notes(1)
    raw = [body.text.encode() for body in bodies]
    with temporary_network(("core", "librarian")) as network:
        core = network.peers["core"]
        librarian = network.peers["librarian"]
        raw_files = RawFiles(os.path.join(network.share, ".floor"))

        def measure_send() -> float:
            seconds = measure_median(lambda: deliver(core, librarian, bodies), CALLS)
            receive(librarian, CALLS)
            return seconds

        def measure_raw_write() -> float:
            seconds = measure_median(lambda: raw_files.send(raw), CALLS)
            raw_files.receive(CALLS)  # Delete the files, as the recipient does.
            return seconds

        compare(
            f"One message of 1 KiB per call, {CALLS} calls per trial",
            "ours",
            {"ours": measure_send, RAW_WRITE: measure_raw_write},
            [Target(RAW_WRITE, at_least=0.6)],
            rounds,
        )
