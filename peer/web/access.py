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
from protocol import DAY_MS, canonical

LINK_MS, SESSION_MS = 2 * 60_000, 30 * DAY_MS
A2A_TOKEN_MS = 30 * DAY_MS
_HOST, _ADDRESS = "web_host", "web_address"
_LINK = "web_link:"
# Earlier versions also gave A2A clients sessions, under "web_session:". Those must stay invalid.
_SESSION = "dashboard_session:"
_A2A_TOKEN = "a2a_token:"


def own_host(home: Home, entropy: Entropy, cluster: str) -> str:
    """The name under which browsers find the pages, the same every time."""
    host = home.state.text(_HOST)
    if host is None:
        word = cluster.partition(".")[0][:40]  # a label of a name has 63 characters at most
        host = f"{word}-{canonical.b32(entropy.draw(7))[:10]}.localhost"
        with home.transaction():
            home.state.put(_HOST, host)
    return host


def own_address(home: Home, address: str | None = None) -> str | None:
    """Where the pages are served; with `address` they are from now on."""
    if address is not None and home.state.text(_ADDRESS) != address:
        with home.transaction():
            home.state.put(_ADDRESS, address)
    return home.state.text(_ADDRESS)


def new_link(home: Home, clock: Clock, entropy: Entropy) -> str:
    """A word that lets one browser in, within two minutes."""
    return _new(home, _LINK, clock.wall_ms(), LINK_MS, entropy)


def enter(home: Home, link: str, clock: Clock, entropy: Entropy) -> str | None:
    """The session of whoever has a link that still counts; it counts no more from now on."""
    now, name = clock.wall_ms(), _name(_LINK, link)
    with home.transaction():
        if not now < home.state.number(name) <= now + LINK_MS:
            return None
        home.state.forget(name)
    return _new(home, _SESSION, now, SESSION_MS, entropy)


def is_known(home: Home, session: str, clock: Clock) -> bool:
    """Whether a cookie is that of a session."""
    return clock.wall_ms() < home.state.number(_name(_SESSION, session))


def issue_a2a_token(home: Home, clock: Clock, entropy: Entropy) -> str:
    """Create the bearer token for the A2A endpoint, and revoke the previous one."""
    with home.transaction():
        for digest in list(home.state.flags(_A2A_TOKEN)):
            home.state.forget(_A2A_TOKEN + digest)
    return _new(home, _A2A_TOKEN, clock.wall_ms(), A2A_TOKEN_MS, entropy)


def is_valid_a2a_token(home: Home, token: str, clock: Clock) -> bool:
    """Return whether `token` is the current A2A token and has not expired."""
    return clock.wall_ms() < home.state.number(_name(_A2A_TOKEN, token))


def _new(home: Home, kind: str, now: int, ms: int, entropy: Entropy) -> str:
    secret = canonical.b32(entropy.draw(20))
    with home.transaction():
        for one in list(home.state.flags(kind)):
            if home.state.number(kind + one) <= now:
                home.state.forget(kind + one)
        home.state.put(_name(kind, secret), now + ms)
    return secret


def _name(kind: str, secret: str) -> str:
    return kind + sha256(secret.encode()).hexdigest()
