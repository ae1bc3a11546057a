"""An in-memory squad of autonomous peers, whose agents are functions with a price."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

from peer.autonomy import brain, votes
from peer.autonomy.brain_prompt import build_planning_prompt
from peer.autonomy.switch import enable_autonomy
from peer.core.config import settings
from peer.core.local_peer import LocalPeer
from peer.storage.tasks.rows import Task
from peer.tasks.budgets import limits
from peer.tasks.dispatch import assign
from peer.tasks.lifecycle.outcome import AttemptOutcome
from peer.worker.loop import run_slot
from peer.worker.methods import run_brain_cycle
from soma_protocol import HOUR_MS
from soma_protocol.tasks import THINK
from tests.support import homes
from tests.support.governance.votes import KEY, allow_voting
from tests.support.harness.templates import reuse_network
from tests.support.network import Network, make_trusting_network
from tests.support.tasks.network import STUB_ENGINE_SETTINGS

NAMES = ("core", "scout", "smith")
WAIT: dict[str, Any] = {
    "action": "wait",
    "goal": "shop",
    "on": "",
    "method": "agent",
    "details": "",
    "risk": "low",
    "causes": ["shop"],
    "progress": "under way",
}


def plan_task(details: str, **fields: object) -> dict[str, Any]:
    """Return a brain's reply that adds a task."""
    return WAIT | {"action": "do", "on": details, "details": details} | fields


class AgentRun(NamedTuple):
    """One paid run of an agent. `kind` is `plan`, `vote` or `work`."""

    peer: str
    kind: str
    prompt: str
    at_ms: int
    micro_usd: int


@reuse_network
def _make_voting_squad() -> Network:
    network = make_trusting_network(*NAMES)
    network.roles = dict.fromkeys(NAMES, ("squad/dev",))
    network.sign_roster(network.members())
    allow_voting(network, KEY)
    network.run_rounds(2)
    return network


class AutonomousTeam:
    """The peers in `NAMES`, which form the squad dev and may vote on `KEY`.

    Attributes:
        plan: Returns the reply of the named peer's brain.
        vote: Returns the result of the named peer's vote task, given its prompt.
        price: The cost of a run in micro-USD. An agent stops at its limit, as Claude Code does.
        runs: All runs so far.
    """

    def __init__(self, base: Path) -> None:
        self.network = _make_voting_squad()
        self.peers = self.network.peers
        for name, peer in self.peers.items():
            (base / name).mkdir()
            peer.folder = str(base / name)
            peer.settings = settings.build_settings(STUB_ENGINE_SETTINGS)
        self.network.run_rounds(2)
        self.plan: Callable[[str], dict[str, Any]] = lambda name: WAIT
        self.vote: Callable[[str, str], str] = lambda name, prompt: "VOTE: yes"
        self.price = {"plan": 10_000, "vote": 10_000, "work": 10_000}
        self.runs: list[AgentRun] = []

    def enable(self, *names: str, budget: float = 5, goal: str = "") -> None:
        """Turn autonomy on for the named peers, and give them the goal `shop` if it has a text."""
        for name in names:
            if goal:
                goals_file = Path(brain.initialize_brain(self.peers[name]), "GOALS.md")
                goals_file.write_text(f"- shop: {goal}\n")
            enable_autonomy(self.peers[name], budget)

    def tick(self, hours: float = 0.5) -> None:
        """Advance the clock and tick every peer, without running any task."""
        self.network.clock.advance(int(hours * HOUR_MS))
        for name in NAMES:
            self.network.tick(name)

    def run_rounds(self, count: int, hours: float = 0.5) -> None:
        """Tick every peer and run its ready tasks, `count` times."""
        for _ in range(count):
            self.tick(hours)
            for name in NAMES:
                self.work(name)

    def work(self, name: str) -> None:
        """Run the ready tasks of one peer."""
        run_slot(self.peers[name], 0, self.run_agent)
        assign.dispatch_pending(self.peers[name])

    def list_runs(self, kind: str) -> list[AgentRun]:
        """Return the runs of one kind."""
        return [run for run in self.runs if run.kind == kind]

    def run_agent(self, peer: LocalPeer, task: Task) -> AttemptOutcome:
        """Pay for one attempt and return its outcome."""
        kind = "plan" if task.method == THINK else "vote" if task.origin.proposal_id else "work"
        prompt = task.text
        if kind == "plan":
            prompt = build_planning_prompt(peer, task.text, task)
        elif kind == "vote":
            prompt = "\n\n".join(votes.describe_vote(peer, task))
        cost = min(self.price[kind], limits.remaining_micro_usd(peer, task) or self.price[kind])
        now_ms = peer.clock.wall_ms()
        with peer.home.transaction():
            homes.set_run_usage(peer, homes.start_run(peer, task, "mine", now_ms), 0, cost)
        self.runs.append(AgentRun(peer.name, kind, prompt, now_ms, cost))
        if cost < self.price[kind]:
            budget = limits.find_exhausted_budget(peer, task)
            assert budget is not None
            retry_at_ms = now_ms + budget.retry_ms if budget.refills else None
            return AttemptOutcome(
                error=budget.exhausted_reason,
                reason_code=budget.reason_code,
                retry_at_ms=retry_at_ms,
            )
        if kind == "plan":
            reply = AttemptOutcome(result=json.dumps(self.plan(peer.name)))
            return run_brain_cycle(peer, task, lambda: reply)
        return AttemptOutcome(result=self.vote(peer.name, prompt) if kind == "vote" else "done")
