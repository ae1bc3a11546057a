"""Tests for plotting a simulation run and for validating the plot path beforehand."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from peer.simulation import plots
from peer.simulation.plan import Plan
from peer.simulation.spread import Coverage
from soma_protocol.errors import UsageError
from tests.simulation.tools.fakes import make_result, make_scenario, make_violation


@pytest.mark.integration
@pytest.mark.parametrize("extension", ["png", "svg", "pdf"])
def test_simulation_result_is_plotted_in_each_image_format(extension: str, tmp_path: Path) -> None:
    pytest.importorskip("matplotlib")
    result = make_result(
        Plan(make_scenario(), 3), ["core:2:kill", "scout:3:torn"], [make_violation(4)]
    )
    path = str(tmp_path / f"run.{extension}")
    plots.validate_plot_path(path)
    plots.plot_result(result, path)
    assert Path(path).stat().st_size > 5_000


@pytest.mark.integration
def test_coverage_plot_labels_the_measured_and_predicted_curves(tmp_path: Path) -> None:
    pytest.importorskip("matplotlib")
    path = tmp_path / "spread.svg"
    plots.plot_coverage({"heading": ([Coverage((0, 0.5, 1))], Coverage((0, 1)))}, str(path))
    assert all(label in path.read_text() for label in ("heading", "measured", "predicted"))


@pytest.mark.integration
def test_plot_path_with_bad_extension_or_missing_folder_is_rejected(tmp_path: Path) -> None:
    pytest.importorskip("matplotlib")
    for path, message in (("run.doc", r"run\.doc.*\.png"), ("no/run.png", "does not exist")):
        with pytest.raises(UsageError, match=message):
            plots.validate_plot_path(str(tmp_path / path))


def test_plot_without_matplotlib_names_the_extra_to_install(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setitem(sys.modules, "matplotlib.backend_bases", None)
    with pytest.raises(UsageError, match=r"soma-network\[plot\]"):
        plots.validate_plot_path("run.png")
