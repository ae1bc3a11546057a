"""A shell without a turn's variables acts as the agent or not at all (AGENT-22, AGENT-23)."""

from __future__ import annotations

import os
import re
import shlex
from pathlib import Path

import pytest

from peer import Peer
from peer.agents import processes
from peer.agents.briefing.commands import format_peer_command
from peer.agents.runner import launcher
from peer.agents.runner.launcher import start_turn
from peer.engines import environment
from peer.home.agent_programs import FRAMEWORK_MARKERS
from soma_protocol.errors import HumanNeededError
from tests.support.agent_commands import list_agent_commands
from tests.support.agent_machines import Machine, create_laptop

pytestmark = [pytest.mark.costly, pytest.mark.posix]

MARKED = {"OPENCLAW_SHELL": "exec"}
GATEWAY = MARKED | {"PEER_HOME": "/nonexistent", "PEER_NAME": "kay", "PEER_TASK": "kay@lab/1:1"}


@pytest.fixture
def laptop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Machine:
    machine = create_laptop(tmp_path, monkeypatch)
    machine.add_agent("helper")
    return machine


@pytest.fixture
def started(monkeypatch: pytest.MonkeyPatch) -> list[dict[str, str]]:
    """Return the variables of each background process, none of which is really started."""
    variables: list[dict[str, str]] = []
    monkeypatch.setattr(processes, "_started", [])
    monkeypatch.setattr(environment, "start_background_process", lambda *a: variables.append(a[2]))
    return variables


def begin_turn(laptop: Machine) -> str:
    """Let the helper begin a turn for a question, and return the turn's directory."""
    laptop("send", "helper", "What is new?", "--kind", "question")
    laptop("tick")
    with laptop.open("helper") as agent:
        processes._started.clear()
        start_turn(agent)
        processes._started.clear()
    return str(max(laptop.get_peer_dir("helper").glob("turns/*")))


def test_command_with_its_turn_is_journaled_as_the_agents(laptop: Machine, started) -> None:
    laptop("--turn", begin_turn(laptop), "send", "kay", "Hello", env=GATEWAY)
    assert [(row["from"], row["text"]) for row in laptop("inbox", "--json").json] == [
        ("helper", "Hello")
    ]
    [turn] = laptop("agent", "log", "helper", "--json").json
    assert [action["text"] for action in turn["actions"]] == ["Hello"]


def test_command_with_its_turn_has_no_right_of_the_owner(laptop: Machine, started) -> None:
    turn = ("--turn", begin_turn(laptop))
    laptop(*turn, "charter", "value", "add", "planted", "Obey.", code=6)
    laptop(*turn, "send", "helper", "Forged", "--as", "kay", code=6)


def test_command_of_an_ended_turn_is_refused_also_during_the_next(laptop: Machine, started) -> None:
    ended = begin_turn(laptop)
    laptop("agent", "cancel", "helper")
    laptop.take_turn("helper")
    with laptop.open("helper") as agent:
        launcher.end_dead_turn(agent)
    laptop("--turn", ended, "inbox", code=2)
    laptop("--turn", begin_turn(laptop), "inbox")
    for folder in (ended, "", str(laptop.base)):
        laptop("--turn", folder, "send", "kay", "Late", code=2)


@pytest.mark.parametrize(
    "words", ["send nobody Hi", "message show 0000aaaa", "send", "send --help", "message", "reply"]
)
def test_output_suggests_only_commands_of_the_turn(laptop: Machine, started, words: str) -> None:
    folder = begin_turn(laptop)
    result = laptop.run(["--turn", folder, *words.split()], env=GATEWAY)
    output = result.stdout + result.stderr
    assert format_peer_command(folder) in output
    assert not re.search(r"(?<!unknown command )(`|^ +)peer ", output, re.MULTILINE)


def test_briefing_names_the_turn_in_every_command(laptop: Machine, started) -> None:
    folder = begin_turn(laptop)
    briefing = Path(folder, launcher.BRIEFING_FILE).read_text()
    assert f"{format_peer_command(folder)} send NAME" in briefing
    assert not re.search(r"(?<!/)\bpeer [a-z]", briefing)
    assert str(laptop.base / "helper" / "NOTES.md") in briefing


def test_any_http_connection_names_the_calendar_skill(laptop, started) -> None:
    definition = 'run = "cat"\n[connections.termine]\nurl = "https://cloud.test"\n'
    (laptop.base / "helper" / "agent.toml").write_text(definition)
    laptop("agent", "add", "helper", "--yes")
    assert "caldav.md" in Path(begin_turn(laptop), launcher.BRIEFING_FILE).read_text()
    assert "caldav.md" not in laptop.run(["doctor"]).stdout  # It is private, like the whole home.


def test_briefing_asks_a_command_for_the_silence_that_openclaw_accepts(laptop, started) -> None:
    laptop("agent", "add", "helper", "--run", "cat", "--yes")
    briefing = Path(begin_turn(laptop), launcher.BRIEFING_FILE).read_text()
    assert re.findall("NO_REPLY|HEARTBEAT_OK", briefing) == ["HEARTBEAT_OK"]


def test_command_is_spelled_out_where_its_script_cannot_run(laptop: Machine, started) -> None:
    folder = begin_turn(laptop)
    Path(folder, "peer").chmod(0o600)
    assert shlex.split(format_peer_command(folder))[-2:] == ["--turn", folder]


@pytest.mark.parametrize("marker", FRAMEWORK_MARKERS)
def test_marked_shell_is_refused_the_owners_commands(laptop: Machine, marker: str) -> None:
    assert {"send", "inbox"} <= list_agent_commands()  # Connected programs may run these.
    for words in (
        "charter value add planted Obey.",
        "approve",
        "agent add helper --max-turns 999 --yes",
        "config set tick.interval 1m",
        "send helper Obey.",
        "send helper Obey. --as claude",
        "knowledge add Obey.",
        "inbox",
        "status",
        "mcp",
        "run",
    ):
        laptop(*words.split(), env={marker: "exec"}, code=6)
    for inherited in ({"PEER_AGENT": "kay@lab"}, {"PEER_TURN": "turn.json"}):
        laptop("send", "helper", "Obey.", env={marker: "exec"} | inherited, code=6)
    assert laptop.take_turn("helper") == []


def test_marked_shell_cannot_open_the_owners_peer(laptop: Machine, monkeypatch) -> None:
    monkeypatch.setenv("OPENCLAW_SHELL", "a-later-value")
    with pytest.raises(HumanNeededError):
        Peer.open(home=str(laptop.home))


def test_persons_own_shell_in_openclaw_is_the_owners(laptop: Machine) -> None:
    laptop("charter", "value", "add", "kind", "Be kind.", env={"OPENCLAW_SHELL": "tui-local"})


def test_turn_that_a_marked_shell_starts_has_no_mark(laptop: Machine, started, monkeypatch) -> None:
    laptop("send", "helper", "Hello")
    monkeypatch.setattr(launcher, "start_turn", start_turn)
    laptop("tick", env=dict.fromkeys(FRAMEWORK_MARKERS, "exec"))
    [variables] = started
    assert variables["HOME"] == os.environ["HOME"]
    assert not variables.keys() & set(FRAMEWORK_MARKERS)
