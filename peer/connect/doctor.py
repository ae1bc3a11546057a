"""Check the settings of connected agent programs for `peer doctor`."""

from __future__ import annotations

from collections.abc import Collection

from peer.connect import plug
from peer.connect.agents import AGENTS
from peer.connect.files import ConfigFileError
from peer.health.findings import Findings
from peer.health.findings import finding_bad
from peer.health.findings import finding_warn


def check_connections(peer_names: Collection[str]) -> Findings:
    """Report each program that still has the unsafe settings of version 0.2.

    There is no automatic fix, because Codex skips changed hooks until the user trusts them again.

    Args:
        peer_names: The names and addresses of the peers that are being checked.
    """
    for agent in AGENTS:
        check = f"connect {agent.name}"
        try:
            if plug.find_connected_address(agent) not in peer_names:
                continue
            paths = plug.find_legacy_files(agent)
        except ConfigFileError as error:
            yield finding_warn(
                check, f"the settings of {agent.title} cannot be checked", str(error)
            )
            continue
        if paths:
            yield finding_bad(
                check,
                f"{agent.title} has overly broad permissions or hooks that ignore failures, in"
                f" {', '.join(paths)}",
                f"run `peer connect {agent.name}` again",
            )
