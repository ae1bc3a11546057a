"""Wakeups between the processes of one machine."""

from __future__ import annotations

import os
import socket
from pathlib import Path
from threading import Event

import pytest

from peer.home.processes.wakeups import listen_for_wakeups, wake_listeners
from tests.support.polling import WAIT_TIMEOUT_S


def test_listener_is_woken_by_another_process_and_leaves_no_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    woken = Event()
    (tmp_path / "listeners").mkdir()
    (tmp_path / "listeners" / "1.9").touch()
    os.utime(tmp_path / "listeners" / "1.9", (0, 0))  # A killed process has left it.
    with listen_for_wakeups(str(tmp_path), woken.set):
        monkeypatch.setattr(os, "getpid", lambda: 0)
        wake_listeners(str(tmp_path))
        assert woken.wait(WAIT_TIMEOUT_S)
    assert not list((tmp_path / "listeners").iterdir())


def test_datagram_of_a_process_that_cannot_read_the_home_wakes_no_listener(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """RUN-151."""
    woken = Event()
    wakeups: list[bool] = []

    def record() -> None:
        wakeups.append(True)
        woken.set()

    with listen_for_wakeups(str(tmp_path), record):
        [file] = (tmp_path / "listeners").iterdir()
        pid, port, *_ = file.name.split(".")
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as stranger:
            for guess in ("", f"{pid}.{port}", f"{pid}.{port}."):
                stranger.sendto(guess.encode(), ("127.0.0.1", int(port)))
        monkeypatch.setattr(os, "getpid", lambda: 0)
        wake_listeners(str(tmp_path))
        assert woken.wait(WAIT_TIMEOUT_S)
    assert len(wakeups) == 1


def test_home_that_cannot_be_written_has_no_wakeups(tmp_path: Path) -> None:
    (tmp_path / "listeners").touch()
    with listen_for_wakeups(str(tmp_path), lambda: None):
        wake_listeners(str(tmp_path))
