"""Tests for the commands of `python -m tests.simulation`."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.simulation.__main__ import main

pytestmark = pytest.mark.slow

# The quiet phase is too short for the last messages to be processed, so every seed fails.
FAILING_SCENARIO = """
description = "No time to settle."
peers = 3
ticks = 4
quiet = 1
drive = "synced"
[traffic]
note = 400
"""


def test_run_command_prints_a_command_that_repeats_it(capsys: pytest.CaptureFixture[str]) -> None:
    options = ["--peers", "3", "--ticks", "6", "--faults", "kill=200,torn"]
    assert main(["run", "five-at-home", *options]) == 0
    output = capsys.readouterr().out
    assert "\nkill " in output
    assert main(output.rpartition("python -m tests.simulation")[2].split()) == 0
    assert capsys.readouterr().out == output


def test_list_command_names_scenarios_and_faults(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["list"]) == 0
    assert {"random-faults", "torn"} <= {*capsys.readouterr().out.split()}


def test_soak_command_saves_failing_simulation_and_replay_command_shrinks_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("restless.toml").write_text(FAILING_SCENARIO)
    args = ["--scenario", "restless.toml", "--seeds", "2", "--from", "1", "--workers", "1"]
    assert main(["soak", *args]) == 1
    output = capsys.readouterr().out
    assert "2 seeds of restless.toml starting at 1: 2 violated" in output
    file = "failing-seeds/restless-1.json"
    assert f"python -m tests.simulation replay {file} --minimise\n" in output
    Path("restless.toml").unlink()
    assert main(["replay", file, "--minimise"]) == 1
    output = capsys.readouterr().out
    assert ": restless.toml, seed 1\n" in output
    assert "\n2 peers, " in output
    assert output.endswith(
        "python -m tests.simulation replay failing-seeds/restless-1-small.json\n"
    )
    assert main(["replay", "failing-seeds/restless-1-small.json"]) == 1
