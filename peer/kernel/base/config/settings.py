"""Definitions of all peer settings, and loading them from the file and the environment.

Precedence, highest first: a command-line option, an environment variable such as
`PEER_SCHEDULE_CRON`, `settings.toml` in the peer's directory, and the defaults below. Each field of
a section class defines one setting with its type, default and description. `peer config show` and
the reference documentation display the descriptions.

An unknown key is an error that suggests the closest known one, so that a typo in a schedule is not
discovered a week later.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Mapping
from dataclasses import field
from typing import TYPE_CHECKING, Any, Literal, NamedTuple

from peer.extensions.engines.catalog import format_default_engines, list_built_in_engines
from peer.extensions.tasks.resource_limits import check_limits
from peer.kernel.base.caller import AGENT_MARKERS
from peer.kernel.base.config.setting_checks import (
    check_absolute_paths,
    check_command,
    check_cron_expression,
    check_engine_list,
    check_host_names,
    check_labels,
    check_postgres_url,
    check_price,
    check_required_command,
    check_time_zone,
    check_url,
    check_variable_names,
    in_range,
    is_custom_name,
    one_of,
)
from peer.kernel.base.config.settings_file import describe_line, read_settings_text
from soma_protocol import HOUR_MS
from soma_protocol.errors import UsageError
from soma_protocol.records import declared_defaults, field_names, record

if TYPE_CHECKING:
    from peer.kernel.base.schedule import Timetable

SettingValue = str | int


def define_setting(
    default: SettingValue, description: str, check: Callable[[Any], None] | None = None
) -> Any:
    """Declare one setting as a field of a settings section.

    Args:
        default: The default value, which also determines the type.
        description: The help text that `peer config show` prints.
        check: A function that raises ValueError for an invalid value.
    """
    return field(default=default, metadata={"description": description, "check": check})


def _define_switch(default: str, description: str) -> Any:
    return define_setting(default, description, one_of("yes", "no"))


# In these sections the user chooses the keys.
CUSTOM_SECTIONS = {
    "methods": define_setting(
        "",
        "command that runs tasks of this method; it receives the task as JSON on stdin",
        check_required_command,
    ),
    "engines": define_setting(
        "",
        "command that runs an agent; the prompt replaces {prompt} or is added as the last argument",
        check_required_command,
    ),
    "acp": define_setting(
        "",
        "command that starts an agent which speaks the Agent Client Protocol on stdin and stdout",
        check_required_command,
    ),
}
_PROVIDERS = "providers"  # This section has a table for each name that the user chooses.
_BUILT_IN_ENGINES = ("api", *list_built_in_engines())
_KEY_DESCRIPTION = (
    "environment variable or file that holds the API key; empty uses the usual variable for "
    "Anthropic, OpenAI and OpenRouter, and no key elsewhere"
)
_PRICE_DESCRIPTION = (
    "dollars per million input/output tokens; empty means 0/0 for a local server without a key, "
    "else the cost that the server reports, else 3/15"
)
# A file of version 0.4 may have these sections. They are ignored.
_REMOVED_SECTIONS = ("answer", "brain", "mentor")
SETTINGS_FILE = "settings.toml"
SETTINGS_LOCK = "settings.lock"
# Their values are never shown or passed to a task.
SECRET_SETTINGS = ("notify.urls", "memory.postgres")
_PRIVILEGED_PREFIXES = (
    "PEER_WORK_",
    "PEER_API_",
    "PEER_MEMORY_",
    "PEER_SESSIONS_",
    "PEER_NOTIFY_",
    "PEER_TELEGRAM_",
)
_SCHEDULE_CHECK_TIME_MS = 946_684_800_000  # The year 2000. Windows has no local time at 0.
Origin = Literal["default", "file", "environment"]


@record(kw_only=True)
class ScheduleSettings:
    """The `[schedule]` settings, which determine when the peer ticks."""

    cron: str = define_setting(
        "0 */6 * * *", "when to tick, as a five-field cron expression", check_cron_expression
    )
    zone: str = define_setting(
        "",
        "time zone for schedules; empty uses the machine's time zone",
        check_time_zone,
    )
    spread_s: int = define_setting(
        60,
        "maximum delay in seconds added to each tick, so that peers do not all tick at once",
        in_range(0, 3600),
    )

    def build_timetable(self, address: str) -> Timetable:
        """Build the tick timetable of the peer with the given full address.

        Raises:
            UsageError: The schedule would never run.
        """
        from peer.kernel.base.schedule import Timetable

        timetable = Timetable(self.cron, self.zone, self.spread_s, address)
        try:
            timetable.next_slot(_SCHEDULE_CHECK_TIME_MS)
        except ValueError as error:
            suggestion = 'try `peer config set schedule.cron "0 6 * * *"`'
            raise UsageError(str(error), suggestion) from error
        return timetable

    def announced_interval_ms(self, address: str, now_ms: int) -> int:
        """Return the time until the next tick that a heartbeat written now should announce.

        The default schedule is answered without croniter, so most ticks do not import it.

        Raises:
            UsageError: The schedule would never run.
        """
        if self == _DEFAULTS.schedule:
            return _DEFAULT_PERIOD_MS
        return self.build_timetable(address).announced_interval_ms(now_ms)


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
class WorkSettings:
    """The `[work]` settings, which determine how workers run tasks."""

    worker: str = define_setting(
        "auto",
        "whether this machine runs other machines' tasks; auto means yes, except for a steward",
        one_of("auto", "yes", "no"),
    )
    slots: int = define_setting(2, "maximum number of tasks that run at a time", in_range(1, 64))
    limits: str = define_setting(
        "",
        "changed limits of tasks: minutes=N,memory_mb=N,processes=N,free_disk_mb=N",
        check_limits,
    )
    light: str = define_setting(
        format_default_engines("light"), "agents for light tasks, cheapest first", check_engine_list
    )
    normal: str = define_setting(
        format_default_engines("normal"),
        "agents for normal tasks, cheapest first",
        check_engine_list,
    )
    hard: str = define_setting(
        format_default_engines("hard"), "agents for hard tasks, cheapest first", check_engine_list
    )
    reserve: int = define_setting(
        10, "percentage of a subscription's usage window that tasks leave to you", in_range(0, 99)
    )
    tools: str = define_setting(
        "Bash Edit Write WebFetch WebSearch",
        "tools that Claude Code, ACP agents and model APIs may use without asking, besides reading",
    )
    shell: str = _define_switch("no", "yes enables shell tasks: `peer do --method shell COMMAND`")
    labels: str = define_setting(
        "",
        "accept labelled squad tasks only if they have one of these labels; empty accepts all",
        check_labels,
    )
    announce: str = _define_switch(
        "yes", "no keeps the first line and labels of your agent tasks from other peers"
    )
    trusted_squads: str = define_setting(
        "", "squads whose tasks may send messages and add tasks, like your own tasks"
    )
    sandbox: str = define_setting(
        "on",
        "off runs all tasks without a sandbox, including those from other peers",
        one_of("on", "off"),
    )
    read: str = define_setting(
        "", "additional paths that sandboxed tasks may read", check_absolute_paths
    )
    hosts: str = define_setting(
        "", "additional hosts that sandboxed tasks may connect to", check_host_names
    )
    env: str = define_setting(
        "", "additional environment variables that a task's commands may see", check_variable_names
    )
    secrets: str = define_setting(
        "",
        "additional environment variables that hold an agent's credentials",
        check_variable_names,
    )
    expose_login: str = define_setting(
        "",
        "engines that may run other peers' tasks although those tasks can read the engine's login",
        check_engine_list,
    )
    wrap: str = define_setting(
        "",
        "command that wraps every agent and command, such as your own sandbox",
        check_command,
    )
    awake: str = _define_switch("yes", "no lets the machine sleep on idle while it has tasks")
    keep_days: int = define_setting(
        90, "days after which finished tasks and their files are deleted", in_range(1, 3650)
    )


@record(kw_only=True)
class SessionSettings:
    """The `[sessions]` settings for publishing and waking the open sessions of agent programs."""

    publish: str = _define_switch(
        "yes", "no keeps sessions, repositories and edited paths from other peers"
    )
    wake: str = _define_switch("yes", "no stops messages from starting or continuing a turn")
    wake_unattended: str = _define_switch(
        "no", "yes also wakes sessions that bypass permission prompts"
    )
    wakes_per_hour: int = define_setting(
        60, "maximum number of wake-ups per hour, for all sessions", in_range(0, 10_000)
    )
    wakes_per_day: int = define_setting(
        300, "maximum number of wake-ups per day, for all sessions", in_range(0, 100_000)
    )
    max_wake_depth: int = define_setting(
        50,
        "maximum number of times that agents wake each other without a user's prompt",
        in_range(0, 10_000),
    )


@record(kw_only=True)
class MemorySettings:
    """The `[memory]` settings for the insights that agents are shown and leave behind."""

    inject: str = _define_switch("yes", "yes adds relevant insights to the prompts of agents")
    semantic: str = define_setting(
        "auto",
        "auto uses the embedding model for agents and answers if it is installed; no never does",
        one_of("auto", "no"),
    )
    postgres: str = define_setting(
        "",
        "URL of a PostgreSQL database in which the cluster shares embeddings",
        check_postgres_url,
    )
    feedback: str = _define_switch(
        "yes", "yes publishes which insights helped an agent and which were wrong"
    )
    learn: str = _define_switch("no", "yes asks sessions for lessons, and publishes them")


@record(kw_only=True)
class NotifySettings:
    """The `[notify]` settings, which determine where the user is notified."""

    urls: str = define_setting(
        "", "Apprise or webhook URLs, separated by spaces, that get notifications"
    )


@record(kw_only=True)
class ApiSettings:
    """The `[api]` settings for the built-in agent that calls a pay-per-token model API."""

    paid: str = _define_switch("no", "yes allows tasks to use an API that charges per token")
    format: str = define_setting(
        "anthropic",
        "API format: anthropic, or openai (also for Ollama, vLLM and OpenRouter)",
        one_of("anthropic", "openai"),
    )
    url: str = define_setting("https://api.anthropic.com", "base URL of the model API", check_url)
    key: str = define_setting("", _KEY_DESCRIPTION)
    model: str = define_setting("claude-sonnet-5", "name of the model to call")
    price: str = define_setting("", _PRICE_DESCRIPTION, check_price)


@record(kw_only=True)
class ProviderSettings:
    """The `[providers.NAME]` settings for a further model API, which becomes the engine NAME."""

    url: str = define_setting("", "base URL of the model API", check_url)
    format: str = define_setting(
        "",
        "API format: anthropic or openai; empty means openai, except for Anthropic's own URL",
        lambda value: one_of("anthropic", "openai")(value or "openai"),
    )
    key: str = define_setting("", _KEY_DESCRIPTION)
    model: str = define_setting("", "name of the model to call; empty uses the server's only model")
    price: str = define_setting("", _PRICE_DESCRIPTION, check_price)


@record(kw_only=True)
class TelegramSettings:
    """The `[telegram]` settings for submitting tasks and receiving results in a Telegram chat."""

    chat: str = define_setting(
        "", "id of the only chat that the bot accepts; empty disables the bot"
    )
    token: str = define_setting(
        "TELEGRAM_TOKEN", "environment variable or file that holds the bot's token"
    )
    url: str = define_setting("https://api.telegram.org", "base URL of the Telegram API", check_url)


@record(kw_only=True)
class Settings:
    """All settings of one peer, grouped by section.

    Attributes:
        methods: The commands of user-defined task methods, by name.
        engines: The commands of user-defined agent engines, by name.
        providers: The model APIs besides `api`, by name.
        acp: The commands of user-defined agents that speak the Agent Client Protocol, by name.
    """

    schedule: ScheduleSettings = ScheduleSettings()
    run: RunSettings = RunSettings()
    messages: MessageSettings = MessageSettings()
    checks: CheckSettings = CheckSettings()
    work: WorkSettings = WorkSettings()
    sessions: SessionSettings = SessionSettings()
    api: ApiSettings = ApiSettings()
    memory: MemorySettings = MemorySettings()
    notify: NotifySettings = NotifySettings()
    telegram: TelegramSettings = TelegramSettings()
    methods: Mapping[str, str] = field(default_factory=dict)
    engines: Mapping[str, str] = field(default_factory=dict)
    providers: Mapping[str, ProviderSettings] = field(default_factory=dict)
    acp: Mapping[str, str] = field(default_factory=dict)


_DEFAULTS = Settings()
_DEFAULT_PERIOD_MS = 6 * HOUR_MS
_DEFAULT_ORIGIN: Origin = "default"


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
    """Remove the variables for settings that control commands, costs and notifications."""
    return {
        name: value
        for name, value in environment.items()
        if not name.startswith(_PRIVILEGED_PREFIXES)
    }


def effective_environment(environment: Mapping[str, str]) -> Mapping[str, str]:
    """Return the environment, without privileged settings if it belongs to an agent's shell.

    An agent controls its own environment and must not gain permissions through it.
    """
    if any(map(environment.get, AGENT_MARKERS)):
        return strip_privileged_variables(environment)
    return environment


def list_setting_names() -> list[str]:
    """Return the dotted names of all built-in settings, in definition order."""
    return [name for name, _ in _iter_definitions()]


def load_settings(folder: str | None, environment: Mapping[str, str]) -> Settings:
    """Load a peer's settings from `settings.toml` and the environment.

    A schedule that never runs is not an error here, because most commands do not need one.

    Args:
        folder: The peer's directory. None uses only the defaults and the environment.
        environment: The environment variables.

    Raises:
        UsageError: The file or a variable is invalid.
    """
    return build_settings(
        {setting.name: setting.value for setting in resolve_settings(folder, environment)}
    )


def build_settings(values: Mapping[str, SettingValue]) -> Settings:
    """Build `Settings` from values by dotted name, using the defaults for all others."""
    sections: dict[str, dict[str, SettingValue]] = {name: {} for name in field_names(Settings)}
    for name, value in values.items():
        section, _, key = name.partition(".")
        sections[section][key] = value
    arguments: dict[str, Any] = dict(sections)
    for section, section_values in sections.items():
        if section == _PROVIDERS:
            arguments[section] = _build_providers(section_values)
        elif section not in CUSTOM_SECTIONS:
            arguments[section] = type(getattr(_DEFAULTS, section))(**section_values)
    return Settings(**arguments)


def _build_providers(values: Mapping[str, SettingValue]) -> dict[str, ProviderSettings]:
    """Group values with names such as `ollama.url` by provider."""
    tables: dict[str, dict[str, str]] = {}
    for name, value in values.items():
        provider, _, key = name.partition(".")
        tables.setdefault(provider, {})[key] = str(value)
    return {provider: ProviderSettings(**table) for provider, table in tables.items()}


def resolve_settings(folder: str | None, environment: Mapping[str, str]) -> list[ResolvedSetting]:
    """Return every setting with its effective value and the origin of that value.

    Raises:
        UsageError: The file or an environment variable is invalid.
    """
    path = None if folder is None else os.path.join(folder, SETTINGS_FILE)
    file_values = {} if path is None else parse_settings_text(path, read_settings_text(path))
    resolved = []
    environment = effective_environment(environment)
    for name, definition in _iter_definitions():
        variable = environment_name(name)
        value = definition.default
        origin = _DEFAULT_ORIGIN
        if name in file_values:
            value = validate_setting(name, file_values[name], f"{path}: {name}")
            origin = "file"
        if environment.get(variable):
            value = parse_setting(name, environment[variable], variable)
            origin = "environment"
        resolved.append(
            ResolvedSetting(
                name, value, origin, definition.default, definition.metadata["description"]
            )
        )
    custom = [
        (name, get_definition(name), value)
        for name, value in file_values.items()
        if _is_custom_setting(name)
    ]
    return resolved + [
        ResolvedSetting(name, value, "file", "", definition.metadata["description"])
        for name, definition, value in custom
    ]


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
    return validate_setting(name, value, source or name)


def _iter_definitions() -> Iterator[tuple[str, Any]]:
    for section, defaults in declared_defaults(Settings).items():
        if section not in (*CUSTOM_SECTIONS, _PROVIDERS):
            for name, definition in declared_defaults(defaults).items():
                yield f"{section}.{name}", definition


def _is_custom_setting(name: str) -> bool:
    """Return whether a name is a valid key in a section whose keys the user chooses."""
    section, _, key = name.partition(".")
    if section == _PROVIDERS:
        provider, _, key = key.partition(".")
        is_free_name = bool(is_custom_name(provider)) and provider not in _BUILT_IN_ENGINES
        return is_free_name and key in field_names(ProviderSettings)
    return section in CUSTOM_SECTIONS and bool(is_custom_name(key))


def get_definition(name: str) -> Any:
    """Return the dataclass field that holds a setting's default, description and validator.

    Raises:
        UsageError: There is no such setting.
    """
    if _is_custom_setting(name):
        if name.startswith(f"{_PROVIDERS}."):
            return declared_defaults(ProviderSettings)[name.rpartition(".")[2]]
        return CUSTOM_SECTIONS[name.partition(".")[0]]
    definition = dict(_iter_definitions()).get(name)
    if definition is None:
        raise UsageError(f"unknown setting {name}", _suggest_setting(name))
    return definition


def parse_settings_text(path: str, text: str) -> dict[str, SettingValue]:
    """Parse and validate the text of a settings file, and return its values by dotted name.

    Raises:
        UsageError: The text is not TOML, or has an unknown key or an invalid value. The message
            names `path` and the line.
    """
    if not text:
        return {}
    import tomllib

    try:
        sections = tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        raise UsageError(f"{path} is not valid TOML: {error}", "fix or remove that file") from error
    definitions = dict(_iter_definitions())
    parsed = dict[str, SettingValue]()
    for section, values in sections.items():
        if section in _REMOVED_SECTIONS:
            continue
        if not isinstance(values, dict):
            raise UsageError(
                f"{path}{describe_line(text, '', section)}: {section} is outside any section",
                "move the setting below a header such as [schedule], or remove it",
            )
        for table, key, value in _list_table_values(section, values):
            name = f"{table}.{key}"
            location = f"{path}{describe_line(text, table, key)}"
            if name not in definitions and not _is_custom_setting(name):
                raise UsageError(f"{location}: unknown setting {name}", _suggest_setting(name))
            parsed[name] = validate_setting(name, value, f"{location}: {name}")
    return parsed


def _list_table_values(section: str, values: Mapping[str, Any]) -> Iterator[tuple[str, str, Any]]:
    """Yield the table's dotted name, the key and the value for each value in a section."""
    for key, value in values.items():
        if section == _PROVIDERS and isinstance(value, dict):
            yield from _list_table_values(f"{section}.{key}", value)
        else:
            yield section, key, value


def validate_setting(name: str, value: Any, source: str) -> SettingValue:
    """Check a value's type and range for the named setting, and return the value.

    Args:
        name: The dotted name of the setting.
        value: The value to check.
        source: The origin of the value, which starts the error message.

    Raises:
        UsageError: The setting is unknown or the value is invalid.
    """
    definition = get_definition(name)
    if type(value) is not type(definition.default):
        expected = (
            "a whole number" if isinstance(definition.default, int) else 'a string in "quotes"'
        )
        actual = "" if name in SECRET_SETTINGS else f", not {value!r}"
        raise UsageError(f"{source} must be {expected}{actual}")
    try:
        if definition.metadata["check"] is not None:
            definition.metadata["check"](value)
    except ValueError as error:
        is_secret = name in SECRET_SETTINGS or "@" in str(value).partition("://")[2]
        problem = "is invalid" if is_secret else f"has the invalid value {value!r}"
        raise UsageError(f"{source} {problem}: {error}") from error
    validated: SettingValue = value
    return validated


def _suggest_setting(name: str) -> str:
    """Return the remedy for an unknown setting, which names a similar setting if there is one."""
    from difflib import get_close_matches

    section, _, key = name.partition(".")
    if section == _PROVIDERS:
        if (provider := key.partition(".")[0]) in _BUILT_IN_ENGINES:
            return f"{provider} is a built-in engine; choose another name, such as my-{provider}"
        keys = ", ".join(field_names(ProviderSettings))
        return f"use providers.NAME.KEY with a lower-case NAME and one of the keys {keys}"
    by_key = {known_name.partition(".")[2]: known_name for known_name in list_setting_names()}
    # Fall back to comparing keys, because a long section name makes all its settings look similar.
    similar = get_close_matches(name, list_setting_names(), 1, 0.85) or [
        by_key[key] for key in get_close_matches(name.rpartition(".")[2], by_key, 1, 0.65)
    ]
    if similar:
        return f"did you mean {similar[0]}?"
    return "run `peer config show` to list all settings"
