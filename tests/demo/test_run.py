"""Tests that `peer demo` does its three jobs, reports real events and changes nothing else."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from peer.demo import common, project, run
from peer.platform.processes import find_processes_by_variable
from peer.platform.programs import find_program
from soma_protocol.errors import SomaError, UsageError
from tests.sandbox.support import SRT_DIRECTORY, require_sandbox
from tests.support.inspection import read_all_files, run_shell
from tests.support.peer_cli import PeerCli
from tests.support.polling import wait_until
from tests.support.tasks.git_repositories import run_git


@pytest.fixture
def base() -> Iterator[Path]:
    """Yield a directory outside /dev/shm, which a sandbox replaces with its own."""
    with tempfile.TemporaryDirectory(prefix="demo-", dir="/var/tmp") as directory:
        yield Path(directory)


def wait_for_processes_to_end(folder: Path) -> None:
    homes = [str(home) for home in folder.glob("*/home")]
    wait_until(lambda: not any(find_processes_by_variable("PEER_HOME", home) for home in homes))


@pytest.mark.integration
@pytest.mark.parametrize("has_sandbox", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_demo_answers_remembers_and_merges(base: Path, has_sandbox: bool) -> None:
    search_path = [path for path in os.get_exec_path() if not find_program("srt", path)]
    if has_sandbox:
        require_sandbox()
        search_path.append(str(SRT_DIRECTORY))
    user = base / "user"
    user.mkdir()
    (user / ".gitconfig").write_text("[commit]\ngpgsign = true\n[gpg]\nprogram = false\n")
    files_before = read_all_files(user)
    peer = PeerCli(user, {"HOME": str(user), "PATH": os.pathsep.join(search_path)})
    folder = base / "it's here"

    # On a busy machine, the demo can exceed the time limit of a `PeerCli` call.
    result = subprocess.run(
        peer.build_argv("demo", str(folder), "--json"),
        env=peer.environment | {"PEER_NAME": "other", "CLAUDECODE": "1"},
        capture_output=True,
        encoding="utf-8",
    )

    assert result.returncode == 0, result.stderr
    summary = json.loads(result.stdout)
    wait_for_processes_to_end(folder)
    assert (summary["ok"], summary["sandbox"]) == (True, has_sandbox)
    assert read_all_files(user) == files_before
    assert ("doctor --fix" in result.stderr) != has_sandbox
    desktop = PeerCli(user, {"PEER_HOME": str(folder / "desktop/home"), "PEER_WORK_SANDBOX": ""})
    settings = {row["name"]: row["value"] for row in desktop("config", "show", "--json").json}
    assert settings["work.sandbox"] == ("on" if has_sandbox else "off")
    assert summary["answer"] in [item["text"] for item in desktop("inbox", "--all", "--json").json]
    assert not (folder / "desktop/shop/CLAUDE.md").exists()
    shop = folder / "laptop/shop"
    assert "//" in run_git(shop, "show", "main:discount.py"), "the task's prompt had the insight"
    assert "Sunday" in run_git(shop, "show", "main:banner.py")
    trailers = re.findall(r"Peer-Task: (\w+)", run_git(shop, "log", "main"))
    assert sorted(trailers) == sorted(summary["merged"])
    assert len(trailers) == 4

    lines = result.stderr.splitlines()
    assert max(len(line) for line in lines if str(base) not in line) <= run.WIDTH
    _dashboard, tasks, knowledge = (line.strip() for line in lines if " --home " in line)
    assert trailers[0][:8] in run_shell(tasks, cwd=user)
    assert "cents" in run_shell(knowledge, cwd=user)


@pytest.mark.slow
def test_demo_fails_and_ends_its_sessions_if_a_step_fails(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    expected = project.CONVENTION
    monkeypatch.setattr(project, "CONVENTION", "The coffee machine takes only coins of ten cents.")
    with pytest.raises(SomaError, match=expected):
        run.run_demo(str(tmp_path), lambda line: None)
    wait_for_processes_to_end(tmp_path)


def test_demo_without_git_creates_nothing(tmp_path: Path) -> None:
    PeerCli(tmp_path)("demo", str(tmp_path / "demo"), env={"PATH": str(tmp_path)}, code=1)
    assert not (tmp_path / "demo").exists()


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
    assert [Path(common.prepare_empty_folder(None))] == list(tmp_path.iterdir())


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
    assert common.get_peer_command() == ("peer" if installed else f"'{program}'")
    monkeypatch.setattr(sys, "argv", [str(tmp_path / "peer" / "__main__.py"), "demo"])
    assert common.get_peer_command() == f"{sys.executable} -m peer"
