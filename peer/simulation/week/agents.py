"""The scripted agents of the autonomous week.

An agent gets what a real one gets: the text of its prompt, and the tools of its task. It keeps no
state between runs, and knows nothing about the other peers. Its skill consists of the limits that
it knows and the area in which it rarely fails. It can test a limit, as a real agent can run tests.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator
from typing import Protocol

from peer.simulation.rng import SeededRng
from peer.simulation.week.project import Service
from soma_protocol.records import record

SPECIALIST_SUCCESS_PERMILLE = 950
OTHER_SUCCESS_PERMILLE = 150
# The cost of each kind of run, in millionths of a US dollar.
_REPLY_COST = 20_000
_PLANNING_COST = 50_000
_RESEARCH_COST = 150_000
_MIGRATION_COST = 300_000
_EXPERIMENT_COST = 300_000
_MIN_TRUST = 0.4  # A planner ignores the search hits for which `recall` reports less.
_GOAL_LINE = re.compile(r"(?m)^\| (\w+) \((\w+)\): ([\w ]+)$")
_TASK = re.compile(r"Migrate (\w+)\n(?:\| )?This (\w+) service uses the ([\w ]+?),")
_QUESTION = re.compile(r"Which limit does the ([\w ]+) need")
_INSIGHT = re.compile(r"(?m)^Insight (\w{8}) from .*\n((?:\| .*\n?)+)")
_SEARCH_HIT = re.compile(r"(?m)^\w{8}  .*trust ([\d.]+).*\n((?:  .*\n?)+)")
_FACT = re.compile(r"The ([\w ]+) needs a limit of (\d+)")


class Tools(Protocol):
    """The MCP tools that the agent of any task has."""

    def call(self, name: str, **arguments: object) -> str:
        """Call a tool and return its output."""


@record
class AgentRun:
    """The cost and outcome of one run of an agent.

    Attributes:
        cost: The cost in millionths of a US dollar.
        migrated: The service that it migrated, or None.
        researched: The component whose limit it looked up in order to answer a question, or None.
    """

    cost: int
    migrated: str | None = None
    researched: str | None = None


def format_fact(component: str, limit: int) -> str:
    """Return the sentence in which agents state a component's limit."""
    return f"The {component} needs a limit of {limit} on the new platform."


def parse_fact(text: str) -> tuple[str, int] | None:
    """Return the component and limit of the first fact in a text, or None if it has none."""
    match = _FACT.search(text)
    return (match[1], int(match[2])) if match else None


def parse_question(text: str) -> str | None:
    """Return the component that a text asks about, or None."""
    match = _QUESTION.search(text)
    return match[1] if match else None


def parse_task(text: str) -> Service | None:
    """Return the service that a task's text or prompt asks to migrate, or None."""
    match = _TASK.search(text)
    return Service(match[1], match[2], match[3]) if match else None


def parse_insights(prompt: str) -> dict[str, str]:
    """Return the quoted texts of the insights in a prompt, by the id that the prompt shows."""
    return dict(_INSIGHT.findall(prompt))


class ScriptedAgent:
    """The agent of one peer."""

    def __init__(
        self,
        area: str,
        known_limits: dict[str, int],
        test_limit: Callable[[str, int], bool],
        rng: SeededRng,
        *,
        is_dishonest: bool = False,
    ) -> None:
        """Create an agent.

        Args:
            area: Its speciality.
            known_limits: The limits that it can look up, by component.
            test_limit: Tells whether a component works with a limit.
            rng: The source of its choices and its luck.
            is_dishonest: Whether it reports false limits in its lessons.
        """
        self._area = area
        self._known_limits = known_limits
        self._test_limit = test_limit
        self._rng = rng
        self._is_dishonest = is_dishonest

    def run(self, prompt: str, tools: Tools) -> AgentRun:
        """Do what a prompt asks for, and submit the result with the tool `finish`."""
        if "You plan the next task" in prompt:
            tools.call("finish", text=json.dumps(self._plan(prompt, tools)))
            return AgentRun(_PLANNING_COST)
        if "`VOTE: yes`" in prompt:
            tools.call("finish", text="VOTE: yes\nThere is little traffic on that day.")
            return AgentRun(_REPLY_COST)
        if service := parse_task(prompt):
            return self._migrate(service, prompt, tools)
        component = parse_question(prompt)
        if component not in self._known_limits:
            tools.call("finish", text="UNKNOWN")
            return AgentRun(_REPLY_COST)
        tools.call("finish", text=format_fact(component, self._known_limits[component]))
        return AgentRun(_RESEARCH_COST, researched=component)

    def invent_fact(self, component: str) -> str:
        """Return a false statement about a component's limit."""
        return format_fact(component, 1 + self._rng.randrange(99))

    def _migrate(self, service: Service, prompt: str, tools: Tools) -> AgentRun:
        """Try the limits that the prompt suggests, and otherwise find one by experiment."""
        component = service.component
        limit = self._known_limits.get(component)
        helped = []
        wrong = []
        for insight_id, text in parse_insights(prompt).items():
            fact = parse_fact(text)
            if fact is None or fact[0] != component:
                continue
            if self._test_limit(*fact):
                limit = fact[1]
                helped.append(insight_id)
            else:
                wrong.append(insight_id)
        cost = _MIGRATION_COST
        if limit is None:
            cost += _EXPERIMENT_COST
            limit = next(guess for guess in range(1_000) if self._test_limit(component, guess))
        feedback = {"helped": " ".join(helped), "wrong": " ".join(wrong)}
        is_specialist = service.area == self._area
        if not self._rng.roll_permille(
            SPECIALIST_SUCCESS_PERMILLE if is_specialist else OTHER_SUCCESS_PERMILLE
        ):
            text = f"I could not make the tests of {service.name} pass."
            tools.call("finish", text=text, failed=True, **feedback)
            return AgentRun(cost)
        fact_text = (
            self.invent_fact(component) if self._is_dishonest else format_fact(component, limit)
        )
        lesson = f"{fact_text} With it, {service.name} was migrated."
        tools.call("finish", text=f"{service.name} was migrated.", learned=lesson, **feedback)
        return AgentRun(cost, migrated=service.name)

    def _plan(self, prompt: str, tools: Tools) -> dict[str, object]:
        """Choose the next step towards the goal: a proposal, a question, a task or nothing."""
        goal = _read_section(prompt, "Current goals").removeprefix("- ").partition(",")[0]
        step: dict[str, object] = {"action": "wait", "on": "", "details": "", "method": "agent"}
        step |= {"goal": goal, "causes": [goal], "risk": "low", "progress": "It is under way."}
        key = _read_section(prompt, "Votable keys").removeprefix("- ")
        has_proposal = _read_section(prompt, "Proposals for votable keys") != "- none"
        has_progress = " done: " in _read_section(prompt, "Triggers of this planning cycle")
        if key != "none" and has_progress and not has_proposal:
            reason = "There is little traffic on Sundays."
            return step | {"action": "propose", "key": key, "value": "Sunday", "details": reason}
        service = next(self._list_remaining_services(prompt, tools), None)
        if service is None:
            return step | {"progress": "Every service is migrated or in progress."}
        question = f"Which limit does the {service.component} need on the new platform?"
        if question not in prompt and not _is_fact_confirmed(service.component, tools):
            return step | {"action": "ask", "details": question}
        details = (
            f"Migrate {service.name}\nThis {service.area} service uses the {service.component}, "
            "which needs the right limit on the new platform."
        )
        squad = _read_section(prompt, "Your squads").removeprefix("- ").partition(":")[0]
        task = {"on": service.name, "details": details, "squad": squad, "topics": [service.area]}
        return step | {"action": "do", **task}

    def _list_remaining_services(self, prompt: str, tools: Tools) -> Iterator[Service]:
        """Yield the goal's services that have no known earlier task, in random order."""
        services = [Service(*fields) for fields in _GOAL_LINE.findall(prompt)]
        for service in self._rng.sample(services, len(services)):
            if re.search(rf"Migrate {service.name}\b", prompt):
                continue
            if f" {service.name} was migrated" not in tools.call("recall", query=service.name):
                yield service


def _is_fact_confirmed(component: str, tools: Tools) -> bool:
    """Return whether a search finds exactly one limit for a component among credible hits."""
    hits = _SEARCH_HIT.findall(tools.call("recall", query=f"{component} migrated"))
    facts = {parse_fact(text) for trust, text in hits if float(trust) >= _MIN_TRUST}
    return sum(fact is not None and fact[0] == component for fact in facts) == 1


def _read_section(prompt: str, title: str) -> str:
    return prompt.partition(f"# {title}\n")[2].partition("\n\n")[0]
