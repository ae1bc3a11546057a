"""CPU time, storage and recall of 100 and of 1,000 simulated agents in a tree of sites.

A site has 20 agents, and a region up to ten children. Each agent publishes one sentence. Later, two
agents of each site get a question about a sentence of another site, and ask everyone. The need is
met if the turn that continues is shown the sentence; there is no reminder. Sites act at different
times. Every agent ticks once more before its storage is measured.

The sentences and questions are those of SQuAD 1.1 (CC BY-SA 4.0). Set NQG to a clone of
github.com/xinyadu/nqg. For one run of any size, use `python -m benchmarks.hierarchy AGENTS`.
"""

from __future__ import annotations

import argparse
import os
import re
import resource
import subprocess
import time
from collections.abc import Sequence
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack, suppress
from functools import partial
from multiprocessing import get_context
from random import Random
from typing import NamedTuple

from benchmarks.measure import print_verdict
from peer import AgentGroup, Cluster, OwnerMessage, Scenario, SecretError, Turn, simulate
from peer.simulation.results import SimulatedLevel
from peer.simulation.run import SAMPLES
from soma_protocol.cache import enable_cache

ROUNDS = 1
SITE_AGENTS = 20
SITE_NEEDS = 2
MAX_CHILDREN = 10
MAX_CPU_RATIO = 15
MAX_STORAGE_RATIO = 1.5
MIN_MET = 0.8
TARGETS = (
    f"from 100 to 1,000 agents, at most {MAX_CPU_RATIO} times the CPU time",
    f"from 100 to 1,000 agents, at most {MAX_STORAGE_RATIO} times a leaf agent's storage",
    f"at least {MIN_MET:.0%} of distant needs are met",
)
# A run has one hour for each sample of the load, so that the samples separate its phases.
PUBLISH_HOUR = 1
ASK_HOUR = 4
HEARTBEAT_HOURS = 7
_PHASE_MINUTES = 125
_PROGRESS_INTERVAL_S = 30
_PUBLISH = "Publish."
_MISSING_DATA = "set NQG to a clone of github.com/xinyadu/nqg"
_TOKENS = {
    "-lrb- ": "(",
    " -rrb-": ")",
    "-lsb- ": "[",
    " -rsb-": "]",
    "`` ": '"',
    " ''": '"',
    " 's": "'s",
    " n't": "n't",
}


class Fact(NamedTuple):
    """A sentence, and a question that a person wrote about it."""

    sentence: str
    question: str


class Cost(NamedTuple):
    """The outcome of one run. `continued` and `met` are shares of the needs."""

    agents: int
    root_insights: int
    needs: int
    continued: float
    met: float
    cpu_s: float
    peak_mib: float
    levels: Sequence[SimulatedLevel]


def run(rounds: int) -> None:
    """Print the cost of each size. A run is deterministic, so it is made only once."""
    print("\nA hierarchy of sites")
    if "NQG" not in os.environ:
        print(f"\n  not measured; {_MISSING_DATA}")
        return
    costs = []
    for agents in (100, 1_000):
        with ProcessPoolExecutor(1, get_context("spawn")) as pool:
            costs.append(pool.submit(measure_tree, agents).result())
        _print_cost(costs[-1])
    small, large = costs
    before, after = (cost.levels[-1].history["agent"][-1] for cost in costs)
    print(f"\n  a leaf agent has {after.items / before.items:.2f} times the items")
    for label, ratio, bound in (
        ("CPU time", large.cpu_s / small.cpu_s, MAX_CPU_RATIO),
        ("a leaf agent's storage", after.stored_bytes / before.stored_bytes, MAX_STORAGE_RATIO),
    ):
        print_verdict(label, f"at most {bound} ×", f"{ratio:.2f} ×", ratio <= bound)
    for cost in costs:
        label = f"needs met of {cost.agents:,} agents"
        print_verdict(label, f"at least {MIN_MET:.0%}", f"{cost.met:.0%}", cost.met >= MIN_MET)


def measure_tree(agents: int, seed: int = 1, *, shares_checks: bool = True) -> Cost:
    """Simulate a tree in this process, which must be new, and print the progress.

    Args:
        agents: A multiple of `SITE_AGENTS`, for at least two sites.
        seed: Selects the sentences and the needs.
        shares_checks: Whether peers reuse each other's verification of the same bytes, as in every
            simulation. Otherwise each pays for its own, as on separate machines.

    Raises:
        RuntimeError: A turn failed.
    """
    workload = _Workload(agents // SITE_AGENTS, Random(seed))
    started_s = time.process_time()
    printed_s: list[float] = []

    def show_progress(fraction: float, turns: int) -> None:
        cpu_s = time.process_time() - started_s
        if not printed_s:
            printed_s.append(0)
            if not shares_checks:
                stack.enter_context(enable_cache(0))  # The innermost cache is used.
        if cpu_s - printed_s[-1] >= _PROGRESS_INTERVAL_S:
            printed_s.append(cpu_s)
            print(
                f"  hour {fraction * SAMPLES:.2f} of {SAMPLES}: {turns:,} turns, "
                f"{len(workload.met)} needs met, {cpu_s:,.0f} CPU s, {_get_peak_mib():,.0f} MiB",
                flush=True,
            )

    with ExitStack() as stack:
        result = simulate(workload.scenario, seed=seed, on_progress=show_progress)
    if result.failed_turns:
        raise RuntimeError(f"a turn failed: {result.failed_turns[0]}")
    needs = len(workload.needs)
    return Cost(
        agents=agents,
        root_insights=sum(result.clusters[0] in entry.reached_s for entry in result.insights),
        needs=needs,
        continued=len(workload.continued) / needs,
        met=len(workload.met) / needs,
        cpu_s=time.process_time() - started_s,
        peak_mib=_get_peak_mib(),
        levels=result.levels,
    )


class _Workload:
    """A scenario, with the needs of its agents and their outcomes by address."""

    def __init__(self, site_count: int, random: Random) -> None:
        root = Cluster("top", fan_out=_choose_fan_out(site_count))
        sites = root.list_descendants()[-site_count:]
        addresses = [f"agent-{index + 1}@{site}" for site in sites for index in range(SITE_AGENTS)]
        facts = random.sample(_read_facts(), len(addresses))
        self._known = dict(zip(addresses, facts, strict=True))
        self.needs: dict[str, Fact] = {}
        self.continued: set[str] = set()
        self.met: set[str] = set()
        messages = []
        for index, site in enumerate(sites):
            minute = index * _PHASE_MINUTES // site_count
            at = f"{60 * PUBLISH_HOUR + minute}m"
            messages.append(OwnerMessage(f"agent@{site}", _PUBLISH, "note", at))
            start = index * SITE_AGENTS
            end = (index + 1) * SITE_AGENTS
            for address in random.sample(addresses[start:end], SITE_NEEDS):
                need = self.needs[address] = random.choice(facts[:start] + facts[end:])
                at = f"{60 * ASK_HOUR + minute}m"
                messages.append(OwnerMessage(address, need.question, "note", at))
        group = partial(
            AgentGroup, "agent", count=SITE_AGENTS, every="never", read_linked=True, export=True
        )
        self.scenario = Scenario(
            duration=f"{SAMPLES}h",
            heartbeat=f"{HEARTBEAT_HOURS}h",
            clusters=[root],
            agents=[group(partial(self._take_turn, site), cluster=site) for site in sites],
            messages=messages,
        )

    def _take_turn(self, site: str, turn: Turn) -> str:
        address = f"{turn.agent}@{site}"
        notes = [mail.text for mail in turn.messages if mail.kind == "note"]
        if _PUBLISH in notes:
            with suppress(SecretError):  # A need for this sentence then counts as unmet.
                turn.share(self._known[address].sentence)
        need = self.needs.get(address)
        if need and need.question in notes:
            turn.ask("all", need.question)
        elif need and any("message" in cause for cause in turn.briefing.causes):
            # Only a continued turn has an earlier message among its causes.
            self.continued.add(address)
            shown = [row["text"] for row in turn.briefing.insights]
            shown += [mail.text for mail in turn.messages]
            if any(need.sentence in text for text in shown):
                self.met.add(address)
        return "UNKNOWN"


def _choose_fan_out(sites: int) -> list[int]:
    """Return the levels of a tree with this many sites, such as [5, 10] for 50."""
    children = max(count for count in range(1, MAX_CHILDREN + 1) if sites % count == 0)
    return [sites] if children in (1, sites) else [*_choose_fan_out(sites // children), children]


def _read_facts() -> list[Fact]:
    """Return the distinct sentences of the dev and test sets, each with its first question."""
    questions: dict[str, str] = {}
    for sentence, question in zip(_read_lines("src"), _read_lines("tgt"), strict=True):
        if 40 < len(sentence) < 400 and len(question) > 15 and (sentence + question).isprintable():
            questions.setdefault(sentence, question)
    return [Fact(*pair) for pair in questions.items()]


def _read_lines(side: str) -> list[str]:
    files = [f"HEAD:data/processed/{side}-{part}.txt" for part in ("dev", "test")]
    command = ["git", "-C", os.environ["NQG"], "show", *files]
    text = subprocess.check_output(command, encoding="utf-8")
    for token, plain in _TOKENS.items():
        text = text.replace(token, plain)
    return [line.strip() for line in re.sub(r" ([,.;:?%])", r"\1", text).split("\n")]


def _get_peak_mib() -> float:
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024


def _print_cost(cost: Cost) -> None:
    print(f"\n  {cost.agents:,} agents: {cost.cpu_s:,.1f} CPU s, peak {cost.peak_mib:,.0f} MiB")
    print(f"  {cost.root_insights:,} insights reached the root")
    print(f"  {cost.needs:,} needs: {cost.continued:.1%} continued a turn, {cost.met:.1%} were met")
    print("\n  level  member   count    ticks     items        KiB     CPU s  (means)")
    for entry in cost.levels:
        for kind in sorted(entry.history.keys() - {"all"}):
            load = entry.history[kind][-1]
            print(
                f"  {entry.level:5}  {kind:6}  {load.members:6,}  {load.ticks:7,.1f}"
                f"  {load.items:8,.1f}  {load.stored_bytes / 1024:9,.0f}  {load.cpu_s:8.2f}"
            )
    print("\n  A bridge at the root (CPU time of both identities, storage of the upper one):")
    loads = {load.time_s // 3_600: load for load in cost.levels[0].history["bridge"]}
    for label, count, before, after in (
        ("insight", cost.root_insights, loads[PUBLISH_HOUR], loads[ASK_HOUR]),
        ("question", cost.needs, loads[ASK_HOUR], loads[SAMPLES]),
    ):
        print(
            f"    {1_000 * (after.cpu_s - before.cpu_s) / count:.1f} ms and "
            f"{(after.stored_bytes - before.stored_bytes) / count:,.0f} bytes for each {label}",
            flush=True,
        )


def main() -> None:
    """Measure one tree."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.hierarchy", description=__doc__)
    parser.add_argument("agents", type=int, metavar="AGENTS", help="the number of agents")
    parser.add_argument("--seed", type=int, default=1, help="vary the sentences and the needs")
    parser.add_argument(
        "--separate", action="store_true", help="share no verification results between peers"
    )
    args = parser.parse_args()
    if args.agents % SITE_AGENTS or args.agents <= SITE_AGENTS:
        parser.error(f"AGENTS must be a multiple of {SITE_AGENTS}, and at least {2 * SITE_AGENTS}")
    if "NQG" not in os.environ:
        parser.error(_MISSING_DATA)
    if args.agents > (count := len(_read_facts())):
        parser.error(f"there are sentences for only {count:,} agents")
    _print_cost(measure_tree(args.agents, args.seed, shares_checks=not args.separate))


if __name__ == "__main__":
    main()
