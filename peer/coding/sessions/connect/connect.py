"""Connect an agent program to a peer, or disconnect it: the workflow of `peer connect`.

A connected program is a caller of its owner's peer, so connecting changes no membership.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing, suppress

from peer.coding.sessions.connect.manual_steps import check_search_path, list_manual_steps
from peer.coding.sessions.runtime.registry import list_live_sessions
from peer.engines.connect import install
from peer.engines.connect.connections import (
    Connection,
    find_connection,
)
from peer.engines.connect.connector import Connector
from peer.engines.selection.ranking import record_connection
from peer.home.local_peer import open_peer
from peer.home.storage import open_home_in, paths
from peer.home.storage.paths import Identity
from peer.interfaces.locator import Locator
from soma_protocol.errors import SomaError
from soma_protocol.records import record


@record(kw_only=True)
class ConnectResult:
    """The outcome of connecting or disconnecting one agent program.

    Attributes:
        identity: The peer.
        changes: The changes to the program's configuration.
        replaced: The address of the peer that the program was connected as before, if it differs.
        steps: The manual steps without which the change does not fully take effect.
        notes: Further advice for the user.
    """

    identity: Identity
    changes: Sequence[install.FileChange]
    replaced: str | None = None
    steps: Sequence[str] = ()
    notes: Sequence[str] = ()


def find_peers(locator: Locator, name: str) -> list[tuple[str, Identity]]:
    """Return the directory and identity of each local peer with this name or address."""
    candidates = paths.list_identities(locator.home, "peers", name.partition("@")[0], errors=[])
    return [
        candidate for candidate in candidates if name in (candidate[1].name, candidate[1].address)
    ]


def _select_peer(locator: Locator, previous: Connection | None) -> Identity:
    """Return the peer that `--as` names, or else the program's current one, or the machine's."""
    if previous is not None and not locator.is_name_explicit and locator.network is None:
        peers = find_peers(locator, previous.address)
        if len(peers) == 1:
            return peers[0][1]
    return locator.identity()[1]


def connect_agent(locator: Locator, agent: Connector, *, dry_run: bool) -> ConnectResult:
    """Connect an agent program to an existing peer.

    Args:
        locator: Selects the peer.
        agent: The program.
        dry_run: Whether only to report the changes.

    Raises:
        ConfigFileError: The program's configuration cannot be edited.
        NotFoundError: No peer matches.
        UsageError: Several peers match.
    """
    previous = find_connection(agent)
    identity = _select_peer(locator, previous)
    changes = install.plan_changes(agent, locator.home, identity.address)
    if not dry_run:
        install.apply_changes(agent, changes)
        install.save_hooks_copy(agent, locator.home, identity.address)
        if previous is not None and paths.is_same_path(previous.home or locator.home, locator.home):
            _record_connection(locator, previous.address, agent, is_connected=False)
        _record_connection(locator, identity.address, agent, is_connected=True)

    notes = list(agent.notes)
    steps = [*check_search_path(), *list_manual_steps(agent, may_start_program=not dry_run)]
    replaced = None
    if previous is not None and not _is_same_peer(previous, locator.home, identity):
        replaced = previous.address
        notes.insert(0, f"this replaces {replaced}, which is still a member")
    return ConnectResult(
        identity=identity,
        changes=changes,
        replaced=replaced,
        steps=[f"{step.text}; {step.remedy}" for step in steps],
        notes=notes,
    )


def disconnect_agent(locator: Locator, agent: Connector, *, dry_run: bool) -> ConnectResult:
    """Remove our entries from a program's configuration. The peer and its schedule are unchanged.

    Args:
        locator: Selects the home.
        agent: The program.
        dry_run: Whether only to report the changes.

    Raises:
        ConfigFileError: The program's configuration cannot be edited.
    """
    connection = find_connection(agent)
    name = connection.address if connection else locator.name or agent.name
    peers = find_peers(locator, name)
    identity = (
        peers[0][1] if peers else Identity(name=name, cluster="", network="", share="", key="")
    )
    home = connection.home if connection else locator.home
    changes = install.plan_changes(agent, home, name, remove=True)
    if not dry_run:
        install.apply_changes(agent, changes)
        _record_connection(locator, name, agent, is_connected=False)

    steps = [
        f"close the session {peer_identity.name}/{session}; until then, messages can still reach it"
        for folder, peer_identity in peers
        for session in _list_session_names(folder, agent)
    ]
    return ConnectResult(identity=identity, changes=changes, steps=steps)


def _record_connection(
    locator: Locator, name: str, agent: Connector, *, is_connected: bool
) -> None:
    """Make a program the default engine of the named local peer, or end that."""
    for folder, identity in find_peers(locator, name):
        # The program's configuration has already changed, and a damaged home must not undo that.
        with suppress(SomaError):
            peer = open_peer(folder, identity, defer_key=True)
            with closing(peer.home):
                record_connection(peer, agent.name, is_connected=is_connected)


def _list_session_names(folder: str, agent: Connector) -> list[str]:
    """Return the names of a program's open sessions, which keep the server that they loaded."""
    try:
        with closing(open_home_in(folder)) as home:
            sessions = list_live_sessions(home)
    except SomaError:
        return []  # Disconnecting must also work with a damaged home.
    return [session.name for session in sessions if session.program == agent.name]


def _is_same_peer(connection: Connection, home: str, identity: Identity) -> bool:
    is_same_name = connection.address in (identity.name, identity.address)
    return is_same_name and paths.is_same_path(connection.home or home, home)
