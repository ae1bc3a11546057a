"""Provide the code of version 0.2.0 from the git history, for upgrade tests and benchmarks."""

from __future__ import annotations

import io
import site
import subprocess
import sysconfig
import venv
import zipfile
from pathlib import Path

VERSION = "0.2.0"
COMMIT = "a394f70930869d4501369fee8184b462e0818522"  # The last change to its code.
_REPOSITORY = Path(__file__).resolve().parents[2]


def extract_packages(folder: Path) -> bool:
    """Extract the release's packages into a folder; return False if git cannot provide them."""
    command = ["git", "archive", "--format=zip", COMMIT, "peer", "protocol", "registry"]
    try:
        process = subprocess.run(command, cwd=_REPOSITORY, capture_output=True, check=True)
    except (FileNotFoundError, subprocess.CalledProcessError):
        return False
    with zipfile.ZipFile(io.BytesIO(process.stdout)) as archive:
        archive.extractall(folder)
    return True


def create_environment(folder: Path) -> Path | None:
    """Install the release in a virtual environment that borrows this one's dependencies.

    Returns:
        The environment's Python, or None if git cannot provide the release.
    """
    venv.create(folder, symlinks=True)
    paths = sysconfig.get_paths("venv", {"base": str(folder)})
    packages = Path(paths["purelib"])
    (packages / "dependencies.pth").write_text("\n".join(site.getsitepackages()))
    return Path(paths["scripts"], "python") if extract_packages(packages) else None
