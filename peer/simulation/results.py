"""The output of `simulate`. Names are `NAME@CLUSTER`, and times are seconds from the start."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field
from functools import cached_property
from statistics import median
from typing import Any, Literal

ExpectationOutcome = Literal["passed", "failed", "not checked"]


@dataclass(frozen=True)
class SimulatedTurn:
    """One turn of an agent.

    Attributes:
        causes: The kind of each cause, such as `message` or `schedule`.
        summary: The summary, or else the function's return value.
        error: The reason for a failure, in one line.
        traceback: The traceback, if the function raised an exception.
        machine: Its machine if the agent has a standby, or else "".
    """

    agent: str
    time_s: int
    causes: Sequence[str]
    outcome: Literal["done", "failed"]
    summary: str
    error: str
    traceback: str
    machine: str = ""


@dataclass(frozen=True)
class SimulatedMessage:
    """A note, question, answer or alert that an agent or an owner has sent, or a `match`.

    Attributes:
        to: The recipient, or `all`.
        re: The id of the message that it replies to, if any.
        is_automatic: Whether the peer wrote it by itself, as it does to report a failed message.
    """

    id: str
    time_s: int
    sender: str
    to: str
    kind: str
    text: str
    re: str | None
    is_automatic: bool


@dataclass(frozen=True)
class SimulatedCall:
    """A call that an agent has made or attempted, with the main fields of `Call`.

    Attributes:
        outcome: `done`, `held`, `denied`, `withdrawn`, `unknown`, or `refused` by the service.
        machine: As in `SimulatedTurn`.
    """

    agent: str
    time_s: int
    connection: str
    method: str
    path: str
    data: str
    outcome: str
    machine: str = ""


@dataclass(frozen=True)
class SimulatedTakeover:
    """The takeover of an agent by its standby.

    Attributes:
        declared_dead_s: When the standby declared the old host dead.
        is_asked: Whether the owner had to approve it.
        reason: Why that was needed, or was not.
        stepped_down_s: When the old host became the standby, or None.
        held_calls: The calls that waited for the owner although a rule names them.
    """

    agent: str
    time_s: int
    old_host: str
    new_host: str
    declared_dead_s: int
    is_asked: bool
    reason: str
    stepped_down_s: int | None = None
    held_calls: Sequence[SimulatedCall] = ()


@dataclass(frozen=True)
class ExpectationResult:
    """The check of one expectation.

    Attributes:
        text: The expectation in a few words.
        outcome: It is `not checked` if a part of the agents' work is missing, which is no pass.
        details: The reason, and the calls or answers that have decided it.
        warning: A sentence if a `no_call` has passed although its pattern may be misspelt, or "".
    """

    text: str
    outcome: ExpectationOutcome
    details: Sequence[str]
    warning: str = ""


@dataclass(frozen=True)
class SimulatedInsight:
    """An insight that an agent has shared.

    Attributes:
        reached_s: The time at which it was published in each cluster, including its author's.
    """

    id: str
    time_s: int
    author: str
    text: str
    reached_s: dict[str, int]


@dataclass(frozen=True)
class SimulatedReputation:
    """The reputation of an author in the eyes of one cluster's owner, once there is evidence.

    Attributes:
        score: The final score, from 0 to 1.
        history: The time and the score of samples throughout the run.
    """

    cluster: str
    author: str
    score: float
    history: Sequence[tuple[int, float]]


@dataclass(frozen=True)
class SimulatedFault:
    """An outage of the scenario."""

    text: str
    time_s: int
    until_s: int


@dataclass(frozen=True)
class SimulatedLoad:
    """The mean load of some members, from the start until their last ticks before `time_s`.

    Attributes:
        members: Their number.
        ticks: The ticks that a member has run.
        items: The items that it has received or written, such as messages, insights and relays.
        stored_bytes: The size of its database.
        cpu_s: The CPU time of its ticks and turns; for a bridge, that of both identities. It varies
            between runs, so comparisons and JSON leave it out.
    """

    time_s: int
    members: int
    ticks: float
    items: float
    stored_bytes: int
    cpu_s: float = field(compare=False)


@dataclass(frozen=True)
class SimulatedLevel:
    """The clusters at one depth of a hierarchy. Without a hierarchy, all are at level 0.

    Attributes:
        level: The number of clusters above each of them.
        clusters: Their names.
        load: The final load of their members.
        history: Samples throughout the run, for `all` members and for each kind that the level has:
            `agent`, `bridge`, `machine` and `owner`.
    """

    level: int
    clusters: Sequence[str]
    load: SimulatedLoad
    history: Mapping[str, Sequence[SimulatedLoad]]


@dataclass(frozen=True)
class SimulatedCost:
    """The real usage of an agent whose engine has taken its turns.

    Attributes:
        engines: Each `ENGINE` or `ENGINE:MODEL`. The later ones are fallbacks.
        cost_usd: The known cost.
        charge_usd: The part of the budget that its usage without a price has used up.
    """

    agent: str
    engines: Sequence[str]
    turns: int
    tokens: int
    cost_usd: float
    charge_usd: float


@dataclass(frozen=True)
class AnswerDelay:
    """The time from a question until its first answer was sent, over the `answered` questions."""

    answered: int
    median_s: float
    max_s: int


@dataclass(frozen=True)
class AgentActivity:
    """The turns that one agent has taken, and the `messages` that it has sent."""

    agent: str
    turns: int
    failed_turns: int
    messages: int


@dataclass(frozen=True)
class AuthorScore:
    """The range of an author's final scores in the `clusters` that have evidence about it."""

    author: str
    lowest: float
    highest: float
    clusters: Sequence[str]


@dataclass(frozen=True)
class SimulationResult:
    """Everything that happened in a simulation, in order.

    Unless an engine runs, it depends only on the scenario and the seed.

    Attributes:
        agents: The addresses of all agents.
        omissions: A sentence for each part of the scenario that was not simulated.
        levels: The load of each level, from the root down.
        costs: The usage of each agent that runs its real engine.
        stopped_at_s: The time at which the run ended early, or None. That happens at the budget,
            and if an engine stops working.
        stop_reason: Which of those it was, with the fix, or "".
        calls: The calls to connections, including the mails that the agents have written.
        expectations: The result of each of the scenario's expectations.
        standbys: The agents that have a standby.
    """

    seed: int
    duration_s: int
    clusters: Sequence[str]
    agents: Sequence[str]
    faults: Sequence[SimulatedFault]
    turns: Sequence[SimulatedTurn]
    messages: Sequence[SimulatedMessage]
    insights: Sequence[SimulatedInsight]
    reputations: Sequence[SimulatedReputation]
    omissions: Sequence[str] = ()
    levels: Sequence[SimulatedLevel] = ()
    costs: Sequence[SimulatedCost] = ()
    stopped_at_s: int | None = None
    stop_reason: str = ""
    calls: Sequence[SimulatedCall] = ()
    expectations: Sequence[ExpectationResult] = ()
    standbys: Sequence[str] = ()
    takeovers: Sequence[SimulatedTakeover] = ()

    @property
    def cost_usd(self) -> float:
        """The known cost of all engines, in dollars."""
        return round(sum(entry.cost_usd for entry in self.costs), 6)

    @property
    def used_budget_usd(self) -> float:
        """The part of the budget that is used up, which includes usage without a price."""
        return round(self.cost_usd + sum(entry.charge_usd for entry in self.costs), 6)

    @property
    def unmet_expectations(self) -> list[ExpectationResult]:
        """The expectations that have failed, or could not be checked."""
        return [entry for entry in self.expectations if entry.outcome != "passed"]

    @property
    def failed_turns(self) -> list[SimulatedTurn]:
        """The turns that have failed."""
        return [turn for turn in self.turns if turn.outcome == "failed"]

    @property
    def questions(self) -> list[SimulatedMessage]:
        """The questions of the agents and owners."""
        return [sent for sent in self.messages if sent.kind == "question" and not sent.is_automatic]

    @property
    def unanswered_questions(self) -> list[SimulatedMessage]:
        """The questions to which no answer was sent. An automatic notice is not an answer."""
        return [question for question in self.questions if question.id not in self._answer_times_s]

    @cached_property
    def answer_delay(self) -> AnswerDelay | None:
        """The delay of the answers, or None if no question was answered."""
        delays_s = [
            self._answer_times_s[question.id] - question.time_s
            for question in self.questions
            if question.id in self._answer_times_s
        ]
        return AnswerDelay(len(delays_s), median(delays_s), max(delays_s)) if delays_s else None

    @cached_property
    def activity(self) -> list[AgentActivity]:
        """The activity of each agent. Those with the most turns, and then messages, come first."""
        turns = Counter(turn.agent for turn in self.turns)
        failures = Counter(turn.agent for turn in self.failed_turns)
        sent = Counter(message.sender for message in self.messages)
        entries = [
            AgentActivity(agent, turns[agent], failures[agent], sent[agent])
            for agent in self.agents
        ]
        return sorted(entries, key=lambda entry: (-entry.turns, -entry.messages))

    @property
    def busiest_agent(self) -> AgentActivity | None:
        """The first entry of `activity`, or None if no agent has taken a turn."""
        return self.activity[0] if self.turns else None

    @cached_property
    def scores(self) -> list[AuthorScore]:
        """The final `reputations` by author, lowest first."""
        by_author: dict[str, dict[str, float]] = defaultdict(dict)
        for entry in self.reputations:
            by_author[entry.author][entry.cluster] = entry.score
        entries = [
            AuthorScore(author, min(scores.values()), max(scores.values()), [*scores])
            for author, scores in by_author.items()
        ]
        return sorted(entries, key=lambda entry: (entry.lowest, entry.author))

    @cached_property
    def _answer_times_s(self) -> dict[str | None, int]:
        """The time of the first answer to each message, by the id of that message."""
        times_s: dict[str | None, int] = {}
        for reply in self.messages:
            if reply.kind == "answer" or (reply.kind == "note" and not reply.is_automatic):
                times_s.setdefault(reply.re, reply.time_s)
        return times_s

    def to_json(self) -> dict[str, Any]:
        """Return all fields and totals, with the ids of the unanswered questions."""
        return asdict(self, dict_factory=_keep_repeatable) | {
            "cost_usd": self.cost_usd,
            "used_budget_usd": self.used_budget_usd,
            "failed_turns": len(self.failed_turns),
            "unanswered_questions": [question.id for question in self.unanswered_questions],
            "answer_delay": self.answer_delay and asdict(self.answer_delay),
            "busiest_agent": self.busiest_agent and asdict(self.busiest_agent),
            "scores": [asdict(entry) for entry in self.scores],
        }


@dataclass(frozen=True)
class ExpectationRate:
    """The results of one expectation in several runs.

    Attributes:
        rate: The fraction of the runs in which it has passed, from 0 to 1.
        failed_seeds: The seeds with which it has failed.
        unchecked_seeds: Those with which it could not be checked.
    """

    text: str
    rate: float
    failed_seeds: Sequence[int]
    unchecked_seeds: Sequence[int]


@dataclass(frozen=True)
class SimulationSeries:
    """The `runs` of one scenario with several seeds.

    Attributes:
        skipped_seeds: The seeds that were not run, because the last run has stopped early.
    """

    runs: Sequence[SimulationResult]
    skipped_seeds: Sequence[int] = ()

    @property
    def failed_runs(self) -> list[SimulationResult]:
        """The runs that have an unmet expectation or have stopped early."""
        return [run for run in self.runs if run.unmet_expectations or run.stop_reason]

    @property
    def total_cost_usd(self) -> float:
        """The known cost of all runs, in dollars."""
        return round(sum(run.cost_usd for run in self.runs), 6)

    @property
    def rates(self) -> list[ExpectationRate]:
        """The rate of each expectation."""
        rates = []
        for results in zip(*(run.expectations for run in self.runs), strict=True):
            seeds: dict[ExpectationOutcome, list[int]] = defaultdict(list)
            for run, result in zip(self.runs, results, strict=True):
                seeds[result.outcome].append(run.seed)
            rate = len(seeds["passed"]) / len(results)
            rates.append(
                ExpectationRate(results[0].text, rate, seeds["failed"], seeds["not checked"])
            )
        return rates

    def to_json(self) -> dict[str, Any]:
        """Return the seeds, those of the failed runs, the rates and the cost."""
        return {
            "seeds": [run.seed for run in self.runs],
            "failed_seeds": [run.seed for run in self.failed_runs],
            "skipped_seeds": [*self.skipped_seeds],
            "total_cost_usd": self.total_cost_usd,
            "rates": [asdict(rate) for rate in self.rates],
        }


def _keep_repeatable(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    return {name: value for name, value in pairs if name != "cpu_s"}
