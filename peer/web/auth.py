"""Who may open the pages: an address of their own, links that count once, and cookies.

Rules: the home keeps hashes, so nobody who reads it gets in. A browser sends a cookie to every port
of a name; so that no other program on this machine is sent ours, the name is one that no other
program has. What an agent can read with this account, it can also enter: nothing here keeps it out.

An A2A token is a separate credential. It is stored under its own prefix, so it is never accepted
as a link or a dashboard session, and neither of those is accepted as a token.
"""

from __future__ import annotations

from hashlib import sha256

from peer.core.clock import Clock, Entropy
from peer.storage import Home
from soma_protocol import DAY_MS, canonical

LOGIN_LINK_TTL_MS = 2 * 60_000
SESSION_TTL_MS = 30 * DAY_MS
A2A_TOKEN_TTL_MS = 30 * DAY_MS
_HOST = "web_host"
_ADDRESS = "web_address"
_LINK = "web_link:"
# Earlier versions also gave A2A clients sessions, under "web_session:". Those must stay invalid.
_SESSION = "dashboard_session:"
_A2A_TOKEN = "a2a_token:"


def get_dashboard_host(home: Home, entropy: Entropy, cluster: str) -> str:
    """The name under which browsers find the pages, the same every time."""
    host = home.state.get_text(_HOST)
    if host is None:
        word = cluster.partition(".")[0][:40]  # a label of a name has 63 characters at most
        host = f"{word}-{canonical.encode_base32(entropy.random_bytes(7))[:10]}.localhost"
        with home.transaction():
            home.state.put(_HOST, host)
    return host


def sync_dashboard_address(home: Home, address: str | None = None) -> str | None:
    """Where the pages are served; with `address` they are from now on."""
    if address is not None and home.state.get_text(_ADDRESS) != address:
        with home.transaction():
            home.state.put(_ADDRESS, address)
    return home.state.get_text(_ADDRESS)


def issue_login_token(home: Home, clock: Clock, entropy: Entropy) -> str:
    """A word that lets one browser in, within two minutes."""
    return _issue_secret(home, _LINK, clock.wall_ms(), LOGIN_LINK_TTL_MS, entropy)


def redeem_login_token(home: Home, token: str, clock: Clock, entropy: Entropy) -> str | None:
    """The session of whoever has a link that still counts; it counts no more from now on."""
    now = clock.wall_ms()
    name = _secret_key(_LINK, token)
    with home.transaction():
        if not now < home.state.get_int(name) <= now + LOGIN_LINK_TTL_MS:
            return None
        home.state.delete(name)
    return _issue_secret(home, _SESSION, now, SESSION_TTL_MS, entropy)


def is_valid_session(home: Home, session: str, clock: Clock) -> bool:
    """Whether a cookie is that of a session."""
    return clock.wall_ms() < home.state.get_int(_secret_key(_SESSION, session))


def issue_a2a_token(home: Home, clock: Clock, entropy: Entropy) -> str:
    """Create the bearer token for the A2A endpoint, and revoke the previous one."""
    with home.transaction():
        for digest in list(home.state.list_suffixes(_A2A_TOKEN)):
            home.state.delete(_A2A_TOKEN + digest)
    return _issue_secret(home, _A2A_TOKEN, clock.wall_ms(), A2A_TOKEN_TTL_MS, entropy)


def is_valid_a2a_token(home: Home, token: str, clock: Clock) -> bool:
    """Return whether `token` is the current A2A token and has not expired."""
    return clock.wall_ms() < home.state.get_int(_secret_key(_A2A_TOKEN, token))


def _issue_secret(home: Home, prefix: str, now_ms: int, ttl_ms: int, entropy: Entropy) -> str:
    secret = canonical.encode_base32(entropy.random_bytes(20))
    with home.transaction():
        for one in list(home.state.list_suffixes(prefix)):
            if home.state.get_int(prefix + one) <= now_ms:
                home.state.delete(prefix + one)
        home.state.put(_secret_key(prefix, secret), now_ms + ttl_ms)
    return secret


def _secret_key(prefix: str, secret: str) -> str:
    return prefix + sha256(secret.encode()).hexdigest()
