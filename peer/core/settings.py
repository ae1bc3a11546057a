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

from protocol import HOUR_MS
from protocol.errors import UsageError
from protocol.records import declared, field_names, record

if TYPE_CHECKING:
    from peer.core.timetable import Timetable

Value = str | int
_NAME = re.compile(r"[a-z0-9][a-z0-9_-]{0,39}").fullmatch


def setting(default: Value, means: str, check: Callable[[Any], None] | None = None) -> Any:
    """A field of a section: its default, its meaning in words, its check."""
    return field(default=default, metadata={"means": means, "check": check})


def one_of(*words: str) -> Callable[[str], None]:
    """One of these words."""

    def check(value: str) -> None:
        if value not in words:
            raise ValueError(f"it is one of {', '.join(words)}")

    return check


def between(low: int, high: int) -> Callable[[int], None]:
    """A whole number, ends included."""

    def check(value: int) -> None:
        if not low <= value <= high:
            raise ValueError(f"it is a whole number from {low} to {high}")

    return check


def an_address(value: str) -> None:
    """Something that can be called by HTTP, or nothing."""
    from urllib.parse import urlsplit

    parts = urlsplit(value)
    if value and (parts.scheme not in ("http", "https") or not parts.hostname):
        raise ValueError("it is an address such as https://example.org/ping/1")


def a_cron(value: str) -> None:
    """A schedule of five fields."""
    from peer.core.timetable import check_cron

    check_cron(value)


def some_hours(value: str) -> None:
    """A span of hours, or nothing."""
    from peer.core.timetable import check_hours

    check_hours(value)


def a_zone(value: str) -> None:
    """A time zone, or nothing."""
    from peer.core.timetable import check_zone

    check_zone(value)


def a_textfile(value: str) -> None:
    """By its name alone: whether a drive is there now must not decide whether a tick runs."""
    if os.path.splitext(value)[1] not in ("", ".prom") and not value.endswith(("/", os.sep)):
        raise ValueError(
            "node-exporter reads only files that end in .prom; name such a one, or a folder with"
            " a / behind it"
        )


def a_price(value: str) -> None:
    """Two amounts with a slash between them."""
    if not re.fullmatch(r"\d+(\.\d+)?/\d+(\.\d+)?", value):
        raise ValueError("two amounts with a slash between them, such as 3/15")


def a_command(value: str) -> None:
    """A program with arguments, split as a shell would do it; no shell runs it."""
    import shlex

    try:
        shlex.split(value)
    except ValueError as error:
        raise ValueError(f"a program with its arguments; a quote is open ({error})") from error


def engines(value: str) -> None:
    """Names of engines, each with a model behind a colon or without one."""
    for word in value.split():
        if not _NAME(word.partition(":")[0]):
            raise ValueError("engines stand in it with blanks between them, such as claude:haiku")


def some_labels(value: str) -> None:
    """Labels with blanks between them, or none: heartbeats say them."""
    from peer.core.validation import checked_topics

    checked_topics(value.split())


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


def a_program(value: str) -> None:
    """A command that is there."""
    a_command(value)
    if not value.strip():
        raise ValueError("it names no program")


# Sections in which the owner chooses the names.
OPEN = {
    "methods": setting(
        "", "a program that does tasks of this method: the task is JSON on its stdin", a_program
    ),
    "engines": setting(
        "", "a program that does what an agent is asked, which is its last argument, or {prompt}",
        a_program,
    ),
}  # fmt: skip
FILE, LOCK = "settings.toml", "settings.lock"
_GUARDED = (
    "PEER_WORK_", "PEER_ANSWER_", "PEER_API_", "PEER_BRAIN_", "PEER_REPORT_", "PEER_TELEGRAM_",
    "PEER_PING_", "PEER_METRICS_", "PEER_CHECKS_COMMAND",
)  # fmt: skip
AGENT_MARKERS = ("PEER_TASK", "PEER_AGENT", "GEMINI_CLI", "OPENCODE")  # Set in agents' shells.
Origin = Literal["default", "file", "environment"]


@record(kw_only=True)
class Schedule:
    """When a peer beats."""

    cron: str = setting("0 */6 * * *", "when to tick, in the five fields of cron", a_cron)
    zone: str = setting("", "time zone of cron and active_hours; empty: this machine's", a_zone)
    active_hours: str = setting(
        "", "ticks only between these, such as 08:00-20:00; empty: at all hours", some_hours
    )
    spread_s: int = setting(
        60, "ticks wait up to this long, each peer its own time, so that not all come at once",
        between(0, 3600),
    )  # fmt: skip

    def timetable(self, of: str) -> Timetable:
        """The beats of the peer with a full address; UsageError where there would be none."""
        from peer.core.timetable import Timetable, hours

        table = Timetable(self.cron, self.zone, self.active_hours, self.spread_s, of)
        try:
            table.next(0)
        except ValueError as error:
            hour, minute = divmod((hours(self.active_hours) or (6 * 60,))[0], 60)
            fitting = f'`peer config set schedule.cron "{minute} {hour} * * *"` would'
            raise UsageError(f"{error}; {fitting}") from error
        return table

    def announced_ms(self, of: str, now_ms: int) -> int:
        """What a heartbeat of now announces as the wait for the next.

        The default schedule is known without counting: most ticks need no library for it.
        UsageError as in `timetable`.
        """
        if self == _DEFAULTS.schedule:
            return _DEFAULT_PERIOD_MS
        return self.timetable(of).announced_ms(now_ms)


@record(kw_only=True)
class Run:
    """How `peer run` notices messages."""

    watch: str = setting(
        "auto", "native: be told by the system; polling: look; auto: as fits the drive",
        one_of("auto", "native", "polling"),
    )  # fmt: skip
    poll_s: int = setting(2, "seconds between two looks where it polls", between(1, 3600))


@record(kw_only=True)
class Log:
    """The log of ticks, one JSON object a line."""

    level: str = setting(
        "info", "what is logged, and what is worse", one_of("debug", "info", "warning", "error")
    )
    kilobytes: int = setting(
        1024, "size of a log file before the next begins", between(16, 1 << 20)
    )
    files: int = setting(5, "how many log files are kept", between(1, 100))


@record(kw_only=True)
class Metrics:
    """Numbers for Prometheus."""

    textfile: str = setting(
        "",
        "file ending in .prom for node-exporter's textfile collector, written after each tick, or"
        " a folder where each peer has its own, seen from the identity's directory; empty: none",
        a_textfile,
    )


@record(kw_only=True)
class Ping:
    """Addresses that a dead-man's switch watches."""

    start: str = setting("", "address to call when a tick begins", an_address)
    success: str = setting("", "address to call when a tick has succeeded", an_address)
    failure: str = setting("", "address to call when a tick has failed", an_address)
    timeout_s: int = setting(5, "seconds to wait for each of them", between(1, 60))


@record(kw_only=True)
class Messages:
    """Messages that are sent."""

    expires_days: int = setting(
        30, "days for which a message is offered where `--expires` says nothing", between(1, 365)
    )
    attachments_mb: int = setting(
        1024, "MiB of attachments of others that this home holds; beyond it messages wait",
        between(1, 1 << 20),
    )  # fmt: skip


@record(kw_only=True)
class Checks:
    """What a peer looks for in itself at each tick, to tell the others of it."""

    command: str = setting(
        "", "program with arguments that prints own troubles, a line each; empty: none", a_command
    )
    timeout_s: int = setting(10, "seconds that it may take", between(1, 60))
    disk_warn_percent: int = setting(
        90, "a disk this full, of home or shared folder, is a trouble; 0: no disk is looked at",
        between(0, 100),
    )  # fmt: skip
    disk_critical_percent: int = setting(97, "and this full a critical one", between(1, 100))
    disk_free_mib: int = setting(
        100, "so is one that warns and has fewer MiB free", between(0, 1 << 20)
    )
    missed_ticks: int = setting(
        4, "so many missed ticks are a trouble; 0: none are", between(0, 1000)
    )


@record(kw_only=True)
class Mentor:
    """Newcomers, and who guides them."""

    wanted: str = setting(
        "auto", "auto: while this home is new, ask somebody to be my mentor; no: never by itself",
        one_of("auto", "no"),
    )  # fmt: skip
    mentees_max: int = setting(
        3, "how many newcomers this peer guides at a time; 0: none", between(0, 100)
    )


@record(kw_only=True)
class Work:
    """What workers do with tasks. The engines of a level stand in their order, cheapest first."""

    slots: int = setting(2, "how many tasks are done at a time", between(1, 64))
    light: str = setting(
        "claude:haiku codex", "agents for light tasks, the cheapest first", engines
    )
    normal: str = setting("claude:sonnet codex", "and for normal ones", engines)
    hard: str = setting("claude:opus codex", "and for hard ones", engines)
    tools: str = setting(
        "Bash Edit Write WebFetch WebSearch",
        "what Claude Code may do in your own tasks without asking, beside reading",
    )
    shell: str = setting(
        "no", "yes: `peer do --method shell COMMAND` runs what you type", one_of("yes", "no")
    )
    labels: str = setting(
        "", "of a squad's tasks with labels this peer takes those with one of these; empty: all",
        some_labels,
    )  # fmt: skip
    full: str = setting("", "squads whose tasks may send messages and add tasks, as yours may")
    sandbox: str = setting("on", "off: tasks run unconfined, other peers' too", one_of("on", "off"))
    read: str = setting("", "further paths that a sandbox may read", _check_absolute_paths)
    hosts: str = setting("", "further hosts that a sandbox may connect to", _HOST_NAMES)
    env: str = setting("", "further variables that a task's commands may see", _VARIABLE_NAMES)
    secrets: str = setting("", "further variables for an agent's login", _VARIABLE_NAMES)
    wrap: str = setting(
        "", "command to put before every agent and command, such as your own sandbox", a_command
    )
    keep_days: int = setting(
        90, "days after which tasks that are over are deleted with their files", between(1, 3650)
    )


@record(kw_only=True)
class Answer:
    """Questions that an agent answers while nobody does."""

    with_: str = setting(
        "", "the agent that answers questions to this peer, such as claude; empty: none does",
        engines,
    )  # fmt: skip
    after: int = setting(
        10, "minutes for which a question waits for somebody to read it first", between(0, 10_080)
    )
    daily: int = setting(20, "questions that it answers in a day", between(0, 10_000))


@record(kw_only=True)
class Brain:
    """What a peer does of its own accord."""

    every: int = setting(
        0, "minutes between two cycles of the brain, at least; 0: it thinks when asked",
        between(0, 10_080),
    )  # fmt: skip


@record(kw_only=True)
class Report:
    """Where the reports go that are made by a schedule."""

    url: str = setting("", "address that gets each as JSON with the member `text`", an_address)


@record(kw_only=True)
class Api:
    """The agent `api`: a model that is paid by the token."""

    paid: str = setting("no", "yes: tasks may cost money by the token", one_of("yes", "no"))
    shape: str = setting(
        "anthropic", "how its address speaks: openai is also Ollama's, vLLM's and OpenRouter's",
        one_of("anthropic", "openai"),
    )  # fmt: skip
    url: str = setting("https://api.anthropic.com", "its address", an_address)
    key: str = setting("ANTHROPIC_API_KEY", "environment variable, or file, that holds the key")
    model: str = setting("claude-sonnet-5", "which of its models")
    price: str = setting("3/15", "dollars for a million tokens in, and out", a_price)


@record(kw_only=True)
class Telegram:
    """A chat in which the owner types tasks, and hears what comes of them."""

    chat: str = setting("", "id of the one chat that is heard; empty: none")
    token: str = setting("TELEGRAM_TOKEN", "environment variable, or file, with the bot's token")
    url: str = setting("https://api.telegram.org", "where it is", an_address)


@record(kw_only=True)
class Settings:
    """All of them, by section; `methods` and `engines` are programs with names of the owner's."""

    schedule: Schedule = Schedule()
    run: Run = Run()
    log: Log = Log()
    metrics: Metrics = Metrics()
    ping: Ping = Ping()
    messages: Messages = Messages()
    checks: Checks = Checks()
    mentor: Mentor = Mentor()
    work: Work = Work()
    answer: Answer = Answer()
    api: Api = Api()
    brain: Brain = Brain()
    report: Report = Report()
    telegram: Telegram = Telegram()
    methods: Mapping[str, str] = field(default_factory=dict)
    engines: Mapping[str, str] = field(default_factory=dict)


_DEFAULTS = Settings()
_DEFAULT_PERIOD_MS = 6 * HOUR_MS
_DEFAULT: Origin = "default"


class Setting(NamedTuple):
    """One setting: its dotted name, value and where that came from, its default and meaning."""

    name: str
    value: Value
    origin: Origin
    default: Value
    means: str


def environment_name(name: str) -> str:
    """The environment variable of a setting: `PEER_RUN_POLL_S` for `run.poll_s`."""
    return "PEER_" + name.upper().replace(".", "_")


def unguarded(environment: Mapping[str, str]) -> dict[str, str]:
    """An environment without the settings that say what runs, at what cost, and who is told."""
    return {name: value for name, value in environment.items() if not name.startswith(_GUARDED)}


def counting(environment: Mapping[str, str]) -> Mapping[str, str]:
    """What counts of an environment: an agent writes its own, and gains no rights by that."""
    return unguarded(environment) if any(map(environment.get, AGENT_MARKERS)) else environment


def names() -> list[str]:
    """Every setting, by section and in the order of their definition."""
    return [name for name, _ in _known()]


def load(folder: str | None, environment: Mapping[str, str]) -> Settings:
    """The settings of an identity's directory; None has only defaults and environment.

    UsageError where the file or the environment cannot be understood; it says what to change. That
    a schedule never beats is no error here: most of what a peer does needs none.
    """
    return made({one.name: one.value for one in explain(folder, environment)})


def made(values: Mapping[str, Value]) -> Settings:
    """The settings that have these values, by dotted name, and else their defaults."""
    sections: dict[str, dict[str, Value]] = {name: {} for name in field_names(Settings)}
    for name, value in values.items():
        section, _, key = name.partition(".")
        sections[section][key] = value
    parts: dict[str, Any] = {
        name: said
        if name in OPEN
        else type(getattr(_DEFAULTS, name))(**{_field(key): value for key, value in said.items()})
        for name, said in sections.items()
    }
    return Settings(**parts)


def explain(folder: str | None, environment: Mapping[str, str]) -> list[Setting]:
    """Every setting with its value and where that came from; UsageError as in `load`."""
    path = None if folder is None else os.path.join(folder, FILE)
    written = {} if path is None else check_all(path, text_of(path))
    found, environment = [], counting(environment)
    for name, known in _known():
        variable = environment_name(name)
        value, origin = known.default, _DEFAULT
        if name in written:
            value, origin = checked(name, written[name], f"{path}: {name}"), "file"
        if environment.get(variable):
            value = parse(name, environment[variable], variable)
            origin = "environment"
        found.append(Setting(name, value, origin, known.default, known.metadata["means"]))
    own = [(name, definition(name), value) for name, value in written.items() if _is_own(name)]
    return found + [
        Setting(name, value, "file", "", known.metadata["means"]) for name, known, value in own
    ]


def parse(name: str, text: str, where: str | None = None) -> Value:
    """The value that a text says for a setting; UsageError where it is none, or `name` unknown."""
    known = definition(name)
    value: Value = text
    if isinstance(known.default, int):
        try:
            value = int(text)
        except ValueError as error:
            raise UsageError(f"{where or name} is {text!r}, which is no whole number") from error
    return checked(name, value, where or name)


def _known() -> Iterator[tuple[str, Any]]:
    for section, part in declared(Settings).items():
        if section not in OPEN:
            for name, one in declared(part).items():
                yield f"{section}.{name.rstrip('_')}", one


def _field(key: str) -> str:
    """The field of a setting: `with` is a word of Python."""
    return f"{key}_" if iskeyword(key) else key


def _is_own(name: str) -> bool:
    """Whether a setting has a name of its owner's."""
    section, _, key = name.partition(".")
    return section in OPEN and bool(_NAME(key))


def definition(name: str) -> Any:
    """What is known of a setting; UsageError where there is none of that name."""
    found = OPEN[name.partition(".")[0]] if _is_own(name) else dict(_known()).get(name)
    if found is None:
        raise UsageError(_unknown(name))
    return found


def text_of(path: str) -> str:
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


def check_all(path: str, text: str) -> dict[str, Value]:
    """The settings that a text makes, by dotted name."""
    if not text:
        return {}
    import tomllib

    from peer.core.settings_editor import describe_line

    try:
        sections = tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        raise UsageError(f"{path} is no TOML: {error}; mend it, or move it away") from error
    known, found = dict(_known()), dict[str, Value]()
    for section, values in sections.items():
        if not isinstance(values, dict):
            raise UsageError(
                f"{path}{describe_line(text, '', section)}: {section} stands in no section;"
                " write it below [schedule] or another one, or take it out"
            )
        for key, value in values.items():
            name, where = f"{section}.{key}", f"{path}{describe_line(text, section, key)}"
            if name not in known and not _is_own(name):
                raise UsageError(f"{where}: {_unknown(name)}")
            found[name] = checked(name, value, f"{where}: {name}")
    return found


def checked(name: str, value: Any, where: str) -> Value:
    """A value that a setting may have; UsageError, which begins with `where`, for any other."""
    known = definition(name)
    if type(value) is not type(known.default):
        kind = "a whole number" if isinstance(known.default, int) else 'a text in "quotes"'
        raise UsageError(f"{where} must be {kind}, and is {value!r}")
    try:
        if known.metadata["check"] is not None:
            known.metadata["check"](value)
    except ValueError as error:
        raise UsageError(f"{where} is {value!r}: {error}") from error
    checked: Value = value
    return checked


def _unknown(name: str) -> str:
    from difflib import get_close_matches

    by_key = {one.partition(".")[2]: one for one in names()}
    # By the key alone: the name of a section is so long that all in it would seem near.
    near = get_close_matches(name, names(), 1, 0.85) or [
        by_key[key] for key in get_close_matches(name.rpartition(".")[2], by_key, 1, 0.65)
    ]
    meant = f"; did you mean {near[0]}?" if near else "; `peer config show` lists all"
    return f"no setting is called {name}{meant}"
