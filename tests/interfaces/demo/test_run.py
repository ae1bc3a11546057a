"""Tests that `peer demo` reports real events, and leaves nothing behind."""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from peer.interfaces.demo import run, scenes
from peer.interfaces.demo.narrator import WIDTH
from peer.platform.processes import find_processes_by_variable
from soma_protocol.errors import SomaError, UsageError
from tests.support.inspection import read_all_files
from tests.support.peer_cli import PeerCli
from tests.support.polling import wait_until
from tests.support.processes import ChildProcess


def list_processes(folder: Path) -> list[int]:
    homes = [str(folder / machine / "home") for machine in ("laptop", "server", "firm")]
    return [pid for home in homes for pid in find_processes_by_variable("PEER_HOME", home)]


@pytest.mark.integration
@pytest.mark.posix
def test_demo_sends_the_corrected_reply_and_refunds_once_despite_a_kill(tmp_path: Path) -> None:
    user = tmp_path / "user"
    user.mkdir()
    (user / ".gitconfig").write_text("[commit]\ngpgsign = true\n[gpg]\nprogram = false\n")
    for scheduler in ("crontab", "systemctl", "launchctl"):
        (user / scheduler).write_text(f"#!/bin/sh\ntouch '{user}/{scheduler}-was-run'\n")
        (user / scheduler).chmod(0o755)
    files_before = read_all_files(user)
    environment = {"HOME": str(user), "PATH": os.pathsep.join([str(user), *os.get_exec_path()])}
    folder = tmp_path / "it's here"
    peer = PeerCli(user, environment)

    # On a busy machine, the demo can exceed the time limit of a `PeerCli` call.
    result = subprocess.run(
        peer.build_argv("demo", str(folder), "--json"),
        env=peer.environment | {"PEER_NAME": "other", "CLAUDECODE": "1"},
        capture_output=True,
        encoding="utf-8",
    )

    assert result.returncode == 0, result.stderr
    summary = json.loads(result.stdout)
    assert list_processes(folder) == []
    assert read_all_files(user) == files_before
    assert summary["reply"] == scenes.CORRECTED_REPLY
    assert summary["refunds"] == [10, 240]
    assert len(summary["board"]) == 2
    assert "R-2" in summary["answer"]
    assert summary["memory"] == summary["answer"]
    assert not (folder / "server").exists()
    assert "host@flat" in summary["lesson"]
    lines = result.stderr.splitlines()
    assert max(len(line) for line in lines if str(tmp_path) not in line) <= WIDTH
    assert lines[-1].strip() == summary["dashboard"]
    dashboard = shlex.split(summary["dashboard"])
    turns = peer("agent", "log", "host", "--json", *dashboard[dashboard.index("web") + 1 :]).json
    assert [turn["outcome"] for turn in turns].count("failed") == 1


@pytest.mark.slow
def test_demo_fails_and_ends_its_processes_if_the_agent_pays_too_much(
    tmp_path: Path, tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch
) -> None:
    agents = tmp_path_factory.mktemp("careless") / "agents"
    shutil.copytree(scenes.AGENTS_FOLDER, agents)
    script = agents / "host/agent.py"
    script.write_text(script.read_text().replace('"euros": euros', '"euros": euros + 1'))
    monkeypatch.setattr(scenes, "AGENTS_FOLDER", agents)
    with pytest.raises(SomaError, match="expected refunds of"):
        run.run_demo(str(tmp_path), lambda line: None)
    assert list_processes(tmp_path) == []


@pytest.mark.slow
@pytest.mark.posix
@pytest.mark.parametrize("signal_number", [signal.SIGINT, signal.SIGTERM])
def test_demo_that_is_stopped_during_a_turn_leaves_no_process_and_no_file(
    tmp_path: Path, signal_number: int
) -> None:
    temporary = tmp_path / "tmp"
    temporary.mkdir()
    peer = PeerCli(tmp_path, {"TMPDIR": str(temporary)})
    command = peer.build_argv("demo")
    with ChildProcess(command, env=peer.environment, stdout=subprocess.PIPE, text=True) as demo:
        assert any("A mail from" in line for line in demo.stdout or ())
        [server] = temporary.glob("*/server")
        wait_until(lambda: any(server.glob("home/peers/*/turns/1")))
        demo.send_signal(signal_number)
        assert "peer agent move" not in demo.communicate()[0]
        assert demo.returncode != 0
        assert list_processes(server.parent) == []
        assert list(temporary.iterdir()) == []


def test_demo_rejects_non_empty_folder_without_changing_it(tmp_path: Path) -> None:
    (tmp_path / "mine").write_text("precious")
    for path in (tmp_path, tmp_path / "mine", tmp_path / "mine" / "below"):
        with pytest.raises(UsageError, match=re.escape(str(path))):
            run.run_demo(str(path), lambda line: None)
    assert read_all_files(tmp_path) == {"mine": b"precious"}


def test_demo_without_git_creates_nothing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(SomaError, match="git"):
        run.run_demo(str(tmp_path / "demo"), lambda line: None)
    assert not (tmp_path / "demo").exists()


@pytest.mark.parametrize("installed", [True, False])
def test_suggested_commands_use_the_invoked_executable(
    installed: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    program = tmp_path / "my bin" / "peer"
    program.parent.mkdir()
    program.write_text("#!/bin/sh\n")
    program.chmod(0o755)
    monkeypatch.setenv("PATH", str(program.parent) if installed else "")
    monkeypatch.setattr(sys, "argv", [str(program), "demo"])
    assert run.get_peer_command() == ("peer" if installed else f"'{program}'")
    monkeypatch.setattr(sys, "argv", [str(tmp_path / "peer" / "__main__.py"), "demo"])
    assert run.get_peer_command() == f"{sys.executable} -m peer"
