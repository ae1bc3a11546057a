"""A first-time user meets only what they need."""

from __future__ import annotations

import shlex
import sys
from pathlib import Path
from unittest.mock import Mock

import pytest

from peer.home.extension_points import list_manifests
from tests.support.first_user import Screen
from tests.support.peer_cli import PeerCli


@pytest.fixture
def screen(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Screen:
    monkeypatch.setattr("peer.interfaces.installation.setup._install_service", Mock())
    monkeypatch.setattr("peer.agents.runner.launcher.start_turn", Mock())
    account = dict.fromkeys(("HOME", "PATH", "XDG_DATA_HOME", "XDG_CONFIG_HOME"), str(tmp_path))
    return Screen(PeerCli(tmp_path, account | {"LOGNAME": "kay", "PEER_WORK_SANDBOX": "on"}))


@pytest.mark.costly
@pytest.mark.parametrize("start", ["setup --yes", "init net --every never"])
def test_no_output_on_one_machine_names_stewards_roots_rosters_or_baselines(
    screen: Screen, start: str
) -> None:
    screen("status", code=None)
    screen(*start.split(), code=None)  # There is neither a keychain nor a terminal.
    screen(*start.split(), "--no-passphrase")
    for line in (
        f"agent add aide aide --run {shlex.quote(sys.executable)} --yes",
        "send aide hello",
        "tick",
        "inbox",
        "agent list",
        "agent log aide",
        "agent pause aide",
        "agent resume aide",
        "charter goal add stock 'Keep the stock clean.'",
        "help",
        "knowledge add 'valves stick in the cold'",
        "knowledge search valves",
        "knowledge feed",
        "status",
        "status attention",
        "member list",
        "network show",
        "halt",
        "status",
        "status attention",
        "tick",
        "status",
        "network show",
        "resume",
        "tick",
    ):
        screen(*shlex.split(line))
    screen("doctor", code=None)
    screen("join", code=2)
    screen("join", "--name", "second", screen.cli("network", "show", "--json").json["share"])
    admitted = screen.cli("member", "admit", "second")
    screen.read("member admit", admitted.stdout + admitted.stderr)
    screen.browse("kay")
    screen("member", "invite", "server", "--mine", "--move-to", str(screen.cli.base / "drive"))
    for line in (
        "member list",
        "status",
        "status attention",
        "agent remove aide",
        "uninstall --purge --yes",
    ):
        screen(*line.split())
    assert not screen.findings, "\n".join(screen.findings)


@pytest.mark.costly
@pytest.mark.parametrize("options", [(), ("--mine",), ("--squad", "dev"), ("--link",)])
def test_invitation_prints_its_command_first_and_few_true_lines(
    screen: Screen, monkeypatch: pytest.MonkeyPatch, options: tuple[str, ...]
) -> None:
    screen.cli("init", "net", "--no-passphrase", "--every", "never")
    lines: list[str] = []
    monkeypatch.setattr("click.echo", lambda text="", **_: lines.extend(text.splitlines()))
    monkeypatch.setattr("peer.interfaces.formatting.output.print_note", lines.append)
    result = screen.cli("member", "invite", "lee", *options)
    command, *notes = lines
    assert command.startswith("peer ")
    assert "--code soma_code_lee." in command
    assert not result.stdout + result.stderr
    assert len(notes) <= 6
    text = " ".join(notes)
    assert "until" in text
    assert "insights" in text
    has_tasks = any(manifest.name == "coding" for manifest in list_manifests())
    assert ("run your tasks" in text) == (has_tasks and options[:1] in (("--mine",), ("--squad",)))


@pytest.mark.costly
def test_goal_suggests_adding_an_agent_only_while_there_is_none(screen: Screen) -> None:
    screen.cli("setup", "--yes", "--no-passphrase")
    assert "peer agent add" in screen.cli("charter", "goal", "add", "stock", "Count it.").stdout
    screen.cli("agent", "add", "aide", "aide", "--run", shlex.quote(sys.executable), "--yes")
    assert "peer agent add" not in screen.cli("charter", "goal", "add", "dry", "Dry it.").stdout


@pytest.mark.costly
def test_setup_encrypts_an_unprotected_key_as_doctor_advises(screen: Screen) -> None:
    screen.cli("setup", "--yes", "--no-passphrase")
    assert "peer setup --passphrase-file F" in screen.cli.run(["doctor"]).stdout
    (screen.cli.base / "secret").write_text("correct horse battery")
    screen.cli("setup", "--yes", "--passphrase-file", "secret")
    screen.cli("halt", code=6)
    screen.cli("halt", "--passphrase-file", "secret")
