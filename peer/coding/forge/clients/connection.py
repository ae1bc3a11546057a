"""Open the adapter for a repository, with its server's token."""

from __future__ import annotations

import re

from peer.coding.forge.clients.errors import BadTokenError, RefusedError
from peer.coding.forge.clients.gitea import GiteaForge
from peer.coding.forge.clients.github.adapter import GitHubForge
from peer.coding.forge.clients.interface import Forge
from peer.coding.forge.clients.records import ForgeLocation
from peer.coding.forge.clients.tokens import (
    StoredToken,
    find_token,
    store_token,
)

_TOKEN = re.compile(r"[!-~]{1,4096}")
_TOKEN_PAGES = {
    "github": "/settings/tokens with the scope repo",
    "gitea": "/user/settings/applications with the scopes write:issue, write:repository and "
    "read:user",
}


def open_forge(location: ForgeLocation, home: str) -> Forge:
    """Return the adapter for a repository, without sending a request.

    Args:
        location: The repository.
        home: The directory of the peer's identity.

    Raises:
        BadTokenError: There is no token for its server.
    """
    return _create_adapter(location, find_token(location, home))


def require_write_access(forge: Forge) -> None:
    """Raise ForgeError unless the token works, and its account may push to the repository."""
    if not forge.get_repository().can_push:
        problem = f"the token's account cannot push to {forge.location.url}"
        raise RefusedError(problem, "give that account write access")


def log_in(location: ForgeLocation, home: str, token: str) -> str:
    """Verify a token, store it, and return the name of its account.

    Args:
        location: A repository that the token must be able to read.
        home: The directory of the peer's identity.
        token: The token that the user gave.

    Raises:
        ForgeError: The token could not be verified. Nothing was stored.
    """
    forge = _create_adapter(location, token.strip())
    account = forge.get_account()
    forge.get_repository()
    store_token(StoredToken(location.kind, location.server_url, token.strip()), home)
    return account


def describe_token_page(location: ForgeLocation) -> str:
    """Return the address at which to create a token, followed by the scopes that it needs."""
    return location.server_url + _TOKEN_PAGES[location.kind]


def _create_adapter(location: ForgeLocation, token: str) -> Forge:
    if not _TOKEN.fullmatch(token):
        raise BadTokenError(
            f"there is no valid token for {location.server_url}",
            f"create one at {describe_token_page(location)}, and store it with "
            f"`peer forge login {location.url}`",
        )
    if location.kind == "github":
        return GitHubForge(location, token)
    return GiteaForge(location, token)
