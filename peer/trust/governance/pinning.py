"""Pin a network's root: format its fingerprint and detect that a shared folder was replaced."""

from __future__ import annotations

from peer.home.storage.paths import is_same_path, list_identities
from soma_protocol.errors import WrongShareError
from soma_protocol.signing import format_fingerprint, root_fingerprint


def format_root_fingerprint(digest: str) -> str:
    """Format a root's digest as the short fingerprint that users compare."""
    return format_fingerprint(root_fingerprint(digest))


def check_pinned_root(home: str, path: str, network: str, expected: str | None) -> None:
    """Refuse to trust a shared folder that this home already knows as a different network.

    Args:
        home: The `PEER_HOME` directory.
        path: The location of the shared folder.
        network: The id of the network that is there now.
        expected: The root fingerprint that the user gave. If set, this check is skipped.

    Raises:
        WrongShareError: A peer of this home joined a different network at that path.
    """
    if expected is not None:
        return
    for _, identity in list_identities(home, "peers", errors=[]):
        if identity.network != network and is_same_path(identity.share, path):
            raise WrongShareError(
                f"{path} used to hold the network {format_root_fingerprint(identity.network)} but "
                f"now holds {format_root_fingerprint(network)}; ask a steward for the correct "
                "root fingerprint and pass it with --fingerprint"
            )
