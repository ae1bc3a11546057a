"""Find and store tokens, each of which is bound to one server.

A stored token comes first, so that a shell and a scheduled poll act as the same account. Tokens are
stored in the peer's home, which every sandbox hides. Without a stored token, the sources are the
forge's usual variables and `gh auth token`.

In this module, `home` is the directory of the peer's identity.
"""

from __future__ import annotations

import base64
import hashlib
import json
import os
from collections.abc import Mapping
from dataclasses import asdict, field
from urllib.parse import urlsplit

from peer.extensions.forge.clients.errors import BadTokenError
from peer.extensions.forge.clients.records import ForgeKind, ForgeLocation
from peer.kernel.base.secret_files import list_token_files
from peer.kernel.base.subprocesses import run_command
from peer.kernel.platform.programs import find_program
from peer.kernel.storage.paths import make_private_folder, read_private, write_private
from soma_protocol.records import record

TOKEN_FILE_PREFIX = "key-forge-"  # `secret_files.list_stored_tokens` finds files with such names.
GITHUB_URL = "https://github.com"
_GH_TIMEOUT_S = 20


@record
class StoredToken:
    """A token in the home.

    Attributes:
        kind: The server's API.
        server_url: The only server that may receive the token.
        is_copy: Whether it came from a variable or from `gh`, which may then replace it.
        token: The secret.
    """

    kind: ForgeKind
    server_url: str
    is_copy: bool
    token: str = field(repr=False)


def find_token(location: ForgeLocation, home: str) -> str:
    """Return the token for a repository's server, or "" if there is none."""
    stored = load_token(location, home)
    return stored.token if stored else find_external_token(location)


def load_token(location: ForgeLocation, home: str) -> StoredToken | None:
    """Return the stored token for a repository's server.

    Raises:
        BadTokenError: Its file is damaged.
        HomeError: Its file is unreadable, or other users can read it.
    """
    path = _locate_file(location.server_url, home)
    return _read_file(path) if home and os.path.exists(path) else None


def store_token(stored: StoredToken, home: str) -> None:
    """Store or replace a server's token, readable only by the user."""
    path = _locate_file(stored.server_url, home)
    make_private_folder(os.path.dirname(path))
    write_private(path, json.dumps(asdict(stored)).encode())


def find_external_token(location: ForgeLocation) -> str:
    """Return the token that the environment or `gh` has for exactly this server, or ""."""
    server_url = location.server_url
    host = urlsplit(server_url).netloc
    if _list_environment_servers().get(server_url) == location.kind:
        names = ["GH_ENTERPRISE_TOKEN", "GITHUB_ENTERPRISE_TOKEN"]
        if location.kind == "gitea":
            names = ["GITEA_TOKEN"]
        elif server_url == GITHUB_URL or host.endswith(".ghe.com"):
            names = ["GH_TOKEN", "GITHUB_TOKEN"]
        for name in names:
            if token := os.environ.get(name, "").strip():
                return token
    if location.kind != "github" or server_url != f"https://{host}" or not find_program("gh"):
        return ""
    # Given an enterprise token in a variable, `gh` would print it for any host.
    environment = {name: value for name, value in os.environ.items() if not name.endswith("_TOKEN")}
    result = run_command(
        ["gh", "auth", "token", "--hostname", host], _GH_TIMEOUT_S, None, environment
    )
    return "" if result.error else result.output.strip()


def list_known_servers(home: str) -> dict[str, ForgeKind]:
    """Return the URL and the API of github.com and of each server that the user has named."""
    paths = list_token_files(home, TOKEN_FILE_PREFIX)
    servers = {stored.server_url: stored.kind for stored in map(_read_file, paths)}
    return _list_environment_servers() | servers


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


def _list_environment_servers() -> dict[str, ForgeKind]:
    servers: dict[str, ForgeKind] = {GITHUB_URL: "github"}
    if host := os.environ.get("GH_HOST"):
        servers[f"https://{host.lower()}"] = "github"
    if url := os.environ.get("GITEA_SERVER_URL"):
        servers[url.rstrip("/")] = "gitea"
    return servers


def _locate_file(server_url: str, home: str) -> str:
    digest = hashlib.sha256(server_url.encode()).hexdigest()[:32]
    return os.path.join(home, f"{TOKEN_FILE_PREFIX}{digest}.json")


def _read_file(path: str) -> StoredToken:
    try:
        return StoredToken(**json.loads(read_private(path)))
    except (ValueError, TypeError):
        raise BadTokenError(f"{path} is damaged", "delete it and run `peer forge login`") from None
