"""Plots are drawn where matplotlib is installed, and what is missing is told before a run."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from peer.simulation import plots
from peer.simulation.plan import Plan
from soma_protocol.errors import UsageError
from tests.simulation.fakes import make_result, make_scenario, make_violation


@pytest.mark.parametrize("kind", ["png", "svg", "pdf"])
def test_a_run_is_drawn(kind: str, tmp_path: Path) -> None:
    pytest.importorskip("matplotlib")
    outcome = make_result(
        Plan(make_scenario(), 3), ["core:2:kill", "scout:3:torn"], [make_violation(4)]
    )
    path = str(tmp_path / f"run.{kind}")
    plots.validate_plot_path(path)
    plots.plot_result(outcome, path)
    assert Path(path).stat().st_size > 5_000


def test_what_cannot_be_written_is_told(tmp_path: Path) -> None:
    pytest.importorskip("matplotlib")
    for path, words in (("run.doc", "end it in"), ("no/run.png", "does not exist")):
        with pytest.raises(UsageError, match=words):
            plots.validate_plot_path(str(tmp_path / path))


def test_a_missing_extra_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "matplotlib.backend_bases", None)
    with pytest.raises(UsageError, match=r"soma-network\[plot\]"):
        plots.validate_plot_path("run.png")
