"""Simulation plans: the complete input of a run. Equal plans give byte-identical runs.

A plan is a scenario, a seed and optional overrides. The options of `peer simulate` override
numbers. The minimiser (`tests/simulation/tools/minimise.py`) leaves out faults, messages and peers
to shorten a failing run.
"""

from __future__ import annotations

from peer.platform.shell import quote_argument
from peer.simulation.faults import load_faults
from peer.simulation.rng import SeededRng
from peer.simulation.scenario import Scenario
from soma_protocol.records import record

# These faults occur only if a scenario names them; they are never drawn from the seed.
BRIDGE_FAULTS = ("false-relay", "receipt-from-abroad", "withheld-mail", "doubled-mail")
BATCH_FAULTS = ("dropped-batch", "lost-reply")
OPT_IN_FAULTS = (
    "unwell",
    "talkative",
    "lost-machine",
    "lost-home",
    "sleep",
    *BRIDGE_FAULTS,
    *BATCH_FAULTS,
)
# Approximately log-uniform. A table avoids floating point, which machines round differently.
RATES_PERMILLE = (1, 2, 3, 4, 6, 8, 11, 15, 20, 27, 36, 46, 60)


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

    def get_fault_rates(self) -> dict[str, int]:
        """Return the rate of each enabled fault per thousand ticks, sorted by name.

        If the scenario leaves faults to the seed, each one is enabled with probability one half and
        gets a random rate. Runs with few faults find bugs that runs with all faults mask ("swarm
        testing", Groce et al. 2012).
        """
        if self.faults is not None:
            return dict(sorted(self.faults.items()))
        if self.scenario.faults != "drawn":
            return dict(sorted(self.scenario.faults.items()))
        rngs = {
            name: SeededRng(self.seed, "faults", name)
            for name in load_faults()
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
        """Return the `peer simulate` command that repeats the run.

        It omits the restrictions that were added to shrink a failing run.
        """
        argv = ["peer simulate", quote_argument(self.scenario.name), f"--seed {self.seed}"]
        argv += [f"--peers {self.peers}"] if self.peers is not None else []
        argv += [f"--ticks {self.ticks}"] if self.ticks is not None else []
        if self.faults is not None:
            rates = ",".join(f"{name}={rate}" for name, rate in self.faults.items())
            argv.append(f"--faults {rates or 'none'}")
        return " ".join(argv)
