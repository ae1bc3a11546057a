"""Read and replace files that belong to the user and to other programs.

A file is replaced by a rename, which is atomic, and keeps its mode, owner and extended attributes.
Where a rename is impossible or would break something (a bind mount, a hard link, a read-only
directory, another owner), the file is overwritten in place. Such a write can be interrupted, which
`is_partial_write` detects. A read-only file is never changed, not even by root.

None stands for a file that does not exist. Bytes that are not UTF-8 are kept as they are.
"""

from __future__ import annotations

import errno
import os
import shutil
import stat
from contextlib import suppress

from peer.extensions.engines.connect.config_documents import ConfigFileError, count_common_prefix
from peer.kernel.platform import files
from peer.kernel.platform.files import sync_file, sync_folder
from peer.kernel.storage.paths import make_write_error, open_private

# These errors mean that the file cannot be renamed over. It may still be writable.
_RENAME_ERRNOS = (errno.EBUSY, errno.EXDEV, errno.EACCES, errno.EPERM, errno.EROFS)


class ReadOnlyFileError(ConfigFileError):
    """A configuration file must change, but it or its directory is read-only."""


def read_optional_file(path: str) -> str | None:
    """Return the text of a file, or None if it does not exist.

    Raises:
        ConfigFileError: The file is unreadable, or it is not a regular file with UTF-8 text.
    """
    try:
        if not stat.S_ISREG(os.stat(path).st_mode):
            raise ConfigFileError(f"{path} is not a regular file", "move it away and try again")
        with open(path, "rb") as file:
            data = file.read()
    except FileNotFoundError:
        return None
    except OSError as error:
        raise ConfigFileError(
            f"cannot read {path} ({error.strerror})", "check its permissions"
        ) from error
    if data.startswith((b"\xff\xfe", b"\xfe\xff")):
        raise ConfigFileError(f"{path} is encoded as UTF-16", "save it as UTF-8 and try again")
    return data.decode(errors="surrogateescape")


def list_missing_directories(directory: str) -> list[str]:
    """Return a directory and its parents, as far as they do not exist, outermost first."""
    missing: list[str] = []
    while not os.path.lexists(directory):
        missing.insert(0, directory)
        directory = os.path.dirname(directory)
    return missing


def check_writable(path: str) -> None:
    """Check that a file can be changed, or created if it does not exist.

    Raises:
        ReadOnlyFileError: The file, or the directory in which it would be created, is read-only.
    """
    target = os.path.realpath(path)
    missing = list_missing_directories(target)
    existing = os.path.dirname(missing[0]) if missing else target
    if os.access(existing, os.W_OK) and os.stat(existing).st_mode & 0o222:
        return
    cause = "it" if existing == path else existing
    raise ReadOnlyFileError(
        f"{path} cannot be changed because {cause} is read-only",
        "make it writable and try again",
    )


def replace_file(target: str, expected: str | None, text: str | None, mode: int) -> bool:
    """Write or delete a file, unless another program has changed it.

    Agent programs take no common lock, so the comparison is made as late as possible.

    Args:
        target: The file's path, without symbolic links. Its directory must exist.
        expected: The text that the file must still have.
        text: The new text.
        mode: The permissions of a new file.

    Returns:
        False if the file does not have the expected text, in which case nothing was changed.

    Raises:
        HomeError: The file cannot be written.
    """
    try:
        if text is None:
            if read_optional_file(target) != expected:
                return False
            os.unlink(target)
            sync_folder(os.path.dirname(target))
            return True
        if expected is None or os.stat(target).st_nlink == 1:
            try:
                return _replace_by_rename(target, expected, text, mode)
            except OSError as error:
                if expected is None or error.errno not in _RENAME_ERRNOS:
                    raise
        return _overwrite_in_place(target, expected, text)
    except OSError as error:
        if error.errno == errno.ENOENT and expected is not None:
            return False
        raise make_write_error(target, error) from error


def _replace_by_rename(target: str, expected: str | None, text: str, mode: int) -> bool:
    temporary = _get_temporary_path(target)
    remove_temporary_file(target)
    try:
        with os.fdopen(open_private(temporary, os.O_WRONLY | os.O_EXCL), "wb") as file:
            file.write(_encode_text(text))
            file.flush()
            sync_file(file.fileno())
        if expected is None:
            os.chmod(temporary, mode)
        else:
            _copy_metadata(target, temporary)
        if read_optional_file(target) != expected:
            return False
        files.replace_file(temporary, target)
    finally:
        remove_temporary_file(target)
    sync_folder(os.path.dirname(target))
    return True


def _copy_metadata(source: str, destination: str) -> None:
    wanted = os.stat(source)
    actual = os.stat(destination)
    if (wanted.st_uid, wanted.st_gid) != (actual.st_uid, actual.st_gid):
        try:
            shutil.chown(destination, wanted.st_uid, wanted.st_gid)
        except OSError as error:  # A user namespace reports an unmapped owner as EINVAL.
            raise PermissionError(errno.EPERM, error.strerror) from error
    shutil.copystat(source, destination)
    os.utime(destination)  # Programs notice a change by the modification time.


def _overwrite_in_place(target: str, expected: str | None, text: str) -> bool:
    with open(target, "r+b") as file:
        if file.read() != _encode_text(expected or ""):
            return False
        file.seek(0)
        file.write(_encode_text(text))
        file.truncate()
        file.flush()
        sync_file(file.fileno())
    return True


def is_partial_write(current: str, old: str, new: str) -> bool:
    """Return whether a text results from overwriting only the start of `old` with `new`."""
    data = _encode_text(current)
    written_bytes = count_common_prefix(data, _encode_text(new))
    return current != old and data[written_bytes:] == _encode_text(old)[written_bytes:]


def remove_temporary_file(target: str) -> None:
    """Delete the temporary file that an interrupted `replace_file` may have left."""
    with suppress(OSError):
        os.unlink(_get_temporary_path(target))


def pin_file(target: str) -> None:
    """Keep a second name for a file, because another program is about to replace it.

    Nothing is kept for a missing file, or where links are impossible, as for a bind mount.
    """
    with suppress(OSError):
        os.link(target, _get_temporary_path(target, "pin"))


def reattach_file(path: str, target: str, link: str | None) -> None:
    """Move the text that another program wrote into the file that `pin_file` kept.

    The file thereby has its previous mode, owner and hard links again. This can be repeated after
    an interruption.

    Args:
        path: The path by which the program knows the file.
        target: The path without symbolic links, when the file was pinned.
        link: The content of the symbolic link that was at `path`, or None if there was none.

    Raises:
        HomeError: The file cannot be written.
    """
    pin = _get_temporary_path(target, "pin")
    try:
        text = read_optional_file(path)
        if os.path.exists(pin):
            if text is None or os.path.samefile(pin, path):
                os.unlink(pin)
            else:
                _overwrite_in_place(pin, read_optional_file(pin), text)
                files.replace_file(pin, target)
                with suppress(FileNotFoundError):  # A rename onto the same file removes no name.
                    os.unlink(pin)
        if link is not None and not os.path.islink(path) and read_optional_file(target) == text:
            remove_temporary_file(path)
            os.symlink(link, _get_temporary_path(path))
            files.replace_file(_get_temporary_path(path), path)
    except OSError as error:
        raise make_write_error(target, error) from error


def _get_temporary_path(target: str, purpose: str = "new") -> str:
    directory, name = os.path.split(target)
    return os.path.join(directory, f".{name}.peer-{purpose}")


def _encode_text(text: str) -> bytes:
    return text.encode(errors="surrogateescape")
