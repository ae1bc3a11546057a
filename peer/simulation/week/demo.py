"""Run the simulated week, measure it against its targets, and print it for `peer demo --week`."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import closing

from peer.core.clock import Clock, SystemClock
from peer.core.text import JsonModel
from peer.demo.common import PrintLine, get_peer_command, prepare_empty_folder
from peer.platform.shell import quote_argument
from peer.simulation.week import team
from peer.simulation.week.run import DAYS, HOST, SimulatedAgent, Week
from peer.turns.causes import MAX_CHAIN_TURNS
from peer.views.agents import list_agents
from peer.voting.proposals import list_proposals
from soma_protocol.cache import enable_cache
from soma_protocol.records import record

MAX_IDLE_TURNS = 10
CHECKLIST_TURNS = 4 * DAYS  # The default interval is six hours.
_CACHED_DOCUMENTS = 4_000  # All peers verify the same pages.
_INTRODUCTION = """\
Five agents work for a simulated week, and nobody types a command after set-up.
They are Python functions with the briefings and tools of a real agent.

core migrates services with tasks, and asks librarian and smith for advice.
warden checks a disk that fills up twice. scout is stuck in a cleanup loop.

Day  Migrated  Questions  Turns"""


@record(kw_only=True)
class WeekScore(JsonModel):
    """The measurements of a week.

    Attributes:
        turns: The number of turns of each agent.
        failed_turns: The number of all agents' turns that failed.
        unmigrated: The services that are left.
        questions: The subject of each question to a specialist.
        disk_repairs: The agents that emptied the full disk, in order.
        agreed_day: The result of the vote, or "".
        cleanups: The number of tasks that the cleanup loop added.
        stopped: The agents about whose loops the owner is told.
        idle_turns: The turns of an agent that has nothing to do, in separate weeks: with a `goal`,
            with `nothing`, and with a `checklist`.
    """

    turns: dict[str, int]
    failed_turns: int
    unmigrated: list[str]
    questions: list[str]
    disk_repairs: list[str]
    agreed_day: str
    cleanups: int
    stopped: list[str]
    idle_turns: dict[str, int]

    def iter_findings(self) -> Iterator[tuple[str, bool, str]]:
        """Yield the name of each target, whether it is met, and a description of the finding."""
        left = len(self.unmigrated)
        is_migrated = not (left or self.failed_turns)
        yield "goal", is_migrated, f"{left} services are left, and {self.failed_turns} turns failed"
        repeated = len(self.questions) - len(set(self.questions))
        yield (
            "questions",
            not repeated,
            f"{len(self.questions)} were asked, {repeated} of them twice",
        )
        repairs = f"the disk was emptied by {', then by '.join(self.disk_repairs) or 'nobody'}"
        yield "alert", self.disk_repairs == ["smith", "warden"], repairs
        yield "vote", bool(self.agreed_day), f"the cutover day is {self.agreed_day or 'open'}"
        is_stopped = self.cleanups <= MAX_CHAIN_TURNS and self.stopped == ["scout"]
        stopped = " and ".join(self.stopped) or "nobody"
        yield "loop", is_stopped, f"{self.cleanups} cleanups; the owner is told about {stopped}"
        goal, nothing, checklist = map(
            self.idle_turns.__getitem__, ("goal", "nothing", "checklist")
        )
        is_quiet = goal <= MAX_IDLE_TURNS and not nothing and checklist == CHECKLIST_TURNS
        yield (
            "idle",
            is_quiet,
            f"{goal} turns with a goal, {nothing} without, {checklist} with a checklist",
        )

    def check_targets(self) -> dict[str, bool]:
        """Return whether each target is met."""
        return {name: is_met for name, is_met, _ in self.iter_findings()}


def count_idle_turns(folder: str, clock: Clock) -> dict[str, int]:
    """Run two weeks in which there is nothing to do, and return `WeekScore.idle_turns`."""
    idle = SimulatedAgent(lambda turn: "There is nothing to do.")
    watcher = SimulatedAgent(idle.function, checklist="Check the build disk.")
    counts: dict[str, int] = {}
    for agents in ({"goal": idle}, {"nothing": idle, "checklist": watcher}):
        with closing(Week(os.path.join(folder, "-".join(agents)), 1, clock, agents)) as week:
            if "goal" in agents:
                week.network.set_goal("uptime", "Keep the shop running")
            for _ in range(DAYS):
                week.run_day()
            counts |= week.count_turns()
    return counts


def run_week(folder: str, seed: int, clock: Clock, print_line: PrintLine) -> WeekScore:
    """Run the team's week and the idle ones in a directory, and print a line for each day."""
    project = team.Project(seed)
    agents = project.list_agents()
    with enable_cache(_CACHED_DOCUMENTS), closing(Week(folder, seed, clock, agents)) as week:
        week.network.set_goal(team.GOAL_ID, project.describe_goal())
        for day in range(1, DAYS + 1):
            project.is_disk_full |= day in project.disk_days
            week.run_day(project.run_task)
            turn_count = sum(week.count_turns().values())
            print_line(
                f"{day:>3}{len(project.migrated):>10}{len(project.questions):>11}{turn_count:>7}"
            )
        turns = [turn for agent in week.agents.values() for turn in agent.home.turns.list_turns()]
        agreed = [entry.value for entry in list_proposals(week.host) if entry.state == "agreed"]
        return WeekScore(
            turns=week.count_turns(),
            failed_turns=sum(turn.outcome != "done" for turn in turns),
            unmigrated=[name for name in project.services if name not in project.migrated],
            questions=project.questions,
            disk_repairs=project.disk_repairs,
            agreed_day="".join(agreed),
            cleanups=len(week.host.home.tasks.list_by_agent("scout")),
            stopped=[agent.name for agent in list_agents(week.host) if agent.held_causes],
            idle_turns=count_idle_turns(os.path.join(folder, "idle"), clock),
        )


def run_week_demo(path: str | None, seed: int, print_line: PrintLine) -> WeekScore:
    """Run the simulated week, print its course and outcome, and return its measurements.

    Args:
        path: A new or empty directory, or None for a temporary one. It is kept afterwards.
        seed: Determines the project and the luck of its tasks.
        print_line: Receives each line of output.

    Raises:
        UsageError: The directory is not empty or cannot be created.
    """
    folder = prepare_empty_folder(path)
    for line in _INTRODUCTION.splitlines():
        print_line(line)
    score = run_week(folder, seed, SystemClock(), print_line)
    print_line("")
    for name, is_met, finding in score.iter_findings():
        print_line(f"{'ok' if is_met else 'MISSED':<7}{name:<11}{finding}")
    print_line("")
    print_line("The agents are now paused. Commands to try next")
    options = f"--home {quote_argument(os.path.join(folder, 'home'))} --as {HOST}"
    for command in ("agent list", "agent log core", "task list --all"):
        print_line(f"  {get_peer_command()} {command} {options}")
    return score
