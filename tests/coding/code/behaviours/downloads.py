"""Download the packages and install their test runners, once for all tests."""

from __future__ import annotations

import hashlib
import os
import subprocess
import sys
import tempfile
from pathlib import Path

from peer.platform.locks import try_lock
from tests.coding.code.behaviours.catalog import Package
from tests.support.polling import wait_until

PYTHON_RUNNERS = ("pytest==8.3.5", "nose2==0.15.1")
NODE_RUNNERS = ("tape@5.9.0", "mocha@10.8.2")
# Fixtures later replace HOME, which holds the user's configuration of pip and npm.
_USER_ENVIRONMENT = dict(os.environ)


def download_package(package: Package, cache: Path) -> Path:
    """Return the archive of a package, after verifying its hash."""
    archive = cache / f"{package.release}.tar.gz"
    if not archive.exists():
        command = ["npm", "pack", "--silent", "--ignore-scripts"]
        if package.registry == "pypi":
            name = package.release.partition("==")[0]
            command = [sys.executable, "-m", "pip", "download", "--no-deps", "--no-binary", name]
        with tempfile.TemporaryDirectory(dir=cache) as directory:
            _run(Path(directory), *command, package.release)
            [download] = Path(directory).iterdir()
            download.replace(archive)
    assert hashlib.sha256(archive.read_bytes()).hexdigest() == package.sha256, archive
    return archive


def install_runners(cache: Path) -> list[Path]:
    """Install the test runners, and return the directories to put on the PATH."""
    stamp = cache / "+".join(PYTHON_RUNNERS + NODE_RUNNERS)
    cache.mkdir(parents=True, exist_ok=True)
    with (cache / "lock").open("wb") as lock:
        wait_until(lambda: try_lock(lock.fileno()), timeout_s=3600, interval_s=1)
        if not stamp.exists():
            _run(cache, sys.executable, "-m", "venv", "--clear", "venv")
            _run(cache, "venv/bin/python", "-m", "pip", "install", *PYTHON_RUNNERS)
            _run(cache, "npm", "install", "--ignore-scripts", "--prefix", ".", *NODE_RUNNERS)
            stamp.touch()
    return [cache / "venv/bin", cache / "node_modules/.bin"]


def _run(directory: Path, *command: str) -> None:
    subprocess.run(command, cwd=directory, env=_USER_ENVIRONMENT, check=True)
