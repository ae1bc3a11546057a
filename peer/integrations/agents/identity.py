"""Choose, create and admit the peer that an agent CLI is connected as.

In a home with a steward's key, `peer connect` creates and admits the peer. In any other home the
peer must already have joined.
"""

from __future__ import annotations

import os
from collections.abc import Callable

from peer.api.peer import Peer
from peer.core.clock import SystemClock, SystemEntropy
from peer.governance.authorization import get_authorization, load_effective_documents
from peer.integrations.agents import install
from peer.integrations.agents.catalog import AGENTS, AgentProgram
from peer.locator import Locator
from peer.membership.join import find_name_conflict, join_network
from peer.stewards.admission import admit_peer
from peer.stewards.signing import SigningSession
from peer.storage import open_home_in, paths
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


def plan_identity(locator: Locator, agent: AgentProgram, name: str) -> Identity:
    """Return the identity that this home's steward would create for an agent.

    Args:
        locator: Selects the home and the network.
        agent: The agent CLI that is being connected.
        name: The new peer's name or address.

    Raises:
        UsageError: The name is taken, or the address is in another cluster.
    """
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
            f"{identity.name} {conflict}, on another machine or in another home; connect "
            f"{agent.title} under a different name: `peer connect {agent.name} --as OTHER`"
        )
    return identity


def choose_peer_name(locator: Locator, agent: AgentProgram) -> str:
    """Choose the name of the peer that an agent CLI should be connected as.

    An explicit `--as` wins, then an existing connection, then the agent's own name, then the only
    local peer that no other agent uses.

    Raises:
        UsageError: Several peers are possible.
        HumanNeededError: No peer is available and this home cannot create one.
    """
    if locator.is_name_explicit and locator.name:
        return locator.name
    if not agent.parts:
        return locator.identity()[1].name
    peers = [identity for _, identity in paths.list_identities(locator.home, "peers", errors=[])]
    connected = install.find_connected_address(agent)
    if connected is not None and find_peers(locator, connected):
        return connected
    stewards = {identity.name for _, identity in paths.list_identities(locator.home, "stewards")}
    taken = {
        install.find_connected_address(other) or other.name for other in AGENTS if other != agent
    }
    free = sorted(
        {peer.name for peer in peers if taken.isdisjoint({peer.name, peer.address})} - stewards
    )
    if agent.name in free or stewards:
        return agent.name
    if len(free) == 1:
        return free[0]
    if free:
        raise UsageError(
            f"several peers could be {agent.title}; choose one with --as: {', '.join(free)}"
        )
    problem = "this home has no network; create a network with `peer init DIR`"
    if peers:
        existing = peers[0].name
        problem = (
            f"this home has no unused peer for {agent.title}; share the peer {existing} with `peer "
            f"connect {agent.name} --as {existing}`"
        )
    raise HumanNeededError(
        f"{problem}, or ask {_describe_stewards(locator)} to run `peer invite {agent.name}`, then "
        "run `peer join DIR --code CODE` here with the printed code"
    )


def _describe_stewards(locator: Locator) -> str:
    """Return the names of the stewards of this home's networks, joined by "or"."""
    names: set[str] = set()
    for folder, identity in paths.list_identities(locator.home, "peers", errors=[]):
        home = open_home_in(folder)
        names |= {
            steward.name
            for steward in load_effective_documents(home, identity.network).trust.root.stewards
        }
        home.close()
    return " or ".join(sorted(names)) or "a steward of the network"


def _find_steward(locator: Locator) -> tuple[str, Identity]:
    """Return the home's steward, ignoring `--as`, which names the peer here."""
    return Locator(home=locator.home, network=locator.network, environment=os.environ).steward()


def ensure_member(
    locator: Locator,
    peer_locator: Locator,
    identity: Identity,
    get_signing: Callable[[], SigningSession],
    *,
    exists: bool,
) -> None:
    """Create and admit a peer if it is not a member and this home has a steward's key.

    Args:
        locator: Selects the home and the steward.
        peer_locator: Selects the peer.
        identity: The peer to create or admit.
        get_signing: Opens the steward's signing session. Called only if needed.
        exists: Whether the peer is already in this home.
    """
    if (
        exists
        and get_authorization(Peer(*peer_locator.identity(), exit_on_hang=True).context).member
        is not None
    ):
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
