"""Run the crash campaign and print a table of results; exit with 1 on any failure.

`make crash` runs the full campaign, which takes hours. `--thin 40 --kills 100 --cuts 1` samples
every method in about 15 minutes.
"""

from __future__ import annotations

import argparse
import sys
from collections.abc import Sequence
from pathlib import Path

from tests.crash import injection
from tests.crash.campaign import Campaign, temporary_workspace
from tests.crash.power import run_power_cuts

SYSTEMATIC_METHODS = {
    "share": injection.kill_at_share_calls,
    "call": injection.kill_at_syscalls,
    "error": injection.fail_syscalls,
    "lie": injection.fake_syscall_success,
    "short": injection.inject_short_writes,
}
# The value of `--thin` for each method under `--short`.
SHORT_RUN_STRIDES = {
    "share": 160,
    "call": 400,
    "error": 1400,
    "lie": 200,
    "short": 120,
}
SHORT_RUN_KILLS = 30


def main(argv: Sequence[str] | None = None) -> int:
    """Parse the arguments, run the selected trials and return the exit code."""
    parser = argparse.ArgumentParser(prog="python -m tests.crash", description=__doc__)
    parser.add_argument("--kills", type=int, default=10_000, help="number of kills at random times")
    parser.add_argument("--cuts", type=int, default=10, help="number of power cuts per drive type")
    parser.add_argument("--seed", type=int, default=1, help="random seed")
    parser.add_argument("--only", default="", help="a method, or a prefix of a trial name")
    parser.add_argument("--thin", type=int, default=1, help="use only every Nth injection point")
    parser.add_argument(
        "--keep", type=Path, metavar="DIR", help="save the files of failed trials here"
    )
    parser.add_argument(
        "--short", action="store_true", help="sample every method except power cuts"
    )
    args = parser.parse_args(argv)
    with temporary_workspace() as base:
        campaign = Campaign(base, seed=args.seed, only=args.only, stride=args.thin, keep=args.keep)
        try:
            _run_campaign(campaign, args)
        except KeyboardInterrupt:
            campaign.skipped.append("the remaining trials (interrupted)")
        print(f"\nseed {campaign.seed}\n{campaign.format_table()}")
        for failure in campaign.failures:
            print(f"FAILED {failure}")
        return 1 if campaign.failures else 0


def _run_campaign(campaign: Campaign, args: argparse.Namespace) -> None:
    # Warm the lazily built caches once, so that the forks inherit them.
    campaign.load_scene("tick")
    campaign.world.run_recovery_rounds()
    campaign.world.list_doctor_problems()
    for name, run_method in SYSTEMATIC_METHODS.items():
        if campaign.is_selected(name):
            campaign.stride = SHORT_RUN_STRIDES[name] if args.short else args.thin
            run_method(campaign)
    if campaign.is_selected("instant"):
        injection.kill_at_random_times(campaign, SHORT_RUN_KILLS if args.short else args.kills)
    if campaign.is_selected("power") and not args.short:
        run_power_cuts(campaign, args.cuts)


if __name__ == "__main__":
    sys.exit(main())
