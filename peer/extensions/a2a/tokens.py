"""The bearer token of the A2A server, of which the home stores only the hash.

It is stored under its own prefix, so it is never accepted as a login link or a dashboard session,
and neither of those is accepted as a token.
"""

from __future__ import annotations

from peer.extensions.a2a.state_keys import A2A_TOKEN, A2A_URL
from peer.home.clock import Clock, Entropy
from peer.home.storage import Home
from peer.interfaces.web.auth import get_secret_key, issue_secret
from soma_protocol import DAY_MS

A2A_TOKEN_TTL_MS = 30 * DAY_MS


def sync_a2a_url(home: Home, url: str | None) -> str | None:
    """Return the base URL of the server for A2A clients, after storing `url` if it is given."""
    if url is not None:
        with home.transaction():
            home.state.put(A2A_URL, url)
    return home.state.get(A2A_URL)


def issue_a2a_token(home: Home, clock: Clock, entropy: Entropy) -> str:
    """Create the bearer token for the Agent2Agent (A2A) endpoint, and revoke the previous one."""
    with home.transaction():
        for digest in list(home.state.list_suffixes(A2A_TOKEN)):
            home.state.delete(A2A_TOKEN[digest])
    return issue_secret(home, A2A_TOKEN, clock.wall_ms(), A2A_TOKEN_TTL_MS, entropy)


def is_valid_a2a_token(home: Home, token: str, clock: Clock) -> bool:
    """Return whether `token` is the current, unexpired token of the Agent2Agent (A2A) endpoint."""
    return clock.wall_ms() < home.state.get(get_secret_key(A2A_TOKEN, token))


def has_a2a_token(home: Home, clock: Clock) -> bool:
    """Return whether the Agent2Agent (A2A) endpoint has an unexpired token."""
    return any(
        clock.wall_ms() < home.state.get(A2A_TOKEN[digest])
        for digest in home.state.list_suffixes(A2A_TOKEN)
    )
