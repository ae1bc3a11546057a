"""The `Evidence` record, and the limits on how much one source of evidence can weigh.

Every function here is pure. `peer.knowledge.reputation.scores` reads the evidence from the home.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping

from soma_protocol.records import record, replace
from soma_protocol.relay import cluster_of
from soma_protocol.reputation import (
    MAX_REPORT_WEIGHT,
    Experience,
    Reputation,
    compute_reputation,
)

MAX_FEEDBACK_WEIGHT = 4.0  # For the local agents' feedback on one author.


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
    if sum(entry.weight for entry in entries) <= max_weight:
        return entries
    total = sum(entry.remaining_weight for entry in entries)
    if total <= max_weight:
        return entries
    return [replace(entry, weight=entry.weight * max_weight / total) for entry in entries]


def weigh_ratings(
    ratings: Mapping[str, list[Evidence]], local_address: str
) -> dict[str, list[Evidence]]:
    """Let each rated item count once (REP-100), and limit each witness's influence (REP-8).

    The ratings of one item share the weight 1. Another peer's ratings of one author weigh at most
    `MAX_REPORT_WEIGHT`. If it is the only critic of n teammates, its disputes of them are also
    divided by n, so disputing everything achieves less than disputing selectively.

    Args:
        ratings: The opinions of all but the local user, by the address of the rated author.
        local_address: The local peer, whose agents have the limit `MAX_FEEDBACK_WEIGHT`.

    Returns:
        The opinions with their final weights, by the address of the rated author.
    """
    by_pair: dict[tuple[str, str], list[Evidence]] = defaultdict(list)
    weighted: dict[str, list[Evidence]] = defaultdict(list)
    for author, entries in ratings.items():
        raters = Counter(entry.subject for entry in entries if entry.counts)
        for entry in entries:
            count = raters[entry.subject]
            share = replace(entry, weight=1 / count) if count > 1 else entry
            by_pair[author, entry.witness].append(share)
    critics: dict[str, list[str]] = defaultdict(list)
    for (author, witness), entries in by_pair.items():
        if cluster_of(author) == cluster_of(witness) and _is_negative(entries):
            critics[author].append(witness)
    lone_criticisms = Counter(names[0] for names in critics.values() if len(names) == 1)
    for (author, witness), entries in by_pair.items():
        if witness == local_address:
            weighted[author] += cap_evidence(entries, MAX_FEEDBACK_WEIGHT)
            continue
        divisor = lone_criticisms[witness] if author in critics else 1
        weighted[author] += [
            entry if entry.good or divisor < 2 else replace(entry, weight=entry.weight / divisor)
            for entry in cap_evidence(entries, MAX_REPORT_WEIGHT)
        ]
    return weighted


def _is_negative(entries: Iterable[Evidence]) -> bool:
    reputation = sum_evidence(entries)
    return reputation.bad > reputation.good
