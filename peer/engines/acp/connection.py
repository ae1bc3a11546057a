"""The SDK's JSON-RPC connection to an agent.

This is the only module that imports the SDK. It does so late, while the agent starts.
"""

from __future__ import annotations

import sys
from collections.abc import Awaitable, Callable
from importlib.util import find_spec, module_from_spec

from peer.engines.acp.agent_process import AgentProcess
from peer.engines.json_fields import Json

METHOD_NOT_FOUND = -32601


class RpcError(Exception):
    """A JSON-RPC error, from the agent or for it."""

    def __init__(self, code: int, message: str, data: object = None) -> None:
        super().__init__(message)
        self.code = code
        self.data = data


class Connection:
    """Sends requests to an agent. Its methods raise `ConnectionError` once the agent is gone."""

    def __init__(
        self, handler: Callable[[str, object, bool], Awaitable[object]], process: AgentProcess
    ) -> None:
        """Pass each message to `handler`, as its method, parameters and notification flag."""
        # The package's `__init__` builds hundreds of pydantic models, which takes more than a
        # second. The connection needs none of them, so the package is registered without running.
        if spec := find_spec("acp"):
            sys.modules.setdefault("acp", module_from_spec(spec))
        import acp.connection
        import acp.exceptions

        async def handle_message(method: str, params: object, is_notification: bool) -> object:
            try:
                return await handler(method, params, is_notification)
            except RpcError as error:
                raise acp.exceptions.RequestError(error.code, str(error), error.data) from error

        self._request_error = acp.exceptions.RequestError
        self._connection = acp.connection.Connection(handle_message, process)

    async def send_request(self, method: str, params: object) -> object:
        """Return the agent's result for a request.

        Raises:
            RpcError: The agent answered with an error.
        """
        try:
            return await self._connection.send_request(method, params)
        except self._request_error as error:
            raise RpcError(error.code, str(error), error.data) from error

    async def send_notification(self, method: str, params: Json) -> None:
        """Send a message that has no answer."""
        await self._connection.send_notification(method, params)

    async def close(self) -> None:
        """Fail the open requests, and stop reading."""
        await self._connection.close()
