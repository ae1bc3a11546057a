"""A User-Mode Linux virtual machine that boots from the host's files, read-only, in seconds.

Its kernel provides CIFS, NFS and vfat, which container hosts often lack. Its only network interface
is its own loopback. The boot and mount scripts are in `lab/`.
"""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import pytest

from tests.drives.guest import RESULT_PREFIX
from tests.drives.mounts import require_program, require_root
from tests.support.peer_cli import ROOT
from tests.support.processes import ChildProcess

SCRIPTS = Path(__file__).parent / "lab"
MODULES = Path("/usr/lib/uml/modules")
BOOT_MESSAGE = "VM BOOTED"
TIMEOUT_MINUTES = 40  # Catches hangs only; CIFS runs mostly wait for the server.


def run_in_vm(base: Path, drive: str, *, disk: Path | None = None, **variables: object) -> str:
    """Boot the machine, run the guest program on a drive and return its summary and problems.

    Args:
        base: A directory for the machine's temporary files.
        drive: The name of the mount script in `lab/`.
        disk: A disk image to attach.
        **variables: Environment variables for the script; they must not contain spaces.
    """
    process = start_vm(base, drive, [disk] if disk else [], **variables)
    timeout_note = ""
    try:
        raw_output, _ = process.communicate(timeout=60 * TIMEOUT_MINUTES)
    except subprocess.TimeoutExpired:
        cut_power(process)
        raw_output, _ = process.communicate()
        timeout_note = f"\ntimed out after {TIMEOUT_MINUTES} minutes"
    finally:
        cut_power(process)
    output = raw_output.decode(errors="replace").replace("\r", "") + timeout_note
    if BOOT_MESSAGE not in output:
        pytest.skip(f"User-Mode Linux failed to start: {output[-300:].strip()}")
    if "NOT MOUNTED" in output:
        pytest.skip(f"the VM cannot mount {drive}: {' / '.join(output.splitlines()[-20:])}")
    lines = [line for line in output.splitlines() if line.startswith(RESULT_PREFIX)]
    assert len(lines) == 1, output
    result = json.loads(lines[0].removeprefix(RESULT_PREFIX))
    return "\n  ! ".join([result["summary"], *result["problems"]])


def start_vm(
    base: Path, drive: str, disks: Sequence[Path], **extra_variables: object
) -> subprocess.Popen[bytes]:
    """Boot the machine with its console on `stdout`, or skip the test if that is impossible."""
    require_root()
    kernel = require_program("linux.uml", "user-mode-linux")
    require_program("modprobe", "kmod")
    if not MODULES.is_dir():
        pytest.skip(f"needs {MODULES}: apt install user-mode-linux")
    variables = {"DRIVE": drive, "CHECKOUT": ROOT, "PYTHON": sys.executable, **extra_variables}
    argv = [
        kernel,
        "mem=1G",
        "root=/dev/root",
        "rootfstype=hostfs",
        "rootflags=/",
        "ro",
        f"init={SCRIPTS / 'start.sh'}",
        "quiet",
        "con=null",
        "con0=null,fd:1",
        "con1=null",
        "ssl=null",
        f"umid=lab{os.getpid()}",
        f"uml_dir={base}/",
        *(f"ubd{number}={disk}" for number, disk in enumerate(disks)),
        *(f"{name}={value}" for name, value in variables.items()),
    ]
    return ChildProcess(
        [str(argument) for argument in argv],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        env={**os.environ, "TMPDIR": str(base)},
        start_new_session=True,
    )


def cut_power(process: subprocess.Popen[bytes]) -> None:
    """Kill the machine and its helper processes, if they are still running."""
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
