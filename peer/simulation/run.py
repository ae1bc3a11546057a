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

from peer.simulation import checkers, faults, people, workers
from peer.simulation.drive import DRIVES, walk
from peer.simulation.instance import Instance
from peer.simulation.outcome import Outcome, Round, joined, together
from peer.simulation.plan import Plan
from peer.simulation.world import Broken, World
from protocol.cache import remembering
from protocol.governance.documents import LINK, SQUAD
from protocol.messages import Task
from protocol.signing import root_start

remembered_max = 4_000
collected_every = 50_000  # new objects
remembered_a_peer = 10  # its heartbeat alone takes three: its signature, its form, its digest

Watch = Callable[[Round, int], None]
Event = tuple[int, int, Callable[[], None]]

LETTERS = {
    "alive": "a", "late": "l", "suspect": "s", "dead": "d", "halted": "h", "revoked": "r",
    "unknown": "u",
}  # fmt: skip


def run(plan: Plan, watch: Watch | None = None) -> Outcome:
    """Run a plan; `watch` is told of every round that ended, and how many there are in all."""
    # Peers of one process see the same bytes: what verified for one needs no second look.
    many = max(remembered_max, remembered_a_peer * len(plan.instances()))
    with remembering(many), _rarely_collecting():
        return _run(plan, watch)


@contextmanager
def _rarely_collecting() -> Iterator[None]:
    """A world holds on to most of what it makes; to look for garbage in it costs much."""
    before = gc.get_threshold()
    gc.set_threshold(collected_every, *before[1:])
    try:
        yield
    finally:
        gc.set_threshold(*before)


def _run(plan: Plan, watch: Watch | None) -> Outcome:
    worlds = {cluster: World(plan, cluster) for cluster in plan.scenario.clusters}
    played: dict[str, list[Round]] = {cluster: [] for cluster in worlds}
    violations = []
    ticks, quiet = plan.rounds()
    try:
        _found(worlds)
        rates = plan.faults_in_force()
        for number in range(ticks + quiet):
            for cluster, world in worlds.items():
                if number == ticks:
                    world.calm()
                    _mount(world)
                _play(world, number, rates)
                played[cluster].append(_sample(world))
            if watch is not None:
                watch(together([rounds[-1] for rounds in played.values()]), ticks + quiet)
        for world in worlds.values():
            for checker in world.checkers:
                checker.settled()
    except Broken as broken:
        violations.append(broken.violation)
        for cluster, world in worlds.items():
            rounds = played[cluster]
            if not rounds or rounds[-1].number != world.round:
                rounds.append(_sample(world))
    outcomes = [_outcome(world, played[cluster], violations) for cluster, world in worlds.items()]
    return outcomes[0] if len(outcomes) == 1 else joined(outcomes)


def _found(worlds: dict[str, World]) -> None:
    for cluster, world in worlds.items():
        world.linked = {name: other for name, other in worlds.items() if name != cluster}
        for name in world.plan.instances():
            bare, _, home = name.partition("@")
            if home in ("", cluster):
                world.instances[bare] = world.make(bare)
    for cluster, world in worlds.items():
        bridges = world.plan.scenario.bridges(cluster)
        for name, (there, other) in bridges.items():
            if name in world.instances and other in worlds[there].instances:
                world.instances[name].others[there] = worlds[there].instances[other]
        for instance in world.instances.values():
            world.enter(instance)
        _mount(world)
        has_tasks = "task" in world.plan.scenario.traffic
        squad = dict.fromkeys(world.instances, f"{SQUAD}{workers.SQUAD}") if has_tasks else {}
        world.steward.found(
            {name: one.signer for name, one in world.instances.items()},
            {name: f"{LINK}{there}" for name, (there, _) in bridges.items()} | squad,
            {there: root_start(worlds[there].steward.network) for there, _ in bridges.values()},
        )
        world.checkers = checkers.make(world)


def _mount(world: World) -> None:
    """Every machine sees changes as the drive of the scenario shows them, and no later."""
    for instance in world.instances.values():
        instance.view.lags += DRIVES[world.plan.scenario.drive]


def _play(world: World, number: int, rates: dict[str, int]) -> None:
    """One interval of the schedule: every slot and every message at its time."""
    world.round = number
    began = number * world.every_ms
    world.now_ms = max(world.now_ms, began)
    world.tally = Counter()
    due: list[Event] = []
    for instance in [*world.instances.values(), *world.twins.values()]:
        at = began + _phase(world, instance)
        due.append((at, len(due), partial(_slot, world, instance, rates)))
        for look in range(workers.looks if world.plan.scenario.traffic.get("task") else 0):
            jitter = world.chance("look", instance.view.who, number, look).below(world.every_ms)
            at = began + (look * world.every_ms + jitter) // workers.looks
            do = partial(_work, world, instance, look, rates.get("kill", 0))
            due.append((at, len(due), do))
        if not world.quiet and instance.member and instance.on:
            for ms, to, body in people.plan_messages(world, instance):
                due.append((began + ms, len(due), partial(_write, world, instance, to, body)))
    heapq.heapify(due)
    while due:
        put_off = world.next_event_ms()
        if put_off is not None and put_off <= due[0][0]:
            world.do_next_event()
            continue
        at, _, act = heapq.heappop(due)
        world.now_ms = max(world.now_ms, at)
        act()
    world.totals.update(world.tally)
    for checker in world.checkers:
        checker.round_ended()


def _phase(world: World, instance: Instance) -> int:
    """When in an interval it ticks: a phase of its own, and a little by chance."""
    phase = world.chance("phase", instance.view.who).below(world.every_ms * 8 // 10)
    return phase + world.chance("jitter", instance.view.who, world.round).below(
        max(world.every_ms // 10, 1)
    )


def _write(world: World, instance: Instance, to: list[str], body: Any) -> None:
    if _runs(world, instance) and not instance.depth:
        if isinstance(body, Task):
            workers.want(world, instance, to, body.text)
        else:
            world.write(instance, to, body)


def _work(world: World, instance: Instance, number: int, dies_permille: int) -> None:
    if _runs(world, instance) and not instance.depth:
        workers.work(world, instance, number, dies_permille)


def _slot(world: World, instance: Instance, rates: dict[str, int]) -> None:
    if not _runs(world, instance):
        return
    instance.slot += 1
    if world.twins.get(instance.name) is not instance:
        people.mend(world, instance)
        if not world.quiet:
            _strike(world, instance, rates)
    if _runs(world, instance):  # still
        world.tick(instance)
    instance.armed.clear()  # what was meant for this tick happens in no later one


def _runs(world: World, instance: Instance) -> bool:
    there = instance in (world.instances.get(instance.name), world.twins.get(instance.name))
    is_on = instance.on and all(other.on for other in instance.others.values())
    return there and is_on and instance.member


def _strike(world: World, instance: Instance, rates: dict[str, int]) -> None:
    """Let faults strike: those that the scenario wants for certain, and those that chance does."""
    called = world.called(instance.name)
    slot = f"{called}:{world.round}"
    if world.plan.only is not None:  # what is left of a longer story happens for certain
        keys = sorted(key for key in world.plan.only if key.startswith(f"{slot}:"))
        wanted = [key.rpartition(":")[2] for key in keys]
    else:  # a coin for each, so that one fault more or less changes nothing for the others
        coin = world.chance("strikes", instance.name, world.round)
        wanted = [name for name, rate in rates.items() if coin.fork(name).hits(rate)]
    for planned in world.plan.scenario.at:
        who = planned.get("who") or _drawn(world, planned)
        planned_here = planned["round"] == world.round and who == called
        if planned_here and planned["fault"] not in wanted:
            wanted.append(planned["fault"])
    for fault in wanted:
        key = f"{slot}:{fault}"
        if not world.plan.strikes(key) or not _runs(world, instance):
            continue
        honest = len(world.honest())
        world.forget_until()
        text = faults.known()[fault](world, instance, world.chance("strike", key))
        if text is None and len(world.honest()) < honest:
            text = "turned hostile, and could do nothing yet"
        if text is not None:
            world.struck(key, fault, instance.name, text)


def _drawn(world: World, planned: dict[str, Any]) -> str:
    names = sorted(one.name for one in world.active() if one.on)
    who = world.chance("who", planned["round"], planned["fault"]).pick(names or ["nobody"])
    return world.called(who)


def _sample(world: World) -> Round:
    files = dict(walk(world.drive.store, ""))
    names = sorted(world.instances)
    there = {one.name for one in world.honest()}
    tally = world.tally
    return Round(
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
        home_bytes=sum(one.database.size for one in world.instances.values()),
        quarantined=tally["quarantined"],
        problems=tally["problems"],
        paused=tally["paused"],
        health={world.called(name): _health(world.instances[name], names) for name in names},
    )


def _health(instance: Instance, names: list[str]) -> str:
    if instance.report is None or not instance.member or not instance.on:
        return "-" * len(names)
    letters = {name: LETTERS[state] for name, _, _, state in instance.believed.values()}
    letters[instance.name] = "."
    return "".join([letters.get(name, "u") for name in names])


def _with_everybody(round_: Round, names: tuple[str, ...]) -> Round:
    """The same round with a letter for everybody who ever was there, in the order of `names`."""
    there = list(round_.health)
    if there == list(names):
        return round_
    letters = {who: dict(zip(there, seen, strict=True)) for who, seen in round_.health.items()}
    health = {
        who: "".join("." if name == who else letters.get(who, {}).get(name, "-") for name in names)
        for who in names
    }
    return replace(round_, health=health)


def _outcome(world: World, rounds: list[Round], violations: list[Any]) -> Outcome:
    plan = world.plan
    ticks, quiet = plan.rounds()
    names = tuple(map(world.called, sorted(world.instances)))
    near: dict[str, set[int]] = {}
    for strike in world.strikes:
        near.setdefault(strike.fault, set()).update((strike.round, strike.round + 1))
    answers = {
        fault: sum((world.answers.get(number, Counter()) for number in sorted(rounds_)), Counter())
        for fault, rounds_ in sorted(near.items())
    }
    totals = world.totals + Counter(
        strikes=len(world.strikes),
        promised=world.ledger.promised,
        processed=world.ledger.promised - len(world.ledger.waiting) - world.ledger.taken_back,
    )
    return Outcome(
        scenario=plan.scenario.name,
        about=plan.scenario.about,
        seed=plan.seed,
        names=names,
        ticks=ticks,
        quiet=quiet,
        every_ms=world.every_ms,
        violations=tuple(violations),
        strikes=tuple(world.strikes),
        answers={fault: dict(sorted(seen.items())) for fault, seen in answers.items()},
        rounds=tuple(_with_everybody(round_, names) for round_ in rounds),
        waits=tuple(sorted(world.ledger.waits)),
        totals=dict(sorted(totals.items())),
        digest=world.digest(),
    )
