"""Admit short-lived workers with one reusable token.

1. The stewards list a `Ticket` for a pool in the roster. Its code is the worker token.
2. A worker generates its own keys, and signs a `JoinRequest` with them and with the token.
3. The coordinator of the pool's squad signs a `LeaseList` with all current workers, and replaces it
   to add, renew or remove one. A single list lets every reader enforce the pool's size.
4. Readers add those workers to the effective roster until their leases end (`apply_leases`).

No signed roster lists a worker and no worker gets the cluster key, so workers come and go without
a steward and without a key rotation. Signatures are checked in `verify_tickets`.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Annotated, Any, Final, Literal

from soma_protocol import canonical, limits
from soma_protocol.governance.documents import SQUAD_ROLE_PREFIX, Member, MemberKey, Roster
from soma_protocol.records import record, replace
from soma_protocol.wire import AtMost, Key, Millis, PeerName

LEASE_LIST: Final = "soma/leases/1"


@record(kw_only=True)
class Lease:
    """One worker's temporary admission.

    Attributes:
        request: The worker's signed `JoinRequest`.
        since: The time of the admission, by the coordinator's clock.
        until: The expiry time, by each reader's clock.
    """

    request: dict[str, Any]
    since: Millis
    until: Millis

    @property
    def name(self) -> str:
        """The worker's name. The request must have been verified."""
        return str(self.request["signed"]["name"])


@record(kw_only=True)
class LeaseList:
    """The current workers of a pool.

    Attributes:
        pool: The pool's public key.
        coordinator: The member that signs the list.
        key: Its signing key.
        at: The signing time, which increases with each of that key's lists.
    """

    type: Literal["soma/leases/1"] = LEASE_LIST
    pool: Key
    coordinator: PeerName
    key: Key
    at: Millis
    leases: Annotated[tuple[Lease, ...], AtMost(limits.pool_workers_max)]


def derive_worker_prefix(pool: str, pool_key: str) -> str:
    """Return the start of the names of one token's workers, given the pool's name and public key.

    It distinguishes them from the workers of an earlier pool with the same name (POOL-26).
    """
    return f"{pool}-w{canonical.decode_base64(pool_key[:4])[:2].hex()}"


def apply_leases(
    roster: Roster, lists: Iterable[LeaseList], now_ms: int
) -> tuple[Roster, int | None]:
    """Add the workers with a valid lease to a roster (POOL-4). Never sign the result.

    Args:
        roster: The effective roster, with revocations applied.
        lists: The newest verified list of each pool.
        now_ms: The reader's wall-clock time.

    Returns:
        The roster, and the time at which the first of those leases ends, if there is one.
    """
    pools = {pool.key: pool for pool in roster.pools}
    members = {member.name: member for member in roster.members}
    listed_keys = {entry.key for member in roster.members for entry in member.keys}
    end_times = []
    for lease_list in lists:
        pool = pools.get(lease_list.pool)
        signer = roster.get_member(lease_list.coordinator)
        if not (pool and signer and signer.get_key_state(lease_list.key) in ("active", "retired")):
            continue
        for lease in lease_list.leases:
            request = lease.request["signed"]
            if now_ms < lease.until and request["key"] not in listed_keys:
                key = MemberKey(key=request["key"], encryption=request["encryption"])
                roles = (SQUAD_ROLE_PREFIX + pool.squad,)
                members[lease.name] = Member(name=lease.name, keys=(key,), roles=roles)
                listed_keys.add(key.key)
                end_times.append(lease.until)
    updated = replace(roster, members=tuple(members[name] for name in sorted(members)))
    return updated, min(end_times, default=None)
