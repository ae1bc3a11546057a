"""Founding a network: a steward's key, the first root, charter and roster, and last the marker."""

from __future__ import annotations

import os
from contextlib import suppress
from shlex import quote
from typing import TYPE_CHECKING

from peer.core import keys
from peer.core.clock import Clock, Entropy
from peer.core.shared_folder import create_share, fetch_marker, open_share
from peer.governance.verify_documents import open_marker
from peer.stewards.store import DocumentArchive, FolderArchive
from peer.storage.drive_type import check_home_location
from peer.storage.paths import (
    Identity,
    get_identity_dir,
    is_nats_url,
    make_private_folder,
    normalize_share_path,
    save_identity,
)
from soma_protocol import limits, names
from soma_protocol.encryption import derive_decryption_key
from soma_protocol.errors import HumanNeededError, MissingError, RuleError, ShareError, UsageError
from soma_protocol.governance import verify
from soma_protocol.governance.documents import (
    ROSTER,
    STEWARD_ROLE,
    Charter,
    Member,
    MemberKey,
    Role,
    Root,
    Roster,
    Steward,
)
from soma_protocol.governance.trust import ROLES, build_root_trust
from soma_protocol.governance.verify import build_marker
from soma_protocol.records import record
from soma_protocol.signing import Signer
from soma_registry import layout, steward_documents
from soma_registry.interface import Share

if TYPE_CHECKING:
    from peer.stewards.signing import SigningSession


@record
class CreatedNetwork:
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
    mailbox_seed: bytes | None = None,
) -> CreatedNetwork:
    """Make a folder a network whose only steward's key lies in this home.

    `mailbox`: the seed of another key, an agent's, for a peer of the steward's name, which is a
    member from the beginning and still has to join (`peer.membership.join.create_network_with_mailbox`).

    Raises UsageError for bad names, or where the folder already holds something, MissingError
    where it would lie in none.
    """
    _check_names(cluster, steward)
    path, share = _create_empty_share(home, share_path, steward, entropy)
    seed = seed or entropy.random_bytes(limits.seed_bytes)
    signer = Signer(seed)
    now = clock.wall_ms()
    first = verify.sign_document(build_first_root(steward, signer, now), "", signer)
    network = verify.verify_first_root(first).digest
    identity = Identity(name=steward, cluster=cluster, network=network, share=path, key=signer.key)
    folder = get_identity_dir(home, "stewards", identity.address, network)
    make_private_folder(folder)
    if passphrase is None:
        keys.store_key(folder, seed)
    else:
        keys.store_encrypted_key(folder, seed, passphrase, entropy)
    save_identity(home, "stewards", identity)
    members: tuple[Member, ...] = ()
    if mailbox_seed is not None:
        _store_peer_key(home, identity.address, network, mailbox_seed)
        members = (_make_mailbox_member(steward, Signer(mailbox_seed)),)
    initialize_share(share, FolderArchive(folder), cluster, first, signer, now, members)
    return CreatedNetwork(network, cluster, steward, folder)


def create_cluster(
    signing: SigningSession, share_path: str, cluster: str, mailbox_seed: bytes
) -> None:
    """Make a folder the shared folder of one more cluster, under the root of the steward who signs.

    Its members' list goes to the steward's own shared folder, too, so that nobody founds it again.
    `mailbox` as in `create_network`. UsageError also where the cluster exists, HumanNeededError
    where this steward alone may not say who its members are.
    """
    steward = signing.identity.name
    network = signing.identity.network
    _check_names(cluster, steward)
    known = signing.load_catalog()
    now = signing.clock.wall_ms()
    if known.get_effective(ROSTER, cluster) is not None:
        raise UsageError(
            f"there is a cluster {cluster} under this root already; choose another name"
        )
    members = (_make_mailbox_member(steward, Signer(mailbox_seed)),)
    body = Roster(network=network, cluster=cluster, version=1, at=now, members=members)
    signing.preview(body, known)
    parts = signing.sign_parts(body, known.trust, [signing.unlock()])
    try:
        roster = verify.verify_document(parts[0].data, known.trust)
    except RuleError as error:
        raise HumanNeededError(
            f"{steward} cannot found {cluster} alone ({error.reason}); with the others, delegate it"
            " first: `peer steward delegate --help`"
        ) from error
    _, share = _create_empty_share(signing.home, share_path, steward, signing.entropy)
    _store_peer_key(signing.home, f"{steward}@{cluster}", network, mailbox_seed)
    steward_documents.create_network_folders(share)
    steward_documents.publish_document(share, roster)
    steward_documents.publish_missing_documents(share, known.iter_cluster_documents(cluster))
    share.write(layout.MARKER, build_marker(cluster, known.documents[network].data))
    signing.publish(parts, known, known.trust)


def prepare_new_location(signing: SigningSession, path: str) -> None:
    """Make a folder ready to become the shared folder of the steward's cluster.

    It may have been that before. UsageError where it holds anything else.
    """
    me = signing.identity
    known = signing.load_catalog()
    share = open_share(path, me.name, signing.entropy)
    try:
        open_marker(steward_documents.fetch_marker(share), me.network, me.cluster)
    except ShareError:
        if _has_marker(path):
            raise UsageError(f"{path} belongs to another team; name a new folder") from None
        _, share = _create_empty_share(signing.home, path, me.name, signing.entropy)
        # First, so that what an interrupted command left is known to be ours.
        share.write(layout.MARKER, build_marker(me.cluster, known.documents[me.network].data))
    steward_documents.create_network_folders(share)
    steward_documents.publish_missing_documents(share, known.iter_cluster_documents(me.cluster))


def _check_names(cluster: str, steward: str) -> None:
    try:
        names.check_cluster(cluster)
        names.check_name(steward)
    except RuleError as error:
        raise UsageError(f"{error.reason}; choose another name") from error


def _create_empty_share(
    home: str, share_path: str, steward: str, entropy: Entropy
) -> tuple[str, Share]:
    """An empty folder that can become the shared folder of a cluster; UsageError, MissingError."""
    path = normalize_share_path(share_path)
    check_home_location(home, path)
    if not is_nats_url(path) and not os.path.isdir(above := os.path.dirname(path)):
        raise MissingError(
            f"there is no folder {above}, in which {os.path.basename(path)} would lie; make it, or"
            " mount the drive that belongs there"
        )
    share = create_share(path, steward, entropy)
    if share.list_names("", 1):
        check_not_a_network(path)
        new = f"{path}-2" if is_nats_url(path) else f"{path}/soma_network"
        raise UsageError(f"{path} is not empty; name a new folder, for instance {new}")
    return path, share


def _make_mailbox_member(steward: str, agent: Signer) -> Member:
    key = MemberKey(key=agent.key, encryption=derive_decryption_key(agent).key)
    return Member(name=steward, keys=(key,), roles=(STEWARD_ROLE,))


def _store_peer_key(home: str, address: str, network: str, seed: bytes) -> None:
    """Keep the key of a peer that has yet to join."""
    folder = get_identity_dir(home, "peers", address, network)
    make_private_folder(folder)
    keys.store_key(folder, seed)


def check_not_a_network(path: str) -> None:
    """UsageError, with how to join, where a folder is a network already."""
    if _has_marker(path):
        raise UsageError(
            f"{path} is a network already; to join it run `peer join {quote(path)} --code CODE`"
            f" with the code that a steward's `peer invite NAME` prints, or ask to be admitted:"
            f" `peer join {quote(path)} --name NAME`"
        )


def _has_marker(path: str) -> bool:
    if not is_nats_url(path):
        return os.path.exists(os.path.join(path, layout.MARKER))
    with suppress(ShareError):  # where the stream is still to be made
        return bool(fetch_marker(path))
    return False


def build_first_root(steward: str, signer: Signer, now_ms: int) -> Root:
    """Root version 1: one steward whose key has every role."""
    return Root(
        version=1,
        at=now_ms,
        stewards=(Steward(name=steward, key=signer.key),),
        roles=tuple(Role(role=role, keys=(signer.key,)) for role in ROLES),
    )


def initialize_share(
    share: Share,
    archive: DocumentArchive,
    cluster: str,
    signed_root: bytes,
    signer: Signer,
    now_ms: int,
    members: tuple[Member, ...] = (),
) -> None:
    """Make an empty share the network whose signed first root this is; the marker comes last."""
    root = verify.verify_first_root(signed_root)
    assert isinstance(root.body, Root)
    steward_documents.create_network_folders(share)
    bodies = (
        Charter(network=root.digest, version=1, at=now_ms),
        Roster(network=root.digest, cluster=cluster, version=1, at=now_ms, members=members),
    )
    encrypted = [signed_root] + [verify.sign_document(body, root.digest, signer) for body in bodies]
    for data in encrypted:
        document = verify.verify_document(
            data, build_root_trust(root.digest, root.body, root.digest)
        )
        archive.store(document)
        steward_documents.publish_document(share, document)
    share.write(layout.MARKER, build_marker(cluster, signed_root))
