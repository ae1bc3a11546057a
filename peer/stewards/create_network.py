"""Founding a network: a steward's key, the first root, charter and roster, and last the marker."""

from __future__ import annotations

import os
from contextlib import suppress
from shlex import quote
from typing import TYPE_CHECKING

from peer.core import keys
from peer.core.clock import Clock, Entropy
from peer.core.share import create_share, fetch_marker, open_share
from peer.governance.verify import open_marker
from peer.stewards.signed_documents import DocumentFolder, SignedDocuments
from peer.storage.filesystem import check_home
from peer.storage.paths import (
    Identity,
    directory,
    full_path,
    is_stream,
    make_private_folder,
    save_identity,
)
from protocol import limits, names
from protocol.encryption import opener_of
from protocol.errors import HumanNeededError, MissingError, RuleError, ShareError, UsageError
from protocol.governance import authority
from protocol.governance.authority import form_marker
from protocol.governance.documents import (
    ROSTER,
    STEWARD,
    Charter,
    Member,
    MemberKey,
    Role,
    Root,
    Roster,
    Steward,
)
from protocol.governance.trust import ROLES, trust_of
from protocol.records import record
from protocol.signing import Signer
from registry import layout, steward_documents
from registry.share import Share

if TYPE_CHECKING:
    from peer.stewards.signing import Signing


@record
class Founded:
    """A new network; `network` is the full id, 64 hex digits."""

    network: str
    cluster: str
    steward: str
    folder: str


def create_network(
    home: str,
    share_path: str,
    cluster: str,
    steward: str,
    passphrase: bytes | None,
    clock: Clock,
    entropy: Entropy,
    seed: bytes | None = None,
    *,
    mailbox: bytes | None = None,
) -> Founded:
    """Make a folder a network whose only steward's key lies in this home.

    `mailbox`: the seed of another key, an agent's, for a peer of the steward's name, which is a
    member from the beginning and still has to join (`peer.membership.join.found`).

    Raises UsageError for bad names, or where the folder already holds something, MissingError
    where it would lie in none.
    """
    _check_names(cluster, steward)
    path, share = _new_share(home, share_path, steward, entropy)
    seed = seed or entropy.draw(limits.seed_bytes)
    signer = Signer(seed)
    now = clock.wall_ms()
    first = authority.sign_document(first_root(steward, signer, now), "", signer)
    network = authority.open_root(first).digest
    identity = Identity(name=steward, cluster=cluster, network=network, share=path, key=signer.key)
    folder = directory(home, "stewards", identity.address, network)
    make_private_folder(folder)
    if passphrase is None:
        keys.store_key(folder, seed)
    else:
        keys.store_encrypted_key(folder, seed, passphrase, entropy)
    save_identity(home, "stewards", identity)
    members: tuple[Member, ...] = ()
    if mailbox is not None:
        _keep_key(home, identity.address, network, mailbox)
        members = (_mailbox(steward, Signer(mailbox)),)
    lay_out(share, DocumentFolder(folder), cluster, first, signer, now, members)
    return Founded(network, cluster, steward, folder)


def create_cluster(signing: Signing, share_path: str, cluster: str, mailbox: bytes) -> None:
    """Make a folder the shared folder of one more cluster, under the root of the steward who signs.

    Its members' list goes to the steward's own shared folder, too, so that nobody founds it again.
    `mailbox` as in `create_network`. UsageError also where the cluster exists, HumanNeededError
    where this steward alone may not say who its members are.
    """
    steward, network = signing.identity.name, signing.identity.network
    _check_names(cluster, steward)
    known, now = signing.known(), signing.clock.wall_ms()
    if known.newest(ROSTER, cluster) is not None:
        raise UsageError(
            f"there is a cluster {cluster} under this root already; choose another name"
        )
    members = (_mailbox(steward, Signer(mailbox)),)
    body = Roster(network=network, cluster=cluster, version=1, at=now, members=members)
    signing.tell(body, known)
    parts = signing.parts(body, known.trust, [signing.unlock()])
    try:
        roster = authority.open_document(parts[0].data, known.trust)
    except RuleError as error:
        raise HumanNeededError(
            f"{steward} cannot found {cluster} alone ({error.reason}); with the others, delegate it"
            " first: `peer steward delegate --help`"
        ) from error
    _, share = _new_share(signing.home, share_path, steward, signing.entropy)
    _keep_key(signing.home, f"{steward}@{cluster}", network, mailbox)
    steward_documents.make_folders(share)
    steward_documents.place_document(share, roster)
    steward_documents.place_missing(share, known.binding(cluster))
    share.place(layout.MARKER, form_marker(cluster, known.documents[network].data))
    signing.put(parts, known, known.trust)


def copy_network(signing: Signing, path: str) -> None:
    """Make a folder ready to become the shared folder of the steward's cluster.

    It may have been that before. UsageError where it holds anything else.
    """
    me, known = signing.identity, signing.known()
    share = open_share(path, me.name, signing.entropy)
    try:
        open_marker(steward_documents.fetch_marker(share), me.network, me.cluster)
    except ShareError:
        if _has_marker(path):
            raise UsageError(f"{path} belongs to another team; name a new folder") from None
        _, share = _new_share(signing.home, path, me.name, signing.entropy)
        # First, so that what an interrupted command left is known to be ours.
        share.place(layout.MARKER, form_marker(me.cluster, known.documents[me.network].data))
    steward_documents.make_folders(share)
    steward_documents.place_missing(share, known.binding(me.cluster))


def _check_names(cluster: str, steward: str) -> None:
    try:
        names.check_cluster(cluster)
        names.check_name(steward)
    except RuleError as error:
        raise UsageError(f"{error.reason}; choose another name") from error


def _new_share(home: str, share_path: str, steward: str, entropy: Entropy) -> tuple[str, Share]:
    """An empty folder that can become the shared folder of a cluster; UsageError, MissingError."""
    path = full_path(share_path)
    check_home(home, path)
    if not is_stream(path) and not os.path.isdir(above := os.path.dirname(path)):
        raise MissingError(
            f"there is no folder {above}, in which {os.path.basename(path)} would lie; make it, or"
            " mount the drive that belongs there"
        )
    share = create_share(path, steward, entropy)
    if share.names("", 1):
        check_new(path)
        new = f"{path}-2" if is_stream(path) else f"{path}/soma_network"
        raise UsageError(f"{path} is not empty; name a new folder, for instance {new}")
    return path, share


def _mailbox(steward: str, agent: Signer) -> Member:
    key = MemberKey(key=agent.key, encryption=opener_of(agent).key)
    return Member(name=steward, keys=(key,), roles=(STEWARD,))


def _keep_key(home: str, address: str, network: str, seed: bytes) -> None:
    """Keep the key of a peer that has yet to join."""
    folder = directory(home, "peers", address, network)
    make_private_folder(folder)
    keys.store_key(folder, seed)


def check_new(path: str) -> None:
    """UsageError, with how to join, where a folder is a network already."""
    if _has_marker(path):
        raise UsageError(
            f"{path} is a network already; to join it run `peer join {quote(path)} --code CODE`"
            f" with the code that a steward's `peer invite NAME` prints, or ask to be admitted:"
            f" `peer join {quote(path)} --name NAME`"
        )


def _has_marker(path: str) -> bool:
    if not is_stream(path):
        return os.path.exists(os.path.join(path, layout.MARKER))
    with suppress(ShareError):  # where the stream is still to be made
        return bool(fetch_marker(path))
    return False


def first_root(steward: str, signer: Signer, at: int) -> Root:
    """Root version 1: one steward whose key has every role."""
    return Root(
        version=1,
        at=at,
        stewards=(Steward(name=steward, key=signer.key),),
        roles=tuple(Role(role=role, keys=(signer.key,)) for role in ROLES),
    )


def lay_out(
    share: Share, archive: SignedDocuments, cluster: str, first: bytes, signer: Signer, at: int,
    members: tuple[Member, ...] = (),
) -> None:  # fmt: skip
    """Make an empty share the network whose signed first root this is; the marker comes last."""
    root = authority.open_root(first)
    assert isinstance(root.body, Root)
    steward_documents.make_folders(share)
    bodies = (
        Charter(network=root.digest, version=1, at=at),
        Roster(network=root.digest, cluster=cluster, version=1, at=at, members=members),
    )
    encrypted = [first] + [authority.sign_document(body, root.digest, signer) for body in bodies]
    for data in encrypted:
        document = authority.open_document(data, trust_of(root.digest, root.body, root.digest))
        archive.keep(document)
        steward_documents.place_document(share, document)
    share.place(layout.MARKER, form_marker(cluster, first))
