"""Create and cancel invitations.

An invitation is a ticket in the roster, and its code is the ticket's private key. The code can only
ask for admission; `soma_protocol.governance.tickets` describes the remaining steps.
"""

from __future__ import annotations

from contextlib import suppress
from hashlib import sha256
from typing import NamedTuple

from peer.kernel.base.effective_documents import apply_revocations
from peer.kernel.base.secret_formats import CODE_PREFIX
from peer.kernel.platform.shell import quote_argument
from peer.kernel.storage import state_keys
from peer.trust.governance.pinning import format_root_fingerprint
from peer.trust.stewards.admission import (
    build_next_roster,
    get_valid_member,
    sign_member_changes,
    sign_next_roster,
)
from peer.trust.stewards.describe import format_key_fingerprint
from peer.trust.stewards.known_admissions import iter_local_peers
from peer.trust.stewards.signing import SigningSession, get_roster_and_draft, load_admitted_roster
from peer.trust.stewards.squads import (
    check_not_reserved,
    check_squad_name,
    enrol_invited_member,
    enrol_own_machine,
    include_invited,
    read_member_heartbeat,
)
from soma_protocol import canonical, limits, names
from soma_protocol.errors import (
    RuleError,
    UsageError,
)
from soma_protocol.governance.documents import Member, Roster, Ticket
from soma_protocol.records import record, replace
from soma_protocol.signing import Signer

_COPY_AGAIN = "copy the whole line printed by `peer member invite`"
_MINUTE_MS = 60_000
_ROOT_PREFIX_BYTES = 17
_SECRET_BYTES = 16
_EXPIRY_BYTES = 4
_CHECKSUM_BYTES = 3
_CODE_BYTES = _CHECKSUM_BYTES + _ROOT_PREFIX_BYTES + _SECRET_BYTES + _EXPIRY_BYTES


@record
class InvitationCode:
    """The content of an invitation code, which is short enough to fit on one line.

    Attributes:
        name: The invited peer's name.
        root_prefix: The start of the newest root's digest, which is enough for its fingerprint.
        secret: 128 random bits from which the ticket's key is derived.
        expires_ms: The expiry in milliseconds since the Unix epoch. It is encoded in whole minutes.
    """

    name: str
    root_prefix: bytes
    secret: bytes
    expires_ms: int

    def __str__(self) -> str:
        payload = self.root_prefix + self.secret + self._encoded_expiry
        data = _compute_checksum(self.name, payload) + payload
        return f"{CODE_PREFIX}{self.name}.{canonical.encode_base64(data)}"

    @property
    def root(self) -> str:
        """The root fingerprint of the network that the invitation is for."""
        return format_root_fingerprint(self.root_prefix.hex())

    @property
    def signer(self) -> Signer:
        """The ticket's key; changing the expiry changes the key."""
        return Signer(sha256(b"soma/invitation/1" + self.secret + self._encoded_expiry).digest())

    @property
    def _encoded_expiry(self) -> bytes:
        """The expiry as big-endian minutes since the Unix epoch."""
        return (self.expires_ms // _MINUTE_MS).to_bytes(_EXPIRY_BYTES, "big")


def _compute_checksum(name: str, payload: bytes) -> bytes:
    return sha256(name.encode() + payload).digest()[:_CHECKSUM_BYTES]


def _split_code(text: str) -> tuple[str, bytes, bytes]:
    """Return a code's name, checksum and payload; raise UsageError if it is malformed."""
    name, _, encoded = text.strip().removeprefix(CODE_PREFIX).partition(".")
    try:
        data = canonical.decode_base64(encoded, _CODE_BYTES)
        names.check_name(name)
    except RuleError as error:
        raise UsageError("invalid or incomplete invitation code", _COPY_AGAIN) from error
    return name, data[:_CHECKSUM_BYTES], data[_CHECKSUM_BYTES:]


def parse_code(text: str) -> InvitationCode:
    """Parse an invitation code as printed by `peer member invite`.

    Raises:
        UsageError: The code is malformed, incomplete or mistyped.
    """
    name, checksum, data = _split_code(text)
    if checksum != _compute_checksum(name, data):
        raise UsageError("the invitation code has a typing error", _COPY_AGAIN)
    expiry_offset = _ROOT_PREFIX_BYTES + _SECRET_BYTES
    expires_ms = int.from_bytes(data[expiry_offset:], "big") * _MINUTE_MS
    return InvitationCode(
        name, data[:_ROOT_PREFIX_BYTES], data[_ROOT_PREFIX_BYTES:expiry_offset], expires_ms
    )


def is_invitation_code(text: str) -> bool:
    """Return whether a text has the form of an invitation code, even a mistyped one."""
    with suppress(UsageError):
        return bool(_split_code(text))
    return False


def generate_code(signing: SigningSession, name: str, ttl_ms: int) -> InvitationCode:
    """Return a random code for a name that expires after `ttl_ms`, rounded up to a minute."""
    return InvitationCode(
        name,
        bytes.fromhex(signing.load_catalog().trust.hash)[:_ROOT_PREFIX_BYTES],
        signing.entropy.random_bytes(_SECRET_BYTES),
        ((signing.clock.wall_ms() + ttl_ms) // _MINUTE_MS + 1) * _MINUTE_MS,
    )


def create_invitation(
    signing: SigningSession,
    name: str,
    ttl_ms: int,
    squad: str | None = None,
    *,
    mine: bool = False,
    admitter: str | None = None,
) -> InvitationCode:
    """Sign a roster with a ticket for a name, which replaces any earlier one.

    Args:
        signing: The steward's session.
        name: The name of the new member.
        ttl_ms: How long the code is valid.
        squad: A squad for the new member and the steward's mailbox. If it has no coordinator, the
            new member becomes its coordinator.
        mine: Whether the new member is one of the steward's own machines, instead of `squad`.
        admitter: The member that admits the joiner. The default is a peer in the steward's home.

    Returns:
        The invitation code.

    Raises:
        UsageError: The name belongs to an active member, the squad's name is invalid, there is no
            admitter, or too many invitations are open.
    """
    if squad is not None:
        check_squad_name(squad)
    code = generate_code(signing, name, ttl_ms)

    def attempt() -> tuple[None, bool]:
        catalog = signing.load_catalog()
        current, draft = get_roster_and_draft(signing, catalog)
        if any(ticket.key == code.signer.key for ticket in draft.tickets or ()):
            return None, False
        # An invitation that is about to be closed must not hold on to a coordinator's role.
        draft = build_next_roster(signing, current, _remove_ticket(draft, name))
        roster = apply_revocations(catalog.trust, draft)
        _check_can_invite(roster, name)
        invited = Member(name=name, keys=())
        changed = {name: invited}
        expected = include_invited(roster)
        if mine:
            changed = enrol_own_machine(draft, expected, invited, signing.identity.name)
        elif squad is not None:
            check_not_reserved(expected, squad)
            changed = enrol_invited_member(draft, expected, invited, squad, signing.identity.name)
        ticket = _build_ticket(code, changed[name], _choose_admitter(signing, roster, admitter))
        tickets = sorted((*(draft.tickets or ()), ticket), key=lambda entry: entry.name)
        # A former holder of the name stays listed, with its revoked keys marked as compromised.
        members = {**changed, name: roster.get_member(name)}
        sign_member_changes(signing, current, replace(draft, tickets=tuple(tickets)), members)
        return None, True

    signing.retry_on_conflict(attempt)
    return code


def _check_can_invite(roster: Roster, name: str) -> None:
    if roster.get_pool(name) or names.get_worker_pool(name):
        raise UsageError(f"{name} is the name of a pool or a pool worker", "invite another name")
    member = roster.get_member(name)
    if member is not None and member.active:
        raise UsageError(
            f"{name} is already a member; invite another name. If its machine was lost, run "
            f"`peer join DIR --name {name} --rekey` on the new one, or remove it with `peer "
            f"member revoke {name}`"
        )
    if roster.tickets and len(roster.tickets) >= limits.tickets_max:
        oldest = min(roster.tickets, key=lambda ticket: ticket.until)
        raise UsageError(
            f"the limit of {limits.tickets_max} open invitations is reached",
            f"wait until one is used, or run `peer member invite --cancel {oldest.name}`",
        )


class _Admitter(NamedTuple):
    name: str
    key: str
    epoch: str


def _choose_admitter(signing: SigningSession, roster: Roster, name: str | None) -> _Admitter:
    """Return the named member, or else the steward's mailbox, or else another local peer."""
    candidates = [
        _Admitter(identity.name, identity.key, database.state.epoch)
        for identity, database in iter_local_peers(signing.home, roster)
        if name in (None, identity.name)
        and not database.state.has(state_keys.HAS_LEFT, state_keys.PAUSE_REASON)
    ]
    candidates.sort(key=lambda candidate: candidate.name != signing.identity.name)
    if name and (beat := read_member_heartbeat(signing, name)) and beat.lifecycle != "left":
        candidates.append(_Admitter(name, beat.key, beat.epoch))
    for candidate in candidates:
        member = roster.get_member(candidate.name)
        if member and not member.host and member.get_key_state(candidate.key) == "active":
            return candidate
    if name is not None:
        raise UsageError(
            f"{name} is not a running machine, so it cannot admit an invited peer",
            "choose one from `peer member list`",
        )
    steward = signing.identity
    raise UsageError(
        "this machine has no member that could admit the invited peer",
        f"run `peer join {quote_argument(steward.share)} --name {steward.name}` and `peer member "
        f"admit {steward.name} --steward`, or name a member with --admitter",
    )


def _build_ticket(code: InvitationCode, invited: Member, admitter: _Admitter) -> Ticket:
    return Ticket(
        name=code.name,
        key=code.signer.key,
        roles=invited.roles,
        until=code.expires_ms,
        admitter=admitter.name,
        admitter_key=admitter.key,
        admitter_epoch=admitter.epoch,
    )


def _remove_ticket(roster: Roster, name: str) -> Roster:
    tickets = tuple(ticket for ticket in roster.tickets or () if ticket.name != name)
    return replace(roster, tickets=tickets or None)


def cancel_invitation(signing: SigningSession, name: str) -> bool:
    """Sign a roster without a name's unused ticket, and return whether there was one."""

    def attempt() -> tuple[None, bool]:
        catalog = signing.load_catalog()
        current, draft = get_roster_and_draft(signing, catalog)
        if draft.get_ticket(name) is not None:
            sign_next_roster(signing, current, _remove_ticket(draft, name))
            return None, True
        signing.restore_missing()
        return None, False

    return signing.retry_on_conflict(attempt)[1]


def get_active_fingerprint(signing: SigningSession, name: str) -> str | None:
    """Return the fingerprint of a member's active key, or None if it is not an active member."""
    catalog = signing.load_catalog()
    member = get_valid_member(catalog, get_roster_and_draft(signing, catalog)[1], name)
    keys = () if member is None else member.keys
    return next(
        (format_key_fingerprint(entry.key) for entry in keys if entry.state == "active"), None
    )


def is_only_invited(signing: SigningSession, name: str) -> bool:
    """Return whether a name has an unused invitation, and is not that of a steward."""
    return (
        not _is_steward(signing, name)
        and load_admitted_roster(signing).get_ticket(name) is not None
    )


def cancel_pool(signing: SigningSession, name: str) -> bool:
    """Sign a roster without a pool, which ends all its leases; return whether there was one."""

    def attempt() -> tuple[None, bool]:
        current, draft = get_roster_and_draft(signing, signing.load_catalog())
        if draft.get_pool(name) is not None:
            pools = tuple(pool for pool in draft.pools or () if pool.name != name)
            sign_next_roster(signing, current, draft, pools=pools or None)
            return None, True
        return None, False

    return signing.retry_on_conflict(attempt)[1]


def is_only_pool(signing: SigningSession, name: str) -> bool:
    """Return whether a name is that of a pool, and of neither a member nor a steward."""
    if not name or _is_steward(signing, name):
        return False
    roster = load_admitted_roster(signing)
    member = roster.get_member(name)
    is_member = member is not None and member.active
    return roster.get_pool(name) is not None and not is_member


def _is_steward(signing: SigningSession, name: str) -> bool:
    trust = signing.load_catalog().trust
    return any(trust.get_steward_name(key) == name for grant in trust.grants for key in grant.keys)
