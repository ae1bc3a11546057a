"""CPU time and peak memory of `peer simulate` for a day of 100 and of 1,000 Python agents.

The clusters have 20 agents each, and form a tree in which a cluster has up to seven children. An
agent wakes every eight hours, and so twice after its start. Each time it asks a teammate with a
probability of 1/2, and shares an insight or rates one with 1/10 each. Every question is answered,
and every insight crosses all links. Each owner asks one question. Idle peers tick every six hours.
One more run has 100 agents in a single cluster.
"""

from __future__ import annotations

import random
import resource
import time
from concurrent.futures import ProcessPoolExecutor
from contextlib import suppress
from multiprocessing import get_context
from typing import NamedTuple

from benchmarks.measure import print_verdict
from peer import AgentGroup, Cluster, OwnerMessage, Scenario, Turn, UsageError, simulate

ROUNDS = 1
CLUSTER_AGENTS = 20
CHILDREN = 7
MAX_MEMORY_MIB = 2_048
TARGETS = (f"1,000 agents for a day in at most {MAX_MEMORY_MIB:,} MiB",)


class Cost(NamedTuple):
    """The work and the cost of one run. `copies` counts each insight once per cluster reached."""

    turns: int
    messages: int
    insights: int
    copies: int
    cpu_s: float
    peak_mib: float


def run(rounds: int) -> None:
    """Print the cost of each size. A run is deterministic, so it is made only once."""
    print("\nA simulated day\n")
    print("  agents  clusters   turns  messages  insights  copies   CPU time  peak memory")
    costs = []
    for clusters, agents in ((1, 100), (5, CLUSTER_AGENTS), (50, CLUSTER_AGENTS)):
        with ProcessPoolExecutor(1, get_context("spawn")) as pool:
            cost = pool.submit(measure_day, clusters, agents).result()
        costs.append(cost)
        print(
            f"  {clusters * agents:6,}  {clusters:8}  {cost.turns:6,}  {cost.messages:8,}"
            f"  {cost.insights:8,}  {cost.copies:6,}  {cost.cpu_s:7,.0f} s"
            f"  {cost.peak_mib:7,.0f} MiB",
            flush=True,
        )
    _, small, large = costs
    print(
        f"\n  ten times the agents take {large.cpu_s / small.cpu_s:.1f} times the CPU time"
        f" and {large.peak_mib / small.peak_mib:.1f} times the memory"
    )
    bound = f"at most {MAX_MEMORY_MIB:,} MiB"
    is_met = large.peak_mib <= MAX_MEMORY_MIB
    print_verdict("1,000 agents", bound, f"{large.peak_mib:,.0f} MiB", is_met)


def measure_day(cluster_count: int, cluster_agents: int) -> Cost:
    """Simulate a day in this process, which must be new.

    Raises:
        RuntimeError: A turn failed, or a question was left unanswered.
    """
    names = [f"team-{number}" for number in range(cluster_count)]
    scenario = Scenario(
        heartbeat="6h",
        clusters=[Cluster(name) for name in names],
        links=[(names[(index - 1) // CHILDREN], names[index]) for index in range(1, len(names))],
        agents=[
            AgentGroup(
                "agent",
                _take_turn,
                count=cluster_agents,
                cluster=name,
                every="8h",
                checklist="Check the services.",
                read_linked=True,
                export=True,
            )
            for name in names
        ],
        messages=[OwnerMessage(f"agent-1@{name}", "What is new?", at="12h") for name in names],
    )
    started_s = time.process_time()
    result = simulate(scenario)
    if result.failed_turns or result.unanswered_questions:
        raise RuntimeError(
            f"the run failed: {[*result.failed_turns, *result.unanswered_questions]}"
        )
    return Cost(
        len(result.turns),
        len(result.messages),
        len(result.insights),
        sum(len(insight.reached_s) for insight in result.insights),
        time.process_time() - started_s,
        resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024,
    )


def _take_turn(turn: Turn) -> str:
    for message in turn.messages:
        if message.kind == "question":
            turn.reply(message, f"All {random.randrange(2, 50)} of my services are healthy.")
    if not turn.briefing.checklist:
        return f"Read {len(turn.messages)} messages."
    service = f"service-{random.randrange(10_000)}"
    if random.random() < 0.5:
        teammates = [row["name"] for row in turn.briefing.team if row["is_agent"]]
        turn.ask(random.choice(teammates), f"Do you depend on {service}?")
    if random.random() < 0.1:
        turn.share(f"Check that {service} has {random.randrange(2, 99)} replicas before a release.")
    if random.random() < 0.1 and turn.briefing.insights:
        with suppress(UsageError):  # The insight may be the agent's own.
            turn.rate(random.choice(turn.briefing.insights)["id"], "helped")
    return "Checked the services."
