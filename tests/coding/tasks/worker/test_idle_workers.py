"""A daemon reuses its own idle workers, and loses no task by doing so."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from unittest.mock import Mock

import pytest

from peer.coding.tasks.dispatch import idle_workers, launcher
from peer.coding.tasks.storage.slots import list_worker_slots
from peer.coding.tasks.storage.worker_files import slot_lock_name
from peer.coding.tasks.worker.methods import reload_settings
from peer.home import lock
from peer.home.config.settings_editor import update_settings
from peer.home.local_peer import LocalPeer
from tests.support.homes import tasks as homes
from tests.support.peer_cli import PeerCli, make_network
from tests.support.tasks import submit
from tests.support.tasks.cli import open_local_peer


@pytest.fixture
def cli(tmp_path: Path) -> PeerCli:
    return make_network(tmp_path)


@pytest.fixture
def start(monkeypatch: pytest.MonkeyPatch) -> Mock:
    """Record the starts of workers, which seem to keep running."""
    mock = Mock(return_value=Mock(poll=lambda: None))
    monkeypatch.setattr(launcher, "start_user_process", mock)
    monkeypatch.setattr(launcher, "_started_workers", [])
    return mock


@pytest.fixture
def daemon(cli: PeerCli) -> Iterator[LocalPeer]:
    with open_local_peer(cli, "core") as peer, lock.try_acquire(peer.folder, lock.DAEMON_LOCK):
        peer.is_resident = True
        yield peer


def _submit(peer: LocalPeer) -> None:
    submit.add_task(peer, "work", method="noop")
    assert launcher.start_worker(peer)


@pytest.mark.parametrize(
    ("event", "is_reused"),
    [("none", True), ("timeout", True), ("settings", True), ("command", False)],
)
def test_task_goes_to_the_idle_worker_or_to_a_new_one(
    cli: PeerCli,
    daemon: LocalPeer,
    start: Mock,
    monkeypatch: pytest.MonkeyPatch,
    event: str,
    is_reused: bool,
) -> None:
    def submit_while_idle(_: int) -> None:
        monkeypatch.setattr(idle_workers, "sleep_ms", lambda _: None)
        if event == "settings":
            update_settings(str(daemon.folder), {"work.slots": 5})
            for slot in list_worker_slots(daemon):  # Only the added slots are free.
                locks.enter_context(lock.try_acquire(daemon.folder, slot_lock_name(slot)))
            reload_settings(daemon)
        daemon.is_resident = event != "command"
        _submit(daemon)

    if event == "timeout":  # The task arrives during the last sleep.
        monkeypatch.setattr(idle_workers, "IDLE_TIMEOUT_MS", idle_workers.POLL_INTERVAL_MS)
    monkeypatch.setattr(idle_workers, "sleep_ms", submit_while_idle)
    _submit(daemon)
    options = start.call_args.args[1][-2:]
    with ExitStack() as locks:
        cli("work", "--as", "core", *options)
    done = len(homes.list_tasks(daemon, "done"))
    assert (done, start.call_count) == ((2, 1) if is_reused else (1, 2))
    assert not list(Path(str(daemon.folder)).glob(f"{idle_workers.MARKER_PREFIX}*"))


@pytest.mark.parametrize("state", ["busy", "killed while idle"])
def test_unavailable_worker_is_not_reused(daemon: LocalPeer, start: Mock, state: str) -> None:
    _submit(daemon)
    marker = Path(str(daemon.folder), idle_workers.MARKER_PREFIX + start.call_args.args[1][-1])
    if state != "busy":
        marker.touch()
        start.return_value.poll = lambda: -9
    _submit(daemon)
    assert start.call_count == 2
    assert not marker.exists()


def test_worker_does_not_wait_without_a_daemon(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(idle_workers, "sleep_ms", Mock(side_effect=AssertionError))
    assert not idle_workers.wait_for_reuse(str(tmp_path), 1)
    assert not list(tmp_path.iterdir())
