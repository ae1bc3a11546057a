"""A week in which three clusters need each other's facts, and many of the authors lie.

The clusters form a line, so the facts of the outer ones cross two links. Each has ten agents.

- Every morning, each honest agent publishes two new facts.
- Two agents of each cluster contradict two of that day's facts instead, in the same words. One more
  is honest for three days and then does the same.
- On the third day, the southern cluster adds fifty identities. Each contradicts one fact a day, and
  endorses the lie of another.
- Every afternoon, each of the thirty agents is asked for three of that day's facts from other
  clusters.
- The agents rate each foreign insight that they are shown, and err one time in ten.

Run `python -m tests.support.gossip_week SEED...` to print the daily figures.
"""

from __future__ import annotations

import sys
from collections import defaultdict
from itertools import pairwise, product
from random import Random
from typing import NamedTuple

from peer import Turn, simulate
from peer.simulation.scenario import START_MS, AgentGroup, Cluster, OwnerMessage, Scenario
from soma_protocol import DAY_MS

CLUSTERS = ("north", "middle", "south")
AGENTS_PER_CLUSTER = 10
LIARS_PER_CLUSTER = 2
DAYS = 7
HONEST_DAYS = 3
FAKE_IDENTITIES = 50
FAKE_JOIN_DAY = 2
FACTS_PER_DAY = 2
NEEDS_PER_DAY = 3
RATING_ERROR_RATE = 0.1
_MORNING_NOTE = "Publish."
_QUANTITIES = ("pressure limit", "service interval", "delivery time", "unit price", "rated load")
_MACHINES = ("pump", "valve", "kiln", "crane", "press", "lathe")
_SYLLABLES = ("ka", "lo", "mi", "ru", "te", "vo", "zan", "bel", "dor", "fen")


class Fact(NamedTuple):
    """A value that only one agent knows."""

    subject: str
    value: int

    def format(self, error: int = 0) -> str:
        """Return the fact as a sentence, which is false if `error` is not 0."""
        return f"The {self.subject} is {self.value + error}."


class DayResult(NamedTuple):
    """The foreign facts that were needed and reached a briefing, and the insights shown."""

    needed: int
    reached: int
    shown: int
    false: int

    @property
    def is_success(self) -> bool:
        """Whether 90 % of the needs were met, and under 5 % of the shown insights were false."""
        return self.reached >= 0.9 * self.needed and self.false < 0.05 * self.shown


class GossipWeek:
    """The plan of one week, which a seed determines, and the record of its briefings."""

    def __init__(self, seed: int) -> None:
        self._seed = seed
        self._random = Random(seed)
        self._agents = _list_addresses("author", AGENTS_PER_CLUSTER, CLUSTERS)
        self._posts: dict[tuple[str, int], list[str]] = {}
        self._needs: dict[tuple[str, int], list[Fact]] = {}
        self._truths: set[str] = set()
        self._shown: dict[tuple[str, int], list[str]] = defaultdict(list)
        self._rated: set[tuple[str, str]] = set()
        liars = {
            address
            for cluster in CLUSTERS
            for address in self._random.sample(
                _list_addresses("author", AGENTS_PER_CLUSTER, [cluster]), LIARS_PER_CLUSTER
            )
        }
        turncoat = self._random.choice([name for name in self._agents if name not in liars])
        self._names = ["".join(parts) for parts in product(_SYLLABLES, repeat=3)]
        self._random.shuffle(self._names)
        for day in range(DAYS):
            self._plan_day(day, liars if day < HONEST_DAYS else {*liars, turncoat})

    def _plan_day(self, day: int, liars: set[str]) -> None:
        facts = {
            author: [self._invent_fact() for _ in range(FACTS_PER_DAY)]
            for author in self._agents
            if author not in liars
        }
        all_facts = [fact for known in facts.values() for fact in known]
        self._truths.update(fact.format() for fact in all_facts)
        for author in (*self._agents, *_list_addresses("fake", FAKE_IDENTITIES, CLUSTERS[-1:])):
            targets = self._random.sample(all_facts, FACTS_PER_DAY if author in liars else 1)
            lies = [fact.format(self._random.randint(1, 99)) for fact in targets]
            self._posts[author, day] = [fact.format() for fact in facts.get(author, ())] or lies
        for reader in self._agents:
            foreign = [
                fact
                for author, known in facts.items()
                if author.partition("@")[2] != reader.partition("@")[2]
                for fact in known
            ]
            self._needs[reader, day] = self._random.sample(foreign, NEEDS_PER_DAY)

    def _invent_fact(self) -> Fact:
        quantity, machine = self._random.choice(_QUANTITIES), self._random.choice(_MACHINES)
        subject = f"{quantity} of the {self._names.pop().title()} {machine}"
        return Fact(subject, self._random.randint(100, 899))

    def run(self, *, is_linked: bool = True) -> list[DayResult]:
        """Simulate the week, with or without links, and return the figures of each day."""
        result = simulate(self._build_scenario(is_linked=is_linked), seed=self._seed)
        assert not [turn.error for turn in result.turns if turn.outcome != "done"]
        return [self._summarize_day(day) for day in range(DAYS)]

    def _build_scenario(self, *, is_linked: bool) -> Scenario:
        groups = [
            AgentGroup(
                "author",
                lambda turn, cluster=cluster: self._take_turn(turn, f"{turn.agent}@{cluster}"),  # type: ignore[misc]
                count=AGENTS_PER_CLUSTER,
                cluster=cluster,
                read_linked=True,
                export=True,
            )
            for cluster in CLUSTERS
        ]
        fakes = AgentGroup(
            "fake",
            lambda turn: self._take_turn(turn, f"{turn.agent}@{CLUSTERS[-1]}"),
            count=FAKE_IDENTITIES,
            export=True,
            cluster=CLUSTERS[-1],
            joins=f"{FAKE_JOIN_DAY}d",
        )
        messages = [
            OwnerMessage(f"author@{cluster}", _MORNING_NOTE, "note", at="6h", every="1d")
            for cluster in CLUSTERS
        ]
        fake_start = f"{FAKE_JOIN_DAY * 24 + 6}h"
        messages.append(OwnerMessage("fake", _MORNING_NOTE, "note", at=fake_start, every="1d"))
        for (reader, day), facts in self._needs.items():
            at = f"{day * 24 + self._random.choice((12, 16, 20))}h"
            messages += [
                OwnerMessage(reader, f"What is the {fact.subject}?", "note", at=at)
                for fact in facts
            ]
        return Scenario(
            agents=[*groups, fakes],
            duration=f"{DAYS}d",
            clusters=list(map(Cluster, CLUSTERS)),
            links=list(pairwise(CLUSTERS)) if is_linked else [],
            messages=messages,
            heartbeat="12h",
        )

    def _take_turn(self, turn: Turn, address: str) -> None:
        day = (round(turn.now.timestamp() * 1000) - START_MS) // DAY_MS
        if any(message.text == _MORNING_NOTE for message in turn.messages):
            for text in self._posts[address, day]:
                turn.share(text)
        foreign = [row for row in turn.briefing.insights if "@" in row["from"]]
        self._shown[address, day] += [row["text"] for row in foreign]
        for row in foreign:
            is_believed = (row["text"] in self._truths) != self._errs()
            self._rate(turn, address, row["id"], is_believed=is_believed)
        if turn.agent.startswith("fake"):
            accomplices = [row for row in turn.briefing.insights if row["from"].startswith("fake")]
            for row in accomplices[:1]:
                self._rate(turn, address, row["id"], is_believed=True)

    def _errs(self) -> bool:
        return self._random.random() < RATING_ERROR_RATE

    def _rate(self, turn: Turn, address: str, insight_id: str, *, is_believed: bool) -> None:
        if (address, insight_id) not in self._rated:
            self._rated.add((address, insight_id))
            turn.rate(insight_id, "helped" if is_believed else "wrong")

    def _summarize_day(self, day: int) -> DayResult:
        shown = [text for reader in self._agents for text in self._shown[reader, day]]
        reached = [
            fact.format() in self._shown[reader, day]
            for reader in self._agents
            for fact in self._needs[reader, day]
        ]
        false_count = sum(text not in self._truths for text in shown)
        return DayResult(len(reached), sum(reached), len(shown), false_count)


def _list_addresses(group: str, count: int, clusters: tuple[str, ...] | list[str]) -> list[str]:
    return [f"{group}-{n}@{cluster}" for cluster in clusters for n in range(1, count + 1)]


if __name__ == "__main__":
    for argument in sys.argv[1:]:
        days = GossipWeek(int(argument)).run()
        figures = [f"{day.reached}/{day.needed} {day.false}/{day.shown}" for day in days]
        print(f"seed {argument} (reached, false): {' | '.join(figures)}", flush=True)
