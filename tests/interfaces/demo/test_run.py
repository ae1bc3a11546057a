"""Tests that `peer demo` reports real events, and leaves only its folder behind."""

from __future__ import annotations

import json
import os
import re
import shlex
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from peer.home.extension_points import list_manifests
from peer.interfaces.demo import run, scenes
from peer.interfaces.demo.narrator import WIDTH
from peer.platform.processes import find_processes_by_variable
from soma_protocol.errors import SomaError, UsageError
from tests.support.inspection import read_all_files
from tests.support.peer_cli import PeerCli
from tests.support.polling import wait_until
from tests.support.processes import ChildProcess
from tests.support.repositories import run_git


def list_processes(folder: Path) -> list[int]:
    homes = [str(home) for home in folder.glob("*/home")]
    return [pid for home in homes for pid in find_processes_by_variable("PEER_HOME", home)]


@pytest.mark.integration
@pytest.mark.posix
def test_demo_shows_the_team_ignores_the_liar_and_merges(tmp_path: Path) -> None:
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
    assert summary["scores"]["promo@shop"] < 0.5 < summary["scores"]["payments@shop"]
    if any(manifest.name == "code" for manifest in list_manifests()):
        assert len(summary["merged"]) == 2
        assert ">=" in run_git(folder / "shop/site", "show", "main:shipping.py")
    else:
        assert summary.keys() == {"ok", "folder", "scores", "dashboard"}
    lines = result.stderr.splitlines()
    assert max(len(line) for line in lines if str(tmp_path) not in line) <= WIDTH
    assert lines[-1].strip() == summary["dashboard"]
    dashboard = shlex.split(summary["dashboard"])
    agents = peer("agent", "list", "--json", *dashboard[dashboard.index("web") + 1 :]).json
    assert {row["name"] for row in agents} == {"lead", *scenes.EXPERTS}
    assert not any(row["open_questions"] for row in agents)


@pytest.mark.slow
def test_demo_fails_and_ends_its_processes_if_the_liar_tells_the_truth(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(scenes, "LIES", (scenes.LIE, "postage: 5 euros", "pickup: 17:00"))
    with pytest.raises(SomaError, match="promo@shop"):
        run.run_demo(str(tmp_path), lambda line: None)
    assert list_processes(tmp_path) == []


@pytest.mark.slow
@pytest.mark.posix
@pytest.mark.parametrize("signal_number", [signal.SIGINT, signal.SIGTERM])
def test_demo_that_is_stopped_during_a_turn_leaves_no_process(
    tmp_path: Path, signal_number: int
) -> None:
    peer = PeerCli(tmp_path)
    folder = tmp_path / "demo"
    command = peer.build_argv("demo", str(folder))
    with ChildProcess(command, env=peer.environment, stdout=subprocess.PIPE, text=True) as demo:
        assert any("peer send lead" in line for line in demo.stdout or ())
        wait_until(lambda: any(folder.glob("shop/home/peers/*/turns/1")))
        demo.send_signal(signal_number)
        assert "peer status" not in demo.communicate()[0]
        assert demo.returncode != 0
        assert list_processes(folder) == []


def test_demo_rejects_non_empty_folder_without_changing_it(tmp_path: Path) -> None:
    (tmp_path / "mine").write_text("precious")
    for path in (tmp_path, tmp_path / "mine", tmp_path / "mine" / "below"):
        with pytest.raises(UsageError, match=re.escape(str(path))):
            run.run_demo(str(path), lambda line: None)
    assert read_all_files(tmp_path) == {"mine": b"precious"}


def test_demo_without_folder_uses_a_temporary_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    assert [Path(run.prepare_empty_folder(None))] == list(tmp_path.iterdir())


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
