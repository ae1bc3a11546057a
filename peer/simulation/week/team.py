"""The five scripted agents of the simulated week, and the project on which they work.

Each service uses a component, which works on the new platform only with the right limit. The
agents keep nothing between turns. They learn what the others know, and what they did themselves,
only from their briefings and tools.
"""

from __future__ import annotations

import re
from contextlib import suppress

from peer.api.turn import Turn
from peer.simulation.rng import SeededRng
from peer.simulation.week.run import SimulatedAgent
from peer.tasks.lifecycle.outcome import AttemptOutcome
from soma_protocol.errors import SomaError

GOAL_ID = "migration"
VOTABLE_KEY = "cutover-day"

_SERVICES = "invoice refund coupon payout ledger wallet backup catalog gallery signup pager gateway"
_COMPONENTS = {
    "librarian": ("row cache", "query planner"),
    "smith": ("load balancer", "log shipper"),
}
_FAILURE_PERMILLE = 200
_DISK_LESSON = "When the build disk is full, delete the old images."


class Project:
    """The facts of one run, which the seed determines, and the agents that act on them.

    Attributes:
        services: The component of each service.
        migrated: The services that a task has migrated.
        questions: The components about which a specialist was asked, once for each question.
        disk_days: The two days, from 1, on which the build disk fills up.
        is_disk_full: Whether it is full now.
        disk_repairs: The names of the agents that have emptied it, in order.
    """

    def __init__(self, seed: int) -> None:
        self._rng = rng = SeededRng("project", seed)
        components = [component for names in _COMPONENTS.values() for component in names]
        self._limits = {component: 100 + rng.randrange(800) for component in components}
        self.services = {name: rng.choice(components) for name in _SERVICES.split()}
        self.migrated: set[str] = set()
        self.questions: list[str] = []
        self.disk_days = (2 + rng.randrange(2), 5 + rng.randrange(2))
        self.is_disk_full = False
        self.disk_repairs: list[str] = []

    def describe_goal(self) -> str:
        """Return the steward's goal, which lists every service with its component."""
        services = ", ".join(f"{name} ({component})" for name, component in self.services.items())
        return f"Agree on the cutover day, and migrate: {services}"

    def list_agents(self) -> dict[str, SimulatedAgent]:
        """Return the team."""
        specialists = {
            name: SimulatedAgent(self._advise, f"Runs the {' and the '.join(components)}")
            for name, components in _COMPONENTS.items()
        }
        return specialists | {
            "core": SimulatedAgent(coordinate, "Coordinates the work on the goals"),
            "scout": SimulatedAgent(clean_up, "Keeps the backlog tidy"),
            "warden": SimulatedAgent(self._watch, "Watches the machines", "Check the build disk."),
        }

    def run_task(self, text: str) -> AttemptOutcome:
        """Carry out a task. A migration needs the right limit and some luck."""
        if match := re.match(r"Migrate (\w+) with a limit of (\d+)", text):
            is_right = int(match[2]) == self._limits[self.services[match[1]]]
            if not is_right or self._rng.roll_permille(_FAILURE_PERMILLE):
                return AttemptOutcome(error="its tests fail", is_permanent=True)
            self.migrated.add(match[1])
        return AttemptOutcome(result="It is done.")

    def _advise(self, turn: Turn) -> str:
        """Answer questions about the agent's components. `smith` also repairs the disk."""
        _vote(turn)
        for message in turn.messages:
            if message.kind == "alert" and turn.agent == "smith":
                self._empty_disk(turn)
                turn.share(_DISK_LESSON, topics=["disk"], confidence=0.9)
            for component in _COMPONENTS[turn.agent] if message.kind == "question" else ():
                if component in message.text:
                    self.questions.append(component)
                    fact = f"The {component} needs a limit of {self._limits[component]}."
                    turn.share(fact, confidence=0.9)
                    turn.reply(message, fact)
        return f"Read {len(turn.messages)} messages."

    def _watch(self, turn: Turn) -> str:
        """Check the disk, and raise an alert unless the briefing has a lesson that helps."""
        _vote(turn)
        if not (turn.briefing.checklist and self.is_disk_full):
            return "All is well."
        for insight in turn.briefing.insights:
            if insight["text"] == _DISK_LESSON:
                self._empty_disk(turn)
                turn.rate(insight["id"], "helped")
                return "Deleted the old images."
        turn.alert("The build disk is full.")
        return "Raised an alert."

    def _empty_disk(self, turn: Turn) -> None:
        self.is_disk_full = False
        self.disk_repairs.append(turn.agent)


def coordinate(turn: Turn) -> str:
    """Record how a task has ended, or take one step towards the goal: a question, task or vote."""
    _vote(turn)
    briefing = turn.briefing
    ended_ids = {cause["id"] for cause in briefing.causes}
    # The summary is the agent's memory, which later turns search.
    outcomes = [
        f"{task['state']}:{task['text'].split()[1]}"
        for task in briefing.tasks
        if task["id"] in ended_ids
    ]
    if outcomes:
        return " ".join(outcomes)
    if not briefing.goals or any(task["state"] == "open" for task in briefing.tasks):
        return "Waiting."
    for service, component in re.findall(r"(\w+) \(([\w ]+)\)", briefing.goals[0]["text"]):
        if not _recall_turns(turn, f"done:{service}"):
            return _migrate(turn, service, component)
    if not briefing.votes:
        turn.propose(VOTABLE_KEY, "Sunday", "There is little traffic on Sundays.")
    return "Every service is migrated."


def _recall_turns(turn: Turn, word: str) -> list[str]:
    return [hit["text"] for hit in turn.search(word) if hit["kind"] == "turn"]


def _migrate(turn: Turn, service: str, component: str) -> str:
    texts = [message.text for message in turn.messages]
    texts += [hit["text"] for hit in turn.search(component) if hit["kind"] == "insight"]
    fact = re.search(rf"The {component} needs a limit of (\d+)", " ".join(texts))
    if fact is None:
        expert = next(row["name"] for row in turn.briefing.team if component in row["role"])
        turn.ask(expert, f"Which limit does the {component} need?")
        return f"Asked {expert}."
    attempt = len(_recall_turns(turn, f"failed:{service}")) + 1
    turn.add_task(f"Migrate {service} with a limit of {fact[1]}, try {attempt}", goal=GOAL_ID)
    return f"Started on {service}."


def clean_up(turn: Turn) -> str:
    """Add the same chore in new words on every turn. Only the guards end this loop."""
    _vote(turn)
    with suppress(SomaError):
        turn.add_task(f"Clean up the old fixture tasks as of {turn.now:%m%d%H}")
        return "Added a cleanup."
    return "The cleanup was refused."


def _vote(turn: Turn) -> None:
    for proposal in turn.briefing.votes:
        if proposal["needs_vote"]:
            turn.vote(proposal["id"], yes=True)
