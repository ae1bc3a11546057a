"""The name and version of this software; how this installation is run, and gets an extra."""

from __future__ import annotations

import sys
from importlib.util import find_spec
from shlex import quote

VERSION = "0.2.0"
NAME = f"soma-network {VERSION}"
PEER_COMMAND = (sys.executable, "-P", "-m", "peer")  # -P: no imports from the current folder


def how_to_install(extra: str) -> str:
    """The command that adds an extra where this runs; what uv has made holds no pip."""
    python, package = quote(sys.executable), f"'soma-network[{extra}]'"
    if find_spec("pip") is None:
        return f"uv pip install --python {python} {package}"
    return f"{python} -m pip install {package}"
