"""The benchmark of routed questions, on a small network."""

from __future__ import annotations

import pytest

pytest.importorskip("peer.extensions.memory")  # The benchmark also measures its search.

from benchmarks.questions import Pair, load_team_insights
from benchmarks.routing import measure_routing


def test_only_a_matching_question_brings_an_insight_over_full_links() -> None:
    first, second, *others = load_team_insights()[:6]
    matching = Pair(first.question, first.text)
    unrelated = Pair("Where do penguins breed?", second.text)
    texts = [insight.text for insight in (first, second, *others)]
    outcomes, _ = measure_routing((2, 1), texts, [matching, unrelated])
    assert outcomes[matching].rounds is not None
    assert outcomes[matching].is_first
    assert outcomes[matching].visits == 5
    assert outcomes[unrelated].rounds is None
