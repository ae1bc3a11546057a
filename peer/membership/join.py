"""Joining, leaving, asking for a new key: a peer's part of membership. Admitting is a steward's."""

from __future__ import annotations

import os
from contextlib import closing, suppress
from shlex import quote
from typing import TYPE_CHECKING

from peer.core import keys, lock
from peer.core.clock import Clock, Entropy
from peer.core.context import Context, open_peer
from peer.core.shared_folder import open_share
from peer.delivery import key_state
from peer.delivery.card import CARD_VERSION, publish_card
from peer.delivery.write_heartbeat import publish_heartbeat
from peer.governance import authorization
from peer.governance.authorization import get_authorization
from peer.governance.pinning import (
    check_pinned_root,
    check_root_fingerprint,
    format_root_fingerprint,
)
from peer.governance.refresh import refresh_documents, verify_marker
from peer.governance.relocation import NewLocation, find_new_location
from peer.governance.verify_documents import open_marker
from peer.membership.relocate import UNREACHABLE_NOTICE_KEY
from peer.stewards.catalog import build_catalog
from peer.stewards.create_network import CreatedNetwork, create_cluster, create_network
from peer.stewards.invitations import find_code_usage, parse_code
from peer.storage import Home, create_home
from peer.storage.drive_type import check_home_location
from peer.storage.paths import (
    DATABASE_FILE,
    Identity,
    get_identity_dir,
    is_nats_url,
    list_identities,
    make_private_folder,
    normalize_share_path,
    read_identity,
    save_identity,
)
from soma_protocol import limits, names
from soma_protocol.errors import (
    HomeError,
    HumanNeededError,
    RuleError,
    ShareError,
    ShareUnavailableError,
    UsageError,
    WrongShareError,
)
from soma_protocol.governance.documents import ROSTER, Roster
from soma_protocol.governance.verify import StewardDocument
from soma_protocol.peer_documents import verify_card
from soma_protocol.records import record, replace
from soma_protocol.relay import linked_clusters
from soma_protocol.signing import Signer, compute_fingerprint, format_fingerprint
from soma_registry import peer_folder, steward_documents
from soma_registry.interface import Share

if TYPE_CHECKING:
    from peer.stewards.signing import SigningSession


@record
class JoinResult:
    """Who joined which network; `pinned`: the root's fingerprint was given, not taken on trust.

    `admit` is what a steward has to run, None where the key is admitted; `links` are the clusters
    from which an invitation lets it bring knowledge.
    """

    identity: Identity
    fingerprint: str
    root: str
    pinned: bool
    admit: str | None
    warning: str | None
    links: tuple[str, ...] = ()


def create_network_with_mailbox(
    home: str,
    share_path: str,
    cluster: str,
    steward: str,
    passphrase: bytes | None,
    clock: Clock,
    entropy: Entropy,
) -> CreatedNetwork:
    """`create_network`, with a mailbox: a peer of the steward's name, in the same home.

    It has a key of its own, as agents have; the steward's key signs no messages.
    """
    made = create_network(
        home,
        share_path,
        cluster,
        steward,
        passphrase,
        clock,
        entropy,
        mailbox_seed=entropy.random_bytes(limits.seed_bytes),
    )
    join_network(home, share_path, steward, made.network, clock, entropy)
    return made


def create_cluster_with_mailbox(signing: SigningSession, share_path: str, cluster: str) -> None:
    """`create_cluster`, with a mailbox in it for the steward who signs."""
    create_cluster(signing, share_path, cluster, signing.entropy.random_bytes(limits.seed_bytes))
    me = signing.identity
    join_network(signing.home, share_path, me.name, me.network, signing.clock, signing.entropy)


def join_network(
    home: str,
    share_path: str,
    name: str,
    root: str | None,
    clock: Clock,
    entropy: Entropy,
    seed: bytes | None = None,
    *,
    rekey: bool = False,
    by_code: bool = False,
    for_link: bool = False,
) -> JoinResult:
    """Make an identity in the home, and place its folder with a card; again is harmless.

    `rekey`: it is who has this name already, and lost the home with the key. `by_code`: `seed` came
    in a steward's code, and the card asks for a key that nobody else saw. `for_link`: see
    `Identity`; who joined before stays what it was. Raises UsageError for a bad name, and without
    `rekey` for one that has another key; WrongShareError where the folder is no network or the root
    has another fingerprint than `root`, ShareError where it cannot be written.
    """
    try:
        names.check_name(name)
    except RuleError as error:
        raise UsageError(f"{name!r} cannot be a name: {error.reason}") from error
    path = normalize_share_path(share_path)
    share = open_share(path, name, entropy)
    marker = steward_documents.fetch_marker(share)
    warning = check_home_location(
        home, path
    )  # of a shared folder, and not of any that somebody is in
    cluster, document = open_marker(marker, None)
    check_root_fingerprint(document.digest, root)
    check_pinned_root(home, path, document.digest, root)
    members = _load_verified_roster(share, document, cluster, clock)
    here = Identity(name=name, cluster=cluster, network=document.digest, share=path, key="")
    there, warning = _resolve_relocation(here, members, entropy, warning)
    if there is not None:  # should it have moved on from there, ticks follow
        path = there.identity.share
        share = there.share
        warning = check_home_location(home, path)
        members = replace(_load_verified_roster(share, document, cluster, clock), share=path)
    if by_code:
        assert seed is not None
        _check_code_unused(home, share, members, there.identity if there else here, seed)
    elif not rekey:
        _check_name_available(home, path, share, members, name, document.digest)
    identity, folder = _ensure_identity(
        home, path, name, members, document.digest, entropy, seed, for_link=for_link
    )
    signer = keys.load_key(folder)
    invited = by_code and seed is not None and signer.key == Signer(seed).key
    if invited and keys.load_next_key(folder) is None:
        keys.store_key(folder, entropy.random_bytes(limits.seed_bytes), keys.NEXT_KEY_FILE)
    _relocate_mailbox_steward(home, identity, path, members)
    stored = create_home(os.path.join(folder, DATABASE_FILE), entropy.random_bytes)
    if invited:
        with stored.transaction():
            stored.state.put("code", 1)
    register_peer(identity, stored, share, signer, clock, keys.load_next_key(folder))
    if rekey:  # so that its home knows that the name has another key, and asks for the right thing
        refresh_documents(open_peer(folder, identity, clock=clock, entropy=entropy, home=stored))
    stored.close()
    shown = format_fingerprint(compute_fingerprint(signer.public))
    admit = _build_admit_command(members, name, signer.key, shown)
    pinned = root is not None
    return JoinResult(
        identity, shown, format_root_fingerprint(document.digest), pinned, admit, warning
    )


def _resolve_relocation(
    identity: Identity, roster: Roster, entropy: Entropy, warning: str | None
) -> tuple[NewLocation | None, str | None]:
    """Where a network went; a warning instead where `here` may be that under another name."""
    try:
        return find_new_location(identity, roster, entropy), warning
    except ShareUnavailableError as error:
        if is_nats_url(roster.share or "") != is_nats_url(identity.share):
            raise
        return None, f"make sure that {identity.share} is in use: {error}"


def _build_admit_command(roster: Roster, name: str, key: str, key_fingerprint: str) -> str | None:
    """What a steward has to run for a key; None where it is admitted."""
    member = roster.get_member(name)
    if member is not None and member.get_key_state(key) == "active":
        return None
    again = " --rekey" if member is not None and member.active else ""
    return f"peer admit {name}{again} --fingerprint {key_fingerprint}"


def join_by_code(
    home: str, share_path: str, text: str, clock: Clock, entropy: Entropy
) -> JoinResult:
    """Become the member that `peer invite` made, in the very network that it means.

    UsageError where it is no code, HumanNeededError where it has ended or somebody used it.
    """
    code = parse_code(text)
    if clock.wall_ms() >= code.expires_ms and not list_identities(home, "peers", code.name):
        raise HumanNeededError(
            f"the code for {code.name} has ended; ask a steward for a new one:"
            f" `peer invite {code.name}`"
        )
    joined = join_network(
        home, share_path, code.name, code.root, clock, entropy, code.seed, by_code=True
    )
    folder = get_identity_dir(home, "peers", joined.identity.address, joined.identity.network)
    peer = open_peer(folder, joined.identity, clock=clock, entropy=entropy)
    with closing(peer.home):
        refresh_documents(peer)  # it is a member, and its home knows that before the first tick
        member = get_authorization(peer).member
    links = linked_clusters(member.roles if member else ())
    if links:
        save_identity(home, "peers", replace(joined.identity, for_link=True))
    return replace(joined, links=links)


def _check_code_unused(
    home: str, share: Share, roster: Roster, invitee: Identity, seed: bytes
) -> None:
    """Check that an invitation key is active and that no other home has used it.

    Raises:
        HumanNeededError: The roster does not list the key, or another home has used it.
    """
    name = invitee.name
    key = Signer(seed).key
    folder = get_identity_dir(home, "peers", invitee.address, invitee.network)
    if os.path.exists(folder) and key in keys.list_public_keys(folder):
        return  # it was this home
    member = roster.get_member(name)
    state = None if member is None else member.get_key_state(key)
    if state is None:
        raise HumanNeededError(
            f"the code for {name} has ended, or other stewards have yet to sign it; ask one, or for"
            f" a new one: `peer invite {name}`"
        )
    if state != "active" or find_code_usage(share, replace(invitee, key=key)) is not None:
        raise HumanNeededError(
            f"somebody has joined as {name} with this code already; if that was not you, tell a"
            f" steward, who runs `peer revoke {name}` and invites you again"
        )


def find_name_conflict(
    home: str, path: str, name: str, clock: Clock, entropy: Entropy
) -> str | None:
    """Whether a key that is not of this home has the name, or asks for it: in words, else None."""
    share = open_share(path, name, entropy)
    cluster, document = open_marker(steward_documents.fetch_marker(share), None)
    members = _load_verified_roster(share, document, cluster, clock)
    return _find_name_conflict(home, share, members, name, document.digest)


def _find_name_conflict(
    home: str, share: Share, roster: Roster, name: str, network: str
) -> str | None:
    member = roster.get_member(name)
    theirs = {known.key for known in member.keys} if member is not None and member.active else set()
    said = "is a member already"
    if not theirs:
        with suppress(ShareError, RuleError):  # where there is no card nobody asks
            data = peer_folder.fetch_card(share, name)
            theirs = {verify_card(data, network, name, roster.cluster).key}
            said = "has joined already"
    folder = get_identity_dir(home, "peers", f"{name}@{roster.cluster}", network)
    mine = keys.list_public_keys(folder) if os.path.exists(folder) else []
    return said if theirs and theirs.isdisjoint(mine) else None


def _check_name_available(
    home: str, path: str, share: Share, roster: Roster, name: str, network: str
) -> None:
    """UsageError where a key that is not of this home has the name, or asks for it."""
    said = _find_name_conflict(home, share, roster, name, network)
    if said is not None:
        raise UsageError(
            f"{name} {said}, with a key that is not in this home. Another peer takes another name;"
            f" if {name} itself lost its home, run `peer join {quote(path)} --name {name} --rekey`,"
            f" and if the old one still works move it: `peer export FILE --as {name}` there"
        )


def _relocate_mailbox_steward(home: str, mailbox: Identity, path: str, roster: Roster) -> None:
    """The steward of a mailbox follows it to where the drive is now."""
    for _, steward in list_identities(home, "stewards", mailbox.name):
        if (steward.network, steward.cluster) == (mailbox.network, mailbox.cluster):
            save_identity(home, "stewards", steward.with_share(path, roster.share))


def register_peer(
    identity: Identity,
    home: Home,
    share: Share,
    signer: Signer,
    clock: Clock,
    next_signer: Signer | None = None,
) -> None:
    """Pin the root in a home, and place its folder with a card; again is harmless.

    `asked`: the key that it asked to change to.
    """
    marker = steward_documents.fetch_marker(share)
    _, document = open_marker(marker, identity.network, identity.cluster)
    with home.transaction():
        home.documents.save(document, clock.wall_ms())
        home.state.put("marker", marker)
        home.state.delete("left")
        home.state.put("card", CARD_VERSION)
        home.notices.resolve(UNREACHABLE_NOTICE_KEY, clock.wall_ms())
    peer_folder.ensure_peer_folders(share, identity.name)
    publish_card(identity, share, signer, clock, next_signer)


@record
class RekeyResult:
    """Who asked for a new key, and the fingerprints of both; `again`: it had asked before."""

    name: str
    old_fingerprint: str
    fingerprint: str
    already_requested: bool


def request_new_key(peer: Context) -> RekeyResult:
    """Ask for a new key; the peer goes on under the present one until a steward admits it.

    Again is harmless, and places the card again. HumanNeededError where the peer is paused,
    ShareError where the card cannot be written: then asking again is all that is needed.
    """
    key_state.require_not_paused(peer)
    verify_marker(peer)
    assert peer.folder is not None
    with lock.try_acquire(peer.folder) as mine:  # so that two at once do not ask for two keys
        if not mine:
            raise HomeError("a tick of this peer is running; try again when it has ended")
        asked = keys.load_next_key(peer.folder)
        again = asked is not None
        if asked is None:
            asked = keys.store_key(
                peer.folder, peer.entropy.random_bytes(limits.seed_bytes), keys.NEXT_KEY_FILE
            )
        peer.next_signer = asked
        shown = format_fingerprint(compute_fingerprint(asked.public))
        with peer.home.transaction():
            peer.home.notices.open(
                "rekey",
                "human",
                f"{peer.name} asks for a new key, {shown}, and goes on under the old one",
                f"a steward: `peer admit {peer.name} --rekey --fingerprint {shown}`",
                peer.clock.wall_ms(),
            )
        publish_card(peer.identity, peer.share, peer.signer, peer.clock, asked)
    return RekeyResult(peer.name, peer.fingerprint, shown, again)


def _load_verified_roster(
    share: Share, first_root: StewardDocument, cluster: str, clock: Clock
) -> Roster:
    """The roster in force of the cluster that the marker names; a hint alone is not enough."""
    known = build_catalog((), share, first_root, clock.wall_ms())
    found = known.get_effective(ROSTER, cluster)
    if found is None:
        raise WrongShareError(
            f"no steward signed who belongs to {cluster} here, though NETWORK.json names it;"
            " ask a steward"
        )
    assert isinstance(found.body, Roster)
    return authorization.apply_revocations(known.trust, found.body)


def _ensure_identity(
    home: str,
    path: str,
    name: str,
    roster: Roster,
    network: str,
    entropy: Entropy,
    seed: bytes | None,
    *,
    for_link: bool = False,
) -> tuple[Identity, str]:
    """The identity and its directory, made if need be; an existing key is never replaced."""
    folder = get_identity_dir(home, "peers", f"{name}@{roster.cluster}", network)
    known = _read_existing_identity(folder)
    if known is not None:
        signer = keys.load_key(folder)
        if known.network != network or known.key != signer.key:
            raise HomeError(f"{folder} belongs to another network or key; use another --home")
    else:
        make_private_folder(folder)
        if os.path.exists(os.path.join(folder, "key")):
            signer = keys.load_key(folder)  # an earlier join was interrupted
        else:
            signer = keys.store_key(folder, seed or entropy.random_bytes(32))
    if known is None:
        known = Identity(
            name=name,
            cluster=roster.cluster,
            network=network,
            share=path,
            key=signer.key,
            for_link=for_link,
        )
    identity = known.with_share(path, roster.share)
    save_identity(home, "peers", identity)
    return identity, folder


def _read_existing_identity(folder: str) -> Identity | None:
    """Who a directory belongs to; None where it is new, or lost that and kept its key."""
    if not os.path.exists(os.path.join(folder, "identity.json")):
        return None
    try:
        return read_identity(folder)
    except HomeError:
        if not os.path.exists(os.path.join(folder, "key")):
            raise
        return None


def leave_network(peer: Context) -> int:
    """Say goodbye in a last heartbeat; returns its seq. The home keeps everything."""
    key_state.require_not_paused(peer)
    verify_marker(peer)
    # Said first, then remembered: who could not say it has not left.
    seq = publish_heartbeat(peer, "left", halted=get_authorization(peer).halted)
    with peer.home.transaction():
        peer.home.state.put("left", 1)
    return seq
