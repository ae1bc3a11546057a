"""`peer task list --watch` on a pseudo-terminal."""

from __future__ import annotations

import json
import os
import re
import select
import signal
import subprocess
import termios
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from peer.extensions.tasks.storage.options import TaskOptions
from peer.extensions.tasks.submission import submit
from peer.interfaces.formatting.terminal import display_width
from tests.support.peer_cli import PeerCli, make_network
from tests.support.polling import wait_until
from tests.support.tasks.cli import add_script_engine, open_local_peer

pytestmark = pytest.mark.integration

ROW_PATTERN = re.compile(r"\x1b\[(\d+);1H(.*?)\x1b\[K")


@pytest.fixture
def peer(tmp_path: Path) -> PeerCli:
    cli = make_network(tmp_path)
    cli.env |= {"PEER_NAME": "core", "TERM": "xterm", "NO_COLOR": "1"}
    return cli


class Watcher:
    """A running `peer task list --watch`, and the output that it has written."""

    def __init__(self, process: subprocess.Popen[bytes], descriptor: int) -> None:
        self.process = process
        self._descriptor = descriptor
        self._output = b""

    def read(self) -> str:
        while select.select([self._descriptor], [], [], 0)[0]:
            if not (chunk := os.read(self._descriptor, 65_536)):
                break
            self._output += chunk
        return self._output.decode(errors="replace")

    def get_rows(self, height: int = 24) -> list[str]:
        rows = dict(ROW_PATTERN.findall(self.read()))
        return [rows.get(str(number + 1), "") for number in range(height)]

    def shows(self, text: str) -> bool:
        return any(text in row for row in self.get_rows())


@contextmanager
def start_watcher(peer: PeerCli, ends: tuple[int, int], *options: str) -> Iterator[Watcher]:
    """Run the command with the second of two connected descriptors as its output."""
    argv = peer.build_argv("task", "list", "--watch", *options)
    with subprocess.Popen(
        argv,
        stdout=ends[1],
        env=peer.environment,
        cwd=peer.base,
        # A test run in the background ignores Ctrl-C, which its children would inherit.
        preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),  # noqa: PLW1509
    ) as process:
        try:
            yield Watcher(process, ends[0])
        finally:
            process.kill()
            for descriptor in ends:
                os.close(descriptor)


def open_terminal() -> tuple[int, int]:
    ends = os.openpty()
    termios.tcsetwinsize(ends[1], (24, 80))
    return ends


@pytest.mark.parametrize(("number", "exit_code"), [(signal.SIGINT, 0), (signal.SIGTERM, 143)])
def test_table_follows_a_task_to_its_end_and_restores_the_terminal(
    peer: PeerCli, number: int, exit_code: int
) -> None:
    gate = peer.base / "gate"
    os.mkfifo(gate)
    peer("config", "set", "work.sandbox", "off")
    add_script_engine(peer, "clerk", f"printf 'counting \\342\\200\\256stock\\n'; cat {gate}")
    peer("do", "take the inventory")
    ends = open_terminal()
    modes = termios.tcgetattr(ends[1])
    with start_watcher(peer, ends) as watcher:
        try:
            wait_until(lambda: watcher.shows("counting ?stock"))
            assert watcher.get_rows()[1].split()[1:4] == ["running", "clerk", "core"]
        finally:
            gate.write_text("")
        wait_until(lambda: "done" in watcher.get_rows()[1].split())
        watcher.process.send_signal(number)
        assert watcher.process.wait(120) == exit_code
        assert watcher.read().endswith("\x1b[?25h\x1b[?1049l")
        assert watcher.read().count("\x1b[24;1H") == 1, "an unchanged row is not written again"
        assert termios.tcgetattr(ends[1]) == modes


def test_table_fits_the_terminal_before_and_after_a_resize(peer: PeerCli) -> None:
    with open_local_peer(peer, "core") as core:
        for _ in range(30):
            submit.add_task(core, "\x1b[2J" + "数" * 200, options=TaskOptions(labels=("docs",)))
    ends = open_terminal()
    with start_watcher(peer, ends, "--limit", "30") as watcher:
        wait_until(lambda: all(watcher.get_rows()))
        assert max(map(display_width, watcher.get_rows())) <= 80
        assert "\x1b[2J" not in watcher.read()
        assert "\x1b[25;" not in watcher.read()
        termios.tcsetwinsize(ends[1], (8, 40))
        watcher.process.send_signal(signal.SIGWINCH)
        wait_until(lambda: max(map(display_width, watcher.get_rows(8))) <= 40)


def test_table_needs_a_terminal(peer: PeerCli) -> None:
    assert "needs a terminal" in peer("task", "list", "--watch", code=2).stderr
    peer("task", "list", "--watch", "--count", code=2)


def test_watching_one_remote_task_receives_its_result_without_a_tick(peer: PeerCli) -> None:
    task_id = peer("do", "echo hi", "--on", "scout").stdout.strip()
    command = peer.build_argv("task", "log", "--follow", task_id, "--json")
    with subprocess.Popen(command, env=peer.environment, stdout=subprocess.PIPE) as watcher:

        def has_ended() -> bool:
            peer("tick", "--as", "scout")
            return watcher.poll() is not None

        try:
            wait_until(has_ended)
        finally:
            watcher.kill()
        assert json.loads(watcher.communicate()[0])["state"] == "done"
