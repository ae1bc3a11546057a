"""Plans: everything that decides a run. Equal plans, equal runs, to the last byte.

A plan is a scenario, a seed, and what somebody changed or left out: `peer simulate` options change
numbers, and whoever looks for the shortest story that still goes wrong leaves out strikes, messages
and peers (`tests/simulation/minimise.py`).
"""

from __future__ import annotations

import shlex

from peer.simulation.faults import load_faults
from peer.simulation.rng import SeededRng
from peer.simulation.scenario import Scenario
from soma_protocol.records import record

# They come only where a scenario names them: any weather is of drives, machines and people.
BRIDGE_FAULTS = ("false-relay", "receipt-from-abroad", "withheld-mail", "doubled-mail")
OPT_IN_FAULTS = ("unwell", "talkative", "lost-machine", *BRIDGE_FAULTS)
# As good as log-uniform, and without floating point, which machines round differently.
RATES_PERMILLE = (1, 2, 3, 4, 6, 8, 11, 15, 20, 27, 36, 46, 60)


@record
class Plan:
    """What a run is a function of. None means: as the scenario says, nothing left out.

    `faults` are rates in permille instead of the scenario's; `only` the keys of the strikes that
    may strike ("core:12:kill"); `messages` the slots in which messages may be written ("core:12");
    `names` the instances that exist, of those that the seed would make.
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
        """Rounds in which faults may strike, and quiet ones after them."""
        ticks = self.scenario.ticks if self.ticks is None else self.ticks
        return ticks, self.scenario.quiet if self.quiet is None else self.quiet

    def list_peer_names(self) -> tuple[str, ...]:
        """The names of those who are there from the beginning; addresses in several clusters."""
        least, most = self.scenario.peers
        # The least of three draws: few peers find as much as many do, in less time.
        chance = SeededRng(self.seed, "peers")
        drawn = least + min(chance.randrange(most - least + 1) for _ in range(3))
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
        """Rates in permille by fault, in sorted order.

        Where the scenario leaves it to the seed, each fault is on or off by a coin of its own, and
        its rate is drawn. Runs with few faults find what runs with all of them hide ("swarm
        testing", Groce et al. 2012).
        """
        if self.faults is not None:
            return dict(sorted(self.faults.items()))
        if self.scenario.faults != "drawn":
            return dict(sorted(self.scenario.faults.items()))
        coins = {
            name: SeededRng(self.seed, "faults", name)
            for name in load_faults()
            if name not in OPT_IN_FAULTS
        }
        return {
            name: coin.choice(RATES_PERMILLE)
            for name, coin in coins.items()
            if coin.roll_permille(500)
        }

    def allows_fault(self, key: str) -> bool:
        """Whether the strike of this key may strike."""
        return self.only is None or key in self.only

    def allows_messages(self, slot: str) -> bool:
        """Whether messages may be written in this slot."""
        return self.messages is None or slot in self.messages

    def format_command(self) -> str:
        """What to type to run it again; what was left out by hand no option says."""
        words = ["peer simulate", shlex.quote(self.scenario.name), f"--seed {self.seed}"]
        words += [f"--peers {self.peers}"] if self.peers is not None else []
        words += [f"--ticks {self.ticks}"] if self.ticks is not None else []
        if self.faults is not None:
            rates = ",".join(f"{name}={rate}" for name, rate in self.faults.items())
            words.append(f"--faults {rates or 'none'}")
        return " ".join(words)
