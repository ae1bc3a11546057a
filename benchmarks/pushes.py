"""The pushes that plans and idle machines cost, counted by a git server, with rejected ones.

A plan runs on three workers, two of which are standbys, while the laptop stays on. All four run
`peer run`. The count covers `peer do --plan`, `peer task merge` and the time until all is quiet.
The ten idle machines start together, after so long a pause that all of their heartbeats are due.

`python -m benchmarks.pushes chained` runs one of the `SCENARIOS`.
"""

from __future__ import annotations

import os
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from unittest.mock import patch

from benchmarks import night
from benchmarks.measure import print_verdict
from peer.kernel.storage import state_keys
from peer.service import marks
from tests.support.pushes import count_busiest_minute
from tests.support.servers.git_servers import HttpsGitServer

ROUNDS = 1
MAX_PUSHES_PER_TASK = 4
MAX_IDLE_PUSHES = 6
TARGETS = (
    f"a plan over git: at most {MAX_PUSHES_PER_TASK} pushes for each task",
    f"ten idle machines: at most {MAX_IDLE_PUSHES} pushes in any minute",
)
SCENARIOS = ("independent", "chained", "services", "cron")
TASKS = 6
INTERVAL_S = 300
QUIET_S = 90  # A coordinator's last frequent heartbeat falls within this time.
IDLE_PAUSE_S = 130


def run(rounds: int, scenarios: Sequence[str] = SCENARIOS) -> None:
    """Measure the scenarios."""
    with night.prepare_variables() as has_sandbox:
        for scenario in [*scenarios] * rounds:
            if scenario in ("services", "cron"):
                count = _measure_idle_machines(is_resident=scenario == "services")
                limit = MAX_IDLE_PUSHES
                label = f"busiest idle minute, {scenario}"
            elif has_sandbox:
                count = _measure_plan(is_chained=scenario == "chained")
                limit = TASKS * MAX_PUSHES_PER_TASK
                label = f"{TASKS} {scenario} tasks"
            else:
                print("\nThe plan is not measured: there is no sandbox; run `make sandbox`")
                continue
            print_verdict(label, f"at most {limit} pushes", str(count), count <= limit)


@contextmanager
def _open_team(workers: Sequence[str]) -> Iterator[tuple[HttpsGitServer, night.Team]]:
    with (
        night.open_repository() as repository,
        closing(HttpsGitServer(repository.parent / "host")) as server,
        patch.dict(os.environ, server.environment, PEER_SCHEDULE_CRON="*/5 * * * *"),
    ):
        yield server, night.Team(repository, workers, server.create_repository())


@contextmanager
def _run_everywhere(team: night.Team, *arguments: str) -> Iterator[None]:
    processes = [team.start(name, *arguments, stdout=subprocess.DEVNULL) for name in team.names]
    try:
        yield
    finally:
        night.stop_processes(processes)
        team.stop_workers()


def _measure_plan(*, is_chained: bool) -> int:
    with _open_team((*night.WORKERS, "spare")) as (server, team), _run_everywhere(team, "run"):
        lines = ['squad = "dev"']
        for number in range(TASKS):
            lines += ["[[task]]", f'name = "t{number}"', f'text = "step{number}"']
            if is_chained:  # The costliest case, because the coordinator runs no task itself.
                lines += ['on = "desktop"', f'after = ["t{number - 1}"]' if number else ""]
        plan = team.repository.parent / "plan.toml"
        plan.write_text("\n".join(lines))
        time.sleep(10)  # The daemons start.
        server.reset_traffic()
        started_s = time.monotonic()
        night.run_plan(team, plan, TASKS, "laptop")
        team.call("laptop", "task", "merge")
        print(f"\nThe plan took {time.monotonic() - started_s:.0f} s")
        time.sleep(QUIET_S)
        traffic = server.reset_traffic()
        print(f"Rejected pushes: {traffic.attempted_pushes - traffic.successful_pushes}")
        return traffic.attempted_pushes


def _measure_idle_machines(*, is_resident: bool) -> int:
    with _open_team([f"machine{number}" for number in range(9)]) as (server, team):
        time.sleep(IDLE_PAUSE_S)
        for name in () if is_resident else team.names:  # Make each peer due for its job.
            with team.open(name) as peer, peer.home.transaction():
                marks.set_mark(peer.folder, marks.SCHEDULED)
                peer.home.state.put(state_keys.TICK_STARTED_AT, 0)
        server.reset_traffic()
        times_ms: list[int] = []
        with _run_everywhere(team, *(["run"] if is_resident else ["tick", "--scheduled"])):
            for _ in range(INTERVAL_S):
                time.sleep(1)
                times_ms += [int(time.monotonic() * 1000)] * server.reset_traffic().attempted_pushes
        print(f"\nPushes in {INTERVAL_S} s: {len(times_ms)}")
        return count_busiest_minute(times_ms)


if __name__ == "__main__":
    run(ROUNDS, sys.argv[1:] or SCENARIOS)
