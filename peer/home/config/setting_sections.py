"""Declare settings, and the sections of `settings.toml` that contain them."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import field
from typing import Any

from peer.home.config.setting_checks import check_required_command, is_custom_name, one_of
from soma_protocol.records import declared_defaults

SettingValue = str | int


def define_setting(
    default: SettingValue,
    description: str,
    check: Callable[[Any], None] | None = None,
    *,
    is_secret: bool = False,
) -> Any:
    """Declare one setting as a field of a section's class.

    Args:
        default: The default value, which also determines the type.
        description: The help text that `peer config show` prints.
        check: A function that raises ValueError for an invalid value.
        is_secret: Whether the value is never shown or passed to another program.
    """
    metadata = {"description": description, "check": check, "is_secret": is_secret}
    return field(default=default, metadata=metadata)


def define_switch(default: str, description: str) -> Any:
    """Declare a setting whose value is `yes` or `no`."""
    return define_setting(default, description, one_of("yes", "no"))


class Section[T]:
    """A section of `settings.toml`, whose values are read as `T`.

    Attributes:
        name: The name in the section's header.
        definitions: The dataclass field of each setting with a fixed key.
        hosted_values: The values that apply to a hosted agent, whatever is configured.
        has_subtables: Whether the keys are grouped under headers such as `[NAME.TABLE]`.
    """

    has_subtables = False

    def __init__(
        self,
        name: str,
        values_type: Callable[..., T],
        hosted_values: Mapping[str, SettingValue] | None = None,
    ) -> None:
        """Create a section from a record of `define_setting` fields, or `dict` for free keys."""
        self.name = name
        self.definitions = {} if values_type is dict else declared_defaults(values_type)
        self.hosted_values = dict(hosted_values or {})
        self._values_type = values_type

    def find_definition(self, key: str) -> Any | None:
        """Return the dataclass field that defines a key, or None if the key is invalid."""
        return self.definitions.get(key)

    def suggest_key(self, key: str) -> str | None:
        """Return the remedy for an invalid key, or None to suggest the most similar setting."""
        return None

    def build(self, values: Mapping[str, SettingValue]) -> T:
        """Return the section with the given values by key, and the defaults of all others."""
        return self._values_type(**values)


class CommandSection(Section[Mapping[str, str]]):
    """A section in which the user gives names to commands."""

    def __init__(self, name: str, description: str) -> None:
        super().__init__(name, dict)
        self._definition = define_setting("", description, check_required_command)

    def find_definition(self, key: str) -> Any | None:
        """Return the definition that all keys share, or None if the key is not a valid name."""
        return self._definition if is_custom_name(key) else None
