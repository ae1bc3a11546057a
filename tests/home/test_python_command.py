"""Python processes that this software starts never import modules of the user's project."""

from __future__ import annotations

import shutil
import subprocess
import sys
import venv
from pathlib import Path

import click
import pytest

import peer
import soma_protocol
import soma_registry
from peer.home.version import NAME, PACKAGE_ROOT
from tests.support.shadowing import plant_modules

pytestmark = pytest.mark.integration

PRINT_COMMAND = "from peer.home.version import PEER_COMMAND; print(*PEER_COMMAND, sep='\\n')"


@pytest.mark.parametrize("installation", ["site-packages", "user", "checkout"])
def test_peer_command_does_not_import_python_modules_from_the_current_directory(
    tmp_path: Path, installation: str
) -> None:
    venv.create(tmp_path / "venv", system_site_packages=installation == "user", symlinks=True)
    python = str(tmp_path / "venv/bin/python")
    site_packages = "lib/python{}.{}/site-packages".format(*sys.version_info)
    environment = {"HOME": str(tmp_path), "PYTHONUSERBASE": str(tmp_path / "user")}
    site = tmp_path / ("user" if installation == "user" else "venv") / site_packages
    site.mkdir(parents=True, exist_ok=True)
    (site / "dependencies.pth").write_text(str(Path(click.__file__).parents[1]))
    target = tmp_path / "checkout" if installation == "checkout" else site
    for package in (peer, soma_protocol, soma_registry):
        folder = Path(package.__path__[0])
        in_checkout = installation == "checkout"
        destination = folder.relative_to(PACKAGE_ROOT) if in_checkout else folder.name
        shutil.copytree(folder, target / destination)
    command = subprocess.check_output(
        [python, "-P", "-c", PRINT_COMMAND],
        env=environment | {"PYTHONPATH": str(target)},
        text=True,
    ).splitlines()
    plant_modules(tmp_path / "project")

    output = subprocess.check_output(
        [*command, "--version"],
        env=environment | {"PYTHONPATH": "."},
        cwd=tmp_path / "project",
        text=True,
    )

    assert output.strip() == NAME
