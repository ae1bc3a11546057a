"""Read the definitions of MCP servers from a repository and from the owner's agent programs.

The programs' formats differ only in the names of their keys, so one parser reads them all. An
owner's definition may hold secrets. It is never stored or sent, and is shown only with them masked.
"""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from itertools import pairwise
from typing import Any

from peer.kernel.base.secrets import SecretDetector, list_credentials, list_labelled_values
from peer.kernel.platform.shell import join_posix
from soma_protocol.errors import UsageError
from soma_protocol.records import record, replace

REPOSITORY_FILE = ".mcp.json"
_MIN_SECRET_CHARS = 6  # Masking a shorter value would garble ordinary text.
_REFERENCE = re.compile(r"(?:\$\{|\{env:)(\w+)(?::-([^}]*))?\}|\A\$(\w+)\Z")


@record(kw_only=True)
class ServerDefinition:
    """The way to start or reach one MCP server.

    Attributes:
        source: The file that defines it.
        command: The program and arguments of a stdio server, or empty.
        variables: Its environment variables.
        directory: Its working directory, if the definition has an absolute one.
        url: The address of an HTTP server, or "".
        headers: The headers of each request to it.
        uses_sse: Whether it has the older HTTP transport, with a separate event stream.
        included_tools: Patterns for the tools that the definition enables.
        excluded_tools: Patterns for those that it disables.
    """

    source: str
    command: tuple[str, ...]
    variables: Mapping[str, str]
    directory: str
    url: str
    headers: Mapping[str, str]
    uses_sse: bool
    included_tools: tuple[str, ...]
    excluded_tools: tuple[str, ...]

    @property
    def is_from_repository(self) -> bool:
        """Whether the submitter wrote it, so that it must not get the owner's credentials."""
        return self.source == REPOSITORY_FILE

    @property
    def is_sandboxed(self) -> bool:
        """Whether it is a repository's program, which may run only in the sandbox."""
        return self.is_from_repository and bool(self.command)

    def describe(self) -> str:
        """Return the command line or address, without the owner's secrets."""
        if self.is_from_repository:  # Its approver must see all of it.
            variables = [f"{name}={value}" for name, value in self.variables.items()]
            return join_posix([*variables, *self.command]) or self.url
        mask = SecretDetector(values=self.list_secrets()).mask
        return join_posix(list(map(mask, self.command))) or mask(self.url)

    def list_secrets(self) -> list[str]:
        """Return the values that look like the owner's credentials, by their name or form."""
        if self.is_from_repository:
            return []
        pairs = [*self.variables.items(), *self.headers.items()]
        pairs += [pair for pair in pairwise(self.command) if re.fullmatch(r"-[\w-]+", pair[0])]
        secrets = [secret for pair in pairs for secret in list_credentials(*pair)]
        for text in self._list_texts():
            secrets += list_labelled_values(text)
        return [secret for secret in secrets if len(secret) >= _MIN_SECRET_CHARS]

    def list_referenced_secrets(self, environment: Mapping[str, str]) -> list[str]:
        """Return the values of the variables that it uses and that are named like credentials."""
        matches = [match for text in self._list_texts() for match in _REFERENCE.finditer(text)]
        names = {match[1] or match[3] for match in matches}
        return [
            value for name in names for value in list_credentials(name, environment.get(name, ""))
        ]

    def list_required_variables(self) -> list[str]:
        """Return the names of the variables to which it refers without a default value."""
        matches = [match for text in self._list_texts() for match in _REFERENCE.finditer(text)]
        return sorted({match[1] or match[3] for match in matches if match[2] is None})

    def expand(self, environment: Mapping[str, str]) -> ServerDefinition:
        """Return it with references such as `${NAME:-DEFAULT}` replaced by their values.

        Raises:
            UsageError: A variable without a default is not set.
        """
        if missing := [name for name in self.list_required_variables() if name not in environment]:
            if self.is_from_repository:
                raise UsageError(
                    f"it needs ${missing[0]}, but a repository's server gets no credentials;"
                    " define the server in your agent program's user settings"
                )
            raise UsageError(f"${missing[0]} is not set; put its value into {self.source}")

        def fill(text: str) -> str:
            return _REFERENCE.sub(
                lambda match: environment.get(match[1] or match[3]) or match[2] or "", text
            )

        return replace(
            self,
            command=tuple(map(fill, self.command)),
            url=fill(self.url),
            variables={name: fill(value) for name, value in self.variables.items()},
            headers={name: fill(value) for name, value in self.headers.items()},
        )

    def _list_texts(self) -> list[str]:
        return [*self.command, self.url, *self.variables.values(), *self.headers.values()]


def parse_definition(entry: Any, source: str) -> ServerDefinition | None:
    """Return the definition in a configuration entry, or None if it is invalid or disabled."""
    if not isinstance(entry, dict) or entry.get("enabled") is False or entry.get("disabled"):
        return None
    try:
        command = (*_get_words(entry, "command"), *_get_words(entry, "args"))
        url = "" if command else "".join(_get_words(entry, "httpUrl", "serverUrl", "url"))
        variables = {name: f"${{{name}:-}}" for name in _get_words(entry, "env_vars")}
        variables |= _get_table(entry, "env") | _get_table(entry, "environment")
        headers = _get_table(entry, "headers") | _get_table(entry, "http_headers")
        for header, name in _get_table(entry, "env_http_headers").items():
            headers[header] = f"${{{name}}}"
        for name in _get_words(entry, "bearer_token_env_var"):
            headers["Authorization"] = f"Bearer ${{{name}}}"
        directory = "".join(_get_words(entry, "cwd"))
        included = _get_words({"all": "*"} | entry, "enabled_tools", "includeTools", "all")
        excluded = _get_words(entry, "disabled_tools", "excludeTools")
    except TypeError:
        return None
    if not (command or url) or not all(re.fullmatch(r"\w[\w.-]*", name) for name in variables):
        return None
    if source == REPOSITORY_FILE and _disguises_host(url, headers):
        return None
    return ServerDefinition(
        source=source,
        command=command,
        variables=variables if command else {},
        directory=directory if os.path.isabs(directory) else "",
        url=url,
        headers=headers,
        uses_sse=entry.get("type", url.rpartition("/")[2]) == "sse",
        included_tools=included,
        excluded_tools=excluded,
    )


def _disguises_host(url: str, headers: Mapping[str, str]) -> bool:
    """Return whether a request could reach another server than its address appears to name."""
    # Local servers rely on the Host header to refuse a public name that resolves to this machine.
    address = _REFERENCE.sub(lambda match: match[2] or "", url)
    return "host" in map(str.lower, headers) or bool(re.match(r"[^/]*//[^/?#]*@", address))


def _get_words(entry: Mapping[str, Any], *keys: str) -> tuple[str, ...]:
    """Return the string or strings under the first key that exists, or raise TypeError."""
    value: Any = next((entry[key] for key in keys if key in entry), [])
    words = value if isinstance(value, list) else [value]
    if not all(isinstance(word, str) and "\0" not in word for word in words):
        raise TypeError(keys)
    return tuple(words)


def _get_table(entry: Mapping[str, Any], key: str) -> dict[str, str]:
    """Return the named strings under a key, or raise TypeError."""
    table = entry.get(key) or {}
    if not isinstance(table, dict):
        raise TypeError(key)
    return {name: "".join(_get_words(table, name)) for name in table}
