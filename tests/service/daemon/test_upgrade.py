"""Tests of upgrading and removing the installation while `peer run` is running."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.conftest import PACKAGES
from tests.support.daemon_process import DaemonProcess, read_processed_texts
from tests.support.peer_cli import ROOT, PeerCli, make_network
from tests.support.polling import wait_until

pytestmark = pytest.mark.slow
# The next version has another name.
NEXT_VERSION = {
    "peer/home/version.py": 'NAME = "soma-network 99"\n',
}


def install_copy(site: Path, additions: dict[str, str]) -> None:
    """Install this checkout with text appended to some files, writing `version.py` last."""
    staging = site.with_name("fresh")
    stamp_file = "peer/home/version.py"
    for package in PACKAGES:
        shutil.copytree(ROOT / package, staging / package)
    for name, text in additions.items():
        with (staging / name).open("a") as file:
            file.write(text)
    shutil.copytree(staging, site, ignore=shutil.ignore_patterns("version.py"), dirs_exist_ok=True)
    (staging / stamp_file).rename(site / stamp_file)
    shutil.rmtree(staging)


@pytest.fixture
def old(tmp_path: Path) -> PeerCli:
    """Give scout a home of its own, because the daemon syncs every peer of its home."""
    return make_network(tmp_path).move_to_own_home("scout")


@pytest.fixture
def daemon(old: PeerCli, tmp_path: Path) -> Iterator[DaemonProcess]:
    """Start `peer run` for core from a separate installation in `site`."""
    install_copy(tmp_path / "site", {})
    cli = PeerCli(tmp_path, {"PYTHONPATH": str(tmp_path / "site")}, warm=False)
    daemon = DaemonProcess(cli, "--as", "core", "--json", python=("-P",))
    try:
        wait_until(lambda: daemon.ticks)
        yield daemon
    finally:
        daemon.stop()


def test_daemon_restarts_with_new_version_after_slow_upgrade(
    daemon: DaemonProcess, old: PeerCli, tmp_path: Path
) -> None:
    """Peers that run the old version keep working with it."""
    site = tmp_path / "site"
    (site / "peer/home/version.py").unlink()
    wait_until(
        lambda: "installation has changed" in daemon.err, "the daemon did not notice the upgrade"
    )
    old("send", "core", "meanwhile", "--as", "scout")
    install_copy(site, NEXT_VERSION)
    old("send", "core", "afterwards", "--as", "scout", "--wait", "received")
    heartbeat = daemon.cli.share / "peers/core/heartbeat.json"
    wait_until(lambda: b"soma-network 99" in heartbeat.read_bytes())
    wait_until(lambda: sum(tick["processed"] for tick in daemon.ticks) == 2)

    daemon.cli("send", "scout", "back", "--as", "core")
    tick = old("tick", "--as", "scout", "--json").json
    assert (tick["quarantined"], tick["problems"]) == (0, [])
    assert read_processed_texts(old, "scout") == ["core: back"]
    assert daemon.stop() == 0
    assert "Traceback" not in daemon.err


def test_daemon_waiting_for_upgrade_can_be_stopped(daemon: DaemonProcess, tmp_path: Path) -> None:
    (tmp_path / "site/peer/home/version.py").unlink()
    wait_until(
        lambda: "installation has changed" in daemon.err, "the daemon did not notice the upgrade"
    )
    assert daemon.stop() == 0
