"""The software's name and version, and the commands that run or extend this installation.

Running processes notice an upgrade by a change of this file (`peer.service.daemon.upgrade`). git
rewrites only the files that differ, so a change that moves modules must also edit this one.
"""

from __future__ import annotations

import os
import site
from importlib.util import find_spec

from peer.platform.programs import get_console_python
from peer.platform.shell import join_command

VERSION = "0.7.0"
NAME = f"soma-network {VERSION}"
PACKAGE_ROOT = os.path.abspath(os.path.join(__file__, *[os.pardir] * 3))
_LAUNCHER = os.path.join(PACKAGE_ROOT, "peer", "kernel", "base", "launcher.py")  # Jobs name it.
# -E ignores PYTHONPATH and -P the current directory, so a project's `protocol.py` or
# `sitecustomize.py` is never imported. -I would also hide packages from `pip install --user`.
ISOLATED_PYTHON = (get_console_python(), "-E", "-P")


def python_command(module: str) -> tuple[str, ...]:
    """Return the command that runs a module of this installation, whatever the environment is.

    Use this for every Python process that this software starts or configures.
    """
    # `-m` is preferred because it survives an upgrade of Python, which renames site-packages.
    if PACKAGE_ROOT in site.getsitepackages():
        return (*ISOLATED_PYTHON, "-m", module)
    return (*ISOLATED_PYTHON, _LAUNCHER, module)


PEER_COMMAND = python_command("peer")


def format_install_command(extra: str) -> str:
    """Return the shell command that installs an optional extra into this Python environment.

    Environments created by uv have no pip, so the command uses `uv pip` there.
    """
    python = get_console_python()
    package = f"soma-network[{extra}]"
    if find_spec("pip") is None:
        return join_command(["uv", "pip", "install", "--python", python, package])
    return join_command([python, "-m", "pip", "install", package])
