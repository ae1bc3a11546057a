"""Measure how insights spread through a hierarchy of real peers.

Each shared folder is a `World` with its own drive, steward and roster, and the peers run the
production tick. In `run`, the worlds take turns, which would let an item cross several links in no
time. Here all machines act in the order of one clock, each at its own fixed point of the round.

No faults are injected and no checkers run. An arrival is read from the recipient's database.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from operator import itemgetter

from peer.mail.send import send_items
from peer.simulation.instance import Instance
from peer.simulation.plan import Plan
from peer.simulation.rng import SeededRng
from peer.simulation.run import speed_up_peers
from peer.simulation.scenario import scenario_from_dict
from peer.simulation.spread import MAX_DAYS, STEPS_PER_ROUND, Coverage, Experiment
from peer.simulation.world import SEED_RANGE, World
from peer.tick.phases import run_tick
from soma_protocol import DAY_MS, limits
from soma_protocol.governance.documents import LINK_ROLE_PREFIX
from soma_protocol.messages import Insight
from soma_protocol.page import ALL
from soma_protocol.records import replace
from soma_protocol.signing import root_fingerprint

TOP_CLUSTER = "top"
WARM_UP_ROUNDS = 2  # The peers discover each other, and the links start.

_Event = tuple[int, Callable[[], None]]  # The offset within a round in milliseconds, and an action.


def measure_coverage(
    experiment: Experiment, seed: int, on_round: Callable[[int, float], None] | None = None
) -> Coverage:
    """Run real peers until all have every insight, or for `MAX_DAYS`.

    Args:
        experiment: The network and its load.
        seed: Determines the keys, the authors and all times.
        on_round: Called after each round with its number and the coverage so far.
    """
    pair_count = experiment.deliveries
    with speed_up_peers(experiment.peers), _override_link_budget(experiment.daily_budget):
        network = Hierarchy(experiment, seed)
        for number in range(WARM_UP_ROUNDS + MAX_DAYS * experiment.rounds_per_day):
            network.run_round(number)
            if on_round is not None:
                on_round(number, len(network.latencies_ms) / pair_count)
            if len(network.latencies_ms) == pair_count:
                break
    steps = sorted(
        -(-latency_ms * STEPS_PER_ROUND // network.round_ms) for latency_ms in network.latencies_ms
    )
    return Coverage(
        tuple(bisect_right(steps, step) / pair_count for step in range(max(steps, default=0) + 1))
    )


@contextmanager
def _override_link_budget(daily_items: int) -> Iterator[None]:
    """Replace the protocol's link budget in this process, so that few items can exhaust it."""
    original = limits.link_daily_max
    limits.link_daily_max = daily_items
    try:
        yield
    finally:
        limits.link_daily_max = original


class Hierarchy:
    """The shared folders and machines of one experiment.

    Attributes:
        round_ms: The length of a round.
        worlds: The shared folders with their members, by cluster.
        latencies_ms: The time from publication to arrival, for each arrival so far.
    """

    def __init__(self, experiment: Experiment, seed: int) -> None:
        self.round_ms = DAY_MS // experiment.rounds_per_day
        self.latencies_ms: list[int] = []
        self._experiment = experiment
        self._rng = SeededRng(seed, "hierarchy")
        self._now_ms = 0
        self.worlds: dict[str, World] = {}
        self._machines: list[Instance] = []  # A bridge is listed under its lower identity.
        self._peers: list[Instance] = []
        self._publications: list[_Event] = []
        # The publication time of each insight that a peer lacks, by id.
        self._missing: dict[Instance, dict[str, int]] = defaultdict(dict)
        self._add_subtree(TOP_CLUSTER, experiment.shape)
        for world in self.worlds.values():
            self._admit_members(world)

    def run_round(self, number: int) -> None:
        """Run one round's ticks and publications in time order."""
        events = self._publications[:] if number == WARM_UP_ROUNDS else []
        missed_permille = 0 if number < WARM_UP_ROUNDS else 10 * self._experiment.missed_percent
        for machine in self._machines:
            rng = self._rng.fork("tick", machine.identity.address)
            if not rng.fork(number).roll_permille(missed_permille):
                events.append((rng.randrange(self.round_ms), partial(self._tick, machine)))
        for offset_ms, action in sorted(events, key=itemgetter(0)):
            self._now_ms = number * self.round_ms + offset_ms
            for world in self.worlds.values():
                world.now_ms = self._now_ms
            action()

    def run_ordered_round(self, number: int) -> None:
        """Tick the clusters' bridges, their other members, and then three times the higher bridges.

        Items then cross the tree in far fewer ticks, but their latency is not typical.
        """
        higher = [machine for machine in self._machines if machine not in self._peers]
        lower = sorted(self._peers, key=lambda peer: not peer.remote_identities)
        groups = (lower, higher, higher, higher)
        for position, machines in enumerate(groups):
            self._now_ms = number * self.round_ms + position * self.round_ms // len(groups)
            for world in self.worlds.values():
                world.now_ms = self._now_ms
            for machine in machines:
                self._tick(machine)

    def _add_subtree(self, cluster: str, shape: tuple[int, ...]) -> World:
        """Create a shared folder and everything below it."""
        scenario = scenario_from_dict({"description": cluster, "peers": 1, "ticks": 1})
        seed = self._rng.fork("cluster", cluster).randrange(SEED_RANGE)
        world = World(Plan(replace(scenario, every_ms=self.round_ms), seed), cluster)
        self.worlds[cluster] = world
        if not shape:
            self._add_authors(world)
            return world
        is_above_clusters = len(shape) == 1
        for index in range(1, shape[0] + 1):
            label = f"{'team' if is_above_clusters else 'region'}-{index}"
            child = self._add_subtree(f"{label}.{cluster}", shape[1:])
            for number in range(1, self._experiment.bridges + 1):
                lower = _add_member(child, f"bridge-{number}")
                upper = _add_member(world, f"{label}-{number}")
                lower.remote_identities[cluster] = upper
                upper.remote_identities[child.cluster] = lower
                self._machines.append(lower)
                if is_above_clusters:
                    self._peers.append(lower)
        return world

    def _add_authors(self, world: World) -> None:
        """Create a cluster's members other than bridges, and plan their publications."""
        experiment = self._experiment
        count = experiment.cluster_peers - (experiment.bridges if experiment.shape else 0)
        authors = [_add_member(world, f"peer-{number}") for number in range(1, count + 1)]
        self._machines += authors
        self._peers += authors
        for number in range(experiment.insights):
            rng = self._rng.fork("insight", world.cluster, number)
            insight = Insight(text=f"Finding {number} of {world.cluster}")
            publish = partial(self._publish, rng.choice(authors), insight)
            self._publications.append((rng.randrange(self.round_ms), publish))

    def _admit_members(self, world: World) -> None:
        """Sign a roster that grants the bridges their links and pins the linked roots."""
        members = world.instances
        world.steward.sign_first_roster(
            {name: member.signer for name, member in members.items()},
            {
                name: tuple(LINK_ROLE_PREFIX + cluster for cluster in member.remote_identities)
                for name, member in members.items()
            },
            {
                cluster: root_fingerprint(self.worlds[cluster].steward.network)
                for member in members.values()
                for cluster in member.remote_identities
            },
        )
        for member in members.values():
            run_tick(member.get_local(), tick_linked=None)  # It learns of its admission.

    def _publish(self, author: Instance, insight: Insight) -> None:
        (item_id,) = send_items(author.get_local(), [ALL], [insight]).ids
        for peer in self._peers:
            if peer is not author:
                self._missing[peer][item_id] = self._now_ms

    def _tick(self, machine: Instance) -> None:
        local = machine.get_local()
        for remote in local.linked.values():
            remote.linked[local.identity.cluster] = local
        run_tick(local)  # This also ticks the other identity of a bridge.
        missing = self._missing[machine]
        for item_id in machine.home.knowledge.get_many(missing):
            self.latencies_ms.append(self._now_ms - missing.pop(item_id))


def _add_member(world: World, name: str) -> Instance:
    """Create a peer and let it request admission."""
    instance = world.instances[name] = world.create_instance(name)
    world.join_network(instance)
    return instance
