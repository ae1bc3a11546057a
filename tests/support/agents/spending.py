"""A shop with a goal, whose agent's turns have a cost."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from peer import Turn
from tests.support import homes
from tests.support.moves import Shop, open_shop

GROUPINGS = ("project", "goal", "peer", "model")


@pytest.fixture
def shop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Shop]:
    with open_shop(tmp_path, monkeypatch) as opened:
        opened.laptop("charter", "goal", "add", "grow", "Reach 1,000 subscribers.")
        yield opened


def work(turn: Turn) -> str:
    homes.charge_last_turn(turn.peer.local, "api small", 100, 210_000)
    return "Done."


def get_costs(machine, by):
    groups = machine("status", "spend", "--by", by, "--json").json["groups"]
    return {row[by].partition("@")[0]: (row["cost"], row["unpriced_runs"]) for row in groups}
