"""`peer network simulate`: verdicts, statistics and reproducibility."""

from __future__ import annotations

import os
import pty
import subprocess
from contextlib import suppress
from importlib.util import find_spec
from pathlib import Path

import pytest

from tests.support.peer_cli import PeerCli

SMALL = ("simulate", "--peers", "3", "--ticks", "6", "--seed", "4")
# With too few quiet rounds, the last messages are never processed.
UNSETTLED_SCENARIO = """
description = "No time to settle."
peers = 3
ticks = 4
quiet = 1
drive = "synced"
[traffic]
note = 400
"""


@pytest.fixture
def peer(tmp_path: Path) -> PeerCli:
    """Return a CLI without a home or a network."""
    return PeerCli(tmp_path)


@pytest.mark.integration
def test_simulate_needs_and_creates_no_home(peer: PeerCli) -> None:
    result = peer(*SMALL)
    assert result.stdout.startswith("every guarantee held: five-at-home, seed 4\n")
    assert "3 peers, 18 rounds of 6 hours" in result.stdout
    assert (
        "replay    peer network simulate five-at-home --seed 4 --peers 3 --ticks 6\n"
        in result.stdout
    )
    assert result.stderr == ""
    assert not list(peer.base.iterdir())


@pytest.mark.slow
def test_simulate_json_is_reproducible_from_replay_command(peer: PeerCli) -> None:
    first = peer(*SMALL, "--faults", "all=30", "--json")
    assert first.stderr == ""
    value = first.json
    assert (value["ok"], value["seed"], value["scenario"]) == (True, 4, "five-at-home")
    assert len(value["names"]) >= 3
    assert len(value["rounds"]) == 18
    assert not [key for key in value if "elapsed" in key or "seconds" in key]
    args = value["replay"].split()
    assert args[0] == "peer"
    assert peer(*args[1:], "--json").stdout == first.stdout
    other = peer("simulate", "--peers", "3", "--ticks", "6", "--seed", "5", "--json")
    assert other.json["digest"] != value["digest"]


@pytest.mark.slow
def test_simulate_faults_option_injects_only_named_faults(peer: PeerCli) -> None:
    outcome = peer(*SMALL, "--faults", "kill=200,torn=200", "--json").json
    assert {injection["fault"] for injection in outcome["injected_faults"]} == {"kill", "torn"}
    off = peer("simulate", "steward-on-holiday", "--ticks=12", "--faults", "none", "--json")
    assert off.json["injected_faults"] == [], "scripted faults are disabled too"
    assert off.json["replay"].endswith("--faults none")


def test_simulate_list_option_shows_scenarios_faults_and_checkers(peer: PeerCli) -> None:
    value = peer("simulate", "--list", "--json").json
    assert {"random-faults", "office-of-fifty"} <= {row["name"] for row in value["scenarios"]}
    assert {"kill", "torn"} <= {row["name"] for row in value["faults"]}
    assert value["checkers"]
    assert all(row["description"] for rows in value.values() for row in rows)
    stdout = peer("simulate", "--list").stdout
    assert all(row["name"] in stdout for rows in value.values() for row in rows)


@pytest.mark.integration
def test_simulation_that_violates_a_guarantee_exits_1_and_prints_a_replay_command(
    peer: PeerCli,
) -> None:
    (peer.base / "restless.toml").write_text(UNSETTLED_SCENARIO)
    result = peer("simulate", "restless.toml", "--seed", "3", code=1)
    verdict, violation, *_ = result.stdout.splitlines()
    assert verdict == "A GUARANTEE WAS VIOLATED: restless.toml, seed 3"
    assert "round 4" in violation
    assert "replay    peer network simulate restless.toml --seed 3\n" in result.stdout


@pytest.mark.parametrize(
    ("args", "expected"),
    [
        (("--faults", "kil"), "did you mean 'kill'"),
        (("--faults", "kill=many"), "0 to 1000"),
        (("--faults", "kill=1001"), "0 to 1000"),
        (("--faults", "none,kill"), "unknown fault 'none'"),
        (("--faults", ""), "unknown fault ''"),
        (("--peers", "0"), "from 1 to 1000"),
        (("--peers", "many"), "peer network simulate run --help"),
        (("--ticks", "0"), "from 1 to"),
        (("--seed", "-1"), "from 0 to"),
        (("five-at-hom",), "did you mean 'five-at-home'"),
        (("mine.toml",), "cannot be read"),
        (("levels", "--peers", "1"), "from 2 to"),
        (("levels", "--peers", "nan"), "from 2 to"),
        (("levels", "--peers", "1e13"), "from 2 to"),
        (("levels", "--bridges", "0"), "from 1 to 20"),
        (("levels", "--shape", "600", "--bridges", "2"), "reduce --shape or --bridges"),
        (("hierarchy", "--shape", "3x0"), "such as 3x9"),
        (("hierarchy", "--shape", "30x30"), "peer network simulate levels"),
        (("hierarchy", "--insights", "1000"), "peer network simulate levels"),
        (("hierarchy", "--bridges", "6"), "increase --cluster-peers"),
    ],
)
def test_invalid_simulate_argument_exits_2_with_an_explanation(
    peer: PeerCli, args: tuple[str, ...], expected: str
) -> None:
    assert expected in peer("simulate", *args, code=2).stderr


@pytest.mark.integration
def test_hierarchy_reports_measured_coverage_and_the_prediction_of_levels(peer: PeerCli) -> None:
    options = ("--shape", "2x1", "--cluster-peers", "2", "--insights", "2")
    result = peer("simulate", "hierarchy", *options, "--json").json
    assert (result["peers"], result["clusters"], result["levels"]) == (4, 2, 3)
    coverage = result["measured"]["coverage"]
    # During the review, only the author's own cluster has an insight.
    assert coverage[:3] == [0, 1 / 3, 1 / 3]
    assert coverage[-1] == 1
    (network,) = peer("simulate", "levels", *options, "--json").json["networks"]
    assert network["loaded"].items() <= result["predicted"].items()
    text = peer("simulate", "hierarchy", *options).stdout
    assert f"{result['measured']['half_ticks']:.1f} measured" in text


@pytest.mark.integration
def test_levels_states_its_assumptions_in_text_and_json(peer: PeerCli) -> None:
    args = ("simulate", "levels", "--peers", "1e4")
    result = peer(*args, "--json").json
    assert (result["bridges"], result["daily_budget"], result["review_rounds"]) == (1, 400, 2)
    assert {"bridges", "budget", "review", "evidence"} <= result["assumptions"].keys()
    text = " ".join(peer(*args).stdout.split())
    assert all(assumption in text for assumption in result["assumptions"].values())
    endorsed = peer(*args, "--review-rounds", "0", "--json").json["networks"][-1]
    assert endorsed["half_ticks"] == pytest.approx(result["networks"][-1]["half_ticks"] - 2)


def test_levels_has_one_row_for_a_single_cluster(peer: PeerCli) -> None:
    lines = peer("simulate", "levels", "--peers", "5").stdout.splitlines()
    assert [line.split()[0] for line in lines[: lines.index("")]] == ["PEERS", "5"]


@pytest.mark.integration
def test_simulate_defaults_to_run_subcommand(peer: PeerCli) -> None:
    assert peer("simulate", "run", *SMALL[1:]).stdout == peer(*SMALL).stdout
    assert "\n  levels " in peer("simulate", "--help").stdout


@pytest.mark.integration
def test_simulate_shows_and_clears_progress_on_terminal(peer: PeerCli) -> None:
    leader, follower = pty.openpty()
    process = subprocess.Popen(
        peer.build_argv(*SMALL),
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=follower,
        env={**peer.environment, "TERM": "xterm"},
        cwd=peer.base,
    )
    os.close(follower)
    out, _ = process.communicate(timeout=60)
    captured = ""
    with suppress(OSError):  # Reading a closed terminal raises EIO.
        while chunk := os.read(leader, 1_000_000):
            captured += chunk.decode()
    os.close(leader)
    assert "round 18 of 18" in captured
    assert captured.endswith("\r"), "the line is empty again"
    assert captured.split("\r")[-2].strip() == ""
    assert b"round 18" not in out


def test_simulate_plot_option_writes_a_file_or_names_the_missing_dependency(peer: PeerCli) -> None:
    if find_spec("matplotlib"):
        peer(*SMALL, "--plot", "run.svg")
        assert "<svg" in (peer.base / "run.svg").read_text()
    else:
        assert "soma-network[plot]" in peer(*SMALL, "--plot", "run.svg", code=2).stderr
