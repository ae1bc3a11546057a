"""Tests that a plan gives the same run on every machine and every Python version.

`digests.json` holds the digests from the last intended change to the behaviour or messages of a
tick. After such a change, regenerate it with `python -m tests.simulation.test_determinism`. A
different machine or Python version must never change the digests.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from functools import cache
from pathlib import Path

import pytest

from tests.simulation.simulator.faults import load_faults
from tests.simulation.simulator.plan import Plan
from tests.simulation.simulator.run import run_simulation
from tests.simulation.simulator.scenario import load_scenario

pytestmark = pytest.mark.slow

REPOSITORY = Path(__file__).parents[2]
DIGESTS_PATH = Path(__file__).with_name("digests.json")
PROGRAM = "from tests.simulation.test_determinism import compute_digest; print(compute_digest())"


def compute_digest() -> str:
    """Return the digest of a short run with every fault enabled."""
    return run_simulation(
        Plan(load_scenario("random-faults"), 1, ticks=12, faults=dict.fromkeys(load_faults(), 30))
    ).digest


@cache
def get_reference_digest() -> str:
    return compute_digest()


def compute_golden_digests() -> dict[str, str]:
    return {
        f"{name} {seed}": run_simulation(Plan(load_scenario(name), seed, ticks=40, quiet=2)).digest
        for name, seed in (("random-faults", 3), ("random-faults", 4), ("flaky-drive", 1))
    }


def test_simulation_digests_match_the_stored_values() -> None:
    assert compute_golden_digests() == json.loads(DIGESTS_PATH.read_text()), (
        "if the change to tick behaviour or messages is intended, run `python -m"
        " tests.simulation.test_determinism`"
    )


@pytest.mark.parametrize("hash_seed", ["0", "4711"])
def test_simulation_digest_is_independent_of_python_hash_seed(hash_seed: str) -> None:
    environment = {**os.environ, "PYTHONHASHSEED": hash_seed, "PYTHONPATH": str(REPOSITORY)}
    result = subprocess.run(
        [sys.executable, "-c", PROGRAM], env=environment, capture_output=True, text=True, check=True
    )
    assert result.stdout.strip() == get_reference_digest()


def test_simulation_digest_is_independent_of_verification_cache_size(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with_cache = get_reference_digest()
    monkeypatch.setattr("peer.simulation.run.MIN_CACHE_ENTRIES", 1)
    monkeypatch.setattr("peer.simulation.run.CACHE_ENTRIES_PER_PEER", 0)
    assert compute_digest() == with_cache


if __name__ == "__main__":
    DIGESTS_PATH.write_text(json.dumps(compute_golden_digests(), indent=1) + "\n")
