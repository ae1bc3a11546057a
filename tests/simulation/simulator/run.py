"""The simulation loop, which turns a plan into a reproducible result.

A run has four phases:

1. Setup: the steward creates the network and admits the first peers.
2. Fault rounds: in each round, every peer sends messages, may suffer faults, and ticks once.
3. Quiet rounds: there are no new faults or messages, and operators make the necessary repairs.
4. Final checks: the checkers verify that the network has converged.

Each linked cluster is a separate `World`. The worlds take turns, one round at a time, and a bridge
ticks in both of its clusters. The run stops at the first violation, because later events would only
obscure it.
"""

from __future__ import annotations

import heapq
from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import Any

from peer.simulation.run import speed_up_peers
from soma_protocol.governance.documents import (
    LINK_ROLE_PREFIX,
)
from soma_protocol.signing import root_fingerprint
from tests.simulation.simulator import checkers, faults, joiners, workload
from tests.simulation.simulator.drive import DRIVE_LAGS, walk_files
from tests.simulation.simulator.extensions import list_workloads
from tests.simulation.simulator.instance import Instance
from tests.simulation.simulator.plan import Plan
from tests.simulation.simulator.results import RoundStats, RunResult
from tests.simulation.simulator.world import InvariantViolation, World

Event = tuple[int, int, Callable[[], None]]


def run_simulation(plan: Plan) -> RunResult:
    """Simulate a network according to a plan, stopping at the first invariant violation."""
    with speed_up_peers(len(plan.list_peer_names())):
        return _run_worlds(plan)


def _run_worlds(plan: Plan) -> RunResult:
    worlds = {cluster: World(plan, cluster) for cluster in plan.scenario.clusters}
    rounds = []
    violations = []
    ticks, quiet = plan.count_rounds()
    try:
        _create_networks(worlds)
        rates = plan.get_fault_rates(faults.load_faults())
        for number in range(ticks + quiet):
            for world in worlds.values():
                if number == ticks:
                    world.start_quiet_phase()
                    _apply_drive_lags(world)
                _run_round(world, number, rates)
            rounds.append(_sample_round(worlds[plan.scenario.clusters[0]]))
        for world in worlds.values():
            for checker in world.checkers:
                checker.on_run_end()
    except InvariantViolation as error:
        violations.append(error.violation)
    injected = [fault for world in worlds.values() for fault in world.injected_faults]
    return RunResult(
        scenario=plan.scenario.name,
        seed=plan.seed,
        names=tuple(
            world.display_name(name)
            for world in worlds.values()
            for name in sorted(world.instances)
        ),
        ticks=ticks,
        quiet=quiet,
        every_ms=plan.scenario.every_ms,
        violations=tuple(violations),
        injected_faults=tuple(sorted(injected, key=lambda fault: fault.round)),
        rounds=tuple(rounds),
        totals=sum((world.totals for world in worlds.values()), Counter()),
        digest="".join(world.digest() for world in worlds.values()),
    )


def _create_networks(worlds: dict[str, World]) -> None:
    """Create the initial peers, link the bridges and sign each cluster's first roster."""
    for cluster, world in worlds.items():
        for extension in list_workloads():
            extension.set_up(world)
        world.linked = {name: other for name, other in worlds.items() if name != cluster}
        for name in world.plan.list_peer_names():
            short_name, _, peer_cluster = name.partition("@")
            if peer_cluster in ("", cluster):
                world.instances[short_name] = world.create_instance(short_name)
    for cluster, world in worlds.items():
        bridges = world.plan.scenario.list_bridges(cluster)
        for name, (remote_cluster, other) in bridges.items():
            if name in world.instances and other in worlds[remote_cluster].instances:
                world.instances[name].remote_identities[remote_cluster] = worlds[
                    remote_cluster
                ].instances[other]
        for instance in world.instances.values():
            world.join_network(instance)
        _apply_drive_lags(world)
        world.steward.sign_first_roster(
            {name: member.signer for name, member in world.instances.items()},
            _assign_roles(world),
            {
                remote_cluster: root_fingerprint(worlds[remote_cluster].steward.network)
                for remote_cluster, _ in bridges.values()
            },
        )
        world.checkers = checkers.create_checkers(world)


def _assign_roles(world: World) -> dict[str, tuple[str, ...]]:
    """Return the roles of the initial peers."""
    scenario = world.plan.scenario
    roles: dict[str, tuple[str, ...]] = {
        name: (f"{LINK_ROLE_PREFIX}{remote_cluster}",)
        for name, (remote_cluster, _) in scenario.list_bridges(world.cluster).items()
    }
    for extension in list_workloads():
        roles |= extension.assign_roles(world)
    return roles


def _apply_drive_lags(world: World) -> None:
    """Give every machine the normal propagation delays of the scenario's drive type."""
    for instance in world.instances.values():
        instance.view.lags += DRIVE_LAGS[world.plan.scenario.drive]


def _run_round(world: World, number: int, rates: dict[str, int]) -> None:
    """Run the ticks, sends and scheduled events of one round in time order."""
    world.round = number
    start_ms = number * world.every_ms
    world.now_ms = max(world.now_ms, start_ms)
    due: list[Event] = []
    for instance in [*world.instances.values(), *world.clones.values()]:
        due_ms = start_ms + _draw_tick_offset_ms(world, instance)
        due.append((due_ms, len(due), partial(_run_slot, world, instance, rates)))
        actions = [
            action
            for extension in list_workloads()
            for action in extension.plan_actions(world, instance, rates)
        ]
        if not world.quiet and instance.is_member and instance.powered_on:
            actions += workload.plan_messages(world, instance)
        for offset_ms, action in actions:
            due.append(
                (start_ms + offset_ms, len(due), partial(_run_command, world, instance, action))
            )
    for joiner in world.joiners:
        due_ms = start_ms + _draw_tick_offset_ms(world, joiner)
        due.append((due_ms, len(due), partial(joiners.poll_admission, world, joiner)))
    heapq.heapify(due)
    while due:
        next_event_ms = world.next_event_ms()
        if next_event_ms is not None and next_event_ms <= due[0][0]:
            world.run_next_event()
            continue
        due_ms, _, action = heapq.heappop(due)
        world.now_ms = max(world.now_ms, due_ms)
        action()
    for checker in world.checkers:
        checker.on_round_end()


def _draw_tick_offset_ms(world: World, instance: Instance) -> int:
    """Return the offset of a peer's tick within the round: a fixed phase plus jitter."""
    phase = world.make_rng("phase", instance.view.owner).randrange(world.every_ms * 8 // 10)
    return phase + world.make_rng("jitter", instance.view.owner, world.round).randrange(
        max(world.every_ms // 10, 1)
    )


def _run_command(world: World, instance: Instance, action: Callable[[], None]) -> None:
    if _is_running(world, instance) and not instance.running_processes:
        action()


def _run_slot(world: World, instance: Instance, rates: dict[str, int]) -> None:
    """Run one peer's slot: operator actions, then fault injection, then its tick."""
    if not _is_running(world, instance):
        return
    instance.slot += 1
    if world.clones.get(instance.name) is not instance:
        workload.simulate_operator(world, instance)
        if not world.quiet:
            _inject_faults(world, instance, rates)
    if _is_running(world, instance):  # A fault may have stopped it.
        world.tick(instance)
    instance.armed.clear()  # Actions armed for this tick must not fire in a later one.


def _is_running(world: World, instance: Instance) -> bool:
    is_current = instance in (world.instances.get(instance.name), world.clones.get(instance.name))
    is_on = instance.powered_on and all(
        other.powered_on for other in instance.remote_identities.values()
    )
    return is_current and is_on and instance.is_member


def _inject_faults(world: World, instance: Instance, rates: dict[str, int]) -> None:
    """Inject the faults that are scheduled or randomly drawn for this peer and round."""
    display_name = world.display_name(instance.name)
    slot = f"{display_name}:{world.round}"
    if world.plan.only is not None:  # A minimised plan lists exactly the faults to inject.
        keys = sorted(key for key in world.plan.only if key.startswith(f"{slot}:"))
        selected = [key.rpartition(":")[2] for key in keys]
    else:  # Each fault has its own generator, so adding or removing one does not affect the others.
        rng = world.make_rng("strikes", instance.name, world.round)
        selected = [name for name, rate in rates.items() if rng.fork(name).roll_permille(rate)]
    for planned in world.plan.scenario.at:
        target = planned.get("peer") or _choose_fault_target(world, planned)
        is_due = planned["round"] == world.round and target == display_name
        if is_due and planned["fault"] not in selected:
            selected.append(planned["fault"])
    for fault in selected:
        key = f"{slot}:{fault}"
        if not world.plan.allows_fault(key) or not _is_running(world, instance):
            continue
        honest_count = len(world.list_honest_members())
        description = faults.load_faults()[fault](world, instance, world.make_rng("strike", key))
        if description is None and len(world.list_honest_members()) < honest_count:
            description = "the peer turned hostile, but has no target yet"
        if description is not None:
            world.record_fault(key, fault, instance.name, description)


def _choose_fault_target(world: World, planned: dict[str, Any]) -> str:
    names = sorted(member.name for member in world.list_members() if member.powered_on)
    name = world.make_rng("who", planned["round"], planned["fault"]).choice(names or ["nobody"])
    return world.display_name(name)


def _sample_round(world: World) -> RoundStats:
    files = dict(walk_files(world.drive.store, ""))
    return RoundStats(
        number=world.round,
        files=len(files),
        share_bytes=sum(map(len, files.values())),
        home_bytes=sum(member.database.size_bytes for member in world.instances.values()),
    )
