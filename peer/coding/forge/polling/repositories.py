"""Find the forge and the clone of a repository that the user names, and open it."""

from __future__ import annotations

import hashlib
import os
import shutil
from contextlib import AbstractContextManager, nullcontext
from functools import partial

from peer.coding.forge.clients.connection import open_forge, require_write_access
from peer.coding.forge.clients.locations import locate_forge, parse_remote
from peer.coding.forge.clients.records import ForgeLocation
from peer.coding.forge.clients.tokens import git_environment
from peer.coding.forge.polling.context import PollContext
from peer.coding.forge.pull_requests.remote_base import read_base_url
from peer.coding.forge.schedule import POLL_LOCK, list_poll_times
from peer.coding.forge.storage.forge import ForgeRepository, ForgeRepositoryStore
from peer.coding.tasks.git.command import Git
from peer.coding.tasks.git.user_repository import UserRepository
from peer.home import lock
from peer.home.local_peer import LocalPeer
from peer.home.storage.paths import make_private_folder

_CLONES = "clones"  # In the identity's directory.


def open_context(peer: LocalPeer, repository: ForgeRepository) -> PollContext:
    """Open a stored repository's forge, or raise ForgeError."""
    home = peer.folder or ""
    return PollContext(peer, open_forge(locate_forge(repository.url, home), home), repository)


def locate_source(peer: LocalPeer, source: str) -> ForgeLocation:
    """Return the forge of a repository's URL, or of the base remote of a clone's directory.

    Raises:
        UsageError: The directory is no repository, or has no remote.
        ForgeError: The remote is not on a supported forge, or its server cannot be asked.
    """
    if parse_remote(source) is None:
        source = read_base_url(source)
    return locate_forge(source, peer.folder or "")


def find_stored(peer: LocalPeer, url: str) -> ForgeRepository | None:
    """Return the stored repository with a web address, whose case a forge ignores."""
    stored = peer.home[ForgeRepositoryStore].list_all()
    return next((row for row in stored if row.url.lower() == url.lower()), None)


def connect_repository(peer: LocalPeer, source: str) -> PollContext:
    """Verify the token for a clone or a URL, and store the repository.

    A URL without a known clone is cloned into the peer's directory.

    Raises:
        SomaError: The repository, its forge or the token is unusable.
    """
    location = locate_source(peer, source)
    forge = open_forge(location, peer.folder or "")
    require_write_access(forge)
    stored = find_stored(peer, location.url)
    url = stored.url if stored else location.url
    if parse_remote(source) is None:
        path = UserRepository(source).working_tree or os.path.abspath(source)
    elif stored and os.path.isdir(stored.path):
        path = stored.path
    else:
        path = _clone(peer, location, forge.get_account())
    UserRepository(path).require_identity()
    with peer.home.transaction():
        peer.home[ForgeRepositoryStore].register(url, path)
    return open_context(peer, peer.home[ForgeRepositoryStore].get(url)._replace(path=path))


def _clone(peer: LocalPeer, location: ForgeLocation, account: str) -> str:
    """Return the peer's own clone, which appears only once it is complete."""
    assert peer.folder is not None
    digest = hashlib.sha256(location.url.encode()).hexdigest()[:12]
    parent = os.path.join(peer.folder, _CLONES, digest)
    path = os.path.join(parent, location.name)
    partial_path = f"{path}.partial"
    make_private_folder(parent)
    with pause_polls(peer):
        if os.path.isdir(path):
            return path
        shutil.rmtree(partial_path, ignore_errors=True)
        git = Git.with_user_config(parent, GIT_ALLOW_PROTOCOL="http:https:ssh")
        git = git.with_environment(partial(git_environment, location, peer.folder))
        git.run("clone", "--quiet", "--origin=origin", "--", location.url, partial_path)
        git = Git.with_user_config(partial_path)
        for name, value in (("user.name", account), ("user.email", f"{account}@noreply.invalid")):
            if not git.query("config", name):
                git.run("config", name, value)
        os.rename(partial_path, path)
    return path


def pause_polls(peer: LocalPeer) -> AbstractContextManager[None]:
    """Return a context manager that waits for any running poll, and keeps others from starting."""
    if peer.folder is None:
        return nullcontext()
    return lock.wait_for_lock(peer.folder, POLL_LOCK, lambda: None)


def reset_unpolled(peer: LocalPeer) -> None:
    """Forget the polls and problems of the repositories that need none. Requires a transaction."""
    store = peer.home[ForgeRepositoryStore]
    polled = list_poll_times(peer.home.db)
    peer.home.problems.resolve_all("forge", peer.clock.wall_ms(), keep=polled)
    for repository in store.list_all():
        if repository.next_poll_at and repository.url not in polled:
            store.update(repository.url, polled_at=0, next_poll_at=0, failure_count=0)
            store.update(repository.url, error_code="", error="")
