"""Dashboard authentication: a unique host name, single-use login links and session cookies.

The home stores only hashes of secrets, so reading it does not reveal a credential. Browsers send a
cookie to every port of a host, so the dashboard uses a host name that no other local program has.
None of this keeps out an agent that runs under the same account.
"""

from __future__ import annotations

from hashlib import sha256

from peer.home.clock import Clock, Entropy
from peer.home.secret_formats import TOKEN_PREFIX
from peer.home.storage import Home, state_keys
from soma_protocol import DAY_MS, canonical

LOGIN_LINK_TTL_MS = 2 * 60_000
SESSION_TTL_MS = 30 * DAY_MS


def get_dashboard_host(home: Home, entropy: Entropy, cluster: str) -> str:
    """Return the dashboard's unique `.localhost` host name, creating it on first use.

    Args:
        home: The home that stores the name.
        entropy: The source of the name's random suffix.
        cluster: The cluster's name, used as the prefix.
    """
    host = home.state.get(state_keys.WEB_HOST)
    if host is None:
        label = cluster.partition(".")[0][:40]  # A DNS label has at most 63 characters.
        host = f"{label}-{canonical.encode_base32(entropy.random_bytes(7))[:10]}.localhost"
        with home.transaction():
            home.state.put(state_keys.WEB_HOST, host)
    return host


def sync_dashboard_address(home: Home, address: str | None = None) -> str | None:
    """Return the dashboard's stored host and port, after storing `address` if it is given."""
    if address is not None and home.state.get(state_keys.WEB_ADDRESS) != address:
        with home.transaction():
            home.state.put(state_keys.WEB_ADDRESS, address)
    return home.state.get(state_keys.WEB_ADDRESS)


def issue_login_token(home: Home, clock: Clock, entropy: Entropy) -> str:
    """Create the secret for a login link, which one browser can use within two minutes."""
    return issue_secret(home, state_keys.WEB_LOGIN, clock.wall_ms(), LOGIN_LINK_TTL_MS, entropy)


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
    key = get_secret_key(state_keys.WEB_LOGIN, token)
    with home.transaction():
        if not now_ms < home.state.get(key) <= now_ms + LOGIN_LINK_TTL_MS:
            return None
        home.state.delete(key)
    return issue_secret(home, state_keys.WEB_SESSION, now_ms, SESSION_TTL_MS, entropy)


def is_valid_session(home: Home, session: str, clock: Clock) -> bool:
    """Return whether a session cookie is known and has not expired."""
    return clock.wall_ms() < home.state.get(get_secret_key(state_keys.WEB_SESSION, session))


def revoke_session(home: Home, session: str) -> None:
    """End a session, so that no copy of its cookie is accepted."""
    with home.transaction():
        home.state.delete(get_secret_key(state_keys.WEB_SESSION, session))


def issue_secret(
    home: Home,
    family: state_keys.KeyFamily[state_keys.IntKey],
    now_ms: int,
    ttl_ms: int,
    entropy: Entropy,
) -> str:
    """Store the hash of a new secret, delete expired ones, and return the secret."""
    secret = TOKEN_PREFIX + canonical.encode_base32(entropy.random_bytes(20))
    with home.transaction():
        for digest in list(home.state.list_suffixes(family)):
            if home.state.get(family[digest]) <= now_ms:
                home.state.delete(family[digest])
        home.state.put(get_secret_key(family, secret), now_ms + ttl_ms)
    return secret


def get_secret_key(
    family: state_keys.KeyFamily[state_keys.IntKey], secret: str
) -> state_keys.IntKey:
    """Return the key that stores a secret's expiry time. It has only the secret's hash."""
    return family[sha256(secret.encode()).hexdigest()]
