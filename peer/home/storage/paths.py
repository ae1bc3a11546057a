"""The directory layout of a home, its identity files, and private, durable file writes.

    PEER_HOME/peers/<name>.<cluster>.<network8>/      identity.json, key, home.db, lock
    PEER_HOME/stewards/<name>.<cluster>.<network8>/   identity.json, key, documents/

A home is on a local disk, never in the shared folder. Directories get mode 0700 and files 0600,
whatever the umask. On Windows a home inherits the permissions of the user's profile instead, and
they are not checked.

`peer.platform.files` is imported on use, because importing `Peer` must not load
`soma_registry`.
"""

from __future__ import annotations

import errno
import os
import stat
from _thread import get_ident
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import IO, Literal

from peer.platform.system import get_user_data_directory, get_user_id, get_user_name
from soma_protocol import canonical, names
from soma_protocol.errors import HomeError, NotFoundError, RuleError, UsageError
from soma_protocol.records import field_names, record, replace

_DATABASE_SUFFIXES = ("", "-wal")
_FIXES_BY_ERRNO = {
    errno.EROFS: "the disk is read-only, so remount it as writable",
    errno.ENOSPC: "the disk is full, so free up some space",
    errno.EACCES: "check the path's owner and permissions",
    errno.EPERM: "check the path's owner and permissions",
}


def make_private_folder(path: str) -> None:
    """Create a directory and its missing parents with mode 0700, or raise `HomeError`."""
    missing = []
    ancestor = os.path.abspath(path)
    while not os.path.isdir(ancestor):
        if ancestor == os.path.dirname(ancestor):
            raise HomeError(
                f"cannot create {path} because the drive {ancestor} is not available",
                "connect the drive, or choose another home with --home or PEER_HOME",
            )
        missing.append(ancestor)
        ancestor = os.path.dirname(ancestor)
    try:
        for folder in reversed(missing):
            with suppress(FileExistsError):  # Another process may just have created it.
                os.mkdir(folder, 0o700)
                os.chmod(folder, 0o700)
        if not os.path.isdir(path):
            raise NotADirectoryError(errno.ENOTDIR, os.strerror(errno.ENOTDIR), path)
    except OSError as error:
        raise make_write_error(path, error) from error


def open_private(path: str, flags: int) -> int:
    """Open a file, creating it with mode 0600 if needed, and return its descriptor."""
    from peer.platform.files import O_BINARY, set_file_mode

    descriptor = os.open(path, flags | os.O_CREAT | O_BINARY, 0o600)
    if os.fstat(descriptor).st_mode & 0o600 != 0o600:
        set_file_mode(descriptor, 0o600)  # The umask removed some of the owner's permissions.
    return descriptor


def make_private_file(path: str) -> None:
    """Create an empty file with mode 0600, unless the file already exists."""
    try:
        os.close(open_private(path, os.O_RDWR))
    except OSError as error:
        raise make_write_error(path, error) from error


def write_private(path: str, data: bytes, *, durable: bool = True) -> None:
    """Create or replace a file of mode 0600 atomically. If `durable`, it survives a power loss."""
    with open_atomic_private(path, durable=durable) as file:
        file.write(data)


@contextmanager
def open_atomic_private(path: str, *, durable: bool = True) -> Iterator[IO[bytes]]:
    """Yield a file that replaces `path` when the block succeeds, as `write_private` does.

    The file has mode 0600. Nothing is left behind if the block raises.
    """
    from peer.platform.files import replace_file, sync_file, sync_folder

    temporary = f"{path}.{os.getpid()}-{get_ident()}.new"
    try:
        descriptor = open_private(temporary, os.O_RDWR | os.O_TRUNC)
        with os.fdopen(descriptor, "wb+") as file:
            yield file
            file.flush()
            if durable:
                sync_file(file.fileno())
        replace_file(temporary, path)
        if durable:
            sync_folder(os.path.dirname(path))
    except OSError as error:
        raise make_write_error(path, error) from error
    finally:
        with suppress(OSError):  # A read-only disk fails even if the file does not exist.
            _unlink_if_exists(temporary)


def read_private(path: str) -> bytes:
    """Return the contents of a private file, such as a key.

    Raises:
        HomeError: The file is missing, unreadable, or accessible to other users.
    """
    from peer.platform.files import HAS_PERMISSION_BITS

    try:
        with open(path, "rb") as file:
            mode = os.fstat(file.fileno()).st_mode
            data = file.read()
    except FileNotFoundError as error:
        raise HomeError(
            f"{path} is missing",
            "restore the file from a backup, or move its folder away, join again with a new key "
            "and ask a steward to run `peer member admit NAME --reuse`",
        ) from error
    except OSError as error:
        raise make_read_error(path, error) from error
    if HAS_PERMISSION_BITS and stat.S_IMODE(mode) & 0o077:
        raise HomeError(
            f"other users can read {path}",
            f"run `chmod 600 {path}` (or mount a FAT drive with umask=077), and replace the key if "
            "it may have been copied",
        )
    return data


def archive_database(path: str, label: str) -> str | None:
    """Rename a database and its write-ahead log to `<path>.<label>-<number>`.

    Returns:
        The new path, or None if there was nothing to rename.

    Raises:
        HomeError: A rename failed. Files that were already renamed keep their new names.
    """
    number = 1
    while any(os.path.exists(f"{path}.{label}-{number}{suffix}") for suffix in _DATABASE_SUFFIXES):
        number += 1
    moved = False
    # Move the database first. Left behind without its log, it would look intact but be out of date.
    for suffix in _DATABASE_SUFFIXES:
        if os.path.exists(path + suffix):
            try:
                os.rename(path + suffix, f"{path}.{label}-{number}{suffix}")
            except OSError as error:
                raise make_write_error(path + suffix, error) from error
            moved = True
    _unlink_if_exists(path + "-shm")
    return f"{path}.{label}-{number}" if moved else None


def delete_database(path: str) -> None:
    """Delete a database file with its write-ahead log and shared-memory file."""
    for suffix in (*_DATABASE_SUFFIXES, "-shm"):
        _unlink_if_exists(path + suffix)


def replace_durably(source: str, path: str) -> None:
    """Rename `source` to `path`, and sync the directory so that the rename is durable."""
    from peer.platform.files import replace_file, sync_folder

    replace_file(source, path)
    sync_folder(os.path.dirname(path))


def _unlink_if_exists(path: str) -> None:
    with suppress(FileNotFoundError):
        os.unlink(path)


def make_read_error(path: str, error: OSError) -> HomeError:
    """Convert a failed read in the home to a `HomeError` that suggests a fix."""
    fix = "check the path's owner and permissions"
    return HomeError(f"cannot read {path} ({error.strerror})", fix)


def make_write_error(path: str, error: OSError) -> HomeError:
    """Convert a failed write in the home to a `HomeError` that suggests a fix."""
    fix = _FIXES_BY_ERRNO.get(error.errno or 0, "free up disk space or check the path's owner")
    return HomeError(f"cannot write {path} ({error.strerror})", fix)


def diagnose_unwritable_disk(path: str) -> str | None:
    """Return an explanation if the disk of a path is read-only or full, and None otherwise."""
    from peer.platform.files import predict_write_errno

    code = predict_write_errno(path)
    return None if code is None else _FIXES_BY_ERRNO[code]


IdentityRole = Literal["peers", "stewards"]
DATABASE_FILE = "home.db"
IDENTITY_FORMAT = 5  # Of `identity.json`. Versions 0.4 to 0.7 stated 1 to 4, and earlier none.
START_AGAIN_REMEDY = (
    "to keep its insights, install the commit 3cdb655e7 (0.3), and use it on the old home for "
    "`knowledge export DIR`, `connect --remove` and `schedule remove --all`; then move that home "
    "away, and with this version run `peer setup` and `peer knowledge import DIR`"
)
SIMULATED_SHARE = "simulated"  # A real location is an absolute path or a URL.
MAX_FORMER_PATHS = 8
SANDBOX_FOLDER_PREFIX = "peer-box-"  # Of the temporary directories that tasks can write.
DOCUMENTS_FOLDER = "documents"  # A steward's copies of the documents that it signed.


class OldHomeError(HomeError):
    """A home or a backup has the format of version 0.3 or older."""

    def __init__(self, subject: str) -> None:
        super().__init__(
            f"{subject} is from version 0.3 or older, and was left unchanged", START_AGAIN_REMEDY
        )


@record(kw_only=True)
class Identity:
    """The name, key and shared folder of a peer or steward, as stored in `identity.json`.

    Attributes:
        name: The short name.
        cluster: The cluster's name.
        network: The network id, which pins the root of trust.
        share: The path or URL of the shared folder.
        key: The public signing key.
        for_link: Whether this is a bridge's second identity or a mailbox on a removable drive. It
            is selected only by name.
        former_shares: Earlier locations of the shared folder, which schedules and scripts may still
            use.
        announced_share: The location that stewards last announced, which may have another path
            here.
        partner: For a bridge's identity in a link folder, the cluster at the other end.
        bridge: For that identity, the address of the same bridge in the user's own cluster.
    """

    name: str
    cluster: str
    network: str
    share: str
    key: str
    for_link: bool = False
    former_shares: tuple[str, ...] = ()
    announced_share: str | None = None
    partner: str = ""
    bridge: str = ""

    @property
    def address(self) -> str:
        """The full address, `name@cluster`."""
        return f"{self.name}@{self.cluster}"

    @property
    def is_simulated(self) -> bool:
        """Whether it is a peer of `peer simulate`, which must not depend on the real machine."""
        return self.share == SIMULATED_SHARE

    @property
    def reached_cluster(self) -> str:
        """The cluster that a bridge reaches through this identity. A link folder is no hop."""
        return self.partner or self.cluster

    @property
    def is_removable(self) -> bool:
        """Whether the shared folder may be on a removable drive, so that an outage is no error."""
        return self.for_link and not is_git_url(self.share)

    def uses_share(self, path: str) -> bool:
        """Return whether a path is this identity's current or former shared folder."""
        return any(is_same_path(location, path) for location in (self.share, *self.former_shares))

    def with_share(self, path: str, announced_share: str | None) -> Identity:
        """Return a copy whose shared folder has moved to `path`, announced as `announced_share`."""
        former = tuple(
            location for location in (*self.former_shares, self.share) if location != path
        )
        return replace(
            self,
            share=path,
            former_shares=former[-MAX_FORMER_PATHS:],
            announced_share=announced_share,
        )


def expand_user_path(path: str) -> str:
    """Expand a leading `~`, which unit files and containers leave unexpanded.

    Raises:
        UsageError: The user's directory is unknown. Keys would otherwise end up in a relative
            directory called `~`.
    """
    expanded = os.path.expanduser(path)
    if expanded.startswith("~"):
        raise UsageError(
            f"cannot expand {path} because HOME is not set or the user does not exist",
            "use full paths, including for PEER_HOME or --home",
        )
    return expanded


def get_default_home() -> str:
    """Return the default `PEER_HOME`, inside the platform's directory for user data.

    Raises:
        UsageError: The user's directory is unknown.
    """
    return os.path.join(expand_user_path(get_user_data_directory()), "soma-network")


def check_owner(home: str) -> None:
    """Refuse to run as root in another user's home.

    The owner could not change the files that root writes there or in the shared folder. A home that
    belongs to root, as in a container, is fine.

    Raises:
        HomeError: The process runs as root and the home belongs to another user.
    """
    if get_user_id() != 0:
        return
    for role in ("peers", "stewards"):
        try:
            owner = os.stat(os.path.join(home, role)).st_uid
        except OSError:
            continue
        if owner != 0:
            # Deferred, because every command runs this check.
            from peer.platform.shell import quote_argument

            user = get_user_name(owner)
            raise HomeError(
                f"{home} belongs to {user}, who could not modify files written by root",
                f"put `sudo -u {quote_argument(user)}` before the command and `--home "
                f"{quote_argument(home)}` after it",
            )


def refuse_old_home(home: str) -> None:
    """Raise `OldHomeError` if version 0.3 or older wrote a home. No database is opened."""
    for role in ("peers", "stewards"):
        with suppress(OSError):
            for name in os.listdir(os.path.join(home, role)):
                refuse_old_identity(os.path.join(home, role, name), f"the home {home}")


def list_outdated_peers(home: str) -> list[str]:
    """Return the directories of the peers with an earlier value of `IDENTITY_FORMAT`."""
    # The JSON is canonical.
    prefixes = tuple(b'{"format":%d,' % number for number in range(1, IDENTITY_FORMAT))
    folders = []
    with suppress(OSError):
        for name in sorted(os.listdir(os.path.join(home, "peers"))):
            folder = os.path.join(home, "peers", name)
            with suppress(OSError), open(os.path.join(folder, "identity.json"), "rb") as file:
                if file.read().startswith(prefixes):
                    folders.append(folder)
    return folders


def refuse_old_identity(folder: str, source: str) -> None:
    """Raise `OldHomeError`, naming `source`, for an old identity. Other problems are ignored."""
    with (
        suppress(OSError, RuleError, TypeError),
        open(os.path.join(folder, "identity.json"), "rb") as file,
    ):
        decode_identity(file.read(), source)


def get_identity_dir_name(address: str, network: str) -> str:
    """Return `<name>.<cluster>.<network8>`, which names an identity's directory and schedules.

    Names contain no dot and the network comes last, so different identities never collide.
    """
    return f"{address.replace('@', '.')}.{network[:8]}"


def get_identity_dir(home: str, role: IdentityRole, address: str, network: str) -> str:
    """Return the directory of a peer or steward identity.

    Args:
        home: The `PEER_HOME` directory.
        role: `peers` or `stewards`.
        address: The identity's full address.
        network: The network id.
    """
    return os.path.join(home, role, get_identity_dir_name(address, network))


def get_home_root(folder: str) -> str:
    """Return the `PEER_HOME` directory that contains an identity's directory."""
    return os.path.dirname(os.path.dirname(folder))


def save_identity(home: str, role: IdentityRole, identity: Identity) -> str:
    """Write an identity's `identity.json`, and return the directory that contains it.

    Args:
        home: The `PEER_HOME` directory.
        role: `peers` or `stewards`.
        identity: The identity to save.
    """
    folder = get_identity_dir(home, role, identity.address, identity.network)
    make_private_folder(folder)
    write_private(os.path.join(folder, "identity.json"), encode_identity(identity))
    return folder


def encode_identity(identity: Identity) -> bytes:
    """Return the content of `identity.json`, whose nesting older versions cannot read."""
    fields = {name: getattr(identity, name) for name in field_names(identity)}
    return canonical.encode({"format": IDENTITY_FORMAT, "identity": fields})


def decode_identity(data: bytes, source: str) -> Identity:
    """Parse the content of an `identity.json`; `source` names it in an error.

    Raises:
        OldHomeError: Version 0.3 or older wrote it.
        RuleError: It is not canonical JSON, or the address is invalid.
        TypeError: A field is missing or has the wrong type.
    """
    document = canonical.decode(data)
    if "format" not in document and "network" in document:
        raise OldHomeError(source)
    fields = {"former_shares": (), **document.get("identity", {})}
    fields["former_shares"] = tuple(fields["former_shares"])
    identity = Identity(**{name: fields[name] for name in field_names(Identity) if name in fields})
    names.Address.parse(identity.address)
    return identity


def list_identities(
    home: str, role: IdentityRole, only: str | None = None, errors: list[HomeError] | None = None
) -> list[tuple[str, Identity]]:
    """Return the (directory, identity) pairs in a `PEER_HOME`, sorted by directory.

    Args:
        home: The `PEER_HOME` directory.
        role: `peers` or `stewards`.
        only: If given, only identities with this short name are read.
        errors: If given, collects the errors of damaged identities, which are then skipped.

    Raises:
        HomeError: The directory is unreadable, or an identity is damaged and `errors` is None.
    """
    try:
        folders = sorted(os.listdir(os.path.join(home, role)))
    except FileNotFoundError:
        return []
    except OSError as error:
        raise make_read_error(home, error) from error
    identities = []
    for name in folders:
        folder = os.path.join(home, role, name)
        if only is not None and not name.startswith(f"{only}."):
            continue  # It is not read, so damage to it cannot get in the way.
        if not os.path.isfile(os.path.join(folder, "identity.json")):
            continue
        try:
            identities.append((folder, read_identity(folder)))
        except HomeError as error:
            if errors is None:
                raise
            errors.append(error)
    return identities


def read_identity(folder: str) -> Identity:
    """Read the `identity.json` in a directory, or raise `HomeError` if it is damaged."""
    path = os.path.join(folder, "identity.json")
    try:
        return decode_identity(read_private(path), path)
    except (RuleError, TypeError) as error:
        raise HomeError(
            f"{path} is damaged ({error})",
            "restore the file, or join again with the same name, which keeps the existing key "
            "and database",
        ) from error


def find_local_steward_documents(folder: str | None, network: str) -> dict[str, str]:
    """Find the documents signed by stewards that use the same `PEER_HOME` as a peer.

    Args:
        folder: The peer's directory, or None for an in-memory peer.
        network: The network id.

    Returns:
        The local file of each document, by its path in the shared folder.
    """
    documents: dict[str, str] = {}
    if folder is None:
        return documents
    stewards = os.path.join(folder, os.pardir, os.pardir, "stewards")
    with suppress(OSError):  # There may be no stewards, or they may belong to another user.
        for steward in os.listdir(stewards):
            if steward.endswith(f".{network[:8]}"):
                documents_dir = os.path.join(stewards, steward, DOCUMENTS_FOLDER)
                documents |= {
                    name.replace(".", "/", 1): os.path.join(documents_dir, name)
                    for name in os.listdir(documents_dir)
                    if name.endswith(".json")
                }
    return documents


def find_sibling_identities(folder: str | None) -> list[str]:
    """Return the directories of the peers in this `PEER_HOME` that are in other clusters.

    Only peers of the same network count. `folder` is the local peer's directory, or None for an
    in-memory peer.
    """
    if folder is None:
        return []
    peers_dir, dir_name = os.path.split(os.path.abspath(folder))
    cluster_and_network = dir_name.partition(".")[2]
    network_suffix = "." + dir_name.rpartition(".")[2]
    with suppress(OSError):
        return [
            os.path.join(peers_dir, name)
            for name in sorted(os.listdir(peers_dir))
            if name.endswith(network_suffix) and name.partition(".")[2] != cluster_and_network
        ]
    return []


def get_folder_cluster(folder: str) -> str:
    """Return the cluster of the identity in a directory, which is named `NAME.CLUSTER.NETWORK`."""
    return os.path.basename(folder).partition(".")[2].rpartition(".")[0]


def is_nats_url(share: str) -> bool:
    """Return whether a shared folder's location is a NATS URL, `nats://HOST:PORT/NAME`."""
    return share.startswith("nats://")


def is_url(share: str) -> bool:
    """Return whether a shared folder's location is a NATS or git URL, valid or not.

    As in git, a location is a URL if it has a colon before any slash, except after a drive letter.
    """
    prefix, colon, _ = share.partition(":")
    return bool(colon) and len(prefix) > 1 and "/" not in prefix and "\\" not in prefix


def is_git_url(share: str) -> bool:
    """Return whether a location is meant for the git backend, which validates it."""
    return is_url(share) and not is_nats_url(share)


def get_share_directory(share: str) -> str:
    """Return the directory of a shared folder's path or file URL, or "" for any other URL."""
    if not share.startswith("file://"):
        return "" if is_url(share) else share
    from urllib.request import url2pathname

    return url2pathname(share.removeprefix("file://").partition("#")[0])


def normalize_share_path(share: str) -> str:
    """Make a shared folder's path absolute, and leave a URL unchanged."""
    return share if is_url(share) else os.path.abspath(share)


def is_same_path(a: str, b: str) -> bool:
    """Return whether two paths are the same after resolving symlinks."""
    return a == b or os.path.realpath(a) == os.path.realpath(b)


def select_identity(
    home: str, role: IdentityRole, name: str | None, share: str | None
) -> tuple[str, Identity]:
    """Return the directory and identity of the only peer or steward that matches.

    Args:
        home: The `PEER_HOME` directory.
        role: `peers` or `stewards`.
        name: The short name, or None to match any.
        share: The shared folder, or None to match any.

    Raises:
        NotFoundError: No identity matches.
        UsageError: Several identities match.
    """
    matches = [
        (folder, identity)
        for folder, identity in list_identities(home, role, name)
        if (name is None or identity.name == name) and (share is None or identity.uses_share(share))
    ]
    noun = "identity" if role == "peers" else "steward key"
    if not matches:
        name_clause = f" {name}" if name else ""
        share_clause = f" for {share}" if share else ""
        raise NotFoundError(
            f"no {noun}{name_clause}{share_clause} in {home}",
            "run `peer join DIR --name NAME` first",
        )
    if len(matches) > 1:
        choices = ", ".join(f"{identity.name} ({identity.share})" for _, identity in matches)
        option = "--network" if len({identity.name for _, identity in matches}) == 1 else "--as"
        raise UsageError(f"more than one {noun} matches: {choices}", f"choose one with {option}")
    return matches[0]
