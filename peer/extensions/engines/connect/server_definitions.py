"""Read the definition of an MCP server in an agent's `.mcp.json`.

The agent can read that file, so a definition gets none of the owner's credentials.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

from soma_protocol.errors import UsageError
from soma_protocol.records import record, replace

REPOSITORY_FILE = ".mcp.json"
# Any other key may be a restriction, which must not be ignored.
SERVER_KEYS = ("type", "command", "args", "env", "url", "headers", "description")
_REFERENCE = re.compile(r"\$\{(\w+)(?::-([^}]*))?\}")


@record
class ServerDefinition:
    """The way to start or reach one MCP server.

    Attributes:
        command: The program and arguments of a stdio server, or empty.
        variables: Its environment variables.
        url: The address of an HTTP server, or "".
        headers: The headers of each request to it.
        uses_sse: Whether it has the older HTTP transport, with a separate event stream.
    """

    command: tuple[str, ...]
    variables: Mapping[str, str]
    url: str
    headers: Mapping[str, str]
    uses_sse: bool

    def expand(self, environment: Mapping[str, str]) -> ServerDefinition:
        """Return it with references such as `${NAME:-DEFAULT}` replaced by their values.

        Raises:
            UsageError: A variable without a default is not set.
        """

        def fill(match: re.Match[str]) -> str:
            if match[1] not in environment and match[2] is None:
                raise UsageError(
                    f"an MCP server needs ${match[1]}, but gets none of your variables",
                    f"put the value into {REPOSITORY_FILE}, where the agent can read it",
                )
            return environment.get(match[1]) or match[2] or ""

        return replace(
            self,
            command=tuple(_REFERENCE.sub(fill, word) for word in self.command),
            url=_REFERENCE.sub(fill, self.url),
            variables={name: _REFERENCE.sub(fill, text) for name, text in self.variables.items()},
            headers={name: _REFERENCE.sub(fill, text) for name, text in self.headers.items()},
        )


def parse_definition(entry: Any) -> ServerDefinition | None:
    """Return the definition in an entry, or None if it is invalid or has an unknown key."""
    if not isinstance(entry, dict) or entry.keys() - SERVER_KEYS:
        return None
    arguments, variables, headers = (
        entry.get("args", []),
        entry.get("env", {}),
        entry.get("headers", {}),
    )
    if (type(arguments), type(variables), type(headers)) != (list, dict, dict):
        return None
    command = (entry["command"], *arguments) if entry.get("command") else ()
    url = "" if command else entry.get("url", "")
    texts = (*command, url, *variables.values(), *headers.values())
    if (
        not (command or url)
        or not all(isinstance(text, str) and "\0" not in text for text in texts)
        or not all(re.fullmatch(r"\w[\w.-]*", name) for name in variables)
        or _disguises_host(url, headers)
    ):
        return None
    return ServerDefinition(command, variables, url, headers, entry.get("type") == "sse")


def _disguises_host(url: str, headers: Mapping[str, str]) -> bool:
    """Return whether a request could reach another server than its address appears to name."""
    # Local servers rely on the Host header to refuse a public name that resolves to this machine.
    address = _REFERENCE.sub(lambda match: match[2] or "", url)
    return "host" in map(str.lower, headers) or bool(re.match(r"[^/]*//[^/?#]*@", address))
