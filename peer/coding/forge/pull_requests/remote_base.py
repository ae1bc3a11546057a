"""Fetch the branch of the user's remote at which the work for a pull request starts."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial

from peer.coding.forge.clients.connection import open_forge, require_write_access
from peer.coding.forge.clients.errors import UnknownForgeError
from peer.coding.forge.clients.interface import Forge
from peer.coding.forge.clients.locations import locate_forge
from peer.coding.forge.clients.tokens import git_environment
from peer.coding.tasks.git.command import Git, GitError
from peer.coding.tasks.git.user_repository import UserRepository
from peer.coding.tasks.pull_requests import RemoteBase
from peer.home.local_peer import LocalPeer
from soma_protocol.errors import SomaError, UsageError

_TRANSPORTS = "file:git:http:https:ssh"


def fetch_base(
    peer: LocalPeer, path: str, branch: str = "", *, local: str = "", remote: str = ""
) -> RemoteBase:
    """Fetch the base branch of a pull request into the user's repository.

    Only a remote-tracking ref changes.

    Args:
        peer: The local peer.
        path: A directory in the user's repository.
        branch: The remote's branch. The default is the one that corresponds to the current branch,
            or else the remote's default branch.
        local: The user's branch to consider instead of the current one.
        remote: The remote. The default is that of `choose_remote`.

    Raises:
        UsageError: The repository has no remote, or the remote lacks the branch.
        SomaError: The remote cannot be read.
    """
    repository = UserRepository(path)
    current = repository.git.query("symbolic-ref", "HEAD").removeprefix("refs/heads/")
    local = local or branch or current
    remote = remote or choose_remote(repository, local)
    if not branch:
        with open_remote(peer, repository, remote) as git:
            branch = _choose_branch(git, remote, local)
    return RemoteBase(remote, branch, fetch_branch(peer, repository, remote, branch))


def choose_remote(repository: UserRepository, local: str) -> str:
    """Return the remote that a branch tracks, or else `origin`.

    Raises:
        UsageError: The repository has no remote.
    """
    remotes = repository.git.run("remote").split()
    if not remotes:
        raise UsageError(
            f"{repository.path} has no remote", "add one with `git remote add origin URL`"
        )
    tracked = repository.git.query("config", f"branch.{local}.remote")
    return next(name for name in (tracked, "origin", *remotes) if name in remotes)


def read_base_url(path: str) -> str:
    """Return the URL of the remote that gets a clone's pull requests, or raise UsageError."""
    repository = UserRepository(path)
    branch = repository.git.query("symbolic-ref", "HEAD").removeprefix("refs/heads/")
    remote = choose_remote(repository, branch)
    return repository.open_as_user().run("remote", "get-url", "--", remote)


def find_forge(peer: LocalPeer, url: str) -> Forge | None:
    """Return a remote's forge, or None on an unknown host, where git uses its own credentials.

    Raises:
        ForgeError: There is no token for its server.
    """
    try:
        return open_forge(locate_forge(url, peer.folder or ""), peer.folder or "")
    except UnknownForgeError:
        return None


def require_forge_access(peer: LocalPeer, path: str) -> None:
    """Raise SomaError if the user cannot write to the forge that gets a clone's pull requests."""
    if forge := find_forge(peer, read_base_url(path)):
        require_write_access(forge)


def fetch_branch(peer: LocalPeer, repository: UserRepository, remote: str, branch: str) -> str:
    """Update the remote-tracking ref of a branch and return its commit, or raise SomaError."""
    ref = f"refs/remotes/{remote}/{branch}"
    options = ("--quiet", "--no-tags", "--no-write-fetch-head", "--recurse-submodules=no")
    with open_remote(peer, repository, remote) as git:
        git.run("fetch", *options, "--", remote, f"+refs/heads/{branch}:{ref}")
    return repository.git.resolve_commit(ref)


@contextmanager
def open_remote(peer: LocalPeer, repository: UserRepository, remote: str) -> Iterator[Git]:
    """Yield a runner that can reach a remote, and report its errors as failed fetches."""
    try:
        git = repository.open_as_user(GIT_ALLOW_PROTOCOL=_TRANSPORTS)
        home = peer.folder or ""
        with suppress(UnknownForgeError):  # Git then uses the user's own credentials.
            location = locate_forge(git.run("remote", "get-url", "--", remote), home)
            git = git.with_environment(partial(git_environment, location, home))
        yield git
    except GitError as error:
        raise SomaError(
            f"cannot fetch from {remote}: {error}",
            f"check that `git fetch {remote}` works in {repository.path}",
        ) from error


def _choose_branch(git: Git, remote: str, local: str) -> str:
    wanted = git.query("config", f"branch.{local}.merge") or f"refs/heads/{local}"
    listing = git.run("ls-remote", "--symref", "--", remote, "HEAD", wanted)
    if wanted.startswith("refs/heads/") and wanted in listing.split():
        return wanted.removeprefix("refs/heads/")
    if default := re.search(r"^ref: refs/heads/(\S+)\tHEAD$", listing, re.MULTILINE):
        return default[1]
    raise UsageError(f"{remote} has no branch for a pull request to go into", "push one first")
