"""`peer connect` in accounts with dotfiles, mounts and relocated directories."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path

import pytest

from peer.engines.connect import install
from peer.engines.connect.config_io import ConfigFileError
from peer.engines.connect.connector import load_connector
from peer.platform.programs import find_program
from tests.support.agents.config_files import read_files, write_file
from tests.support.peer_cli import PeerCli, make_network
from tests.support.scheduler_tools import FakeSchedulerTools

pytestmark = pytest.mark.integration


@pytest.fixture
def cli(tmp_path: Path) -> PeerCli:
    cli = make_network(tmp_path)
    cli.add_steward_mailbox()
    cli.env = FakeSchedulerTools(tmp_path / "tools").environment
    return cli


@pytest.fixture
def account(cli: PeerCli) -> Path:
    return Path(cli.env["HOME"])


def link_claude_settings(account: Path, text: str) -> Path:
    """Make Claude Code's settings a link into a dotfiles directory, and return the target."""
    target = account / "dotfiles/settings.json"
    write_file(target, text)
    (account / ".claude").mkdir()
    (account / ".claude/settings.json").symlink_to(target)
    return target


def test_bind_mounted_file_is_updated_in_place(cli: PeerCli, account: Path) -> None:
    """AGENT-4: a container often gets ~/.claude.json in this way."""
    host_file = cli.base / "host.json"
    for path in (host_file, account / ".claude.json"):
        write_file(path, '{"theme": "dark"}')
    script = '"$1" --bind "$2" "$3" && shift 3 && exec "$@"'
    prefix = [find_program("unshare") or "", "-rm", "/bin/sh", "-c", script, "sh"]
    prefix += [find_program("mount") or "", str(host_file), str(account / ".claude.json")]
    if not all(prefix) or subprocess.run([*prefix, "/bin/sh", "-c", ":"]).returncode:
        pytest.skip("needs bind mounts in a user namespace")
    command = cli.build_argv("connect", "claude", "--as", "core", "--every", "never")
    subprocess.run([*prefix, *command], env=cli.environment, check=True)
    assert json.loads(host_file.read_text()).keys() == {"theme", "mcpServers"}


@pytest.mark.parametrize(
    ("agent", "variable", "file"),
    [
        ("claude", "CLAUDE_CONFIG_DIR", ".claude.json"),
        ("codex", "CODEX_HOME", "config.toml"),
        ("gemini", "GEMINI_CLI_HOME", ".gemini/settings.json"),
        ("opencode", "XDG_CONFIG_HOME", "opencode/plugins/peer.js"),
    ],
)
def test_relocated_configuration_directory_is_detected_and_used(
    cli: PeerCli, account: Path, agent: str, variable: str, file: str
) -> None:
    """AGENT-4."""
    directory = cli.base / "elsewhere"
    (directory / file).parent.mkdir(parents=True)
    cli.env[variable] = str(directory)
    assert [result["agent"] for result in cli("connect", "--json").json] == [agent]
    assert "PEER_AGENT" in (directory / file).read_text()
    assert read_files(account) == {}
    cli("connect", "--remove")
    assert read_files(directory) == {}


def test_instruction_files_are_neither_created_nor_changed(cli: PeerCli, account: Path) -> None:
    """AGENT-4: opencode reads CLAUDE.md only while it has no AGENTS.md."""
    instructions = {".claude/CLAUDE.md": b"Never push.", ".codex/AGENTS.override.md": b"Ask."}
    for name, content in instructions.items():
        write_file(account / name, content.decode())
    for agent in ("claude", "codex", "gemini", "opencode"):
        cli("connect", agent, "--as", "core")
    assert {
        name: content
        for name, content in read_files(account).items()
        if name.endswith(".md") and not name.endswith("SKILL.md")
    } == instructions


def test_read_only_settings_leave_no_tools_without_the_halt_hook(
    cli: PeerCli, account: Path
) -> None:
    """AGENT-4: Nix links settings into its read-only store."""
    link_claude_settings(account, '{"model": "some"}').chmod(0o444)
    before = read_files(account)
    cli("connect", "claude", code=1)
    assert read_files(account) == before
    assert "claude" not in {
        peer["name"] for peer in cli("member", "list", "--as", "core", "--json").json
    }


def test_disconnecting_keeps_linked_settings_that_are_empty(cli: PeerCli, account: Path) -> None:
    """AGENT-4."""
    target = link_claude_settings(account, "{}\n")
    cli("connect", "claude")
    assert "PEER_AGENT" in target.read_text()
    cli("connect", "claude", "--remove")
    assert (account / ".claude/settings.json").readlink() == target
    assert target.read_text() == "{}\n"


def list_doctor_levels(cli: PeerCli) -> list[str]:
    checks = cli.run(["doctor", "--json"]).json["checks"]
    return [check["severity"] for check in checks if check["check"] == "connect claude"]


def test_interrupted_connection_keeps_a_concurrent_edit_and_is_reported_and_completed(
    cli: PeerCli, account: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """AGENT-4, AGENT-10."""
    cli.env["CLAUDE_CONFIG_DIR"] = str(account)
    monkeypatch.setenv("CLAUDE_CONFIG_DIR", str(account))
    agent = load_connector("claude")
    changes = install.plan_changes(agent, str(cli.home), "kay@lab")
    write_file(account / ".claude.json", '{"numStartups": 1}')
    with pytest.raises(ConfigFileError):
        install.apply_changes(agent, changes)
    assert "PreToolUse" in json.loads((account / "settings.json").read_text())["hooks"]
    assert list_doctor_levels(cli) == ["critical"]
    cli("connect", "claude")
    assert list_doctor_levels(cli) == ["ok"]
    assert list(json.loads((account / ".claude.json").read_text())) == ["numStartups", "mcpServers"]


def test_disabled_hooks_are_reported_by_connect_and_doctor(cli: PeerCli, account: Path) -> None:
    """AGENT-10."""
    write_file(account / ".claude/settings.json", '{"disableAllHooks": true}')
    assert "disableAllHooks" in str(cli("connect", "claude", "--json").json[0]["steps"])
    assert "critical" in list_doctor_levels(cli)
