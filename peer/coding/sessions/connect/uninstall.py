"""The steps of `peer uninstall` that disconnect the agent programs from a home."""

from __future__ import annotations

from functools import partial

from peer.coding.sessions.connect.connect import disconnect_agent
from peer.coding.sessions.connect.connections import find_connection
from peer.engines.connect.connector import Connector, list_connectors
from peer.home.storage import paths
from peer.interfaces.locator import Locator
from peer.service.hooks import UninstallStep
from soma_protocol.errors import SomaError


def plan_disconnection(home: str) -> list[UninstallStep]:
    """Return a step for each program that may be connected to a home."""
    return [
        UninstallStep(f"disconnect {agent.title}", partial(_disconnect, home, agent))
        for agent in list_connectors()
        if _may_be_connected(home, agent)
    ]


def _may_be_connected(home: str, agent: Connector) -> bool:
    try:
        connection = find_connection(agent)
    except SomaError:
        return True  # Disconnecting reports the unreadable file.
    return connection is not None and paths.is_same_path(connection.home or home, home)


def _disconnect(home: str, agent: Connector) -> list[str]:
    return list(disconnect_agent(Locator(home=home, environment={}), agent, dry_run=False).steps)
