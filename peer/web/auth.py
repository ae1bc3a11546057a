"""Dashboard authentication: a unique host name, single-use login links and session cookies.

The home stores only hashes of secrets, so reading it does not reveal a credential. Browsers send a
cookie to every port of a host, so the dashboard uses a host name that no other local program has.
None of this keeps out an agent that runs under the same account.

An A2A token is a separate credential. It is stored under its own prefix, so it is never accepted as
a link or a dashboard session, and neither of those is accepted as a token.
"""

from __future__ import annotations

from hashlib import sha256

from peer.core.clock import Clock, Entropy
from peer.storage import Home
from soma_protocol import DAY_MS, canonical

LOGIN_LINK_TTL_MS = 2 * 60_000
SESSION_TTL_MS = 30 * DAY_MS
A2A_TOKEN_TTL_MS = 30 * DAY_MS
_HOST_KEY = "web_host"
_ADDRESS_KEY = "web_address"
_A2A_URL_KEY = "a2a_url"
_LOGIN_PREFIX = "web_link:"
_SESSION_PREFIX = "dashboard_session:"
_A2A_TOKEN_PREFIX = "a2a_token:"


def get_dashboard_host(home: Home, entropy: Entropy, cluster: str) -> str:
    """Return the dashboard's unique `.localhost` host name, creating it on first use.

    Args:
        home: The home that stores the name.
        entropy: The source of the name's random suffix.
        cluster: The cluster's name, used as the prefix.
    """
    host = home.state.get_text(_HOST_KEY)
    if host is None:
        label = cluster.partition(".")[0][:40]  # A DNS label has at most 63 characters.
        host = f"{label}-{canonical.encode_base32(entropy.random_bytes(7))[:10]}.localhost"
        with home.transaction():
            home.state.put(_HOST_KEY, host)
    return host


def sync_dashboard_address(home: Home, address: str | None = None) -> str | None:
    """Return the dashboard's stored host and port, after storing `address` if it is given."""
    if address is not None and home.state.get_text(_ADDRESS_KEY) != address:
        with home.transaction():
            home.state.put(_ADDRESS_KEY, address)
    return home.state.get_text(_ADDRESS_KEY)


def sync_a2a_url(home: Home, url: str | None) -> str | None:
    """Return the base URL of the server for A2A clients, after storing `url` if it is given."""
    if url is not None:
        with home.transaction():
            home.state.put(_A2A_URL_KEY, url)
    return home.state.get_text(_A2A_URL_KEY)


def issue_login_token(home: Home, clock: Clock, entropy: Entropy) -> str:
    """Create the secret for a login link, which one browser can use within two minutes."""
    return _issue_secret(home, _LOGIN_PREFIX, clock.wall_ms(), LOGIN_LINK_TTL_MS, entropy)


def redeem_login_token(home: Home, token: str, clock: Clock, entropy: Entropy) -> str | None:
    """Exchange a single-use login token for a session.

    Args:
        home: The home that stores the tokens and sessions.
        token: The token from the login link.
        clock: The clock that decides whether the token has expired.
        entropy: The source of the session secret.

    Returns:
        The session secret, or None if the token is unknown, used or expired.
    """
    now_ms = clock.wall_ms()
    key = _secret_key(_LOGIN_PREFIX, token)
    with home.transaction():
        if not now_ms < home.state.get_int(key) <= now_ms + LOGIN_LINK_TTL_MS:
            return None
        home.state.delete(key)
    return _issue_secret(home, _SESSION_PREFIX, now_ms, SESSION_TTL_MS, entropy)


def is_valid_session(home: Home, session: str, clock: Clock) -> bool:
    """Return whether a session cookie is known and has not expired."""
    return clock.wall_ms() < home.state.get_int(_secret_key(_SESSION_PREFIX, session))


def issue_a2a_token(home: Home, clock: Clock, entropy: Entropy) -> str:
    """Create the bearer token for the Agent2Agent (A2A) endpoint, and revoke the previous one."""
    with home.transaction():
        for digest in list(home.state.list_suffixes(_A2A_TOKEN_PREFIX)):
            home.state.delete(_A2A_TOKEN_PREFIX + digest)
    return _issue_secret(home, _A2A_TOKEN_PREFIX, clock.wall_ms(), A2A_TOKEN_TTL_MS, entropy)


def is_valid_a2a_token(home: Home, token: str, clock: Clock) -> bool:
    """Return whether `token` is the current, unexpired token of the Agent2Agent (A2A) endpoint."""
    return clock.wall_ms() < home.state.get_int(_secret_key(_A2A_TOKEN_PREFIX, token))


def has_a2a_token(home: Home, clock: Clock) -> bool:
    """Return whether the Agent2Agent (A2A) endpoint has an unexpired token."""
    return any(
        clock.wall_ms() < home.state.get_int(_A2A_TOKEN_PREFIX + digest)
        for digest in home.state.list_suffixes(_A2A_TOKEN_PREFIX)
    )


def _issue_secret(home: Home, prefix: str, now_ms: int, ttl_ms: int, entropy: Entropy) -> str:
    """Store the hash of a new secret, delete expired ones, and return the secret."""
    secret = canonical.encode_base32(entropy.random_bytes(20))
    with home.transaction():
        for digest in list(home.state.list_suffixes(prefix)):
            if home.state.get_int(prefix + digest) <= now_ms:
                home.state.delete(prefix + digest)
        home.state.put(_secret_key(prefix, secret), now_ms + ttl_ms)
    return secret


def _secret_key(prefix: str, secret: str) -> str:
    return prefix + sha256(secret.encode()).hexdigest()
