"""Tests for parsing and validating scenarios, and for the built-in scenarios."""

from __future__ import annotations

import pytest

from soma_protocol.errors import UsageError
from tests.simulation.simulator import faults, scenario
from tests.simulation.simulator.plan import (
    MAX_PEERS,
    Scenario,
)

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


@pytest.mark.costly
def test_scenario_accepts_every_registered_fault_and_rejects_unknown_ones() -> None:
    with pytest.raises(UsageError):
        scenario.parse_scenario(make_scenario_text("[faults]\nno-such = 1"), "mine")
    for name in faults.load_faults():
        scenario.parse_scenario(make_scenario_text(f"[faults]\n{name} = 1"), "mine")


@pytest.mark.parametrize("line", ["tick = 3", 'every = "soon"', "[traffic]\nnotes = 1"])
def test_scenario_with_a_typo_is_rejected(line: str) -> None:
    with pytest.raises(UsageError):
        scenario.parse_scenario(make_scenario_text(line), "mine")
