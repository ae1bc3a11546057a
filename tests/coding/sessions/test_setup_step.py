"""The connections and the decision on learning in `peer setup`."""

from __future__ import annotations

from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from peer.home.config.settings import resolve_settings
from peer.home.storage.paths import list_identities
from tests.support.peer_cli import PeerCli

SETUP = ("setup", "--yes", "--no-passphrase", "--json")


PURGE = ("uninstall", "--purge", "--yes", "--json")


def make_machine(base: Path) -> PeerCli:
    base.mkdir()
    account = dict.fromkeys(("HOME", "PATH", "XDG_DATA_HOME", "XDG_CONFIG_HOME"), str(base))
    return PeerCli(base, account | {"LOGNAME": "kay", "PEER_WORK_SANDBOX": "on"})


@pytest.fixture
def laptop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> PeerCli:
    monkeypatch.setattr("peer.interfaces.installation.setup._install_service", Mock())
    return make_machine(tmp_path / "laptop")


def set_up_at_terminal(machine: PeerCli, *answers: bool | None, code: int = 0) -> Any:
    """Confirm a setup, answer its further questions, and return its JSON. None presses Enter."""
    remaining = [True, *answers]

    def confirm(question: str, *, default: bool, err: bool) -> bool:
        answer = remaining.pop(0)
        return default if answer is None else answer

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("click.confirm", confirm)
        for module in ("prompts", "commands.setup"):
            patch.setattr(f"peer.interfaces.cli.{module}.is_terminal", Mock(return_value=True))
        result = machine("setup", "--no-passphrase", "--json", code=code).json
    assert not remaining
    return result


def install_programs(machine: PeerCli, *directories: str) -> None:
    for name in directories:
        (machine.base / name).mkdir()


def read_program_files(machine: PeerCli) -> dict[str, str]:
    """Return the text of each file of Claude Code and Codex, by its path."""
    paths = [*machine.base.glob(".claude*"), *machine.base.glob(".c[lo][ad]*/**/*")]
    return {str(path): path.read_text() for path in paths if path.is_file()}


def read_learning(machine: PeerCli) -> tuple[str, str]:
    """Return the value and the origin of `memory.learn`."""
    rows = resolve_settings(str(machine.get_peer_dir("kay")), {})
    [row] = [row for row in rows if row.name == "memory.learn"]
    return str(row.value), row.origin


@pytest.mark.costly
@pytest.mark.parametrize("is_terminal", [False, True])
def test_setup_connects_no_program_by_default(laptop: PeerCli, *, is_terminal: bool) -> None:
    """AGENT-11."""
    install_programs(laptop, ".claude", ".codex")
    result = set_up_at_terminal(laptop, None) if is_terminal else laptop(*SETUP).json
    assert (result["agents"], read_program_files(laptop)) == ([], {})
    assert not any("Claude Code" in change for change in result["changes"])
    assert read_learning(laptop) == ("no", "default")
    assert "`peer connect`" in laptop("setup", "--yes").stdout
    checks = laptop.run(["doctor", "--fix", "--json"]).json["checks"]
    assert not any(row["check"].startswith("connect") for row in checks)
    assert read_program_files(laptop) == {}


@pytest.mark.costly
def test_setup_connects_the_programs_if_the_user_agrees(laptop: PeerCli) -> None:
    """AGENT-11."""
    install_programs(laptop, ".claude", ".codex")
    result = set_up_at_terminal(laptop, True, True)
    assert result["agents"] == ["claude", "codex"]
    assert any("Claude Code" in change for change in result["changes"])
    assert all(not row["files"] for row in laptop("connect", "--dry-run", "--json").json)


@pytest.mark.costly
def test_setup_refreshes_a_connection_and_adds_no_other(laptop: PeerCli) -> None:
    """AGENT-11."""
    install_programs(laptop, ".claude")
    set_up_at_terminal(laptop, True, True)
    connected = read_program_files(laptop)
    next(laptop.base.glob(".claude/skills/*/SKILL.md")).unlink()
    install_programs(laptop, ".codex")
    assert laptop(*SETUP).json["agents"] == ["claude"]
    assert read_program_files(laptop) == connected


@pytest.mark.costly
def test_setup_leaves_the_connection_of_another_home(laptop: PeerCli) -> None:
    """AGENT-11."""
    install_programs(laptop, ".claude")
    set_up_at_terminal(laptop, True, True)
    connected = read_program_files(laptop)
    other = (str(laptop.base / "other-share"), "--home", str(laptop.base / "other-home"))
    assert laptop(*SETUP, *other).json["agents"] == []
    assert read_program_files(laptop) == connected


@pytest.mark.costly
@pytest.mark.parametrize(("answer", "expected"), [(True, "yes"), (False, "no")])
def test_decision_on_learning_is_made_once(laptop: PeerCli, *, answer: bool, expected: str) -> None:
    """LEARN-1."""
    install_programs(laptop, ".codex")
    set_up_at_terminal(laptop, True, answer)
    laptop(*SETUP)
    set_up_at_terminal(laptop)
    assert read_learning(laptop) == (expected, "file")


@pytest.mark.costly
@pytest.mark.parametrize(("options", "expected"), [([], "yes"), (["--no-learning"], "no")])
def test_option_decides_on_learning_for_a_connected_program(
    laptop: PeerCli, options: list[str], expected: str
) -> None:
    """LEARN-1."""
    install_programs(laptop, ".codex")
    laptop(*SETUP)
    laptop("connect", "--every", "never")
    laptop(*SETUP, *options)
    laptop(*SETUP)
    assert read_learning(laptop) == (expected, "file")


@pytest.mark.costly
def test_broken_agent_fails_the_setup_but_not_the_other_agents(laptop: PeerCli) -> None:
    install_programs(laptop, ".claude", ".codex")
    (laptop.base / ".claude/settings.json").write_text("{")
    laptop(*SETUP)  # The file does not matter until the user asks for a connection.
    assert set_up_at_terminal(laptop, True, True, code=1)["agents"] == ["codex"]
    assert laptop(*PURGE, code=1).json["errors"]
    assert list_identities(str(laptop.home), "stewards")
    assert not (laptop.base / ".codex/config.toml").exists()


@pytest.mark.costly
def test_connect_offers_learning_until_it_is_decided(laptop: PeerCli) -> None:
    install_programs(laptop, ".claude")
    laptop(*SETUP)
    connect = ("connect", "claude", "--every", "never")
    assert "memory.learn" in laptop(*connect).stderr
    laptop("config", "set", "memory.learn", "no")
    assert "memory.learn" not in laptop(*connect).stderr
