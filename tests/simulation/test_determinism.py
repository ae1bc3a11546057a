"""The same plan gives the same run: on every machine and every Python, whatever else differs.

`digests.json` says what runs gave when the product last changed what a tick does. Where that was
meant, `python -m tests.simulation.test_determinism` writes it anew; where only the machine or
the Python is another one, the digests must stay.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from functools import cache
from pathlib import Path

import pytest

from peer.simulation.faults import load_faults
from peer.simulation.plan import Plan
from peer.simulation.run import run_simulation
from peer.simulation.scenario import load_scenario

pytestmark = pytest.mark.slow

REPOSITORY = Path(__file__).parents[2]
KEPT = Path(__file__).with_name("digests.json")
PROGRAM = "from tests.simulation.test_determinism import digest; print(digest())"


def digest() -> str:
    """Of a run with all faults."""
    return run_simulation(
        Plan(load_scenario("any-weather"), 1, ticks=12, faults=dict.fromkeys(load_faults(), 30))
    ).digest


@cache
def usual() -> str:
    return digest()


def digests() -> dict[str, str]:
    return {
        f"{name} {seed}": run_simulation(Plan(load_scenario(name), seed, ticks=40, quiet=2)).digest
        for name, seed in (("any-weather", 3), ("any-weather", 4), ("flaky-drive", 1))
    }


def test_every_machine_and_every_python_plays_the_same() -> None:
    assert digests() == json.loads(KEPT.read_text()), (
        "if the change was meant to change what a tick does, run `python -m"
        " tests.simulation.test_determinism`"
    )


@pytest.mark.parametrize("hash_seed", ["0", "4711"])
def test_another_process_with_another_order_of_sets_plays_the_same(hash_seed: str) -> None:
    environment = {**os.environ, "PYTHONHASHSEED": hash_seed, "PYTHONPATH": str(REPOSITORY)}
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM], env=environment, capture_output=True, text=True, check=True
    )
    assert done.stdout.strip() == usual()


def test_remembering_what_verified_changes_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    with_memo = usual()
    monkeypatch.setattr("peer.simulation.run.MIN_CACHE_ENTRIES", 1)
    monkeypatch.setattr("peer.simulation.run.CACHE_ENTRIES_PER_PEER", 0)
    assert digest() == with_memo


if __name__ == "__main__":
    KEPT.write_text(json.dumps(digests(), indent=1) + "\n")
