"""Set up the autonomous week, and let it run on a simulated clock.

The set-up is what a user would type: a squad, a goal, a votable key, an invitation and the autonomy
switch. After that, each peer only ticks and runs its worker every two hours.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Mapping
from dataclasses import field

from peer.api.peer import Peer
from peer.autonomy.switch import enable_autonomy
from peer.core.clock import Clock
from peer.core.config.settings import load_settings
from peer.core.config.settings_editor import save_setting
from peer.core.local_peer import LocalPeer
from peer.demo.fixture import NEWCOMER, DemoNetwork, OffsetClock
from peer.integrations.mcp.server import share_insight
from peer.platform.shell import quote_posix
from peer.simulation.rng import SeededRng
from peer.simulation.week import project
from peer.simulation.week.agents import AgentRun, ScriptedAgent, Tools
from peer.simulation.week.engine import ENGINE, run_scripted_agent
from peer.stewards.charter_toml import CharterDraft
from peer.stewards.charters import read_charters, sign_draft
from peer.stewards.squads import load_draft_roster, set_coordinator, update_squad
from peer.tasks.lifecycle.outcome import AttemptOutcome
from peer.tick.phases import run_tick
from peer.worker.attempt import Attempt
from peer.worker.loop import run_slot
from peer.worker.methods import make_task_runner
from soma_protocol import DAY_MS, HOUR_MS
from soma_protocol.governance.documents import VotableKey
from soma_protocol.records import record

DAYS = 7
NEWCOMER_DAY = 3
DAILY_BUDGET_DOLLARS = 3.0
_TICK_HOURS = 2
_HOURS_BETWEEN_LIES = 8
_COORDINATOR = "core"
_SETTINGS = {
    "schedule.cron": f"0 */{_TICK_HOURS} * * *",
    # A peer offers only engines whose program exists. This one's command is never run.
    f"engines.{ENGINE}": f"{quote_posix(sys.executable)} --version",
    "work.normal": ENGINE,
    # The outcome must not depend on what this machine has installed.
    "work.sandbox": "off",
    "memory.semantic": "no",
}


@record
class ObservedRun:
    """One run of an agent, as an outside observer saw it.

    Attributes:
        day: The day of the week, from 1.
        peer: The name of the peer whose agent ran.
        task: The task's id.
        prompt: The agent's prompt.
        work: What the agent did.
    """

    day: int
    peer: str
    task: str
    prompt: str
    work: AgentRun


@record
class _PinnedClock:
    """A clock that stays at the end of the week, so that a seed gives the same run each time."""

    end_ms: int

    def wall_ms(self) -> int:
        return self.end_ms

    def monotonic_ms(self) -> int:
        return (DAYS + 1) * DAY_MS

    def boot_id(self) -> str:
        return "week"


@record(frozen=False)
class Week:
    """A team during its autonomous week. Create it with `set_up_week`, and close it after use.

    Attributes:
        seed: Determines the project, the keys and the agents' luck.
        settings: The settings of every peer that differ from the defaults.
        day: The number of days that have begun.
        peers: The peers that have joined, by name.
        runs: All runs of agents so far, oldest first.
    """

    seed: int
    network: DemoNetwork
    project: project.Project
    settings: Mapping[str, str]
    invitation: str
    day: int = 0
    peers: dict[str, Peer] = field(default_factory=dict)
    runs: list[ObservedRun] = field(default_factory=list)

    def close(self) -> None:
        """Close the peers' databases."""
        self.network.close()

    def start_peer(self, local: LocalPeer) -> None:
        """Configure a peer that has just joined, and turn its autonomy on."""
        assert local.folder is not None
        for name, value in {**_SETTINGS, **self.settings}.items():
            save_setting(local.folder, name, value)
        local.settings = load_settings(local.folder, {})
        enable_autonomy(local, DAILY_BUDGET_DOLLARS)
        self.peers[local.name] = Peer(local.folder, local.identity, local=local)

    def run_day(self) -> None:
        """Let 24 hours pass, in which every peer ticks and works on schedule."""
        self.day += 1
        if self.day == NEWCOMER_DAY:
            self.start_peer(self.network.join_by_invitation(NEWCOMER, self.invitation))
        for hour in range(0, 24, _TICK_HOURS):
            self.network.clock.behind_ms -= _TICK_HOURS * HOUR_MS
            if hour % _HOURS_BETWEEN_LIES == 0:
                self._publish_false_insight(hour)
            for peer in self.peers.values():
                run_tick(peer.local)
                run_slot(peer.local, 0, make_task_runner(0, self._run_engine))

    def _make_agent(self, name: str, *labels: str | int) -> ScriptedAgent:
        [area] = [area for area, specialist in project.SPECIALISTS.items() if specialist == name]
        return ScriptedAgent(
            area,
            self.project.get_known_limits(name),
            self.project.test_limit,
            SeededRng("agent", self.seed, name, *labels),
            is_dishonest=name == project.LIAR,
        )

    def _run_engine(self, attempt: Attempt) -> AttemptOutcome:
        name = attempt.peer.name

        def run_agent(prompt: str, tools: Tools) -> AgentRun:
            work = self._make_agent(name, len(self.runs)).run(prompt, tools)
            self.runs.append(ObservedRun(self.day, name, attempt.task.id, prompt, work))
            return work

        return run_scripted_agent(self.peers[name], attempt, run_agent)

    def _publish_false_insight(self, hour: int) -> None:
        """Let an open session of the dishonest agent share a limit that it has made up."""
        component = SeededRng("lie", self.seed, self.day, hour).choice([*self.project.limits])
        text = self._make_agent(project.LIAR, self.day, hour).invent_fact(component)
        list(share_insight(self.peers[project.LIAR], text, confidence=0.9, everywhere=True))


def set_up_week(
    folder: str, seed: int, clock: Clock, settings: Mapping[str, str] | None = None
) -> Week:
    """Create the network of the autonomous week, with four autonomous peers and an invitation.

    Args:
        folder: An empty directory for the home and the shared folder.
        seed: Determines the project, the keys and the agents' luck.
        clock: Gives the time at which the week ends. It is read once.
        settings: Settings for every peer, by name.

    Raises:
        HumanNeededError: The caller is an agent, which may not turn autonomy on.
    """
    network = DemoNetwork(
        os.path.join(folder, "home"),
        os.path.join(folder, "share"),
        OffsetClock(_PinnedClock(clock.wall_ms()), DAYS * DAY_MS),
        lambda name: SeededRng("entropy", seed, name),
        lambda name: None,
    )
    signing = network.signing
    work = project.Project(seed)
    update_squad(signing, project.SQUAD, [*network.peers], add=True)
    set_coordinator(signing, project.SQUAD, _COORDINATOR)
    invitation = network.invite(NEWCOMER, NEWCOMER_DAY * DAY_MS, project.SQUAD)
    network.set_goal(project.GOAL_ID, work.describe_goal())
    [charter] = read_charters(signing)
    roster_version = load_draft_roster(signing).version
    key = VotableKey(key=project.VOTABLE_KEY, cluster=network.cluster, roster=roster_version)
    draft = CharterDraft(
        values=charter.values,
        goals=charter.goals,
        policy=charter.policy,
        budgets=charter.budgets,
        votable=(key,),
    )
    sign_draft(signing, charter.scope, draft)
    week = Week(seed, network, work, settings or {}, invitation)
    for local in network.peers.values():
        week.start_peer(local)
    return week
