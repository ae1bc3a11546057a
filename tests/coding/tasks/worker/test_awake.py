"""Workers keep the machine awake while there are tasks, and never for longer."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from peer.coding.tasks.dispatch.launcher import is_awake_worker_needed
from peer.coding.tasks.storage.options import TaskOptions
from peer.platform.processes import is_process_running
from peer.platform.sleep import is_inhibitor_installed
from tests.support.homes import tasks as homes
from tests.support.peer_cli import PeerCli, make_network
from tests.support.polling import wait_until
from tests.support.processes import ChildProcess
from tests.support.tasks import commands, submit
from tests.support.tasks.cli import add_script_engine, open_local_peer


@pytest.fixture
def cli(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> PeerCli:
    (tmp_path / "bin").mkdir()
    cli = make_network(tmp_path)
    cli.env["PATH"] = f"{tmp_path / 'bin'}{os.pathsep}{cli.environment['PATH']}"
    cli.env["PEER_WORK_AWAKE"] = ""
    for name, value in cli.env.items():
        monkeypatch.setenv(name, value)
    monkeypatch.setattr(
        "peer.coding.tasks.dispatch.launcher.is_inhibitor_installed", is_inhibitor_installed
    )
    cli.env["PEER_NAME"] = "core"
    _install_inhibitor(cli, f'echo $$ > {tmp_path}/pid; shift $(($# - 1)); exec "$1"')
    return cli


def _install_inhibitor(cli: PeerCli, script: str) -> None:
    for name in ("systemd-inhibit", "caffeinate"):
        (cli.base / "bin" / name).write_text(f"#!/bin/sh\n{script}\n")
        (cli.base / "bin" / name).chmod(0o755)


def _is_inhibited(cli: PeerCli) -> bool:
    file = cli.base / "pid"
    return file.exists() and bool(pid := file.read_text()) and is_process_running(int(pid))


def _add_task(cli: PeerCli, text: str, on: str = "") -> str:
    if on:
        cli("squad", "add", "dev", "core", on)
        cli.tick_all()
    with open_local_peer(cli, "core") as core:
        # A squad without a coordinator leaves the task with its submitter.
        return submit.add_task(core, text, options=TaskOptions(on=on, squad=on and "dev")).id


def _get_sleep_findings(cli: PeerCli) -> list[str]:
    findings = cli.run(["doctor", "--json"]).json["checks"]
    return [finding["severity"] for finding in findings if finding["check"] == "sleep"]


def _start_worker(cli: PeerCli) -> ChildProcess:
    return ChildProcess(cli.build_argv("work"), env=cli.environment)


@pytest.mark.integration
def test_machine_stays_awake_while_a_local_task_runs(cli: PeerCli) -> None:
    add_script_engine(cli, "mine", f"until [ -e {cli.base}/end ]; do sleep 0.1; done; echo ok")
    _add_task(cli, "fix it")
    with _start_worker(cli) as worker:
        try:
            wait_until(lambda: _is_inhibited(cli))
        finally:
            (cli.base / "end").touch()
        assert worker.wait(60) == 0
    assert not _is_inhibited(cli)


@pytest.mark.integration
@pytest.mark.parametrize("is_killed", [False, True])
def test_assigned_task_keeps_the_machine_awake_until_it_or_the_worker_ends(
    cli: PeerCli, is_killed: bool
) -> None:
    task_id = _add_task(cli, "echo hello", on="scout")
    with _start_worker(cli) as worker, open_local_peer(cli, "core") as core:
        wait_until(lambda: _is_inhibited(cli))
        assert homes.get_task(core, task_id).state == "running"
        if is_killed:
            worker.kill()
        else:
            commands.cancel_task(core, task_id)
        worker.wait(60)
        wait_until(lambda: not _is_inhibited(cli))
        assert is_awake_worker_needed(core) == is_killed


def test_machine_may_sleep_while_another_peer_coordinates_its_task(cli: PeerCli) -> None:
    with open_local_peer(cli, "core") as core:
        submit.add_task(core, "echo hello", options=TaskOptions(on="scout"))
        assert not is_awake_worker_needed(core)


@pytest.mark.integration
def test_refused_request_fails_no_task_and_is_reported_by_doctor(cli: PeerCli) -> None:
    _install_inhibitor(cli, "exit 1")
    task_id = _add_task(cli, "echo hello")
    _add_task(cli, "echo hello", on="scout")
    cli("work")
    with open_local_peer(cli, "core") as core:
        assert homes.get_task(core, task_id).state == "done"
        assert not is_awake_worker_needed(core)
    assert _get_sleep_findings(cli) == ["warn"]


@pytest.mark.costly
def test_doctor_names_the_peer_only_if_the_home_has_several(
    cli: PeerCli, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("peer.coding.tasks.views.sleep.probe_inhibitor", lambda: "refused")
    alone = cli.move_to_own_home("scout")
    alone.env["PEER_WORK_AWAKE"] = ""
    assert "work.awake no`" in alone.run(["doctor", "--json"]).stdout
    assert "work.awake no --as" in cli.run(["doctor", "--json"]).stdout


@pytest.mark.costly
def test_setting_lets_the_machine_sleep(cli: PeerCli) -> None:
    cli("config", "set", "work.awake", "no")
    _add_task(cli, "echo hello")
    _add_task(cli, "echo hello", on="scout")
    cli("work")
    assert not (cli.base / "pid").exists()
