"""`peer connect`: agents plugged in and out, in scratch accounts, with tools that are not real."""

from __future__ import annotations

import json
import os
import shutil
import tomllib
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import click
import pytest

from peer.cli import cli
from tests.docs.reference import leaves
from tests.support.peer_cli import NAMES, PeerCli, make_network
from tests.support.scheduler_tools import FakeSchedulerTools


@pytest.fixture
def tools(tmp_path: Path) -> FakeSchedulerTools:
    return FakeSchedulerTools(tmp_path / "tools")


@pytest.fixture
def typed(tmp_path: Path, tools: FakeSchedulerTools) -> PeerCli:
    typist = make_network(tmp_path)
    typist.env = tools.environment
    return typist


@pytest.fixture
def account(tools: FakeSchedulerTools) -> Path:
    """The folder in which the programs of agents keep their settings."""
    return Path(tools.environment["HOME"])


def files(folder: Path) -> dict[str, bytes]:
    """What is there, but for what schedulers keep."""
    return {
        str(path.relative_to(folder)): path.read_bytes()
        for path in sorted(folder.rglob("*"))
        if path.is_file() and "systemd" not in path.parts
    }


def write(path: Path, text: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(text.encode())


def test_one_command_makes_an_agent_a_member_with_tools_hooks_and_ticks(
    typed: PeerCli, tools: FakeSchedulerTools, account: Path
) -> None:
    said = typed("connect", "claude")
    assert "Claude Code is connected as claude, and syncs every 5 minutes" in said.stdout
    assert "has no passphrase" in said.stderr
    assert "finds no `peer`: put " in said.stdout, "the PATH of this account has schedulers alone"
    typed("send", "--as", "core", "claude", "welcome")
    assert typed("inbox", "--as", "claude", "--json").json[0]["text"] == "welcome"
    server = json.loads((account / ".claude.json").read_text())["mcpServers"]["peer"]
    assert server["args"][-1] == "mcp"
    assert server["env"] == {"PEER_AGENT": "claude@lab", "PEER_HOME": str(typed.home)}
    settings = json.loads((account / ".claude/settings.json").read_text())
    assert settings["env"] == server["env"]
    assert set(settings["hooks"]) == {"SessionStart", "PreToolUse", "Stop"}
    assert "mcp__peer__send_message" in settings["permissions"]["allow"]
    assert len((account / ".claude/skills/peer/SKILL.md").read_text().splitlines()) <= 60
    assert typed("schedule", "show", "--as", "claude", "--json").json["cron"] == "*/5 * * * *"


def commands() -> Iterator[click.Context]:
    """The whole tree."""
    return leaves(cli, click.Context(cli, info_name="peer"))


THEIRS = {
    ".claude.json": '{\n  "numStartups": 3,\n  "mcpServers": {\n    "ä": {\n      "command": "x"\n'
    '    }\n  },\n  "z": 1,\n  "a": 0.5\n}',
    ".claude/settings.json": '{\n\t"model": "opus",\n\t"hooks": {\n\t\t"Stop": [\n\t\t\t{\n'
    '\t\t\t\t"hooks": []\n\t\t\t}\n\t\t]\n\t},\n\t"permissions": {\n\t\t"allow": [\n'
    '\t\t\t"Bash(ls:*)"\n\t\t],\n\t\t"deny": []\n\t}\n}\n',
    ".codex/config.toml": '# mine\nmodel = "m"\n\n[sandbox_workspace_write]\nnetwork_access = true',
    ".codex/AGENTS.md": "# Rules\r\n\r\nBe kind.",
    ".gemini/settings.json": '{\r\n    "theme": "dark"\r\n}\r\n',
}


def test_what_others_wrote_stays_and_remove_takes_only_ours(typed: PeerCli, account: Path) -> None:
    """AGENT-4: byte for byte, whatever the indentation and the ends of lines."""
    for name, text in THEIRS.items():
        write(account / name, text)
    (account / ".claude/settings.json").chmod(0o640)
    before = files(account)
    first = typed("connect", "--json").json
    assert [one["agent"] for one in first] == ["claude", "codex", "gemini"], "those found here"
    connected = files(account)
    settings = json.loads(connected[".claude/settings.json"])
    assert list(settings)[:3] == ["model", "hooks", "permissions"]
    assert settings["hooks"]["Stop"][0] == {"hooks": []}
    assert settings["permissions"]["allow"][0] == "Bash(ls:*)"
    assert (account / ".claude/settings.json").stat().st_mode & 0o777 == 0o640
    config = tomllib.loads(connected[".codex/config.toml"].decode())
    assert config["mcp_servers"]["peer"]["env"]["PEER_AGENT"] == "codex@lab"
    assert config["sandbox_workspace_write"] == {"network_access": True}
    assert b"\n" not in connected[".gemini/settings.json"].replace(b"\r\n", b"")
    again = typed("connect", "--json").json
    assert [one["files"] for one in again] == [[], [], []]
    assert files(account) == connected
    for agent in ("claude", "codex", "gemini"):
        typed("connect", agent, "--remove")
    assert files(account) == before
    assert typed("schedule", "show", "--as", "claude", "--json").json["installed"] is False


def test_what_a_person_had_written_just_as_we_do_stays(typed: PeerCli, account: Path) -> None:
    """AGENT-4."""
    path = account / ".claude/settings.json"
    allowed = ["Bash(peer inbox:*)", "Bash(peer why:*)"]
    mine = {"env": {"PEER_HOME": str(typed.home)}, "permissions": {"allow": allowed}}
    write(path, json.dumps(mine))
    for _ in range(2):
        typed("connect", "claude")
    typed("connect", "claude", "--remove")
    assert json.loads(path.read_text()) == mine
    mine["env"] = {"PEER_HOME": "/another"}
    write(path, json.dumps(mine))
    assert (
        "has another env.PEER_HOME already, /another" in typed("connect", "claude", code=1).stderr
    )


def test_where_nothing_was_nothing_stays(typed: PeerCli, account: Path) -> None:
    for agent in ("claude", "codex", "agy", "opencode"):
        typed("connect", agent)
        typed("connect", agent, "--remove")
    assert files(account) == {}
    assert not (account / ".claude").exists()


def test_a_dry_run_shows_every_line_and_changes_nothing(typed: PeerCli, account: Path) -> None:
    before = files(typed.base)
    said = typed("connect", "claude", "--dry-run").stdout
    assert '+        "PEER_AGENT": "claude@lab"' in said
    assert "hook Stop" in said
    assert {k: v for k, v in files(typed.base).items() if "calls" not in k} == {
        k: v for k, v in before.items() if "calls" not in k
    }


@pytest.mark.parametrize(
    ("agent", "file", "text"),
    [
        ("claude", ".claude/settings.json", '{"model": "opus",}'),
        ("claude", ".claude.json", '{"mcpServers": {"peer": {"command": "other"}}}'),
        ("claude", ".claude/settings.json", '{"permissions": []}'),
        ("codex", ".codex/config.toml", "model = "),
        ("codex", ".codex/config.toml", '[mcp_servers.peer]\ncommand = "other"\n'),
    ],
)
def test_a_file_that_cannot_be_changed_safely_leaves_everything_as_it_was(
    typed: PeerCli, account: Path, agent: str, file: str, text: str
) -> None:
    write(account / file, text)
    assert file in typed("connect", agent, code=1).stderr
    assert files(account) == {file: text.encode()}
    assert agent not in {one["name"] for one in typed("peers", "--as", "core", "--json").json}


def test_hooks_of_others_in_a_group_with_ours_stay(typed: PeerCli, account: Path) -> None:
    typed("connect", "claude")
    path = account / ".claude/settings.json"
    theirs = {"type": "command", "command": "true"}
    settings = json.loads(path.read_text())
    settings["hooks"]["Stop"][0]["hooks"].append(theirs)
    path.write_text(json.dumps(settings))
    typed("connect", "claude", "--remove", "--home", str(typed.base / "another"))
    assert json.loads(path.read_text()) == {"hooks": {"Stop": [{"hooks": [theirs]}]}}


def test_a_peer_that_waits_to_be_admitted_is_said_to_wait(typed: PeerCli) -> None:
    typed("join", str(typed.share), "--name", "claude")
    shutil.rmtree(typed.home / "stewards")
    assert "claude is not admitted; a steward runs" in typed("connect", "claude").stderr


def test_a_link_to_a_file_stays_a_link(typed: PeerCli, account: Path) -> None:
    write(account / "dotfiles/settings.json", "{}")
    (account / ".claude").mkdir()
    (account / ".claude/settings.json").symlink_to(account / "dotfiles/settings.json")
    typed("connect", "claude")
    assert (account / ".claude/settings.json").is_symlink()
    assert b"PEER_AGENT" in (account / "dotfiles/settings.json").read_bytes()


def test_without_a_stewards_key_a_free_peer_is_taken_or_a_steward_is_named(typed: PeerCli) -> None:
    shutil.rmtree(typed.home / "stewards")
    assert "core, librarian, scout" in typed("connect", "claude", code=2).stderr
    assert "connected as scout" in typed("connect", "claude", "--as", "scout").stdout
    assert "connected as scout" in typed("connect", "claude").stdout, "as before"
    shutil.rmtree(typed.get_peer_dir("core"))
    assert "connected as librarian" in typed("connect", "codex").stdout, "the one that is free"
    said = typed("connect", "gemini", code=6).stderr
    assert "`peer connect gemini --as librarian`" in said
    assert "ask kay for `peer invite gemini`" in said
    assert "`peer join DIR --code CODE`" in said
    nowhere = {"PEER_HOME": str(typed.base / "new")}
    assert (
        "`peer init DIR`, or ask a steward"
        in typed("connect", "gemini", code=6, env=nowhere).stderr
    )


def test_a_peer_that_is_named_after_an_agent_is_for_that_one(typed: PeerCli, account: Path) -> None:
    typed("join", str(typed.share), "--name", "codex")
    for folder in ("stewards", *(f"peers/{typed.get_peer_dir(name).name}" for name in NAMES)):
        shutil.rmtree(typed.home / folder)
    for agent in (".claude", ".codex"):
        (account / agent).mkdir(parents=True)
    said = typed("connect")
    assert "Codex is connected as codex" in said.stdout
    assert "no peer here is free for Claude Code" in said.stderr
    assert "Claude Code" not in said.stdout


def test_where_another_machine_has_the_name_a_dry_run_says_so_like_the_real_one(
    typed: PeerCli,
) -> None:
    away = {"PEER_HOME": str(typed.base / "away")}
    typed("join", str(typed.share), "--name", "claude", env=away)
    said = [typed("connect", "claude", *how, code=2).stderr for how in (("--dry-run",), ())]
    assert said[0] == said[1]
    assert "claude has joined already" in said[0]
    assert "`peer connect claude --as OTHER`" in said[0]


def test_cron_alone_ticks_for_any_peer(typed: PeerCli) -> None:
    said = typed("connect", "cron", "--as", "core", "--every", "2h").stdout
    assert "connected as core, and syncs every 2 hours" in said
    typed("connect", "cron", "--as", "core", "--every", "7m", code=2)
    typed("connect", "cron", "--as", "core", "--every", "never", code=2)
    typed("connect", "cron", "--as", "core", "--remove")
    assert typed("schedule", "show", "--as", "core", "--json").json["installed"] is False


def test_any_other_client_gets_the_same_as_text(typed: PeerCli) -> None:
    server = typed("connect", "--print", "--as", "scout").json["mcpServers"]["peer"]
    assert server["env"]["PEER_AGENT"] == "scout@lab"


# An argument that each command would understand, and commands that stay or take long.
ARGUMENTS: dict[str, Any] = {"dir": "share", "file": "x", "name": "core", "agent": "codex"}
STAY = {"demo", "mcp", "run", "simulate"}


def test_an_agent_that_tries_every_command_there_is_signs_nothing_as_a_steward(
    typed: PeerCli,
) -> None:
    """AGENT-1, beside a steward's key without a passphrase."""

    def signed() -> dict[str, bytes]:
        found = {name: files(typed.share / name) for name in ("charter", "orders")}
        return {name: text for part in found.values() for name, text in part.items()} | files(
            typed.home / "stewards"
        )

    before = signed()
    refused = set()
    for one in commands():
        _, *words = one.command_path.split()
        path = " ".join(words)
        if path in STAY:
            continue
        for param in one.command.params:
            if isinstance(param, click.Argument) and param.required:
                words.append(ARGUMENTS.get(param.name or "", "x"))
            elif param.required:
                words += [param.opts[0], "x"]
        said = typed.run(words, env={"PEER_AGENT": "scout"})
        if "is for people" in said.stderr:
            assert said.exit_code == 6, path
            refused.add(path)
        assert signed() == before, path
    assert {"halt", "admit", "revoke", "goal add", "charter sign", "steward rotate"} <= refused
    assert {"approve", "deny", "resume", "config set", "export", "network create"} <= refused


def test_an_agent_acts_as_itself_and_nobody_else(typed: PeerCli) -> None:
    agent = {"PEER_AGENT": "scout", "PEER_NAME": "core"}
    assert typed("status", env=agent).stdout.startswith("scout@lab")
    typed("send", "librarian", "from scout", env=agent)
    typed("send", "--as", "scout", "librarian", "me", env=agent)
    assert (
        "acts as nobody else" in typed("send", "--as", "kay", "core", "x", code=6, env=agent).stderr
    )
    assert {one["from"] for one in typed("inbox", "--as", "librarian", "--json").json} == {"scout"}
    typed("goal", "list", env=agent)
    assert "Usage" in typed("halt", "--help", env=agent).stdout


@pytest.mark.skipif(not hasattr(os, "mkfifo"), reason="needs a pipe with a name")
def test_what_a_program_writes_while_a_passphrase_is_typed_stays(
    tmp_path: Path, tools: FakeSchedulerTools, account: Path
) -> None:
    """AGENT-4."""
    kay = PeerCli(tmp_path, tools.environment)
    secret = tmp_path / "a"
    typing = tmp_path / "b"
    secret.write_text("secret\n")
    kay("init", str(kay.share), "--as", "kay", "--passphrase-file", str(secret))
    os.mkfifo(typing)
    with ThreadPoolExecutor(1) as pool:
        said = pool.submit(kay, "connect", "claude", "--passphrase-file", str(typing))
        with typing.open("w") as keyboard:  # which waits until somebody asks
            write(account / ".claude.json", '{"numStartups": 1}')
            keyboard.write("secret\n")
        assert "connected as claude" in said.result().stdout
    assert json.loads((account / ".claude.json").read_text()).keys() == {
        "numStartups",
        "mcpServers",
    }
