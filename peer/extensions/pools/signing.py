"""Create and cancel worker pools. `soma_protocol.governance.pools` describes the protocol."""

from __future__ import annotations

from peer.kernel.base.effective_documents import apply_revocations
from peer.trust.stewards.admission import sign_member_changes
from peer.trust.stewards.invitations import InvitationCode, generate_code, parse_code
from peer.trust.stewards.signing import SigningSession, get_roster_and_draft
from peer.trust.stewards.squads import (
    check_not_reserved,
    check_squad_name,
    enrol_invited_member,
    enrol_own_machine,
    include_invited,
)
from soma_protocol import HOUR_MS, canonical, limits
from soma_protocol.errors import RuleError, UsageError
from soma_protocol.governance.documents import STEWARD_ROLE, Member, Pool, Roster
from soma_protocol.records import record, replace

DEFAULT_LEASE_MS = 8 * HOUR_MS
MIN_LEASE_MS = 600_000  # Several heartbeats must fit into half of a lease.


@record
class WorkerToken:
    """A reusable code that is named after its pool, and the location of the shared folder."""

    code: InvitationCode
    share: str

    def __str__(self) -> str:
        return f"{self.code}.{canonical.encode_base64(self.share.encode())}"


def parse_token(text: str) -> WorkerToken:
    """Parse a worker token.

    Raises:
        UsageError: The token is malformed, incomplete or mistyped.
    """
    code, _, location = text.strip().rpartition(".")
    try:
        return WorkerToken(parse_code(code), canonical.decode_base64(location).decode())
    except (RuleError, UnicodeDecodeError, UsageError) as error:
        raise UsageError(
            "invalid or incomplete worker token",
            "use the whole line that `peer member invite NAME --workers N` prints",
        ) from error


def check_pool_options(name: str, size: int, lease_ms: int) -> None:
    """Raise UsageError unless a pool may have this name, number of workers and lease."""
    if len(name) > limits.pool_name_chars_max:
        raise UsageError(
            "the pool's name is too long", f"use at most {limits.pool_name_chars_max} characters"
        )
    if not 1 <= size <= limits.pool_workers_max:
        raise UsageError("--workers is out of range", f"choose 1 to {limits.pool_workers_max}")
    if lease_ms < MIN_LEASE_MS:
        raise UsageError("--lease is too short", f"choose at least {MIN_LEASE_MS // 60_000}m")


def create_pool(
    signing: SigningSession,
    name: str,
    size: int,
    ttl_ms: int,
    lease_ms: int = DEFAULT_LEASE_MS,
    squad: str | None = None,
) -> WorkerToken:
    """Sign a roster with a new pool.

    Args:
        signing: The steward's session.
        name: The pool's name, with which its workers' names begin.
        size: The maximum number of workers at a time.
        ttl_ms: How long the token and its workers are valid.
        lease_ms: How long an admission lasts unless the coordinator renews it.
        squad: The squad whose tasks the workers run, by default the steward's own machines. The
            steward's mailbox joins it, and coordinates it if no other member does.

    Returns:
        The token with which its workers join.

    Raises:
        UsageError: An argument is invalid, the name is taken, or no member can coordinate.
    """
    check_pool_options(name, size, lease_ms)
    code = generate_code(signing, name, ttl_ms)
    pool = Pool(
        name=name,
        key=code.signer.key,
        squad=squad or signing.identity.name,
        size=size,
        lease_ms=lease_ms,
        until=code.expires_ms,
    )

    def attempt() -> tuple[None, bool]:
        catalog = signing.load_catalog()
        current, draft = get_roster_and_draft(signing, catalog)
        if draft.get_pool(name) == pool:
            return None, False
        others = [entry for entry in draft.pools or () if signing.clock.wall_ms() < entry.until]
        expected = include_invited(apply_revocations(catalog.trust, draft))
        _check_can_add(expected, others, name)
        changed = _enrol_mailbox(draft, expected, signing.identity.name, squad)
        pools = tuple(sorted((*others, pool), key=lambda entry: entry.name))
        sign_member_changes(signing, current, replace(draft, pools=pools), changed)
        return None, True

    signing.retry_on_conflict(attempt)
    return WorkerToken(code, signing.identity.share)


def _check_can_add(roster: Roster, pools: list[Pool], name: str) -> None:
    if (member := roster.get_member(name)) and member.active:
        raise UsageError(f"{name} is a member or is invited", "choose another name for the pool")
    if any(pool.name == name for pool in pools):
        raise UsageError(
            f"the pool {name} already has a token",
            f"choose another name, or end its workers with `peer member invite --cancel {name}`",
        )
    if len(pools) >= limits.pools_max:
        raise UsageError(
            f"the limit of {limits.pools_max} pools is reached",
            "end one with `peer member invite --cancel NAME`",
        )


def _enrol_mailbox(
    draft: Roster, expected: Roster, steward: str, squad: str | None
) -> dict[str, Member]:
    """Return the entries that change so that the steward can give tasks to the pool's squad."""
    if squad is not None:
        check_squad_name(squad)
        check_not_reserved(expected, squad)
    mailbox = expected.get_member(steward)
    if mailbox is not None and mailbox.active and STEWARD_ROLE in mailbox.roles:
        if squad is None:
            return enrol_own_machine(draft, expected, mailbox, steward)
        return enrol_invited_member(draft, expected, mailbox, squad, steward)
    if squad is None or expected.get_squad_coordinator(squad) is None:
        raise UsageError(
            "no member could admit the workers", "name a squad that has a coordinator with --squad"
        )
    return {}
