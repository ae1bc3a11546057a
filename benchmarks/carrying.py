"""Carrying: how much of what leaves a cluster is false, where many lie and act together.

A model of one cluster, whose member carries to another one by the rules of the product: what may
leave (`soma_protocol.relay`), who answers for a claim that was judged (`soma_protocol.reputation`), and which
claims are shown to be judged. Everybody ticks four times a day. Of the members 30 % are hostile;
their camouflage is the share of what they say that is true. All others say what is true, and err
in 5 % of what they look at. After 15 days the model counts for 30.

Rules: nothing here is chance but what the seed says. Not here: budgets, forged pages, time.
"""

from __future__ import annotations

import random
from collections import Counter, defaultdict
from functools import cache
from typing import NamedTuple

from soma_protocol.relay import decide_forwarding, forwarding_weight, review_sort_key
from soma_protocol.reputation import Experience, Reputation, score_stances

ROUNDS = 1
FALSE_MAX = 0.073
HONEST_MIN = 0.8  # the first: P. Chirita and others 2004
TARGETS = (
    f"false claims are less than {FALSE_MAX:.1%} of what is carried",
    f"of what honest members say at least {HONEST_MIN:.0%} is carried",
)
TICKS_A_DAY = 4
CLAIMS = 25  # a tick, of all members together
WAIT = 2
KEPT = 7 * TICKS_A_DAY  # ticks: `peer.gossip.forward`
LOOKS = (0.02, 0.2)  # at what part of what they read members say what they think of it
ERRORS = 0.05
TURNED = 15  # the day on which those who were good become bad
LEVELS = 4
SEED = 19


class Case(NamedTuple):
    """Who lies how, and how well the member who carries judges."""

    name: str
    attack: str = "alone"
    camouflage: float = 0.7
    hostile: int = 15
    judged: float = 1.5  # claims a tick
    errors: float = ERRORS
    days: tuple[int, int] = (TURNED, 45)  # that count
    levels: bool = False


CASES = (
    *(
        Case(f"each lies alone, {part:.0%} camouflage", camouflage=part, levels=True)
        for part in (0.5, 0.7, 0.85, 0.95)
    ),
    Case("a ring that vouches for itself", "ring"),
    Case("clean faces that vouch for liars", "faces"),
    Case(f"good for {TURNED} days, then always bad", "turning"),
    Case("slander of all that is honest", "slander"),
    Case("100 Sybils in a ring beside 35 honest", "ring", hostile=100),
    Case("100 Sybils, each alone", hostile=100),
    Case("a new bridge, its first five days", days=(0, 5)),
    Case("the same, and liars always lie", camouflage=0, days=(0, 5)),
    Case("a bridge that judges every fourth tick", judged=0.25),
    Case("a bridge that errs in 15 %", errors=0.15),
)


def run(rounds: int) -> None:
    """Print a table for each diligence; `rounds` changes nothing, for nothing here is chance."""
    width = max(len(case.name) for case in CASES) + len(f", level {LEVELS}")
    for looks in LOOKS:
        print(f"\nWhat is carried where members judge {looks:.0%} of what they read\n")
        print(f"  {'':{width}}  false  honest that leave")
        for case in CASES:
            false, honest = _Cluster(case, looks).run()
            _row(case.name, width, false, honest)
            for _ in range(1, LEVELS if case.levels else 1):
                false, honest = _Cluster(case, looks, false).run()
            if case.levels:
                _row(f"{case.name}, level {LEVELS}", width, false, honest)


def _row(name: str, width: int, false: float, honest: float) -> None:
    met = false < FALSE_MAX and honest >= HONEST_MIN
    print(
        f"  {name:{width}}  {false:5.1%}  {honest:17.0%}  {'met' if met else 'MISSED'}", flush=True
    )


class _Claim:
    """What somebody said; `by` is the member from whom it is here: its author, or its carrier."""

    def __init__(self, author: str, by: str, is_true: bool, tick: int) -> None:
        self.author = author
        self.by = by
        self.is_true = is_true
        self.tick = tick
        self.said: dict[bool, set[str]] = {True: set(), False: set()}  # who is for and against it
        self.mine: bool | None = None


class _Reputations(defaultdict[str, Reputation]):
    """What the member who carries makes of everybody, by what it experienced with each."""

    def __init__(self) -> None:
        super().__init__(Reputation)

    def add(self, who: str, one: Experience) -> None:
        """One more experience, of today."""
        known = self[who]
        good, bad = (one.decayed_weight, 0.0) if one.good else (0.0, one.decayed_weight)
        self[who] = Reputation(known.good + good, known.bad + bad)

    def fade(self) -> None:
        """A day goes by."""
        for who, known in self.items():
            good = Experience(True, 1, known.good)
            bad = Experience(False, 1, known.bad)
            self[who] = Reputation(good.decayed_weight, bad.decayed_weight)


@cache
def _weight(good: float, bad: float) -> float:
    return forwarding_weight(Reputation(good, bad).lower_bound)


class _Cluster:
    """A cluster, seen by the member who carries from it.

    `imported`: the part of what honest members say that is false, since they carried it from below;
    there everything has an author of another cluster.
    """

    def __init__(self, case: Case, looks: float, imported: float | None = None) -> None:
        self.case = case
        self.looks = looks
        self.imported = imported
        self.dice = random.Random(SEED)
        self.honest = [f"honest {n}" for n in range(35)]
        self.hostile = [f"hostile {n}" for n in range(case.hostile)]
        self.liars = set(self.hostile)
        self.faces = set(self.hostile[::2]) if case.attack == "faces" else set[str]()
        self.as_author = _Reputations()
        self.all = _Reputations()
        self.waiting: list[_Claim] = []
        self.day = 0
        self.made = Counter[tuple[bool, bool]]()
        self.left = Counter[tuple[bool, bool]]()

    def run(self) -> tuple[float, float]:
        """The part of what was carried that is false, and of what honest members say that left."""
        owed = 0.0
        for tick in range(self.case.days[1] * TICKS_A_DAY):
            self.day, part = divmod(tick, TICKS_A_DAY)
            if not part:
                self.as_author.fade()
                self.all.fade()
            self._look(tick)
            self.waiting += [self._publish(tick) for _ in range(CLAIMS)]
            self._carry(tick)
            owed += self.case.judged
            while owed >= 1:
                self._judge()
                owed -= 1
        false = self.left[True, False] + self.left[False, False]
        return false / max(self.left.total(), 1), self.left[False, True] / self.made[False, True]

    def _publish(self, tick: int) -> _Claim:
        case = self.case
        by = self.dice.choice(self.honest + self.hostile)
        is_liar = by in self.liars
        truth = case.camouflage if is_liar else 1 - (self.imported or 0)
        if case.attack == "turning" and is_liar:
            truth = float(self.day < TURNED)
        if by in self.faces:
            truth = 1.0
        author = by if self.imported is None else f"{by}'s {self.dice.randrange(50)}"
        claim = _Claim(author, by, self.dice.random() < truth, tick)
        if case.attack == "ring" and is_liar:
            claim.said[True] = self.liars - {by}
        elif case.attack == "faces" and is_liar:
            claim.said[True] = self.faces - {by}
        elif case.attack == "slander" and not is_liar:
            claim.said[False] = set(self.liars)
        self._count(self.made, claim)
        return claim

    def _look(self, tick: int) -> None:
        """Honest members say what they think of some of what they read in this tick."""
        for claim in self.waiting:
            for who in self.honest if claim.tick == tick - 1 else ():
                if who != claim.by and self.dice.random() < self.looks:
                    claim.said[claim.is_true == (self.dice.random() >= ERRORS)].add(who)

    def _carry(self, tick: int) -> None:
        weights = {who: worth for who in self.honest + self.hostile if (worth := self._weigh(who))}
        held = []
        for claim in self.waiting:
            pro, contra = (
                [weights[who] for who in claim.said[side] & weights.keys()]
                + [forwarding_weight(1.0)] * (claim.mine is side)
                for side in (True, False)
            )
            expectation = self.as_author[claim.author].expectation
            expectation = min(expectation, self.as_author[claim.by].expectation)
            found = decide_forwarding(
                expectation,
                self.all[claim.author].expectation,
                self._weigh(claim.author),
                pro,
                contra,
            )
            if found == "now" or (found == "later" and tick >= claim.tick + WAIT):
                self._count(self.left, claim)
            elif tick < claim.tick + KEPT:
                held.append(claim)
        self.waiting = held

    def _weigh(self, who: str) -> float:
        known = self.all[who]
        if known.expectation <= 0.5:
            return 0.0  # as `weight` says, in a thousandth of the time
        return _weight(round(known.good, 1), round(known.bad, 1))

    def _judge(self) -> None:
        trusted = {who: self.all[who].expectation for who in self.honest + self.hostile}

        def order(claim: _Claim) -> tuple[int, float, int]:
            disputed = [trusted[who] for who in claim.said[False]]
            return *review_sort_key(disputed, self.as_author[claim.author]), -claim.tick

        claim = min((one for one in self.waiting if one.mine is None), key=order, default=None)
        if claim is None:
            return
        claim.mine = claim.is_true == (self.dice.random() >= self.case.errors)
        judgement = Experience(claim.mine, 0)
        self.as_author.add(claim.author, judgement)
        self.all.add(claim.author, judgement)
        stances = {who: side for side, several in claim.said.items() for who in several}
        if claim.by != claim.author:
            stances[claim.by] = True
            self.as_author.add(claim.by, judgement)
        for who, one in score_stances(stances, judgement).items():
            self.all.add(who, one)

    def _count(self, where: Counter[tuple[bool, bool]], claim: _Claim) -> None:
        if claim.tick >= self.case.days[0] * TICKS_A_DAY:
            where[claim.by in self.liars, claim.is_true] += 1
