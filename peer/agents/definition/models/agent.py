"""The top of `agent.toml`, and its tables `[routines.NAME]`."""

from __future__ import annotations

import re
from contextlib import suppress
from typing import Annotated, Any, Literal, Self

from pydantic import (
    BeforeValidator,
    ConfigDict,
    Field,
    ValidationInfo,
    field_validator,
    model_validator,
)

from peer.agents.definition.config import HEARTBEAT, MAX_KEEP_DAYS, AgentConfig, Routine
from peer.agents.definition.declaration import KEY_FIELDS, RUNNER_KEYS, split_function
from peer.agents.definition.mailboxes import check_mail_routine
from peer.agents.definition.models.connection import SERVICES, ConnectionTable
from peer.agents.definition.models.table import AgentTable, Distinct, People, Text
from peer.engines.sandbox.registries import ALL_REGISTRIES
from peer.engines.settings import check_host_names
from peer.home.agent_programs import PROGRAM_NAMES
from peer.home.config.setting_checks import check_time_zone
from peer.home.config.toml_format import format_toml
from peer.home.config.toml_model import PathText, TomlModel, checked_by
from peer.home.config.toml_source import FieldError, locate_field
from peer.home.schedule import NEVER, parse_optional_schedule
from peer.home.validation import parse_duration_ms
from soma_protocol import limits, names


def _check_line(text: str) -> str:
    if re.search(r"[\x00-\x1f\x7f]", text):
        raise FieldError("it must be one line", "put the rest in AGENTS.md")
    return text


def _remove_line_end(text: Any) -> Any:
    return text.rstrip("\r\n") if isinstance(text, str) else text


def _check_command(text: str) -> str:
    if not text.strip():
        raise FieldError("the command is empty", "give the command that takes a turn")
    return text


def _check_engines(engines: str | list[str]) -> str | list[str]:
    if not engines:
        raise FieldError("no engine is named", "name one, or remove the key")
    return engines


def _check_folder(text: str) -> str:
    if not text.strip():
        raise FieldError("the path is empty", "name a folder, or remove the key")
    return text


def _check_duration(text: str) -> str:
    parse_duration_ms(text, "it")
    return text


def _parse_host(text: str) -> str:
    with suppress(ValueError):
        if text.split() == [text] and text.lower() != "localhost":
            check_host_names(text.lower())
            return text.lower()
    raise FieldError(
        f"{text[:80]!r} is not the name of a remote host",
        "use a name such as example.org or '*.example.org', or a port for this machine",
    )


def _check_zone(name: str) -> str:
    try:
        check_time_zone(name)
    except ValueError as error:
        remedy = 'use a name such as "Europe/Berlin" or "UTC"'
        raise FieldError(f"{name[:80]!r} is not a time zone", remedy) from error
    return name


def _list_engines(engine: str | list[str]) -> tuple[str, ...]:
    return tuple(dict.fromkeys([engine] if isinstance(engine, str) else engine))


def check_table_name(name: str) -> None:
    """Raise `FieldError` unless one of the `routines` or `connections` can have a name."""
    if not re.fullmatch("[a-z0-9][a-z0-9_-]{0,39}", name):
        raise FieldError("the name is invalid", "use up to 40 of a-z, 0-9, - and _")


_HEARTBEAT_KEYS = ("zone", "engine")
_Schedule = Annotated[str, checked_by(parse_optional_schedule)]
_Engines = Annotated[str | list[str], checked_by(_check_engines)]
_Folder = Annotated[PathText, checked_by(_check_folder)]
_Registry = Literal[*ALL_REGISTRIES]  # type: ignore[valid-type]


class RoutineTable(AgentTable):
    """Standing work, as a table `[routines.NAME]`. Without a trigger, it runs only by hand.

    The table `[routines.heartbeat]` gives the default routine its `zone` and `engine`.
    """

    model_config = ConfigDict(title="Routine")

    text: Annotated[str, Text] = Field(
        "",
        description="The request for each of its turns. Only the default routine has none.",
        examples=["Report the sales."],
    )
    every: _Schedule = Field(
        NEVER,
        description='An interval such as `"5m"`, or a cron expression.',
        examples=["0 9 * * mon-fri"],
    )
    zone: Annotated[str, checked_by(_check_zone)] = Field(
        "",
        description="The time zone of its cron expression. The default is `schedule.zone`.",
        examples=["Asia/Kolkata"],
    )
    when: Annotated[str, Text] = Field(
        "",
        description="A command that runs at those times, without the sandbox and outside the "
        "agent's directory. A turn follows only if it prints something.",
        examples=["~/bin/new-orders"],
    )
    watch: _Folder = Field(
        "", description="A folder whose new and changed files start a turn.", examples=["~/Scans"]
    )
    mail: Annotated[str, Text] = Field(
        "",
        description="The connection of a mailbox, or a folder of it, whose new e-mails each start "
        "a turn.",
        examples=["mail", "mail/Invoices"],
    )
    engine: _Engines = Field(
        [],
        description="The engine for its runs, with any fallbacks. The default is the agent's.",
        examples=[f"{PROGRAM_NAMES[0]}:haiku"],
    )

    @model_validator(mode="after")
    def _require_schedule(self) -> Self:
        if self.when and self.every == NEVER:
            raise FieldError(
                "the command has no schedule", 'add a line such as every = "5m"', ("when",)
            )
        return self

    def to_routine(self, name: str) -> Routine:
        """Return the stored form, with `watch` as the file spells it, or raise `FieldError`."""
        if name == HEARTBEAT and self.model_fields_set.difference(_HEARTBEAT_KEYS):
            raise FieldError(
                "this routine is built in, and takes only `zone` and `engine`",
                "set `every` at the top of the file and write HEARTBEAT.md, or rename it",
            )
        if name != HEARTBEAT and not self.text:
            raise FieldError("it has no text", 'add a line such as text = "Report the sales."')
        values = dict(self) | {"every": "" if self.every == NEVER else self.every}
        return Routine(name=name, engines=_list_engines(values.pop("engine")), **values)


def _describe_routine_keys(schema: dict[str, Any]) -> None:
    """Add the checks of `RoutineTable.to_routine` to the JSON Schema of `routines`."""
    table = schema["additionalProperties"]
    schema["properties"] = {HEARTBEAT: table | {"propertyNames": {"enum": [*_HEARTBEAT_KEYS]}}}
    schema["additionalProperties"] = table | {"required": ["text"]}


class AgentFile(TomlModel):
    """The file that [defines an agent](../guides/agents.md). `peer agent add NAME` applies it.

    Set at most one of `engine`, `run` and `python`, and put these keys above the first table. A
    path may start with `~`, and a relative one starts at the agent's directory. Save the file as
    UTF-8, with Windows paths in single quotes. A removed key returns to its default, but a missing
    or empty file changes nothing.
    """

    model_config = ConfigDict(title="agent.toml")

    role: Annotated[
        str,
        Field(max_length=limits.line_chars_max),
        BeforeValidator(_remove_line_end),
        checked_by(_check_line),
    ] = Field("", description="Its purpose, in one line.", examples=["Handles orders"])
    lead: bool = Field(
        False,
        description="Whether it is [the lead](../guides/teamwork.md#name-a-lead).",
        examples=[True],
    )
    project: Annotated[str, Field(max_length=limits.project_chars_max), checked_by(_check_line)] = (
        Field("", description="The client that its costs are booked to.", examples=["acme"])
    )
    engine: _Engines = Field(
        [],
        description="The [engine](../guides/engines.md) as `ENGINE` or `ENGINE:MODEL`, or a list "
        "whose later engines are fallbacks. The default is the best that is installed.",
        examples=[list(PROGRAM_NAMES[:2])],
    )
    run: Annotated[str, checked_by(_check_command)] = Field(
        "",
        description="A [command](../guides/agents.md#use-your-own-program) that takes its turns, "
        "without the sandbox.",
        examples=["sh turn.sh"],
    )
    python: Annotated[PathText, checked_by(lambda text: ":".join(split_function(text)))] = Field(
        "",
        description="A [function](../guides/python.md) that takes its turns, without the sandbox.",
        examples=["agent.py:turn"],
    )
    every: _Schedule | None = Field(
        None,
        description="The schedule of its default routine: an interval, a cron expression or "
        '`"never"`. The default is every six hours, if it has a goal or a `HEARTBEAT.md`.',
        examples=["6h"],
    )
    budget: float = Field(
        5,
        ge=0.01,
        le=1_000_000,
        description="Dollars in 24 hours, including its tasks. It does not see the cost of `run` "
        "or `python`.",
        examples=[2.5],
    )
    max_turns: int = Field(100, ge=1, le=100_000, description="Turns in 24 hours.", examples=[100])
    timeout: Annotated[str, checked_by(_check_duration)] = Field(
        "30m", description="The longest turn, from `1m` to `365d`.", examples=["30m"]
    )
    keep_days: int = Field(
        0,
        ge=0,
        le=MAX_KEEP_DAYS,
        description="Days after which it [forgets](../guides/memory.md#recall-the-past) messages "
        "and turns, or 0 for never.",
        examples=[365],
    )
    sandbox: bool = Field(
        True, description="`false` gives its engine all of your rights.", examples=[False]
    )
    hosts: Annotated[list[Annotated[str, checked_by(_parse_host)]], Distinct] = Field(
        [],
        description="The hosts that it may reach from the sandbox.",
        examples=[["example.org"]],
    )
    ports: Annotated[list[Annotated[int, Field(ge=1, le=65_535)]], Distinct] = Field(
        [], description="The ports of this machine that it may reach, on Linux.", examples=[[5432]]
    )
    packages: Annotated[list[_Registry], Distinct] = Field(
        [],
        description="The package registries that it may reach, or your mirrors of them.",
        examples=[["pypi"]],
    )
    read: list[_Folder] = Field(
        [],
        max_length=20,
        description="The folders that it may read. None can overlap your keys and logins, the "
        "shared folder or an agent's directory. Links out of them are not followed. Turns run "
        "without a folder that is missing.",
        examples=[["~/Documents/shop"]],
    )
    write: list[_Folder] = Field(
        [],
        max_length=20,
        description="The folders that it may change, with undo. The limits of `read` apply. None "
        "can be hidden, a system folder, on your `PATH` or linked from your start-up files, or "
        "overlap `read`, `repos` or another agent's folders. It can watch only a subfolder, which "
        "is then read-only.",
        examples=[["~/Accounts"]],
    )
    web: bool = Field(
        False,
        description="Whether it may read public pages. Its tool refuses private addresses, sends "
        "no cookies, runs no JavaScript and ignores your proxy.",
        examples=[True],
    )
    # Only tasks use it, but a file with it must stay valid without the coding tools (FORMAT-190).
    repos: list[_Folder] = Field(
        [],
        description="The git repositories that it may read and add tasks in. Also give it their "
        "`packages`, `hosts` and `ports`.",
        examples=[["~/shop"]],
    )
    accept_from: Annotated[
        list[Annotated[str, Field(pattern=f"^{names.name_pattern}$")]], Distinct
    ] = Field(
        [],
        description="The [agents that it hears](../guides/agents.md#decide-whom-it-hears) without "
        'your acceptance, or `["all"]`. If it would need no acceptance, the list '
        "restricts it: any agent that is left out then needs one.",
        examples=[["reader"]],
    )
    people: People = Field(
        [],
        description="The [colleagues who may ask it](../guides/chat.md), and to whom it may write.",
        examples=[["manager"]],
    )
    export: bool = Field(
        False,
        description="Whether its new insights, questions and messages may [cross links]"
        "(../guides/clusters.md).",
        examples=[True],
    )
    read_linked: bool | None = Field(
        None,
        description="Whether it is shown the insights of linked clusters. By default it is, if it "
        "has the sandbox and no connection.",
        examples=[True],
    )
    answer_linked: int = Field(
        0,
        ge=0,
        le=1_000,
        description="The turns in 24 hours in which it [answers linked clusters]"
        "(../guides/clusters.md).",
        examples=[10],
    )
    answer_files: list[PathText] = Field(
        [],
        max_length=10,
        description="The text files of its directory that those turns see.",
        examples=[["prices.md"]],
    )
    routines: dict[str, RoutineTable] = Field(
        {},
        max_length=50,
        json_schema_extra=_describe_routine_keys,
        description="Each is a table `[routines.NAME]`. A name has up to 40 of `a-z`, `0-9`, `-` "
        "and `_`. Give the script of a `when` a full path that no sandboxed agent can write. A "
        "`watch` cannot overlap your keys, the shared folder or another agent's directory.",
    )
    connections: dict[str, ConnectionTable] = Field(
        {},
        max_length=20,
        description="Its [connections](../guides/connections.md). Each is a table "
        "`[connections.NAME]`, named like a routine.",
    )

    @classmethod
    def explain_unknown_key(cls, key: str) -> tuple[str, str]:
        """Also explain `mcp`, which only a connection has."""
        if key == "mcp":
            return "servers are connections", "remove it, and add --import-mcp"
        return super().explain_unknown_key(key)

    @model_validator(mode="before")
    @classmethod
    def _allow_one_runner(cls, values: dict[str, Any]) -> dict[str, Any]:
        if len(runners := [key for key in values if key in RUNNER_KEYS]) > 1:
            remedy = f"keep {' or '.join(runners)}"
            raise FieldError("an agent has one runner", remedy, (runners[1],))
        return values

    @field_validator("routines", "connections", mode="before")
    @classmethod
    def _check_headers(cls, tables: Any, info: ValidationInfo) -> Any:
        wrong_type = FieldError("the type is wrong", f"start each with [{info.field_name}.NAME]")
        if not isinstance(tables, dict):
            raise wrong_type
        for name, table in tables.items():
            with locate_field(name):
                if not isinstance(table, dict):
                    raise wrong_type
                check_table_name(name)
        return tables

    def to_config(self, directory: str) -> AgentConfig:
        """Return the configuration, with its paths as the file spells them.

        Raises:
            FieldError: A rule or a routine does not suit its connection.
        """
        connections = []
        for name, table in self.connections.items():
            with locate_field("connections", name):
                connections.append(table.to_connection(name))
        routines: list[Routine] = []
        for name, routine_table in self.routines.items():
            with locate_field("routines", name):
                routine = routine_table.to_routine(name)
                if routine.engines and (self.run or self.python):
                    problem = "this agent runs a program of yours, and no engine"
                    raise FieldError(problem, "remove the routine's `engine`", ("engine",))
                with locate_field("mail"):
                    if routine.mail:
                        check_mail_routine(routine, routines, connections)
            routines.append(routine)
        values = dict(self) | {
            "engine": _list_engines(self.engine),
            "budget": round(self.budget * 1_000_000),
            "timeout": parse_duration_ms(self.timeout, "it"),
            "sandbox": not self.sandbox,
            "routines": routines,
            "connections": connections,
        }
        fields: dict[str, Any] = {
            KEY_FIELDS[key]: tuple(value) if isinstance(value, list) else value
            for key, value in values.items()
        }
        return AgentConfig(directory=directory, **fields)


def describe_syntax() -> str:
    """Return a line with the examples of each key, below the heading of its table."""
    tables: dict[str, tuple[type[TomlModel], ...]] = {
        "": (AgentFile,),
        "[routines.NAME]": (RoutineTable,),
        "[connections.NAME]": SERVICES,
    }
    lines = []
    for heading, models in tables.items():
        examples: dict[str, dict[str, None]] = {}
        for key, field in (entry for model in models for entry in model.model_fields.items()):
            for example in field.examples or ():
                examples.setdefault(key, {})[format_toml(example)] = None
        lines += [heading, *(f"{key} = {' or '.join(texts)}" for key, texts in examples.items())]
    return "\n".join(lines[1:])
