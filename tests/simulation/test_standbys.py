"""An agent with a standby survives deaths, partitions, sleep, kills and repeated takeovers."""

from __future__ import annotations

from collections import Counter
from contextlib import closing

import pytest

from tests.simulation.__main__ import main
from tests.simulation.bugs import plant_bug
from tests.simulation.standbys.bugs import CATCHES, Catch
from tests.simulation.standbys.run import format_totals, run_seeds

SEEDS = range(1, 201)
# The campaign proves nothing without these events.
MIN_COUNTS = {
    "unasked takeover": 80,
    "approved takeover": 25,
    "repeated takeover": 35,
    "killed takeover": 10,
    "killed step down": 10,
    "call approved": 400,
    "call denied": 60,
    "rival approved": 25,
    "death": 130,
    "partition": 130,
    "sleep": 45,
    "clock offset": 10,
    "move": 5,
    "halt": 5,
    "pause": 3,
    "nas": 40,
    "synchronised folder": 80,
}
each_bug = pytest.mark.parametrize("catch", CATCHES, ids=lambda catch: catch.bug.name)


@pytest.mark.integration
@pytest.mark.full
def test_seed_with_a_takeover_holds_all_invariants(capsys: pytest.CaptureFixture[str]) -> None:
    """STANDBY-3, STANDBY-5, STANDBY-6."""
    assert main(["run", "standbys", "--seed", "5"]) == 0
    output = capsys.readouterr().out
    assert " takeover: by " in output
    assert " step down: " in output


@pytest.mark.slow
@pytest.mark.timeout(3600)
def test_200_seeds_end_with_one_live_agent_no_lost_message_and_no_doubled_call() -> None:
    """STANDBY-3, STANDBY-5, STANDBY-6, STANDBY-7."""
    records = list(run_seeds(SEEDS))
    totals = sum((record.counts for record in records), Counter[str]())
    print(format_totals(totals))
    assert {record.seed: record.violations for record in records if record.violations} == {}
    assert [kind for kind, count in MIN_COUNTS.items() if totals[kind] < count] == []


@pytest.mark.slow
def test_seed_gives_the_same_events_alone_and_after_another() -> None:
    [alone] = run_seeds([2])
    _, later = run_seeds([1, 2])
    assert later.events == alone.events


@pytest.mark.slow
@each_bug
def test_planted_bug_violates_its_invariant(catch: Catch) -> None:
    # A change to a tick can change every run. The other seeds are then tried, which is slower.
    with plant_bug(catch.bug), closing(run_seeds([catch.seed, *SEEDS])) as records:
        violations = (violation for record in records for violation in record.violations)
        assert any(violation.startswith(catch.invariant) for violation in violations)
