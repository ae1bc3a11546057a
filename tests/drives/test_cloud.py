"""Delivery over eventually consistent storage: Syncthing folders and rclone mounts.

These tests are slow and run only in `make drives`.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from tests.drives.mounts import Mounts, make_mount_points, require_fuse, require_program
from tests.drives.process_cluster import (
    SUCCESS_OR_SHARE_FAILED,
    ProcessCluster,
    run_delivery_scenario,
)
from tests.drives.servers import SshServer, start_sshd
from tests.drives.syncthing import disconnect, list_conflicts, reconnect, start_instances
from tests.support.network import FIVE_PEERS
from tests.support.polling import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]
Report = Callable[[str], None]


def test_messages_are_delivered_over_syncthing(
    mounts: Mounts, tmp_path: Path, report: Report
) -> None:
    """Files arrive late and in any order."""
    instances = start_instances(mounts)
    report(
        run_delivery_scenario(
            ProcessCluster(tmp_path, [instance.folder for instance in instances], cache_delay_s=12)
        )
    )


def test_delivery_recovers_from_syncthing_partition_and_conflicts(
    mounts: Mounts, tmp_path: Path, report: Report
) -> None:
    """Both sides write during the partition, and one restores old heartbeats and receipts."""
    instances = start_instances(mounts)
    cluster = ProcessCluster(
        tmp_path, [instance.folder for instance in instances], cache_delay_s=12
    )
    cluster.exchange_messages("together")
    cluster.settle()
    second = instances[1].folder
    old = {path: path.read_bytes() for path in _list_remote_state_files(second, cluster)}
    cluster.exchange_messages("together again")
    cluster.settle()
    wait_until(lambda: all(path.read_bytes() != old[path] for path in old), "new files")
    disconnect(instances)
    cluster.exchange_messages("apart")
    for path, data in old.items():
        path.write_bytes(data)
    cluster.exchange_messages("apart for long")
    reconnect(instances)
    wait_until(lambda: list_conflicts(instances), "a conflict")
    settle_rounds = cluster.settle()
    cluster.assert_consistent()
    report(
        f"settled after {settle_rounds} rounds; conflict copies: {len(list_conflicts(instances))}; "
        f"{cluster.measure_idle_tick()}"
    )


def _list_remote_state_files(folder: Path, cluster: ProcessCluster) -> list[Path]:
    """Return the heartbeats and receipts in `folder` written by peers on the other side."""
    remote_folders = [
        folder / "peers" / name for name in FIVE_PEERS if cluster.mount_by_peer[name] != folder
    ]
    receipts = [
        file
        for remote_folder in remote_folders
        for file in remote_folder.glob("receipts/**/*")
        if file.is_file()
    ]
    return [remote_folder / "heartbeat.json" for remote_folder in remote_folders] + receipts


def _mount_rclone(mounts: Mounts, server: SshServer, store: Path, mount_point: Path) -> Path:
    remote = (
        f":sftp,host=127.0.0.1,port={server.port},user=root,key_file={server.key},"
        f"known_hosts_file={server.known_hosts},shell_type=none:{store}"
    )
    return mounts.mount_fuse(
        mount_point,
        require_program("rclone", "rclone"),
        "mount",
        remote,
        mount_point,
        "--config",
        mounts.base / "none",
        "--vfs-cache-mode",
        "writes",
        "--dir-cache-time",
        "2s",
        "--poll-interval",
        "0",
        "--vfs-write-back",
        "1s",
        "--cache-dir",
        mounts.base / f"{mount_point.name}-cache",
        env={"GOMAXPROCS": "1"},
    )


def test_messages_are_delivered_over_rclone_mounts(
    mounts: Mounts, tmp_path: Path, report: Report
) -> None:
    """An rclone mount acknowledges writes before uploading them and shows new files late."""
    require_fuse()
    require_program("rclone", "rclone")
    server = start_sshd(mounts)
    store = mounts.make_folder("store")
    mount_points = [
        _mount_rclone(mounts, server, store, mount_point)
        for mount_point in make_mount_points(mounts)
    ]
    cluster = ProcessCluster(
        tmp_path, mount_points, cache_delay_s=6, exit_codes=SUCCESS_OR_SHARE_FAILED
    )
    report("\n  ! ".join([run_delivery_scenario(cluster), *sorted(set(cluster.problems))]))
