"""Scenarios: ours are sound and short; a slip in one of yours is told in words."""

from __future__ import annotations

from pathlib import Path

import pytest

import peer.simulation
from peer.simulation import faults, scenario
from soma_protocol.errors import UsageError

FOLDER = Path(peer.simulation.__path__[0]) / "scenarios"
GOOD = """
about = "Two, and little goes wrong."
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
who = "bob"
[[at]]
round = 4
fault = "join"
"""


def minimal(*lines: str) -> str:
    return "\n".join(['about = "x"', "peers = 2", "ticks = 9", *lines])


def test_everything_that_a_file_says_is_read() -> None:
    found = scenario.parse_scenario(GOOD, "mine")
    assert found == scenario.Scenario(
        name="mine",
        about="Two, and little goes wrong.",
        peers=(2, 4),
        ticks=30,
        quiet=5,
        every_ms=90_000,
        drive="synced",
        names=("ann", "bob"),
        traffic={"note": 30, "alert": 250},
        faults={"halt": 0, "kill": 10},
        at=({"round": 3, "fault": "halt", "who": "bob"}, {"round": 4, "fault": "join"}),
    )


def test_what_a_file_does_not_say_has_a_good_default() -> None:
    found = scenario.parse_scenario(minimal(), "mine")
    assert (found.peers, found.quiet, found.every_ms) == ((2, 2), 12, 6 * 3_600_000)
    assert (found.drive, found.names, found.traffic) == ("direct", (), {})
    assert (found.faults, found.at) == ({}, ())


@pytest.mark.parametrize(
    ("text", "ms"),
    [("250ms", 250), ("90s", 90_000), ("15m", 900_000), ("6h", 21_600_000), ("2d", 172_800_000)],
)
def test_durations_are_read(text: str, ms: int) -> None:
    assert scenario.parse_duration_ms(text) == ms


@pytest.mark.parametrize("text", ["6", "h", "6 h", "6hours", "-1h", "1.5h", "", "6H", "１h"])
def test_what_is_no_duration_is_none(text: str) -> None:
    assert scenario.parse_duration_ms(text) is None


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ('links = [["lab"]]', ["`links`", "pairs of two clusters"]),
        ('links = [["lab", "lab"]]', ["`links`", "pairs of two clusters"]),
        ('links = [["lab", "EU"]]', ["`links`"]),
        ('links = [["lab", "eu"], ["eu", "lab"]]', ["`links`", "once"]),
        (
            'links = [["lab", "eu"]]\n[[at]]\nround = 3\nfault = "kill"\nwho = "eu-3@lab"',
            ["did you mean 'eu-"],
        ),
        ("[faults]\nkil = 3", ["'kil'", "did you mean 'kill'", "peer simulate run --list"]),
        ("[faults]\npower_cut = 3", ["did you mean 'power-cut'"]),
        ("[faults]\nkill = 1001", ["faults.kill", "0 to 1000", "1001"]),
        ("[faults]\nkill = 0.5", ["faults.kill", "whole number"]),
        ("[faults]\nkill = true", ["faults.kill", "whole number"]),
        ('faults = "all"', ["`faults`", '"drawn"']),
        ("qiet = 3", ["'qiet'", "did you mean 'quiet'"]),
        ('every = "6hours"', ["`every`", '"6h"']),
        ("every = 6", ["`every`", '"6h"']),
        ('every = "0s"', ["`every`"]),
        ('every = "31d"', ["`every`", "30 days"]),
        ('drive = "sync"', ["`drive`", "direct, synced, cached", "did you mean 'synced'"]),
        ('names = ["Ann"]', ["`names`"]),
        ('names = ["ann", "ann"]', ["`names`", "once"]),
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
        ('[[at]]\nround = 3\nfault = "kill"\nwho = "cor"', ["'cor'", "did you mean 'core'"]),
        ('[[at]]\nround = 3\nfault = "kill"\nwhom = "core"', ["'whom'", "did you mean 'who'"]),
        ("peers = 3", ["no TOML"]),
        ("[", ["no TOML"]),
    ],
)
def test_a_slip_is_told_with_what_would_be_right(line: str, words: list[str]) -> None:
    with pytest.raises(UsageError) as caught:
        scenario.parse_scenario(minimal(line), "mine")
    said = str(caught.value)
    assert said.startswith("scenario mine")
    assert "\n" not in said
    assert not [word for word in words if word not in said], said


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("", "`about` is missing"),
        ('about = "x"', "`peers` is missing"),
        ('about = "x"\npeers = 3', "`ticks` is missing"),
        ('about = ""\npeers = 3\nticks = 3', "`about`"),
        ('about = "x"\npeers = 0\nticks = 3', "`peers` is a whole number from 1 to 1000"),
        ('about = "x"\npeers = [3, 2]\nticks = 3', "`peers` is a whole number from 3 to 1000"),
        ('about = "x"\npeers = [3]\nticks = 3', "the fewest and the most"),
        ('about = "x"\npeers = 3\nticks = "9"', "`ticks` is a whole number"),
    ],
)
def test_what_is_missing_is_told(text: str, words: str) -> None:
    with pytest.raises(UsageError, match=words):
        scenario.parse_scenario(text, "mine")


def test_somebody_who_joins_can_be_named() -> None:
    halted = '[[at]]\nround = 5\nfault = "halt"\nwho = "newcomer-1"'
    assert scenario.parse_scenario(minimal(halted), "mine").at[0]["who"] == "newcomer-1"


def test_a_file_of_ones_own_is_loaded_by_its_path(tmp_path: Path) -> None:
    file = tmp_path / "mine.toml"
    file.write_text(GOOD)
    assert scenario.load_scenario(str(file)).name == str(file), "what `peer simulate` takes"
    file.write_bytes(b"\xff")
    with pytest.raises(UsageError, match="UTF-8"):
        scenario.load_scenario(str(file))
    file.write_bytes(b"#" * (scenario.MAX_FILE_BYTES + 1))
    with pytest.raises(UsageError, match="larger"):
        scenario.load_scenario(str(file))
    with pytest.raises(UsageError, match="cannot be read"):
        scenario.load_scenario(str(tmp_path / "other.toml"))


def test_an_unknown_scenario_is_told_with_the_nearest() -> None:
    with pytest.raises(UsageError, match="did you mean 'office-of-fifty'"):
        scenario.load_scenario("office-of-fivty")


def test_there_are_names_for_everybody() -> None:
    found = scenario.parse_scenario(GOOD, "mine")
    assert found.list_peer_names(3) == ("ann", "bob", "core")
    many = found.list_peer_names(scenario.MAX_PEERS)
    assert len(set(many)) == scenario.MAX_PEERS
    assert many[:50] == found.list_peer_names(50), "one more peer renames nobody"


@pytest.mark.parametrize("name", scenario.list_scenarios())
def test_ours_are_sound_short_and_explain_themselves(name: str) -> None:
    lines = (FOLDER / f"{name}.toml").read_text(encoding="utf-8").splitlines()
    assert len(lines) <= 30
    assert lines[0].startswith("# ")
    assert sum("#" in line for line in lines) >= 3
    found = scenario.load_scenario(name)
    assert found.name == name
    assert found.about.endswith(".")


def test_ours_are_those_that_were_asked_for() -> None:
    assert scenario.list_scenarios() == [
        "any-weather",
        "ask-first",
        "five-at-home",
        "flaky-drive",
        "flash-crowd",
        "hostile-guest",
        "mail-abroad",
        "office-of-fifty",
        "split-brain",
        "squad",
        "steward-on-holiday",
        "talkative",
        "three-clusters",
        "under-the-weather",
        "year-of-ticks",
    ]
    year = scenario.load_scenario("year-of-ticks")
    assert (year.ticks * year.every_ms, year.every_ms) == (365 * 86_400_000, 6 * 3_600_000)
    weather = scenario.load_scenario("any-weather")
    assert (weather.ticks + weather.quiet, weather.peers, weather.faults) == (100, (3, 7), "drawn")


def test_all_faults_are_known() -> None:
    with pytest.raises(UsageError):
        scenario.parse_scenario(minimal("[faults]\nno-such = 1"), "mine")
    for name in faults.load_faults():
        scenario.parse_scenario(minimal(f"[faults]\n{name} = 1"), "mine")
