"""Describe the OAuth login of a connection, and find the addresses that it uses."""

from __future__ import annotations

import ipaddress
from contextlib import suppress
from urllib.parse import parse_qsl, urlsplit

from peer.agents.definition.config import OAuthClient

# Providers compare it with the registered one exactly, so its port is fixed.
_REDIRECT_URI = "http://localhost:8419/callback"


def get_redirect_uri(client: OAuthClient) -> str:
    """Return the address of a login's last page. A parameter of `authorize` can set it."""
    return dict(parse_qsl(urlsplit(client.authorize).query)).get("redirect_uri", _REDIRECT_URI)


def is_loopback(url: str) -> bool:
    """Return whether a URL names this machine."""
    host = urlsplit(url).hostname or ""
    with suppress(ValueError):
        return ipaddress.ip_address(host).is_loopback
    return host == "localhost"


def describe_oauth(connection_name: str, client: OAuthClient) -> str:
    """Return an imperative phrase for the access that a login grants."""
    scopes = f"the scopes {', '.join(client.scopes)}" if client.scopes else "its default scopes"
    return (
        f"let {connection_name} act as you once you log in at {client.authorize}, with {scopes};"
        f" the client {client.client_id} gets its tokens from {client.token}"
    )


def describe_missing_login(agent_name: str, connection_name: str) -> str:
    """Return the problem of a connection that has `oauth` but no login, and its fix."""
    fix = describe_login_fix(agent_name, connection_name)
    return f"the login to {connection_name} is missing; {fix}"


def describe_login_fix(agent_name: str, connection_name: str) -> str:
    """Return the remedy for a login that is missing or no longer works."""
    return f"log in with `peer agent secret {agent_name} {connection_name}`"
