"""One run: a plan in, an outcome out; the same plan gives the same outcome, to the last byte.

    found       the steward makes the network and admits the first peers
    rounds      each peer writes messages, has faults strike it, and ticks, once in every interval
    quiet       no faults and no messages any more; operators mend what asks for it
    settled     checkers look whether everything has come to rest

Where a scenario links clusters each is a world of its own, and they are played in turn, a round at
a time; machines that belong to two of them tick in both.

The run ends at the first violation: what comes after it would only confuse.
"""

from __future__ import annotations

import gc
import heapq
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from typing import Any

from peer.simulation import checkers, faults, workers, workload
from peer.simulation.drive import DRIVE_LAGS, walk_files
from peer.simulation.instance import Instance
from peer.simulation.plan import Plan
from peer.simulation.results import RoundStats, RunResult, merge_results, merge_rounds
from peer.simulation.world import InvariantViolation, World
from soma_protocol.cache import enable_cache
from soma_protocol.governance.documents import LINK_ROLE_PREFIX, SQUAD_ROLE_PREFIX
from soma_protocol.messages import TaskOffer
from soma_protocol.signing import root_fingerprint

MIN_CACHE_ENTRIES = 4_000
GC_THRESHOLD = 50_000  # new objects
CACHE_ENTRIES_PER_PEER = 10  # its heartbeat alone takes three: its signature, its form, its digest

RoundCallback = Callable[[RoundStats, int], None]
Event = tuple[int, int, Callable[[], None]]

STATE_LETTERS = {
    "alive": "a",
    "late": "l",
    "suspect": "s",
    "dead": "d",
    "halted": "h",
    "revoked": "r",
    "unknown": "u",
}


def run_simulation(plan: Plan, on_round: RoundCallback | None = None) -> RunResult:
    """Run a plan; `watch` is told of every round that ended, and how many there are in all."""
    # Peers of one process see the same bytes: what verified for one needs no second look.
    many = max(MIN_CACHE_ENTRIES, CACHE_ENTRIES_PER_PEER * len(plan.list_peer_names()))
    with enable_cache(many), _reduce_garbage_collection():
        return _run_worlds(plan, on_round)


@contextmanager
def _reduce_garbage_collection() -> Iterator[None]:
    """A world holds on to most of what it makes; to look for garbage in it costs much."""
    before = gc.get_threshold()
    gc.set_threshold(GC_THRESHOLD, *before[1:])
    try:
        yield
    finally:
        gc.set_threshold(*before)


def _run_worlds(plan: Plan, on_round: RoundCallback | None) -> RunResult:
    worlds = {cluster: World(plan, cluster) for cluster in plan.scenario.clusters}
    played: dict[str, list[RoundStats]] = {cluster: [] for cluster in worlds}
    violations = []
    ticks, quiet = plan.count_rounds()
    try:
        _create_networks(worlds)
        rates = plan.get_fault_rates()
        for number in range(ticks + quiet):
            for cluster, world in worlds.items():
                if number == ticks:
                    world.start_quiet_phase()
                    _apply_drive_lags(world)
                _run_round(world, number, rates)
                played[cluster].append(_sample_round(world))
            if on_round is not None:
                on_round(merge_rounds([rounds[-1] for rounds in played.values()]), ticks + quiet)
        for world in worlds.values():
            for checker in world.checkers:
                checker.on_run_end()
    except InvariantViolation as broken:
        violations.append(broken.violation)
        for cluster, world in worlds.items():
            rounds = played[cluster]
            if not rounds or rounds[-1].number != world.round:
                rounds.append(_sample_round(world))
    outcomes = [
        _build_result(world, played[cluster], violations) for cluster, world in worlds.items()
    ]
    return outcomes[0] if len(outcomes) == 1 else merge_results(outcomes)


def _create_networks(worlds: dict[str, World]) -> None:
    for cluster, world in worlds.items():
        world.linked = {name: other for name, other in worlds.items() if name != cluster}
        for name in world.plan.list_peer_names():
            bare, _, home = name.partition("@")
            if home in ("", cluster):
                world.instances[bare] = world.create_instance(bare)
    for cluster, world in worlds.items():
        bridges = world.plan.scenario.list_bridges(cluster)
        for name, (there, other) in bridges.items():
            if name in world.instances and other in worlds[there].instances:
                world.instances[name].remote_identities[there] = worlds[there].instances[other]
        for instance in world.instances.values():
            world.join_network(instance)
        _apply_drive_lags(world)
        has_tasks = "task" in world.plan.scenario.traffic
        squad = (
            dict.fromkeys(world.instances, f"{SQUAD_ROLE_PREFIX}{workers.SQUAD}")
            if has_tasks
            else {}
        )
        world.steward.sign_first_roster(
            {name: one.signer for name, one in world.instances.items()},
            {name: f"{LINK_ROLE_PREFIX}{there}" for name, (there, _) in bridges.items()} | squad,
            {
                there: root_fingerprint(worlds[there].steward.network)
                for there, _ in bridges.values()
            },
        )
        world.checkers = checkers.create_checkers(world)


def _apply_drive_lags(world: World) -> None:
    """Every machine sees changes as the drive of the scenario shows them, and no later."""
    for instance in world.instances.values():
        instance.view.lags += DRIVE_LAGS[world.plan.scenario.drive]


def _run_round(world: World, number: int, rates: dict[str, int]) -> None:
    """One interval of the schedule: every slot and every message at its time."""
    world.round = number
    began = number * world.every_ms
    world.now_ms = max(world.now_ms, began)
    world.round_totals = Counter()
    due: list[Event] = []
    for instance in [*world.instances.values(), *world.clones.values()]:
        at = began + _draw_tick_offset_ms(world, instance)
        due.append((at, len(due), partial(_run_slot, world, instance, rates)))
        for look in range(
            workers.POLLS_PER_ROUND if world.plan.scenario.traffic.get("task") else 0
        ):
            jitter = world.make_rng("look", instance.view.owner, number, look).randrange(
                world.every_ms
            )
            at = began + (look * world.every_ms + jitter) // workers.POLLS_PER_ROUND
            do = partial(_run_worker, world, instance, look, rates.get("kill", 0))
            due.append((at, len(due), do))
        if not world.quiet and instance.is_member and instance.powered_on:
            for ms, to, body in workload.plan_messages(world, instance):
                due.append(
                    (
                        began + ms,
                        len(due),
                        partial(_send_planned_message, world, instance, to, body),
                    )
                )
    heapq.heapify(due)
    while due:
        put_off = world.next_event_ms()
        if put_off is not None and put_off <= due[0][0]:
            world.run_next_event()
            continue
        at, _, act = heapq.heappop(due)
        world.now_ms = max(world.now_ms, at)
        act()
    world.totals.update(world.round_totals)
    for checker in world.checkers:
        checker.on_round_end()


def _draw_tick_offset_ms(world: World, instance: Instance) -> int:
    """When in an interval it ticks: a phase of its own, and a little by chance."""
    phase = world.make_rng("phase", instance.view.owner).randrange(world.every_ms * 8 // 10)
    return phase + world.make_rng("jitter", instance.view.owner, world.round).randrange(
        max(world.every_ms // 10, 1)
    )


def _send_planned_message(world: World, instance: Instance, to: list[str], body: Any) -> None:
    if _is_running(world, instance) and not instance.running_processes:
        if isinstance(body, TaskOffer):
            workers.submit_task(world, instance, to, body.text)
        else:
            world.send_message(instance, to, body)


def _run_worker(world: World, instance: Instance, number: int, dies_permille: int) -> None:
    if _is_running(world, instance) and not instance.running_processes:
        workers.poll_worker(world, instance, number, dies_permille)


def _run_slot(world: World, instance: Instance, rates: dict[str, int]) -> None:
    if not _is_running(world, instance):
        return
    instance.slot += 1
    if world.clones.get(instance.name) is not instance:
        workload.simulate_operator(world, instance)
        if not world.quiet:
            _inject_faults(world, instance, rates)
    if _is_running(world, instance):  # still
        world.tick(instance)
    instance.armed.clear()  # what was meant for this tick happens in no later one


def _is_running(world: World, instance: Instance) -> bool:
    there = instance in (world.instances.get(instance.name), world.clones.get(instance.name))
    is_on = instance.powered_on and all(
        other.powered_on for other in instance.remote_identities.values()
    )
    return there and is_on and instance.is_member


def _inject_faults(world: World, instance: Instance, rates: dict[str, int]) -> None:
    """Let faults strike: those that the scenario wants for certain, and those that chance does."""
    called = world.display_name(instance.name)
    slot = f"{called}:{world.round}"
    if world.plan.only is not None:  # what is left of a longer story happens for certain
        keys = sorted(key for key in world.plan.only if key.startswith(f"{slot}:"))
        wanted = [key.rpartition(":")[2] for key in keys]
    else:  # a coin for each, so that one fault more or less changes nothing for the others
        coin = world.make_rng("strikes", instance.name, world.round)
        wanted = [name for name, rate in rates.items() if coin.fork(name).roll_permille(rate)]
    for planned in world.plan.scenario.at:
        who = planned.get("who") or _choose_fault_target(world, planned)
        planned_here = planned["round"] == world.round and who == called
        if planned_here and planned["fault"] not in wanted:
            wanted.append(planned["fault"])
    for fault in wanted:
        key = f"{slot}:{fault}"
        if not world.plan.allows_fault(key) or not _is_running(world, instance):
            continue
        honest = len(world.list_honest_members())
        world.reset_fault_end()
        text = faults.load_faults()[fault](world, instance, world.make_rng("strike", key))
        if text is None and len(world.list_honest_members()) < honest:
            text = "turned hostile, and could do nothing yet"
        if text is not None:
            world.record_fault(key, fault, instance.name, text)


def _choose_fault_target(world: World, planned: dict[str, Any]) -> str:
    names = sorted(one.name for one in world.list_members() if one.powered_on)
    who = world.make_rng("who", planned["round"], planned["fault"]).choice(names or ["nobody"])
    return world.display_name(who)


def _sample_round(world: World) -> RoundStats:
    files = dict(walk_files(world.drive.store, ""))
    names = sorted(world.instances)
    there = {one.name for one in world.list_honest_members()}
    tally = world.round_totals
    return RoundStats(
        number=world.round,
        at_ms=world.now_ms,
        quiet=world.quiet,
        promised=world.ledger.promised,
        under_way=sum(reader in there for reader, _ in world.ledger.waiting),
        ticks=tally["ticks"],
        calls=tally["calls"],
        read_bytes=tally["read_bytes"],
        written_bytes=tally["written_bytes"],
        files=len(files),
        share_bytes=sum(map(len, files.values())),
        home_bytes=sum(one.database.size_bytes for one in world.instances.values()),
        quarantined=tally["quarantined"],
        problems=tally["problems"],
        paused=tally["paused"],
        health={
            world.display_name(name): _encode_liveness(world.instances[name], names)
            for name in names
        },
    )


def _encode_liveness(instance: Instance, names: list[str]) -> str:
    if instance.report is None or not instance.is_member or not instance.powered_on:
        return "-" * len(names)
    letters = {name: STATE_LETTERS[state] for name, _, _, state in instance.neighbours.values()}
    letters[instance.name] = "."
    return "".join([letters.get(name, "u") for name in names])


def _pad_liveness(stats: RoundStats, names: tuple[str, ...]) -> RoundStats:
    """The same round with a letter for everybody who ever was there, in the order of `names`."""
    there = list(stats.health)
    if there == list(names):
        return stats
    letters = {who: dict(zip(there, seen, strict=True)) for who, seen in stats.health.items()}
    health = {
        who: "".join("." if name == who else letters.get(who, {}).get(name, "-") for name in names)
        for who in names
    }
    return replace(stats, health=health)


def _build_result(world: World, rounds: list[RoundStats], violations: list[Any]) -> RunResult:
    plan = world.plan
    ticks, quiet = plan.count_rounds()
    names = tuple(map(world.display_name, sorted(world.instances)))
    near: dict[str, set[int]] = {}
    for strike in world.injected_faults:
        near.setdefault(strike.fault, set()).update((strike.round, strike.round + 1))
    answers = {
        fault: sum(
            (world.reactions.get(number, Counter()) for number in sorted(rounds_)), Counter()
        )
        for fault, rounds_ in sorted(near.items())
    }
    totals = world.totals + Counter(
        strikes=len(world.injected_faults),
        promised=world.ledger.promised,
        processed=world.ledger.promised - len(world.ledger.waiting) - world.ledger.waived,
    )
    return RunResult(
        scenario=plan.scenario.name,
        about=plan.scenario.about,
        seed=plan.seed,
        names=names,
        ticks=ticks,
        quiet=quiet,
        every_ms=world.every_ms,
        violations=tuple(violations),
        strikes=tuple(world.injected_faults),
        answers={fault: dict(sorted(seen.items())) for fault, seen in answers.items()},
        rounds=tuple(_pad_liveness(round_, names) for round_ in rounds),
        waits=tuple(sorted(world.ledger.latencies)),
        totals=dict(sorted(totals.items())),
        digest=world.digest(),
    )
