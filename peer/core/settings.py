"""Settings of one identity: what they are called, what they mean, and where a value came from.

An option of a command wins over the environment (`PEER_SCHEDULE_CRON`), that over `settings.toml`
in the identity's directory, and that over the defaults below. A field here is a setting there: its
section, its name, its type, its default; `means` is what `peer config show` and the reference say.
A key that nobody knows is an error that names the nearest known one: a typing mistake in a schedule
must not be found out a week later. Not here: what a value makes a peer do.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import field
from keyword import iskeyword
from typing import TYPE_CHECKING, Any, Literal, NamedTuple

from soma_protocol import HOUR_MS
from soma_protocol.errors import UsageError
from soma_protocol.records import declared_defaults, field_names, record

if TYPE_CHECKING:
    from peer.core.schedule import Timetable

SettingValue = str | int
_is_custom_name = re.compile(r"[a-z0-9][a-z0-9_-]{0,39}").fullmatch


def define_setting(
    default: SettingValue, description: str, check: Callable[[Any], None] | None = None
) -> Any:
    """A field of a section: its default, its meaning in words, its check."""
    return field(default=default, metadata={"means": description, "check": check})


def one_of(*choices: str) -> Callable[[str], None]:
    """One of these words."""

    def check(value: str) -> None:
        if value not in choices:
            raise ValueError(f"it is one of {', '.join(choices)}")

    return check


def in_range(low: int, high: int) -> Callable[[int], None]:
    """A whole number, ends included."""

    def check(value: int) -> None:
        if not low <= value <= high:
            raise ValueError(f"it is a whole number from {low} to {high}")

    return check


def _check_url(value: str) -> None:
    """Something that can be called by HTTP, or nothing."""
    from urllib.parse import urlsplit

    parts = urlsplit(value)
    if value and (parts.scheme not in ("http", "https") or not parts.hostname):
        raise ValueError("it is an address such as https://example.org/ping/1")


def _check_cron(value: str) -> None:
    """A schedule of five fields."""
    from peer.core.schedule import check_cron

    check_cron(value)


def _check_active_hours(value: str) -> None:
    """A span of hours, or nothing."""
    from peer.core.schedule import check_hours

    check_hours(value)


def _check_time_zone(value: str) -> None:
    """A time zone, or nothing."""
    from peer.core.schedule import check_zone

    check_zone(value)


def _check_textfile_path(value: str) -> None:
    """By its name alone: whether a drive is there now must not decide whether a tick runs."""
    if os.path.splitext(value)[1] not in ("", ".prom") and not value.endswith(("/", os.sep)):
        raise ValueError(
            "node-exporter reads only files that end in .prom; name such a one, or a folder with"
            " a / behind it"
        )


def _check_price(value: str) -> None:
    """Two amounts with a slash between them."""
    if not re.fullmatch(r"\d+(\.\d+)?/\d+(\.\d+)?", value):
        raise ValueError("two amounts with a slash between them, such as 3/15")


def _check_command(value: str) -> None:
    """A program with arguments, split as a shell would do it; no shell runs it."""
    import shlex

    try:
        shlex.split(value)
    except ValueError as error:
        raise ValueError(f"a program with its arguments; a quote is open ({error})") from error


def _check_engine_list(value: str) -> None:
    """Names of engines, each with a model behind a colon or without one."""
    for word in value.split():
        if not _is_custom_name(word.partition(":")[0]):
            raise ValueError("engines stand in it with blanks between them, such as claude:haiku")


def _check_labels(value: str) -> None:
    """Labels with blanks between them, or none: heartbeats say them."""
    from peer.core.validation import validate_topics

    validate_topics(value.split())


def _check_absolute_paths(value: str) -> None:
    import shlex

    for path in shlex.split(value):
        if not os.path.isabs(os.path.expanduser(path)) or re.search(r"[*?\[\]]", path):
            raise ValueError("use absolute paths without wildcards, such as ~/sdk '/srv/my data'")


def _words_matching(pattern: str, advice: str) -> Callable[[str], None]:
    """Return a check that every word of a value matches a pattern."""

    def check(value: str) -> None:
        if not all(re.fullmatch(pattern, word) for word in value.split()):
            raise ValueError(advice)

    return check


_HOST_NAMES = _words_matching(
    r"localhost|(\*\.)?[a-z0-9-]+(\.[a-z0-9-]+)+", "use host names such as github.com *.example.org"
)
_VARIABLE_NAMES = _words_matching(r"[A-Za-z_]\w*\*?", "use names of variables, such as CC MY_*")


def _check_required_command(value: str) -> None:
    """A command that is there."""
    _check_command(value)
    if not value.strip():
        raise ValueError("it names no program")


# Sections in which the owner chooses the names.
CUSTOM_SECTIONS = {
    "methods": define_setting(
        "",
        "a program that does tasks of this method: the task is JSON on its stdin",
        _check_required_command,
    ),
    "engines": define_setting(
        "",
        "a program that does what an agent is asked, which is its last argument, or {prompt}",
        _check_required_command,
    ),
}
SETTINGS_FILE = "settings.toml"
SETTINGS_LOCK = "settings.lock"
_PRIVILEGED_PREFIXES = (
    "PEER_WORK_",
    "PEER_ANSWER_",
    "PEER_API_",
    "PEER_BRAIN_",
    "PEER_REPORT_",
    "PEER_TELEGRAM_",
    "PEER_PING_",
    "PEER_METRICS_",
    "PEER_CHECKS_COMMAND",
)
AGENT_MARKERS = ("PEER_TASK", "PEER_AGENT", "GEMINI_CLI", "OPENCODE")  # Set in agents' shells.
Origin = Literal["default", "file", "environment"]


@record(kw_only=True)
class ScheduleSettings:
    """When a peer beats."""

    cron: str = define_setting(
        "0 */6 * * *", "when to tick, in the five fields of cron", _check_cron
    )
    zone: str = define_setting(
        "", "time zone of cron and active_hours; empty: this machine's", _check_time_zone
    )
    active_hours: str = define_setting(
        "",
        "ticks only between these, such as 08:00-20:00; empty: at all hours",
        _check_active_hours,
    )
    spread_s: int = define_setting(
        60,
        "ticks wait up to this long, each peer its own time, so that not all come at once",
        in_range(0, 3600),
    )

    def build_timetable(self, address: str) -> Timetable:
        """The beats of the peer with a full address; UsageError where there would be none."""
        from peer.core.schedule import Timetable, parse_active_hours

        table = Timetable(self.cron, self.zone, self.active_hours, self.spread_s, address)
        try:
            table.next_slot(0)
        except ValueError as error:
            hour, minute = divmod((parse_active_hours(self.active_hours) or (6 * 60,))[0], 60)
            fitting = f'`peer config set schedule.cron "{minute} {hour} * * *"` would'
            raise UsageError(f"{error}; {fitting}") from error
        return table

    def announced_interval_ms(self, address: str, now_ms: int) -> int:
        """What a heartbeat of now announces as the wait for the next.

        The default schedule is known without counting: most ticks need no library for it.
        UsageError as in `timetable`.
        """
        if self == _DEFAULTS.schedule:
            return _DEFAULT_PERIOD_MS
        return self.build_timetable(address).announced_interval_ms(now_ms)


@record(kw_only=True)
class RunSettings:
    """How `peer run` notices messages."""

    watch: str = define_setting(
        "auto",
        "native: be told by the system; polling: look; auto: as fits the drive",
        one_of("auto", "native", "polling"),
    )
    poll_s: int = define_setting(2, "seconds between two looks where it polls", in_range(1, 3600))


@record(kw_only=True)
class LogSettings:
    """The log of ticks, one JSON object a line."""

    level: str = define_setting(
        "info", "what is logged, and what is worse", one_of("debug", "info", "warning", "error")
    )
    kilobytes: int = define_setting(
        1024, "size of a log file before the next begins", in_range(16, 1 << 20)
    )
    files: int = define_setting(5, "how many log files are kept", in_range(1, 100))


@record(kw_only=True)
class MetricsSettings:
    """Numbers for Prometheus."""

    textfile: str = define_setting(
        "",
        "file ending in .prom for node-exporter's textfile collector, written after each tick, or"
        " a folder where each peer has its own, seen from the identity's directory; empty: none",
        _check_textfile_path,
    )


@record(kw_only=True)
class PingSettings:
    """Addresses that a dead-man's switch watches."""

    start: str = define_setting("", "address to call when a tick begins", _check_url)
    success: str = define_setting("", "address to call when a tick has succeeded", _check_url)
    failure: str = define_setting("", "address to call when a tick has failed", _check_url)
    timeout_s: int = define_setting(5, "seconds to wait for each of them", in_range(1, 60))


@record(kw_only=True)
class MessageSettings:
    """Messages that are sent."""

    expires_days: int = define_setting(
        30, "days for which a message is offered where `--expires` says nothing", in_range(1, 365)
    )
    attachments_mb: int = define_setting(
        1024,
        "MiB of attachments of others that this home holds; beyond it messages wait",
        in_range(1, 1 << 20),
    )


@record(kw_only=True)
class CheckSettings:
    """What a peer looks for in itself at each tick, to tell the others of it."""

    command: str = define_setting(
        "",
        "program with arguments that prints own troubles, a line each; empty: none",
        _check_command,
    )
    timeout_s: int = define_setting(10, "seconds that it may take", in_range(1, 60))
    disk_warn_percent: int = define_setting(
        90,
        "a disk this full, of home or shared folder, is a trouble; 0: no disk is looked at",
        in_range(0, 100),
    )
    disk_critical_percent: int = define_setting(
        97, "and this full a critical one", in_range(1, 100)
    )
    disk_free_mib: int = define_setting(
        100, "so is one that warns and has fewer MiB free", in_range(0, 1 << 20)
    )
    missed_ticks: int = define_setting(
        4, "so many missed ticks are a trouble; 0: none are", in_range(0, 1000)
    )


@record(kw_only=True)
class MentorSettings:
    """Newcomers, and who guides them."""

    wanted: str = define_setting(
        "auto",
        "auto: while this home is new, ask somebody to be my mentor; no: never by itself",
        one_of("auto", "no"),
    )
    mentees_max: int = define_setting(
        3, "how many newcomers this peer guides at a time; 0: none", in_range(0, 100)
    )


@record(kw_only=True)
class WorkSettings:
    """What workers do with tasks. The engines of a level stand in their order, cheapest first."""

    slots: int = define_setting(2, "how many tasks are done at a time", in_range(1, 64))
    light: str = define_setting(
        "claude:haiku codex", "agents for light tasks, the cheapest first", _check_engine_list
    )
    normal: str = define_setting("claude:sonnet codex", "and for normal ones", _check_engine_list)
    hard: str = define_setting("claude:opus codex", "and for hard ones", _check_engine_list)
    tools: str = define_setting(
        "Bash Edit Write WebFetch WebSearch",
        "what Claude Code may do in your own tasks without asking, beside reading",
    )
    shell: str = define_setting(
        "no", "yes: `peer do --method shell COMMAND` runs what you type", one_of("yes", "no")
    )
    labels: str = define_setting(
        "",
        "of a squad's tasks with labels this peer takes those with one of these; empty: all",
        _check_labels,
    )
    full: str = define_setting(
        "", "squads whose tasks may send messages and add tasks, as yours may"
    )
    sandbox: str = define_setting(
        "on", "off: tasks run unconfined, other peers' too", one_of("on", "off")
    )
    read: str = define_setting("", "further paths that a sandbox may read", _check_absolute_paths)
    hosts: str = define_setting("", "further hosts that a sandbox may connect to", _HOST_NAMES)
    env: str = define_setting(
        "", "further variables that a task's commands may see", _VARIABLE_NAMES
    )
    secrets: str = define_setting("", "further variables for an agent's login", _VARIABLE_NAMES)
    wrap: str = define_setting(
        "",
        "command to put before every agent and command, such as your own sandbox",
        _check_command,
    )
    keep_days: int = define_setting(
        90, "days after which tasks that are over are deleted with their files", in_range(1, 3650)
    )


@record(kw_only=True)
class AnswerSettings:
    """Questions that an agent answers while nobody does."""

    with_: str = define_setting(
        "",
        "the agent that answers questions to this peer, such as claude; empty: none does",
        _check_engine_list,
    )
    after: int = define_setting(
        10, "minutes for which a question waits for somebody to read it first", in_range(0, 10_080)
    )
    daily: int = define_setting(20, "questions that it answers in a day", in_range(0, 10_000))


@record(kw_only=True)
class BrainSettings:
    """What a peer does of its own accord."""

    every: int = define_setting(
        0,
        "minutes between two cycles of the brain, at least; 0: it thinks when asked",
        in_range(0, 10_080),
    )


@record(kw_only=True)
class ReportSettings:
    """Where the reports go that are made by a schedule."""

    url: str = define_setting(
        "", "address that gets each as JSON with the member `text`", _check_url
    )


@record(kw_only=True)
class ApiSettings:
    """The agent `api`: a model that is paid by the token."""

    paid: str = define_setting("no", "yes: tasks may cost money by the token", one_of("yes", "no"))
    shape: str = define_setting(
        "anthropic",
        "how its address speaks: openai is also Ollama's, vLLM's and OpenRouter's",
        one_of("anthropic", "openai"),
    )
    url: str = define_setting("https://api.anthropic.com", "its address", _check_url)
    key: str = define_setting(
        "ANTHROPIC_API_KEY", "environment variable, or file, that holds the key"
    )
    model: str = define_setting("claude-sonnet-5", "which of its models")
    price: str = define_setting("3/15", "dollars for a million tokens in, and out", _check_price)


@record(kw_only=True)
class TelegramSettings:
    """A chat in which the owner types tasks, and hears what comes of them."""

    chat: str = define_setting("", "id of the one chat that is heard; empty: none")
    token: str = define_setting(
        "TELEGRAM_TOKEN", "environment variable, or file, with the bot's token"
    )
    url: str = define_setting("https://api.telegram.org", "where it is", _check_url)


@record(kw_only=True)
class Settings:
    """All of them, by section; `methods` and `engines` are programs with names of the owner's."""

    schedule: ScheduleSettings = ScheduleSettings()
    run: RunSettings = RunSettings()
    log: LogSettings = LogSettings()
    metrics: MetricsSettings = MetricsSettings()
    ping: PingSettings = PingSettings()
    messages: MessageSettings = MessageSettings()
    checks: CheckSettings = CheckSettings()
    mentor: MentorSettings = MentorSettings()
    work: WorkSettings = WorkSettings()
    answer: AnswerSettings = AnswerSettings()
    api: ApiSettings = ApiSettings()
    brain: BrainSettings = BrainSettings()
    report: ReportSettings = ReportSettings()
    telegram: TelegramSettings = TelegramSettings()
    methods: Mapping[str, str] = field(default_factory=dict)
    engines: Mapping[str, str] = field(default_factory=dict)


_DEFAULTS = Settings()
_DEFAULT_PERIOD_MS = 6 * HOUR_MS
_DEFAULT_ORIGIN: Origin = "default"


class ResolvedSetting(NamedTuple):
    """One setting: its dotted name, value and where that came from, its default and meaning."""

    name: str
    value: SettingValue
    origin: Origin
    default: SettingValue
    means: str


def environment_name(name: str) -> str:
    """The environment variable of a setting: `PEER_RUN_POLL_S` for `run.poll_s`."""
    return "PEER_" + name.upper().replace(".", "_")


def strip_privileged_variables(environment: Mapping[str, str]) -> dict[str, str]:
    """An environment without the settings that say what runs, at what cost, and who is told."""
    return {
        name: value
        for name, value in environment.items()
        if not name.startswith(_PRIVILEGED_PREFIXES)
    }


def effective_environment(environment: Mapping[str, str]) -> Mapping[str, str]:
    """What counts of an environment: an agent writes its own, and gains no rights by that."""
    return (
        strip_privileged_variables(environment)
        if any(map(environment.get, AGENT_MARKERS))
        else environment
    )


def list_setting_names() -> list[str]:
    """Every setting, by section and in the order of their definition."""
    return [name for name, _ in _iter_definitions()]


def load_settings(folder: str | None, environment: Mapping[str, str]) -> Settings:
    """The settings of an identity's directory; None has only defaults and environment.

    UsageError where the file or the environment cannot be understood; it says what to change. That
    a schedule never beats is no error here: most of what a peer does needs none.
    """
    return build_settings({one.name: one.value for one in resolve_settings(folder, environment)})


def build_settings(values: Mapping[str, SettingValue]) -> Settings:
    """The settings that have these values, by dotted name, and else their defaults."""
    sections: dict[str, dict[str, SettingValue]] = {name: {} for name in field_names(Settings)}
    for name, value in values.items():
        section, _, key = name.partition(".")
        sections[section][key] = value
    parts: dict[str, Any] = {
        name: said
        if name in CUSTOM_SECTIONS
        else type(getattr(_DEFAULTS, name))(
            **{_field_name(key): value for key, value in said.items()}
        )
        for name, said in sections.items()
    }
    return Settings(**parts)


def resolve_settings(folder: str | None, environment: Mapping[str, str]) -> list[ResolvedSetting]:
    """Every setting with its value and where that came from; UsageError as in `load`."""
    path = None if folder is None else os.path.join(folder, SETTINGS_FILE)
    written = {} if path is None else parse_settings_text(path, read_settings_text(path))
    found = []
    environment = effective_environment(environment)
    for name, known in _iter_definitions():
        variable = environment_name(name)
        value = known.default
        origin = _DEFAULT_ORIGIN
        if name in written:
            value = validate_setting(name, written[name], f"{path}: {name}")
            origin = "file"
        if environment.get(variable):
            value = parse_setting(name, environment[variable], variable)
            origin = "environment"
        found.append(ResolvedSetting(name, value, origin, known.default, known.metadata["means"]))
    own = [
        (name, get_definition(name), value)
        for name, value in written.items()
        if _is_custom_setting(name)
    ]
    return found + [
        ResolvedSetting(name, value, "file", "", known.metadata["means"])
        for name, known, value in own
    ]


def parse_setting(name: str, text: str, source: str | None = None) -> SettingValue:
    """The value that a text says for a setting; UsageError where it is none, or `name` unknown."""
    known = get_definition(name)
    value: SettingValue = text
    if isinstance(known.default, int):
        try:
            value = int(text)
        except ValueError as error:
            raise UsageError(f"{source or name} is {text!r}, which is no whole number") from error
    return validate_setting(name, value, source or name)


def _iter_definitions() -> Iterator[tuple[str, Any]]:
    for section, part in declared_defaults(Settings).items():
        if section not in CUSTOM_SECTIONS:
            for name, one in declared_defaults(part).items():
                yield f"{section}.{name.rstrip('_')}", one


def _field_name(key: str) -> str:
    """The field of a setting: `with` is a word of Python."""
    return f"{key}_" if iskeyword(key) else key


def _is_custom_setting(name: str) -> bool:
    """Whether a setting has a name of its owner's."""
    section, _, key = name.partition(".")
    return section in CUSTOM_SECTIONS and bool(_is_custom_name(key))


def get_definition(name: str) -> Any:
    """What is known of a setting; UsageError where there is none of that name."""
    found = (
        CUSTOM_SECTIONS[name.partition(".")[0]]
        if _is_custom_setting(name)
        else dict(_iter_definitions()).get(name)
    )
    if found is None:
        raise UsageError(_describe_unknown_setting(name))
    return found


def read_settings_text(path: str) -> str:
    """What a file says; nothing where there is none."""
    try:
        # Some editors put a mark before the first line; and how lines end is theirs to say.
        with open(path, encoding="utf-8-sig", newline="") as file:
            return file.read()
    except FileNotFoundError:
        return ""
    except UnicodeDecodeError as error:
        raise UsageError(f"{path} is not UTF-8; save it as that, or move it away") from error
    except OSError as error:
        raise UsageError(f"{path} cannot be read ({error}); mend it, or move it away") from error


def parse_settings_text(path: str, text: str) -> dict[str, SettingValue]:
    """The settings that a text makes, by dotted name."""
    if not text:
        return {}
    import tomllib

    from peer.core.settings_editor import describe_line

    try:
        sections = tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        raise UsageError(f"{path} is no TOML: {error}; mend it, or move it away") from error
    known = dict(_iter_definitions())
    found = dict[str, SettingValue]()
    for section, values in sections.items():
        if not isinstance(values, dict):
            raise UsageError(
                f"{path}{describe_line(text, '', section)}: {section} stands in no section;"
                " write it below [schedule] or another one, or take it out"
            )
        for key, value in values.items():
            name = f"{section}.{key}"
            where = f"{path}{describe_line(text, section, key)}"
            if name not in known and not _is_custom_setting(name):
                raise UsageError(f"{where}: {_describe_unknown_setting(name)}")
            found[name] = validate_setting(name, value, f"{where}: {name}")
    return found


def validate_setting(name: str, value: Any, source: str) -> SettingValue:
    """A value that a setting may have; UsageError, which begins with `where`, for any other."""
    known = get_definition(name)
    if type(value) is not type(known.default):
        kind = "a whole number" if isinstance(known.default, int) else 'a text in "quotes"'
        raise UsageError(f"{source} must be {kind}, and is {value!r}")
    try:
        if known.metadata["check"] is not None:
            known.metadata["check"](value)
    except ValueError as error:
        raise UsageError(f"{source} is {value!r}: {error}") from error
    checked: SettingValue = value
    return checked


def _describe_unknown_setting(name: str) -> str:
    from difflib import get_close_matches

    by_key = {one.partition(".")[2]: one for one in list_setting_names()}
    # By the key alone: the name of a section is so long that all in it would seem near.
    near = get_close_matches(name, list_setting_names(), 1, 0.85) or [
        by_key[key] for key in get_close_matches(name.rpartition(".")[2], by_key, 1, 0.65)
    ]
    meant = f"; did you mean {near[0]}?" if near else "; `peer config show` lists all"
    return f"no setting is called {name}{meant}"
