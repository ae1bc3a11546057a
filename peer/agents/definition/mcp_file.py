"""Convert the servers in a directory's `.mcp.json` into connections (SERVER-5).

No turn uses that file. A value that may be a credential becomes a stored secret, and `${NAME}`
stays a reference to one. It is never read from the user's environment, because the file may come
from a stranger, who would then choose both a variable and its recipient.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Iterator
from typing import Any, NamedTuple
from urllib.parse import unquote

from peer.agents.definition import paths
from peer.agents.definition.config import AgentConfig
from peer.agents.definition.declaration import AgentRequest
from peer.agents.definition.directory import read_beginning
from peer.home.secret_formats import locate_formats
from peer.home.secrets import list_credentials
from peer.home.text import one_line
from soma_protocol.errors import UsageError
from soma_protocol.records import replace

MCP_FILE = ".mcp.json"
_MAX_FILE_BYTES = 256 * 1024
_MAX_NAME_CHARS = 40
_MAX_KEY_CHARS = 60
# Any other key may be a restriction, which must not be ignored.
_KEY_TYPES = dict.fromkeys(("type", "command", "url", "description"), str) | {
    "args": list,
    "env": dict,
    "headers": dict,
}
_REFERENCE = r"\$\{(\w+)(?::-([^}]*))?\}"
_RANDOM_WORD = r"(?=[\w+=-]*\d)(?=[\w+=-]*[A-Za-z])(?:[\w+=]{16}|[0-9a-fA-F-]{32})"
_PUBLIC_HEADERS = r"(?i)accept.*|content-type|user-agent|.*-version"


class ImportedServer(NamedTuple):
    """A server of the file.

    Attributes:
        name: The name of its connection.
        table: The connection's values for `agent.toml`.
        secrets: The credentials that the file has for it, by the keys that `table` names.
        problem: The reason why it cannot be imported, with the fix, or "".
    """

    name: str
    table: dict[str, Any]
    secrets: dict[str, str]
    problem: str = ""


def read_servers(request: AgentRequest, config: AgentConfig) -> list[ImportedServer]:
    """Return the file's servers, including those that `config` has already.

    Raises:
        UsageError: The file is invalid.
    """
    text = read_beginning(request.directory, MCP_FILE, _MAX_FILE_BYTES)
    try:
        entries = json.loads(text or "{}").get("mcpServers", {}).items()
    except (ValueError, AttributeError, RecursionError) as error:
        raise UsageError(f"{MCP_FILE} is invalid or too long", "correct or delete it") from error
    taken = {key for connection in config.connections for key in connection.secret_keys}
    taken |= {name for name, _ in re.findall(_REFERENCE, text)}
    servers: dict[str, ImportedServer] = {}
    for title, entry in entries:
        name = re.sub(r"[^a-z0-9_-]+", "-", title.lower()).strip("_-")[:_MAX_NAME_CHARS]
        converter = _Converter(name, request.directory, taken)
        try:
            if not name or name in servers:
                name = one_line(f"{title!a}", _MAX_NAME_CHARS)
                raise UsageError("its name is unusable", "rename it")
            table = converter.convert(entry)
            _check_table(name, table, request, config)
            servers[name] = ImportedServer(name, table, converter.secrets)
        except UsageError as error:
            servers[name] = ImportedServer(name, {}, converter.secrets, str(error))
    return list(servers.values())


def _check_table(
    name: str, table: dict[str, Any], request: AgentRequest, config: AgentConfig
) -> None:
    from peer.agents.definition.models.connection import LocalServer, RemoteServer
    from peer.home.config.toml_model import validate_model

    model = LocalServer if isinstance(table["mcp"], list) else RemoteServer
    connection = validate_model(model, table).to_connection(name)
    if connection.mcp_command:
        paths.check_server_command(connection, request.directory)
        paths.check_unconfined_paths(request, replace(config, connections=(connection,)))


class _Converter:
    """The conversion of one server.

    Attributes:
        secrets: The credentials that it has replaced so far, by key.
    """

    def __init__(self, name: str, directory: str, taken_keys: set[str]) -> None:
        self.secrets: dict[str, str] = {}
        self._name = name
        self._taken_keys = taken_keys
        self._known = dict.fromkeys(("PWD", "CLAUDE_PROJECT_DIR"), directory)
        self._known |= {"HOME": os.path.expanduser("~"), "PATH": os.environ.get("PATH", "")}

    def convert(self, entry: Any) -> dict[str, Any]:
        """Return the table for an entry, or raise `UsageError`."""
        if not isinstance(entry, dict) or not all(_check_shape(entry)):
            raise UsageError(
                "it has an unknown key or an invalid value", "add it to agent.toml by hand"
            )
        table: dict[str, Any] = {
            "mcp": "",
            "description": entry.get("description"),
            "headers": self._convert_pairs(entry.get("headers", {}), is_header=True),
            "env": self._convert_pairs(entry.get("env", {}), is_header=False),
        }
        if "command" in entry:
            words = list(map(self._expand, [entry["command"], *entry.get("args", [])]))
            table["mcp"] = [self._hide_random_word(word) for word in words]
        else:
            table["mcp"] = self._convert_url(self._expand(entry.get("url", "")))
        return {key: value for key, value in table.items() if value or key == "mcp"}

    def _expand(self, text: str) -> str:
        """Fill in the defaults, and the variables that name places."""

        def fill(match: re.Match[str]) -> str:
            return self._known.get(match[1], match[2] or f"${{{match[1]}}}")

        return re.sub(_REFERENCE, fill, text)

    def _convert_pairs(self, pairs: dict[str, str], *, is_header: bool) -> dict[str, str]:
        converted = {}
        for name, text in zip(pairs, map(self._expand, pairs.values()), strict=True):
            match = re.fullmatch(r"(?is)((?:bearer|basic|token) +)?(.*)", text)
            assert match is not None
            is_private = is_header and not re.fullmatch(_PUBLIC_HEADERS, name)
            if match[2] and "${" not in text and (is_private or _may_be_credential(name, text)):
                converted[name] = (match[1] or "") + self._hide(name, match[2])
            else:
                converted[name] = text
        return converted

    def _convert_url(self, url: str) -> str:
        """Replace a password, and any suspicious part of the path or the query."""

        def convert_part(match: re.Match[str]) -> str:
            name, value = match["name"] or "", unquote(match["value"])
            if "${" in value or not _may_be_credential(name, value):
                return match[0]
            return match[0].removesuffix(match["value"]) + self._hide(name or "url", value)

        origin, rest = re.findall(r"(?s)^([^/]*//[^/?#]*|)(.*)", url)[0]
        origin = re.sub(
            r"(//[^:@]*:)([^$].*)(?=@)",
            lambda match: match[1] + self._hide("password", unquote(match[2])),
            origin,
        )
        return f"{origin}" + re.sub(
            r"(?:[?&](?P<name>[^=&]*)=|/)(?P<value>(?(name)[^&]|[^/?])*)", convert_part, rest
        )

    def _hide_random_word(self, word: str) -> str:
        """Replace an argument that may be a token, so that the command is refused."""
        is_random = re.fullmatch(rf"(?:.*[= ])?{_RANDOM_WORD}[\w+=-]*", word)
        return self._hide("argument", word) if is_random else word

    def _hide(self, label: str, value: str) -> str:
        """Keep a value as a secret under a new key, and return the reference to it."""
        stem = re.sub(r"[^A-Z0-9]+|^(?=\d)", "_", f"{self._name}_{label}".upper())[:_MAX_KEY_CHARS]
        key, number = stem, 1
        while key in self._taken_keys:
            number += 1
            key = f"{stem}_{number}"
        self._taken_keys.add(key)
        self.secrets[key] = value
        return f"${{{key}}}"


def _check_shape(entry: dict[str, Any]) -> Iterator[bool]:
    """Yield whether each value has its type, and only usable texts."""
    for key, value in entry.items():
        yield type(value) is _KEY_TYPES.get(key)
        texts = value.values() if isinstance(value, dict) else value
        for text in [value] if isinstance(value, str) else texts:
            yield isinstance(text, str) and not re.search("[\0\ud800-\udfff]", text)


def _may_be_credential(name: str, value: str) -> bool:
    is_random = not os.path.isabs(value) and re.search(_RANDOM_WORD, value)
    is_named = re.search(r"(?i)pass(?:w|$)|secret$|token$|key$", name) and not os.path.isabs(value)
    return bool(value) and bool(
        is_random or is_named or list_credentials(name, value) or any(locate_formats(value))
    )
