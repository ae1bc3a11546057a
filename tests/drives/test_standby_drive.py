"""A standby on a network drive, where reads are cached and a tick's last writes follow later."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from operator import sub
from pathlib import Path

import pytest

from tests.drives.mounts import require_fuse
from tests.drives.slow_drive import CACHE_S, SlowDrive, mount_slow_drive
from tests.support.agent_machines import Machine
from tests.support.moves import list_served
from tests.support.polling import pause
from tests.support.standbys import Office, open_office

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]
MAX_EXTRA_OPERATIONS = 4


@pytest.fixture
def drive(tmp_path: Path) -> Iterator[SlowDrive]:
    require_fuse()
    for name in ("disk", "drive"):
        (tmp_path / name).mkdir()
    with ExitStack() as mounts:
        try:
            drive = mounts.enter_context(mount_slow_drive(tmp_path / "disk", tmp_path / "drive"))
        except PermissionError as error:
            pytest.skip(f"needs permission to mount: {error}")
        yield drive


@pytest.fixture
def office(drive: SlowDrive, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Office]:
    monkeypatch.setattr(Machine, "share", tmp_path / "drive/net")
    with open_office(tmp_path, monkeypatch) as office:
        office.pretend_sandbox()
        yield office


def count_idle_operations(office: Office, drive: SlowDrive) -> list[int]:
    """Return the number of operations in an idle tick of each machine, with a cold cache."""
    office.pass_ticks(3)
    counts = []
    for machine in office.machines:
        pause(CACHE_S + 0.1, "the mount's cache must expire")
        before = drive.operations
        machine("tick")
        counts.append(drive.operations - before)
    return counts


def test_standby_adds_few_operations_to_an_idle_tick(
    office: Office, drive: SlowDrive, report: Callable[[str], None]
) -> None:
    """STANDBY-3: also once the shared folder has a term."""
    plain = count_idle_operations(office, drive)
    office.prepare()
    prepared = count_idle_operations(office, drive)

    office.ask("One.")
    office.pass_ticks(4, office.laptop, office.mini)
    assert list_served(office.mini) == ["One."]
    swapped = count_idle_operations(office, drive)[::-1]
    assert not list(office.server.home.glob("peers/books.*/identity.json"))

    report(f"host, third machine and standby: {plain}, then {prepared}, with a term {swapped}")
    for counts in (prepared, swapped):
        assert max(map(sub, counts, plain, strict=True)) <= MAX_EXTRA_OPERATIONS
