"""Check the settings of connected agent programs for `peer doctor`."""

from __future__ import annotations

from collections.abc import Collection

from peer.health.doctor.findings import Findings, finding_bad, finding_warn
from peer.integrations.agents import install
from peer.integrations.agents.catalog import AGENTS
from peer.integrations.agents.config_files import ConfigFileError


def check_connections(peer_names: Collection[str]) -> Findings:
    """Report each connected agent program that still has the unsafe settings of version 0.2.

    There is no automatic fix, because Codex skips changed hooks until the user trusts them again.

    Args:
        peer_names: The names and addresses of the peers that are being checked.
    """
    for agent in AGENTS:
        check = f"connect {agent.name}"
        try:
            if install.find_connected_address(agent) not in peer_names:
                continue
            paths = install.find_legacy_files(agent)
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
