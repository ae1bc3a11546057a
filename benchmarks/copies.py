"""The bytes that an agent's copy costs in the shared folder, for one change and over a year.

A server's agent has a copy on the laptop. The homes, the folder, git and the ticks are real; the
clock is simulated, and a function takes the turns. A round is one month of hourly turns, each of
which adds a line to the notes and reports to the owner. The laptop ticks once a day, and stays
closed for the whole of every sixth month.
"""

from __future__ import annotations

import os
import random
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from benchmarks.measure import print_verdict
from peer import Peer, Turn
from peer.agents.replication.send import send_copies
from peer.agents.snapshots.transfer import read_files
from peer.agents.turn import run_turn_in_process
from soma_protocol import HOUR_MS
from tests.support.agent_machines import create_laptop
from tests.support.copies import Shop

ROUNDS = 12
HOURS_PER_MONTH = 730
FILES = 10_000
MAX_CHANGE_BYTES = 50_000
MAX_GROWTH = 1.5
TARGETS = (
    f"a turn that changes one line sends under {MAX_CHANGE_BYTES:,} bytes",
    f"the folder's peak in the second half year is at most {MAX_GROWTH} times that of the first",
)


@contextmanager
def isolate_commands() -> Iterator[tuple[Path, pytest.MonkeyPatch]]:
    """Yield a temporary directory that replaces the user's home, and the active patches."""
    with TemporaryDirectory() as base, pytest.MonkeyPatch.context() as patch:
        # The commands run in this process, where `create_laptop` has disabled the schedulers.
        patch.setattr("tests.support.peer_cli.is_unit_test_running", lambda: True)
        for name in [name for name in os.environ if name.startswith(("PEER_", "XDG_"))]:
            patch.delenv(name)
        patch.setenv("HOME", base)
        yield Path(base), patch


@contextmanager
def open_shop() -> Iterator[Shop]:
    """Yield a laptop and a server with one agent, in a temporary directory."""
    with isolate_commands() as (base, patch), closing(Shop(create_laptop(base, patch))) as shop:
        shop.tick()
        yield shop


def _count_bytes(folder: Path) -> int:
    return sum(path.stat().st_size for path in folder.rglob("*") if path.is_file())


def _measure_change(shop: Shop) -> None:
    generator = random.Random(1)
    lines = [f"{number},{generator.random()}\n" for number in range(200_000)]
    (shop.directory / "prices.csv").write_text("".join(lines))
    for number in range(FILES):
        (shop.directory / f"order-{number}.md").write_text(lines[number])
    send_copies(shop.agent, rescan=True)
    print(f"A copy of {FILES:,} files and one of 5 MB: {_count_bytes(shop.outgoing):,} bytes")
    shop.tick()

    def change_line(turn: Turn) -> str:
        lines[len(lines) // 2] = "kettle,14\n"
        (shop.directory / "prices.csv").write_text("".join(lines))
        return "Done."

    shop.ask("Change the price of the kettle.", change_line)
    send_copies(shop.agent, rescan=True)
    sent = _count_bytes(shop.outgoing)
    _check_copy(shop, "prices.csv")
    bound = f"< {MAX_CHANGE_BYTES:,} bytes"
    print_verdict("one changed line", bound, f"{sent:,}", sent < MAX_CHANGE_BYTES)


def _check_copy(shop: Shop, name: str) -> None:
    shop.tick()
    copied = dict(read_files(shop.copy.folder, shop.copy.commit))[name]
    assert copied == (shop.directory / name).read_bytes()


def _measure_year(shop: Shop, months: int) -> None:
    generator = random.Random(1)
    shop.server("agent", "add", "clerk", "--every", "1h", "--yes")

    def note_sales(turn: Turn) -> str:
        line = f"Order {generator.randrange(10**9)} came to {generator.randrange(500)} euros."
        with (shop.directory / "NOTES.md").open("a") as notes:
            print(line, file=notes)
        return line

    peaks = []
    for month in range(1, months + 1):
        peak = turns = 0
        for hour in range(HOURS_PER_MONTH):
            shop.clock.advance(HOUR_MS)
            shop.tick(shop.agent)  # This also sends the previous turn's changes.
            turns += bool(run_turn_in_process(shop.agent, note_sales, Peer.from_local))
            if hour % 24 == 23:
                peak = max(peak, _count_bytes(shop.laptop.share))
                shop.tick(shop.host, *([] if month % 6 == 3 else [shop.kay]))
        peaks.append(peak)
        print(f"  month {month}: {turns} turns; the folder held at most {peak:,} bytes", flush=True)
    send_copies(shop.agent, rescan=True)
    _check_copy(shop, "NOTES.md")
    print(f"  the laptop's copy takes {_count_bytes(Path(shop.copy.folder)):,} bytes")
    if months >= ROUNDS:
        growth = max(peaks[6:]) / max(peaks[:6])
        print_verdict(
            "growth of the peak", f"≤ {MAX_GROWTH}", f"{growth:.2f}", growth <= MAX_GROWTH
        )


def run(rounds: int) -> None:
    """Measure one change, and then `rounds` months."""
    with open_shop() as shop:
        _measure_change(shop)
    with open_shop() as shop:
        _measure_year(shop, rounds)
