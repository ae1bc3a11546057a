"""Keep the owner's login to a remote MCP server, with the OAuth client of the MCP SDK.

The owner logs in once. Afterwards any process refreshes the tokens without interaction, and the
SDK's store lets only one do so at a time. That store is encrypted with one of the agent's secrets.
The current tokens are also secrets of their own, so that they are masked in every reply.
"""

from __future__ import annotations

import os

from mcp.client.oauth import (
    Challenge,
    FileOAuthStore,
    OAuthApp,
    StoredTokens,
    StoreKey,
    UserAuth,
)

from peer.agents.connections.secrets import get_login_key, load_secret, save_secret
from peer.agents.connections.transport import LoginRequiredError
from peer.agents.definition.config import Connection
from peer.home.local_peer import LocalPeer

_STORE_FOLDER = "logins"  # In the agent's identity directory.
_KEY_BYTES = 32


class LoginDemandError(LoginRequiredError):
    """A server's demand for a login.

    Attributes:
        challenge: Its details, which may name the authorization server and scopes.
    """

    challenge: Challenge | None = None


class _LoginStore:
    """The SDK's `OAuthStore` for one connection. It is empty until a login has begun."""

    def __init__(self, agent: LocalPeer, name: str) -> None:
        assert agent.folder is not None
        self._agent = agent
        self._secret = get_login_key(name)
        self._directory = os.path.join(agent.folder, _STORE_FOLDER, name)

    async def get(self, key: StoreKey, /) -> str | None:
        """Return a value, or None."""
        if not (password := load_secret(self._agent, self._secret)):
            return None
        value = await FileOAuthStore(self._directory, encryption_key=password).get(key)
        self._mask_tokens(key, value)  # A kill may have come between storing and masking them.
        return value

    async def compare_and_set(
        self, key: StoreKey, expected: str | None, value: str | None, ttl: int | None, /
    ) -> bool:
        """Replace a value unless another process has, and return whether that worked."""
        if not (password := load_secret(self._agent, self._secret)):
            password = self._agent.entropy.random_bytes(_KEY_BYTES).hex()
            save_secret(self._agent, self._secret, password)
        store = FileOAuthStore(self._directory, encryption_key=password)
        if is_stored := await store.compare_and_set(key, expected, value, ttl):
            self._mask_tokens(key, value)
        return is_stored

    def _mask_tokens(self, key: StoreKey, value: str | None) -> None:
        if key.kind != "tokens" or not value:
            return
        if tokens := StoredTokens.model_validate_json(value).tokens:
            for kind, token in (("access", tokens.access_token), ("refresh", tokens.refresh_token)):
                if token and load_secret(self._agent, f"{self._secret}:{kind}") != token:
                    save_secret(self._agent, f"{self._secret}:{kind}", token)


def open_login(agent: LocalPeer, connection: Connection) -> UserAuth:
    """Return the object that adds and refreshes a connection's token. It never asks anyone."""
    app = OAuthApp("peer", store=_LoginStore(agent, connection.name))
    return app.auth(connection.mcp_url, user_id=agent.name)
