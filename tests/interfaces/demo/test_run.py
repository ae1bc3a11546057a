"""Tests that `peer demo` reports real events, and leaves nothing behind."""

from __future__ import annotations

import json
import os
import re
import shlex
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from peer.interfaces.demo import cast, run
from peer.interfaces.demo.narrator import WIDTH
from peer.platform.processes import find_processes_by_variable
from soma_protocol.errors import SomaError, UsageError
from tests.support.inspection import read_all_files
from tests.support.peer_cli import PeerCli
from tests.support.polling import pause, wait_until
from tests.support.processes import ChildProcess


def list_processes(folder: Path) -> list[int]:
    homes = [str(folder / machine / "home") for machine in ("laptop", "server", "partner")]
    return [pid for home in homes for pid in find_processes_by_variable("PEER_HOME", home)]


@pytest.mark.integration
@pytest.mark.posix
def test_demo_shows_each_scene_and_leaves_the_users_home_alone(tmp_path: Path) -> None:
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
    assert [*summary["answers"]] == ["books", "prices", "shipping", "stock"]
    assert summary["dead"] == ["server", "shipping", "stock"]
    assert summary["insight"] == "A kettle costs 30 euros. (from supplier@plant)"
    assert summary["scores"]["liar@plant"] < 0.5 < summary["scores"]["supplier@plant"]
    assert summary["halted"] == ["books", "lead", "prices", "shipping", "stock"]
    assert summary["refunds"] == [240]
    lines = result.stderr.splitlines()
    assert len(lines) <= 72
    assert max(len(line) for line in lines if str(tmp_path) not in line) <= WIDTH
    shown = ("inbox/", "outbox/", "heartbeat.json", "dead", "liar@plant", "halted", "R-1")
    assert re.search(".*".join(shown), result.stderr, re.DOTALL)
    assert lines[-1].strip() == summary["dashboard"]
    dashboard = shlex.split(summary["dashboard"])
    turns = peer("agent", "log", "lead", "--json", *dashboard[dashboard.index("web") + 1 :]).json
    assert [turn["outcome"] for turn in turns] == ["done", "done"]


@pytest.mark.slow
def test_demo_fails_and_ends_its_processes_if_an_agent_is_not_asked(
    tmp_path: Path, tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch
) -> None:
    script = tmp_path_factory.mktemp("careless") / "agent.py"
    condition = "if teammate.is_agent"
    script.write_text(
        cast.SCRIPT.read_text().replace(condition, f"{condition} and teammate.name != 'books'")
    )
    monkeypatch.setattr(cast, "SCRIPT", script)
    with pytest.raises(SomaError, match="expected answers from"):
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
        assert any("server$ peer tick" in line for line in demo.stdout or ())
        [server] = temporary.glob("*/server")
        wait_until(lambda: any(server.glob("home/peers/*/turns/1")))
        for _ in range(3):  # The further ones must not interrupt the clean-up.
            demo.send_signal(signal_number)
            pause(0.02, "signals that arrive together count as one")
        assert "peer halt" not in demo.communicate()[0]
        assert demo.returncode != 0
        assert list_processes(server.parent) == []
        assert list(temporary.iterdir()) == []


def test_demo_rejects_non_empty_folder_without_changing_it(tmp_path: Path) -> None:
    (tmp_path / "mine").write_text("precious")
    for path in (tmp_path, tmp_path / "mine", tmp_path / "mine" / "below"):
        with pytest.raises(UsageError, match=re.escape(str(path))):
            run.run_demo(str(path), lambda line: None)
    assert read_all_files(tmp_path) == {"mine": b"precious"}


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
