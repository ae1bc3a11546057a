"""Tests for parsing and validating scenarios, and for the built-in scenarios."""

from __future__ import annotations

from pathlib import Path

import pytest

import peer.simulation
from peer.simulation import faults, scenario
from peer.simulation.plan import (
    MAX_PEERS,
    Scenario,
)
from soma_protocol.errors import UsageError

FOLDER = Path(peer.simulation.__path__[0]) / "scenarios"
FULL_SCENARIO = """
description = "Two, and little goes wrong."
peers = [2, 4]
ticks = 30
quiet = 5
every = "90s"
drive = "synced"
names = ["ann", "bob"]
[traffic]
note = 30
alert = 250
[faults]
kill = 10
halt = 0
[[at]]
round = 3
fault = "halt"
peer = "bob"
[[at]]
round = 4
fault = "join"
"""


def make_scenario_text(*lines: str) -> str:
    return "\n".join(['description = "x"', "peers = 2", "ticks = 9", *lines])


def test_scenario_parser_reads_every_key() -> None:
    parsed = scenario.parse_scenario(FULL_SCENARIO, "mine")
    assert parsed == Scenario(
        name="mine",
        description="Two, and little goes wrong.",
        peers=(2, 4),
        ticks=30,
        quiet=5,
        every_ms=90_000,
        drive="synced",
        names=("ann", "bob"),
        traffic={"note": 30, "alert": 250},
        faults={"halt": 0, "kill": 10},
        at=({"round": 3, "fault": "halt", "peer": "bob"}, {"round": 4, "fault": "join"}),
    )


def test_omitted_scenario_keys_get_defaults() -> None:
    parsed = scenario.parse_scenario(make_scenario_text(), "mine")
    assert (parsed.peers, parsed.quiet, parsed.every_ms) == ((2, 2), 12, 6 * 3_600_000)
    assert (parsed.drive, parsed.names, parsed.traffic) == ("direct", (), {})
    assert (parsed.faults, parsed.at) == ({}, ())


@pytest.mark.parametrize(
    ("text", "ms"),
    [("250ms", 250), ("90s", 90_000), ("15m", 900_000), ("6h", 21_600_000), ("2d", 172_800_000)],
)
def test_valid_duration_is_converted_to_milliseconds(text: str, ms: int) -> None:
    assert scenario.parse_duration_ms(text) == ms


@pytest.mark.parametrize("text", ["6", "h", "6 h", "6hours", "-1h", "1.5h", "", "6H", "１h"])
def test_invalid_duration_parses_as_none(text: str) -> None:
    assert scenario.parse_duration_ms(text) is None


@pytest.mark.parametrize(
    ("line", "fragments"),
    [
        ('links = [["lab"]]', ["`links`", "pair of different clusters"]),
        ('links = [["lab", "lab"]]', ["`links`", "pair of different clusters"]),
        ('links = [["lab", "EU"]]', ["`links`"]),
        ('links = [["lab", "eu"], ["eu", "lab"]]', ["`links`", "twice"]),
        (
            'links = [["lab", "eu"]]\n[[at]]\nround = 3\nfault = "kill"\npeer = "eu-3@lab"',
            ["did you mean 'eu-"],
        ),
        ("[faults]\nkil = 3", ["'kil'", "did you mean 'kill'", "python -m tests.simulation list"]),
        ("[faults]\npower_cut = 3", ["did you mean 'power-cut'"]),
        ("[faults]\nkill = 1001", ["faults.kill", "0 to 1000", "1001"]),
        ("[faults]\nkill = 0.5", ["faults.kill", "integer"]),
        ("[faults]\nkill = true", ["faults.kill", "integer"]),
        ('faults = "all"', ["`faults`", '"random"']),
        ("qiet = 3", ["'qiet'", "did you mean 'quiet'"]),
        ('every = "6hours"', ["`every`", '"6h"']),
        ("every = 6", ["`every`", '"6h"']),
        ('every = "0s"', ["`every`"]),
        ('every = "31d"', ["`every`", "30 days"]),
        ('drive = "sync"', ["`drive`", "direct, synced, cached", "did you mean 'synced'"]),
        ('names = ["Ann"]', ["`names`"]),
        ('names = ["ann", "ann"]', ["`names`", "duplicates"]),
        ('names = "ann"', ["`names`", "list"]),
        ("[traffic]\nnotes = 3", ["[traffic]", "'notes'", "did you mean 'note'"]),
        ("[traffic]\nnote = -1", ["traffic.note", "0 to"]),
        ("traffic = 3", ["[traffic]"]),
        ("at = 3", ["[[at]]"]),
        ("at = [3]", ["[at]"]),
        ('[[at]]\nfault = "kill"', ["[[at]]", "`round` is missing"]),
        ("[[at]]\nround = 3", ["[[at]]", "`fault` is missing"]),
        ('[[at]]\nround = 9\nfault = "kill"', ["at.round", "0 to 8"]),
        ('[[at]]\nround = 3\nfault = "kil"', ["did you mean 'kill'"]),
        ('[[at]]\nround = 3\nfault = "kill"\npeer = "cor"', ["'cor'", "did you mean 'core'"]),
        ('[[at]]\nround = 3\nfault = "kill"\npeeer = "core"', ["'peeer'", "did you mean 'peer'"]),
        ("peers = 3", ["not valid TOML"]),
        ("[", ["not valid TOML"]),
    ],
)
def test_invalid_scenario_error_names_the_key_and_valid_values(
    line: str, fragments: list[str]
) -> None:
    with pytest.raises(UsageError) as caught:
        scenario.parse_scenario(make_scenario_text(line), "mine")
    message = str(caught.value)
    assert message.startswith("scenario mine")
    assert "\n" not in message
    assert not [fragment for fragment in fragments if fragment not in message], message


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "`description` is missing"),
        ('description = "x"', "`peers` is missing"),
        ('description = "x"\npeers = 3', "`ticks` is missing"),
        ('description = ""\npeers = 3\nticks = 3', "`description`"),
        ('description = "x"\npeers = 0\nticks = 3', "`peers` .* 1 to 1000"),
        ('description = "x"\npeers = [3, 2]\nticks = 3', "`peers` .* 3 to 1000"),
        ('description = "x"\npeers = [3]\nticks = 3', "minimum, maximum"),
        ('description = "x"\npeers = 3\nticks = "9"', "`ticks` .*integer"),
    ],
)
def test_missing_or_invalid_required_scenario_key_is_rejected(text: str, message: str) -> None:
    with pytest.raises(UsageError, match=message):
        scenario.parse_scenario(text, "mine")


def test_scheduled_fault_may_target_a_peer_that_joins_later() -> None:
    halted = '[[at]]\nround = 5\nfault = "halt"\npeer = "newcomer-1"'
    assert scenario.parse_scenario(make_scenario_text(halted), "mine").at[0]["peer"] == "newcomer-1"


def test_scenario_file_is_loaded_by_path_and_bad_files_are_rejected(tmp_path: Path) -> None:
    file = tmp_path / "mine.toml"
    file.write_text(FULL_SCENARIO)
    assert scenario.load_scenario(str(file)).name == str(file), (
        "the name must work as a command argument"
    )
    file.write_bytes(b"\xff")
    with pytest.raises(UsageError, match="UTF-8"):
        scenario.load_scenario(str(file))
    file.write_bytes(b"#" * (scenario.MAX_FILE_BYTES + 1))
    with pytest.raises(UsageError, match="larger"):
        scenario.load_scenario(str(file))
    with pytest.raises(UsageError, match=r"other\.toml .*No such file"):
        scenario.load_scenario(str(tmp_path / "other.toml"))


def test_unknown_scenario_error_suggests_closest_name() -> None:
    with pytest.raises(UsageError, match="'office-of-fifty'"):
        scenario.load_scenario("office-of-fivty")


def test_generated_peer_names_are_unique_and_stable() -> None:
    parsed = scenario.parse_scenario(FULL_SCENARIO, "mine")
    assert parsed.list_peer_names(3) == ("ann", "bob", "core")
    many = parsed.list_peer_names(MAX_PEERS)
    assert len(set(many)) == MAX_PEERS
    assert many[:50] == parsed.list_peer_names(50), "adding peers must not rename existing ones"


@pytest.mark.parametrize("name", scenario.list_scenarios())
def test_builtin_scenario_is_valid_short_and_commented(name: str) -> None:
    lines = scenario.find_scenario_files()[name].read_text(encoding="utf-8").splitlines()
    assert len(lines) <= 30
    assert lines[0].startswith("# ")
    assert sum("#" in line for line in lines) >= 3
    parsed = scenario.load_scenario(name)
    assert parsed.name == name
    assert parsed.description.endswith(".")


def test_builtin_scenarios_have_expected_names_and_sizes() -> None:
    assert sorted(file.stem for file in FOLDER.iterdir()) == [
        "approvals",
        "cross-cluster-mail",
        "five-at-home",
        "flaky-drive",
        "flash-crowd",
        "git-remote",
        "health-alerts",
        "hostile-guest",
        "key-rotation",
        "office-of-fifty",
        "random-faults",
        "split-brain",
        "steward-on-holiday",
        "talkative",
        "three-clusters",
        "year-of-ticks",
    ]
    year = scenario.load_scenario("year-of-ticks")
    assert (year.ticks * year.every_ms, year.every_ms) == (365 * 86_400_000, 6 * 3_600_000)
    random_faults = scenario.load_scenario("random-faults")
    assert (
        random_faults.ticks + random_faults.quiet,
        random_faults.peers,
        random_faults.faults,
    ) == (100, (3, 7), "random")


def test_scenario_accepts_every_registered_fault_and_rejects_unknown_ones() -> None:
    with pytest.raises(UsageError):
        scenario.parse_scenario(make_scenario_text("[faults]\nno-such = 1"), "mine")
    for name in faults.load_faults():
        scenario.parse_scenario(make_scenario_text(f"[faults]\n{name} = 1"), "mine")
