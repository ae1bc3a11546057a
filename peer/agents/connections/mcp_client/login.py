"""Let the owner log in to a remote MCP server, in a browser on this machine or on any other.

The SDK listens on a loopback port for the browser's redirect, and checks it. A browser elsewhere
cannot reach that port, so the owner pastes its address, and this module makes the request.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress

import httpx2
from mcp.client.oauth import (
    Challenge,
    OAuthError,
    PreRegistrationRequiredError,
    authorize_in_browser,
)

from peer.agents.connections.mcp_client.oauth import open_login
from peer.agents.connections.transport import LoginPrompt
from peer.agents.definition.config import Connection
from peer.home.local_peer import LocalPeer
from peer.home.text import one_line
from soma_protocol.errors import SomaError

_TIMEOUT_S = 600
_POLL_INTERVAL_S = 0.1
_MAX_REASON_CHARS = 200


def run_login(
    agent: LocalPeer, connection: Connection, challenge: Challenge | None, prompt: LoginPrompt
) -> None:
    """Obtain and store new tokens. A failure leaves any earlier ones in place.

    Args:
        agent: The agent.
        connection: A connection that `may_log_in`.
        challenge: The server's last demand for a login, if any.
        prompt: The way to the owner.

    Raises:
        SomaError: The owner has declined or not finished, or the server offers no usable login.
    """

    async def guide_owner(start_url: str) -> None:
        async with httpx2.AsyncClient(trust_env=False, timeout=_TIMEOUT_S) as client:
            prompt.show_url(connection.name, (await client.get(start_url)).headers["Location"])
            while True:
                await asyncio.sleep(_POLL_INTERVAL_S)
                address = prompt.poll_address()
                if address and not await _pass_on(client, start_url, address):
                    prompt.reject_address()

    login = open_login(agent, connection)
    try:
        asyncio.run(
            authorize_in_browser(login, challenge, open_url=guide_owner, timeout=_TIMEOUT_S)
        )
    except PreRegistrationRequiredError as error:
        raise SomaError(
            f"{connection.name} accepts logins only from programs that it knows",
            "create a token there, and name it in the connection's `headers`",
        ) from error
    except OAuthError as error:
        raise SomaError(
            f"the login to {connection.name} failed ({one_line(str(error), _MAX_REASON_CHARS)})",
            f"try again with `peer agent secret {agent.name} {connection.name}`",
        ) from error


async def _pass_on(client: httpx2.AsyncClient, start_url: str, address: str) -> bool:
    """Request a pasted address from the listener, whatever its host, and return if it fits."""
    with suppress(httpx2.InvalidURL, httpx2.HTTPError):
        target = httpx2.URL(address if "://" in address else f"http://{address}").raw_path
        return (await client.get(httpx2.URL(start_url).copy_with(raw_path=target))).is_success
    return False
