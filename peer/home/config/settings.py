"""Define the basic settings, and load all settings from the file and the environment.

Precedence, highest first: a command-line option, an environment variable such as
`PEER_SCHEDULE_CRON`, `settings.toml` in the peer's directory, and the defaults below. Each field of
a section class defines one setting with its type, default and description. `peer config show` and
the reference documentation display the descriptions.

An unknown key is an error that suggests the closest known one, so that a typo in a schedule is not
discovered a week later. A section that resembles no known one is taken for that of an optional part
that is not installed. It is ignored and stays in the file, with a warning (FORMAT-190).
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import lru_cache
from typing import Any, Literal

from peer.home.caller import is_called_by_agent
from peer.home.config.setting_checks import (
    check_schedule,
    check_time_zone,
    in_range,
    one_of,
)
from peer.home.config.setting_sections import Section, SettingValue, define_setting
from peer.home.extension_points import ExtensionPoint
from peer.home.manifest import import_member
from soma_protocol.errors import UsageError
from soma_protocol.records import NamedTuple, record, replace

SETTINGS_FILE = "settings.toml"
SETTINGS_LOCK = "settings.lock"
_EXTENSION_SECTIONS = ExtensionPoint[Section[Any]]("settings")
_MISSPELLING_SIMILARITY = 0.66  # Low enough for one wrong letter in a name of three.
Origin = Literal["default", "file", "environment"]
_DEFAULT_ORIGIN: Origin = "default"


@record(kw_only=True)
class ScheduleSettings:
    """The `[schedule]` settings, which determine when the peer ticks."""

    # The default is long, because a heartbeat must not promise ticks that no job runs.
    cron: str = define_setting(
        "6h",
        "when to tick: an interval or a cron expression; setting up a machine writes 5m, "
        "and a peer without a scheduled job has 6h",
        check_schedule,
    )
    zone: str = define_setting(
        "",
        "time zone for schedules; empty uses the machine's",
        check_time_zone,
    )


@record(kw_only=True)
class RunSettings:
    """The `[run]` settings, which determine how `peer run` detects new messages."""

    watch: str = define_setting(
        "auto",
        "how to detect changes: native (file system events), polling, or auto (by drive type)",
        one_of("auto", "native", "polling"),
    )
    poll_s: int = define_setting(2, "seconds between polls when polling", in_range(1, 3600))


@record(kw_only=True)
class MessageSettings:
    """The `[messages]` settings for the storage of attachments."""

    attachments_mb: int = define_setting(
        1024,
        "maximum MiB of received attachments to store; further messages wait",
        in_range(1, 1 << 20),
    )


@record(kw_only=True)
class CheckSettings:
    """The `[checks]` settings for the health checks that a peer runs on itself at each tick."""

    disk_warn_percent: int = define_setting(
        90,
        "warn when the disk of the home or shared folder is this full; 0 disables disk checks",
        in_range(0, 100),
    )


@record(kw_only=True)
class Settings:
    """All settings of one peer. A section without an attribute is `settings[SECTION]`.

    Attributes:
        section_values: The dotted name and the value of each configured setting of those.
        is_hosted: Whether the peer is an agent that another peer hosts.
        ignored_sections: The names of the file's sections that no installed part defines.
    """

    schedule: ScheduleSettings = ScheduleSettings()
    run: RunSettings = RunSettings()
    messages: MessageSettings = MessageSettings()
    checks: CheckSettings = CheckSettings()
    section_values: tuple[tuple[str, SettingValue], ...] = ()
    is_hosted: bool = False
    ignored_sections: tuple[str, ...] = ()

    def __getitem__[T](self, section: Section[T]) -> T:
        """Return the values of a section that has no attribute."""
        values: T = _build_section(section, self.section_values, is_hosted=self.is_hosted)
        return values

    def override(self, values: Mapping[str, SettingValue]) -> Settings:
        """Return a copy with other values, by dotted name. They are not validated."""
        section_values = dict(self.section_values)
        sections: dict[str, Any] = {}
        for name, value in values.items():
            section, _, key = name.partition(".")
            if section in _BASIC_SECTIONS:
                current = sections.get(section, getattr(self, section))
                sections[section] = replace(current, **{key: value})
            else:
                section_values[name] = value
        return replace(self, section_values=tuple(sorted(section_values.items())), **sections)


@lru_cache(maxsize=256)
def _build_section(
    section: Section[Any], values: tuple[tuple[str, SettingValue], ...], *, is_hosted: bool
) -> Any:
    prefix = f"{section.name}."
    own = {name.removeprefix(prefix): value for name, value in values if name.startswith(prefix)}
    return section.build(own | section.hosted_values if is_hosted else own)


_BASIC_SECTIONS: dict[str, Section[Any]] = {
    "schedule": Section("schedule", ScheduleSettings),
    "run": Section("run", RunSettings),
    "messages": Section("messages", MessageSettings),
    "checks": Section("checks", CheckSettings),
}
# These are imported only if they are used, because most commands need none of them.
_DEFERRED_SECTIONS = {
    "notify": "peer.home.config.channel_settings:NOTIFY",
    "ping": "peer.home.config.channel_settings:PING",
    "telegram": "peer.home.config.channel_settings:TELEGRAM",
    "discord": "peer.home.config.channel_settings:DISCORD",
    "work": "peer.engines.settings:WORK",
    "api": "peer.engines.settings:MODEL_API",
    "providers": "peer.engines.settings:PROVIDERS",
    "engines": "peer.engines.settings:CUSTOM_ENGINES",
    "acp": "peer.engines.settings:ACP_AGENTS",
    "memory": "peer.knowledge.settings:MEMORY",
}
_DEFAULTS = Settings()


class ResolvedSetting(NamedTuple):
    """A setting's effective value, together with its origin and definition.

    Attributes:
        name: The dotted name, such as `run.poll_s`.
        value: The effective value.
        origin: Where the value comes from.
        default: The default value.
        description: The help text.
    """

    name: str
    value: SettingValue
    origin: Origin
    default: SettingValue
    description: str


def environment_name(name: str) -> str:
    """Return a setting's environment variable, such as `PEER_RUN_POLL_S` for `run.poll_s`."""
    return "PEER_" + name.upper().replace(".", "_")


def strip_privileged_variables(environment: Mapping[str, str]) -> dict[str, str]:
    """Remove the variables of all but the basic sections, since they control commands and costs.

    The section need not be installed, because the variables of a removed one may hold secrets.
    """
    basic_prefixes = tuple(environment_name(f"{name}.") for name in _BASIC_SECTIONS)
    return {
        name: value
        for name, value in environment.items()
        if not re.match(r"PEER_\w+_", name) or name.startswith(basic_prefixes)
    }


def effective_environment(environment: Mapping[str, str]) -> Mapping[str, str]:
    """Return the environment, without privileged settings if it belongs to an agent's shell.

    An agent controls its own environment and must not gain permissions through it.
    """
    if is_called_by_agent(environment):
        return strip_privileged_variables(environment)
    return environment


def list_setting_names() -> list[str]:
    """Return the dotted names of all built-in settings, in definition order."""
    return [name for name, _ in _iter_definitions()]


def list_secret_settings() -> list[str]:
    """Return the dotted names of the settings whose values must not reach another program."""
    return [name for name, definition in _iter_definitions() if definition.metadata["is_secret"]]


def load_settings(folder: str | None, environment: Mapping[str, str]) -> Settings:
    """Load a peer's settings from `settings.toml` and the environment.

    A section is imported only if the file or the environment has a value for it.

    Args:
        folder: The peer's directory. None uses only the defaults and the environment.
        environment: The environment variables.

    Raises:
        UsageError: The file or a variable is invalid.
    """
    file_values, ignored_sections = _read_file(folder)
    settings = build_settings(file_values | _read_variables(environment))
    return replace(settings, ignored_sections=ignored_sections) if ignored_sections else settings


def describe_ignored_sections(names: Iterable[str]) -> tuple[str, str]:
    """Return the text and the remedy of the warning about `Settings.ignored_sections`."""
    headers = ", ".join(f"[{name}]" for name in sorted(set(names)))
    return (
        f"{SETTINGS_FILE} has sections that no installed part knows: {headers}",
        "they are ignored; correct their names, install their part, or remove them",
    )


def build_settings(values: Mapping[str, SettingValue]) -> Settings:
    """Build `Settings` from values by dotted name, using the defaults for all others."""
    return _DEFAULTS.override(values)


def resolve_settings(folder: str | None, environment: Mapping[str, str]) -> list[ResolvedSetting]:
    """Return every setting with its effective value and the origin of that value.

    Raises:
        UsageError: The file or an environment variable is invalid.
    """
    file_values, environment_values = _read_file(folder)[0], _read_variables(environment)
    resolved = []
    for name in dict.fromkeys([*list_setting_names(), *file_values]):
        definition = get_definition(name)
        value, origin = definition.default, _DEFAULT_ORIGIN
        if name in environment_values:
            value, origin = environment_values[name], "environment"
        elif name in file_values:
            value, origin = file_values[name], "file"
        description = definition.metadata["description"]
        resolved.append(ResolvedSetting(name, value, origin, definition.default, description))
    return resolved


def _read_file(folder: str | None) -> tuple[dict[str, SettingValue], tuple[str, ...]]:
    """Return the file's validated values by dotted name, and its ignored sections."""
    if folder is None:
        return {}, ()
    path = os.path.join(folder, SETTINGS_FILE)
    return _parse_file(path, read_settings_text(path))


def _read_variables(environment: Mapping[str, str]) -> dict[str, SettingValue]:
    """Return the validated values from the environment, by dotted name."""
    environment = effective_environment(environment)
    variables = [variable for variable in environment if variable.startswith("PEER_")]
    sections = [
        section
        for section in _list_section_names()
        if any(variable.startswith(environment_name(f"{section}.")) for variable in variables)
    ]
    environment_values = {}
    for name, _ in _iter_definitions(sections):
        variable = environment_name(name)
        if environment.get(variable):
            environment_values[name] = parse_setting(name, environment[variable], variable)
    return environment_values


def parse_setting(name: str, text: str, source: str | None = None) -> SettingValue:
    """Convert a text to a valid value of the named setting.

    Args:
        name: The dotted name of the setting.
        text: The value as the user typed it.
        source: The origin to name in error messages. The default is `name`.

    Raises:
        UsageError: The setting is unknown or the value is invalid.
    """
    definition = get_definition(name)
    value: SettingValue = text
    if isinstance(definition.default, int):
        try:
            value = int(text)
        except ValueError as error:
            raise UsageError(f"{source or name} must be a whole number, not {text!r}") from error
    try:
        return _validate_value(definition, value)
    except UsageError as error:
        raise UsageError(f"{source or name}: {error.problem}", error.remedy) from error


def _list_section_names() -> list[str]:
    return [*_BASIC_SECTIONS, *_DEFERRED_SECTIONS, *_EXTENSION_SECTIONS.list_names()]


def _find_section(name: str) -> Section[Any] | None:
    if name in _DEFERRED_SECTIONS:
        section: Section[Any] = import_member(_DEFERRED_SECTIONS[name])
        return section
    return _BASIC_SECTIONS.get(name) or _EXTENSION_SECTIONS.load(name)


def _iter_definitions(sections: Sequence[str] | None = None) -> Iterator[tuple[str, Any]]:
    """Yield the dotted name and the definition of each setting with a fixed name."""
    names = _list_section_names() if sections is None else sections
    for section in filter(None, map(_find_section, names)):
        for key, definition in section.definitions.items():
            yield f"{section.name}.{key}", definition


def find_definition(name: str) -> Any | None:
    """Return the result of `get_definition`, or None if there is no such setting."""
    section_name, _, key = name.partition(".")
    section = _find_section(section_name)
    return None if section is None else section.find_definition(key)


def get_definition(name: str) -> Any:
    """Return the dataclass field that holds a setting's default, description and validator.

    Raises:
        UsageError: There is no such setting.
    """
    definition = find_definition(name)
    if definition is None:
        remedy = _suggest_setting(name) or "run `peer config show` to list all settings"
        raise UsageError(f"unknown setting {name}", remedy)
    return definition


def parse_settings_text(path: str, text: str) -> dict[str, SettingValue]:
    """Parse and validate the text of a settings file, and return its values by dotted name.

    Raises:
        UsageError: The text is not TOML, or has an unknown key or an invalid value. The message
            names `path`, the line and the setting.
    """
    return _parse_file(path, text)[0]


def _parse_file(path: str, text: str) -> tuple[dict[str, SettingValue], tuple[str, ...]]:
    if not text:
        return {}, ()
    from peer.home.config.toml_source import locate_errors, parse_toml

    parsed = dict[str, SettingValue]()
    ignored_sections = []
    for section, values in parse_toml(path, text).items():
        if not isinstance(values, dict):
            with locate_errors(path, text, section):
                raise UsageError(
                    "the setting is outside any section",
                    "move it below a header such as [schedule], or remove it",
                )
        if _is_section_of_absent_part(section, values):
            ignored_sections.append(section)
            continue
        for table, key, value in _list_table_values(section, values):
            name = f"{table}.{key}"
            with locate_errors(path, text, *table.split("."), key):
                if find_definition(name) is None:
                    is_known = _find_section(section) is not None
                    fallback = "remove that line" if is_known else "correct the name of its section"
                    raise UsageError("unknown key", _suggest_setting(name) or fallback)
                parsed[name] = _validate_value(get_definition(name), value)
    return parsed, tuple(sorted(ignored_sections))


def _is_section_of_absent_part(section: str, values: Mapping[str, Any]) -> bool:
    """Return whether a section has values, and is neither known nor a misspelling of one."""
    known = _list_section_names()
    if section in known or not values:
        return False
    from difflib import get_close_matches

    return not get_close_matches(section.lower(), known, 1, _MISSPELLING_SIMILARITY)


def _list_table_values(section: str, values: Mapping[str, Any]) -> Iterator[tuple[str, str, Any]]:
    """Yield the table's dotted name, the key and the value for each value in a section."""
    definition = _find_section(section)
    for key, value in values.items():
        if isinstance(value, dict) and definition is not None and definition.has_subtables:
            yield from _list_table_values(f"{section}.{key}", value)
        else:
            yield section, key, value


def _validate_value(definition: Any, value: Any) -> SettingValue:
    """Return a value if it has a setting's type and passes its check, or raise `UsageError`."""
    if type(value) is not type(definition.default):
        is_number = isinstance(definition.default, int)
        expected = "a whole number without quotes" if is_number else "a text in quotes"
        raise UsageError("the type is wrong", f"write {expected}")
    try:
        if definition.metadata["check"] is not None:
            definition.metadata["check"](value)
    except ValueError as error:
        from peer.home.config.toml_source import find_stray_character

        is_secret = definition.metadata["is_secret"] or "@" in str(value).partition("://")[2]
        problem = "the value is invalid" if is_secret else f"the value {value!r} is invalid"
        stray = find_stray_character(str(value))
        raise UsageError(f"{problem} ({stray[0]})" if stray else problem, str(error)) from error
    validated: SettingValue = value
    return validated


def _suggest_setting(name: str) -> str:
    """Return a remedy that names the setting which may be meant, or an empty string."""
    from difflib import get_close_matches

    section_name, _, key = name.partition(".")
    section = _find_section(section_name)
    if section is not None and (remedy := section.suggest_key(key)):
        return remedy
    by_key = {known_name.partition(".")[2]: known_name for known_name in list_setting_names()}
    # Fall back to comparing keys, because a long section name makes all its settings look similar.
    similar = get_close_matches(name, list_setting_names(), 1, 0.85) or [
        by_key[key] for key in get_close_matches(name.rpartition(".")[2], by_key, 1, 0.65)
    ]
    return f"did you mean {similar[0]}?" if similar else ""


def read_settings_text(path: str) -> str:
    """Read a settings file, or return "" if it does not exist.

    Raises:
        UsageError: The file is unreadable, too large or not UTF-8.
    """
    try:
        with open(path, "rb") as file:
            from peer.home.config.toml_source import MAX_TOML_BYTES, check_size, decode_verbatim

            data = file.read(MAX_TOML_BYTES + 1)
    except FileNotFoundError:
        return ""
    except OSError as error:
        raise UsageError(f"cannot read {path} ({error})", "fix or remove that file") from error
    check_size(path, len(data))
    return decode_verbatim(path, data)
