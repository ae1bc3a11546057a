"""Unpack untrusted git bundles and packs into a staging repository, within size limits.

`git bundle unbundle` inspects no object, so the pack is measured by `pack_size` and then given to
`git index-pack` directly.
"""

from __future__ import annotations

import re

from peer.tasks import pack_size
from peer.tasks.mirror import StagingRepository
from soma_protocol.errors import SomaError
from soma_protocol.records import record

MAX_TREE_BYTES = 4 << 30  # The files of one commit, once they are checked out.
MAX_LISTING_BYTES = 32 << 20  # Their listing, which has room for about 250,000 files.
_BLOCK_BYTES = 4_096
_FIRST_REF = re.compile(rb"^([0-9a-f]{40}|[0-9a-f]{64}) ", re.MULTILINE)


@record
class Bundle:
    """The unverified parts of a git bundle: its first commit, hash function and packed objects."""

    commit: str
    object_format: str
    pack: bytes


def parse_bundle(data: bytes) -> Bundle:
    """Split a git bundle (commits packed into one file) into its header fields and its pack.

    Raises:
        SomaError: The data is not a bundle or names no commit.
    """
    header, _, pack = data.partition(b"\n\n")
    ref = _FIRST_REF.search(header)
    if ref is None or not header.startswith((b"# v2 git bundle\n", b"# v3 git bundle\n")):
        raise SomaError("the received git bundle is damaged or names no commit")
    return Bundle(ref[1].decode(), "sha1" if len(ref[1]) == 40 else "sha256", pack)


def unpack_bundle(staging: StagingRepository, bundle: Bundle, *, strict: bool) -> None:
    """Store a git bundle's objects, and verify that its commit can safely be checked out.

    Args:
        staging: The repository that receives the objects.
        bundle: The bundle.
        strict: Whether to reject malformed objects. Many old histories contain some.

    Raises:
        SomaError: The bundle is damaged, incomplete or too large.
    """
    store_pack(staging, bundle.pack, strict=strict)
    if staging.git.resolve_commit(bundle.commit) != bundle.commit:
        raise SomaError("the received git bundle does not contain the commit that it names")
    # A few small trees that name each other many times expand to millions of files.
    listing = staging.git.run_bounded(
        "ls-tree", "-r", "-t", "-l", "--full-tree", bundle.commit, max_bytes=MAX_LISTING_BYTES
    )
    if listing.error or _measure_checkout(listing.stdout) > MAX_TREE_BYTES:
        raise SomaError(
            "the received commit is too large or incomplete; the limits are about 250,000 files and"
            f" {MAX_TREE_BYTES >> 30} GiB"
        )


def store_pack(staging: StagingRepository, pack: bytes, *, strict: bool) -> None:
    """Check the size of a git pack and store its objects.

    Args:
        staging: The repository that receives the objects.
        pack: The contents of the pack file.
        strict: Whether to reject malformed objects and broken links (`index-pack --strict`).

    Raises:
        SomaError: The pack is damaged or too large.
    """
    pack_size.check_size(pack, 20 if staging.git.read_object_format() == "sha1" else 32)
    options = ["--strict"] if strict else []
    staging.git.run("index-pack", "--stdin", "--fix-thin", *options, stdin=pack)


def _measure_checkout(listing: bytes) -> int:
    """Return the disk space in bytes that the entries of `git ls-tree -l` need."""
    sizes = (line.split()[3] for line in listing.splitlines())
    return sum(_BLOCK_BYTES + (int(size) if size.isdigit() else 0) for size in sizes)
