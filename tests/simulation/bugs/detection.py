"""Simulation runs with a planted bug: full runs for the report and short ones for pytest.

A `kept.json` in each directory of bugs stores a short run for each of them.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from dataclasses import replace
from functools import cache
from itertools import chain
from typing import Any

from tests.simulation.bugs import load_bugs, load_bugs_by_directory, plant_bug
from tests.simulation.simulator.plan import Plan, Scenario
from tests.simulation.simulator.results import Violation
from tests.simulation.simulator.run import run_simulation
from tests.simulation.simulator.scenario import load_scenario

SAVED_RUNS_FILE = "kept.json"
MAX_SEEDS = 40
# Scenarios that expose these bugs in fewer rounds than the default one does.
FASTER_SCENARIOS = {
    "late-attachments": ("attachments-not-awaited",),
    "halts-on-a-full-drive": ("failed-write-hides-halt",),
    "often-hidden-orders": ("announced-documents-ignored",),
    "junk-files": ("item-hash-not-checked", "bad-file-stops-inbox-scan", "audience-not-checked"),
    "removed-items": (
        "removed-item-accepted",
        "lost-receipt-not-rewritten",
        "gap-treated-as-broken-chain",
        "missing-pages-skipped",
    ),
    "false-heads": ("oldest-page-announced-as-head",),
    "partitions": ("local-outage-not-detected",),
    "crashes": (
        "dead-threshold-too-low",
        "only-first-item-processed",
        "acknowledged-but-not-stored",
    ),
    "hidden-orders": ("hidden-order-ignored", "orders-read-once"),
    "restores": (
        "no-resend-after-home-loss",
        "clone-evidence-ignored",
        "stale-heartbeat-accepted",
        "receipt-ignores-epoch",
        "repair-does-not-requeue",
        "recipient-new-epoch-missed",
    ),
}
# The numbers of fault rounds to try for a short run; the last is a full run.
RUN_LENGTHS = (8, 16, 26, 40, 84)
MAX_SHORT_SEEDS = 12


# Overrides of the `random-faults` scenario, whose rates are too low to expose some bugs.
SCENARIO_OVERRIDES: dict[str, dict[str, Any]] = {
    "any": {},
    "late-attachments": {"faults": {"late-files": 300}, "traffic": {"note": 600}},
    "halts-on-a-full-drive": {"faults": {"halt": 200, "read-only": 300}, "traffic": {"note": 400}},
    "often-hidden-orders": {"faults": {"halt": 200, "halt-again": 100, "hide-orders": 200}},
    "busy": {"peers": (2, 2), "traffic": {"note": 10_000}},
    "crashes": {"faults": {"kill": 300}, "traffic": {"note": 90, "question": 20, "insight": 20}},
    "junk-files": {
        "faults": {
            "damaged": 100,
            "junk": 80,
            "duplicated": 60,
            "swap": 60,
            "torn": 40,
            "tampered": 200,
        }
    },
    "removed-items": {"faults": {"struck-out": 150, "deleted": 60, "delete-receipts": 60}},
    "partitions": {"peers": (5, 5), "faults": {"partition": 60}},
    "power-cuts": {"faults": {"power-cut": 200, "kill": 20}},
    "clocks": {"faults": {"clock-jump": 150, "clock-skew": 60, "kill": 150, "reboot": 60}},
    "hidden-orders": {"faults": {"halt": 60, "hide-orders": 100, "deleted": 40}},
    "restores": {"faults": {"restored": 50, "replay": 150, "resurrected": 50}},
    "lost-homes": {
        "peers": (3, 3),
        "faults": {"lost-home": 60, "replay": 300, "resurrected": 100},
        "traffic": {"note": 60},
    },
    "clones": {"peers": (5, 5), "faults": {"twin": 40, "double-use": 60, "restored": 20}},
    "full-drive": {"faults": {"halt": 60, "full": 100, "read-only": 100}},
    "unreadable-files": {"faults": {"unreadable": 150, "vanished": 60, "frozen": 60}},
    "partial-signing": {"faults": {"half-signed": 60, "join": 40}},
    "partial-writes": {
        "faults": {"half-done": 100, "full": 150, "read-only": 60},
        "traffic": {"note": 300, "insight": 60},
    },
    "failed-batches": {
        "drive": "git",
        "faults": {"dropped-batch": 200, "lost-reply": 100},
        "traffic": {"note": 120, "insight": 30},
    },
    "forgers": {"faults": {"forge": 250, "kill": 20}},
    "receipt-forgers": {"faults": {"forge": 600}, "traffic": {"note": 120}},
    "approvals": {
        "faults": {"asked": 100, "vanished": 150},
        "traffic": {"note": 60, "question": 60, "insight": 60},
    },
    "steward-impersonation": {
        "faults": {"usurp": 250, "asked": 60},
        "traffic": {"note": 60, "question": 20, "insight": 30},
    },
    "reply-loops": {"peers": (4, 4), "faults": {"talkative": 500}, "traffic": {"question": 20}},
    "health-issues": {"faults": {"unwell": 150, "kill": 60}, "traffic": {"note": 20}},
    "linked": {
        "links": (("lab", "eu"),),
        "peers": (2, 2),
        "quiet": 12,
        "faults": {"restored": 60},
        "traffic": {"insight": 40},
    },
    # A second bridge would forward the items that the restored one skips.
    "restored-bridge": {
        "links": (("lab", "eu"),),
        "peers": (2, 2),
        "quiet": 8,
        "faults": {},
        "traffic": {"insight": 100},
        "at": (
            {"round": 0, "fault": "lost-machine", "peer": "eu-2@lab"},
            {"round": 2, "fault": "restored", "peer": "eu-1@lab"},
        ),
    },
    "hierarchy": {
        "links": (("lab.eu", "eu"), ("eu", "plant.eu")),
        "peers": (2, 2),
        "quiet": 12,
        "faults": {},
        "traffic": {"insight": 40, "question": 40},
    },
    "linked-questions": {
        "links": (("lab", "eu"),),
        "peers": (2, 2),
        "quiet": 12,
        "faults": {},
        "traffic": {"insight": 40, "question": 40},
    },
    "cross-cluster-mail": {
        "links": (("lab", "eu"), ("eu", "plant")),
        "peers": (2, 2),
        "quiet": 20,
        "faults": {"receipt-from-abroad": 60, "lost-machine": 10, "kill": 20},
        "traffic": {"note": 60},
    },
    "squads": {
        "peers": (4, 4),
        "every_ms": 30 * 60_000,
        "quiet": 24,
        "faults": {"reboot": 40, "vanished": 30, "halt": 30, "restored": 10, "late-files": 20},
        "traffic": {"task": 30},
    },
    "cut-off-squads": {
        "peers": (4, 4),
        "every_ms": 30 * 60_000,
        "quiet": 24,
        "faults": {"vanished": 80, "partition": 60, "late-files": 40},
        "traffic": {"task": 60},
    },
    "shrinking-squads": {
        "peers": (5, 5),
        "every_ms": 30 * 60_000,
        "quiet": 24,
        "faults": {"lost-machine": 60},
        "traffic": {"task": 60},
    },
    "nights": {
        "peers": (3, 3),
        "every_ms": 30 * 60_000,
        "quiet": 24,
        "faults": {"sleep": 20, "restored": 60, "partition": 60, "vanished": 40, "late-files": 40},
        "traffic": {"plan": 20, "command": 300},
    },
    "budgeted-nights": {
        "peers": (4, 4),
        "every_ms": 10 * 60_000,
        "quiet": 30,
        "faults": {"tight-budget": 1_000, "partition": 150},
        "traffic": {"plan": 60},
    },
    "removals": {
        "peers": (5, 5),
        "faults": {"revoke": 100, "new-holder": 30},
        "traffic": {"note": 120, "insight": 60},
    },
    "racing-joins": {"faults": {"racing-joins": 200}},
    "false-heads": {"faults": {"false-heads": 150}, "traffic": {"insight": 90, "note": 20}},
}


@cache
def build_scenario(name: str) -> Scenario:
    """Return the `random-faults` scenario with the named overrides applied."""
    return replace(load_scenario("random-faults"), **SCENARIO_OVERRIDES[name])


@cache
def is_clean(scenario_name: str, seed: int, ticks: int, quiet: int | None = None) -> bool:
    """Return whether a run without a planted bug has no violation."""
    return not run_simulation(
        Plan(build_scenario(scenario_name), seed, ticks=ticks, quiet=quiet)
    ).violations


def run_with_bug(
    name: str, seed: int, ticks: int, scenario: str | None = None, quiet: int | None = None
) -> Violation | None:
    """Run a simulation with the named bug planted and return its violation, if any."""
    bug = load_bugs()[name]
    plan = Plan(build_scenario(scenario or bug.scenario), seed, ticks=ticks, quiet=quiet)
    with plant_bug(bug):
        violations = run_simulation(plan).violations
    return violations[0] if violations else None


def search_seeds(name: str) -> tuple[str, int, Violation | None]:
    """Run full simulations until one fails only with the bug.

    Returns:
        The bug's name, the number of seeds tried and the violation, if there was one.
    """
    for seed in range(MAX_SEEDS):
        violation = run_with_bug(name, seed, RUN_LENGTHS[-1])
        if violation is not None and is_clean(load_bugs()[name].scenario, seed, RUN_LENGTHS[-1]):
            return name, seed + 1, violation
    return name, MAX_SEEDS, None


def find_shortest_run(name: str) -> tuple[str, dict[str, Any] | None]:
    """Return a bug's name and the shortest run that catches it, in the format of `kept.json`."""
    faster = (candidate for candidate, bugs in FASTER_SCENARIOS.items() if name in bugs)
    scenario = next(faster, load_bugs()[name].scenario)
    for ticks, seed in _iter_short_runs():
        violation = run_with_bug(name, seed, ticks, scenario)
        if violation is not None and is_clean(scenario, seed, ticks):
            return name, {
                "scenario": scenario,
                "seed": seed,
                "checker": violation.checker,
                # A violation during the fault rounds also occurs if the run ends right after it.
                **(
                    {"ticks": violation.round + 1, "quiet": 0}
                    if violation.round < ticks
                    else {"ticks": ticks, "quiet": None}
                ),
            }
    return name, None


def refresh_saved_run(name: str) -> tuple[str, dict[str, Any] | None]:
    """Return a bug's name and its saved run, or a new run if that no longer catches the bug."""
    if saved := load_saved_runs().get(name):
        scenario, seed, ticks, quiet = (
            saved[key] for key in ("scenario", "seed", "ticks", "quiet")
        )
        violation = run_with_bug(name, seed, ticks, scenario, quiet)
        if violation is not None and violation.checker == saved["checker"]:
            return name, saved
    return find_shortest_run(name)


def replay_saved_run(name: str, saved: dict[str, Any]) -> Violation | None:
    """Return the violation from a bug's saved run, trying other seeds if that run has changed."""
    runs = ((seed, ticks) for ticks, seed in _iter_short_runs())
    candidate_runs = chain([(saved["seed"], saved["ticks"])], runs)
    violations = (
        run_with_bug(name, *run, saved["scenario"], saved["quiet"]) for run in candidate_runs
    )
    return next(filter(None, violations), None)


def list_control_runs() -> list[tuple[str, int, int, int | None]]:
    """Return the (scenario, seed, ticks, quiet) runs that must pass without a planted bug.

    Among runs without a quiet phase, the longest covers the shorter ones with the same seed.
    """
    complete = dict[tuple[str, int], set[int]]()
    longest = dict[tuple[str, int], int]()
    for saved in load_saved_runs().values():
        key = saved["scenario"], saved["seed"]
        if saved["quiet"] is None:
            complete.setdefault(key, set()).add(saved["ticks"])
        else:
            longest[key] = max(longest.get(key, 0), saved["ticks"])
    runs = [(*key, ticks, None) for key, lengths in complete.items() for ticks in sorted(lengths)]
    return runs + [
        (*key, ticks, 0) for key, ticks in longest.items() if ticks > max(complete.get(key, {0}))
    ]


def _iter_short_runs() -> Iterable[tuple[int, int]]:
    for ticks in RUN_LENGTHS:
        for seed in range(MAX_SHORT_SEEDS if ticks < RUN_LENGTHS[-1] else MAX_SEEDS):
            yield ticks, seed


def load_saved_runs() -> dict[str, dict[str, Any]]:
    """Return the saved run that catches each bug, by bug name."""
    runs: dict[str, dict[str, Any]] = {}
    for directory in load_bugs_by_directory():
        if (path := directory / SAVED_RUNS_FILE).exists():
            runs |= json.loads(path.read_text())
    return runs


def save_run(name: str, run: dict[str, Any]) -> None:
    """Save the run that catches a bug, and drop the runs of bugs that no longer exist."""
    runs = load_saved_runs() | {name: run}
    for directory, bugs in load_bugs_by_directory().items():
        kept = {bug.name: runs[bug.name] for bug in bugs if bug.name in runs}
        # Other processes read the file meanwhile, so it is replaced in one step.
        draft = directory / "kept.tmp"
        draft.write_text(json.dumps(kept, indent=1, sort_keys=True) + "\n")
        draft.replace(directory / SAVED_RUNS_FILE)
