"""A scenario gives an agent a standby (STANDBY-10). `test_standby_variants` has the longer runs."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from peer import AgentGroup, Fault, Scenario, UsageError, simulate
from tests.support.peer_cli import PeerCli

AGENT = 'agents = [{name = "books", function = "books.py:turn", %s}]\n'
NOTE_TAKER = """
from pathlib import Path

def turn(turn):
    with open("NOTES.md", "a") as notes:
        notes.writelines(message.text for message in turn.messages)
    return Path("NOTES.md").read_text()
"""


def write_scenario(directory: Path, text: str) -> Path:
    (directory / "books.py").write_text(NOTE_TAKER)
    (directory / "team/clerk").mkdir(parents=True)
    (directory / "team/clerk/agent.toml").write_text('engine = "codex"\n')
    (directory / "s.toml").write_text(text)
    return directory / "s.toml"


@pytest.mark.integration
def test_command_shows_an_approved_takeover_that_keeps_the_notes(tmp_path: Path) -> None:
    peer = PeerCli(tmp_path)
    (tmp_path / "agent").mkdir()
    path = write_scenario(
        tmp_path / "agent",
        AGENT % "standby = true" + 'duration = "45m"\n'
        'faults = [{agent = "books", at = "2m", until = "35m"}]\n'
        'messages = [{to = "books", text = "A"}, {to = "books", text = "B", at = "3m"}]\n',
    )
    text = peer("simulate", str(path)).stdout
    result = json.loads((peer.base / "s.report.json").read_text())
    answers = [(turn["machine"], turn["summary"]) for turn in result["turns"]]
    assert answers == [("host-1", "A"), ("standby-1", "AB")]
    [takeover] = result["takeovers"]
    assert 12 * 60 <= takeover["declared_dead_s"] <= 17 * 60
    assert takeover["time_s"] == takeover["declared_dead_s"] + 600
    for line in ("approved: it has no sandbox", "host-1 stepped down at 35m"):
        assert line in text
        assert line in (peer.base / "s.report.html").read_text()


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        (AGENT % 'standby = "mini"', "agents.standby: .*true or false"),
        (AGENT % "standby = true, count = 2", "a group cannot have a standby; remove `count`"),
        ('teams = [{directory = "team", standbys = ["books"]}]', "no agent 'books'; use clerk"),
        ('teams = [{directory = "team", standbys = true}]', "teams.standbys: .*list"),
        (
            AGENT % "role = ''" + 'faults = [{agent = "books", at = "1h", cut_off = true}]',
            "books@main has no standby; give it one",
        ),
        (
            AGENT % "standby = true" + 'faults = [{folder = "main", at = "1h", cut_off = true}]',
            "it belongs to `agent`",
        ),
        (
            AGENT % 'standby = true, joins = "2h"' + 'faults = [{agent = "books", at = "1h"}]',
            "joins only at 2h; set a later `at`",
        ),
        (
            AGENT % 'standby = true}, {name = "host", function = "books.py:turn", count = 1',
            "its machine is named host-1, like an agent; rename",
        ),
        (
            AGENT % 'standby = true, cluster = "*.a"' + 'clusters = [{name = "a", fan_out = [11]}]',
            "the limit is 10 standbys; use fewer",
        ),
    ],
)
def test_invalid_standby_is_refused_with_its_fix(tmp_path: Path, text: str, problem: str) -> None:
    with pytest.raises(UsageError, match=rf"s\.toml, line \d: .*{problem}"):
        simulate(write_scenario(tmp_path, text))


def test_real_engine_with_a_standby_is_refused(tmp_path: Path) -> None:
    path = write_scenario(tmp_path, 'teams = [{directory = "team", standbys = ["clerk"]}]')
    with pytest.raises(UsageError, match="cannot run with a standby; rehearse it without a budget"):
        simulate(path, budget=1)


def test_standby_without_git_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", "")
    agents = [AgentGroup("books", lambda _: None, standby=True)]
    with pytest.raises(UsageError, match="a standby needs git"):
        simulate(Scenario(agents=agents, faults=[Fault("1h", "2h", "books")]))
