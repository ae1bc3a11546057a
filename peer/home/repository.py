"""Find the git repository that contains a directory, and its name, branch and identifier.

`find_repository` only reads files, because `peer send` cannot afford to start git.
"""

from __future__ import annotations

import os
import re
import zlib
from contextlib import suppress

from peer.platform.encoding import decode_losslessly
from soma_protocol import limits
from soma_protocol.records import record

_MAX_FILE_BYTES = 256 * 1024
_GIT_TIMEOUT_S = 2.0
_URL = r"(?:[a-z0-9+.-]+::)?(?!file:)[a-z][a-z0-9+.-]*://(?:[^?#]*@)?([\w.-]+)(?::\d*)?/([^?#@]+)"
# As in git, a colon before the first slash makes a location remote. One letter is a drive.
_SCP_LOCATION = r"(?:[^/\\]*@)?([\w.-]{2,}):(?!//|:)([^?#@]+)"
_ORIGIN_URL = r'(?m)^\s*\[remote\s+"origin"\][^\n]*\n(?:(?!\s*\[)[^\n]*\n)*?\s*url\s*=([^\n]*)'


@record
class Repository:
    """A working tree of a git repository.

    Attributes:
        name: The base name of the origin's URL, or else of the main working tree. It is valid as
            `ItemHead.repository`.
        root: The top directory of this working tree.
        branch: The checked-out branch, or "" if the head is detached.
        origin: The normalised URL of the remote `origin`, or "" if it is missing or a local path.
    """

    name: str
    root: str
    branch: str
    origin: str = ""


def find_repository(directory: str) -> Repository | None:
    """Return the working tree that contains a directory, or None if there is none."""
    root = os.path.realpath(directory)
    while (git_directory := _find_git_directory(root)) is None:
        parent = os.path.dirname(root)
        if parent == root:
            return None
        root = parent
    # A linked working tree has its own HEAD, but shares the configuration of the main one.
    common = os.path.normpath(os.path.join(git_directory, _read_text(git_directory, "commondir")))
    origin = re.search(_ORIGIN_URL, _read_text(common, "config"))
    name = _get_base_name(origin[1]) if origin else ""
    name = name or _get_base_name(root if common == git_directory else common)
    head = _read_text(git_directory, "HEAD")
    branch = head.partition("ref: refs/heads/")[2]
    # Repositories that keep their references in a reftable have this placeholder.
    if branch == ".invalid" or not branch.isprintable():
        branch = ""
    return Repository(to_wire_name(name), root, branch, normalize_url(origin[1]) if origin else "")


def list_working_trees(directory: str) -> list[str]:
    """Return the tops of all working trees of the repository that contains a directory."""
    repository = find_repository(directory)
    git_directory = _find_git_directory(repository.root) if repository else None
    if repository is None or git_directory is None:
        return []
    common = os.path.normpath(os.path.join(git_directory, _read_text(git_directory, "commondir")))
    links = [common]
    with suppress(OSError), os.scandir(os.path.join(common, "worktrees")) as entries:
        links += [os.path.join(entry, _read_text(entry.path, "gitdir")) for entry in entries]
    tops = [os.path.dirname(link) for link in links if os.path.basename(link) == ".git"]
    return list(dict.fromkeys([repository.root, *tops]))


def identify_repository(directory: str, *, timeout_s: float = 30.0) -> str | None:
    """Return the identifier that all clones of a directory's repository share (SCOPE-1).

    Args:
        directory: Any directory in a working tree.
        timeout_s: How long git may search for the first commit.

    Returns:
        The normalised URL of the origin, or else the first commit. None if the directory is outside
        a repository, or if the repository has neither.
    """
    repository = find_repository(directory)
    if repository is None:
        return None
    return repository.origin or find_root_commit(repository.root, timeout_s=timeout_s) or None


def normalize_url(url: str) -> str:
    """Reduce a git URL to `host/path` in lower case, or to "" if it is local or not understood.

    The protocol, credentials, port, query and `.git` are removed, so that the SSH and HTTPS URLs of
    one repository give the same result.
    """
    location = re.sub(r"\s[#;].*", "", url.strip()).strip().strip('"').lower()
    match = re.fullmatch(rf"{_URL}(?:[?#][^@]*)?", location)
    match = match or re.fullmatch(_SCP_LOCATION, location)
    if match is None or match[1] in ("localhost", "127.0.0.1"):
        return ""
    path = match[2].strip("/").removesuffix(".git").rstrip("/")
    normalized = f"{match[1]}/{path}"
    is_valid = path and normalized.isprintable() and len(normalized) <= limits.line_chars_max
    return normalized if is_valid else ""


def to_wire_name(text: str) -> str:
    """Convert the name of a directory or repository to one that a message may carry."""
    name = re.sub(r"[^A-Za-z0-9._-]+", "-", text).strip("._-")
    if not name or not text.isascii():
        # The checksum keeps names in other scripts distinct.
        checksum = zlib.crc32(text.encode(errors="replace"))
        name = f"{name[:32] or 'project'}-{checksum:08x}"
    return name[: limits.session_chars_max]


def find_root_commit(root: str, *, timeout_s: float = _GIT_TIMEOUT_S) -> str:
    """Ask git for the first commit of a working tree; return "" if it is not quickly known."""
    # A shallow clone's oldest commit is not the first one; git marks it as grafted.
    arguments = ["rev-list", "--max-parents=0", "--first-parent", "--format=%H %D", "HEAD", "--"]
    output = query_git(root, arguments, timeout_s=timeout_s)
    commit = re.search(r"(?m)^([0-9a-f]{40,64}) (?!.*\bgrafted\b)", output)
    return commit[1] if commit else ""


def query_git(
    directory: str,
    arguments: list[str] | tuple[str, ...],
    *,
    timeout_s: float,
    input_text: str = "",
    accepts_partial: bool = False,
) -> str:
    """Return the output of a git command, or "" if it fails.

    Args:
        directory: A working tree or git directory.
        arguments: A plumbing command that reads no file's content, so that no filter runs.
        timeout_s: How long it may take.
        input_text: Its standard input.
        accepts_partial: Whether to return the output so far when the time is up.
    """
    import subprocess

    from peer.platform.process_trees import NO_WINDOW
    from peer.platform.programs import find_program

    git = find_program("git")
    if git is None:
        return ""
    environment = {name: value for name, value in os.environ.items() if name[:4] != "GIT_"}
    # An agent may have written the repository. A partial clone would run the transport it names.
    environment |= {"GIT_ALLOW_PROTOCOL": "", "GIT_NO_LAZY_FETCH": "1"}
    try:
        output = subprocess.run(
            [git, "-C", directory, "-c", "core.fsmonitor=", *arguments],
            input=input_text.encode(),
            capture_output=True,
            env=environment,
            timeout=timeout_s,
            check=True,
            creationflags=NO_WINDOW,
        ).stdout
    except subprocess.TimeoutExpired as error:
        output = error.stdout if accepts_partial and error.stdout else b""
    except OSError, subprocess.SubprocessError:
        return ""
    return output.decode(errors="replace")


def _find_git_directory(root: str) -> str | None:
    """Return the git directory of the working tree whose top is `root`, or None."""
    path = os.path.join(root, ".git")
    if link := _read_text(root, ".git").partition("gitdir: ")[2]:
        path = os.path.normpath(os.path.join(root, link))
    return path if os.path.isfile(os.path.join(path, "HEAD")) else None


def _get_base_name(location: str) -> str:
    """Return the last component of a URL or path, without `.git`, credentials or a query."""
    path = re.sub(r"[?#].*", "", location) if "://" in location else location
    path = path.strip().strip('"').rstrip("/\\.").removesuffix(".git").rstrip("/\\")
    return re.split(r"[/\\:@]", path)[-1]


def _read_text(directory: str, name: str) -> str:
    """Return the stripped start of a regular file, or "" if it cannot be read."""
    path = os.path.join(directory, name)
    if not os.path.isfile(path):
        return ""
    try:
        with open(path, "rb") as file:
            return decode_losslessly(file.read(_MAX_FILE_BYTES)).replace("\0", "").strip()
    except OSError, UnicodeError:
        return ""
