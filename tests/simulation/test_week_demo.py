"""The command `peer demo --week`, shortened to one day. `test_week.py` runs whole weeks."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from peer.cli import main
from peer.simulation.week import demo


@pytest.mark.slow
def test_demo_reports_missed_targets_and_leaves_autonomy_off(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(demo, "DAYS", 1)
    assert main(["demo", "--week", "--json", str(tmp_path)]) == 1
    captured = capfd.readouterr()
    report = json.loads(captured.out)
    assert (report["ok"], report["targets"]["mentor"]) == (False, False), "nobody has joined yet"
    assert report["topical_tasks"] > 0
    assert all(len(line) <= 80 for line in captured.err.splitlines() if "--home" not in line)
    assert main(["autonomy", "show", "--json", "--home", f"{tmp_path}/home", "--as", "core"]) == 0
    assert json.loads(capfd.readouterr().out)["enabled"] is False


@pytest.mark.parametrize("options", [["--seed", "2"], ["--week", "--clusters", "3"]])
def test_demo_rejects_conflicting_options(tmp_path: Path, options: list[str]) -> None:
    assert main(["demo", *options, str(tmp_path)]) == 2
    assert not any(tmp_path.iterdir())
