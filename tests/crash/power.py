"""Power-cut tests: a whole machine is killed repeatedly under load, on several file systems.

A user-mode Linux machine (see `tests/drives/machine.py`) keeps the homes and the shared folder on
disk images, and loses its memory when it is killed. After the next boot, all peers tick without
faults. The homes are then checked against the ledger, which the host builds from console output.
Traffic then runs until the next cut.
"""

from __future__ import annotations

import json
import os
import random
import select
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from tests.crash.campaign import Campaign
from tests.crash.inside import CONSOLE_PREFIX
from tests.crash.ledger import Findings, Ledger
from tests.drives.machine import cut_power, start_vm
from tests.drives.mounts import require_program, run_command

BOOT_TIMEOUT_S = 240
TRAFFIC_SECONDS = (0.3, 4.0)


class DriveSetup(NamedTuple):
    """The file system and mount configuration of one power-cut test.

    Attributes:
        script: The machine script that mounts the shared folder.
        mkfs: The formatting command, its package and its arguments.
        separate_home_disk: Whether the homes are on a different disk than the shared folder.
        cache_delay_s: How long a mount may show stale data.
        required_programs: Further (command, package) pairs that must be installed.
        needs_fsck: Whether a cut can damage existing files, so that fsck must run first.
    """

    script: str
    mkfs: tuple[str, str, tuple[str, ...]]
    size_mib: int = 128
    separate_home_disk: bool = False
    cache_delay_s: float = 0
    required_programs: tuple[tuple[str, str], ...] = ()
    environment: tuple[tuple[str, object], ...] = ()
    needs_fsck: bool = False


_EXT4 = ("mkfs.ext4", "e2fsprogs", ("-q", "-F"))
DRIVES = {
    "ext4": DriveSetup("disk", _EXT4, environment=(("TYPE", "ext4"),)),
    "xfs": DriveSetup(
        "disk", ("mkfs.xfs", "xfsprogs", ("-q",)), 320, environment=(("TYPE", "xfs"),)
    ),
    "btrfs": DriveSetup(
        "disk", ("mkfs.btrfs", "btrfs-progs", ("-q",)), 256, environment=(("TYPE", "btrfs"),)
    ),
    "vfat": DriveSetup(
        "disk",
        ("mkfs.vfat", "dosfstools", ()),
        separate_home_disk=True,
        environment=(("TYPE", "vfat"),),
        needs_fsck=True,
    ),
    "cifs": DriveSetup(
        "cifs",
        _EXT4,
        separate_home_disk=True,
        cache_delay_s=4,
        required_programs=(
            ("smbd", "samba"),
            ("smbpasswd", "samba-common-bin"),
            ("mount.cifs", "cifs-utils"),
        ),
    ),
    "nfs": DriveSetup(
        "nfs",
        _EXT4,
        separate_home_disk=True,
        cache_delay_s=4,
        environment=(("VERSION", "4.2"),),
        required_programs=(
            ("exportfs", "nfs-kernel-server"),
            ("mount.nfs", "nfs-common"),
            ("rpcbind", "rpcbind"),
        ),
    ),
}


def run_power_cuts(campaign: Campaign, cuts: int) -> None:
    """Run the given number of power cuts on every drive type that this host supports."""
    for name, drive in DRIVES.items():
        trial = f"power/{name}"
        if not campaign.is_selected(trial):
            continue
        try:
            # Under pytest, TMPDIR is below /dev, which the guest replaces with its own. The guest
            # must be able to read the ledger.
            with tempfile.TemporaryDirectory(prefix="crash-", dir="/var/tmp") as base:
                _PowerCutRig(campaign, trial, drive, Path(base)).run(cuts)
        except pytest.skip.Exception as reason:
            campaign.skipped.append(f"{trial}: {reason}")


class _PowerCutRig:
    """One drive setup and a virtual machine whose power is cut repeatedly."""

    def __init__(self, campaign: Campaign, trial: str, drive: DriveSetup, base: Path) -> None:
        self.campaign = campaign
        self.trial = trial
        self.drive = drive
        self.base = base
        self.ledger = Ledger(self.base / "ledger")
        self.ledger.path.touch()
        self.rng = random.Random(campaign.derive_seed(trial))
        for command, package in drive.required_programs:
            require_program(command, package)
        self.disks = [self._create_disk("store", drive.size_mib, drive.mkfs)]
        if drive.separate_home_disk:
            self.disks.append(self._create_disk("home", 64, _EXT4))

    def _create_disk(self, name: str, mib: int, mkfs: tuple[str, str, tuple[str, ...]]) -> Path:
        command, package, args = mkfs
        image = self.base / name
        with image.open("wb") as file:
            file.truncate(mib << 20)
        run_command(require_program(command, package), *args, image)
        return image

    def run(self, cuts: int) -> None:
        """Boot and cut the machine repeatedly, verifying the homes after each cut."""
        for number in range(1, cuts + 1):
            self._boot(str(number), after_cut=number > 1)
        self._boot("none", after_cut=True)

    def _boot(self, number: str, *, after_cut: bool) -> None:
        if after_cut and self.drive.needs_fsck:
            fsck = require_program("fsck.fat", "dosfstools")
            for _ in range(2):
                subprocess.run([fsck, "-y", "-w", self.disks[0]], capture_output=True, timeout=60)
        console = _Console(
            start_vm(
                self.base,
                self.drive.script,
                self.disks,
                MODULE="tests.crash.inside",
                CUT=number,
                SEED=self.campaign.seed,
                LEDGER=self.ledger.path,
                CACHE_DELAY=self.drive.cache_delay_s,
                FRAIL=int(self.drive.needs_fsck),
                **dict(self.drive.environment),
            )
        )
        findings = self._read_console(
            console, Findings(unhealthy=["the guest reported no findings"])
        )
        if after_cut:
            if findings:
                findings.unhealthy += console.output[-12:]
            drive = self.trial.rpartition("/")[2]
            self.campaign.record_trial("power", self.trial, {drive: 1}, findings)
        elif not console.ready:
            pytest.skip(
                f"the virtual machine did not start the test: {' / '.join(console.output[-8:])}"
            )

    def _read_console(self, console: _Console, findings: Findings) -> Findings:
        """Copy the guest's events into the ledger until the cut, and return its findings."""
        for line in console.read_events():
            match line["kind"]:
                case "verdict":
                    findings = Findings(**line["findings"])
                    findings.unhealthy += line["problems"]
                    confirmed = len(self.ledger.read("confirmed"))
                    if line["confirmed"] != confirmed:
                        findings.unhealthy.append(
                            f"the guest saw only {line['confirmed']} of {confirmed} confirmed "
                            "messages"
                        )
                case "ready":
                    console.schedule_power_cut(self.rng.uniform(*TRAFFIC_SECONDS))
                case "attempted" | "confirmed" | "admitted":
                    self.ledger.append(**line)
                case "ended":
                    findings.unhealthy.append(f"a traffic process exited: {line}")
        return findings


class _Console:
    """The console output of a virtual machine, up to its exit or power cut."""

    def __init__(self, machine: subprocess.Popen[bytes]) -> None:
        self.output: list[str] = []
        self.ready = False
        self._machine = machine
        self._deadline_s = time.monotonic() + BOOT_TIMEOUT_S

    def schedule_power_cut(self, seconds: float) -> None:
        """Cut the power after the given number of seconds."""
        self.ready = True
        self._deadline_s = time.monotonic() + seconds

    def read_events(self) -> Iterator[dict[str, Any]]:
        """Yield the JSON events in the console output."""
        try:
            partial_line = b""
            while data := self._read():
                *lines, partial_line = (partial_line + data).split(b"\n")
                for raw in lines:
                    text = raw.decode(errors="replace").strip()
                    self.output.append(text)
                    if text.startswith(CONSOLE_PREFIX):
                        with suppress(ValueError):  # Two processes wrote at the same time.
                            yield json.loads(text.removeprefix(CONSOLE_PREFIX))
        finally:
            cut_power(self._machine)
            self._machine.communicate()

    def _read(self) -> bytes:
        """Return the next output, or b"" at the end, cutting the power once the deadline passes."""
        out = self._machine.stdout
        assert out is not None
        remaining_s = max(0.0, self._deadline_s - time.monotonic())
        if not select.select([out], [], [], remaining_s)[0]:
            cut_power(self._machine)
        return os.read(out.fileno(), 1 << 16)
