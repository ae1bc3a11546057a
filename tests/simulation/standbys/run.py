"""Run the seeds of the scenario `standbys`: rounds with faults, and then rounds without any."""

from __future__ import annotations

import traceback
from collections import Counter
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any
from unittest.mock import patch

from peer.agents.moving.restore import restore_agent
from peer.agents.standby.step_down import step_down
from peer.trust.governance.authorization import get_authorization
from tests.simulation.standbys.checks import check_end, check_takeover
from tests.simulation.standbys.faults import Faults
from tests.simulation.standbys.office import open_office
from tests.simulation.standbys.owner import Owner
from tests.simulation.standbys.shop import ORDER_KINDS, Shop
from tests.simulation.standbys.world import AGENT, INTERVAL_MS, Record, World

SCENARIO = "standbys"
ROUNDS = 20
_MAX_QUIET_ROUNDS = 20


class _Run:
    """One seed."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._shop = Shop(world)
        self._owner = Owner(world, self._shop)
        self._faults = Faults(world, self._owner)
        self._kills = world.rng.fork("kills")
        self._is_quiet = False
        world.run_job = self._shop.run_job

    def run_rounds(self) -> None:
        world = self._world
        with world.patch_system(), self._observe_takeovers():
            self._shop.run_job(world.server)  # The first poll skips the earlier mails.
            for number in range(ROUNDS):
                self._run_faulty_round(number)
                if world.record.violations:
                    return
            self._is_quiet = True
            self._settle()

    def _run_faulty_round(self, number: int) -> None:
        world, rng = self._world, self._world.rng.fork("round", number)
        self._faults.end_due()
        if world.is_steady:  # An unused approval has ended with the host's silence.
            self._owner.has_approved_takeover = False
        self._faults.inject(rng.fork("fault"))
        running = [machine for machine in world.machines if machine.state == "up"]
        if running:
            if rng.roll_permille(350):
                self._shop.place_order(rng.choice(ORDER_KINDS), rng.choice(running))
            has_rivals = sum(machine.state == "up" for machine in world.list_hosts()) > 1
            if has_rivals and rng.fork("mail").roll_permille(500):  # Both sides will see it.
                self._shop.place_order("mail", running[0])
            if rng.roll_permille(500):
                self._owner.decide_approvals(rng.choice(running))
            self._repeat_move()
            if rng.roll_permille(150):
                self._faults.plan_kill(rng.choice([*running, *world.list_hosts()]), rng)
        world.pass_time(INTERVAL_MS)
        for machine in world.machines:
            machine.writes_left = None

    def _repeat_move(self) -> None:
        if (target := self._owner.move_target) and target.is_healthy:
            self._owner.move_agent(target)

    def _settle(self) -> None:
        """End all faults, and go on until the invariants hold twice in a row."""
        world = self._world
        was_settled = False
        for number in range(_MAX_QUIET_ROUNDS):
            self._faults.end_due(ends_all=True)
            if number == _MAX_QUIET_ROUNDS // 2:
                self._owner.forget_decisions()
            self._repeat_move()
            running = [machine for machine in world.machines if machine.state == "up"]
            self._owner.decide_approvals(running[number % len(running)])
            world.pass_time(INTERVAL_MS)
            is_settled = (
                self._faults.has_ended
                and all(self._shop.refunds[order.number] for order in self._shop.orders)
                and not check_end(world, self._shop, self._owner)
            )
            if was_settled and is_settled:
                return
            was_settled = is_settled
        for finding in check_end(world, self._shop, self._owner):
            world.report(*finding)

    @contextmanager
    def _observe_takeovers(self) -> Iterator[None]:
        """Check each takeover of a tick, and aim kills at both ends of it."""
        with ExitStack() as stack:
            for target, observer in (
                ("peer.agents.standby.review.restore_agent", self._take_over),
                ("peer.agents.standby.review.step_down", self._step_down),
            ):
                stack.enter_context(patch(target, observer))
            yield

    def _take_over(self, host: Any, *arguments: Any, **options: Any) -> Any:
        world, owner = self._world, self._owner
        is_approved = owner.has_approved_takeover
        member = get_authorization(host).find_member(AGENT)
        assert member is not None
        if member.host != host.name:  # Otherwise it completes one that was killed.
            for finding in check_takeover(world, self._faults.stopped_by, is_approved=is_approved):
                world.report(*finding)
        try:
            return self._risk_kill("takeover", lambda: restore_agent(host, *arguments, **options))
        finally:
            if world.current.agent_folder:  # A kill may have come after the last needed step.
                owner.has_approved_takeover = False
                self._count_takeover("approved" if is_approved else "unasked")

    def _count_takeover(self, manner: str) -> None:
        world = self._world
        world.log("takeover", f"by {world.current.name}, {manner}")
        counts = world.record.counts
        counts.update({f"{manner} takeover": 1, "repeated takeover": counts["takeover"] > 1})

    def _step_down(self, *arguments: Any, **options: Any) -> bool:
        is_done = self._risk_kill("step down", lambda: step_down(*arguments, **options))
        if is_done:
            self._world.log("step down", self._world.current.name)
        return is_done

    def _risk_kill[T](self, name: str, step: Callable[[], T]) -> T:
        machine = self._world.current
        if not self._is_quiet and self._kills.roll_permille(300):
            self._faults.plan_kill(machine, self._kills)
        try:
            return step()
        finally:
            self._world.record.counts[f"killed {name}"] += machine.is_killed


def run_seeds(seeds: Iterable[int]) -> Generator[Record]:
    """Yield the record of each seed. An exception in the product is a violation too."""
    with open_office() as office:
        for seed in seeds:
            world = office.create_world(seed)
            try:
                _Run(world).run_rounds()
            except Exception:  # noqa: BLE001 - The other seeds must still run.
                world.report("exception", traceback.format_exc())
            yield world.record


def format_totals(counts: Counter[str]) -> str:
    """Return the counts of events as a line."""
    return ", ".join(f"{count} {kind}" for kind, count in sorted(counts.items()) if count)


def print_seeds(seeds: range, *, shows_events: bool) -> int:
    """Run seeds, print their violations and totals, and return the exit code."""
    totals: Counter[str] = Counter()
    failed_count = 0
    for record in run_seeds(seeds):
        totals += record.counts
        failed_count += bool(record.violations)
        if shows_events:
            print("\n".join(record.events))
        elif record.violations:
            print(f"seed {record.seed}: {record.violations[0]}")
            print(f"  python -m tests.simulation run {SCENARIO} --seed {record.seed}", flush=True)
    summary = f"{failed_count} violated an invariant" if failed_count else "all invariants held"
    print(format_totals(totals))
    print(f"{len(seeds)} seeds of {SCENARIO} starting at {seeds.start}: {summary}")
    return int(failed_count > 0)
