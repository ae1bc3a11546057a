"""`peer simulate` as somebody types it: verdicts, figures, repeatability."""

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
# Messages of the last round are never processed where no quiet round follows.
RESTLESS = """
about = "No time to settle."
peers = 3
ticks = 4
quiet = 1
drive = "synced"
[traffic]
note = 400
"""


@pytest.fixture
def peer(tmp_path: Path) -> PeerCli:
    """Somebody without a home, a network or a share."""
    return PeerCli(tmp_path)


def test_it_needs_no_home_and_makes_none(peer: PeerCli) -> None:
    said = peer(*SMALL)
    assert said.stdout.startswith("every promise was kept: five-at-home, seed 4\n")
    assert "3 peers, 18 rounds of 6 hours" in said.stdout
    assert "again     peer simulate five-at-home --seed 4 --peers 3 --ticks 6\n" in said.stdout
    assert said.stderr == ""
    assert not list(peer.base.iterdir())


@pytest.mark.slow
def test_json_is_one_document_and_the_same_each_time(peer: PeerCli) -> None:
    first = peer(*SMALL, "--faults", "all=30", "--json")
    assert first.stderr == ""
    value = first.json
    assert (value["ok"], value["seed"], value["scenario"]) == (True, 4, "five-at-home")
    assert len(value["names"]) >= 3
    assert len(value["rounds"]) == 18
    assert not [key for key in value if "elapsed" in key or "seconds" in key]
    words = value["replay"].split()
    assert words[0] == "peer"
    assert peer(*words[1:], "--json").stdout == first.stdout
    other = peer("simulate", "--peers", "3", "--ticks", "6", "--seed", "5", "--json")
    assert other.json["digest"] != value["digest"]


@pytest.mark.slow
def test_only_what_is_named_strikes(peer: PeerCli) -> None:
    some = peer(*SMALL, "--faults", "kill=200,torn=200", "--json").json
    assert {strike["fault"] for strike in some["strikes"]} == {"kill", "torn"}
    off = peer("simulate", "steward-on-holiday", "--ticks=12", "--faults", "none", "--json")
    assert off.json["strikes"] == [], "not even what the scenario has in store"
    assert off.json["replay"].endswith("--faults none")


def test_everything_there_is_can_be_listed(peer: PeerCli) -> None:
    value = peer("simulate", "--list", "--json").json
    assert {"any-weather", "office-of-fifty"} <= {row["name"] for row in value["scenarios"]}
    assert {"kill", "torn"} <= {row["name"] for row in value["faults"]}
    assert value["checkers"]
    assert all(row["about"] for rows in value.values() for row in rows)
    said = peer("simulate", "--list").stdout
    assert all(row["name"] in said for rows in value.values() for row in rows)


def test_a_broken_promise_is_exit_1_and_says_what_to_type(peer: PeerCli) -> None:
    (peer.base / "restless.toml").write_text(RESTLESS)
    said = peer("simulate", "restless.toml", "--seed", "3", code=1)
    head, found, *_ = said.stdout.splitlines()
    assert head == "A PROMISE WAS BROKEN: restless.toml, seed 3"
    assert "round 4" in found
    assert "again     peer simulate restless.toml --seed 3\n" in said.stdout


@pytest.mark.parametrize(
    ("words", "said"),
    [
        (("--faults", "kil"), "did you mean 'kill'"),
        (("--faults", "kill=many"), "0 to 1000"),
        (("--faults", "kill=1001"), "0 to 1000"),
        (("--faults", "none,kill"), "no fault 'none'"),
        (("--faults", ""), "no fault ''"),
        (("--peers", "0"), "from 1 to 1000"),
        (("--peers", "many"), "peer simulate run --help"),
        (("--ticks", "0"), "from 1 to"),
        (("--seed", "-1"), "from 0 to"),
        (("five-at-hom",), "did you mean 'five-at-home'"),
        (("mine.toml",), "cannot be read"),
        (("levels", "--peers", "1"), "from 2 to"),
        (("levels", "--peers", "nan"), "from 2 to"),
        (("levels", "--peers", "1e13"), "from 2 to"),
        (("levels", "--bridges", "0"), "from 1 to 20"),
    ],
)
def test_a_slip_is_told_with_what_would_be_right(
    peer: PeerCli, words: tuple[str, ...], said: str
) -> None:
    assert said in peer("simulate", *words, code=2).stderr


def test_ten_billion_peers_are_reckoned_with_and_each_size_on_the_way(peer: PeerCli) -> None:
    """The times are those of a program that drew a million ways (ticks; 50 and 99.99 %)."""
    for bridges, half, nearly_all, lost in ((2, 3.2, 9.2, 0.22), (3, 2.5, 8.1, 0.047)):
        words = ("simulate", "levels", "--peers", "1e10", "--bridges", str(bridges), "--json")
        found = peer(*words).json["networks"]
        assert [one["peers"] for one in found] == [10**power for power in range(3, 11)]
        last = found[-1]
        assert last["half_ticks"] == pytest.approx(half, abs=0.1)
        assert last["nearly_all_ticks"] == pytest.approx(nearly_all, abs=0.1)
        assert last["out_of_reach"]["20%"] == pytest.approx(lost, rel=0.03)
        assert last["out_of_reach"]["0%"] == 0
    shown = peer("simulate", "levels", "--peers", "5").stdout.splitlines()
    assert [line.split()[0] for line in shown] == ["PEERS", "5"]


def test_playing_is_what_simulate_does_where_no_command_is_named(peer: PeerCli) -> None:
    assert peer("simulate", "run", *SMALL[1:]).stdout == peer(*SMALL).stdout
    assert "\n  levels " in peer("simulate", "--help").stdout


def test_a_terminal_sees_progress_that_is_gone_in_the_end(peer: PeerCli) -> None:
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
    said = ""
    with suppress(OSError):  # the end of a terminal is an error
        while part := os.read(leader, 1_000_000):  # which gives it in pieces
            said += part.decode()
    os.close(leader)
    assert "round 18 of 18" in said
    assert said.endswith("\r"), "the line is empty again"
    assert said.split("\r")[-2].strip() == ""
    assert b"round 18" not in out


def test_a_run_is_drawn_or_the_extra_is_named(peer: PeerCli) -> None:
    if find_spec("matplotlib"):
        peer(*SMALL, "--plot", "run.svg")
        assert "<svg" in (peer.base / "run.svg").read_text()
    else:
        assert "soma-network[plot]" in peer(*SMALL, "--plot", "run.svg", code=2).stderr
