"""A tree of clusters of real peers, for the benchmark `routing`.

Each shared folder is a `World` with its own drive, steward and roster, and the peers run the
production tick. In `run`, the worlds take turns, which would let an item cross several links in no
time. Here all machines act in the order of one clock, each at its own fixed point of the round.

No faults are injected and no checkers run. Each cluster has an author and a bridge.
"""

from __future__ import annotations

from peer.kernel.tick.phases import run_tick
from peer.simulation.instance import Instance
from peer.simulation.plan import Plan
from peer.simulation.rng import SeededRng
from peer.simulation.scenario import scenario_from_dict
from peer.simulation.world import SEED_RANGE, World
from soma_protocol import DAY_MS
from soma_protocol.governance.documents import LINK_ROLE_PREFIX
from soma_protocol.records import replace
from soma_protocol.signing import root_fingerprint

TOP_CLUSTER = "top"
WARM_UP_ROUNDS = 2  # The peers discover each other, and the links start.

ROUND_MS = DAY_MS // 4


class Hierarchy:
    """The shared folders and machines of a tree of clusters.

    Attributes:
        worlds: The shared folders with their members, by cluster.
    """

    def __init__(self, shape: tuple[int, ...], seed: int) -> None:
        """Create a tree with a number of children at each level, from the top."""
        self._rng = SeededRng(seed, "hierarchy")
        self.worlds: dict[str, World] = {}
        self._machines: list[Instance] = []  # A bridge is listed under its lower identity.
        self._peers: list[Instance] = []
        self._add_subtree(TOP_CLUSTER, shape)
        for world in self.worlds.values():
            self._admit_members(world)

    def run_round(self, number: int) -> None:
        """Run one round's ticks in time order."""
        offsets_ms = {
            machine: self._rng.fork("tick", machine.identity.address).randrange(ROUND_MS)
            for machine in self._machines
        }
        for machine in sorted(offsets_ms, key=offsets_ms.__getitem__):
            for world in self.worlds.values():
                world.now_ms = number * ROUND_MS + offsets_ms[machine]
            _tick(machine)

    def run_ordered_round(self, number: int) -> None:
        """Tick the clusters' bridges, their other members, and then three times the higher bridges.

        Items then cross the tree in far fewer ticks, but their latency is not typical.
        """
        higher = [machine for machine in self._machines if machine not in self._peers]
        lower = sorted(self._peers, key=lambda peer: not peer.remote_identities)
        groups = (lower, higher, higher, higher)
        for position, machines in enumerate(groups):
            for world in self.worlds.values():
                world.now_ms = number * ROUND_MS + position * ROUND_MS // len(groups)
            for machine in machines:
                _tick(machine)

    def _add_subtree(self, cluster: str, shape: tuple[int, ...]) -> World:
        """Create a shared folder and everything below it."""
        scenario = scenario_from_dict({"description": cluster, "peers": 1, "ticks": 1})
        seed = self._rng.fork("cluster", cluster).randrange(SEED_RANGE)
        world = World(Plan(replace(scenario, every_ms=ROUND_MS), seed), cluster)
        self.worlds[cluster] = world
        if not shape:
            author = _add_member(world, "peer-1")
            self._machines.append(author)
            self._peers.append(author)
            return world
        is_above_clusters = len(shape) == 1
        for index in range(1, shape[0] + 1):
            label = f"{'team' if is_above_clusters else 'region'}-{index}"
            child = self._add_subtree(f"{label}.{cluster}", shape[1:])
            lower = _add_member(child, "bridge-1")
            upper = _add_member(world, f"{label}-1")
            lower.remote_identities[cluster] = upper
            upper.remote_identities[child.cluster] = lower
            self._machines.append(lower)
            if is_above_clusters:
                self._peers.append(lower)
        return world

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


def _tick(machine: Instance) -> None:
    local = machine.get_local()
    for remote in local.linked.values():
        remote.linked[local.identity.cluster] = local
    run_tick(local)  # This also ticks the other identity of a bridge.


def _add_member(world: World, name: str) -> Instance:
    """Create a peer and let it request admission."""
    instance = world.instances[name] = world.create_instance(name)
    world.join_network(instance)
    return instance
