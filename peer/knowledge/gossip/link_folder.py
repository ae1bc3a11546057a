"""Link two owners' clusters through a *link folder*, which holds only what crosses (LINK-160).

The folder is an encrypted network of its own, whose two members are the two sides' bridges. Each
bridge's other identity is in its own cluster, so no machine joins the other owner's cluster. The
folder is not a hop: rosters, relays and paths name the partner, exactly as with a direct link.

The inviter signs the folder's only roster with a key that is then discarded. That roster pins the
inviter's root, and the code pins the roster. The request to join names the other side's root. Each
cluster pins its partner's root itself, so control of the folder gives no power over either.

The inviter learns that root only later, when no steward may be present. Its own bridge therefore
joins with a ticket, which `peer.knowledge.gossip.link_lifecycle` redeems.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from contextlib import closing, suppress

from peer.home import keys
from peer.home.local_peer import LocalPeer, open_peer
from peer.home.shared_folder import fetch_marker
from peer.home.storage import create_home, state_keys
from peer.home.storage.location import check_home_location
from peer.home.storage.paths import (
    DATABASE_FILE,
    Identity,
    get_home_root,
    get_identity_dir,
    is_url,
    list_identities,
    make_private_folder,
    save_identity,
)
from peer.knowledge.gossip.bridges import (
    BridgeEnd,
    OpenSteward,
    check_link_names,
    check_may_host,
    choose_bridge_name,
)
from peer.knowledge.gossip.link_lifecycle import clear_ended_link, retire_identity
from peer.knowledge.gossip.status import list_source_clusters, open_link_peers
from peer.membership import join
from peer.membership.pending_join import check_join
from peer.membership.stewards.admission import check_same_root, make_link_role
from peer.membership.stewards.create_network import (
    build_first_root,
    create_empty_share,
    find_marker,
    initialize_share,
)
from peer.membership.stewards.signing import SigningSession, load_admitted_roster
from peer.membership.stewards.tickets import issue_ticket
from peer.platform.drives import is_inside
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.home_peers import LINK_FOLDER_PREFIX, list_link_folder_peers
from peer.trust.governance.refresh import refresh_documents
from peer.trust.governance.ticket_codes import (
    MINUTE_MS,
    ROOT_PREFIX_BYTES,
    SECRET_BYTES,
    TicketCode,
    parse_code,
)
from peer.trust.governance.verify_documents import verify_network_marker
from soma_protocol import HOUR_MS, limits
from soma_protocol.errors import MissingError, ShareError, UsageError
from soma_protocol.file_encryption import derive_decryption_key
from soma_protocol.governance import verify
from soma_protocol.governance.documents import LinkedCluster, Member, MemberKey, Roster, Ticket
from soma_protocol.records import replace
from soma_protocol.relay import is_vertical, linked_clusters
from soma_protocol.signing import Signer, root_fingerprint
from soma_registry.batch import get_batching

_NAME_DIGITS = 10
_REDEMPTION_MS = HOUR_MS  # The inviter's own ticket outlasts the partner's by this time.


def invite_partner(
    host: LocalPeer,
    signing: SigningSession,
    partner: str,
    location: str,
    ttl_ms: int,
    *,
    requires_endorsement: bool,
) -> TicketCode:
    """Create a link folder, and return the partner's code. It replaces an unused invitation.

    Args:
        host: The steward's peer, whose machine will run the bridge.
        signing: The steward's session.
        partner: The other cluster.
        location: A directory in which the link folder is created, or the URL of an empty one.
        ttl_ms: How long the code is valid.
        requires_endorsement: Whether the partner's insights reach agents only once endorsed.

    Raises:
        UsageError: The clusters cannot be linked this way, or the location is unsuitable.
        ShareError: The location is unavailable.
    """
    _check_partner(host, partner, location)
    _check_location(signing.home, location)
    _prepare_location(location)
    signing.unlock()
    clear_ended_link(host, signing, partner)
    roster = load_admitted_roster(signing)
    if any(member.active and partner in linked_clusters(member.roles) for member in roster.members):
        raise _make_linked_error(host, partner)
    _retire_earlier_folders(host, partner)
    name = choose_bridge_name(partner, roster)
    identity, code = _create_link_folder(host, partner, location, ttl_ms)
    own_code = issue_ticket(
        signing,
        name,
        ttl_ms + _REDEMPTION_MS,
        link=partner,
        requires_endorsement=requires_endorsement,
        admitter=host.name,
        host=host.name,
    )
    # The identity comes last, so that a tick never finds one without its ticket.
    identity = replace(identity, bridge=host.full_address(name))
    folder = get_identity_dir(signing.home, "peers", identity.address, identity.network)
    with closing((peer := open_peer(folder, identity)).home), peer.home.transaction():
        peer.home.state.put(state_keys.LINK_BRIDGE_CODE, str(own_code))
    save_identity(signing.home, "peers", identity)
    join.join_network(
        signing.home, identity.share, identity.name, code.root, host.clock, host.entropy
    )
    return code


def _create_link_folder(
    host: LocalPeer, partner: str, location: str, ttl_ms: int
) -> tuple[Identity, TicketCode]:
    """Write a link folder, and store the inviter's key and database but not its identity."""
    assert host.folder is not None
    home, entropy, now_ms = get_home_root(host.folder), host.entropy, host.clock.wall_ms()
    local = host.identity.cluster
    steward = Signer(entropy.random_bytes(limits.seed_bytes))
    signed_root = verify.sign_document(build_first_root("link", steward, now_ms), "", steward)
    network = verify.verify_first_root(signed_root).hash
    cluster = _name_link_folder(network)
    draft = Roster(network=network, cluster=cluster, version=1, at=now_ms)
    name = choose_bridge_name(local, draft)
    path = location if is_url(location) else os.path.join(location, cluster)
    path, share = create_empty_share(home, path, name, entropy)
    folder = get_identity_dir(home, "peers", f"{name}@{cluster}", network)
    make_private_folder(folder)
    signer = keys.store_key(folder, entropy.random_bytes(limits.seed_bytes))
    with closing(create_home(os.path.join(folder, DATABASE_FILE), entropy.random_bytes)) as db:
        epoch = db.state.epoch
    key = MemberKey(key=signer.key, encryption=derive_decryption_key(signer).key)
    members = (Member(name=name, keys=(key,), roles=(make_link_role(local, cluster),)),)
    code = TicketCode(
        choose_bridge_name(partner, replace(draft, members=members)),
        bytes.fromhex(network)[:ROOT_PREFIX_BYTES],
        entropy.random_bytes(SECRET_BYTES),
        ((now_ms + ttl_ms) // MINUTE_MS + 1) * MINUTE_MS,
    )
    ticket = Ticket(
        name=code.name,
        key=code.signer.key,
        purpose="bridge",
        roles=(make_link_role(partner, cluster),),
        until=code.expires_ms,
        admitter=name,
        admitter_key=signer.key,
        admitter_epoch=epoch,
    )
    fields = {"tickets": (ticket,), "linked": (_describe_own_cluster(host),)}
    with get_batching(share).batch():
        initialize_share(share, None, cluster, signed_root, steward, now_ms, members, **fields)
    identity = Identity(name=name, cluster=cluster, network=network, share=path, key=signer.key)
    return replace(identity, for_link=True, partner=partner), code


def find_link_folder(home: str, location: str, codes: Sequence[str]) -> tuple[str, str] | None:
    """Return the link folder at a location that one of some codes is for, with that code.

    Raises:
        UsageError: A code is malformed.
    """
    for code in codes:
        name = _name_link_folder(parse_code(code).root_prefix.hex())
        if not is_url(location) and os.path.isdir(path := os.path.join(location, name)):
            return path, code
        with suppress(ShareError):  # The attempt at a direct link reports it.
            if verify_network_marker(fetch_marker(location, home), None)[0] == name:
                return location, code
    return None


def accept_invitation(
    host: LocalPeer,
    path: str,
    text: str,
    steward: OpenSteward | None,
    own_code: str | None,
    endorsement: bool | None,
) -> str:
    """Give a home a bridge to a link folder, and return the partner's name. Idempotent.

    Args:
        host: The user's peer.
        path: The link folder.
        text: The partner's code.
        steward: Opens the session of the host's steward, if its key is in the home.
        own_code: Otherwise, that steward's code for a bridge.
        endorsement: Whether the host's cluster requires endorsements, or None for no change.

    Raises:
        UsageError: The clusters cannot be linked, or the code is for another cluster.
        HumanNeededError: A code is missing or was refused.
    """
    assert host.folder is not None
    home, local, code = get_home_root(host.folder), host.identity, parse_code(text)
    _check_location(home, path)
    network = join.verify_network(home, path, code.name, code.root, host.clock, host.entropy)
    partner = _find_inviter(network.roster, code.name)
    own_cluster = _describe_own_cluster(host)
    if partner == own_cluster:
        raise UsageError("this is your own invitation", "send the command to the other side")
    _check_partner(host, partner.cluster, path)
    refresh_documents(host, fail_fast=True)
    has_joined = any(
        identity.network == network.identity.network for _, identity in list_link_folder_peers(host)
    )
    if not has_joined:
        join.check_ticket_usable(network, code, "bridge", own_cluster, host.clock.wall_ms())
        if steward is not None:
            with steward() as signing:
                clear_ended_link(host, signing, partner.cluster)
                check_same_root(load_admitted_roster(signing), partner.cluster, partner.root)
    end = BridgeEnd(
        host, local.cluster, local.share, partner.cluster, own_code, steward, is_dedicated=True
    )
    if not has_joined:
        _retire_earlier_folders(host, partner.cluster)
    with closing((bridge := end.join(partner.root, endorsement)).home):
        identity = replace(network.identity, partner=partner.cluster, bridge=bridge.address)
    if not has_joined:
        network = replace(network, identity=identity)
        join.redeem_ticket(
            home, network, code, "bridge", host.clock, host.entropy, link=own_cluster
        )
    for folder, identity in list_link_folder_peers(host):
        if identity.partner == partner.cluster:
            with closing((peer := open_peer(folder, identity)).home):
                check_join(peer)
    return partner.cluster


def _name_link_folder(network: str) -> str:
    """Return the name of a link folder and of its cluster, from the hex digits of its network."""
    return LINK_FOLDER_PREFIX + network[:_NAME_DIGITS]


def _describe_own_cluster(host: LocalPeer) -> LinkedCluster:
    root = root_fingerprint(get_authorization(host).trust.hash)
    return LinkedCluster(cluster=host.identity.cluster, root=root)


def _find_inviter(roster: Roster, invited: str) -> LinkedCluster:
    """Return the cluster that a link folder's roster pins for its creator."""
    roles = [role for member in roster.members if member.name != invited for role in member.roles]
    match [link for link in roster.linked or () if link.cluster in linked_clusters(roles)]:
        case [inviter]:
            return inviter
    raise UsageError(
        "the link folder does not name exactly one other cluster", "ask for a new invitation"
    )


def _check_partner(host: LocalPeer, partner: str, path: str) -> None:
    """Raise `UsageError` if a peer's cluster cannot be linked with another through a folder."""
    assert host.folder is not None
    local = host.identity.cluster
    check_may_host(host)
    check_link_names(host.identity, partner, path)
    if is_vertical(local, partner):
        raise UsageError(
            f"by their names, {local} and {partner} belong to one hierarchy, which needs a bridge "
            "that is a member of both",
            "invite without --via",
        )
    with open_link_peers(get_home_root(host.folder), partner) as peers:
        if any(local in list_source_clusters(peer) for peer in peers):
            raise _make_linked_error(host, partner)


def _make_linked_error(host: LocalPeer, partner: str) -> UsageError:
    return UsageError(
        f"{host.identity.cluster} is already linked with {partner}",
        f"to link them anew, first run `peer network link remove {partner}`",
    )


def _check_location(home: str, location: str) -> None:
    """Raise `UsageError` if access to a directory would expose the home or a cluster's folder."""
    if is_url(location):
        return
    check_home_location(home, location)
    private = [
        identity.share
        for _, identity in list_identities(home, "peers", errors=[])
        if not (identity.partner or is_url(identity.share))
    ]
    for folder in (home, *private):
        if is_inside(location, folder) or is_inside(folder, location):
            raise UsageError(
                f"{location} overlaps with {folder}, which the other side must not reach",
                "choose a separate folder for the link",
            )


def _prepare_location(location: str) -> None:
    """Create the directory of a new link folder, which may hold earlier ones and hidden files."""
    if is_url(location):
        if find_marker(location) is not None:
            raise UsageError(f"{location} has been used before", "choose an empty repository")
        return
    try:
        with suppress(FileExistsError):
            os.mkdir(location)
        names = os.listdir(location)
    except OSError as error:
        raise MissingError(
            f"cannot use {location} ({error.strerror}); create that folder or mount its drive"
        ) from error
    if others := sorted(name for name in names if not name.startswith((".", LINK_FOLDER_PREFIX))):
        raise UsageError(
            f"{location} is not empty, and the other side could read {others[0]}",
            "choose a new folder",
        )


def _retire_earlier_folders(host: LocalPeer, partner: str) -> None:
    for folder, identity in list_link_folder_peers(host):
        if identity.partner == partner:
            retire_identity(folder, must_announce=False)
