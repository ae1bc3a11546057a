"""Find the new location of a shared folder that the stewards have moved."""

from __future__ import annotations

from typing import NamedTuple

from peer.home.clock import Entropy
from peer.home.git_remote.access import check_move_destination
from peer.home.shared_folder import fetch_marker, open_share
from peer.home.storage.paths import Identity, is_url, list_identities, save_identity
from peer.trust.governance.verify_documents import verify_network_marker
from soma_protocol.errors import ShareError, ShareUnavailableError, UsageError
from soma_protocol.governance.documents import Roster
from soma_registry.interface import Share


class NewLocation(NamedTuple):
    """A relocated shared folder, opened, and the identity updated to point to it."""

    identity: Identity
    share: Share


def find_new_location(
    identity: Identity, roster: Roster | None, entropy: Entropy, home: str | None
) -> NewLocation | None:
    """Open and verify the new shared folder if the roster says that the cluster has moved.

    Args:
        identity: The local peer or steward, with the location that it currently uses.
        roster: The cluster's effective roster, if known.
        entropy: The source of randomness for the opened folder.
        home: The `PEER_HOME` directory, or None for an in-memory peer.

    Returns:
        The new location, or None if the cluster has not moved or the identity has already followed.

    Raises:
        ShareUnavailableError: The new location cannot be used from this machine.
    """
    destination = roster.share if roster else None
    if destination is None or destination in (identity.announced_share, identity.share):
        return None
    try:
        check_move_destination(destination, identity, home)
        share = open_share(destination, identity.name, entropy, home=home)
        marker = fetch_marker(destination, home)
        verify_network_marker(marker, identity.network, identity.cluster)
    except (ShareError, UsageError) as error:
        remedy = error.remedy
        if not (is_url(destination) and remedy):
            remedy = (
                f"run `peer join DIR --name {identity.name}` with the folder's path on this machine"
            )
        raise ShareUnavailableError(
            f"the shared folder was moved to {destination}, which this machine cannot use "
            f"({error.problem})",
            remedy,
        ) from error
    return NewLocation(identity.with_share(destination, destination), share)


def find_local_share(home: str, steward: Identity, announced_share: str | None) -> str | None:
    """Return this machine's path for the announced location of a steward's shared folder.

    Each machine may mount a drive elsewhere, and only a peer is told the path when it joins.
    Without such a peer, or if the steward knows the location, the result is `announced_share`.
    """
    if announced_share not in (None, steward.announced_share, steward.share):
        wanted = (steward.network, steward.cluster, announced_share)
        for _, peer in list_identities(home, "peers", errors=[]):
            if (peer.network, peer.cluster, peer.announced_share) == wanted:
                return peer.share
    return announced_share


def relocate_stewards(home: str, previous: Identity, new_path: str) -> None:
    """Point the local stewards that used a moved shared folder to its new location.

    Args:
        home: The `PEER_HOME` directory.
        previous: An identity with the network and the old location.
        new_path: The new location.
    """
    for _, steward in list_identities(home, "stewards", errors=[]):
        if (steward.network, steward.share) == (previous.network, previous.share):
            save_identity(home, "stewards", steward.with_share(new_path, new_path))
