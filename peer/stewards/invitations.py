"""Invite a peer with a code that contains its first key.

Anyone who has the code can act as the peer, so the invited peer immediately requests a private key
of its own (`peer.membership.join`). The next time the steward signs anything,
`finalize_invitations` settles each open invitation:

- If the code was used once, however late, the new key is admitted and the code's key is marked as
  compromised.
- If it expired unused, the member is removed.
- If it was used twice, neither user is trusted. The key is removed, and a human must compare
  fingerprints.

Only the inviting steward's home records open invitations, and only a signature can invalidate a
code's key. An unused code therefore expires in two steps. `peer join` refuses it after its expiry
time, which is part of the key. A modified client is locked out by the steward's next signature, and
`list_invitation_reminders` prompts the steward to give it.
"""

from __future__ import annotations

import os
from collections.abc import Collection
from contextlib import closing, suppress
from functools import partial
from hashlib import sha256
from typing import Any

from peer.core.secret_formats import CODE_PREFIX
from peer.core.shared_folder import call_with_timeout, open_share
from peer.delivery.local_epochs import count_active_epochs
from peer.governance.authorization import apply_revocations
from peer.governance.pinning import format_root_fingerprint
from peer.stewards.admission import (
    add_role,
    apply_card,
    compromise_former_keys,
    get_valid_member,
    make_link_role,
    sign_member_changes,
)
from peer.stewards.describe import format_key_fingerprint
from peer.stewards.signing import SigningSession, get_roster_and_draft
from peer.stewards.squads import (
    check_not_reserved,
    check_squad_name,
    enrol_invited_member,
    enrol_own_machine,
)
from peer.storage import open_home_in
from peer.storage.paths import Identity, get_home_root, list_identities, read_private, write_private
from soma_protocol import canonical, names
from soma_protocol.encryption import derive_decryption_key
from soma_protocol.errors import (
    HomeError,
    MissingError,
    RuleError,
    ShareError,
    UsageError,
    WaitingError,
)
from soma_protocol.governance.documents import Member, Roster
from soma_protocol.messages import Severity
from soma_protocol.peer_documents import Card, find_predecessor_key, verify_card
from soma_protocol.records import record, replace
from soma_protocol.signing import Signer
from soma_registry import peer_folder
from soma_registry.interface import Share

_MINUTE_MS = 60_000
_ROOT_PREFIX_BYTES = 17
_SECRET_BYTES = 16
_EXPIRY_BYTES = 4


@record
class InvitationCode:
    """The content of an invitation code, which is short enough to fit on one line.

    Attributes:
        name: The invited peer's name.
        root_prefix: The start of the newest root's digest, which is enough for its fingerprint.
        secret: 128 random bits from which the peer's first key is derived.
        expires_ms: The expiry in milliseconds since the Unix epoch. It is encoded in whole minutes.
    """

    name: str
    root_prefix: bytes
    secret: bytes
    expires_ms: int

    def __str__(self) -> str:
        payload = self.root_prefix + self.secret + self._encoded_expiry
        return f"{CODE_PREFIX}{self.name}.{canonical.encode_base64(payload)}"

    @property
    def root(self) -> str:
        """The root fingerprint of the network that the invitation is for."""
        return format_root_fingerprint(self.root_prefix.hex())

    @property
    def seed(self) -> bytes:
        """The seed of the invited peer's first key; changing the expiry changes the key."""
        return sha256(b"soma/invitation/1" + self.secret + self._encoded_expiry).digest()

    @property
    def _encoded_expiry(self) -> bytes:
        """The expiry as big-endian minutes since the Unix epoch."""
        return (self.expires_ms // _MINUTE_MS).to_bytes(_EXPIRY_BYTES, "big")


def parse_code(text: str) -> InvitationCode:
    """Parse an invitation code as printed by `peer member invite`.

    Raises:
        UsageError: The code is malformed or incomplete.
    """
    name, _, encoded = text.strip().removeprefix(CODE_PREFIX).partition(".")
    try:
        data = canonical.decode_base64(encoded, _ROOT_PREFIX_BYTES + _SECRET_BYTES + _EXPIRY_BYTES)
        names.check_name(name)
    except RuleError as error:
        raise UsageError(
            "invalid or incomplete invitation code; copy the whole line printed by `peer member "
            "invite`"
        ) from error
    expiry_offset = _ROOT_PREFIX_BYTES + _SECRET_BYTES
    expires_ms = int.from_bytes(data[expiry_offset:], "big") * _MINUTE_MS
    return InvitationCode(
        name, data[:_ROOT_PREFIX_BYTES], data[_ROOT_PREFIX_BYTES:expiry_offset], expires_ms
    )


def is_invitation_code(text: str) -> bool:
    """Return whether a text is a well-formed invitation code."""
    with suppress(UsageError):
        return bool(parse_code(text))
    return False


@record
class CodeUsage:
    """The evidence that an invitation code was used.

    Attributes:
        card: The card signed or endorsed by the code's key, if there is one.
        epoch_count: The number of separate homes seen using the key.
    """

    card: Card | None
    epoch_count: int

    def get_successor_card(self, key: str) -> Card | None:
        """Return the invited peer's request (card) to replace the code's `key`, or None."""
        return self.card if self.card is not None and self.card.key != key else None

    def is_disputed(self, key: str) -> bool:
        """Return whether two homes used the code's `key`.

        Either both are active, or one has signalled the conflict by withdrawing its new key.
        """
        return self.epoch_count > 1 or (self.card is not None and self.card.key == key)


def find_code_usage(share: Share, identity: Identity) -> CodeUsage | None:
    """Return how an invitation key was used, in the shared folder and in its former locations.

    A peer that has not yet followed a move has left its traces only in a former location. Former
    locations may be deleted at any time, so one that cannot be read is skipped.

    Args:
        share: The current shared folder.
        identity: The invited peer, with the invitation key and the former locations.

    Returns:
        The combined use, or None if no location shows that the key was used.

    Raises:
        ShareError: The current shared folder cannot be read, so the key may have been used.
    """
    usage_by_location = [_read_usage(share, identity)]
    for location in identity.former_shares:
        with suppress(ShareError, UsageError):
            former_share = open_share(location, identity.name)
            usage_by_location.append(
                call_with_timeout(partial(_read_usage, former_share, identity), share=former_share)
            )
    usages = [usage for usage in usage_by_location if usage is not None]
    if not usages:
        return None
    cards = {usage.card.key: usage.card for usage in usages if usage.card is not None}
    # Cards that request different keys come from different homes.
    epoch_count = max(len(cards), *(usage.epoch_count for usage in usages))
    return CodeUsage(next(iter(cards.values()), None), epoch_count)


def _read_usage(share: Share, identity: Identity) -> CodeUsage | None:
    """Return how an invitation key was used in one location, or None if it was not."""
    card = None
    try:
        data = peer_folder.fetch_card(share, identity.name)
        published = verify_card(data, identity.network, identity.name, identity.cluster)
        card = (
            published if identity.key in (published.key, find_predecessor_key(published)) else None
        )
    except (MissingError, RuleError):
        pass  # A missing or invalid card proves nothing about this key.
    epoch_count = count_active_epochs(share, identity)
    return CodeUsage(card, epoch_count) if card is not None or epoch_count else None


def _find_invitation_usage(
    share: Share, home: str, identity: Identity, invitation: dict[str, Any]
) -> CodeUsage | None:
    """Return how an invitation was used, counting a heartbeat seen locally even if it is gone."""
    usage = find_code_usage(share, replace(identity, key=invitation["key"]))
    if usage is not None:
        return usage
    new_epochs = _find_observed_epochs(home, identity).difference(invitation.get("before", ()))
    return CodeUsage(None, 1) if new_epochs else None


def _find_observed_epochs(home: str, identity: Identity) -> set[str]:
    """Return the epochs in which the peers of a steward's home last saw the invited name."""
    epochs = set()
    for folder, local in list_identities(home, "peers", errors=[]):
        if (local.network, local.cluster) != (identity.network, identity.cluster):
            continue
        with suppress(HomeError), closing(open_home_in(folder)) as local_home:
            neighbour = local_home.neighbours.all().get(identity.name)
            epochs |= {neighbour.epoch} if neighbour is not None else set()
    return epochs


def create_invitation(
    signing: SigningSession,
    folder: str,
    name: str,
    ttl_ms: int,
    link: str | None = None,
    squad: str | None = None,
    *,
    mine: bool = False,
) -> tuple[InvitationCode, WaitingError | None]:
    """Add a member with a new key to the roster, and return the invitation code for that key.

    Args:
        signing: The steward's session.
        folder: The steward's directory, where open invitations are recorded.
        name: The name of the new member.
        ttl_ms: How long the code is valid.
        link: A cluster from which the new member may forward knowledge.
        squad: A squad for the new member and the steward's mailbox. If it has no coordinator, the
            new member becomes its coordinator.
        mine: Whether the new member is one of the steward's own machines, instead of `squad`.

    Returns:
        The code, and a WaitingError if it becomes valid only once other stewards have signed.

    Raises:
        UsageError: The name belongs to an active member, or the squad's name is invalid.
    """
    role = None if link is None else make_link_role(link, signing.identity.cluster)
    if squad is not None:
        check_squad_name(squad)
    network = signing.identity.network
    cluster = signing.identity.cluster
    expires_ms = signing.clock.wall_ms() + ttl_ms + _MINUTE_MS  # The code rounds down to minutes.
    code = InvitationCode(
        name,
        bytes.fromhex(signing.load_catalog().trust.hash)[:_ROOT_PREFIX_BYTES],
        signing.entropy.random_bytes(_SECRET_BYTES),
        expires_ms,
    )
    signer = Signer(code.seed)
    card = Card(
        network=network,
        name=name,
        cluster=cluster,
        key=signer.key,
        at=signing.clock.wall_ms(),
        encryption=derive_decryption_key(signer).key,
    )
    # Record the invitation first, because a key that was signed but not recorded would stay valid
    # forever.
    earlier_epochs = sorted(
        _find_observed_epochs(signing.home, replace(signing.identity, name=name))
    )
    invitation = {"key": signer.key, "until": code.expires_ms, "before": earlier_epochs}
    invitations = _load_invitations(folder, cluster) | {name: invitation}
    _save_invitations(folder, cluster, invitations)

    def attempt() -> tuple[None, bool]:
        catalog = signing.load_catalog()
        current, draft = get_roster_and_draft(signing, catalog)
        member = get_valid_member(catalog, draft, name)
        if member is not None and member.get_key_state(signer.key) == "active":
            return None, False
        if member is not None and member.active:
            raise UsageError(
                f"{name} is already a member; invite another name. If its machine was lost, run "
                f"`peer join DIR --name {name} --rekey` on the new one, or remove it with `peer "
                f"member revoke {name}`"
            )
        invited = apply_card(member, card, None)
        invited = add_role(invited, invited.get_invited_role(len(invited.keys) - 1))
        invited = invited if role is None else add_role(invited, role)
        changed = {name: invited}
        roster = apply_revocations(catalog.trust, draft)
        if mine:
            changed = enrol_own_machine(draft, roster, invited, signing.identity.name)
        elif squad is not None:
            check_not_reserved(roster, squad)
            changed = enrol_invited_member(draft, roster, invited, squad, signing.identity.name)
        sign_member_changes(signing, current, draft, changed)
        return None, True

    try:
        signing.retry_on_conflict(attempt)
    except WaitingError as error:
        return code, error
    return code, None


def get_active_fingerprint(signing: SigningSession, name: str) -> str | None:
    """Return the fingerprint of a member's active key, or None if it is not an active member."""
    catalog = signing.load_catalog()
    member = get_valid_member(catalog, get_roster_and_draft(signing, catalog)[1], name)
    keys = () if member is None else member.keys
    return next(
        (format_key_fingerprint(entry.key) for entry in keys if entry.state == "active"), None
    )


@record
class InvitationReminder:
    """A reminder that an invitation key stays valid until the steward signs a new roster.

    Attributes:
        name: The invited peer's name.
        text: A description of the situation.
        remedy: What the steward should do.
        severity: `info` or `critical`.
        since_ms: When the situation began, in milliseconds since the Unix epoch.
    """

    name: str
    text: str
    remedy: str
    severity: Severity
    since_ms: int


def list_invitation_reminders(
    folder: str, share: Share, identity: Identity, roster: Roster, now_ms: int
) -> list[InvitationReminder]:
    """Return a reminder for each used or expired invitation whose key is still active.

    Args:
        folder: The steward's directory.
        share: The shared folder.
        identity: The steward.
        roster: The cluster's effective roster.
        now_ms: The wall-clock time.

    Raises:
        ShareError: The shared folder cannot be read.
    """
    reminders = []
    for name, invitation in _load_invitations(folder, identity.cluster).items():
        member = roster.get_member(name)
        if member is None or member.get_key_state(invitation["key"]) != "active":
            continue
        usage = _find_invitation_usage(
            share, get_home_root(folder), replace(identity, name=name), invitation
        )
        since_ms = invitation["until"]
        if usage is not None:
            since_ms = usage.card.at if usage.card else now_ms
        severity: Severity = "critical"
        if usage is None and now_ms < since_ms:
            continue
        if usage is None:
            text = f"the invitation code for {name} expired unused"
            remedy = f"invalidate its key with `peer member invite --cancel {name}`"
        elif usage.is_disputed(invitation["key"]):
            text = f"the invitation code for {name} was used twice"
            remedy = f"lock out both users with `peer member invite --cancel {name}`"
        else:
            severity = "info"
            text = f"{name} has joined; anyone who saw its code can still write as {name}"
            remedy = f"to invalidate the code, run `peer member admit {name} --rekey`"
        reminders.append(InvitationReminder(name, text, remedy, severity, since_ms))
    return reminders


def finalize_invitations(
    signing: SigningSession, folder: str, cancelled: Collection[str] = ()
) -> list[str]:
    """Sign a roster that replaces or removes the keys of used, expired and cancelled invitations.

    Args:
        signing: The steward's session.
        folder: The steward's directory.
        cancelled: The names whose codes are to expire now if they are unused.

    Returns:
        One message for the user about each changed member.
    """
    messages: dict[str, str] = {}
    ended: set[str] = set()
    cluster = signing.identity.cluster

    def attempt() -> tuple[None, bool]:
        catalog = signing.load_catalog()
        current, draft = get_roster_and_draft(signing, catalog)
        changed: dict[str, Member | None] = {}
        for name, invitation in _load_invitations(folder, cluster).items():
            key = invitation["key"]
            member = get_valid_member(catalog, draft, name)
            state = None if member is None else member.get_key_state(key)
            if member is None or state in (None, "compromised"):
                assert isinstance(current.body, Roster)
                effective_member = get_valid_member(catalog, current.body, name)
                # If the key is still active, the change is waiting for other stewards.
                if effective_member is None or effective_member.get_key_state(key) != "active":
                    ended.add(name)
            elif state == "retired":  # A steward admitted the next key manually.
                changed[name] = compromise_former_keys(member)
            else:
                is_expired = name in cancelled or signing.clock.wall_ms() >= invitation["until"]
                updated, text = _resolve_invitation(
                    signing, member, invitation, is_expired=is_expired
                )
                if updated != member:
                    changed[name] = updated
                    messages[name] = text
        if changed:
            sign_member_changes(signing, current, draft, changed)
            ended.update(changed)
        return None, bool(changed)

    if _load_invitations(folder, cluster):
        signing.retry_on_conflict(attempt)
        remaining = {
            name: invitation
            for name, invitation in _load_invitations(folder, cluster).items()
            if name not in ended
        }
        _save_invitations(folder, cluster, remaining)
    return list(messages.values())


def _resolve_invitation(
    signing: SigningSession, member: Member, invitation: dict[str, Any], *, is_expired: bool
) -> tuple[Member | None, str]:
    """Return the new roster entry of an invited member, or None to remove it, and a message."""
    name = member.name
    key = invitation["key"]
    usage = _find_invitation_usage(
        signing.share, signing.home, replace(signing.identity, name=name), invitation
    )
    if usage is None:
        if not is_expired:
            return member, ""
        text = f"the invitation code for {name} was never used and is now invalid"
        return _remove_code_key(member, key), text
    if usage.is_disputed(key):
        return _remove_code_key(member, key), (
            f"the invitation code for {name} was used twice, so {name} is no longer admitted; ask "
            f"its owner for the fingerprint shown by `peer tick --as {name}`, and admit that key"
        )
    card = usage.get_successor_card(key)
    if card is None:
        return member, ""  # The peer restores its missing card on its next tick.
    return apply_card(member, card, "compromised"), (
        f"{name} has joined with its invitation code and now has its own private key: "
        f"{format_key_fingerprint(card.key)}"
    )


def _remove_code_key(member: Member, key: str) -> Member | None:
    """Mark the code's key as compromised, or return None if it is the member's only key."""
    if len(member.keys) == 1:
        return None
    entries = [
        replace(entry, state="compromised") if entry.key == key else entry for entry in member.keys
    ]
    return replace(member, keys=tuple(entries))


def _get_invitations_path(folder: str, cluster: str) -> str:
    """Return the path of the file that records a cluster's open invitations."""
    return os.path.join(folder, f"invitations.{cluster}.json")


def _load_invitations(folder: str, cluster: str) -> dict[str, dict[str, Any]]:
    """Return the open invitations by name, each with its `key` and its expiry `until` in ms."""
    path = _get_invitations_path(folder, cluster)
    invitations = canonical.decode(read_private(path)) if os.path.exists(path) else {}
    assert isinstance(invitations, dict)
    return invitations


def _save_invitations(folder: str, cluster: str, invitations: dict[str, dict[str, Any]]) -> None:
    """Write the open invitations if they have changed."""
    if invitations != _load_invitations(folder, cluster):
        write_private(_get_invitations_path(folder, cluster), canonical.encode(invitations))
