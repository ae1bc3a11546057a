"""Invitations: a member whose first key travels to its machine in a code.

Rules: who has the code is the peer, so the key in it counts until its holder has asked for one that
nobody else saw (`peer.membership.join`). What a steward signs next admits that one, and calls the
code's key compromised; it takes out who never came in time, and who came stays, however late that
is. Where two came with one code nobody is believed: the key goes, and a person compares
fingerprints. The steward's home remembers its open invitations, and no other one does: only a
signature ends the key of a code, and a person has to be there for that. So a code that nobody used
ends in two steps. `peer join` refuses it from its time on, which is part of its key; whoever would
get around that is kept out by the next thing that the steward signs, and is reminded of (`due`).
"""

from __future__ import annotations

import os
from collections.abc import Collection
from contextlib import closing, suppress
from functools import partial
from hashlib import sha256
from typing import Any

from peer.core.shared_folder import call_with_timeout, open_share
from peer.delivery.local_epochs import count_active_epochs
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
from soma_protocol.governance.documents import INVITED_ROLE, Member, Roster
from soma_protocol.peer_documents import Card, find_predecessor_key, verify_card
from soma_protocol.records import record, replace
from soma_protocol.signing import Signer
from soma_registry import peer_folder
from soma_registry.interface import Share

_MINUTE_MS = 60_000
_NETWORK_PREFIX_BYTES = 17
_SECRET_BYTES = 16
_EXPIRY_BYTES = 4


@record
class InvitationCode:
    """What an invitation says: who one is in which network, with which key, up to when (ms).

    As short as it may be, so that it fits on a line: the start of the network's id, which is all of
    its root's fingerprint, and 128 random bits for the key.
    """

    name: str
    network_prefix: bytes
    secret: bytes
    expires_ms: int

    def __str__(self) -> str:
        return f"{self.name}.{canonical.encode_base64(self.network_prefix + self.secret + self._encoded_expiry)}"

    @property
    def root(self) -> str:
        """The fingerprint of the network's root."""
        return format_root_fingerprint(self.network_prefix.hex())

    @property
    def seed(self) -> bytes:
        """What the member's first key is made of; a code with another time has another key."""
        return sha256(b"soma/invitation/1" + self.secret + self._encoded_expiry).digest()

    @property
    def _encoded_expiry(self) -> bytes:
        return (self.expires_ms // _MINUTE_MS).to_bytes(_EXPIRY_BYTES, "big")


def parse_code(text: str) -> InvitationCode:
    """UsageError where it is no code, or not a whole one."""
    name, _, rest = text.strip().partition(".")
    try:
        data = canonical.decode_base64(rest, _NETWORK_PREFIX_BYTES + _SECRET_BYTES + _EXPIRY_BYTES)
        names.check_name(name)
    except RuleError as error:
        raise UsageError(
            "that is no code, or not all of it; copy the whole line that `peer invite` printed"
        ) from error
    rest_at = _NETWORK_PREFIX_BYTES + _SECRET_BYTES
    until = int.from_bytes(data[rest_at:], "big") * _MINUTE_MS
    return InvitationCode(
        name, data[:_NETWORK_PREFIX_BYTES], data[_NETWORK_PREFIX_BYTES:rest_at], until
    )


@record
class CodeUsage:
    """What the shared folder shows of a code's key: the card by it, and how many go on with it."""

    card: Card | None
    epoch_count: int

    def get_successor_card(self, key: str) -> Card | None:
        """The card that asks for the key which follows the code's; None where there is none."""
        return self.card if self.card is not None and self.card.key != key else None

    def is_disputed(self, key: str) -> bool:
        """Whether two came: both go on, or one says so by taking its successor back."""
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
    use_by_location = [_read_usage(share, identity)]
    for location in identity.former:
        with suppress(ShareError, UsageError):
            former_share = open_share(location, identity.name)
            use_by_location.append(call_with_timeout(partial(_read_usage, former_share, identity)))
    uses = [use for use in use_by_location if use is not None]
    if not uses:
        return None
    cards = {use.card.key: use.card for use in uses if use.card is not None}
    # Cards that request different keys come from different homes.
    lives = max(len(cards), *(use.epoch_count for use in uses))
    return CodeUsage(next(iter(cards.values()), None), lives)


def _read_usage(share: Share, identity: Identity) -> CodeUsage | None:
    card = None
    try:
        data = peer_folder.fetch_card(share, identity.name)
        found = verify_card(data, identity.network, identity.name, identity.cluster)
        card = found if identity.key in (found.key, find_predecessor_key(found)) else None
    except (MissingError, RuleError):
        pass  # what somebody else put there says nothing about this key
    lives = count_active_epochs(share, identity)
    return CodeUsage(card, lives) if card is not None or lives else None


def _find_invitation_usage(
    share: Share, home: str, identity: Identity, invitation: dict[str, Any]
) -> CodeUsage | None:
    """`use_of` an invitation for `identity`; who was heard came, even if its folder is gone."""
    use = find_code_usage(share, replace(identity, key=invitation["key"]))
    if use is not None:
        return use
    since = _find_observed_epochs(home, identity).difference(invitation.get("before", ()))
    return CodeUsage(None, 1) if since else None


def _find_observed_epochs(home: str, identity: Identity) -> set[str]:
    """The epochs in which peers of a steward's home last heard who has the name of `identity`."""
    found = set()
    for folder, mine in list_identities(home, "peers", errors=[]):
        if (mine.network, mine.cluster) != (identity.network, identity.cluster):
            continue
        with suppress(HomeError), closing(open_home_in(folder)) as known:
            row = known.neighbours.all().get(identity.name)
            found |= {row.epoch} if row is not None else set()
    return found


def create_invitation(
    signing: SigningSession, folder: str, name: str, ttl_ms: int, link: str | None = None
) -> tuple[InvitationCode, WaitingError | None]:
    """Make `name` a member with a new key; who brings the code that has it, is that member.

    `folder` is the steward's directory. UsageError where the name is in use. The code counts at
    once, or where others have to sign, too, as the error says, as soon as they did. `link`: it may
    bring knowledge from this cluster.
    """
    role = None if link is None else make_link_role(link, signing.identity.cluster)
    network = signing.identity.network
    cluster = signing.identity.cluster
    until = signing.clock.wall_ms() + ttl_ms + _MINUTE_MS  # the code says whole minutes
    code = InvitationCode(
        name,
        bytes.fromhex(network)[:_NETWORK_PREFIX_BYTES],
        signing.entropy.random_bytes(_SECRET_BYTES),
        until,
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
    # Remembered first: a key that was signed and forgotten would count for ever.
    before = sorted(_find_observed_epochs(signing.home, replace(signing.identity, name=name)))
    invitation = {"key": signer.key, "until": code.expires_ms, "before": before}
    open_ = _load_invitations(folder, cluster) | {name: invitation}
    _save_invitations(folder, cluster, open_)

    def work() -> tuple[None, bool]:
        known = signing.load_catalog()
        current, draft = get_roster_and_draft(signing, known)
        member = get_valid_member(known, draft, name)
        if member is not None and member.get_key_state(signer.key) == "active":
            return None, False
        if member is not None and member.active:
            raise UsageError(
                f"{name} is a member already; invite another name. If its machine is lost, type"
                f" `peer join DIR --name {name} --rekey` on the new one; `peer revoke {name}` takes"
                " it out"
            )
        made = apply_card(member, card, None)
        made = replace(made, roles=tuple(dict.fromkeys((*made.roles, INVITED_ROLE))))
        made = made if role is None else add_role(made, role)
        sign_member_changes(signing, current, draft, {name: made})
        return None, True

    try:
        signing.retry_on_conflict(work)
    except WaitingError as error:
        return code, error
    return code, None


def get_active_fingerprint(signing: SigningSession, name: str) -> str | None:
    """The fingerprint of the key with which `name` is a member; None where it is none."""
    known = signing.load_catalog()
    member = get_valid_member(known, get_roster_and_draft(signing, known)[1], name)
    keys = () if member is None else member.keys
    return next((format_key_fingerprint(one.key) for one in keys if one.state == "active"), None)


@record
class InvitationReminder:
    """An invitation whose code's key counts until something is signed; `level` as of a concern."""

    name: str
    text: str
    remedy: str
    level: str
    since_ms: int


def list_invitation_reminders(
    folder: str, share: Share, identity: Identity, roster: Roster, now_ms: int
) -> list[InvitationReminder]:
    """What the steward of a directory should sign for; ShareError where that cannot be seen."""
    found = []
    for name, one in _load_invitations(folder, identity.cluster).items():
        member = roster.get_member(name)
        if member is None or member.get_key_state(one["key"]) != "active":
            continue
        use = _find_invitation_usage(
            share, get_home_root(folder), replace(identity, name=name), one
        )
        since = one["until"] if use is None else use.card.at if use.card else now_ms
        level = "human"
        if use is None and now_ms < since:
            continue
        if use is None:
            text = f"nobody used the code for {name}, and its time is over"
            mend = f"so that nobody ever can: `peer invite --cancel {name}`"
        elif use.is_disputed(one["key"]):
            text = f"the code for {name} was used twice"
            mend = f"so that neither is {name}: `peer invite --cancel {name}`"
        else:
            level = "info"
            text = f"{name} has joined; whoever saw the code can write as {name} until you sign"
            mend = f"whatever you sign next ends that, such as `peer admit {name} --rekey`"
        found.append(InvitationReminder(name, text, mend, level, since))
    return found


def finalize_invitations(
    signing: SigningSession, folder: str, cancelled: Collection[str] = ()
) -> list[str]:
    """Sign what is due for the open invitations; what a person should know of it, a line each.

    `over`: names whose codes end now, if nobody has used them.
    """
    said: dict[str, str] = {}
    ended: set[str] = set()
    cluster = signing.identity.cluster

    def work() -> tuple[None, bool]:
        known = signing.load_catalog()
        current, draft = get_roster_and_draft(signing, known)
        changed: dict[str, Member | None] = {}
        for name, invitation in _load_invitations(folder, cluster).items():
            key = invitation["key"]
            member = get_valid_member(known, draft, name)
            state = None if member is None else member.get_key_state(key)
            if member is None or state in (None, "compromised"):
                assert isinstance(current.body, Roster)
                now = get_valid_member(known, current.body, name)
                if (
                    now is None or now.get_key_state(key) != "active"
                ):  # else others have yet to sign
                    ended.add(name)
            elif state == "retired":  # a steward admitted the next key by hand
                changed[name] = compromise_former_keys(member)
            else:
                is_over = name in cancelled or signing.clock.wall_ms() >= invitation["until"]
                after, text = _resolve_invitation(signing, member, invitation, is_expired=is_over)
                if after != member:
                    changed[name] = after
                    said[name] = text
        if changed:
            sign_member_changes(signing, current, draft, changed)
            ended.update(changed)
        return None, bool(changed)

    if _load_invitations(folder, cluster):
        signing.retry_on_conflict(work)
        left = {n: one for n, one in _load_invitations(folder, cluster).items() if n not in ended}
        _save_invitations(folder, cluster, left)
    return list(said.values())


def _resolve_invitation(
    signing: SigningSession, member: Member, invitation: dict[str, Any], *, is_expired: bool
) -> tuple[Member | None, str]:
    """What becomes of a member that has the key of its code, and what a person is told of it."""
    name = member.name
    key = invitation["key"]
    use = _find_invitation_usage(
        signing.share, signing.home, replace(signing.identity, name=name), invitation
    )
    if use is None:
        if not is_expired:
            return member, ""
        return _remove_code_key(member, key), f"nobody used the code for {name}, and it has ended"
    if use.is_disputed(key):
        return _remove_code_key(member, key), (
            f"the code for {name} was used twice, so nobody is {name} now; ask its owner which"
            f" fingerprint `peer tick --as {name}` shows there, and admit that one"
        )
    card = use.get_successor_card(key)
    if card is None:
        return member, ""  # its card is missing; its next tick puts it back
    return apply_card(member, card, "compromised"), (
        f"{name} has joined with its code, and now has a key that nobody else saw:"
        f" {format_key_fingerprint(card.key)}"
    )


def _remove_code_key(member: Member, key: str) -> Member | None:
    """The member without the code's key; None where it never had another one."""
    if len(member.keys) == 1:
        return None
    lost = [replace(one, state="compromised") if one.key == key else one for one in member.keys]
    return replace(member, keys=tuple(lost))


def _get_invitations_path(folder: str, cluster: str) -> str:
    return os.path.join(folder, f"invitations.{cluster}.json")


def _load_invitations(folder: str, cluster: str) -> dict[str, dict[str, Any]]:
    """The open invitations to a cluster: name → the code's key, and until when it counts, ms."""
    path = _get_invitations_path(folder, cluster)
    found = canonical.decode(read_private(path)) if os.path.exists(path) else {}
    assert isinstance(found, dict)
    return found


def _save_invitations(folder: str, cluster: str, invitations: dict[str, dict[str, Any]]) -> None:
    if invitations != _load_invitations(folder, cluster):
        write_private(_get_invitations_path(folder, cluster), canonical.encode(invitations))
