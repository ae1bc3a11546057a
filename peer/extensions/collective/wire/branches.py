"""Rules for routing a question between clusters, and the file in which bridges publish sketches.

A *branch* is a linked cluster with everything beyond it. A question may visit a limited number of
clusters. In each one, the remaining visits are divided among the branches whose sketches match it
best. Every bridge computes that division from the same published sketches, so no leader is needed.
"""

from __future__ import annotations

import zlib
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from hashlib import sha256
from typing import Annotated, NamedTuple

from peer.extensions.collective.wire.limits import sketches_bytes_max, summaries_max
from peer.extensions.collective.wire.sketch import (
    SKETCH_BYTES,
    find_matching_filters,
    is_in_filters,
    score_sketches,
)
from soma_protocol import canonical, wire
from soma_protocol.errors import RuleError
from soma_protocol.records import record
from soma_protocol.wire import AtMost, ClusterName

MAX_BRANCHES = 4
# These are added to a branch's share. A sketch can be out of date, and the sketch of the enclosing
# region covers the most texts, so it is the least precise.
BASE_WEIGHT = 0.02
PARENT_WEIGHT = 0.1
# A sketch claims to have the answer if one filter has this share of the question's terms.
MIN_CLAIM_COVERAGE = 0.7
MAX_CLAIM_FILTERS = 3
MISSES_PER_HIT = 8
MAX_MISSES_PER_ASKER = 4  # One asker's unanswerable questions cannot discredit a branch.


class Branch(NamedTuple):
    """A linked cluster with everything beyond it.

    Attributes:
        sketch: The sketch of its insights, or None if there is no usable one.
        clusters: The number of its clusters, or 0 if that is unknown.
        is_parent: Whether it is a region that contains the local cluster.
        is_unreliable: Whether it has no credible bridge, or has met too few of its claims.
    """

    sketch: bytes | None = None
    clusters: int = 0
    is_parent: bool = False
    is_unreliable: bool = False


class Route(NamedTuple):
    """The clusters that a question may visit in a branch, and that branch's share of evidence."""

    visits: int = 0
    share: float = 0.0


class Claim(NamedTuple):
    """A branch's claim to have the answer to a question.

    Attributes:
        asker: The member that asked, or the bridge that brought the question.
        day: The home's age in days when the question was routed.
        filters: The matching filters as (index, hexadecimal bits), until the claim is due.
        insight_ids: The insights that the branch delivered, or None until the claim is due.
        is_refuted: Whether one of those insights was disputed.
    """

    branch: str
    asker: str
    day: int
    filters: Sequence[tuple[int, str]] = ()
    insight_ids: Sequence[str] | None = None
    is_refuted: bool = False

    def covers(self, text: str) -> bool:
        """Return whether a text was in the sketch, unlike one made up to fit the question."""
        return is_in_filters(text, {index: int(bits, 16) for index, bits in self.filters})


def list_claim_filters(question: str, sketch: bytes) -> list[tuple[int, str]]:
    """Return the value of `Claim.filters`, which is empty if a sketch claims no answer."""
    filters = find_matching_filters(question, sketch, MIN_CLAIM_COVERAGE)
    return [(index, f"{filters[index]:x}") for index in list(filters)[:MAX_CLAIM_FILTERS]]


def split_visits(question: str, visits: int, branches: Mapping[str, Branch]) -> dict[str, Route]:
    """Divide a question's visits among the best branches, by the D'Hondt method (QUERY-2).

    Args:
        question: The question's text.
        visits: The number of further clusters that it may reach.
        branches: The branches that it did not come from, by linked cluster.

    Returns:
        The routes of the branches that get at least one visit.
    """
    sketches = {
        name: branch.sketch
        for name, branch in sorted(branches.items())
        if branch.sketch and not branch.is_unreliable
    }
    shares = score_sketches(question, sketches) if sketches and visits > 0 else {}

    def is_excluded(branch: Branch) -> bool:
        if branch.is_unreliable and branch.is_parent:
            # It is the only way to the rest of the network, so a weak match does not replace it.
            return any(list_claim_filters(question, sketch) for sketch in sketches.values())
        return branch.is_unreliable and any(shares.values())

    weights = {
        name: shares.get(name, 0.0) + (PARENT_WEIGHT if branch.is_parent else BASE_WEIGHT)
        for name, branch in branches.items()
        if not is_excluded(branch)
    }

    def get_sort_key(name: str) -> tuple[float, bool, bytes]:
        tiebreak = sha256(f"{name} {question}".encode()).digest()
        return -weights[name], branches[name].is_unreliable, tiebreak

    best = sorted(weights, key=get_sort_key)[:MAX_BRANCHES]
    counts = Counter[str]()
    for _ in range(visits if best else 0):
        unfilled = [name for name in best if counts[name] < (branches[name].clusters or visits)]
        # Spare visits are passed on too, because a branch may have clusters without a summary.
        counts[max(unfilled or best, key=lambda name: weights[name] / (counts[name] + 1))] += 1
    return {name: Route(count, shares.get(name, 0.0)) for name, count in counts.items()}


def find_unreliable_branches(claims: Iterable[Claim]) -> set[str]:
    """Return the branches that have met too few of their claims (QUERY-5).

    A refuted claim cancels a hit. Repeating a question, or its answer, earns no further hit.
    """
    hits = defaultdict[str, set[str]](set)
    misses: dict[str, Counter[str]] = defaultdict(Counter)
    for claim in claims:
        if claim.is_refuted:
            misses[claim.branch][claim.asker] += MISSES_PER_HIT
        elif claim.insight_ids:
            hits[claim.branch].add(min(claim.insight_ids))
        elif claim.insight_ids is not None:
            misses[claim.branch][claim.asker] += 1
    return {
        branch
        for branch, by_asker in misses.items()
        if by_asker.total() >= MISSES_PER_HIT * (len(hits[branch]) + 1)
        and sum(min(count, MAX_MISSES_PER_ASKER) for count in by_asker.values()) >= MISSES_PER_HIT
    }


@record(kw_only=True)
class BranchSketch:
    """The sketch of the branch that starts at `cluster`, compressed with zlib, in base64url."""

    cluster: ClusterName
    data: str


@record(kw_only=True)
class SketchFile:
    """The sketches of one bridge's links."""

    sketches: Annotated[tuple[BranchSketch, ...], AtMost(summaries_max)]


def encode_sketches(sketches: Mapping[str, bytes]) -> bytes:
    """Encode as many of a bridge's sketches as the limits allow, given by linked cluster."""
    entries = []
    free_bytes = sketches_bytes_max - len('{"sketches":[]}')
    for cluster, sketch in sorted(sketches.items())[:summaries_max]:
        entry = {"cluster": cluster, "data": canonical.encode_base64(zlib.compress(sketch))}
        free_bytes -= len(canonical.encode_unchecked(entry)) + 1
        if free_bytes >= 0:
            entries.append(entry)
    return canonical.encode_unchecked({"sketches": entries})


def decode_sketches(data: bytes, links: Collection[str]) -> dict[str, bytes]:
    """Return the sketches in a bridge's file by cluster, for the links that the roster grants it.

    Raises:
        RuleError: The file is malformed, or a sketch has the wrong size (QUERY-1).
    """
    sketches = {}
    for entry in wire.validate(SketchFile, data, "QUERY-1").sketches:
        if entry.cluster in links and entry.cluster not in sketches:
            try:
                compressed = canonical.decode_base64(entry.data)
                sketch = zlib.decompressobj().decompress(compressed, SKETCH_BYTES + 1)
            except (ValueError, zlib.error) as error:
                raise RuleError("QUERY-1", "a digest of words cannot be decoded") from error
            if len(sketch) != SKETCH_BYTES:
                raise RuleError("QUERY-1", "a digest of words has the wrong size")
            sketches[entry.cluster] = sketch
    return sketches
