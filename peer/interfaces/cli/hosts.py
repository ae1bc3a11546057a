"""Open the machine's peer and its steward's key, for the commands that change its agents."""

from __future__ import annotations

from peer.home.caller import require_user
from peer.home.local_peer import LocalPeer
from peer.home.storage.paths import list_identities
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.scheduling import select_identity
from peer.interfaces.cli.signing import open_signing, print_signing_warnings
from peer.membership.stewards.signing import SigningSession
from soma_protocol.errors import NotFoundError


def open_host(invocation: Invocation, action: str) -> LocalPeer:
    """Open the peer that hosts agents. Raise `SomaError`, naming `action`, unless a user calls."""
    if not list_identities(invocation.home, "peers"):
        raise NotFoundError("this machine is not in a network yet", "run `peer setup` first")
    host = invocation.open_context()
    require_user(host.caller, action)
    return host


def open_steward(
    invocation: Invocation, host: LocalPeer, passphrase_file: str | None
) -> SigningSession | None:
    """Unlock a steward's key for the host's network, or return None if this home has none.

    The session shows no documents, because the user has no key to compare: this machine makes and
    holds the keys of its agents.
    """
    stewards = [
        identity.name
        for _, identity in list_identities(invocation.home, "stewards")
        if identity.network == host.identity.network
    ]
    if not stewards:
        return None
    selected = select_identity(invocation, host.identity)
    selected.name = host.name if host.name in stewards else stewards[0]
    signing = open_signing(selected, passphrase_file)
    signing.show = print_signing_warnings
    signing.unlock()  # A wrong passphrase must change nothing.
    return signing
