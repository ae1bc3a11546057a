"""Power cuts: a whole machine dies amid traffic, and again, over disks and mounts of all kinds.

The lab machine (user-mode Linux, see `tests/drives/machine.py`) keeps homes and share
on images of disks. What it had in memory is gone when it is killed. At the next boot everybody
ticks calmly, and the ledger, which the host keeps from what came over the console, is held against
the homes. Then there is traffic until the next cut.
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
from tests.drives.machine import cut, start
from tests.drives.mounts import program, run

BOOT_TIMEOUT_S = 240
TRAFFIC_SECONDS = (0.3, 4.0)


class DriveSetup(NamedTuple):
    """How the share is mounted (a script of the lab), and on what; `alone`: without the homes."""

    script: str
    mkfs: tuple[str, str, tuple[str, ...]]  # the maker of the file system, its package, words
    size_mib: int = 128
    separate_home_disk: bool = False
    cache_delay_s: float = 0
    required_programs: tuple[tuple[str, str], ...] = ()
    environment: tuple[tuple[str, object], ...] = ()
    needs_fsck: bool = False  # a cut damages what lay on it before; a person has it checked then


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
    """So many cuts on every drive that this machine has."""
    for name, drive in DRIVES.items():
        trial = f"power/{name}"
        if not campaign.is_selected(trial):
            continue
        try:
            # Not where TMPDIR says: under pytest that is below /dev, where the machine has its own
            # files, and it must see the ledger.
            with tempfile.TemporaryDirectory(prefix="crash-", dir="/var/tmp") as base:
                _PowerCutRig(campaign, trial, drive, Path(base)).run(cuts)
        except pytest.skip.Exception as why:
            campaign.skipped.append(f"{trial}: {why}")


class _PowerCutRig:
    """One drive, and a machine that is cut again and again."""

    def __init__(self, campaign: Campaign, trial: str, drive: DriveSetup, base: Path) -> None:
        self.campaign = campaign
        self.trial = trial
        self.drive = drive
        self.base = base
        self.ledger = Ledger(self.base / "ledger")
        self.ledger.path.touch()
        self.rng = random.Random(campaign.derive_seed(trial))
        for command, package in drive.required_programs:
            program(command, package)
        self.disks = [self._create_disk("store", drive.size_mib, drive.mkfs)]
        if drive.separate_home_disk:
            self.disks.append(self._create_disk("home", 64, _EXT4))

    def _create_disk(self, name: str, mib: int, mkfs: tuple[str, str, tuple[str, ...]]) -> Path:
        maker, package, words = mkfs
        image = self.base / name
        with image.open("wb") as file:
            file.truncate(mib << 20)
        run(program(maker, package), *words, image)
        return image

    def run(self, cuts: int) -> None:
        """Traffic and cuts; after each of them calm and a verdict."""
        for number in range(1, cuts + 1):
            self._boot(str(number), after_cut=number > 1)
        self._boot("none", after_cut=True)

    def _boot(self, number: str, *, after_cut: bool) -> None:
        if after_cut and self.drive.needs_fsck:
            fsck = program("fsck.fat", "dosfstools")
            for _ in range(2):
                subprocess.run([fsck, "-y", "-w", self.disks[0]], capture_output=True, timeout=60)
        console = _Console(
            start(
                self.base,
                self.drive.script,
                self.disks,
                PLAY="tests.crash.inside",
                CUT=number,
                SEED=self.campaign.seed,
                LEDGER=self.ledger.path,
                PATIENCE=self.drive.cache_delay_s,
                FRAIL=int(self.drive.needs_fsck),
                **dict(self.drive.environment),
            )
        )
        verdict = self._read_console(console, Findings(unhealthy=["it told no verdict"]))
        if after_cut:
            if verdict:
                verdict.unhealthy += console.output[-12:]
            drive = self.trial.rpartition("/")[2]
            self.campaign.record_trial("power", self.trial, {drive: 1}, verdict)
        elif not console.ready:
            pytest.skip(f"the lab machine does not play: {' / '.join(console.output[-8:])}")

    def _read_console(self, console: _Console, findings: Findings) -> Findings:
        """Until the cut: what comes over the console goes into the ledger."""
        for line in console.read_events():
            match line["what"]:
                case "verdict":
                    findings = Findings(**line["found"])
                    findings.unhealthy += line["odd"]
                    told = len(self.ledger.read("told"))
                    if line["told"] != told:
                        findings.unhealthy.append(f"it knows of {line['told']} of {told} messages")
                case "ready":
                    console.schedule_power_cut(self.rng.uniform(*TRAFFIC_SECONDS))
                case "tried" | "told" | "admitted":
                    self.ledger.append(**line)
                case "ended":
                    findings.unhealthy.append(f"a life ended: {line}")
        return findings


class _Console:
    """What a machine says, until it is silent or its power is cut."""

    def __init__(self, machine: subprocess.Popen[bytes]) -> None:
        self.output: list[str] = []
        self.ready = False
        self._machine = machine
        self._deadline_s = time.monotonic() + BOOT_TIMEOUT_S

    def schedule_power_cut(self, seconds: float) -> None:
        """It has so many seconds to live."""
        self.ready = True
        self._deadline_s = time.monotonic() + seconds

    def read_events(self) -> Iterator[dict[str, Any]]:
        """The lines that are meant for us."""
        try:
            rest = b""
            while data := self._read():
                *lines, rest = (rest + data).split(b"\n")
                for raw in lines:
                    text = raw.decode(errors="replace").strip()
                    self.output.append(text)
                    if text.startswith(CONSOLE_PREFIX):
                        with suppress(ValueError):  # two spoke at once
                            yield json.loads(text.removeprefix(CONSOLE_PREFIX))
        finally:
            cut(self._machine)
            self._machine.communicate()

    def _read(self) -> bytes:
        """The next bytes; none at the end. At the time set the power goes."""
        out = self._machine.stdout
        assert out is not None
        left = max(0.0, self._deadline_s - time.monotonic())
        if not select.select([out], [], [], left)[0]:
            cut(self._machine)
        return os.read(out.fileno(), 1 << 16)
