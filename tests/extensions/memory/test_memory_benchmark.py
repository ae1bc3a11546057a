"""The memory benchmark counts what a session received, and its replay reaches the hooks."""

from __future__ import annotations

from pathlib import Path

import pytest

from benchmarks import memory
from peer.kernel.base.untrusted import quote_untrusted

DATA = memory.DEFAULT_DATA / "shop.toml"


@pytest.fixture
def shop() -> memory.Repository:
    return memory.load_repository(DATA)


def test_only_received_rules_count(shop: memory.Repository) -> None:
    wrapped = quote_untrusted(shop.rules["billing/AGENTS.md"].replace(" ", "\n"))
    score = memory.score_session(shop, shop.changes[1], [wrapped])
    assert memory.compute_recall([score], "standing") == 0
    assert memory.compute_recall([score], "specific") == pytest.approx(2 / 3)
    assert not score.duplicates


def test_line_that_arrives_twice_is_a_duplicate(shop: memory.Repository) -> None:
    line = shop.rules["AGENTS.md"].splitlines()[-1]
    assert len(memory.score_session(shop, shop.changes[0], [line, line]).duplicates) == 1


def test_repeats_follow_includes_and_links_above_the_used_files(shop: memory.Repository) -> None:
    outputs = list(shop.rules.values())
    assert [len(memory.find_repeats(shop, change, outputs)) for change in shop.changes] == [4, 6, 4]


def test_label_that_no_file_contains_is_refused(tmp_path: Path) -> None:
    path = tmp_path / "shop.toml"
    path.write_bytes(DATA.read_bytes().replace(b'"make ship"', b'"make sail"'))
    with pytest.raises(ValueError, match="make sail"):
        memory.load_repository(path)


@pytest.mark.integration
def test_example_rules_arrive_once_unless_the_checkout_has_them(shop: memory.Repository) -> None:
    # If all rules fitted into the start of a session, the tool hooks would have nothing to add.
    shop.rules["legacy/AGENTS.md"] = "\n".join(
        f"## Module {number}\n" + f"Module {number} is frozen. " * 40 for number in range(15)
    )
    scores = memory.replay_repository(shop)
    assert [memory.compute_recall(scores, kind) for kind in memory.MIN_RECALL] == [1, 1, 1]
    assert not [line for score in scores for line in score.duplicates + score.repeats]
