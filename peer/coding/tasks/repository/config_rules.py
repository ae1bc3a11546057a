"""The name of a repository's configuration file, and the hosts and ports that it may request."""

from __future__ import annotations

import re

from peer.engines.sandbox.environment import MIN_PORT, PROXY_PORTS

CONFIG_FILE = ".peer.toml"
MAX_ENTRY_CHARS = 200
_MAX_PORT = 65_535
# The last label starts with a letter, which rules out every spelling of an IP address.
_HOST_NAME = re.compile(r"(\*\.)?([a-z0-9-]+\.)+[a-z][a-z0-9-]*")


def find_host_problem(host: object) -> str:
    """Return why a repository cannot request a host, or "" if it can."""
    if not isinstance(host, str) or len(host) > MAX_ENTRY_CHARS or not _HOST_NAME.fullmatch(host):
        return "use a name such as github.com or *.example.org, and `ports` for this machine"
    return "use `ports` for this machine" if host.endswith(".localhost") else ""


def find_port_problem(port: object) -> str:
    """Return why a repository cannot request a port, or "" if it can."""
    if not isinstance(port, int) or not MIN_PORT <= port <= _MAX_PORT:
        return f"use a number from {MIN_PORT} to {_MAX_PORT}"
    return "the sandbox's proxy has this port; use another" if port in PROXY_PORTS else ""
