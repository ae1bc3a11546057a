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

from peer.core.share import open_share, quick_look
from peer.delivery.own_epochs import lives_on_share
from peer.governance.pinning import root_fingerprint
from peer.stewards.admission import (
    link_role,
    sign_members,
    valid_member,
    with_card,
    with_role,
    without_former,
)
from peer.stewards.signing import Signing, roster_base
from peer.stewards.words import key_fingerprint
from peer.storage import home_in
from peer.storage.paths import (
    Identity,
    home_of,
    identities,
    read_private,
    write_private,
)
from protocol import canonical, names
from protocol.encryption import opener_of
from protocol.errors import HomeError, MissingError, RuleError, ShareError, UsageError, WaitingError
from protocol.governance.documents import INVITED, Member, Roster
from protocol.records import record, replace
from protocol.self_signed import Card, open_card, predecessor
from protocol.signing import Signer
from registry import peer_folder
from registry.share import Share

_MINUTE_MS = 60_000
_network_bytes, _secret_bytes, _until_bytes = 17, 16, 4


@record
class Code:
    """What an invitation says: who one is in which network, with which key, up to when (ms).

    As short as it may be, so that it fits on a line: the start of the network's id, which is all of
    its root's fingerprint, and 128 random bits for the key.
    """

    name: str
    start: bytes
    secret: bytes
    until: int

    def __str__(self) -> str:
        return f"{self.name}.{canonical.b64(self.start + self.secret + self._minutes)}"

    @property
    def root(self) -> str:
        """The fingerprint of the network's root."""
        return root_fingerprint(self.start.hex())

    @property
    def seed(self) -> bytes:
        """What the member's first key is made of; a code with another time has another key."""
        return sha256(b"soma/invitation/1" + self.secret + self._minutes).digest()

    @property
    def _minutes(self) -> bytes:
        return (self.until // _MINUTE_MS).to_bytes(_until_bytes, "big")


def read_code(text: str) -> Code:
    """UsageError where it is no code, or not a whole one."""
    name, _, rest = text.strip().partition(".")
    try:
        data = canonical.unb64(rest, _network_bytes + _secret_bytes + _until_bytes)
        names.check_name(name)
    except RuleError as error:
        raise UsageError(
            "that is no code, or not all of it; copy the whole line that `peer invite` printed"
        ) from error
    rest_at = _network_bytes + _secret_bytes
    until = int.from_bytes(data[rest_at:], "big") * _MINUTE_MS
    return Code(name, data[:_network_bytes], data[_network_bytes:rest_at], until)


@record
class Use:
    """What the shared folder shows of a code's key: the card by it, and how many go on with it."""

    card: Card | None
    lives: int

    def successor(self, key: str) -> Card | None:
        """The card that asks for the key which follows the code's; None where there is none."""
        return self.card if self.card is not None and self.card.key != key else None

    def is_disputed(self, key: str) -> bool:
        """Whether two came: both go on, or one says so by taking its successor back."""
        return self.lives > 1 or (self.card is not None and self.card.key == key)


def use_of(share: Share, identity: Identity) -> Use | None:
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
    use_by_location = [_read_use(share, identity)]
    for location in identity.former:
        with suppress(ShareError, UsageError):
            former_share = open_share(location, identity.name)
            use_by_location.append(quick_look(partial(_read_use, former_share, identity)))
    uses = [use for use in use_by_location if use is not None]
    if not uses:
        return None
    cards = {use.card.key: use.card for use in uses if use.card is not None}
    # Cards that request different keys come from different homes.
    lives = max(len(cards), *(use.lives for use in uses))
    return Use(next(iter(cards.values()), None), lives)


def _read_use(share: Share, identity: Identity) -> Use | None:
    card = None
    try:
        data = peer_folder.fetch_card(share, identity.name)
        found = open_card(data, identity.network, identity.name, identity.cluster)
        card = found if identity.key in (found.key, predecessor(found)) else None
    except (MissingError, RuleError):
        pass  # what somebody else put there says nothing about this key
    lives = lives_on_share(share, identity)
    return Use(card, lives) if card is not None or lives else None


def _use(share: Share, home: str, identity: Identity, invitation: dict[str, Any]) -> Use | None:
    """`use_of` an invitation for `identity`; who was heard came, even if its folder is gone."""
    use = use_of(share, replace(identity, key=invitation["key"]))
    if use is not None:
        return use
    since = _heard(home, identity).difference(invitation.get("before", ()))
    return Use(None, 1) if since else None


def _heard(home: str, identity: Identity) -> set[str]:
    """The epochs in which peers of a steward's home last heard who has the name of `identity`."""
    found = set()
    for folder, mine in identities(home, "peers", faults=[]):
        if (mine.network, mine.cluster) != (identity.network, identity.cluster):
            continue
        with suppress(HomeError), closing(home_in(folder)) as known:
            row = known.neighbours.all().get(identity.name)
            found |= {row.epoch} if row is not None else set()
    return found


def invite(
    signing: Signing, folder: str, name: str, for_ms: int, link: str | None = None
) -> tuple[Code, WaitingError | None]:
    """Make `name` a member with a new key; who brings the code that has it, is that member.

    `folder` is the steward's directory. UsageError where the name is in use. The code counts at
    once, or where others have to sign, too, as the error says, as soon as they did. `link`: it may
    bring knowledge from this cluster.
    """
    role = None if link is None else link_role(link, signing.identity.cluster)
    network, cluster = signing.identity.network, signing.identity.cluster
    until = signing.clock.wall_ms() + for_ms + _MINUTE_MS  # the code says whole minutes
    code = Code(
        name, bytes.fromhex(network)[:_network_bytes], signing.entropy.draw(_secret_bytes), until
    )
    signer = Signer(code.seed)
    card = Card(
        network=network, name=name, cluster=cluster, key=signer.key,
        at=signing.clock.wall_ms(), encryption=opener_of(signer).key,
    )  # fmt: skip
    # Remembered first: a key that was signed and forgotten would count for ever.
    before = sorted(_heard(signing.home, replace(signing.identity, name=name)))
    invitation = {"key": signer.key, "until": code.until, "before": before}
    open_ = _open(folder, cluster) | {name: invitation}
    _remember(folder, cluster, open_)

    def work() -> tuple[None, bool]:
        known = signing.known()
        current, draft = roster_base(signing, known)
        member = valid_member(known, draft, name)
        if member is not None and member.state_of(signer.key) == "active":
            return None, False
        if member is not None and member.active:
            raise UsageError(
                f"{name} is a member already; invite another name. If its machine is lost, type"
                f" `peer join DIR --name {name} --rekey` on the new one; `peer revoke {name}` takes"
                " it out"
            )
        made = with_card(member, card, None)
        made = replace(made, roles=tuple(dict.fromkeys((*made.roles, INVITED))))
        made = made if role is None else with_role(made, role)
        sign_members(signing, current, draft, {name: made})
        return None, True

    try:
        signing.settled(work)
    except WaitingError as error:
        return code, error
    return code, None


def active_key(signing: Signing, name: str) -> str | None:
    """The fingerprint of the key with which `name` is a member; None where it is none."""
    known = signing.known()
    member = valid_member(known, roster_base(signing, known)[1], name)
    keys = () if member is None else member.keys
    return next((key_fingerprint(one.key) for one in keys if one.state == "active"), None)


@record
class Due:
    """An invitation whose code's key counts until something is signed; `level` as of a concern."""

    name: str
    text: str
    mend: str
    level: str
    since: int


def due(folder: str, share: Share, identity: Identity, roster: Roster, now_ms: int) -> list[Due]:
    """What the steward of a directory should sign for; ShareError where that cannot be seen."""
    found = []
    for name, one in _open(folder, identity.cluster).items():
        member = roster.member(name)
        if member is None or member.state_of(one["key"]) != "active":
            continue
        use = _use(share, home_of(folder), replace(identity, name=name), one)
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
        found.append(Due(name, text, mend, level, since))
    return found


def settle(signing: Signing, folder: str, over: Collection[str] = ()) -> list[str]:
    """Sign what is due for the open invitations; what a person should know of it, a line each.

    `over`: names whose codes end now, if nobody has used them.
    """
    said: dict[str, str] = {}
    ended: set[str] = set()
    cluster = signing.identity.cluster

    def work() -> tuple[None, bool]:
        known = signing.known()
        current, draft = roster_base(signing, known)
        changed: dict[str, Member | None] = {}
        for name, invitation in _open(folder, cluster).items():
            key, member = invitation["key"], valid_member(known, draft, name)
            state = None if member is None else member.state_of(key)
            if member is None or state in (None, "compromised"):
                assert isinstance(current.body, Roster)
                now = valid_member(known, current.body, name)
                if now is None or now.state_of(key) != "active":  # else others have yet to sign
                    ended.add(name)
            elif state == "retired":  # a steward admitted the next key by hand
                changed[name] = without_former(member)
            else:
                is_over = name in over or signing.clock.wall_ms() >= invitation["until"]
                after, text = _after(signing, member, invitation, is_over=is_over)
                if after != member:
                    changed[name], said[name] = after, text
        if changed:
            sign_members(signing, current, draft, changed)
            ended.update(changed)
        return None, bool(changed)

    if _open(folder, cluster):
        signing.settled(work)
        left = {n: one for n, one in _open(folder, cluster).items() if n not in ended}
        _remember(folder, cluster, left)
    return list(said.values())


def _after(
    signing: Signing, member: Member, invitation: dict[str, Any], *, is_over: bool
) -> tuple[Member | None, str]:
    """What becomes of a member that has the key of its code, and what a person is told of it."""
    name, key = member.name, invitation["key"]
    use = _use(signing.share, signing.home, replace(signing.identity, name=name), invitation)
    if use is None:
        if not is_over:
            return member, ""
        return _without(member, key), f"nobody used the code for {name}, and it has ended"
    if use.is_disputed(key):
        return _without(member, key), (
            f"the code for {name} was used twice, so nobody is {name} now; ask its owner which"
            f" fingerprint `peer tick --as {name}` shows there, and admit that one"
        )
    card = use.successor(key)
    if card is None:
        return member, ""  # its card is missing; its next tick puts it back
    return with_card(member, card, "compromised"), (
        f"{name} has joined with its code, and now has a key that nobody else saw:"
        f" {key_fingerprint(card.key)}"
    )


def _without(member: Member, key: str) -> Member | None:
    """The member without the code's key; None where it never had another one."""
    if len(member.keys) == 1:
        return None
    lost = [replace(one, state="compromised") if one.key == key else one for one in member.keys]
    return replace(member, keys=tuple(lost))


def _file(folder: str, cluster: str) -> str:
    return os.path.join(folder, f"invitations.{cluster}.json")


def _open(folder: str, cluster: str) -> dict[str, dict[str, Any]]:
    """The open invitations to a cluster: name → the code's key, and until when it counts, ms."""
    path = _file(folder, cluster)
    found = canonical.decode(read_private(path)) if os.path.exists(path) else {}
    assert isinstance(found, dict)
    return found


def _remember(folder: str, cluster: str, invitations: dict[str, dict[str, Any]]) -> None:
    if invitations != _open(folder, cluster):
        write_private(_file(folder, cluster), canonical.encode(invitations))
