"""Read the parameters of an operation from its signature, and define their common types."""

from __future__ import annotations

import inspect
import re
from collections.abc import Callable, Iterable, Sequence
from types import NoneType, UnionType
from typing import TYPE_CHECKING, Annotated, Any, Literal, Union, get_args, get_origin

import click

from peer.home.storage.paths import expand_user_path
from peer.home.validation import blame_field, check_utf8, validate_text
from soma_protocol import limits, names
from soma_protocol.errors import RuleError, UsageError
from soma_protocol.records import NamedTuple

if TYPE_CHECKING:
    from peer.bus.mail.attachments import AttachmentSource


class Upload(str):
    """The name of a file that a form attaches, in place of a path. `source` has its content."""

    source: AttachmentSource


class Param(NamedTuple):
    """The details of a parameter that its type and name do not give, for use in `Annotated`.

    Attributes:
        option: The name of the option, such as `--from`.
        metavar: The placeholder for its value in the help.
        parse: Validates and normalizes each given value, for every interface.
        bounds: The lowest and the highest number allowed.
        is_text: Whether it is free text, which a command can also read from a file.
        is_path: Whether it names a local file. Only a command or Python may then give it, because
            other callers need not have access to this machine's files.
        is_attachment: Whether a form may give an `Upload` in place of each path.
        is_user_only: Whether agents, tools and chats must leave it at its default.
        is_hidden: Whether its command has no option for it.
        label: The name of its field in a form, if that differs from its own.
        hint: The help below that field, if that differs from the command's.
    """

    option: str = ""
    metavar: str | None = None
    parse: Callable[[Any], Any] | None = None
    bounds: tuple[float, float] | None = None
    is_text: bool = False
    is_path: bool = False
    is_attachment: bool = False
    is_user_only: bool = False
    is_hidden: bool = False
    label: str = ""
    hint: str | None = None


class Parameter(NamedTuple):
    """One parameter of an operation, as the interfaces need it.

    Attributes:
        kind: The type of one value: `str`, `int`, `float`, `bool` or a `Literal`.
        is_multiple: Whether it takes a sequence of such values.
        is_option: Whether it is keyword-only.
        default: Its default, or `inspect.Parameter.empty`.
    """

    name: str
    kind: Any
    is_multiple: bool
    is_option: bool
    default: Any
    help: str
    details: Param

    @property
    def is_required(self) -> bool:
        """Whether it has no default."""
        return self.default is inspect.Parameter.empty

    @property
    def is_required_in_form(self) -> bool:
        """Whether a form needs it. That includes a main text, which a command may leave out."""
        return self.is_required or (self.details.is_text and not self.is_option)

    @property
    def is_flag(self) -> bool:
        """Whether it is either on or off."""
        return self.kind is bool

    @property
    def choices(self) -> tuple[str, ...]:
        """The values of a `Literal`, or else none."""
        return get_args(self.kind)

    @property
    def option(self) -> str:
        """The name of its option on the command line."""
        return self.details.option or f"--{self.name.replace('_', '-')}"

    @property
    def label(self) -> str:
        """The name of its field in a form."""
        words = self.name.removeprefix("is_").replace("_", " ")
        return self.details.label or ("ID" if words == "id" else words.capitalize())

    @property
    def has_field(self) -> bool:
        """Whether a form offers it by default."""
        return not self.details.is_hidden and (
            self.details.is_attachment or not self.details.is_path
        )

    @property
    def click_type(self) -> click.ParamType[Any]:
        """The converter from text to one value."""
        if self.kind is int and (bounds := self.details.bounds):
            return click.IntRange(int(bounds[0]), int(bounds[1]))
        return click.Choice(self.choices) if self.choices else click.types.convert_type(self.kind)

    def validate(self, value: Any) -> Any:
        """Return a given value in its normal form, or raise `UsageError`."""
        with blame_field(self.name):
            if self.is_multiple:
                values = (value,) if isinstance(value, str) else value
                return tuple(map(self._validate_one, values))
            return self._validate_one(value)

    def _validate_one(self, value: Any) -> Any:
        if isinstance(value, Upload):
            return value
        try:
            value = self.click_type(value) if isinstance(value, str) else value
        except click.BadParameter as error:
            raise UsageError(f"invalid {self.name}: {error.message}") from error
        if (bounds := self.details.bounds) and not bounds[0] <= value <= bounds[1]:
            raise UsageError(f"{self.name} must be from {bounds[0]} to {bounds[1]}, not {value}")
        return self.details.parse(value) if self.details.parse else value


def list_parameters(function: Callable[..., Any]) -> list[Parameter]:
    """Return a function's parameters after the first, with their help from the section `Args`."""
    section = (inspect.getdoc(function) or "").partition("\nArgs:\n")[2].split("\n\n")[0]
    helps = dict(re.findall(r"^    (\w+): (.*(?:\n {8}.*)*)", section, re.MULTILINE))
    _, *declared = inspect.signature(function).parameters.values()
    return [
        _describe_parameter(each, function.__globals__, helps.get(each.name, ""))
        for each in declared
    ]


def _describe_parameter(declared: inspect.Parameter, scope: dict[str, Any], help: str) -> Parameter:
    # Unlike `get_type_hints`, this lets the subject and the result use names that are not imported.
    kind = declared.annotation
    kind = eval(kind, scope) if isinstance(kind, str) else kind  # noqa: S307 - Our own source.
    details, is_multiple = Param(), False
    while (origin := get_origin(kind)) not in (None, Literal):
        if origin is Annotated:
            details = kind.__metadata__[-1]
        is_multiple |= origin not in (Annotated, Union, UnionType)
        kind = next(each for each in get_args(kind) if each is not NoneType)
    is_option = declared.kind is declared.KEYWORD_ONLY
    help = " ".join(help.split())
    return Parameter(declared.name, kind, is_multiple, is_option, declared.default, help, details)


def parse_id(value: str) -> str:
    """Return an item's ID or a prefix of one in lower case, or raise `UsageError`."""
    text = value.lower()
    if not re.fullmatch(f"[a-z2-7]{{1,{limits.item_id_chars}}}", text):
        raise UsageError(f"invalid ID {value[:80]!r}; run `peer inbox` to see message IDs")
    return text


def parse_line(text: str, label: str = "the text") -> str:
    """Return one line for a signed document without its newline, or raise `UsageError`."""
    text = text.removesuffix("\n").removesuffix("\r")
    check_utf8(text, label)
    if len(text) > limits.line_chars_max or re.search(r"[\x00-\x1f\x7f]", text):
        raise UsageError(f"{label} must be one line of at most {limits.line_chars_max} characters")
    return text


def parse_name(text: str) -> str:
    """Return `text` if it is a valid peer or steward name, or raise `UsageError`."""
    try:
        return names.check_name(text)
    except RuleError as error:
        raise UsageError(f"{error.reason}; choose another name") from error


def parse_path(path: str) -> str:
    """Expand `~` in a path. Raise `HumanNeededError` if it is closed to a calling agent."""
    from peer.trust.governance.secret_screening import refuse_closed_path

    expanded = expand_user_path(path)
    refuse_closed_path(expanded)
    return expanded


def parse_peer(text: str) -> str:
    """Return `text` if it is a valid short name or full address, or raise `UsageError`."""
    try:
        return str(names.Address.parse(text)) if "@" in text else names.check_name(text)
    except RuleError as error:
        raise UsageError(f"{error.reason}; run `peer member list` to list the members") from error


Id = Annotated[str, Param(metavar="ID", parse=parse_id)]
Text = Annotated[str, Param(metavar="TEXT", parse=validate_text, is_text=True)]
Line = Annotated[str, Param(metavar="TEXT", parse=parse_line, is_text=True)]
Reason = Annotated[str, Param(metavar="TEXT", is_text=True)]
# The ID of the chat message that asks for a change. A task's coordinator applies it only once.
ChatMessage = Annotated[str, Param(is_hidden=True)]
Attempt = Annotated[int | None, Param(is_hidden=True)]  # The one of a task that a page has shown.
# Only `open_files` may read these, because an `Upload` is not a path.
Files = Annotated[
    Sequence[str], Param(metavar="FILE", is_path=True, is_attachment=True, label="Files", hint="")
]
Topics = Annotated[Iterable[str], Param("--topic", "T", hint="")]
