"""Recovery from a shared disk that fills up, becomes read-only or is unmounted during traffic.

The store is one tmpfs with two bind mounts, like one server seen from two machines.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import pytest

from tests.drives.mounts import (
    Mounts,
    make_mount_points,
    require_program,
    require_root,
    run_command,
)
from tests.drives.process_cluster import (
    SHARE_FAILED,
    SUCCESS,
    SUCCESS_OR_SHARE_FAILED,
    ProcessCluster,
    make_tick_commands,
)
from tests.support.network import FIVE_PEERS
from tests.support.polling import pause

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]
Report = Callable[[str], None]


@pytest.fixture
def store(mounts: Mounts) -> Path:
    """Mount a small tmpfs."""
    require_root()
    return mounts.mount(mounts.make_folder("store"), "-t", "tmpfs", "-o", "size=8m", "drive")


@pytest.fixture
def cluster(mounts: Mounts, store: Path, tmp_path: Path) -> ProcessCluster:
    """Return a cluster on two mounts of the store that has already exchanged messages."""
    process_cluster = ProcessCluster(
        tmp_path, [mounts.bind(store, mount_point) for mount_point in make_mount_points(mounts)]
    )
    process_cluster.exchange_messages("before")
    return process_cluster


def remount(store: Path, options: str) -> None:
    run_command("mount", "-o", f"remount,{options}", store)


def get_usage(store: Path) -> tuple[int, int]:
    """Return the number of bytes and inodes in use."""
    space = os.statvfs(store)
    return (space.f_blocks - space.f_bfree) * space.f_frsize, space.f_files - space.f_ffree


@pytest.mark.parametrize("exhausted", ["bytes", "inodes"])
def test_messages_sent_while_disk_is_full_are_delivered_later(
    cluster: ProcessCluster, store: Path, report: Report, exhausted: str
) -> None:
    """SEND-1."""
    size, inodes = get_usage(store)
    limit_option = f"size={size + 16_384}" if exhausted == "bytes" else f"nr_inodes={inodes + 2}"
    remount(store, limit_option)
    cluster.exchange_messages("while it is full", SUCCESS_OR_SHARE_FAILED)
    cluster.tick(SUCCESS_OR_SHARE_FAILED)
    assert any("No space left" in line for line in cluster.problems)
    remount(store, "size=8m" if exhausted == "bytes" else "nr_inodes=10000")
    settle_rounds = cluster.settle()
    cluster.assert_consistent()
    report(f"settled {settle_rounds} rounds after space was freed; {cluster.measure_idle_tick()}")


def test_messages_sent_while_ext4_is_full_are_delivered_later(
    mounts: Mounts, tmp_path: Path, report: Report
) -> None:
    """With delayed allocation, a write to ext4 may fail only when it is synced (SEND-1)."""
    require_root()
    image = mounts.base / "image"
    with image.open("wb") as file:
        file.truncate(16 << 20)
    run_command(require_program("mkfs.ext4", "e2fsprogs"), "-q", image)
    store = mounts.mount(mounts.make_folder("store"), mounts.attach_loop_device(image))
    cluster = ProcessCluster(
        tmp_path, [mounts.bind(store, mount_point) for mount_point in make_mount_points(mounts)]
    )
    cluster.exchange_messages("before")
    filler = store / "filler"
    with suppress(OSError), filler.open("wb", buffering=0) as file:
        while file.write(bytes(4096)):
            pass
    cluster.exchange_messages("while it is full", SUCCESS_OR_SHARE_FAILED)
    cluster.tick(SUCCESS_OR_SHARE_FAILED)
    assert any("No space left" in line for line in cluster.problems)
    filler.unlink()
    settle_rounds = cluster.settle()
    cluster.assert_consistent()
    report(f"settled {settle_rounds} rounds after space was freed; {cluster.measure_idle_tick()}")


def test_messages_sent_while_disk_is_read_only_are_delivered_later(
    cluster: ProcessCluster, store: Path, report: Report
) -> None:
    """First one mount becomes read-only, then the whole store (SEND-1)."""
    second_mount = cluster.mount_by_peer[FIVE_PEERS[1]]
    unaffected_peers = [name for name in FIVE_PEERS if cluster.mount_by_peer[name] != second_mount]
    run_command("mount", "-o", "remount,bind,ro", second_mount)
    cluster.exchange_messages("one mount is read-only", SUCCESS_OR_SHARE_FAILED)
    cluster.tick(SUCCESS, unaffected_peers)
    remount(store, "ro")
    cluster.exchange_messages("all is read-only", SUCCESS_OR_SHARE_FAILED)
    assert any("Read-only" in line for line in cluster.problems)
    remount(store, "rw")
    run_command("mount", "-o", "remount,bind,rw", second_mount)
    settle_rounds = cluster.settle()
    cluster.assert_consistent()
    report(
        f"settled {settle_rounds} rounds after the disk became writable; "
        f"{cluster.measure_idle_tick()}"
    )


def test_unmount_during_ticks_is_treated_as_an_outage(
    cluster: ProcessCluster, mounts: Mounts, store: Path, report: Report
) -> None:
    """No peer writes into the empty mount point or is reported as dead (TICK-2)."""
    second_mount = cluster.mount_by_peer[FIVE_PEERS[1]]
    affected_peers = [name for name in FIVE_PEERS if cluster.mount_by_peer[name] == second_mount]
    for number, seconds in enumerate((0.1, 0.3)):
        running = cluster.start_commands(make_tick_commands())
        pause(seconds, "the unmount comes at a different point of the ticks")
        run_command("umount", "-l", second_mount)
        cluster.finish_commands(running, SUCCESS_OR_SHARE_FAILED)
        cluster.exchange_messages(f"absence {number}", SUCCESS_OR_SHARE_FAILED)
        results = cluster.tick(SUCCESS_OR_SHARE_FAILED, affected_peers)
        assert {result.exit_code for result in results} == {SHARE_FAILED}
        assert os.listdir(second_mount) == []
        run_command("mount", "--bind", store, second_mount)
    settle_rounds = cluster.settle()
    cluster.assert_consistent()
    report(f"settled {settle_rounds} rounds after the last remount; {cluster.measure_idle_tick()}")
