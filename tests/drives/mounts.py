"""Helpers that mount file systems and start processes for a test, and clean them up.

A missing prerequisite (a package, root privileges or a kernel feature) skips the test.
"""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from tests.support.polling import wait_until
from tests.support.processes import ChildProcess

SBIN = "/usr/local/sbin:/usr/sbin:/sbin"
TIMEOUT_SECONDS = 30


def require_program(name: str, package: str) -> str:
    """Return the path of a program, or skip the test if it is not installed."""
    path = shutil.which(name, path=f"{os.environ.get('PATH', '')}:{SBIN}")
    if path is None:
        pytest.skip(f"needs {name}: apt install {package}")
    return path


def require_root() -> None:
    """Skip the test unless it runs as root."""
    if not hasattr(os, "geteuid") or os.geteuid() != 0:
        pytest.skip("needs root: it mounts file systems")


def require_fuse() -> None:
    """Skip the test unless FUSE is available."""
    require_root()
    try:
        os.close(os.open("/dev/fuse", os.O_RDWR))
    except OSError as error:
        pytest.skip(f"needs FUSE: /dev/fuse: {error.strerror}")


def run_command(*argv: object) -> subprocess.CompletedProcess[str]:
    """Run a command and assert that it succeeds."""
    result = subprocess.run(
        [str(argument) for argument in argv],
        capture_output=True,
        text=True,
        timeout=TIMEOUT_SECONDS,
    )
    assert result.returncode == 0, (argv, result.stdout, result.stderr)
    return result


def is_mount(mount_point: Path) -> bool:
    """Return whether a path is a mount point, including bind mounts and dead FUSE mounts."""
    lines = Path("/proc/self/mounts").read_text(errors="surrogateescape").splitlines()
    return str(mount_point).replace(" ", "\\040") in [line.split(" ")[1] for line in lines]


class Mounts:
    """The mounts and processes of a test, which are cleaned up in reverse order."""

    def __init__(self, base: Path) -> None:
        self.base = base
        self._undo = ExitStack()

    def make_folder(self, name: str) -> Path:
        """Create a directory under `base`."""
        folder = self.base / name
        folder.mkdir(parents=True)
        return folder

    def mount(self, mount_point: Path, *argv: object) -> Path:
        """Run `mount ARGV… MOUNT_POINT`, or skip the test if mounting is not permitted."""
        result = subprocess.run(
            ["mount", *map(str, argv), str(mount_point)], capture_output=True, text=True, timeout=60
        )
        if result.returncode != 0:
            pytest.skip(f"needs permission to mount: {result.stderr.strip()}")
        self._undo.callback(self.unmount, mount_point)
        return mount_point

    def mount_fuse(
        self, mount_point: Path, *argv: object, env: Mapping[str, str] | None = None
    ) -> Path:
        """Start a FUSE program in the foreground and wait until its mount appears."""
        process = self.start(*argv, env=env)
        self._undo.callback(self.unmount, mount_point)

        def mounted() -> bool:
            if process.poll() is not None:
                pytest.skip(f"{argv[0]} failed to mount: {self.read_log_tail(process)}")
            return is_mount(mount_point)

        wait_until(mounted, f"the mount of {argv[0]}")
        return mount_point

    def bind(self, source: Path, mount_point: Path) -> Path:
        """Bind-mount a directory."""
        return self.mount(mount_point, "--bind", source)

    def attach_loop_device(self, image: Path) -> str:
        """Attach an image to a loop device and return its path, or skip the test."""
        result = subprocess.run(
            [require_program("losetup", "mount"), "--find", "--show", str(image)],
            capture_output=True,
            text=True,
        )
        if result.returncode != 0:
            pytest.skip(f"needs a loop device: {result.stderr.strip()}")
        device = result.stdout.strip()
        self._undo.callback(run_command, "losetup", "--detach", device)
        return device

    def unmount(self, mount_point: Path) -> None:
        """Unmount everything at a path, lazily if it is busy."""
        while is_mount(mount_point):
            if subprocess.run(["umount", str(mount_point)], capture_output=True).returncode:
                subprocess.run(["umount", "-l", str(mount_point)], capture_output=True, check=True)

    def start(self, *argv: object, env: Mapping[str, str] | None = None) -> subprocess.Popen[bytes]:
        """Start a process that is terminated when the test ends."""
        with open(self.base / f"{Path(str(argv[0])).name}.log", "ab") as log:
            process = ChildProcess(
                [str(argument) for argument in argv],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env={**os.environ, **(env or {})},
                start_new_session=True,
            )
        process.__dict__["log"] = log.name
        self._undo.callback(_terminate, process)
        return process

    @staticmethod
    def read_log_tail(process: subprocess.Popen[bytes]) -> str:
        """Return the last three lines of a process's output."""
        text = Path(process.__dict__["log"]).read_text(errors="replace")
        return " / ".join(text.strip().splitlines()[-3:])

    def close(self) -> None:
        """Unmount everything and stop all processes."""
        self._undo.close()


def _terminate(process: ChildProcess) -> None:
    with process, suppress(subprocess.TimeoutExpired):
        process.terminate()
        process.wait(10)


def make_mount_points(mounts: Mounts, names: Sequence[str] = ("A", "B")) -> tuple[Path, Path]:
    """Create two directories to mount on."""
    first, second = (mounts.make_folder(name) for name in names)
    return first, second
