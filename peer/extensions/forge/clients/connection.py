"""Open the adapter for a repository, with its server's token."""

from __future__ import annotations

import re
from contextlib import suppress
from typing import Any

from peer.extensions.forge.clients.errors import BadTokenError
from peer.extensions.forge.clients.gitea import GiteaForge
from peer.extensions.forge.clients.github.adapter import GitHubForge
from peer.extensions.forge.clients.interface import Forge
from peer.extensions.forge.clients.records import ForgeLocation
from peer.extensions.forge.clients.tokens import (
    StoredToken,
    find_external_token,
    find_token,
    load_token,
    store_token,
)

_TOKEN = re.compile(r"[!-~]{1,4096}")
_TOKEN_PAGES = {
    "github": "/settings/tokens with the scope repo",
    "gitea": "/user/settings/applications with the scopes write:issue, write:repository and "
    "read:user",
}


def open_forge(location: ForgeLocation, home: str, cache: dict[str, Any] | None = None) -> Forge:
    """Return the adapter for a repository, without sending a request.

    Args:
        location: The repository.
        home: The directory of the peer's identity.
        cache: A JSON object in which the adapter may keep responses for conditional requests.

    Raises:
        BadTokenError: There is no token for its server.
    """
    return _create_adapter(location, find_token(location, home), cache)


def log_in(location: ForgeLocation, home: str, token: str = "") -> str:
    """Verify a token, store it, and return the name of its account.

    A scheduled poll has neither the shell's variables nor the keychain of `gh`, so a token from
    there is stored too. It never replaces a token that the user gave explicitly.

    Args:
        location: A repository that the token must be able to read.
        home: The directory of the peer's identity.
        token: The token that the user gave, or "" to look for one.

    Raises:
        ForgeError: There is no token, or it could not be verified. Nothing was stored.
    """
    if token:
        return _verify_and_store(location, home, token.strip(), is_copy=False)
    stored = load_token(location, home)
    if stored is None:
        return _verify_and_store(location, home, find_external_token(location), is_copy=True)
    if stored.is_copy and (external := find_external_token(location)) != stored.token:
        # A service may have no variable, or one that is older than the stored copy.
        with suppress(BadTokenError):
            return _verify_and_store(location, home, external, is_copy=True)
    return _verify(location, stored.token)


def describe_token_page(location: ForgeLocation) -> str:
    """Return the address at which to create a token, followed by the scopes that it needs."""
    return location.server_url + _TOKEN_PAGES[location.kind]


def _verify_and_store(location: ForgeLocation, home: str, token: str, *, is_copy: bool) -> str:
    account = _verify(location, token)
    store_token(StoredToken(location.kind, location.server_url, is_copy, token), home)
    return account


def _verify(location: ForgeLocation, token: str) -> str:
    forge = _create_adapter(location, token)
    account = forge.get_account()
    forge.get_repository()
    return account


def _create_adapter(
    location: ForgeLocation, token: str, cache: dict[str, Any] | None = None
) -> Forge:
    if not _TOKEN.fullmatch(token):
        raise BadTokenError(
            f"there is no valid token for {location.server_url}",
            f"create one at {describe_token_page(location)}, and store it with "
            f"`peer forge login {location.url}`",
        )
    if location.kind == "github":
        return GitHubForge(location, token, cache)
    return GiteaForge(location, token)
