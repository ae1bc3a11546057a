"""Simulation plans: the complete input of a run. Equal plans give byte-identical runs.

A plan is a scenario, a seed and optional overrides. The command-line options override
numbers. The minimiser (`tests/simulation/tools/minimise.py`) leaves out faults, messages and peers
to shorten a failing run.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Literal

from peer.platform.shell import quote_argument
from soma_protocol.records import record
from tests.simulation.simulator.rng import SeededRng

# These faults occur only if a scenario names them; they are never drawn from the seed.
BRIDGE_FAULTS = ("false-relay", "receipt-from-abroad", "withheld-mail", "doubled-mail")
BATCH_FAULTS = ("dropped-batch", "lost-reply")
OPT_IN_FAULTS = (
    "unwell",
    "talkative",
    "lost-machine",
    "lost-home",
    "sleep",
    "tight-budget",
    "server-down",
    "off-all-night",
    "forged-task",
    *BRIDGE_FAULTS,
    *BATCH_FAULTS,
)
# Approximately log-uniform. A table avoids floating point, which machines round differently.
RATES_PERMILLE = (1, 2, 3, 4, 6, 8, 11, 15, 20, 27, 36, 46, 60)
MAX_PEERS = 1_000
# Peer names used when a scenario does not provide enough.
TRAFFIC_KINDS = ("note", "question", "insight", "alert", "broadcast")
DEFAULT_NAMES = ("core", "librarian", "scout", "smith", "warden", "scribe", "miller")
CLUSTER = "lab"  # The cluster name in a scenario without links.
BRIDGES_PER_LINK = 2  # With two bridges, one may fail or be hostile.
Range = tuple[int, int]


@record
class Scenario:
    """The validated description of a simulated network, its traffic and its faults.

    Attributes:
        name: The built-in name or file path, as passed to `python -m tests.simulation run`.
        description: A one-line description.
        peers: The minimum and maximum number of peers.
        ticks: The number of rounds with faults.
        quiet: The number of fault-free rounds that follow.
        every_ms: The length of a round, which is each peer's tick interval.
        drive: The drive type, a key of `DRIVE_LAGS`.
        names: The names of the first peers.
        traffic: The messages per hundred ticks of a peer, by kind.
        faults: The injections per thousand ticks of a peer, or "random" to derive them from the
            seed.
        at: Scheduled faults, each with `round`, `fault` and optionally `peer` (the peer).
        links: The pairs of clusters that are connected by bridges.
        encrypted: Whether the networks encrypt their files.
    """

    name: str
    description: str
    peers: Range
    ticks: int
    quiet: int
    every_ms: int
    drive: str
    names: tuple[str, ...]
    traffic: dict[str, int]
    faults: dict[str, int] | Literal["random"]
    at: tuple[dict[str, Any], ...]
    links: tuple[tuple[str, str], ...] = ()
    encrypted: bool = True

    @property
    def clusters(self) -> tuple[str, ...]:
        """The names of all clusters, in order of first appearance in `links`."""
        return tuple(dict.fromkeys(name for link in self.links for name in link)) or (CLUSTER,)

    def list_bridges(self, cluster: str) -> dict[str, tuple[str, str]]:
        """Map each bridge in a cluster to its remote cluster and its name there.

        A bridge is named after the cluster that it leads to: `eu-1@lab` is `lab-1@eu`.
        """
        return {
            f"{remote_cluster}-{number}".replace(".", "-"): (
                remote_cluster,
                f"{cluster}-{number}".replace(".", "-"),
            )
            for link in self.links
            if cluster in link
            for remote_cluster in link
            if remote_cluster != cluster
            for number in range(1, BRIDGES_PER_LINK + 1)
        }

    def list_peer_names(self, count: int) -> tuple[str, ...]:
        """Return `count` peer names: the scenario's own, then defaults, then numbered ones."""
        peer_names = [*self.names, *(name for name in DEFAULT_NAMES if name not in self.names)]
        numbered = (f"peer-{number:03}" for number in range(len(peer_names) + 1, 2 * MAX_PEERS))
        while len(peer_names) < count:
            peer_names += [name for name in (next(numbered),) if name not in peer_names]
        return tuple(peer_names[:count])


@record
class Plan:
    """The complete input of a simulation run; a field that is None uses the scenario's value.

    Attributes:
        peers: The number of peers in each cluster, not counting bridges.
        ticks: The number of rounds with faults.
        quiet: The number of fault-free rounds that follow.
        faults: The rate of each fault per thousand ticks of a peer.
        only: The exact faults to inject, as keys such as "core:12:kill" (peer, round, fault).
        messages: The only slots in which messages are sent, such as "core:12".
        names: The subset of the generated peers that takes part.
    """

    scenario: Scenario
    seed: int
    peers: int | None = None
    ticks: int | None = None
    quiet: int | None = None
    faults: dict[str, int] | None = None
    only: frozenset[str] | None = None
    messages: frozenset[str] | None = None
    names: tuple[str, ...] | None = None

    def count_rounds(self) -> tuple[int, int]:
        """Return the number of rounds with faults and of the fault-free rounds after them."""
        ticks = self.scenario.ticks if self.ticks is None else self.ticks
        return ticks, self.scenario.quiet if self.quiet is None else self.quiet

    def list_peer_names(self) -> tuple[str, ...]:
        """Return the initial peers' names, as full addresses if there are several clusters."""
        minimum, maximum = self.scenario.peers
        # Prefer small networks, which find as many bugs in less time.
        rng = SeededRng(self.seed, "peers")
        drawn = minimum + min(rng.randrange(maximum - minimum + 1) for _ in range(3))
        count = drawn if self.peers is None else self.peers
        names = self.scenario.list_peer_names(count)
        if self.scenario.links:
            names = tuple(
                f"{name}@{cluster}"
                for cluster in self.scenario.clusters
                for name in (*names, *self.scenario.list_bridges(cluster))
            )
        return tuple(name for name in names if self.names is None or name in self.names)

    def get_fault_rates(self, known_faults: Iterable[str]) -> dict[str, int]:
        """Return the rate of each enabled fault per thousand ticks, sorted by name.

        If the scenario leaves faults to the seed, each one is enabled with probability one half and
        gets a random rate. Runs with few faults find bugs that runs with all faults mask ("swarm
        testing", Groce et al. 2012).

        Args:
            known_faults: The sorted names of all faults that the simulator can inject.
        """
        if self.faults is not None:
            return dict(sorted(self.faults.items()))
        if self.scenario.faults != "random":
            return dict(sorted(self.scenario.faults.items()))
        rngs = {
            name: SeededRng(self.seed, "faults", name)
            for name in known_faults
            if name not in OPT_IN_FAULTS
        }
        return {
            name: rng.choice(RATES_PERMILLE) for name, rng in rngs.items() if rng.roll_permille(500)
        }

    def allows_fault(self, key: str) -> bool:
        """Return whether the fault with this "peer:round:fault" key may be injected."""
        return self.only is None or key in self.only

    def allows_messages(self, slot: str) -> bool:
        """Return whether a peer may send messages in a round, both given as "peer:round"."""
        return self.messages is None or slot in self.messages

    def format_command(self) -> str:
        """Return the `python -m tests.simulation run` command that repeats the run.

        It omits the restrictions that were added to shrink a failing run.
        """
        argv = ["python -m tests.simulation run", quote_argument(self.scenario.name)]
        argv.append(f"--seed {self.seed}")
        argv += [f"--peers {self.peers}"] if self.peers is not None else []
        argv += [f"--ticks {self.ticks}"] if self.ticks is not None else []
        if self.faults is not None:
            rates = ",".join(f"{name}={rate}" for name, rate in self.faults.items())
            argv.append(f"--faults {rates or 'none'}")
        return " ".join(argv)
