"""`python -m tests.crash`: kill, cut, lie and fail, and say what came of it; not 0 on a failure.

`make crash` calls it, and it takes long. `--kills` is how many processes it kills at random
instants, besides those at every call; `--cuts` how often the power goes, on each kind of drive.
`--thin 40 --kills 100 --cuts 1` is some of everything, in a quarter of an hour.
"""

from __future__ import annotations

import argparse
import sys
from collections.abc import Sequence
from pathlib import Path

from tests.crash import injection
from tests.crash.campaign import Campaign, temporary_workspace
from tests.crash.power import run_power_cuts

SYSTEMATIC_METHODS = ("share", "call", "error", "lie", "short")
SHORT_RUN_STRIDES = {
    "share": 160,
    "call": 400,
    "error": 1400,
    "lie": 200,
    "short": 120,
}  # thin, in a short form
SHORT_RUN_KILLS = 30


def main(argv: Sequence[str] | None = None) -> int:
    """Run what is asked for; the exit code."""
    parser = argparse.ArgumentParser(prog="python -m tests.crash", description=__doc__)
    parser.add_argument("--kills", type=int, default=10_000, help="at random instants, so many")
    parser.add_argument("--cuts", type=int, default=10, help="of the power, on each kind of drive")
    parser.add_argument("--seed", type=int, default=1, help="chance, to be repeated")
    parser.add_argument("--only", default="", help="a means, or the beginning of a trial's name")
    parser.add_argument("--thin", type=int, default=1, help="strike every so manieth point only")
    parser.add_argument("--keep", type=Path, metavar="DIR", help="copy worlds that failed there")
    parser.add_argument("--short", action="store_true", help="a few of everything but power")
    asked = parser.parse_args(argv)
    with temporary_workspace() as base:
        campaign = Campaign(
            base, seed=asked.seed, only=asked.only, stride=asked.thin, keep=asked.keep
        )
        try:
            _run_campaign(campaign, asked)
        except KeyboardInterrupt:
            campaign.skipped.append("the rest, when it was interrupted")
        print(f"\nseed {campaign.seed}\n{campaign.format_table()}")
        for failure in campaign.failures:
            print(f"FAILED {failure}")
        return 1 if campaign.failures else 0


def _run_campaign(campaign: Campaign, args: argparse.Namespace) -> None:
    # What a process builds at first use is built once, here, and not in each of the forks.
    campaign.load_scene("tick")
    campaign.world.run_recovery_rounds()
    campaign.world.list_doctor_problems()
    for name in SYSTEMATIC_METHODS:
        if campaign.is_selected(name):
            campaign.stride = SHORT_RUN_STRIDES[name] if args.short else args.thin
            getattr(injection, name)(campaign)
    if campaign.is_selected("instant"):
        injection.kill_at_random_times(campaign, SHORT_RUN_KILLS if args.short else args.kills)
    if campaign.is_selected("power") and not args.short:
        run_power_cuts(campaign, args.cuts)


if __name__ == "__main__":
    sys.exit(main())
