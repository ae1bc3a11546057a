"""Decide whether commits from another peer may be checked out, landed or merged.

A worker's result is verified before it enters the coordinator's mirror, and only its final tree
counts. Any other hash that a peer names in a record is a *claim*. It holds only for a commit that
was exchanged with that peer, because the mirror has other commits too. A submitter does not trust
its coordinator either: it checks every new commit as the coordinator checks a result.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

from peer.coding.tasks.git import bundles
from peer.coding.tasks.git.bundles import Bundle
from peer.coding.tasks.git.command import Git
from peer.coding.tasks.git.mirror import StagingRepository, TaskMirror
from peer.coding.tasks.git.read_only import check_read_only_paths
from peer.coding.tasks.repository.repositories import find_user_repository, open_mirror
from peer.coding.tasks.storage.merge_queues import MergeQueue
from peer.coding.tasks.storage.transfers import MAX_SHARED_COMMITS, CommitClaim, TransferStore
from peer.coding.tasks.transfer import commit_transfer
from peer.home.local_peer import LocalPeer
from soma_protocol.errors import SomaError

_MAX_COMMIT_BYTES = 64 << 10  # The headers and the message.


def import_result(
    peer: LocalPeer, queue: MergeQueue, bundle: Bundle, base: str, worker: str
) -> str:
    """Add a worker's result to the mirror as one commit on its base, and return that commit.

    Intermediate commits could hold anything, so they are dropped. A single commit is kept only if
    it names the worker as its author and committer.

    Args:
        peer: The local peer, which coordinates the queue.
        queue: The task's merge queue.
        bundle: The commits that the worker sent. They may refer only to the history of `base`.
        base: The commit on which the attempt started.
        worker: The worker's full address.

    Raises:
        ChangeRefusedError: The result changes a path that is read-only in tasks.
        SomaError: The bundle is invalid.
    """
    mirror = open_mirror(peer, queue)
    commit = bundle.heads[0]
    with commit_transfer.open_staging(peer, mirror, mirror.read_rules()) as staging:
        git = staging.git
        bundles.unpack_bundle(staging, bundle, [base], strict=True)
        if git.query("merge-base", base, commit) != base:
            raise SomaError("the received commit is not based on the task's commits")
        _check_change(staging, queue, base, commit)
        if not _is_plain_commit(git, commit, base, worker):
            message = f"Apply the result of {worker}"
            commit = git.create_commit(git.resolve_tree(commit), [base], worker, message)
        mirror.fetch_from_staging(staging, commit)
    return commit


def import_late_result(peer: LocalPeer, queue: MergeQueue, bundle: Bundle, worker: str) -> str:
    """Add the output of `detach_saved_work` to the mirror, and return the commit with the work.

    Only the trees of the bundle's head and of its parent count. Both are checked like a result,
    and only their difference can land.

    Raises:
        SomaError: The bundle is invalid, or changes a path that is read-only in tasks.
    """
    mirror = open_mirror(peer, queue)
    commit = queue.state.root
    with commit_transfer.open_staging(peer, mirror, mirror.read_rules()) as staging:
        git = staging.git
        bundles.unpack_bundle(staging, bundle, [commit], strict=True)
        for revision in (f"{bundle.heads[0]}^", bundle.heads[0]):
            _check_change(staging, queue, commit, revision)
            message = f"Apply the result of {worker}"
            commit = git.create_commit(git.resolve_tree(revision), [commit], worker, message)
        mirror.fetch_from_staging(staging, commit)
    return commit


def verify_claims(peer: LocalPeer, queue: MergeQueue, claims: Sequence[CommitClaim]) -> None:
    """Verify the commits that other peers have named for a merge queue or one of its tasks.

    Raises:
        CommitsMissingError: A commit has not been received from the peer that named it.
        SomaError: A commit is refused.
    """
    transfers = peer.home[TransferStore]
    mirror = open_mirror(peer, queue)
    # Claims usually share a channel, and verifying one adds no commit to the mirror.
    stored = {
        channel: commit_transfer.filter_stored_commits(mirror, transfers.list_commits(channel))
        for channel in {claim.channel for claim in claims}
    }
    for claim in sorted(claims, key=lambda claim: claim.role != "root"):
        channel = claim.channel
        shared = stored[channel]
        if not shared or not bundles.has_history(mirror.git, shared, [claim.commit]):
            raise commit_transfer.request_commits(peer, channel)
        try:
            if not queue.submitter or is_inherited(queue, claim):
                _verify_for_submitter(peer, queue, mirror, claim)
            elif claim.commit not in transfers.list_commits(channel, "verified"):
                bundles.check_checkout_size(mirror.git, claim.commit)
                with peer.home.transaction(durable=False):
                    transfers.flag_commits(channel, [claim.commit], "verified")
        except SomaError as error:
            raise SomaError(
                f"commit {claim.commit[:12]} from {peer.short_name(channel.address)} is refused:"
                f" {error}"
            ) from error


def is_inherited(queue: MergeQueue, claim: CommitClaim) -> bool:
    """Return whether a claim comes from a coordinator that the local peer replaced as a standby."""
    return not queue.coordinator and queue.submitter not in ("", claim.channel.address)


def _verify_for_submitter(
    peer: LocalPeer, queue: MergeQueue, mirror: TaskMirror, claim: CommitClaim
) -> None:
    """Verify that a commit is a chain of permitted changes to a commit that this peer has sent."""
    transfers = peer.home[TransferStore]
    sent = transfers.list_commits(claim.channel, "sent")
    verified = transfers.list_commits(claim.channel, "verified")
    if claim.role != "change" and claim.commit in sent:
        with peer.home.transaction(durable=False):  # Only recently used commits are remembered.
            transfers.flag_commits(claim.channel, [claim.commit], "sent")
        return
    if claim.role == "root":
        raise SomaError("the merge queue must start at a commit that you submitted")
    if claim.commit in verified:
        return
    trusted = commit_transfer.filter_stored_commits(mirror, sent | verified)
    if claim.commit in trusted:
        listing = mirror.git.run("rev-list", "--parents", "-1", claim.commit)
    else:
        options = ("--parents", "--topo-order", f"-{MAX_SHARED_COMMITS}", "--stdin")
        revisions = bundles.format_revisions([claim.commit], trusted)
        listing = mirror.git.run("rev-list", *options, stdin=revisions)
    chain = [line.split() for line in reversed(listing.splitlines())]
    is_linear = bool(chain) and all(len(hashes) == 2 for hashes in chain)
    if not is_linear or trusted.isdisjoint(chain[0]):
        raise SomaError("it is not a series of changes to a commit that you submitted")
    with commit_transfer.open_staging(peer, mirror, mirror.read_rules()) as staging:
        for commit, parent in chain:
            if int(mirror.git.run("cat-file", "-s", commit)) > _MAX_COMMIT_BYTES:
                raise SomaError("its message is too long")
            _check_change(staging, queue, parent, commit)
            with peer.home.transaction(durable=False):
                transfers.flag_commits(claim.channel, [commit], "verified")


def _check_change(staging: StagingRepository, queue: MergeQueue, parent: str, commit: str) -> None:
    """Raise SomaError if a commit is too large, or differs from `parent` in a read-only path."""
    bundles.check_checkout_size(staging.git, commit)
    repository = find_user_repository(queue)
    references = bundles.filter_commits(staging.git, [queue.state.root])
    check_read_only_paths(staging, parent, staging.git.resolve_tree(commit), references, repository)


def _is_plain_commit(git: Git, commit: str, parent: str, author: str) -> bool:
    """Return whether a commit has exactly the headers that `Git.create_commit` would give it."""
    if int(git.run("cat-file", "-s", commit)) > _MAX_COMMIT_BYTES:
        return False
    identity = re.escape(f"{author} <{author}>") + r" \d+ [+-]\d{4}"
    headers = rf"tree \w+\nparent {parent}\nauthor {identity}\ncommitter {identity}\n\n"
    return re.match(headers, git.run("cat-file", "commit", commit)) is not None
