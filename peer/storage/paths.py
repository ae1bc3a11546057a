"""The files of a home: where each stands, written so that they survive, for their owner alone.

    PEER_HOME/peers/<name>.<cluster>.<network8>/      identity.json, key, home.db, lock
    PEER_HOME/stewards/<name>.<cluster>.<network8>/   identity.json, key, documents/

Rules: a home stands on a local disk of its own machine, never in the shared folder. Modes are 0700
and 0600 whatever the umask says. On Windows they mean nothing: there a home inherits the rights of
the user's profile, and nobody checks them. Not here: what the database holds.
"""

from __future__ import annotations

import errno
import os
import stat
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import IO, Literal

from soma_protocol import canonical, names
from soma_protocol.errors import HomeError, NotFoundError, RuleError, UsageError
from soma_protocol.records import field_names, record, replace

_DATABASE_SUFFIXES = ("", "-wal")
_FIXES_BY_ERRNO = {
    errno.EROFS: "its disk is read-only: mount it so that it can be written",
    errno.ENOSPC: "its disk is full: make room",
    errno.EACCES: "check who owns it",
    errno.EPERM: "check who owns it",
}


def make_private_folder(path: str) -> None:
    """A folder, and its missing parents, that only its owner can enter."""
    missing = []
    at = os.path.abspath(path)
    while not os.path.isdir(at):
        missing.append(at)
        at = os.path.dirname(at)
    try:
        for folder in reversed(missing):
            with suppress(FileExistsError):  # another process has just made it
                os.mkdir(folder, 0o700)
                os.chmod(folder, 0o700)
        if not os.path.isdir(path):
            raise NotADirectoryError(errno.ENOTDIR, os.strerror(errno.ENOTDIR), path)
    except OSError as error:
        raise make_write_error(path, error) from error


def open_private(path: str, flags: int) -> int:
    """A descriptor of a file that is made with mode 0600 where it is missing; OSError."""
    descriptor = os.open(path, flags | os.O_CREAT, 0o600)
    if os.name == "posix" and os.fstat(descriptor).st_mode & 0o600 != 0o600:
        os.fchmod(descriptor, 0o600)  # the umask took rights from the owner
    return descriptor


def make_private_file(path: str) -> None:
    """Make sure that a file exists; a new one is empty, and of its owner alone."""
    try:
        os.close(open_private(path, os.O_RDWR))
    except OSError as error:
        raise make_write_error(path, error) from error


def write_private(path: str, data: bytes) -> None:
    """Create or replace a file of mode 0600, atomically and durably."""
    with open_atomic_private(path) as file:
        file.write(data)


@contextmanager
def open_atomic_private(path: str) -> Iterator[IO[bytes]]:
    """The same for what is written piece by piece; nothing stays where the block fails."""
    temporary = f"{path}.{os.getpid()}.new"
    try:
        descriptor = open_private(temporary, os.O_RDWR | os.O_TRUNC)
        with os.fdopen(descriptor, "wb+") as file:
            yield file
            file.flush()
            os.fsync(file.fileno())
        os.replace(temporary, path)
        sync_folder(os.path.dirname(path))
    except OSError as error:
        raise make_write_error(path, error) from error
    finally:
        with suppress(OSError):  # a disk that is read-only says so even of what is not there
            _unlink_if_exists(temporary)


def read_private(path: str) -> bytes:
    """The bytes of a private file; HomeError where others can read it, or it is gone."""
    try:
        with open(path, "rb") as file:
            mode = os.fstat(file.fileno()).st_mode
            data = file.read()
    except FileNotFoundError as error:
        raise HomeError(
            f"{path} is gone; restore it from a backup, or move its folder away, join again with"
            " a new key and ask a steward for `peer admit NAME --reuse`"
        ) from error
    except OSError as error:
        raise HomeError(f"{path} cannot be read ({error.strerror}); check who owns it") from error
    if os.name == "posix" and stat.S_IMODE(mode) & 0o077:
        raise HomeError(
            f"others can read {path}; run `chmod 600 {path}`, and take a new key if they did"
        )
    return data


def archive_database(path: str, label: str) -> str | None:
    """Move a database out of the way, with its log; it is never deleted. Returns where it is.

    HomeError where the disk refuses; what was moved by then stays where it is.
    """
    number = 1
    while any(os.path.exists(f"{path}.{label}-{number}{suffix}") for suffix in _DATABASE_SUFFIXES):
        number += 1
    moved = False
    # The database before its log: one without its log would be another, and look sound.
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
    """Remove a database that nobody needs, with its log."""
    for suffix in (*_DATABASE_SUFFIXES, "-shm"):
        _unlink_if_exists(path + suffix)


def replace_durably(source: str, path: str) -> None:
    """Let a finished file take a name that is free, durably."""
    os.replace(source, path)
    sync_folder(os.path.dirname(path))


def sync_folder(path: str) -> None:
    """The names in a folder survive a loss of power."""
    if os.name != "posix":
        return
    descriptor = os.open(path or os.curdir, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def _unlink_if_exists(path: str) -> None:
    with suppress(FileNotFoundError):
        os.unlink(path)


def make_write_error(path: str, error: OSError) -> HomeError:
    """What a disk refused, and what a person can do about it."""
    mend = _FIXES_BY_ERRNO.get(error.errno or 0, "make room or check its owner")
    return HomeError(f"{path} cannot be written ({error.strerror}); {mend}")


def diagnose_unwritable_disk(path: str) -> str | None:
    """Why the disk of an existing path takes nothing, and what to do; None: it may take more."""
    try:
        disk = os.statvfs(path)
    except (AttributeError, OSError):  # Windows does not know
        return None
    if disk.f_flag & os.ST_RDONLY:
        return _FIXES_BY_ERRNO[errno.EROFS]
    full = disk.f_bavail == 0 or (disk.f_files > 0 and disk.f_favail == 0)
    return _FIXES_BY_ERRNO[errno.ENOSPC] if full else None


if sys.platform == "win32":
    import msvcrt

    def try_lock(descriptor: int) -> bool:
        """Whether this process has the kernel's lock of an open file from now on."""
        try:
            msvcrt.locking(descriptor, msvcrt.LK_NBLCK, 1)
        except OSError:
            return False
        return True
else:
    import fcntl

    def try_lock(descriptor: int) -> bool:
        """Whether this process has the kernel's lock of an open file from now on."""
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return False
        return True


IdentityRole = Literal["peers", "stewards"]
DATABASE_FILE = "home.db"
MAX_FORMER_PATHS = 8
DOCUMENTS_FOLDER = "documents"  # of a steward: what was signed, each in a file


@record(kw_only=True)
class Identity:
    """Who somebody is and which share it works on; the network id is the pinned root.

    `for_link`: it is the other end of a link, or a mailbox on a stick: meant only where it is
    named, and its shared folder may be away. `former`: where the shared folder was before;
    schedules and programs still call it so. `followed`: where stewards said last that it moved to,
    which may be called otherwise on this machine.
    """

    name: str
    cluster: str
    network: str
    share: str
    key: str
    for_link: bool = False
    former: tuple[str, ...] = ()
    followed: str | None = None

    @property
    def address(self) -> str:
        """The full address."""
        return f"{self.name}@{self.cluster}"

    def uses_share(self, path: str) -> bool:
        """Whether the shared folder is there, or was before it moved."""
        return any(is_same_path(one, path) for one in (self.share, *self.former))

    def with_share(self, path: str, followed: str | None) -> Identity:
        """The same where the shared folder is now; `followed`: what stewards call that place."""
        before = tuple(one for one in (*self.former, self.share) if one != path)
        return replace(self, share=path, former=before[-MAX_FORMER_PATHS:], followed=followed)


def expand_user_path(path: str) -> str:
    """A path whose `~` is the user's directory: unit files and containers expand nothing.

    UsageError where nobody knows that directory; a folder called `~` would hold keys that are gone
    from the next directory on.
    """
    found = os.path.expanduser(path)
    if found.startswith("~"):
        raise UsageError(
            f"nobody knows which directory {path} is: HOME is not set, or there is no such user;"
            " name the private folder in full, with PEER_HOME or --home, and other paths, too"
        )
    return found


def get_default_home() -> str:
    """The platform's directory for a user's data; UsageError where this user has none."""
    if sys.platform == "win32":
        return os.path.join(os.environ.get("LOCALAPPDATA") or expand_user_path("~"), "soma-network")
    if sys.platform == "darwin":
        return expand_user_path("~/Library/Application Support/soma-network")
    data = expand_user_path(os.environ.get("XDG_DATA_HOME", ""))
    if not os.path.isabs(data):  # then it counts as not set, says the specification of these
        data = expand_user_path("~/.local/share")
    return os.path.join(data, "soma-network")


def check_owner(home: str) -> None:
    """HomeError where root is about to work in the home of somebody else.

    What root writes there, and in the shared folder, the owner could not change any more. Nobody
    but root gets this far. A home of root's own, as in a container, is like any other.
    """
    if os.name != "posix" or os.geteuid() != 0:
        return
    for part in ("peers", "stewards"):
        try:
            owner = os.stat(os.path.join(home, part)).st_uid
        except OSError:
            continue
        if owner != 0:
            from shlex import quote  # every command comes by, and hardly any comes here

            who = _get_user_name(owner)
            raise HomeError(
                f"{home} belongs to {who}, who could not change any more what root writes; put"
                f" `sudo -u {quote(who)}` before the command, and `--home {quote(home)}` behind it"
            )


def _get_user_name(uid: int) -> str:
    """A user as sudo takes it."""
    import pwd

    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return f"#{uid}"


def get_identity_dir_name(address: str, network: str) -> str:
    """What an identity's directory is called, and whatever else of it stands beside others'.

    A name has no dot and the network's part is the last, so no two identities share one.
    """
    return f"{address.replace('@', '.')}.{network[:8]}"


def get_identity_dir(home: str, role: IdentityRole, address: str, network: str) -> str:
    """The directory of one identity or steward."""
    return os.path.join(home, role, get_identity_dir_name(address, network))


def get_home_root(folder: str) -> str:
    """The private folder in which an identity's directory stands."""
    return os.path.dirname(os.path.dirname(folder))


def save_identity(home: str, role: IdentityRole, identity: Identity) -> str:
    """Write who somebody is; returns the directory."""
    folder = get_identity_dir(home, role, identity.address, identity.network)
    make_private_folder(folder)
    value = {name: getattr(identity, name) for name in field_names(identity)}
    write_private(os.path.join(folder, "identity.json"), canonical.encode(value))
    return folder


def list_identities(
    home: str, role: IdentityRole, only: str | None = None, errors: list[HomeError] | None = None
) -> list[tuple[str, Identity]]:
    """(directory, identity) of everybody in a home, or of one name, ascending by directory.

    What is damaged raises HomeError, or is added to `faults`, so that the others can go on.
    """
    try:
        folders = sorted(os.listdir(os.path.join(home, role)))
    except FileNotFoundError:
        return []
    except OSError as error:
        raise HomeError(f"{home} cannot be read ({error.strerror}); check who owns it") from error
    found = []
    for name in folders:
        folder = os.path.join(home, role, name)
        if only is not None and not name.startswith(f"{only}."):
            continue  # and however damaged it is, it does not matter now
        if not os.path.isfile(os.path.join(folder, "identity.json")):
            continue
        try:
            found.append((folder, read_identity(folder)))
        except HomeError as error:
            if errors is None:
                raise
            errors.append(error)
    return found


def read_identity(folder: str) -> Identity:
    """The identity of a directory; HomeError where it is damaged."""
    path = os.path.join(folder, "identity.json")
    try:
        value = canonical.decode(read_private(path))
        value["former"] = tuple(value.get("former", ()))
        identity = Identity(
            **{name: value[name] for name in field_names(Identity) if name in value}
        )
        names.Address.parse(identity.address)
    except (RuleError, TypeError) as error:
        raise HomeError(
            f"{path} is damaged ({error}); restore it, or join again with the same name,"
            " which keeps the key and the database beside it"
        ) from error
    return identity


def find_local_steward_documents(folder: str | None, network: str) -> dict[str, str]:
    """What stewards who share the PEER_HOME of a peer keep of a network: path there → file here.

    `folder` is the peer's directory; None, for a peer in memory, has no such neighbours.
    """
    found: dict[str, str] = {}
    if folder is None:
        return found
    stewards = os.path.join(folder, os.pardir, os.pardir, "stewards")
    with suppress(OSError):  # there are none, or they are somebody else's
        for steward in os.listdir(stewards):
            if steward.endswith(f".{network[:8]}"):
                kept = os.path.join(stewards, steward, DOCUMENTS_FOLDER)
                found |= {
                    name.replace(".", "/", 1): os.path.join(kept, name)
                    for name in os.listdir(kept)
                    if name.endswith(".json")
                }
    return found


def find_sibling_identities(folder: str | None) -> list[str]:
    """The directories of this PEER_HOME's peers in other clusters of the same network.

    `folder` is the peer's directory; None, for a peer in memory, has no such neighbours.
    """
    if folder is None:
        return []
    where, me = os.path.split(os.path.abspath(folder))
    cluster = me.partition(".")[2]  # and the network
    network = "." + me.rpartition(".")[2]
    with suppress(OSError):
        return [
            os.path.join(where, name)
            for name in sorted(os.listdir(where))
            if name.endswith(network) and name.partition(".")[2] != cluster
        ]
    return []


def is_nats_url(share: str) -> bool:
    """Whether a shared folder is a stream of NATS servers, `nats://HOST:PORT/NAME`."""
    return share.startswith("nats://")


def normalize_share_path(share: str) -> str:
    """What a shared folder is called from wherever one is; a stream has one name everywhere."""
    return share if is_nats_url(share) else os.path.abspath(share)


def is_same_path(a: str, b: str) -> bool:
    """Whether two paths name one folder, also through links."""
    return a == b or os.path.realpath(a) == os.path.realpath(b)


def select_identity(
    home: str, role: IdentityRole, name: str | None, share: str | None
) -> tuple[str, Identity]:
    """The one identity that fits; it need not be named where only one does.

    NotFoundError where none fits, UsageError where several do.
    """
    fitting = [
        (folder, identity)
        for folder, identity in list_identities(home, role, name)
        if (name is None or identity.name == name) and (share is None or identity.uses_share(share))
    ]
    what = "identity" if role == "peers" else "steward key"
    if not fitting:
        of = f" {name}" if name else ""
        on = f" for {share}" if share else ""
        raise NotFoundError(f"no {what}{of}{on} in {home}; run `peer join DIR --name NAME` first")
    if len(fitting) > 1:
        those = ", ".join(f"{i.name} ({i.share})" for _, i in fitting)
        option = "--network" if len({i.name for _, i in fitting}) == 1 else "--as"
        raise UsageError(f"several {what}s fit: {those}; say which with {option}")
    return fitting[0]
