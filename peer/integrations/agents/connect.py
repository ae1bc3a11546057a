"""Connect an agent program to a peer, or disconnect it: the workflow of `peer connect`.

`connect_agent` chooses the peer, rehearses the installation, creates and admits the peer if needed,
and only then installs. A configuration file that cannot be edited therefore adds no member.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from contextlib import closing, suppress

from peer.agents.connect.connector import Connector
from peer.agents.selection.ranking import record_connection
from peer.core.local_peer import open_peer
from peer.integrations.agents import install
from peer.integrations.agents.connections import (
    Connection,
    find_connection,
    list_connected_addresses,
)
from peer.integrations.agents.identity import (
    ensure_member,
    find_peers,
    get_display_name,
    select_identity,
)
from peer.integrations.agents.manual_steps import check_search_path, list_manual_steps
from peer.locator import Locator
from peer.scheduling.install import remove_schedule
from peer.sessions.registry import list_live_sessions
from peer.stewards.signing import SigningSession
from peer.storage import open_home_in, paths
from peer.storage.paths import Identity
from soma_protocol.errors import SomaError
from soma_protocol.records import record


@record(kw_only=True)
class ConnectResult:
    """The outcome of connecting or disconnecting one agent program.

    Attributes:
        identity: The peer.
        name: The peer's name, or its address if the name is ambiguous in this home.
        installation: The changes to the program's configuration.
        is_created: Whether the peer is new.
        replaced: The address of the peer that the program was connected as before, if it differs.
        steps: The manual steps without which the change does not fully take effect.
        notes: Further advice for the user.
    """

    identity: Identity
    name: str
    installation: install.Installation
    is_created: bool = False
    replaced: str | None = None
    steps: Sequence[str] = ()
    notes: Sequence[str] = ()


def connect_agent(
    locator: Locator,
    agent: Connector,
    name: str,
    get_signing: Callable[[], SigningSession],
    *,
    dry_run: bool,
) -> ConnectResult:
    """Connect an agent program as a peer, which is created if this home has a steward's key.

    Args:
        locator: Selects the home and the network.
        agent: The program.
        name: The peer's name or address.
        get_signing: Opens the steward's signing session. Called only if needed.
        dry_run: Whether only to report the changes.

    Raises:
        ConfigFileError: The program's configuration cannot be edited, and is unchanged.
        NotFoundError: The peer does not exist and this home cannot create it.
        UsageError: The name is taken elsewhere or is ambiguous.
    """
    identity, exists = select_identity(locator, agent.name, name)
    previous = find_connection(agent)
    placeholders = install.build_placeholders(agent.name, locator.home, identity)
    obstacle = install.find_plugin_obstacle(agent)
    installation = install.install_connection(agent, placeholders, obstacle, dry_run=True)
    if not dry_run:
        ensure_member(locator, identity, get_signing, exists=exists)
        installation = install.install_connection(agent, placeholders, obstacle, dry_run=False)
        if previous is not None and paths.is_same_path(previous.home or locator.home, locator.home):
            _record_connection(locator, previous.address, agent, is_connected=False)
        _record_connection(locator, identity.address, agent, is_connected=True)

    notes = [*installation.notes, *(note.format_map(placeholders) for note in agent.notes)]
    steps = [*check_search_path(), *list_manual_steps(agent, may_start_program=not dry_run)]
    replaced = None
    if previous is not None and not _is_same_peer(previous, locator.home, identity):
        replaced = previous.address
        notes.insert(0, f"this replaces {replaced}, which is still a member")
    return ConnectResult(
        identity=identity,
        name=get_display_name(locator, identity),
        installation=installation,
        is_created=not exists,
        replaced=replaced,
        steps=[f"{step.text}; {step.remedy}" for step in steps],
        notes=notes,
    )


def disconnect_agent(locator: Locator, agent: Connector, *, dry_run: bool) -> ConnectResult:
    """Restore a program's configuration, and stop the syncs of a peer that served only it.

    Args:
        locator: Selects the home.
        agent: The program.
        dry_run: Whether only to report the changes.

    Raises:
        ConfigFileError: The program's configuration cannot be edited, and is unchanged.
    """
    connection = find_connection(agent)
    name = connection.address if connection else locator.name or agent.name
    peers = find_peers(locator, name)
    identity = (
        peers[0][1] if peers else Identity(name=name, cluster="", network="", share="", key="")
    )
    # The record of the original files is in the home that made the connection.
    home = connection.home if connection and os.path.isdir(connection.home) else locator.home
    paths.refuse_old_home(home)
    placeholders = install.build_placeholders(agent.name, home, identity)
    installation = install.remove_connection(agent, placeholders, dry_run=dry_run)

    if connection is not None and not dry_run:
        _record_connection(locator, name, agent, is_connected=False)

    notes = []
    if connection is not None and not peers:
        notes.append(
            f"{name} is not in {locator.home}; pass its home with --home to remove its schedule too"
        )
    elif connection is not None:
        name = get_display_name(locator, identity)
        if _has_other_uses(locator, agent, identity):
            notes.append(f"{name} is still a member, and its schedule is unchanged")
        else:
            notes.append(
                f"{name} is still a member; to remove it, run `peer member leave --as {name}`"
            )
            for folder, peer_identity in peers:
                remove_schedule(locator.home, folder, peer_identity, dry_run=dry_run)
    steps = [
        f"close the session {peer_identity.name}/{session}; until then, messages can still reach it"
        for folder, peer_identity in peers
        for session in _list_session_names(folder, agent)
    ]
    return ConnectResult(
        identity=identity, name=name, installation=installation, steps=steps, notes=notes
    )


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
    """Return the names of a program's open sessions, which keep the plugin that they loaded."""
    try:
        with closing(open_home_in(folder)) as home:
            sessions = list_live_sessions(home)
    except SomaError:
        return []  # Disconnecting must also work with a damaged home.
    return [session.name for session in sessions if session.program == agent.name]


def _is_same_peer(connection: Connection, home: str, identity: Identity) -> bool:
    is_same_name = connection.address in (identity.name, identity.address)
    return is_same_name and paths.is_same_path(connection.home or home, home)


def _has_other_uses(locator: Locator, agent: Connector, identity: Identity) -> bool:
    """Return whether a peer also serves another program, a steward or the machine as a whole."""
    stewards = {steward.name for _, steward in paths.list_identities(locator.home, "stewards")}
    return (
        not stewards
        or identity.name in stewards
        or not list_connected_addresses(excluded=agent).isdisjoint(
            {identity.name, identity.address}
        )
    )
