"""Readers get the truth first, despite liars of several kinds and facts that change."""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.support.gossip_trials import MARKETS, Figures


@pytest.mark.costly
@pytest.mark.parametrize("name", ["whitewashers", "stuffers", "changes-team"])
def test_small_market_meets_every_need(name: str) -> None:
    """REP-100, RECALL-101, RECALL-102."""
    market = MARKETS[name]
    small = replace(
        market, authors=1, readers=2, rivals=min(market.rivals, 2), days=3, error_rate=0
    )
    assert small.run(1) == Figures(reached=1, misled=0, searched=1)


@pytest.mark.slow
@pytest.mark.parametrize("name", MARKETS)
def test_market_meets_most_needs_and_rarely_misleads(name: str) -> None:
    figures = MARKETS[name].run(1)
    assert min(figures.reached, figures.searched) >= 0.9, figures
    assert figures.misled <= 0.05, figures
