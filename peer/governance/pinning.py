"""Which root a home trusts: its fingerprint, and that a known place still shows it."""

from __future__ import annotations

from peer.storage.paths import is_same_path, list_identities
from soma_protocol.errors import WrongShareError
from soma_protocol.signing import format_fingerprint, is_same_fingerprint, root_fingerprint


def format_root_fingerprint(network: str) -> str:
    """A network id as people compare it: the start of the root's hash."""
    return format_fingerprint(root_fingerprint(network))


def check_root_fingerprint(network: str, expected: str | None) -> None:
    """WrongShareError where a network's root has another fingerprint than the expected one."""
    shown = format_root_fingerprint(network)
    if expected is None or expected.lower() == network or is_same_fingerprint(expected, shown):
        return
    raise WrongShareError(
        f"this network's root is {shown}, not {expected}; check the path, and ask a steward"
    )


def check_pinned_root(home: str, path: str, network: str, expected: str | None) -> None:
    """A path that this home knows as another network is not trusted again on first use."""
    if expected is not None:
        return
    for _, known in list_identities(home, "peers", errors=[]):
        if known.network != network and is_same_path(known.share, path):
            raise WrongShareError(
                f"{path} was the network {format_root_fingerprint(known.network)} until now, and shows"
                f" the root {format_root_fingerprint(network)}; ask a steward, and give the right one"
                " with --root"
            )
