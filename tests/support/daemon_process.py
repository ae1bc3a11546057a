"""Run `peer run` as a real process and inspect its output."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from typing import Any

import psutil
import pytest

from peer.home.storage import open_home
from tests.support import homes
from tests.support.peer_cli import PeerCli
from tests.support.polling import WAIT_TIMEOUT_S, wait_until
from tests.support.processes import ChildProcess, end_process_tree


class DaemonProcess:
    """A running `peer run` process whose output is captured in files.

    With `is_forked`, the fork server starts it and its children, which saves their imports. They
    are then not its descendants.
    """

    def __init__(
        self, cli: PeerCli, *arguments: str, python: tuple[str, ...] = (), is_forked: bool = False
    ) -> None:
        self.cli = cli
        self.folder = cli.base / f"run-{time.monotonic_ns()}"
        self.folder.mkdir()
        with (self.folder / "out").open("w") as out, (self.folder / "err").open("w") as err:
            streams: dict[str, Any] = {"stdin": subprocess.DEVNULL, "stdout": out, "stderr": err}
            if is_forked:
                self.process = cli.start("run", *arguments, **streams)
            else:
                program, *rest = cli.build_argv("run", *arguments)
                command = [program, *python, *rest]
                self.process = ChildProcess(command, env=cli.environment, **streams)

    @property
    def err(self) -> str:
        return (self.folder / "err").read_text()

    @property
    def out(self) -> str:
        return (self.folder / "out").read_text()

    @property
    def ticks(self) -> list[dict[str, Any]]:
        return [json.loads(line) for line in self.out.splitlines() if line.endswith("}")]

    def list_child_pids(self) -> list[int]:
        return [child.pid for child in psutil.Process(self.process.pid).children()]

    def wait_until_ready(self) -> DaemonProcess:
        wait_until(lambda: "running; " in self.err, lambda: self.err)
        return self

    def stop(self, signal_number: int = signal.SIGTERM) -> int:
        self.process.send_signal(signal_number)
        return self.process.wait(WAIT_TIMEOUT_S)


@pytest.fixture
def start_daemon() -> Iterator[Callable[..., DaemonProcess]]:
    """Provide a function that starts `peer run`, and kill what is left after the test."""
    started: list[DaemonProcess] = []

    def start(cli: PeerCli, *arguments: str, **options: Any) -> DaemonProcess:
        started.append(DaemonProcess(cli, *arguments, **options))
        return started[-1]

    yield start
    for daemon in started:
        if daemon.process.poll() is None:
            end_process_tree(daemon.process.pid)
            daemon.process.wait()


def read_processed_texts(cli: PeerCli, name: str) -> list[str]:
    """Return the texts of the messages that a peer has processed, including duplicates."""
    home = open_home(os.path.join(cli.get_peer_dir(name), "home.db"))
    try:
        return homes.list_processed_texts(home)
    finally:
        home.close()
