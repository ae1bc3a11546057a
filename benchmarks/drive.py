"""The operations and round trips of everyday actions on a network drive with a delay of 20 ms.

`tests/drives/slow_drive.py` models the drive, and needs Linux, root and /dev/fuse. Each round runs
an action once without the delay and once with it. Its *round trips* are the difference between
these times, divided by the delay: the number of operations for which it waits one after another.

Round trips are targets. Operations that overlap cost the user no time, so their number is only an
aim, except for the idle service. Services poll, so the figures for an agent on another machine vary
by some tens between runs. A scenario runs fewer rounds if they would exceed its time limit.
"""

from __future__ import annotations

import random
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import closing
from functools import partial
from pathlib import Path
from statistics import mean, median
from typing import NamedTuple

from benchmarks.drive_office import (
    LAPTOP,
    LAPTOP_AGENTS,
    MEMBERS,
    OWNER,
    SERVER,
    SERVER_AGENT,
    Office,
)
from benchmarks.measure import format_seconds, print_verdict
from tests.drives.slow_drive import CACHE_S, DELAY_S, enter_private_mount_namespace


class Bounds(NamedTuple):
    """The target for an action's round trips, and the aim for its operations."""

    round_trips: int
    operations: int


ROUNDS = 5
MANY_MEMBERS = 200
MAILDIR = "Maildir adds and reads a message"
SEND = "peer send to another machine"
INBOX = "peer inbox with one new message"
TICK = f"idle peer tick --all among {MEMBERS}"
ANSWER_HERE = "answer from an agent on this machine"
ANSWER_THERE = "answer from an agent on another machine"
LARGE_TICK = f"idle peer tick --all among {MANY_MEMBERS}"
IDLE_SERVICE = "idle service"
BOUNDS = {
    SEND: Bounds(round_trips=15, operations=32),
    INBOX: Bounds(round_trips=10, operations=140),
    TICK: Bounds(round_trips=20, operations=260),
    ANSWER_HERE: Bounds(round_trips=20, operations=250),
    ANSWER_THERE: Bounds(round_trips=80, operations=600),
    LARGE_TICK: Bounds(round_trips=30, operations=1000),
}
MAX_IDLE_OPERATIONS_PER_S = 14
TARGETS = (
    *(f"{row}: at most {bounds.round_trips} round trips" for row, bounds in BOUNDS.items()),
    f"{IDLE_SERVICE}: at most {MAX_IDLE_OPERATIONS_PER_S} operations a second",
)
COMMANDS_WITHOUT_TARGET = ("status", "approve", "member list")
IDLE_S = 26  # The service scans the feeds every 25 seconds.
MAX_POLL_OFFSET_S = 2
MAILDIR_SCRIPT = """\
import mailbox, sys
box = mailbox.Maildir(sys.argv[1], create=False)
box.add("Subject: hello\\n\\nhello\\n")
assert mailbox.Maildir(sys.argv[1], create=False).get_bytes(max(box.keys()))
"""
_ROW = "  {:40}  {:>11}  {:>10}  {:>5}  {:>10}  {:>10}  {:>6}"


class Cost(NamedTuple):
    """An action's operations with the delay, and its typical times without and with it."""

    operations: int
    undelayed_s: float
    delayed_s: float
    rounds: int

    @property
    def round_trips(self) -> int:
        return round((self.delayed_s - self.undelayed_s) / DELAY_S)


class Scenarios:
    """The measured actions. Each leaves its messages and services to the later ones."""

    def __init__(self, office: Office, max_rounds: int) -> None:
        self._office = office
        self._max_rounds = max_rounds

    def _measure(
        self,
        action: Callable[[], object],
        limit_s: float,
        prepare: Callable[[], object] = lambda: None,
        summarise: Callable[[Sequence[float]], float] = min,
    ) -> Cost:
        """Return the cost of an action.

        Args:
            action: The action, which raises an error if it has not had its effect.
            limit_s: No further round starts if it would probably end after this time.
            prepare: Runs before each action, and is not measured.
            summarise: Picks the typical time. Other load only adds time, hence the default.
        """
        undelayed_times = []
        delayed_times = []
        counts = []
        started = time.monotonic()
        for rounds in range(1, self._max_rounds + 1):
            prepare()
            undelayed_times.append(self._run_once(action, 0)[0])
            prepare()
            if not self._office.services:
                time.sleep(CACHE_S + 0.1)  # A user's command finds the drive's cache expired.
            seconds, operations = self._run_once(action, DELAY_S)
            delayed_times.append(seconds)
            counts.append(operations)
            if (time.monotonic() - started) / rounds * (rounds + 1) >= limit_s:
                break
        return Cost(
            round(median(counts)), summarise(undelayed_times), summarise(delayed_times), len(counts)
        )

    def _run_once(self, action: Callable[[], object], delay_s: float) -> tuple[float, int]:
        """Return an action's seconds, and its operations including the services' tidying up."""
        office = self._office
        with office.delay(delay_s):
            before = office.count_operations()
            started = time.monotonic()
            action()
            seconds = time.monotonic() - started
            after = office.wait_for_quiet() if office.services else office.count_operations()
        return seconds, after - before

    def measure_maildir(self) -> Cost:
        """Measure the baseline, Python's `mailbox`, at the same depth as a peer's folder."""
        maildir = Path("peers/.maildir")
        for name in ("tmp", "new", "cur"):
            (self._office.disk / maildir / name).mkdir(parents=True)
        mounted_maildir = self._office.mount_points[LAPTOP] / maildir
        command = [sys.executable, "-c", MAILDIR_SCRIPT, str(mounted_maildir)]
        cost = self._measure(lambda: subprocess.run(command, check=True), limit_s=6)
        shutil.rmtree(self._office.disk / maildir)
        return cost

    def measure_send(self) -> Cost:
        office = self._office

        def send() -> None:
            office.run("send", "member0", f"hello {time.time()}")
            if not any(office.disk.glob("peers/member0/inbox/*.page")):
                raise RuntimeError("the message was not written")

        receive = partial(office.run, "tick", machine="member0")
        cost = self._measure(send, limit_s=15, prepare=receive)
        receive()
        office.run("tick")
        return cost

    def measure_inbox(self) -> Cost:
        office = self._office
        text = "A new message."

        def deliver() -> None:
            office.run("inbox", "--mark-read")
            office.run("tick")
            office.renew_heartbeats()
            office.run("send", OWNER, text, machine="member1")

        def read() -> None:
            if text not in office.run("inbox"):
                raise RuntimeError("the inbox did not show the new message")

        return self._measure(read, limit_s=20, prepare=deliver)

    def measure_command(self, command: str, limit_s: float = 15) -> Cost:
        """Measure a command on the laptop, when only the members' heartbeats are new."""
        action = partial(self._office.run, *command.split())
        return self._measure(action, limit_s, prepare=self._office.renew_heartbeats)

    def measure_tick(self) -> Cost:
        self._office.catch_up()
        return self.measure_command("tick --all", limit_s=25)

    def measure_large_tick(self) -> Cost:
        self._office.serve()
        self._office.grow_to(MANY_MEMBERS)
        return self.measure_tick()

    def measure_answer_here(self) -> Cost:
        self._office.serve(LAPTOP)
        return self._measure(self._warm_up(LAPTOP_AGENTS[0]), limit_s=50)

    def measure_answer_there(self) -> Cost:
        """Measure both machines, with questions that arrive at random times between two polls."""
        self._office.serve(LAPTOP, SERVER)
        return self._measure(
            self._warm_up(SERVER_AGENT),
            limit_s=80,
            prepare=lambda: time.sleep(random.uniform(0, MAX_POLL_OFFSET_S)),
            summarise=mean,
        )

    def _warm_up(self, agent: str) -> Callable[[], None]:
        """Ask an agent a first question, and return the action that asks another."""
        self._office.ask(agent)
        self._office.wait_for_quiet()
        return partial(self._office.ask, agent)

    def measure_idle_service(self) -> int:
        """Return the operations a second, from a second attempt if a tick wrote in the first."""
        office = self._office
        office.serve(LAPTOP)
        for _ in range(2):
            before = office.count_operations()
            started = time.monotonic()
            with office.delay(DELAY_S):
                time.sleep(IDLE_S)
            if office.drives[LAPTOP].changed_at < started:
                break
        return round((office.count_operations() - before) / IDLE_S)


def run(rounds: int) -> None:
    """Print the cost of each scenario, and then the verdicts."""
    if sys.platform != "linux":
        print("\nNetwork drive: not measured, because it needs Linux")
        return
    try:
        enter_private_mount_namespace()
    except OSError as error:
        print(f"\nNetwork drive: not measured, because it needs root and /dev/fuse ({error})")
        return
    with (
        tempfile.TemporaryDirectory(prefix="drive-") as top,
        closing(Office(Path(top).resolve())) as office,
    ):
        office.build()
        _report(Scenarios(office, rounds), rounds)


def _report(scenarios: Scenarios, rounds: int) -> None:
    costs: dict[str, Cost] = {}

    def add_row(row: str, cost: Cost) -> None:
        costs[row] = cost
        aim = BOUNDS[row].operations if row in BOUNDS else ""
        times = map(format_seconds, (cost.undelayed_s, cost.delayed_s))
        cells = (row, cost.round_trips, cost.operations, aim, *times, cost.rounds)
        print(_ROW.format(*cells), flush=True)

    print(f"\nA network drive with {DELAY_S * 1000:g} ms an operation (up to {rounds} rounds)\n")
    print(_ROW.format("", "round trips", "operations", "aim", "no delay", "delayed", "rounds"))
    add_row(MAILDIR, scenarios.measure_maildir())
    add_row(SEND, scenarios.measure_send())
    add_row(INBOX, scenarios.measure_inbox())
    add_row(TICK, scenarios.measure_tick())
    for command in COMMANDS_WITHOUT_TARGET:
        add_row(f"peer {command} among {MEMBERS}", scenarios.measure_command(command))
    add_row(ANSWER_HERE, scenarios.measure_answer_here())
    idle_operations_per_s = scenarios.measure_idle_service()
    add_row(ANSWER_THERE, scenarios.measure_answer_there())
    add_row(LARGE_TICK, scenarios.measure_large_tick())
    print()
    for row, bounds in BOUNDS.items():
        round_trips = costs[row].round_trips
        bound = f"at most {bounds.round_trips} round trips"
        print_verdict(row, bound, str(round_trips), round_trips <= bounds.round_trips)
    print_verdict(
        IDLE_SERVICE,
        f"at most {MAX_IDLE_OPERATIONS_PER_S} operations a second",
        str(idle_operations_per_s),
        idle_operations_per_s <= MAX_IDLE_OPERATIONS_PER_S,
    )
