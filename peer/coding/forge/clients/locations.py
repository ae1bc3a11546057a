"""Find the forge that a git remote belongs to.

Only the remote's URL and the stored tokens decide; no file of the
repository does. An unfamiliar server is asked for its version, without a token.
"""

from __future__ import annotations

import os
import re
from http import HTTPStatus
from urllib.parse import urlsplit

from peer.coding.forge.clients.errors import OutageError, RateLimitError, UnknownForgeError
from peer.coding.forge.clients.records import ForgeKind, ForgeLocation
from peer.coding.forge.clients.rest import classify_failure, read_message, send
from peer.coding.forge.clients.tokens import GITHUB_URL, list_known_servers
from peer.home.processes.subprocesses import run_command
from soma_protocol.records import record

_SCP_ADDRESS = re.compile(r"((?:[^/@]+@)?(?:\[[^/]+\]|[^/:\\]{2,})):(?!:|//)(.+)")
_HOST = re.compile(r"[\w:][\w.:-]*", re.ASCII)
_SEGMENT = re.compile(r"(?!\.+$)[\w.~-]+", re.ASCII)
_DEFAULT_PORTS = {"http": 80, "https": 443}
_SSH_SCHEMES = ("ssh", "git+ssh")
_GITHUB_HOSTS = ("github.com", "www.github.com", "ssh.github.com")
_OTHER_HOSTS = ("gitlab.com", "bitbucket.org", "dev.azure.com", "ssh.dev.azure.com", "git.sr.ht")
_SSH_TIMEOUT_S = 10


@record
class RemoteAddress:
    """The parts of a remote's URL, without any credentials.

    Attributes:
        host: The host name in lower case. For SSH it may be an alias.
        owner: The last directory of the path.
        name: The repository's name, without `.git`.
        server_url: The URL up to the owner, or "" for SSH, which does not reveal it.
    """

    host: str
    owner: str
    name: str
    server_url: str


def parse_remote(url: str) -> RemoteAddress | None:
    """Parse an HTTP or SSH remote that ends in `OWNER/NAME`, or return None for any other."""
    if scp := _SCP_ADDRESS.fullmatch(url):
        url = f"ssh://{scp[1]}/{scp[2]}"
    try:
        parts = urlsplit(url)
        port = parts.port
        *subpath, owner, name = parts.path.strip("/").removesuffix(".git").split("/")
    except ValueError:
        return None
    host = parts.hostname or ""
    if not _HOST.fullmatch(host) or not all(map(_SEGMENT.fullmatch, [*subpath, owner, name])):
        return None
    if parts.scheme in _SSH_SCHEMES:
        return RemoteAddress(host, owner, name, "")
    if parts.scheme not in _DEFAULT_PORTS:
        return None
    origin = f"{parts.scheme}://{_bracket(host)}"
    if port not in (None, _DEFAULT_PORTS[parts.scheme]):
        origin += f":{port}"
    return RemoteAddress(host, owner, name, "/".join([origin, *subpath]))


def locate_forge(remote_url: str, home: str) -> ForgeLocation:
    """Return the forge of a remote. Once the server's token is stored, this sends no request.

    Args:
        remote_url: A git remote's URL or a repository's web page.
        home: The directory of the peer's identity.

    Raises:
        UnknownForgeError: The remote is not on a supported forge.
        ForgeError: The server of an HTTP remote cannot be asked at present.
    """
    address = parse_remote(remote_url)
    if address is None or address.host in _OTHER_HOSTS:
        raise UnknownForgeError("the remote is not a repository on GitHub, Gitea or Forgejo")
    if address.host in _GITHUB_HOSTS:
        if urlsplit(address.server_url).path:
            raise UnknownForgeError(f"the URL is not a repository's; use {GITHUB_URL}/OWNER/NAME")
        return ForgeLocation("github", GITHUB_URL, address.owner, address.name)
    servers = list_known_servers(home)
    server_url = address.server_url or _find_web_server(address.host, list(servers))
    try:
        kind = servers.get(server_url) or _detect_kind(server_url, address)
    except OutageError:
        if address.server_url:
            raise
        kind = None  # An SSH host need not have a web server.
    if kind is None:
        raise UnknownForgeError(
            f"no GitHub, Gitea or Forgejo server answers at {server_url}; if the repository's web "
            "page has another address, pass that to `peer forge login`"
        )
    return ForgeLocation(kind, server_url, address.owner, address.name)


def _find_web_server(ssh_host: str, server_urls: list[str]) -> str:
    """Return the known server on an SSH host, or else the host's default HTTPS address."""
    if all(urlsplit(url).hostname != ssh_host for url in server_urls):
        ssh_host = _resolve_ssh_alias(ssh_host)
    if ssh_host in _GITHUB_HOSTS:
        return GITHUB_URL
    matches = [url for url in server_urls if urlsplit(url).hostname == ssh_host]
    if len(matches) > 1:
        raise UnknownForgeError(f"{ssh_host} has several forges; give the remote an HTTPS URL")
    return matches[0] if matches else f"https://{_bracket(ssh_host)}"


def _resolve_ssh_alias(host: str) -> str:
    settings = run_command(["ssh", "-G", host], _SSH_TIMEOUT_S, None, os.environ).output
    match = re.search(rf"^hostname ({_HOST.pattern})", settings, re.MULTILINE)
    return match[1].lower() if match else host


def _detect_kind(server_url: str, address: RemoteAddress) -> ForgeKind | None:
    if urlsplit(server_url).netloc.endswith(".ghe.com"):
        return "github"
    response = send("GET", f"{server_url}/api/v1/version", {})
    if response.status == HTTPStatus.OK:
        if re.match(r'\s*\{\s*"version"\s*:', response.text):
            return "gitea"
    elif response.status == HTTPStatus.FORBIDDEN and "signed in" in read_message(response):
        return "gitea"  # This server shows nothing to visitors.
    else:
        candidate = ForgeLocation("gitea", server_url, address.owner, address.name)
        failure = classify_failure(candidate, response)
        if isinstance(failure, OutageError | RateLimitError):
            raise failure
    response = send("GET", f"{server_url}/api/v3/meta", {})
    headers = ("X-GitHub-Enterprise-Version", "X-GitHub-Request-Id")
    return "github" if any(map(response.header, headers)) else None


def _bracket(host: str) -> str:
    return f"[{host}]" if ":" in host else host
