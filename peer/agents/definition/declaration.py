"""The declaration of a key of `agent.toml`, and the request that its functions get."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

from peer.agents.definition.config import AgentConfig
from peer.home.local_peer import LocalPeer

NO_GRANTS = "none"  # As the only value of a repeatable option, it withdraws the earlier ones.


class AgentRequest(NamedTuple):
    """One use of `peer agent add`.

    Attributes:
        host: The peer that hosts the agent.
        name: The agent's name.
        directory: Its directory, as an absolute path without links. It need not exist.
        previous: Its configuration so far, or None if it is new.
        options: The values of the options that were given, by the names of their keys.
    """

    host: LocalPeer
    name: str
    directory: str
    previous: AgentConfig | None
    options: Mapping[str, Any]

    def changes(self, config: AgentConfig, key: str, field: str) -> bool:
        """Return whether a key is given as an option, or its field gets a new value."""
        if key in self.options or self.previous is None:
            return True
        return bool(getattr(self.previous, field) != getattr(config, field))


def _keep(value: Any, request: AgentRequest) -> Any:
    return value


class AgentKey(NamedTuple):
    """A top-level key of `agent.toml`. The parameter of its option has the same name.

    Each function gets a value and the request, and raises `UsageError` if the value is invalid.

    Attributes:
        name: The key.
        field: The field of `AgentConfig` that it sets.
        annotation: The type of its value, for pydantic.
        example: A valid value in TOML, for error messages.
        parse: Converts the file's value to that of the field.
        dump: Converts the field's value to that of the file.
        convert_option: Converts the option's value to that of the file. An empty list removes the
            key.
        check: Checks the field's value against this machine. It is called only for a new value, so
            that a budget can be raised while an engine or a folder is missing.
        is_runner: Whether it chooses the runner, and so excludes the other keys that do.
    """

    name: str
    field: str
    annotation: Any
    example: str
    parse: Callable[[Any, AgentRequest], Any] = _keep
    dump: Callable[[Any, AgentRequest], Any] = _keep
    convert_option: Callable[[Any, AgentRequest], Any] = _keep
    check: Callable[[Any, AgentRequest], object] = _keep
    is_runner: bool = False


def parse_grants(values: Sequence[str]) -> list[str]:
    """Return the distinct values of a repeatable option, which `none` empties."""
    return [] if list(values) == [NO_GRANTS] else list(dict.fromkeys(values))
