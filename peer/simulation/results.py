"""The output of `simulate`. Names are `NAME@CLUSTER`, and times are seconds from the start."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field
from typing import Any, Literal


@dataclass(frozen=True)
class SimulatedTurn:
    """One turn of an agent.

    Attributes:
        causes: The kind of each cause, such as `message` or `schedule`.
        summary: The summary, or else the function's return value.
        error: The reason for a failure, in one line.
        traceback: The traceback, if the function raised an exception.
    """

    agent: str
    time_s: int
    causes: Sequence[str]
    outcome: Literal["done", "failed"]
    summary: str
    error: str
    traceback: str


@dataclass(frozen=True)
class SimulatedMessage:
    """A note, question, answer or alert that an agent or an owner has sent.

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
            `agent`, `bridge` and `owner`.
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

    @property
    def cost_usd(self) -> float:
        """The known cost of all engines, in dollars."""
        return round(sum(entry.cost_usd for entry in self.costs), 6)

    @property
    def used_budget_usd(self) -> float:
        """The part of the budget that is used up, which includes usage without a price."""
        return round(self.cost_usd + sum(entry.charge_usd for entry in self.costs), 6)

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
        answered_ids = {
            reply.re
            for reply in self.messages
            if reply.kind == "answer" or (reply.kind == "note" and not reply.is_automatic)
        }
        return [question for question in self.questions if question.id not in answered_ids]

    def to_json(self) -> dict[str, Any]:
        """Return all fields and totals, with the ids of the unanswered questions."""
        return asdict(self, dict_factory=_keep_repeatable) | {
            "cost_usd": self.cost_usd,
            "used_budget_usd": self.used_budget_usd,
            "failed_turns": len(self.failed_turns),
            "unanswered_questions": [question.id for question in self.unanswered_questions],
        }


def _keep_repeatable(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    return {name: value for name, value in pairs if name != "cpu_s"}
