"""Make file permissions take effect in tests, even when they run as root."""

from __future__ import annotations

import ctypes
import os
import stat
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.peer_cli import CliResult, PeerCli

PR_CAPBSET_DROP = 24
CAPABILITIES = (1, 2, 3)  # CAP_DAC_OVERRIDE, CAP_DAC_READ_SEARCH and CAP_FOWNER.


def drop_root_capabilities() -> None:
    """Drop the capabilities that let root ignore file modes. Used as a `preexec_fn`."""
    if os.geteuid() == 0:
        for capability in CAPABILITIES:
            ctypes.CDLL(None).prctl(PR_CAPBSET_DROP, capability, 0, 0, 0)


def run_unprivileged(peer: PeerCli, *args: str) -> CliResult:
    """Run a `peer` command in a process that must obey file modes."""
    process = subprocess.run(
        peer.build_argv(*args),
        capture_output=True,
        text=True,
        env=peer.environment,
        cwd=peer.base,
        timeout=60,
        preexec_fn=drop_root_capabilities,
    )
    assert "Traceback" not in process.stderr, process.stderr
    return CliResult(process.returncode, process.stdout, process.stderr)


@contextmanager
def remove_mode_bits(bits: int, *roots: Path) -> Iterator[None]:
    """Temporarily clear permission bits on some directories and everything below them."""
    paths = [path for root in roots for path in (root, *root.rglob("*"))]
    modes = [(path, stat.S_IMODE(path.stat().st_mode)) for path in paths]
    for path, mode in reversed(modes):
        path.chmod(mode & ~bits)
    try:
        probe = subprocess.run(["test", "-w", roots[0]], preexec_fn=drop_root_capabilities)
        if probe.returncode == 0:
            pytest.skip("file modes are not enforced on this system")
        yield
    finally:
        for path, mode in modes:
            path.chmod(mode)
