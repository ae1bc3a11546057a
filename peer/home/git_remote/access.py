"""Check who can read a git remote, whether a scheduled tick can push, and whether it runs code."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from peer.home.git_remote.local_remote import has_harmless_settings
from peer.home.git_remote.repository import (
    Repository,
    converting_local_errors,
    open_temporary_repository,
)
from peer.home.processes.subprocesses import run_command
from peer.home.storage.location import get_network_drive_type
from peer.home.storage.paths import (
    SANDBOX_FOLDER_PREFIX,
    Identity,
    get_share_directory,
    is_git_url,
)
from peer.platform.drives import is_inside
from soma_protocol.errors import UsageError
from soma_registry.git import objects
from soma_registry.git.remote import GitError, LoginError, PushRefusedError, RateLimitError
from soma_registry.git.url import GitLocation, parse_git_location

DEPLOY_KEY_ADVICE = (
    "give this machine a deploy key with write access and no passphrase, or store a token with a "
    "git credential helper; see docs/guides/machines.md"
)
_GUESS_TIMEOUT_S = 5.0
# These settings locate and verify a server. Other `http` settings may carry a login.
_CONNECTION_SETTING = r"http\.(?:ssl(?:cainfo|capath|verify|backend)|schannel\w+|proxy|curlopt\w+)"
_LOGIN_VARIABLES = ("GIT_CONFIG_", "GIT_SSL_CERT", "GIT_SSL_KEY", "NETRC", "XDG_CONFIG_HOME")


def require_private(location: GitLocation) -> None:
    """Refuse a repository that can be read without a login (GIT-4).

    Raises:
        UsageError: The repository is public.
        GitError: The host of an HTTPS URL gave no clear answer.
    """
    if is_public(location):
        raise UsageError(
            f"anyone can read {location.url} without logging in, and see who writes to whom",
            "use a private repository",
        )


@converting_local_errors()
def is_public(location: GitLocation) -> bool | None:
    """Try to read a repository over HTTPS without credentials, and return whether that worked.

    Returns:
        None for a file URL, and for an SSH host that does not answer over HTTPS at the same path.

    Raises:
        GitError: The host of an HTTPS URL gave no clear answer.
    """
    if location.scheme == "file":
        return None
    with open_temporary_repository(location) as repository:
        # The user's `insteadOf` settings may change the host or add a token.
        url = repository.read_output("ls-remote", "--get-url", "--", location.url)
        is_guess = not url.startswith("https://")
        if is_guess:
            url = _guess_https_url(location, url)
            repository.stall_timeout_s = _GUESS_TIMEOUT_S
        url = re.sub(r"^https://[^/]*@", "https://", url)
        settings = _list_connection_options(repository, url)
        repository.environment = _build_anonymous_environment(str(repository.path))
        try:
            repository.run([*settings, "ls-remote", "--", url, location.ref])
        except LoginError, PushRefusedError:
            return False
        except GitError as error:
            if is_guess and not isinstance(error, RateLimitError):
                return None
            raise
    return True


def _guess_https_url(location: GitLocation, rewritten_url: str) -> str:
    """Return the likely HTTPS URL of a repository that this machine reaches in another way."""
    if location.scheme == "https":
        return location.url
    with suppress(UsageError):
        location = parse_git_location(rewritten_url)
    return f"https://{_resolve_ssh_alias(location.host)}/{location.path.lstrip('/')}"


def _resolve_ssh_alias(host: str) -> str:
    """Return the host name that the user's SSH configuration gives for a name."""
    result = run_command(["ssh", "-G", host], 5, None, os.environ)
    match = re.search(r"^hostname ([\w.-]+)\s*$", result.output, re.MULTILINE)
    # GitHub and GitLab serve SSH on port 443 under a subdomain that has no HTTPS.
    return re.sub(r"^(?:alt)?ssh\.", "", match[1] if match else host)


def _list_connection_options(repository: Repository, url: str) -> list[str]:
    options = []
    for line in repository.read_output("config", "--get-urlmatch", "http", url).splitlines():
        name, _, value = line.partition(" ")
        if re.fullmatch(_CONNECTION_SETTING, name):
            options += ["-c", f"{name}={os.path.expanduser(value)}"]
    return options


def _build_anonymous_environment(empty_home: str) -> dict[str, str]:
    environment = {
        name: value for name, value in os.environ.items() if not name.startswith(_LOGIN_VARIABLES)
    }
    return environment | {"HOME": empty_home, "USERPROFILE": empty_home, "GIT_CONFIG_NOSYSTEM": "1"}


@converting_local_errors()
def check_push(location: GitLocation, environment: Mapping[str, str] = os.environ) -> None:
    """Log in for a push without changing anything, and raise `GitError` if that fails.

    Args:
        location: The remote.
        environment: The variables with which git runs.
    """
    with open_temporary_repository(location) as repository:
        repository.environment = environment
        new_objects: dict[str, bytes] = {}
        commit = objects.add_commit(new_objects, objects.add_tree(new_objects, {}), "", 0, "")
        repository.store_objects(new_objects)
        repository.push([f"{commit}:{location.ref}-check"], "--dry-run")


def describe_unattended_problem(share: str, environment: Mapping[str, str]) -> str | None:
    """Return a warning if a push to a git remote fails with the variables of a scheduled tick."""
    try:
        if is_git_url(share):
            check_push(parse_git_location(share), environment)
    except GitError as error:
        return (
            "scheduled ticks cannot push without your login session's SSH agent or tokens: "
            f"{error.problem}; {DEPLOY_KEY_ADVICE}"
        )
    return None


def check_move_destination(destination: str, identity: Identity, home: str | None) -> None:
    """Refuse a network move to a git repository that is public or could run commands (GIT-5).

    A push to a file URL runs the commands in that repository's configuration as the local user.
    A user with write access could add one just after the check in `local_remote`.

    Args:
        destination: The new location of the shared folder, which need not be a git URL.
        identity: The peer or steward that would move.
        home: Its `PEER_HOME` directory, in which other members' tasks can create files.

    Raises:
        UsageError: The repository is public, has hooks or settings, or lets others add them.
        GitError: The remote cannot be reached.
    """
    if not is_git_url(destination):
        return
    location = parse_git_location(destination)
    if location.scheme != "file":
        require_private(location)
        return
    exposed = [
        get_share_directory(share)
        for share in (identity.share, *identity.former_shares, home)
        if share and share != destination
    ]
    path = get_share_directory(destination)
    if (
        not has_harmless_settings(location.url)
        or not _is_plain_bare_repository(Path(path))
        or _is_exposed(Path(path), list(filter(None, exposed)))
    ):
        raise UsageError(
            f"{location.url} is not a local bare repository without hooks and settings, so a push "
            "to it could run commands",
            "move the network to an SSH or HTTPS URL, or to a folder",
        )


def _is_exposed(path: Path, exposed: list[str]) -> bool:
    """Return whether other members or their tasks can change a directory, or a link to it."""
    return any(
        step.name.lower().startswith(SANDBOX_FOLDER_PREFIX)
        or get_network_drive_type(str(step))
        or any(is_inside(str(step), folder) for folder in exposed)
        for spelling in (path, path.resolve())
        for step in (spelling, *spelling.parents)
    )


def _is_plain_bare_repository(path: Path) -> bool:
    try:
        head = (path / "HEAD").read_text(encoding="utf-8")
    except OSError, ValueError:
        return False
    # With any of these, git would use another directory than the one that is checked.
    redirections = (path / ".git", Path(f"{path}.git"))
    return (
        head.startswith("ref: refs/")
        and not any(map(os.path.lexists, redirections))
        and all(hook.suffix == ".sample" for hook in path.glob("hooks/*"))
    )
