"""Write git bundles, and unpack untrusted ones into a staging repository within size limits.

`git bundle unbundle` inspects no object, so the pack is measured by `pack_size` and then given to
`git index-pack` directly. The staging repository can read the whole mirror, which may hold commits
that the sender must not see. Every object that a bundle uses without containing it must therefore
be part of a commit that the sender is known to have.
"""

from __future__ import annotations

import glob
import os
import re
from collections.abc import Collection, Iterable

from peer.coding.tasks.git import pack_size
from peer.coding.tasks.git.command import Git, GitError, infer_object_format
from peer.coding.tasks.git.mirror import StagingRepository
from peer.engines.resource_limits import ResourceLimits
from peer.platform import disks
from soma_protocol.errors import MachineFaultError, SomaError
from soma_protocol.records import record

MAX_TREE_BYTES = 4 << 30  # The files of one commit, once they are checked out.
MAX_LISTING_BYTES = 32 << 20  # Their listing, which has room for about 250,000 files.
MIN_FREE_DISK_BYTES = 256 << 20  # Another peer's commits leave this much of a large disk.
_MAX_HEADER_LINES = 4_096
_BLOCK_BYTES = 4_096
_HEADER_LINE = re.compile(rb"^(-?)([0-9a-f]{40}|[0-9a-f]{64})(?: |$)", re.MULTILINE)
_INCOMPLETE = "the received git bundle is damaged or incomplete"


@record
class Bundle:
    """The unverified parts of a git bundle.

    Attributes:
        heads: The commits that it delivers.
        prerequisites: The commits that the receiver must already have.
        pack: The packed objects.
    """

    heads: tuple[str, ...]
    prerequisites: tuple[str, ...]
    pack: bytes

    @property
    def object_format(self) -> str:
        """The name of the hash function."""
        return infer_object_format(self.heads[0])


def build_bundle(git: Git, heads: Collection[str], known: Collection[str]) -> Bundle:
    """Pack the history of `heads` that is not part of the history of the `known` commits."""
    revisions = format_revisions(heads, known)
    listed = git.run("rev-list", "--boundary", "--stdin", stdin=revisions).split()
    boundary = {line[1:] for line in listed if line.startswith("-")}
    prerequisites = boundary | set(heads).difference(listed)
    options = ("--quiet", "--revs", "--thin", "--delta-base-offset", "--stdout")
    pack = git.run_binary("pack-objects", *options, stdin=format_revisions(heads, prerequisites))
    return Bundle(tuple(sorted(heads)), tuple(sorted(prerequisites)), pack)


def encode_bundle(bundle: Bundle) -> bytes:
    """Return a bundle in git's file format, version 3."""
    lines = [
        "# v3 git bundle",
        f"@object-format={bundle.object_format}",
        *(f"-{commit} " for commit in bundle.prerequisites),
        *(f"{commit} refs/commits/{commit}" for commit in bundle.heads),
    ]
    return "\n".join(lines).encode() + b"\n\n" + bundle.pack


def parse_bundle(data: bytes) -> Bundle:
    """Split a git bundle (commits packed into one file) into its header fields and its pack.

    Raises:
        SomaError: The data is not a bundle or names no commit.
    """
    header, _, pack = data.partition(b"\n\n")
    is_bundle = header.startswith((b"# v2 git bundle\n", b"# v3 git bundle\n"))
    is_short = header.count(b"\n") <= _MAX_HEADER_LINES
    lines = _HEADER_LINE.findall(header) if is_bundle and is_short else []
    heads = tuple(commit.decode() for sign, commit in lines if not sign)
    if not heads or len({len(commit) for _, commit in lines}) > 1:
        raise SomaError("the received git bundle is damaged or names no commit")
    return Bundle(heads, tuple(commit.decode() for sign, commit in lines if sign), pack)


def unpack_bundle(
    staging: StagingRepository, bundle: Bundle, shared: Collection[str], *, strict: bool
) -> None:
    """Store a git bundle's objects, and verify that its commits are complete.

    Args:
        staging: A new repository that receives the objects.
        bundle: The bundle.
        shared: The commits, all in the mirror, whose history the bundle may refer to.
        strict: Whether to reject malformed objects. Many old histories contain some.

    Raises:
        SomaError: The bundle is damaged, incomplete or too large, or uses other objects.
    """
    # The pack is written twice: here, and into the mirror.
    require_space(staging.path, 2 * len(bundle.pack))
    git = staging.git
    try:
        store_pack(staging, bundle.pack, strict=strict)
        revisions = format_revisions(bundle.heads, shared)
        used = set(_list_objects(git, revisions))
    except GitError as error:
        # Git's message would tell the sender whether the mirror has an object.
        raise SomaError(_INCOMPLETE) from error
    contained, delta_bases = _list_pack_objects(staging, bundle)
    borrowed = (used | delta_bases) - contained
    # The trees of the prerequisites nearly always suffice, and are much faster to list.
    prerequisites = bundle.prerequisites if has_history(git, shared, bundle.prerequisites) else ()
    for commits, options in ((prerequisites, ["--no-walk"]), (shared, [])):
        if borrowed and commits:
            borrowed.difference_update(_list_objects(git, format_revisions(commits), *options))
    if borrowed or filter_commits(git, bundle.heads) != set(bundle.heads):
        raise SomaError(_INCOMPLETE)


def require_space(directory: str, size_bytes: int) -> None:
    """Raise MachineFaultError if writing this much would leave the disk nearly full."""
    space = disks.read_disk_space(directory)
    margin = min(MIN_FREE_DISK_BYTES, ResourceLimits().compute_floor_bytes(space.total_bytes))
    if size_bytes and space.free_bytes < size_bytes + margin:
        raise MachineFaultError("has a disk that is too full for the repository", "free up space")


def check_checkout_size(git: Git, commit: str) -> int:
    """Return the bytes that another peer's commit needs on disk; raise SomaError if too many."""
    # A few small trees that name each other many times expand to millions of files.
    listing = git.run_bounded(
        "ls-tree", "-r", "-t", "-l", "--full-tree", commit, max_bytes=MAX_LISTING_BYTES
    )
    if listing.error or (size := _measure_checkout(listing.stdout)) > MAX_TREE_BYTES:
        raise SomaError(
            "the received commit is too large or incomplete; the limits are about 250,000 files and"
            f" {MAX_TREE_BYTES >> 30} GiB"
        )
    return size


def filter_commits(git: Git, hashes: Collection[str]) -> set[str]:
    """Return those of the given hashes that name a commit in a repository."""
    if not hashes:
        return set()
    lines = git.run("cat-file", "--batch-check", stdin=format_revisions(hashes)).splitlines()
    return {fields[0] for fields in map(str.split, lines) if fields[1] == "commit"} & set(hashes)


def has_history(git: Git, heads: Collection[str], commits: Collection[str]) -> bool:
    """Return whether all `commits` are among the `heads`, which must exist, or their ancestors."""
    others = set(commits).difference(heads)
    if not others:
        return True
    if filter_commits(git, others) != others:
        return False
    return not git.run("rev-list", "-1", "--stdin", stdin=format_revisions(others, heads))


def format_revisions(included: Iterable[str], excluded: Iterable[str] = ()) -> str:
    """Return the input that selects a range of commits for a git command run with `--stdin`."""
    lines = [*sorted(included), *(f"^{commit}" for commit in sorted(excluded))]
    return "".join(f"{line}\n" for line in lines)


def _list_objects(git: Git, revisions: str, *options: str) -> list[str]:
    arguments = ("--objects", "--no-object-names", *options, "--stdin")
    return git.run("rev-list", *arguments, stdin=revisions).split()


def _list_pack_objects(staging: StagingRepository, bundle: Bundle) -> tuple[set[str], set[str]]:
    """Return the objects of a stored bundle, and the delta bases that git appended to them."""
    (index_path,) = glob.glob(os.path.join(glob.escape(staging.path), "objects", "pack", "*.idx"))
    with open(index_path, "rb") as file:
        listing = staging.git.run(
            "show-index", f"--object-format={bundle.object_format}", stdin=file.read()
        )
    entries = sorted((int(line.split()[0]), line.split()[1]) for line in listing.splitlines())
    hashes = [name for _, name in entries]
    count = int.from_bytes(bundle.pack[8:12])
    return set(hashes[:count]), set(hashes[count:])


def store_pack(staging: StagingRepository, pack: bytes, *, strict: bool) -> None:
    """Check the size of a git pack and store its objects.

    Args:
        staging: The repository that receives the objects.
        pack: The contents of the pack file.
        strict: Whether to reject malformed objects and broken links (`index-pack --strict`).

    Raises:
        SomaError: The pack is damaged or too large.
    """
    pack_size.check_size(pack, staging.hash_bytes)
    options = ["--strict"] if strict else []
    staging.git.run("index-pack", "--stdin", "--fix-thin", *options, stdin=pack)


def _measure_checkout(listing: bytes) -> int:
    """Return the disk space in bytes that the entries of `git ls-tree -l` need."""
    sizes = (line.split()[3] for line in listing.splitlines())
    return sum(_BLOCK_BYTES + (int(size) if size.isdigit() else 0) for size in sizes)
