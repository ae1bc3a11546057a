"""Accuracy of the scale model: fit it to 9 clusters of real peers, then predict 27 clusters.

The parameters are fixed before any larger network runs, and the larger networks use other seeds.
`--rounds` is the number of those seeds. Simulated time makes the result the same on every machine.
With the `plot` extra, the curves are saved to `build/spread.png`.
"""

from __future__ import annotations

from importlib.util import find_spec
from itertools import product
from math import inf
from pathlib import Path
from statistics import fmean

from benchmarks.measure import print_verdict
from peer.simulation.hierarchy import measure_coverage
from peer.simulation.plots import plot_coverage
from peer.simulation.scale_model import CALIBRATED, Parameters, predict_coverage
from peer.simulation.spread import HALF, NEARLY_ALL, Coverage, Experiment

ROUNDS = 3
MAX_ERROR = 0.25
CALIBRATION_SEED = 1
FIRST_VALIDATION_SEED = 101
TARGETS = (
    f"times to 50 % and 99 % coverage of 27 clusters within {MAX_ERROR:.0%}, free and full links",
)
PLOT_PATH = Path(__file__).resolve().parents[1] / "build" / "spread.png"
# Budgets renew after days, so one round a day takes the fewest ticks to drain a full link.
CALIBRATION = {
    "9 clusters, free links": Experiment((3, 3)),
    "9 clusters, full links": Experiment((3, 3), insights=2, daily_budget=1, rounds_per_day=1),
}
VALIDATION = {
    "27 clusters, free links": Experiment((3, 9)),
    "27 clusters, full links": Experiment((3, 9), daily_budget=1, rounds_per_day=1),
}
# Machines tick once a round and budgets are counted by day, so the delays are whole numbers.
CANDIDATES = [Parameters(*values) for values in product(range(5), range(4), range(5, 11))]


def run(rounds: int) -> None:
    """Print the fitted parameters and the error of each prediction."""
    samples = {
        name: measure_coverage(experiment, CALIBRATION_SEED)
        for name, experiment in CALIBRATION.items()
    }
    fitted = min(CANDIDATES, key=lambda parameters: _compute_misfit(samples, parameters))
    print("\nRounds until a share of the peers has an insight\n")
    print_verdict("the fit to 9 clusters is", str(CALIBRATED), str(fitted), fitted == CALIBRATED)
    panels = {}
    for name, experiment in CALIBRATION.items():
        predicted = predict_coverage(experiment, fitted)
        _print_errors(f"{name}, seed {CALIBRATION_SEED}", samples[name], predicted)
        panels[f"{name} (calibration)"] = ([samples[name]], predicted)
    for name, experiment in VALIDATION.items():
        predicted = predict_coverage(experiment, fitted)
        curves = []
        errors = []
        for seed in range(FIRST_VALIDATION_SEED, FIRST_VALIDATION_SEED + rounds):
            curves.append(measure_coverage(experiment, seed))
            errors += _print_errors(f"{name}, seed {seed}", curves[-1], predicted)
        worst = max(map(abs, errors))
        bound = f"at most {MAX_ERROR:.0%}"
        print_verdict(f"{name}, largest error", bound, f"{worst:.0%}", worst <= MAX_ERROR)
        panels[f"{name} (validation)"] = (curves, predicted)
    if find_spec("matplotlib"):
        PLOT_PATH.parent.mkdir(exist_ok=True)
        plot_coverage(panels, str(PLOT_PATH))
        print(f"  wrote {PLOT_PATH}")


def _compute_misfit(samples: dict[str, Coverage], parameters: Parameters) -> float:
    """Return the mean squared difference between the calibration curves and their predictions."""
    misfits = []
    for name, measured in samples.items():
        predicted = predict_coverage(CALIBRATION[name], parameters)
        pairs = zip(measured.fractions, predicted.fractions, strict=False)
        misfits.append(fmean((a - b) ** 2 for a, b in pairs))
    return fmean(misfits)


def _print_errors(label: str, measured: Coverage, predicted: Coverage) -> list[float]:
    """Print the times to 50 % and 99 %, and return their errors relative to the measured times."""
    errors = []
    for fraction in (HALF, NEARLY_ALL):
        actual = measured.find_rounds_until(fraction)
        expected = predicted.find_rounds_until(fraction)
        errors.append(expected / actual - 1 if actual and expected else inf)
        print(
            f"  {label}, {fraction:.0%}: measured {actual}, predicted {expected},"
            f" {errors[-1]:+.0%}",
            flush=True,
        )
    return errors
