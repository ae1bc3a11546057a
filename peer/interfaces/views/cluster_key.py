"""List the action items about the cluster key: held-back writes, and holders that have left."""

from __future__ import annotations

from collections.abc import Iterator

from peer.home.encryption.keyring import (
    HoldReason,
    get_hold_reason,
    get_revived_keys,
    list_own_keys,
)
from peer.home.local_peer import LocalPeer
from peer.interfaces.views.models import ActionItem, make_action_item
from peer.trust.governance.authorization import get_authorization
from soma_protocol.names import get_worker_pool

_ROTATE = "a steward must run `peer steward rotate --cluster-key`"
_RENEW = "a steward must renew the delegation (`peer steward delegate --help`)"
_HOLDS: dict[HoldReason, tuple[str, str]] = {
    "no_box": (
        "this peer has not been given the cluster key",
        f"{_ROTATE}; if that does not help, run `peer join --rekey`",
    ),
    "removed_holder": ("a removed member or steward has the cluster key", _ROTATE),
    "expired_delegate": (
        "a delegation has expired, which undid its key changes",
        f"{_RENEW}, or revoke any replaced keys and run `peer steward rotate --cluster-key`",
    ),
    "withheld_document": (
        "a missing steward document may replace the cluster key",
        "run `peer tick` on a machine that has the document",
    ),
}


def list_key_items(peer: LocalPeer) -> Iterator[ActionItem]:
    """Yield the reason why the peer cannot publish, and for a steward the members that left."""
    auth = get_authorization(peer)
    if not peer.is_encrypted or auth.member is None or auth.member.pool:
        return
    # An agent's sandbox hides the private keys, which says nothing about the peer.
    if (reason := get_hold_reason(peer)) and list_own_keys(peer):
        cause, remedy = _HOLDS[reason]
        text = f"no items or status updates are published, because {cause}"
        yield make_action_item(peer, "cluster_key", reason, text, remedy)
    for key, name in get_revived_keys(peer).items():
        text = f"a replaced key of {name} is valid again, so mail to {name} is held back"
        remedy = f"{_RENEW}, or run `peer member revoke -- {key}` and admit {name} again"
        yield make_action_item(peer, "cluster_key", key, text, remedy)
    for name, neighbour in peer.home.neighbours.all().items() if auth.is_mailbox else ():
        if (
            neighbour.lifecycle == "left"
            and name in auth.active_members
            and not get_worker_pool(name)
        ):
            text = f"{name} has left, but can still read newly published items and return"
            remedy = f"end its access with `peer member revoke {peer.full_address(name)}`"
            yield make_action_item(peer, "departed_member", name, text, remedy, severity="warn")
