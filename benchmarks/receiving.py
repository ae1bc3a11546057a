"""Receive throughput on a memory-backed file system, with pages of 100 messages."""

from __future__ import annotations

import os

from benchmarks.baselines.files import Maildir
from benchmarks.measure import Trial, compare, measure, print_verdict
from benchmarks.network import deliver, find_tmpfs, make_notes, receive, temporary_network

ROUNDS = 9
PAGES = 10
MESSAGES_PER_PAGE = 100
MIN_MESSAGES_PER_SECOND = 5_000
TARGETS = (f"one tick receives at least {MIN_MESSAGES_PER_SECOND:,} messages per second",)


def run(rounds: int) -> None:
    """Print the comparison. Skip it without tmpfs, because disk speed would dominate."""
    if (tmpfs := find_tmpfs()) is None:
        print("  skipped: no memory-backed file system")
        return
    count = PAGES * MESSAGES_PER_PAGE
    bodies = make_notes(MESSAGES_PER_PAGE)
    with temporary_network(("core", "librarian"), parent=tmpfs) as network:
        core = network.peers["core"]
        librarian = network.peers["librarian"]
        maildir = Maildir(os.path.join(network.home, "maildir"))

        def measure_tick() -> float:
            for _ in range(PAGES):
                deliver(core, librarian, bodies)
            return measure(lambda: receive(librarian, count))

        def measure_maildir() -> float:
            for _ in range(PAGES):
                maildir.send([body.text.encode() for body in bodies])
            return measure(lambda: maildir.receive(count))

        trials: dict[str, Trial] = {
            "ours": measure_tick,
            "mailbox.Maildir, read and remove": measure_maildir,
        }
        title = f"Receiving {PAGES} pages of {MESSAGES_PER_PAGE} messages of 1 KiB from memory"
        medians = compare(title, "ours", trials, [], rounds)
        speed = count / medians["ours"]
        bound = f"at least {MIN_MESSAGES_PER_SECOND:,}"
        measured = f"{speed:,.0f}"
        print_verdict("messages per second", bound, measured, speed >= MIN_MESSAGES_PER_SECOND)
