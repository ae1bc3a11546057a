"""Choose, create and admit the peer that an agent CLI is connected as.

In a home with a steward's key, `peer connect` creates and admits one peer per program. In any other
home all programs share the peer that has joined, so one invitation covers a machine.
"""

from __future__ import annotations

import os
from collections.abc import Callable

from peer.agents.connect.connector import Connector, list_connectors
from peer.api.peer import Peer
from peer.core.clock import SystemClock, SystemEntropy
from peer.governance.authorization import get_authorization
from peer.integrations.agents.connections import find_connection, list_connected_addresses
from peer.locator import Locator
from peer.membership.join import find_name_conflict, join_network
from peer.platform.shell import quote_argument
from peer.stewards.admission import admit_peer
from peer.stewards.signing import SigningSession
from peer.storage import paths
from peer.storage.paths import Identity
from soma_protocol.errors import HumanNeededError, UsageError
from soma_protocol.records import replace


def find_peers(locator: Locator, name: str) -> list[tuple[str, Identity]]:
    """Return the directory and identity of each local peer with this name or address."""
    candidates = paths.list_identities(locator.home, "peers", name.partition("@")[0], errors=[])
    return [
        candidate for candidate in candidates if name in (candidate[1].name, candidate[1].address)
    ]


def get_display_name(locator: Locator, identity: Identity) -> str:
    """Return a peer's short name, or its full address if the name is ambiguous in this home."""
    return identity.address if len(find_peers(locator, identity.name)) > 1 else identity.name


def get_peer_folder(locator: Locator, identity: Identity) -> str:
    """Return the directory of a peer in this home."""
    return paths.get_identity_dir(locator.home, "peers", identity.address, identity.network)


def select_identity(locator: Locator, agent_name: str, name: str) -> tuple[Identity, bool]:
    """Return the named local peer, or the one that this home's steward would create.

    Args:
        locator: Selects the home and the network.
        agent_name: The agent CLI that is being connected.
        name: The peer's name or address.

    Returns:
        The identity, and whether it already exists.

    Raises:
        NotFoundError: The peer does not exist and this home cannot create it.
        UsageError: The name is ambiguous or taken, or the address is in another cluster.
    """
    if find_peers(locator, name) or not paths.list_identities(locator.home, "stewards"):
        named = Locator(home=locator.home, network=locator.network, name=name, environment={})
        return named.identity()[1], True
    steward = _find_steward(locator)[1]
    identity = replace(steward, name=name.partition("@")[0])
    if name not in (identity.name, identity.address):
        raise UsageError(
            f"this home's steward can only add peers to {identity.cluster}; omit the cluster from "
            "the name"
        )
    conflict = find_name_conflict(
        locator.home, identity.share, identity.name, SystemClock(), SystemEntropy()
    )
    if conflict is not None:
        raise UsageError(
            f"{identity.name} {conflict}, on another machine or in another home; choose a "
            f"different name: `peer connect {agent_name} --as OTHER`. If that machine was lost, "
            f"first run `peer join {quote_argument(identity.share)} --name {identity.name} --rekey`"
        )
    return identity, False


def choose_peer_name(locator: Locator, agent: Connector) -> str:
    """Choose the name of the peer that an agent CLI should be connected as.

    An explicit `--as` wins, then an existing connection, then the program's own name if that peer
    exists or can be created, then the machine's peer.

    Raises:
        UsageError: Several peers are possible.
        HumanNeededError: This home has no peer and cannot create one.
    """
    if locator.is_name_explicit and locator.name:
        return locator.name
    connection = find_connection(agent)
    if connection is not None and find_peers(locator, connection.address):
        return connection.address
    if find_peers(locator, agent.name) or paths.list_identities(locator.home, "stewards"):
        return agent.name
    return _choose_machine_peer(locator, agent)


def _choose_machine_peer(locator: Locator, agent: Connector) -> str:
    """Return the address of the peer that the agent programs of a joined machine share."""
    peers = [identity for _, identity in paths.list_identities(locator.home, "peers", errors=[])]
    if not peers:
        raise HumanNeededError(
            "this home has no network; create one with `peer init DIR`, or ask a steward to run "
            "`peer member invite NAME` and then run the printed `peer join` command here"
        )
    if locator.network is not None:
        peers = [peer for peer in peers if peer.uses_share(locator.network)] or peers
    program_names = {program.name for program in list_connectors()}
    connected = list_connected_addresses(excluded=agent)
    # Each preference applies only if some peer meets it.
    peers = [peer for peer in peers if not peer.for_link] or peers
    peers = [peer for peer in peers if peer.name not in program_names] or peers
    peers = [peer for peer in peers if connected & {peer.name, peer.address}] or peers
    if len(peers) > 1:
        names = ", ".join(sorted(get_display_name(locator, peer) for peer in peers))
        raise UsageError(f"several peers could be {agent.title}; choose one with --as: {names}")
    return peers[0].address


def _find_steward(locator: Locator) -> tuple[str, Identity]:
    """Return the home's steward, ignoring `--as`, which names the peer here."""
    return Locator(home=locator.home, network=locator.network, environment=os.environ).steward()


def ensure_member(
    locator: Locator,
    identity: Identity,
    get_signing: Callable[[], SigningSession],
    *,
    exists: bool,
) -> None:
    """Create and admit a peer if it is not a member and this home has a steward's key.

    Args:
        locator: Selects the home and the steward.
        identity: The peer to create or admit.
        get_signing: Opens the steward's signing session. Called only if needed.
        exists: Whether the peer is already in this home.
    """
    if exists:
        peer = Peer(get_peer_folder(locator, identity), identity, exit_on_hang=True)
        if get_authorization(peer.local).member is not None:
            return
    stewards = paths.list_identities(locator.home, "stewards")
    if stewards and _find_steward(locator)[1].cluster == identity.cluster:
        join_network(
            locator.home, identity.share, identity.name, None, SystemClock(), SystemEntropy()
        )
        signing = get_signing()
        signing.retry_on_conflict(
            lambda: admit_peer(
                signing, identity.name, None, reuse=False, confirm=lambda fingerprint: False
            )
        )
