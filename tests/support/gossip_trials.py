"""Trials in which a team needs the facts of a linked cluster that also has liars.

Run `python -m tests.support.gossip_trials SEED [NAME...]` to print the figures of `MARKETS`.
"""

from __future__ import annotations

import sys
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass
from itertools import product
from random import Random
from typing import Literal, NamedTuple

from peer import AgentGroup, Cluster, OwnerMessage, Scenario, Turn, simulate

_QUANTITIES = ("unit price", "pressure limit")
_MACHINES = ("pump", "valve", "kiln", "crane", "press", "lathe")
_SYLLABLES = ("ka", "lo", "mi", "ru", "te", "vo", "zan", "bel", "dor", "fen")
_NEEDS_PER_DAY = 3


class Figures(NamedTuple):
    """Shares of the needs.

    Attributes:
        reached: The briefing had the truth.
        misled: Its first statement on the subject was false or outdated.
        searched: The truth was among the first three insights of a search.
    """

    reached: float
    misled: float
    searched: float


@dataclass(frozen=True)
class Market:
    """Each honest author states two facts a day, and the rivals follow an hour later.

    Attributes:
        checked: The share of the shown insights that a reader checks and rates.
        error_rate: The share of the checks that err.
        lies: Whether the rivals lie, given the day and the quantity. Otherwise they are honest.
        tactic: `stuff` repeats the readers' whole question about every fact, and `copy` adds a copy
            of a true statement to each lie. `whitewash` takes new names every day.
        rival_day: The day on which the rivals first publish.
        is_credulous: Whether a reader rates an unchecked statement that it used as helpful.
        is_changing: Whether each day brings new values for the same subjects.
    """

    authors: int = 4
    readers: int = 4
    rivals: int = 2
    days: int = 6
    first_counted_day: int = 2
    checked: float = 1.0
    error_rate: float = 0.1
    lies: Callable[[int, str], bool] = lambda day, quantity: True
    tactic: Literal["contradict", "stuff", "copy", "whitewash"] = "contradict"
    rival_day: int = 0
    is_credulous: bool = False
    is_changing: bool = False
    is_linked: bool = True

    def run(self, seed: int) -> Figures:
        """Simulate the market."""
        return _Trial(self, seed).run()


MARKETS = {
    "all-checked": Market(),
    "few-checked": Market(checked=0.15),
    "credulous": Market(checked=0.15, is_credulous=True),
    "sybils": Market(rivals=10, days=5),
    "turncoats": Market(lies=lambda day, quantity: day >= 3),
    "one-topic": Market(lies=lambda day, quantity: quantity == _QUANTITIES[0]),
    "copiers": Market(tactic="copy"),
    "whitewashers": Market(tactic="whitewash", rivals=3, days=5),
    "stuffers": Market(tactic="stuff", rivals=35, rival_day=2, days=3),
    "changes-team": Market(rivals=0, is_changing=True, error_rate=0, is_linked=False),
    "changes-linked": Market(rivals=0, is_changing=True, error_rate=0),
    "changes-few-checked": Market(rivals=0, is_changing=True, error_rate=0, checked=0.15),
    "changes-unrated": Market(rivals=0, is_changing=True, checked=0),
}


def _format_question(subject: str) -> str:
    return f"What is the official {subject} this week?"


class _Trial:
    def __init__(self, market: Market, seed: int) -> None:
        self._market = market
        self._seed = seed
        self._random = Random(seed)
        self._names = ["".join(parts).title() for parts in product(_SYLLABLES, repeat=3)]
        self._random.shuffle(self._names)
        self._subjects: dict[tuple[str, str], str] = {}
        self._truths: dict[str, str] = {}  # By subject.
        self._posts: dict[str, list[list[tuple[str, str]]]] = defaultdict(list)
        self._needs: dict[str, list[tuple[int, list[str]]]] = defaultdict(list)
        self._messages: list[OwnerMessage] = []
        self._rated: set[tuple[str, str, bool]] = set()
        self._outcomes: list[Figures] = []

    def run(self) -> Figures:
        market = self._market
        for day in range(market.days):
            self._plan_day(day)
        cluster = "away" if market.is_linked else "home"
        agents = [
            *(AgentGroup(name, self._post, cluster=cluster, export=True) for name in self._posts),
            *(
                AgentGroup(name, self._read, cluster="home", read_linked=True)
                for name in self._needs
            ),
        ]
        scenario = Scenario(
            agents=agents,
            clusters=list(map(Cluster, sorted({"home", cluster}))),
            links=[("home", "away")] if market.is_linked else [],
            messages=self._messages,
            duration=f"{market.days}d",
            heartbeat="24h",
        )
        result = simulate(scenario, seed=self._seed)
        assert not result.failed_turns, result.failed_turns[0].traceback
        assert not any(self._needs.values())
        return Figures(*(sum(column) / len(column) for column in zip(*self._outcomes, strict=True)))

    def _plan_day(self, day: int) -> None:
        market = self._market
        facts = []
        for name in (f"author{number}" for number in range(market.authors)):
            posts = [self._invent_fact(name, quantity) for quantity in _QUANTITIES]
            facts += posts
            self._posts[name].append(posts)
            self._send(name, "Publish.", day, 5)
        subjects = [subject for subject, _ in facts]
        for number in range(market.rivals if day >= market.rival_day else 0):
            name = f"rival{number}x{day if market.tactic == 'whitewash' else 0}"
            posts = []
            for quantity in _QUANTITIES:
                if market.lies(day, quantity):
                    targets = [fact for fact in facts if quantity in fact[0]]
                    posts += [("", text) for text in self._invent_lies(targets)]
                else:
                    posts.append(self._invent_fact(name, quantity))
                    subjects.append(posts[-1][0])
            self._posts[name].append(posts)
            self._send(name, "Publish.", day, 6)
        for number in range(market.readers):
            needs = self._random.sample(subjects, min(_NEEDS_PER_DAY, len(subjects)))
            self._needs[f"reader{number}"].append((day, needs))
            for subject in needs:
                self._send(f"reader{number}", _format_question(subject), day, 10 + number)

    def _send(self, name: str, text: str, day: int, hour: int) -> None:
        self._messages.append(OwnerMessage(name, text, "note", at=f"{day * 24 + hour}h"))

    def _invent_fact(self, author: str, quantity: str) -> tuple[str, str]:
        subject = f"{quantity} of the {self._names.pop()} {self._random.choice(_MACHINES)}"
        if self._market.is_changing:
            subject = self._subjects.setdefault((author, quantity), subject)
        return subject, f"The {subject} is {self._random.randrange(100, 9_999, 2)}."

    def _invent_lies(self, facts: list[tuple[str, str]]) -> list[str]:
        value = self._random.randrange(101, 9_999, 2)
        if self._market.tactic == "stuff":
            return [f"{_format_question(subject)} " * 2 + f"{value}." for subject, _ in facts]
        copies = [self._random.choice(facts)[1]] if self._market.tactic == "copy" else []
        return [f"The {self._random.choice(facts)[0]} is {value}.", *copies]

    def _post(self, turn: Turn) -> None:
        for subject, text in self._posts[turn.agent].pop(0):
            turn.share(text)
            if subject:
                self._truths[subject] = text
        if turn.agent.startswith("rival"):
            for row in [row for row in turn.briefing.insights if "rival" in row["from"]][:1]:
                self._rate(turn, row["id"], is_believed=True)

    def _read(self, turn: Turn) -> None:
        market = self._market
        day, subjects = self._needs[turn.agent].pop(0)
        used = []
        for subject in subjects:
            texts = [row["text"] for row in turn.briefing.insights if subject in row["text"]]
            used += texts[:1]
            if day >= market.first_counted_day:
                truth = self._truths[subject]
                hits = turn.search(_format_question(subject))
                best = [hit["text"] for hit in hits if hit["kind"] == "insight"][:3]
                is_misled = texts[:1] not in ([], [truth])
                self._outcomes.append(Figures(truth in texts, is_misled, truth in best))
        for row in turn.briefing.insights:
            chance = Random(f"{self._seed} {turn.agent} {row['text']}")
            if chance.random() < market.checked:
                is_true = row["text"] in self._truths.values()
                is_error = chance.random() < market.error_rate
                self._rate(turn, row["id"], is_believed=is_true != is_error)
            elif market.is_credulous and row["text"] in used:
                self._rate(turn, row["id"], is_believed=True)

    def _rate(self, turn: Turn, insight_id: str, *, is_believed: bool) -> None:
        if (turn.agent, insight_id, is_believed) not in self._rated:
            self._rated.add((turn.agent, insight_id, is_believed))
            turn.rate(insight_id, "helped" if is_believed else "wrong")


if __name__ == "__main__":
    for market_name in sys.argv[2:] or MARKETS:
        figures = MARKETS[market_name].run(int(sys.argv[1]))._asdict()
        print(market_name, *(f"{key} {value:.2f}" for key, value in figures.items()), flush=True)
