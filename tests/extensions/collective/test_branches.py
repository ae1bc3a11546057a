"""Tests for the division of a question's visits, and for the file of sketches."""

from __future__ import annotations

import pytest

from peer.extensions.collective.wire.branches import (
    MAX_BRANCHES,
    Branch,
    Claim,
    decode_sketches,
    encode_sketches,
    find_unreliable_branches,
    split_visits,
)
from peer.extensions.collective.wire.sketch import build_sketch
from soma_protocol.errors import RuleError

QUESTION = "why does the pump gasket leak?"
PUMPS = build_sketch(["a dry pump gasket leaks"])
KILNS = build_sketch(["the kiln cracks in frost"])


@pytest.mark.parametrize("visits", [1, 2, 18])
def test_visits_go_to_a_few_branches_and_mostly_to_the_matching_one(visits: int) -> None:
    """QUERY-2."""
    branches = {f"team{number}": Branch(KILNS) for number in range(30)} | {"lab": Branch(PUMPS)}
    routes = split_visits(QUESTION, visits, branches)
    assert sum(route.visits for route in routes.values()) == visits
    assert len(routes) <= MAX_BRANCHES
    assert routes["lab"].visits > visits / 2
    assert routes == split_visits(QUESTION, visits, dict(reversed(branches.items())))


def test_visits_that_a_small_branch_cannot_use_go_up_to_the_region() -> None:
    routes = split_visits(QUESTION, 10, {"lab": Branch(PUMPS, 1), "eu": Branch(is_parent=True)})
    assert (routes["lab"].visits, routes["eu"].visits) == (1, 9)


def test_unreliable_branch_is_asked_only_if_no_other_matches() -> None:
    """QUERY-5."""
    liar = {"liar": Branch(PUMPS, is_unreliable=True)}
    assert "liar" not in split_visits(QUESTION, 18, liar | {"lab": Branch(PUMPS, 1)})
    assert "liar" in split_visits(QUESTION, 18, liar | {"lab": Branch(KILNS, 1)})


def test_branch_is_unreliable_only_after_failing_several_askers() -> None:
    """QUERY-5."""
    ada, core = (Claim("lab", asker, 0, insight_ids=()) for asker in ("ada", "core"))
    assert not find_unreliable_branches([ada] * 100)
    assert not find_unreliable_branches([ada, core._replace(insight_ids=None)] * 4)
    assert find_unreliable_branches([ada, core] * 4) == {"lab"}
    assert not find_unreliable_branches([*[ada, core] * 4, ada._replace(insight_ids=["a"])])


def test_repeated_answer_counts_as_one_hit() -> None:
    """QUERY-5."""
    misses = [Claim("lab", asker, 0, insight_ids=()) for asker in ("ada", "core")] * 8
    hits = [Claim("lab", "accomplice", 0, insight_ids=["a"])] * 20
    assert find_unreliable_branches(misses + hits) == {"lab"}


def test_unreliable_parent_is_asked_only_if_no_other_branch_claims_the_answer() -> None:
    """QUERY-5."""
    parent = {"eu": Branch(PUMPS, is_parent=True, is_unreliable=True)}
    assert "eu" not in split_visits(QUESTION, 18, parent | {"lab": Branch(PUMPS, 1)})
    weak_match = Branch(build_sketch(["the pump is loud"]), 1)
    assert split_visits(QUESTION, 18, parent | {"lab": weak_match})["eu"].share == 0


def test_file_yields_only_valid_sketches_of_granted_links() -> None:
    """QUERY-1."""
    assert decode_sketches(encode_sketches({"lab": PUMPS, "eu": KILNS}), ["lab"]) == {"lab": PUMPS}
    for data in (
        encode_sketches({"lab": PUMPS * 20}),
        encode_sketches({"lab": b""}),
        b'{"sketches":[{"cluster":"lab","data":"AAAA"}]}',
        b'{"sketches":[{"cluster":"lab","data":"?"}]}',
        b"[",
    ):
        with pytest.raises(RuleError):
            decode_sketches(data, ["lab"])
