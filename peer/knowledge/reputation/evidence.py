"""The `Evidence` record, and the limits on how much one source of evidence can weigh.

Every function here is pure. `peer.knowledge.reputation.scores` reads the evidence from the home.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping

from soma_protocol.records import record, replace
from soma_protocol.reputation import (
    MAX_REPORT_WEIGHT,
    Experience,
    Reputation,
    compute_reputation,
)

DISPUTE_SHARE = 3.0


@record
class Evidence:
    """An opinion, a result of work or a proof of misbehaviour that bears on a peer's reputation.

    Attributes:
        kind: The type of opinion, result or proof.
        good: Whether it is in the peer's favour.
        witness: The full address of the peer that gave the opinion.
        item: The id of the opinion, or None for a result or a proof.
        subject: The id of the rated item or work, or the key that a proof is about.
        age_days: The age of the evidence.
        ignored_reason: Why it does not count, or empty if it counts.
        weight: Its weight before decay; one experience weighs 1.
    """

    kind: str
    good: bool
    witness: str
    item: str | None
    subject: str
    age_days: int
    ignored_reason: str = ""
    weight: float = 1.0

    @property
    def counts(self) -> bool:
        """Whether this evidence affects the reputation score."""
        return not self.ignored_reason

    @property
    def remaining_weight(self) -> float:
        """The weight after decay with age, or 0 if the evidence does not count."""
        return self.experience.decayed_weight if self.counts else 0.0

    @property
    def experience(self) -> Experience:
        """This evidence as an input for `compute_reputation`."""
        return Experience(self.good, self.age_days, self.weight)


def sum_evidence(entries: Iterable[Evidence]) -> Reputation:
    """Return the reputation that follows from the entries that count."""
    return compute_reputation(entry.experience for entry in entries if entry.counts)


def cap_evidence(entries: list[Evidence], max_weight: float) -> list[Evidence]:
    """Scale entries down to a total remaining weight, keeping the ratio of good to bad."""
    total = sum(entry.remaining_weight for entry in entries)
    if total <= max_weight:
        return entries
    return [replace(entry, weight=entry.weight * max_weight / total) for entry in entries]


def cap_opinions(entries: list[Evidence], max_weight: float) -> list[Evidence]:
    """Scale one peer's opinions on one author down to at most a total remaining weight.

    A dispute gets `DISPUTE_SHARE` times the share of an endorsement, so that an author cannot hide
    false insights among a few true ones.
    """
    totals = sum_evidence(entries)
    demand = totals.good + DISPUTE_SHARE * totals.bad
    if demand <= max_weight:
        return entries
    good_scale = max_weight / demand
    bad_scale = min(DISPUTE_SHARE * good_scale, 1.0)
    return [
        replace(entry, weight=entry.weight * (good_scale if entry.good else bad_scale))
        for entry in entries
    ]


def weigh_reports(
    reports: Mapping[str, list[Evidence]], first_hand: Mapping[str, list[Evidence]]
) -> dict[str, list[Evidence]]:
    """Limit the influence of each peer whose opinions the local peer has read (REP-8).

    One witness's reports on one author weigh at most `MAX_REPORT_WEIGHT`. If a witness is the only
    critic of n authors, its disputes are also divided by n, so disputing everything achieves less
    than disputing selectively.

    Args:
        reports: Other peers' opinions, by the address of the rated author.
        first_hand: The local peer's own evidence, likewise.

    Returns:
        The reports with their final weights, by the address of the rated author.
    """
    by_pair: dict[tuple[str, str], list[Evidence]] = defaultdict(list)
    for author, entries in reports.items():
        for entry in entries:
            by_pair[author, entry.witness].append(entry)
    critics: dict[str, list[str]] = defaultdict(list)
    for (author, witness), entries in by_pair.items():
        if _is_negative(entries):
            critics[author].append(witness)
    lone_criticisms = Counter(
        witnesses[0]
        for author, witnesses in critics.items()
        if len(witnesses) == 1 and not _is_negative(first_hand.get(author, ()))
    )
    weighted: dict[str, list[Evidence]] = defaultdict(list)
    for (author, witness), entries in by_pair.items():
        divisor = max(lone_criticisms[witness], 1)
        weighted[author] += [
            entry if entry.good else replace(entry, weight=entry.weight / divisor)
            for entry in cap_opinions(entries, MAX_REPORT_WEIGHT)
        ]
    return weighted


def _is_negative(entries: Iterable[Evidence]) -> bool:
    reputation = sum_evidence(entries)
    return reputation.bad > reputation.good
