"""Find and store tokens, each of which is bound to one server.

Only `peer forge login` provides a token, so a shell and a scheduled poll act as the same account.
Tokens are stored in the peer's home, which every sandbox hides.

In this module, `home` is the directory of the peer's identity.
"""

from __future__ import annotations

import base64
import hashlib
import json
import os
from collections.abc import Mapping
from dataclasses import asdict, field

from peer.coding.forge.clients.errors import BadTokenError
from peer.coding.forge.clients.records import ForgeKind, ForgeLocation
from peer.home.secret_files import list_token_files
from peer.home.storage.paths import make_private_folder, read_private, write_private
from soma_protocol.records import record

TOKEN_FILE_PREFIX = "key-forge-"  # `secret_files.list_stored_tokens` finds files with such names.
GITHUB_URL = "https://github.com"


@record
class StoredToken:
    """A token in the home.

    Attributes:
        kind: The server's API.
        server_url: The only server that may receive the token.
        token: The secret.
    """

    kind: ForgeKind
    server_url: str
    token: str = field(repr=False)


def find_token(location: ForgeLocation, home: str) -> str:
    """Return the token for a repository's server, or "" if there is none.

    Raises:
        BadTokenError: Its file is damaged.
        HomeError: Its file is unreadable, or other users can read it.
    """
    path = _locate_file(location.server_url, home)
    return _read_file(path).token if home and os.path.exists(path) else ""


def store_token(stored: StoredToken, home: str) -> None:
    """Store or replace a server's token, readable only by the user."""
    path = _locate_file(stored.server_url, home)
    make_private_folder(os.path.dirname(path))
    write_private(path, json.dumps(asdict(stored)).encode())


def list_known_servers(home: str) -> dict[str, ForgeKind]:
    """Return the URL and the API of github.com and of each server that the user has named."""
    paths = list_token_files(home, TOKEN_FILE_PREFIX)
    servers = {stored.server_url: stored.kind for stored in map(_read_file, paths)}
    return {GITHUB_URL: "github", **servers}


def git_environment(
    location: ForgeLocation | None, home: str, environment: Mapping[str, str]
) -> dict[str, str]:
    """Return an environment in which git sends the token to its server and follows no redirect.

    Without a forge or a token, and over SSH, git uses the user's own credentials. Hooks inherit
    the environment, so the caller must disable them.
    """
    extended = dict(environment)
    if location is None or not (token := find_token(location, home)):
        return extended
    credentials = base64.b64encode(f"x-access-token:{token}".encode()).decode()
    settings = (
        ("extraHeader", ""),  # This discards any other configured Authorization header.
        ("extraHeader", f"Authorization: Basic {credentials}"),
        ("followRedirects", "false"),
    )
    count = int(environment.get("GIT_CONFIG_COUNT") or 0)
    for number, (name, value) in enumerate(settings, count):
        extended[f"GIT_CONFIG_KEY_{number}"] = f"http.{location.server_url}/.{name}"
        extended[f"GIT_CONFIG_VALUE_{number}"] = value
    extended["GIT_CONFIG_COUNT"] = str(count + len(settings))
    return extended


def _locate_file(server_url: str, home: str) -> str:
    digest = hashlib.sha256(server_url.encode()).hexdigest()[:32]
    return os.path.join(home, f"{TOKEN_FILE_PREFIX}{digest}.json")


def _read_file(path: str) -> StoredToken:
    try:
        fields = json.loads(read_private(path))
        return StoredToken(fields["kind"], fields["server_url"], fields["token"])
    except ValueError, LookupError, TypeError:
        raise BadTokenError(f"{path} is damaged", "delete it and run `peer forge login`") from None
