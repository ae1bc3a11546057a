"""Decide which network a machine's setup uses, and create, join or keep it.

`choose_network` sets up nothing. The other steps can be repeated after a kill. Joining is
idempotent. A creation is recorded in a journal, so that the next run completes it if the network's
marker was written, and otherwise discards it.
"""

from __future__ import annotations

import getpass
import glob
import json
import os
import re
import unicodedata
from collections.abc import Callable
from contextlib import closing, suppress
from typing import Literal

from peer.home import keys, lock
from peer.home.clock import SystemClock, SystemEntropy
from peer.home.git_remote.access import check_push
from peer.home.local_peer import open_peer
from peer.home.shared_folder import fetch_marker
from peer.home.storage import open_home_in, paths, state_keys
from peer.home.storage.location import check_home_location
from peer.home.storage.paths import Identity
from peer.interfaces.locator import Locator
from peer.membership.join import create_network_with_mailbox, join_by_code, join_network
from peer.membership.pending_join import list_refused_peers
from peer.membership.stewards.create_network import check_not_a_network, find_marker
from peer.membership.stewards.steward_keys import discard_unused_entry, list_keychain_entries
from peer.platform.deletion import delete_tree
from peer.platform.shell import quote_argument
from peer.service.scheduling.install import remove_schedule
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.refresh import refresh_documents
from peer.trust.governance.ticket_codes import parse_code
from peer.trust.governance.verify_documents import verify_network_marker
from soma_protocol import limits
from soma_protocol.errors import HomeError, ShareError, UsageError, WrongShareError
from soma_protocol.records import record
from soma_registry import layout, steward_documents
from soma_registry.git.url import parse_git_location

JOURNAL_FILE = "setup.json"


@record
class NetworkChoice:
    """The network of a setup.

    Attributes:
        action: `resume` repeats a join with the key that the home already has.
        share: The shared folder.
        name: The name of this machine's peer.
        code: The invitation code, for `join`.
        identity: The existing identity, for `keep` and `resume`.
        replaces_local: Whether a network that only this machine could reach is set aside.
    """

    action: Literal["create", "join", "resume", "keep"]
    share: str
    name: str
    code: str = ""
    identity: Identity | None = None
    replaces_local: bool = False


def get_local_share(home: str) -> str:
    """Return the default shared folder. It is beside the home, which agents must not read."""
    return f"{os.path.abspath(home)}-local"


def is_local_share(home: str, share: str) -> bool:
    """Return whether a shared folder is the home's default, which no other machine can reach."""
    return paths.is_same_path(share, get_local_share(home))


def get_login_name() -> str:
    """Return the operating system's user name as a valid peer name, or raise `UsageError`."""
    with suppress(OSError):
        if name := _slugify_label(getpass.getuser()):
            return name
    raise UsageError("cannot determine your user name; specify one with --as NAME")


def name_cluster(share: str, steward: str) -> str:
    """Return the default name of a new network, from its shared folder and its steward's name."""
    folder_name = os.path.basename(share)
    if paths.is_git_url(share):
        folder_name = re.split("[:/]", share.partition("#")[0])[-1].removesuffix(".git")
    return _slugify_label(f"{folder_name}-{steward}")


def _slugify_label(text: str) -> str:
    """Convert text to an address label, replacing invalid characters with hyphens."""
    ascii_text = unicodedata.normalize("NFKD", text).encode("ascii", "ignore").decode().lower()
    return re.sub("[^a-z0-9]+", "-", ascii_text)[: limits.name_chars_max].strip("-")


def choose_network(locator: Locator, share: str | None, code: str | None) -> NetworkChoice:
    """Decide whether to create, join or keep a network, and check that its location is usable.

    Args:
        locator: Selects the home and, if it has several, the peer.
        share: The shared folder that the user named, if any.
        code: An invitation code, if any.

    Raises:
        UsageError: The machine belongs to another network, or the folder or code is unsuitable.
        ShareError: The shared folder cannot be reached.
    """
    home = locator.home
    if code is not None:
        return _choose_invited_network(home, share or os.getcwd(), code)
    unfinished = _load_journal(home).get("share")
    stewards = [identity for _, identity in paths.list_identities(home, "stewards")]
    if paths.list_identities(home, "peers"):
        folder, identity = locator.identity()
        if share is not None and not identity.uses_share(share):
            raise UsageError(
                f"this machine already uses the network in {identity.share}",
                f"run `peer setup` to keep it, or `peer network move {quote_argument(share)}`",
            )
        if unfinished and not _has_ticked(folder):
            return NetworkChoice("resume", identity.share, identity.name, identity=identity)
        return NetworkChoice("keep", identity.share, identity.name, identity=identity)
    for steward in stewards:
        if steward.share != unfinished or find_marker(steward.share) is not None:
            return NetworkChoice("resume", share or steward.share, steward.name, identity=steward)
    share = share or unfinished or get_local_share(home)
    if share != unfinished or find_marker(share) is not None:
        _check_new_share(home, share)
    return NetworkChoice("create", share, locator.name or get_login_name())


def needs_invitation(home: str, share: str) -> bool:
    """Return whether a shared folder holds a network that the home has not joined."""
    identities = [*paths.list_identities(home, "peers"), *paths.list_identities(home, "stewards")]
    refused = list_refused_peers(home)
    is_known = any(entry[1].uses_share(share) for entry in identities if entry not in refused)
    return not (is_known or is_local_share(home, share)) and find_marker(share) is not None


def _check_new_share(home: str, share: str) -> None:
    check_home_location(home, share)
    if is_local_share(home, share) and find_marker(share) is not None:
        raise UsageError(
            f"{share} holds a network whose keys are no longer in {home}",
            "restore the home, or start again after `peer uninstall --purge`",
        )
    check_not_a_network(share)
    if paths.is_git_url(share):
        check_push(parse_git_location(share))
    elif os.path.isdir(share) and os.listdir(share):
        raise UsageError(f"{share} is not empty; choose a new folder, or the URL of a git remote")


def _choose_invited_network(home: str, share: str, code: str) -> NetworkChoice:
    name = parse_code(code).name
    refused = list_refused_peers(home)
    peers = [
        entry
        for entry in paths.list_identities(home, "peers")
        if not entry[1].for_link and entry not in refused
    ]
    remote = [entry for entry in peers if not is_local_share(home, entry[1].share)]
    replaces_local = len(remote) < len(peers)
    share = next((peer.share for _, peer in remote if peer.uses_share(share)), share)
    try:
        network = verify_network_marker(fetch_marker(share), None)[1].hash
    except ShareError as error:
        if paths.is_url(share) or os.path.exists(os.path.join(share, layout.MARKER)):
            raise
        raise WrongShareError(
            f"this machine has no network in {share}",
            "mount the drive, or give its path on this machine: `peer setup DIR --code CODE`",
        ) from error
    for folder, identity in remote:
        if (identity.name, identity.network) == (name, network):
            if not _has_ticked(folder) or not _is_member(folder, identity):
                return NetworkChoice("join", share, name, code, None, replaces_local)
            action: Literal["keep", "resume"] = "keep" if identity.share == share else "resume"
            return NetworkChoice(action, share, name, "", identity, replaces_local)
    if remote or is_local_share(home, share):
        raise UsageError(
            f"this machine is already set up, and the code is for a new one named {name}",
            "run this command there; to add a second peer here, use `peer join DIR --code CODE`",
        )
    return NetworkChoice("join", share, name, code, None, replaces_local)


def _is_member(folder: str, identity: Identity) -> bool:
    peer = open_peer(folder, identity)
    with closing(peer.home):
        with suppress(ShareError):  # The folder may now have another path.
            refresh_documents(peer)
        return get_authorization(peer).member is not None


def _has_ticked(folder: str) -> bool:
    with suppress(HomeError), closing(open_home_in(folder)) as home:
        return home.state.get(state_keys.TICK) > 0
    return False


def enter_network(
    home: str, choice: NetworkChoice, secret: keys.KeySecret, on_wait: Callable[[str], object] = str
) -> Identity:
    """Create or join the chosen network, and return this machine's peer.

    Args:
        home: The home directory.
        choice: The result of `choose_network`.
        secret: The secret that protects a new steward key.
        on_wait: Receives a progress text while a join waits for its admitter.

    Raises:
        UsageError: Another setup is running, or has made the choice obsolete.
    """
    check_home_location(home, choice.share)
    paths.make_private_folder(home)
    with lock.try_acquire(home, lock.SETUP_LOCK) as is_acquired:
        if not is_acquired or (choice.action == "create" and paths.list_identities(home, "peers")):
            raise UsageError(
                "another `peer setup` started at the same time", "let it finish, then try again"
            )
        return _enter_network(home, choice, secret, on_wait)


def _enter_network(
    home: str, choice: NetworkChoice, secret: keys.KeySecret, on_wait: Callable[[str], object]
) -> Identity:
    clock = SystemClock()
    entropy = SystemEntropy()
    share = choice.share
    name = choice.name
    journal = os.path.join(home, JOURNAL_FILE)
    if choice.identity is not None:
        identity = choice.identity
        if choice.action == "resume":
            identity = join_network(home, share, name, identity.network, clock, entropy).identity
    elif choice.action == "join":
        _discard_unfinished_network(home)
        identity = join_by_code(
            home, share, choice.code, clock, entropy, on_wait, on_discard=remove_schedule
        ).identity
    else:
        _discard_unfinished_network(home)
        cluster = name_cluster("team" if is_local_share(home, share) else share, name)
        fields = {"share": share, "name": name, "cluster": cluster}
        paths.write_private(journal, json.dumps(fields).encode())
        try:
            create_network_with_mailbox(home, share, cluster, name, secret, clock, entropy)
        except UsageError, ShareError:
            if not paths.list_identities(home, "stewards"):  # The location was refused.
                delete_tree(journal)
            raise
        identity = paths.select_identity(home, "peers", name, share)[1]
    delete_tree(journal)
    return identity


def _load_journal(home: str) -> dict[str, str]:
    with suppress(OSError, ValueError), open(os.path.join(home, JOURNAL_FILE), "rb") as file:
        return dict(json.load(file))
    return {}


def _discard_unfinished_network(home: str) -> None:
    """Delete the keys and files of a creation that was interrupted before any peer could join."""
    journal = _load_journal(home)
    if not journal or paths.list_identities(home, "peers"):
        return
    stewards = paths.list_identities(home, "stewards")
    share = journal["share"]
    if find_marker(share) is not None or any(entry[1].share != share for entry in stewards):
        return
    if stewards and not paths.is_url(share):
        delete_network_files(share)
    entries = list_keychain_entries(home)
    prefix = glob.escape(f"{journal['name']}.{journal['cluster']}.")
    for role in ("peers", "stewards"):
        for folder in glob.glob(os.path.join(glob.escape(home), role, prefix + "[0-9a-f]" * 8)):
            delete_tree(folder)
    for entry in entries:
        discard_unused_entry(home, entry)


def delete_network_files(share: str) -> None:
    """Delete a network's own files from a local directory, and leave any others."""
    own_names = (layout.MARKER, layout.PEERS, *steward_documents.FOLDERS)
    for name in os.listdir(share) if os.path.isdir(share) else ():
        if name in own_names or re.fullmatch(r"\.[a-z0-9-]+\.[a-z2-7]{16}", name):
            delete_tree(os.path.join(share, name))
