"""The models of a scenario, which are both the tables of its file and the input of `simulate`.

Each model checks its own values. `layout` checks those that refer to other tables. The classes'
docstrings and the fields' descriptions make up `docs/reference/scenario.md`.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import make_dataclass
from itertools import accumulate
from operator import mul
from types import GenericAlias
from typing import (
    TYPE_CHECKING,
    Annotated,
    Any,
    Literal,
    Self,
    TypeVar,
    dataclass_transform,
    get_args,
)

from pydantic import (
    AfterValidator,
    ConfigDict,
    Field,
    GetPydanticSchema,
    ValidationInfo,
    WrapValidator,
    model_validator,
)

from peer.agents.connections.transport import Call
from peer.agents.definition.models.agent import RoutineTable
from peer.agents.turn import TurnFunction
from peer.home.config.toml_model import PathText, TomlModel, checked_by, validate_model
from peer.home.config.toml_source import FieldError, locate_errors
from peer.home.schedule import parse_optional_schedule
from peer.home.validation import parse_duration_ms, validate_goal_id, validate_text
from soma_protocol import limits

if TYPE_CHECKING:
    from pydantic._internal._model_construction import ModelMetaclass
else:
    ModelMetaclass = type(TomlModel)

START_MS = 1_767_571_200_000  # Monday, 5 January 2026, 00:00 UTC.
DEFAULT_CLUSTER = "main"
OWNER = "owner"
MAX_CLUSTERS = 10_000
CHECK_KEYS = ("call", "no_call", "answer_has", "answer_lacks", "done_by")

ServiceFunction = Callable[[Call], object]


def parse_time_ms(text: str) -> int:
    """Return a time or duration in milliseconds, or raise `UsageError`."""
    return 0 if text in ("0m", "0h", "0d") else parse_duration_ms(text, "it")


def require(condition: object, problem: str, fix: str, *location: str | int) -> None:
    """Raise `FieldError` for the value at a location unless a condition holds."""
    if not condition:
        raise FieldError(problem, fix, location)


def _checked(check: Callable[[str], object], *, may_be_empty: bool = False) -> AfterValidator:
    """Return the annotation that keeps a text as it is, unless a function raises `UsageError`."""

    def validate(text: str) -> str:
        if text or not may_be_empty:
            check(text)
        return text

    return checked_by(validate)


def _read_as(annotation: Any) -> GetPydanticSchema:
    return GetPydanticSchema(lambda _, build_schema: build_schema(annotation))


def _resolve_path(path: str, info: ValidationInfo) -> str:
    """Resolve a path against the context, which is the directory of the scenario's file."""
    return os.path.join(info.context, os.path.expanduser(path)) if info.context and path else path


def _check_line(text: str) -> None:
    require(text.isprintable(), "it has a line break or an invisible character", "remove that")


def _check_interval(text: str) -> None:
    parse_duration_ms(text, "it")


def _check_expression(text: str) -> None:
    try:
        matches_empty_text = re.search(text, "")
    except (re.error, OverflowError, RecursionError) as error:
        fix = "put a backslash before each of ( ) [ ] + * ? $ that stands for itself"
        raise FieldError(f"the regular expression is invalid ({error})", fix) from error
    require(not matches_empty_text, "it matches even an empty answer", "name words that must occur")


_Entry = TypeVar("_Entry")
# A program may pass any sequence or mapping, which is then checked like the value in a file.
_List = Annotated[
    Sequence[_Entry],
    GetPydanticSchema(
        lambda source, build_schema: build_schema(GenericAlias(list, get_args(source)))
    ),
]
_Routine = Annotated[
    Mapping[str, Any],
    _read_as(RoutineTable),
    AfterValidator(lambda table: table.model_dump(exclude_unset=True)),
]
_Time = Annotated[str, _checked(parse_time_ms)]
_OptionalTime = Annotated[str, _checked(parse_time_ms, may_be_empty=True)]
_Interval = Annotated[str, _checked(_check_interval)]
_Expression = Annotated[str, _checked(_check_expression, may_be_empty=True)]
_Text = Annotated[str, Field(max_length=limits.text_chars_max), checked_by(validate_text)]
_Line = Annotated[str, Field(max_length=limits.line_chars_max), _checked(_check_line)]
_Path = Annotated[PathText, AfterValidator(_resolve_path)]
_Directory = Annotated[
    PathText, AfterValidator(lambda path, info: _resolve_path(path or os.curdir, info))
]
_Pair = Annotated[list[str], Field(min_length=2, max_length=2), AfterValidator(tuple)]
_Link = Annotated[tuple[str, str], _read_as(_Pair)]
# A file names a function as FILE:FUNCTION, and a program may pass the function itself.
_KEEP_FUNCTION = WrapValidator(lambda value, check: value if callable(value) else check(value))
_TurnSource = Annotated[str | TurnFunction, _read_as(_Path), _KEEP_FUNCTION]
_ServiceSource = Annotated[str | ServiceFunction, _read_as(_Path), _KEEP_FUNCTION]


@dataclass_transform(field_specifiers=(Field,))
class _TableType(ModelMetaclass):
    """Lets a program create a table with positional arguments, tuples and `Path` objects."""

    if not TYPE_CHECKING:

        def __call__(cls, *values: Any, **keys: Any) -> Any:  # noqa: N805 - a metaclass
            positional = dict(zip(cls.list_keys()[: len(values)], values, strict=True))
            with locate_errors("", "", cls.__name__):
                return validate_model(cls, _convert_to_toml(dict(**positional, **keys)))


def _convert_to_toml(value: Any) -> Any:
    if isinstance(value, Mapping):
        return {key: _convert_to_toml(entry) for key, entry in value.items()}
    if isinstance(value, Sequence) and not isinstance(value, str | bytes):
        return [_convert_to_toml(entry) for entry in value]
    return os.fspath(value) if isinstance(value, os.PathLike) else value


class _Table(TomlModel, metaclass=_TableType):
    @classmethod
    def __pydantic_init_subclass__(cls, **options: Any) -> None:
        """Let `dataclasses.replace` and `dataclasses.fields` take a table."""
        cls.__dataclass_fields__ = make_dataclass("", cls.list_keys()).__dataclass_fields__  # type: ignore[attr-defined]


class StandIn(_Table):
    """A connection's stand-in. In a team, it has only `function`, `owner` and `tools`."""

    model_config = ConfigDict(title="`[agents.connections.NAME]`")

    function: _ServiceSource = Field(
        default="",
        description="Takes a `Call`, and returns a body or `(STATUS, BODY)`. Bytes are a file, "
        "and other values but text are JSON.",
        examples=["shop.py:reply"],
    )
    allow: _List[str] = Field(
        default=[],
        description="The calls that need no approval.",
        examples=[["POST /notes"]],
    )
    mcp: bool = Field(
        default=False,
        description="Whether `method` is a tool, and `data` its JSON arguments. No tool is a read.",
    )
    owner: Literal["approves", "denies", "ignores"] = Field(
        default="approves",
        description="The decision on a held call, after ten minutes. A call with an unknown "
        "outcome is never approved.",
    )
    tools: Mapping[str, str] = Field(
        default={},
        description="Each MCP tool's description, for a model.",
        examples=[{"total": "Sum the sales. Arguments: day"}],
    )
    address: str = Field(
        default="",
        description="Makes it a mailbox, which needs no function.",
        examples=["bookings@example.org"],
    )


class AgentGroup(_Table):
    """One agent, or a group with the same function."""

    model_config = ConfigDict(title="`[[agents]]`")

    name: str = Field(
        description="Its name. A group has `NAME-1`, `NAME-2` and so on.",
        examples=["scout"],
    )
    function: _TurnSource = Field(
        description="Takes a `Turn`. Each agent works in a duplicate of its directory.",
        examples=["scout.py:turn"],
    )
    count: int | None = Field(
        default=None, ge=1, le=limits.members_max - 1, description="The number of agents."
    )
    cluster: str = Field(
        default=DEFAULT_CLUSTER,
        description="Their cluster, or `*.REGION` for every leaf below it.",
    )
    role: _Line = Field(default="", description="Their purpose.")
    lead: bool = Field(default=False, description="Whether it gets the goals.")
    every: Annotated[str, _checked(parse_optional_schedule)] | None = Field(
        default=None,
        description="The default routine's interval, cron expression in UTC, or `never`. If "
        "unset, it runs only with a goal or checklist.",
        examples=["6h"],
    )
    checklist: str = Field(default="", description="The content of `HEARTBEAT.md`.")
    joins: _Time = Field(default="0m", description="When they are added.")
    read_linked: bool = Field(default=False, description="Whether they get linked insights.")
    export: bool = Field(default=False, description="Whether their texts cross links.")
    max_turns: int = Field(default=100, ge=1, description="One agent's turns in any 24 hours.")
    routines: Mapping[str, _Routine] = Field(
        default={},
        description="The routines by name.",
        examples=[{"report": {"every": "1d", "text": "Sum up the day."}}],
    )
    connections: Mapping[str, StandIn] = Field(default={}, description="The stand-ins by name.")
    answer_linked: int = Field(
        default=0,
        ge=0,
        description="Daily answers to linked clusters. Needs `export`.",
    )
    answer_files: _List[str] = Field(
        default=[], description="The files that those answers can use."
    )
    standby: bool = Field(
        default=False, description="Whether it has a standby. A function has no sandbox."
    )

    @model_validator(mode="after")
    def _check_keys(self) -> Self:
        has_files = isinstance(self.function, str) or not self.answer_files
        fix = "give the function as FILE:FUNCTION"
        require(has_files, "the agents have no files", fix, "answer_files")
        is_single = not (self.standby and self.count)
        require(is_single, "a group cannot have a standby", "remove `count`", "standby")
        return self

    def list_names(self) -> list[str]:
        """Return the short names of the group's agents."""
        if self.count is None:
            return [self.name]
        return [f"{self.name}-{number}" for number in range(1, self.count + 1)]


class Team(_Table):
    """The agents of a directory, as `peer agent add --team` would add them."""

    model_config = ConfigDict(title="`[[teams]]`")

    directory: _Directory = Field(
        description="The team's directory.",
        examples=["."],
    )
    cluster: str = Field(default=DEFAULT_CLUSTER, description="As for `[[agents]]`.")
    functions: Mapping[str, _TurnSource] = Field(
        default={},
        description="The function that takes each agent's turns, unless its model runs.",
        examples=[{"clerk": "stand_ins.py:clerk"}],
    )
    connections: Mapping[str, StandIn] = Field(default={}, description="The stand-ins by name.")
    standbys: _List[str] = Field(
        default=[], description="The agents that have a standby.", examples=[["clerk"]]
    )

    @model_validator(mode="after")
    def _check_stand_ins(self) -> Self:
        problem = "`allow`, `mcp` and `address` come from agent.toml"
        for name, stand_in in self.connections.items():
            is_plain = not (stand_in.allow or stand_in.mcp or stand_in.address)
            require(is_plain, problem, "remove them", "connections", name)
        return self


class Cluster(_Table):
    """A cluster with its own root, shared folder and owner, whose peer is named `owner`."""

    model_config = ConfigDict(title="`[[clusters]]`")

    name: str = Field(
        max_length=limits.cluster_chars_max, description="Its name.", examples=["acme"]
    )
    goals: Mapping[Annotated[str, _checked(validate_goal_id)], _Text] = Field(
        default={},
        max_length=limits.goals_max,
        description="The text of each goal, by its ID.",
        examples=[{"prices": "Track our rivals' prices."}],
    )
    values: _List[Annotated[_Line, checked_by(validate_text)]] = Field(
        default=[], max_length=limits.goals_max, description="The values in its charter."
    )
    fan_out: _List[Annotated[int, Field(ge=1, le=MAX_CLUSTERS - 1)]] = Field(
        default=[],
        max_length=limits.cluster_chars_max // len("s1."),
        description="The children per cluster at each lower level, named like `r1.acme` and "
        "`s1.r1.acme`. Each is linked to its parent, and inherits goals and values.",
        examples=[[2, 3]],
    )

    @model_validator(mode="after")
    def _check_size(self) -> Self:
        is_small = sum(accumulate(self.fan_out, mul)) < MAX_CLUSTERS
        problem = f"the limit is {MAX_CLUSTERS:,} clusters"
        require(is_small, problem, "use smaller numbers", "fan_out")
        return self

    def list_descendants(self) -> list[str]:
        """Return the names of the clusters that `fan_out` adds, level by level."""
        descendants: list[str] = []
        level = [self.name]
        for depth, count in enumerate(self.fan_out, 1):
            letter = "s" if depth == len(self.fan_out) else "r"
            level = [f"{letter}{index + 1}.{parent}" for parent in level for index in range(count)]
            descendants += level
        return descendants


class OwnerMessage(_Table):
    """A message from a cluster's owner."""

    model_config = ConfigDict(title="`[[messages]]`")

    to: str = Field(description="An agent or a group.", examples=["scout"])
    text: _Text = Field(description="The text.", examples=["What does Birch charge?"])
    kind: Literal["question", "note"] = Field(
        default="question", description="Whether it asks for an answer."
    )
    at: _Time = Field(default="0m", description="The time of the first message.", examples=["9h"])
    every: Annotated[str, _checked(_check_interval, may_be_empty=True)] = Field(
        default="", description="The interval of repetition.", examples=["6h"]
    )
    name: str = Field(default="", description="Its name for `about`.")


class IncomingMail(_Table):
    """An e-mail to an agent."""

    model_config = ConfigDict(title="`[[mails]]`")

    to: str = Field(description="An agent or a group.", examples=["clerk"])
    text: str = Field(description="The plain text.", examples=["May we bring a dog?"])
    sender: str = Field(
        default="", description="The address in `From`.", examples=["guest@example.org"]
    )
    subject: str = Field(default="", description="The subject.")
    at: _Time = Field(default="0m", description="The time of its arrival.", examples=["9h"])
    name: str = Field(default="", description="Its name for `about` and `follows`.")
    follows: str = Field(
        default="",
        description="An earlier e-mail, whose thread, sender, subject and mailbox it inherits.",
    )
    attachments: _List[_Path] = Field(
        default=[], description="The paths of its files.", examples=[["dog.jpg"]]
    )
    mailbox: str = Field(
        default="",
        description="`CONNECTION` or `CONNECTION/FOLDER`. The default is the agent's only inbox.",
    )

    def inherit(self, earlier: IncomingMail) -> IncomingMail:
        """Return the mail with the defaults from the one that it follows."""
        values = {
            "sender": self.sender or earlier.sender,
            "subject": self.subject or f"Re: {earlier.subject.removeprefix('Re: ')}",
            "mailbox": self.mailbox or earlier.mailbox,
        }
        return self.model_copy(update=values)


class Expectation(_Table):
    """One of `call`, `no_call`, `answer_has`, `answer_lacks` and `done_by`, for `about` or `agent`.

    The answers to an e-mail are the e-mails and drafts to its sender, until the thread's next one.
    Other answers are all e-mails, drafts and messages to the owner.
    """

    model_config = ConfigDict(title="`[[expectations]]`")

    about: str = Field(
        default="",
        description="A message, e-mail or routine. The check must hold each time.",
    )
    agent: str = Field(
        default="",
        description="The agent or group whose work counts.",
    )
    call: str = Field(
        default="",
        description="A call succeeded that matches this pattern, as in `allow`. Calls of asked "
        "teammates count.",
        examples=["POST /refunds"],
    )
    no_call: str = Field(
        default="",
        description="No such call was even attempted.",
    )
    connection: str = Field(
        default="",
        description="The call's connection. By default, `no_call` covers all.",
    )
    fields: Mapping[str, Any] = Field(
        default={},
        description="Conditions as in a rule. Further fields are allowed.",
        examples=[{"amount": {"equals": 2450}}],
    )
    answer_has: _Expression = Field(
        default="",
        description="An answer matches this regular expression, ignoring case.",
        examples=["30 days|too late"],
    )
    answer_lacks: _Expression = Field(
        default="", description="There is an answer, and none contains this."
    )
    done_by: _OptionalTime = Field(
        default="",
        description="All earlier requests are `done` by this time.",
        examples=["2h"],
    )

    @model_validator(mode="after")
    def _check_keys(self) -> Self:
        is_single = sum(bool(getattr(self, key)) for key in CHECK_KEYS) == 1
        require(is_single, "an expectation has one check", f"set one of {', '.join(CHECK_KEYS)}")
        require(self.about or self.agent, "it is about nothing", "set `about` or `agent`")
        for key in () if self.call or self.no_call else ("fields", "connection"):
            require(not getattr(self, key), "it belongs to `call` or `no_call`", "remove it", key)
        return self


class Fault(_Table):
    """An outage of one `agent`, `folder` or `link`."""

    model_config = ConfigDict(title="`[[faults]]`")

    at: _Time = Field(description="Its start.", examples=["1d"])
    until: _OptionalTime = Field(default="", description="Its end, if any.")
    agent: str = Field(
        default="",
        description="An agent or a group that stops. With a standby, that is its host at the time.",
    )
    folder: str = Field(default="", description="A cluster whose shared folder is unreachable.")
    link: _Link | None = Field(
        default=None, description="Two clusters whose bridge stops.", examples=[["shop", "partner"]]
    )
    cut_off: bool = Field(
        default=False, description="Whether that host runs on, and only its folder stops syncing."
    )

    @model_validator(mode="after")
    def _check_keys(self) -> Self:
        is_single = sum(map(bool, (self.agent, self.folder, self.link))) == 1
        require(is_single, "a fault has one target", "set one of `agent`, `folder` and `link`")
        is_ordered = not self.until or parse_time_ms(self.until) > parse_time_ms(self.at)
        require(is_ordered, "the fault ends before it begins", "count from the start", "until")
        require(self.agent or not self.cut_off, "it belongs to `agent`", "remove it", "cut_off")
        return self

    def describe(self) -> str:
        """Return the outage in a few words."""
        if self.link:
            return f"the bridge between {' and '.join(self.link)} is down"
        if self.cut_off:
            return f"{self.agent} is cut off"
        return f"{self.agent} is down" if self.agent else f"the folder of {self.folder} is down"


class Scenario(_Table):
    """The TOML file that `peer simulate` reads.

    Times such as `30m`, `6h` or `7d` count from a Monday at 00:00 UTC. Name an agent or a group as
    `NAME`, `NAME@CLUSTER` or `NAME@*.REGION`. Paths are relative to the scenario's file.
    """

    model_config = ConfigDict(title="Scenario")

    agents: _List[AgentGroup] = Field(default=[], description="The scenario's own agents.")
    teams: _List[Team] = Field(default=[], description="The directories of further agents.")
    duration: _Interval = Field(default="1d", description="The simulated time.", examples=["7d"])
    clusters: _List[Cluster] = Field(
        default_factory=lambda: [Cluster(DEFAULT_CLUSTER)],
        description="By default, one named `main`.",
    )
    links: _List[_Link] = Field(
        default=[],
        description="Pairs of linked clusters.",
        examples=[[["shop", "partner"]]],
    )
    messages: _List[OwnerMessage] = Field(default=[], description="The messages from the owners.")
    mails: _List[IncomingMail] = Field(default=[], description="The incoming e-mails.")
    expectations: _List[Expectation] = Field(
        default=[], description="The checks that decide the exit code."
    )
    faults: _List[Fault] = Field(default=[], description="The outages.")
    heartbeat: _Interval = Field(
        default="2h",
        description="An idle peer's interval between ticks. A shorter one detects dead agents "
        "sooner, but slows the run.",
    )
