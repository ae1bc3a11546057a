"""Start or load an ACP session, and select its model."""

from __future__ import annotations

import re
from collections.abc import Sequence

from peer.engines.acp.connection import Connection, RpcError
from peer.engines.acp.failures import describe_request_error
from peer.engines.acp.job import SERVER_NAME, Job
from peer.engines.json_fields import Json, get_field, get_text, list_objects
from peer.home.version import VERSION
from soma_protocol.errors import UsageError

# The ID is stored, and is later passed to the agent's own interface as an argument.
_SESSION_ID = re.compile(r"(?!.*\.\.)\w[\w.:-]{0,199}", re.ASCII)
PROTOCOL_VERSION = 1
_MAX_MODEL_CHARS = 200


async def initialize_agent(connection: Connection) -> object:
    """Agree on the protocol's version, and return the agent's description of itself.

    Raises:
        UsageError: The agent speaks another version.
    """
    capabilities = {"fs": {"readTextFile": False, "writeTextFile": False}, "terminal": False}
    request = {
        "protocolVersion": PROTOCOL_VERSION,
        "clientCapabilities": capabilities,
        "clientInfo": {"name": SERVER_NAME, "version": VERSION},
    }
    response = await connection.send_request("initialize", request)
    if get_field(response, "protocolVersion") != PROTOCOL_VERSION:
        raise UsageError(
            f"the agent does not speak version {PROTOCOL_VERSION} of the Agent Client Protocol; "
            "install a version of it that does"
        )
    return response


async def open_session(
    connection: Connection, job: Job, server: Sequence[str], agent: object
) -> tuple[str, object] | None:
    """Load the job's session, or start one if it names none.

    Args:
        connection: The connection to the agent.
        job: The job.
        server: The command with which the agent reaches the task's tools.
        agent: The result of `initialize_agent`.

    Returns:
        The session's ID and the agent's response, or None if the session cannot be loaded.

    Raises:
        UsageError: The agent returned an ID that is not safe to store.
    """
    variables = {} if job.is_sandboxed else job.server_environment
    tools = {
        "name": SERVER_NAME,
        "command": server[0],
        "args": list(server[1:]),
        "env": [{"name": name, "value": value} for name, value in variables.items()],
    }
    request = {"cwd": job.folder, "mcpServers": [tools]}
    if not job.session:
        response = await connection.send_request("session/new", request)
        session = get_text(response, "sessionId")
        if not _SESSION_ID.fullmatch(session):
            raise UsageError(f"the agent returned the invalid session ID {session[:40]!r}")
        return session, response
    if get_field(agent, "agentCapabilities", "loadSession"):
        method = "session/load"
    elif get_field(agent, "agentCapabilities", "sessionCapabilities", "resume") is not None:
        method = "session/resume"
    else:
        return None
    try:
        response = await connection.send_request(method, request | {"sessionId": job.session})
    except RpcError as error:
        # The session may still exist after a login or a usage limit.
        kind = describe_request_error(error.code, str(error), None).error_kind
        if kind in ("login", "usage_limit"):
            raise
        return None
    return job.session, response


async def select_model(connection: Connection, session: str, response: object, model: str) -> str:
    """Select a model unless it is empty or already in use, and return the session's model.

    Args:
        connection: The connection to the agent.
        session: The session's ID.
        response: The agent's response to the start of the session, which lists its models.
        model: The model that the task asks for.

    Raises:
        UsageError: The agent does not accept the model.
    """
    options = list_objects(response, "configOptions")
    option = next((option for option in options if option.get("category") == "model"), None)
    current = get_text(option, "currentValue") or get_text(response, "models", "currentModelId")
    if model in ("", current):
        return current[:_MAX_MODEL_CHARS]
    request: Json = {"sessionId": session}
    if option is not None:
        method = "session/set_config_option"
        request |= {"configId": get_text(option, "id"), "value": model}
    elif get_field(response, "models"):  # The protocol's earlier form, which Gemini CLI uses.
        method = "session/set_model"
        request |= {"modelId": model}
    else:
        raise UsageError(
            f"the agent offers no choice of model, so it cannot use {model}; name no model, or "
            "select it in the agent's own settings"
        )
    try:
        await connection.send_request(method, request)
    except RpcError as error:
        raise UsageError(
            f"the agent cannot use the model {model} ({error}); name another"
        ) from error
    return model
