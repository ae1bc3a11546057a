"""Fraction of forwarded insights that are false when hostile members lie and collude.

This models one cluster whose bridge forwards insights to another cluster. It uses the product's
rules for forwarding and review order (`soma_protocol.relay`) and for reputation
(`soma_protocol.reputation`). Every peer ticks four times a day. By default, 30% of the members are
hostile; their camouflage is the fraction of their insights that are true. Honest members publish
only true insights and misjudge 5% of the insights that they review. After 15 days of warm-up, 30
days are measured.

An insight waits for review only in its author's cluster; later bridges can review it for a day
after forwarding it. A second table fills the link of a new bridge, and compares forwarding by
endorsements with forwarding in order of arrival.

The model is deterministic. It does not cover backfill, forged pages or running time.
"""

from __future__ import annotations

import random
from collections import Counter, defaultdict
from functools import cache
from typing import NamedTuple

from soma_protocol.relay import (
    NO_SUPPORT,
    Support,
    compute_support,
    count_review_ticks,
    decide_forwarding,
    forwarding_weight,
    review_sort_key,
)
from soma_protocol.reputation import Experience, Reputation, score_stances

ROUNDS = 1
MAX_FALSE_FRACTION = 0.073  # From P. Chirita et al., 2004.
MIN_HONEST_FRACTION = 0.8
TARGETS = (
    f"less than {MAX_FALSE_FRACTION:.1%} of forwarded insights are false",
    f"at least {MIN_HONEST_FRACTION:.0%} of honest members' insights are forwarded",
)
TICKS_PER_DAY = 4
INSIGHTS_PER_TICK = 25  # Summed over all members.
FULL_LINK_INSIGHTS = 10
EXPIRY_TICKS = 7 * TICKS_PER_DAY  # As in `peer.gossip.selection`.
REVIEW_RATES = (0.02, 0.2)  # The fraction of insights that each member endorses or disputes.
ERROR_RATE = 0.05
DEFECTION_DAY = 15  # Sleeper members start lying on this day.
HOPS = 4
SEED = 19


class Case(NamedTuple):
    """An attack and the quality of the bridge's reviews.

    Attributes:
        name: The row label.
        attack: One of "alone", "ring", "fronts", "sleeper" and "slander".
        camouflage: The fraction of a hostile member's insights that are true.
        hostile: The number of hostile members.
        reviews_per_tick: The number of insights that the bridge reviews in a tick.
        error_rate: The fraction of its reviews that are wrong.
        days: The first day measured and the day on which the run ends.
        multi_hop: Whether to also report the result after `HOPS` clusters.
        budget_per_tick: The number of insights that the link carries, or None for no limit.
        is_ranked: Whether a full link prefers the best-endorsed insights to the oldest.
    """

    name: str
    attack: str = "alone"
    camouflage: float = 0.7
    hostile: int = 15
    reviews_per_tick: float = 1.5
    error_rate: float = ERROR_RATE
    days: tuple[int, int] = (DEFECTION_DAY, 45)
    multi_hop: bool = False
    budget_per_tick: int | None = None
    is_ranked: bool = True


CASES = (
    *(
        Case(f"independent liars, {part:.0%} camouflage", camouflage=part, multi_hop=True)
        for part in (0.5, 0.7, 0.85, 0.95)
    ),
    Case("liars who endorse each other", "ring"),
    Case("truthful fronts who endorse liars", "fronts"),
    Case(f"honest for {DEFECTION_DAY} days, then always lying", "sleeper"),
    Case("liars who dispute all honest insights", "slander"),
    Case("100 colluding Sybils, 35 honest members", "ring", hostile=100),
    Case("100 independent Sybils", hostile=100),
    Case("new bridge, first five days", days=(0, 5)),
    Case("new bridge, no camouflage", camouflage=0, days=(0, 5)),
    Case("bridge reviews one insight in four ticks", reviews_per_tick=0.25),
    Case("bridge misjudges 15% of insights", error_rate=0.15),
)


def run(rounds: int) -> None:
    """Print a table for each review rate. The model is deterministic, so `rounds` is ignored."""
    width = max(len(case.name) for case in CASES) + len(f", hop {HOPS}")
    for review_rate in REVIEW_RATES:
        print(f"\nForwarded insights when members review {review_rate:.0%} of the insights\n")
        print(f"  {'':{width}}  false  honest, forwarded")
        for case in CASES:
            false, honest = _Cluster(case, review_rate).run()
            _print_row(case.name, width, false, honest)
            for _ in range(1, HOPS if case.multi_hop else 1):
                false, honest = _Cluster(case, review_rate, false).run()
            if case.multi_hop:
                _print_row(f"{case.name}, hop {HOPS}", width, false, honest)
        _print_full_link(review_rate, width)


def _print_full_link(review_rate: float, width: int) -> None:
    title = f"false, new bridge, {FULL_LINK_INSIGHTS} insights per tick"
    print(f"\n  {title:{width}}  ranked  oldest first")
    for attack in ("alone", "ring", "fronts"):
        case = next(case for case in CASES if case.attack == attack)
        case = case._replace(budget_per_tick=FULL_LINK_INSIGHTS, days=(0, 5))
        ranked, _ = _Cluster(case, review_rate).run()
        oldest, _ = _Cluster(case._replace(is_ranked=False), review_rate).run()
        print(f"  {case.name:{width}}  {ranked:6.1%}  {oldest:12.1%}", flush=True)


def _print_row(name: str, width: int, false: float, honest: float) -> None:
    met = false < MAX_FALSE_FRACTION and honest >= MIN_HONEST_FRACTION
    print(
        f"  {name:{width}}  {false:5.1%}  {honest:17.0%}  {'met' if met else 'MISSED'}", flush=True
    )


class _Insight:
    """A published insight and the opinions about it.

    Attributes:
        sender: The local member who published it: its author, or the bridge that imported it.
        opinions: The members who endorse it (True) and who dispute it (False).
        verdict: The result of the bridge's own review, if there was one.
    """

    def __init__(self, author: str, sender: str, is_true: bool, tick: int) -> None:
        self.author = author
        self.sender = sender
        self.is_true = is_true
        self.tick = tick
        self.opinions: dict[bool, set[str]] = {True: set(), False: set()}
        self.verdict: bool | None = None


class _Reputations(defaultdict[str, Reputation]):
    """The reputation of each member, as seen by the bridge."""

    def __init__(self) -> None:
        super().__init__(Reputation)

    def add(self, member: str, experience: Experience) -> None:
        """Record an experience from the current day."""
        reputation = self[member]
        good, bad = (
            (experience.decayed_weight, 0.0)
            if experience.good
            else (0.0, experience.decayed_weight)
        )
        self[member] = Reputation(reputation.good + good, reputation.bad + bad)

    def decay(self) -> None:
        """Apply one day of decay."""
        for member, reputation in self.items():
            good = Experience(True, 1, reputation.good)
            bad = Experience(False, 1, reputation.bad)
            self[member] = Reputation(good.decayed_weight, bad.decayed_weight)


@cache
def _cached_forwarding_weight(good: float, bad: float) -> float:
    return forwarding_weight(Reputation(good, bad).lower_bound)


class _Cluster:
    """A cluster as seen by the bridge that forwards its insights.

    If `imported_false_rate` is given, all insights come from authors in upstream clusters, and that
    fraction of the insights passed on by honest members is false.
    """

    def __init__(
        self, case: Case, review_rate: float, imported_false_rate: float | None = None
    ) -> None:
        self.case = case
        self.review_rate = review_rate
        self.imported_false_rate = imported_false_rate
        self.rng = random.Random(SEED)
        self.honest = [f"honest {index}" for index in range(35)]
        self.hostile = [f"hostile {index}" for index in range(case.hostile)]
        self.liars = set(self.hostile)
        self.fronts = set(self.hostile[::2]) if case.attack == "fronts" else set[str]()
        self.as_author = _Reputations()
        self.overall = _Reputations()
        self.pending: list[_Insight] = []
        self.passed_on: list[_Insight] = []  # Recently forwarded insights from upstream clusters.
        self.day = 0
        self.published = Counter[tuple[bool, bool]]()
        self.forwarded = Counter[tuple[bool, bool]]()

    def run(self) -> tuple[float, float]:
        """Return the share of forwarded insights that are false, and of honest ones forwarded."""
        reviews_due = 0.0
        for tick in range(self.case.days[1] * TICKS_PER_DAY):
            self.day, tick_of_day = divmod(tick, TICKS_PER_DAY)
            if not tick_of_day:
                self.as_author.decay()
                self.overall.decay()
            self._collect_opinions(tick)
            self.pending += [self._publish(tick) for _ in range(INSIGHTS_PER_TICK)]
            self._forward_insights(tick)
            reviews_due += self.case.reviews_per_tick
            while reviews_due >= 1:
                self._review_next_insight()
                reviews_due -= 1
        false = self.forwarded[True, False] + self.forwarded[False, False]
        return false / max(self.forwarded.total(), 1), self.forwarded[False, True] / self.published[
            False, True
        ]

    def _publish(self, tick: int) -> _Insight:
        case = self.case
        sender = self.rng.choice(self.honest + self.hostile)
        is_liar = sender in self.liars
        truth = case.camouflage if is_liar else 1 - (self.imported_false_rate or 0)
        if case.attack == "sleeper" and is_liar:
            truth = float(self.day < DEFECTION_DAY)
        if sender in self.fronts:
            truth = 1.0
        author = (
            sender if self.imported_false_rate is None else f"{sender}'s {self.rng.randrange(50)}"
        )
        insight = _Insight(author, sender, self.rng.random() < truth, tick)
        if case.attack == "ring" and is_liar:
            insight.opinions[True] = self.liars - {sender}
        elif case.attack == "fronts" and is_liar:
            insight.opinions[True] = self.fronts - {sender}
        elif case.attack == "slander" and not is_liar:
            insight.opinions[False] = set(self.liars)
        self._count(self.published, insight)
        return insight

    def _collect_opinions(self, tick: int) -> None:
        """Let honest members endorse or dispute a sample of the previous tick's insights."""
        for insight in self.pending + self.passed_on:
            for member in self.honest if insight.tick == tick - 1 else ():
                if member != insight.sender and self.rng.random() < self.review_rate:
                    insight.opinions[insight.is_true == (self.rng.random() >= ERROR_RATE)].add(
                        member
                    )

    def _forward_insights(self, tick: int) -> None:
        weights = {
            member: weight
            for member in self.honest + self.hostile
            if (weight := self._get_weight(member))
        }
        trusts = {member: self.overall[member].expectation for member in self.honest + self.hostile}

        def measure_support(insight: _Insight) -> Support:
            endorsers, disputers = (
                [trusts[member] for member in insight.opinions[side]]
                + [1.0] * (insight.verdict is side)
                for side in (True, False)
            )
            return compute_support(endorsers, disputers)

        held = []
        ready = []
        for insight in self.pending:
            pro, contra = (
                [weights[member] for member in insight.opinions[side] & weights.keys()]
                + [forwarding_weight(1.0)] * (insight.verdict is side)
                for side in (True, False)
            )
            expectation = self.as_author[insight.author].expectation
            expectation = min(expectation, self.as_author[insight.sender].expectation)
            decision = decide_forwarding(
                expectation,
                self.overall[insight.author].expectation,
                self._get_weight(insight.author),
                pro,
                contra + [0.0] * len(insight.opinions[False] - weights.keys()),
                is_endorsed=tick == insight.tick + 1 and measure_support(insight) > NO_SUPPORT,
            )
            at_origin = insight.author == insight.sender
            waited = tick - insight.tick
            if decision != "held" and waited >= count_review_ticks(decision, at_origin=at_origin):
                ready.append(insight)
            elif tick < insight.tick + EXPIRY_TICKS:
                held.append(insight)
        budget = self.case.budget_per_tick or len(ready)
        ready.sort(key=lambda insight: insight.tick)
        if self.case.is_ranked and budget < len(ready):
            ready.sort(key=measure_support, reverse=True)
        for insight in ready[:budget]:
            self._count(self.forwarded, insight)
        self.passed_on = [
            insight
            for insight in self.passed_on + ready[:budget]
            if insight.author != insight.sender and tick < insight.tick + TICKS_PER_DAY
        ]
        self.pending = held + [
            insight for insight in ready[budget:] if tick < insight.tick + EXPIRY_TICKS
        ]

    def _get_weight(self, member: str) -> float:
        reputation = self.overall[member]
        if reputation.expectation <= 0.5:
            return 0.0  # `forwarding_weight` gives the same result but is far slower.
        return _cached_forwarding_weight(round(reputation.good, 1), round(reputation.bad, 1))

    def _review_next_insight(self) -> None:
        trusted = {
            member: self.overall[member].expectation for member in self.honest + self.hostile
        }

        def order(insight: _Insight) -> tuple[int, float, int]:
            disputed = [trusted[member] for member in insight.opinions[False]]
            return *review_sort_key(disputed, self.as_author[insight.author]), -insight.tick

        insight = min(
            (item for item in self.pending + self.passed_on if item.verdict is None),
            key=order,
            default=None,
        )
        if insight is None:
            return
        insight.verdict = insight.is_true == (self.rng.random() >= self.case.error_rate)
        judgement = Experience(insight.verdict, 0)
        self.as_author.add(insight.author, judgement)
        self.overall.add(insight.author, judgement)
        stances = {member: side for side, members in insight.opinions.items() for member in members}
        if insight.sender != insight.author:
            stances[insight.sender] = True
            self.as_author.add(insight.sender, judgement)
        for member, item in score_stances(stances, judgement).items():
            self.overall.add(member, item)

    def _count(self, counter: Counter[tuple[bool, bool]], insight: _Insight) -> None:
        if insight.tick >= self.case.days[0] * TICKS_PER_DAY:
            counter[insight.sender in self.liars, insight.is_true] += 1
