"""`peer run --token-file`: its checks, its ways to end, and the files that it leaves."""

from __future__ import annotations

import os
import signal
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import psutil
import pytest

from peer.coding.pools.worker import foreground
from peer.coding.tasks.dispatch.capacity import get_local_capacity
from peer.engines.sandbox.launch import SRT_PACKAGE
from peer.engines.sandbox.policy import list_private_paths
from peer.home.local_peer import LocalPeer
from peer.platform.processes import find_processes_by_variable, is_process_running
from peer.platform.terminal import is_world_readable_file
from tests.support.daemon_process import DaemonProcess, start_daemon
from tests.support.peer_cli import PeerCli
from tests.support.polling import WAIT_TIMEOUT_S, wait_until

__all__ = ["start_daemon"]
StartDaemon = Callable[..., DaemonProcess]


@dataclass
class Pool:
    """A pool with one place, its owner, and a machine for its workers."""

    owner: PeerCli
    node: PeerCli
    token: Path
    scratch: Path

    def start(self, start_daemon: StartDaemon, *options: str) -> DaemonProcess:
        """Start a worker whose agent runs the script of `submit`."""
        config = self.token.with_name("settings.toml")
        script = self.token.with_name("agent.sh")
        config.write_text(f'[engines]\nown = "sh {script}"\n[work]\nnormal = "own"\n')
        self.node.env["PEER_WORKER_TOKEN"] = self.token.read_text().strip()
        return start_daemon(self.node, f"--config={config}", "--json", *options)

    def submit(self, script: str) -> str:
        self.token.with_name("agent.sh").write_text(f"{script}; echo finished")
        return str(self.owner("do", "--squad", "ci", "Work.", "--json").json["id"])

    def show(self, task_id: str) -> Any:
        return self.owner("task", "show", task_id, "--json").json

    def list_shared_files(self) -> set[Path]:
        return {path for path in self.owner.share.rglob("*") if path.is_file()}

    def assert_node_is_clean(self) -> None:
        assert not list(self.scratch.iterdir())
        assert not list(Path(self.node.env["HOME"]).iterdir())
        assert not self.node.home.exists()
        assert not find_processes_by_variable("TMPDIR", str(self.scratch))


@pytest.fixture
def pool(tmp_path: Path) -> Pool:
    for name in ("owner", "node", "scratch", "user", "bin"):
        (tmp_path / name).mkdir()
    owner = PeerCli(tmp_path / "owner")
    owner(
        "network", "create", str(owner.share), "--cluster=lab", "--steward=kay", "--no-passphrase"
    )
    invitation = owner("member", "invite", "batch", "--workers", "1", "--squad", "ci")
    (tmp_path / "token").write_text(invitation.stdout)
    environment = {
        "TMPDIR": str(tmp_path / "scratch"),
        "HOME": str(tmp_path / "user"),
        "PATH": f"{tmp_path / 'bin'}{os.pathsep}{os.environ['PATH']}",
    }

    node = PeerCli(tmp_path / "node", environment)
    return Pool(owner, node, tmp_path / "token", tmp_path / "scratch")


def install_logged_out_claude(pool: Pool) -> None:
    program = pool.token.with_name("bin") / "claude"
    program.write_text('#!/bin/sh\n[ -n "$ANTHROPIC_API_KEY" ] || echo \'{"loggedIn": false}\'\n')
    program.chmod(0o755)


@pytest.mark.integration
@pytest.mark.parametrize(
    "variables",
    [
        {"PEER_WORK_SANDBOX": "on", "ANTHROPIC_API_KEY": "key", "PEER_API_PAID": "yes"},
        {"PEER_WORK_SHELL": "yes"},
        {"ANTHROPIC_API_KEY": "unapproved"},
    ],
)
def test_unfit_machine_does_not_ask_for_a_place(pool: Pool, variables: dict[str, str]) -> None:
    """POOL-50."""
    install_logged_out_claude(pool)
    files = pool.list_shared_files()
    pool.node("run", "--token-file", str(pool.token), "--exit-when-idle=1s", env=variables, code=6)
    assert pool.list_shared_files() == files
    pool.assert_node_is_clean()


@pytest.mark.costly
@pytest.mark.parametrize(("paid", "engines"), [("no", ("own",)), ("yes", ("claude", "own"))])
def test_worker_offers_only_usable_engines_and_hides_its_token(
    pool: Pool, monkeypatch: pytest.MonkeyPatch, paid: str, engines: tuple[str, ...]
) -> None:
    """POOL-31."""
    install_logged_out_claude(pool)
    config = pool.token.with_name("settings.toml")
    config.write_text('[engines]\nown = "echo"\n[work]\nnormal = "claude own"\n')

    def inspect(peer: LocalPeer) -> str:
        assert get_local_capacity(peer).engines == engines
        assert str(pool.token) in list_private_paths(peer)
        return "full"

    monkeypatch.setattr("peer.engines.selection.engines.is_logged_out", lambda *_: True)
    monkeypatch.setattr(foreground, "MIN_ADMISSION_WAIT_MS", 0)
    monkeypatch.setattr(foreground, "check_lease", inspect)
    files = pool.list_shared_files()
    result = pool.node.run(
        ["run", f"--token-file={pool.token}", f"--config={config}", "--exit-when-idle=1s"],
        env={"PEER_API_PAID": paid, "ANTHROPIC_API_KEY": "key"},
    )
    assert result.exit_code == 4, result
    assert pool.list_shared_files() == files


@pytest.mark.posix
@pytest.mark.parametrize("mode", [0o600, 0o644])
def test_world_readable_token_file_is_detected(tmp_path: Path, mode: int) -> None:
    with (tmp_path / "token").open("w") as file, open(os.devnull, "w") as device:
        (tmp_path / "token").chmod(mode)
        assert is_world_readable_file(file) == (mode == 0o644)
        assert not is_world_readable_file(device)


@pytest.mark.costly
def test_wrong_usage_is_refused_without_showing_the_token(pool: Pool) -> None:
    token = pool.token.read_text().strip()
    assert token not in pool.node("run", "--token-file", token, code=2).stderr
    pool.node("run", env={"PEER_WORKER_TOKEN": ""}, code=2)
    pool.owner("run", "--exit-when-idle=1m", code=2)
    for option in ("--all", "--home=other", "--exit-when-idle=0s", f"--config={pool.token}"):
        pool.node("run", option, env={"PEER_WORKER_TOKEN": token}, code=2)


@pytest.mark.integration
def test_terminated_worker_hands_its_task_to_one_that_then_exits_when_idle(
    pool: Pool, start_daemon: StartDaemon, tmp_path: Path
) -> None:
    """POOL-31, POOL-32."""
    start_daemon(pool.owner, is_forked=True)
    token = pool.token.read_text().strip()
    first = pool.start(start_daemon)
    wait_until(lambda: first.ticks)
    marker = tmp_path / "started"
    task_id = pool.submit(f"if [ -e {marker} ]; then sleep 8; else : >{marker}; sleep 300; fi")
    wait_until(marker.exists)
    descendants = {child.pid for child in psutil.Process(first.process.pid).children(True)}
    assert descendants.isdisjoint(find_processes_by_variable("PEER_WORKER_TOKEN", token))
    second = pool.start(start_daemon, "--exit-when-idle=2s")
    wait_until(lambda: "full" in second.err)

    first.process.send_signal(signal.SIGINT)
    assert first.stop() == 0, first.err
    assert task_id[:8] in first.err
    assert not any(map(is_process_running, descendants))
    wait_until(lambda: pool.show(task_id)["state"] == "done")
    assert second.process.wait(WAIT_TIMEOUT_S) == 0, second.err
    pool.assert_node_is_clean()
    assert pool.show(task_id)["result"].strip() == "finished"


@pytest.mark.integration
def test_cancelled_token_ends_a_busy_worker(
    pool: Pool, start_daemon: StartDaemon, tmp_path: Path
) -> None:
    """POOL-32."""
    start_daemon(pool.owner, is_forked=True)
    worker = pool.start(start_daemon)
    wait_until(lambda: worker.ticks)
    pool.submit(f": >{tmp_path}/started; sleep 300")
    wait_until((tmp_path / "started").exists)
    pool.owner("member", "revoke", "batch")
    assert worker.process.wait(WAIT_TIMEOUT_S) == 6, worker.err
    pool.assert_node_is_clean()


def test_container_image_has_the_tested_sandbox(root: Path) -> None:
    assert SRT_PACKAGE in (root / "docs" / "deploy" / "Containerfile").read_text().split()
