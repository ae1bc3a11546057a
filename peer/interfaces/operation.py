'''Declare an action once, and let every interface present it.

    @operation("knowledge mute", callers=("form",), examples=["peer knowledge mute payroll"])
    def mute(peer: LocalPeer, subject: str, *, remove: bool = False) -> Result[list[str]]:
        """Hide knowledge from a topic, a peer or a cluster."""

The function is the Python API: `mute(peer, "payroll")` checks the caller, and returns the value of
the result. The command line, MCP, the dashboard and a chat derive their arguments from its
signature, and their help from its docstring. Keyword-only parameters become options, whose help
is in the section `Args`; see `parameters`. The adapters are `cli.operation_commands`,
`mcp.operation_tools` and `web.operation_forms`.

An operation is found by its place. Its module is `operations/NOUN.py`, or any module of the package
`operations/NOUN/`, in `peer.interfaces` or in an extension. NOUN is its first word. A caller
such as `"turn"` must be spelled out in that module, or the tool is not found.
'''

from __future__ import annotations

import importlib
import inspect
import os
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cached_property, lru_cache, update_wrapper
from typing import (
    TYPE_CHECKING,
    Any,
    Concatenate,
    Literal,
    NamedTuple,
    Self,
    overload,
)

from peer.home.agent_facts import load_turn_origin
from peer.home.caller import Caller, get_agent_name
from peer.home.extension_points import list_manifests
from peer.home.validation import blame_field
from peer.interfaces.parameters import Parameter, Upload, list_parameters
from soma_protocol.errors import HumanNeededError, SomaError, UsageError

if TYPE_CHECKING:
    from peer.interfaces.handle import PeerHandle

# The user may always call an operation, as a command or from Python. `agent` allows the same to
# agents. The others add it to the dashboard, the chat, or the tools of one kind of MCP server.
# `outsider` allows it to an outsider's turn, so the operation must keep to that turn's request.
ServerKind = Literal["turn", "session", "task"]
CallerKind = Literal["agent", "outsider", "form", "chat", ServerKind]
_AGENT_CALLERS = frozenset(("agent", "turn", "session", "task"))
_operations: dict[str, Operation[Any, ..., Any]] = {}


class Note(str):
    """A line that explains a result. A command prints it on stderr."""

    __slots__ = ()


class IdLine(str):
    """A line with only the ID of a new item. A tool labels it, and a form can lead to its page."""

    __slots__ = ()


class Result[T](NamedTuple):
    """The outcome of an operation, for programs and for people.

    Attributes:
        value: The return value in Python, and the JSON document.
        lines: The text. A generator runs only if the text is shown.
        warnings: Sentences that are shown with both the text and the JSON document.
        json: The JSON document, or a function that builds it, if it differs from `value`.
        error: An error that is reported after the result, such as that it awaits an approval.
            In Python, `value` states the same.
        on_shown: Runs once the result has reached the caller, for example to mark it as read.
    """

    value: T
    lines: Iterable[str]
    warnings: Iterable[str | None] = ()
    json: object = None
    error: SomaError | None = None
    on_shown: Callable[[], None] | None = None

    def to_json(self) -> Any:
        """Return the JSON document."""
        document = self.json() if callable(self.json) else self.json
        return self.value if document is None else document

    def confirm_shown(self) -> None:
        """Run `on_shown`, if there is one."""
        if self.on_shown is not None:
            self.on_shown()

    def list_problems(self) -> list[str]:
        """Return the warnings and the error, for an interface that shows them with the text."""
        return [str(problem) for problem in (*self.warnings, self.error) if problem]


class Tool(NamedTuple):
    """The MCP tool of an operation, if it differs from the command. Each request pays for its size.

    Attributes:
        servers: The kinds of server that have it. They need not be repeated in `callers`.
        name: Its name, instead of the operation's words.
        description: Its description, instead of the summary and the help of each parameter.
        parameters: The names of the parameters that it has, separated by spaces, instead of all.
            A positional one among them is required if its default is None.
        defaults: Other defaults, which also apply to the parameters that it lacks.
        needs_others: Whether it is offered only if the agent has teammates or their items.
    """

    servers: Sequence[ServerKind]
    name: str = ""
    description: str = ""
    parameters: str = ""
    defaults: Mapping[str, object] = {}
    needs_others: bool = False


class Operation[S, **P, T]:
    """A typed function with its permitted callers. Assigned in the class `Peer`, it is a method.

    Its first parameter, the subject, is a `LocalPeer`, or a `SigningSession` if it `signs`. One
    that must start quickly takes a `PeerHandle`. See `operation` for the attributes.
    """

    def __init__(
        self,
        function: Callable[Concatenate[S, P], Result[T]],
        words: str,
        *,
        callers: Sequence[CallerKind],
        tools: Sequence[Tool],
        examples: Sequence[str],
        is_query: bool,
        publishes: bool,
        signs: bool,
    ) -> None:
        update_wrapper(self, function)
        self.function = function
        self.words = words
        self.callers = frozenset(callers).union(*(tool.servers for tool in tools))
        self.tools = tools
        self.examples = examples
        self.is_query = is_query
        self.publishes = publishes
        self.signs = signs

    def __call__(self, subject: S, /, *args: P.args, **kwargs: P.kwargs) -> T:
        """Run the operation from Python, and return its value."""
        return self._run_from_python(subject, *args, **kwargs).value

    @overload
    def __get__(self, peer: None, owner: type) -> Self: ...
    @overload
    def __get__(self, peer: PeerHandle, owner: type) -> Callable[P, T]: ...
    def __get__(self, peer: Any, owner: type) -> Any:
        def method(*args: Any, **kwargs: Any) -> T:
            result = self._run_from_python(self.get_subject(peer), *args, **kwargs)
            if warnings := list(result.warnings):
                peer.warning = next(filter(None, warnings), None)
            return result.value

        return self if peer is None else update_wrapper(method, self.function)

    def _run_from_python(self, subject: S, /, *args: Any, **kwargs: Any) -> Result[T]:
        arguments = inspect.signature(self.function).bind(subject, *args, **kwargs).arguments
        result = self.run(subject, dict(list(arguments.items())[1:]))
        result.confirm_shown()
        return result

    def get_subject(self, peer: PeerHandle) -> Any:
        """Return a handle's `LocalPeer`, or the handle itself if the function takes that."""
        annotation = next(iter(inspect.signature(self.function).parameters.values())).annotation
        return peer if "PeerHandle" in str(annotation) else peer.local

    def read_fields(self, fields: Mapping[str, Any]) -> dict[str, Any]:
        """Convert the fields of a form or a tool to arguments: split lists, and drop empty ones."""
        lists = {each.name for each in self.parameters if each.is_multiple}
        return {
            name: value.replace(",", " ").split() if name in lists else value
            for name, value in fields.items()
            if value not in (None, "")
        }

    def run(
        self, subject: S, arguments: Mapping[str, Any], via: CallerKind | None = None
    ) -> Result[T]:
        """Check the caller and the arguments, and call the function.

        Args:
            subject: The peer or the signing session.
            arguments: The values by name, which may be texts from a form or a chat. None selects
                the default.
            via: The form, chat or kind of MCP server that calls, or None for a command or Python.

        Raises:
            HumanNeededError: The caller may not run the operation, or may not give an argument.
            UsageError: An argument is missing, unknown or invalid.
        """
        is_agent = bool(get_agent_name(getattr(subject, "caller", Caller())))
        if (via and via not in self.callers) or (is_agent and not self.callers & _AGENT_CALLERS):
            raise HumanNeededError(f"only the user can run `peer {self.words}`; ask your user")
        if is_agent and "outsider" not in self.callers:
            self._refuse_outsider(subject)
        function: Callable[..., Result[T]] = self.function
        return function(subject, **self.check_arguments(arguments, via, is_agent=is_agent))

    def check_arguments(
        self, arguments: Mapping[str, Any], via: CallerKind | None, *, is_agent: bool = False
    ) -> dict[str, Any]:
        """Return the normal form of the arguments that differ from their defaults; see `run`."""
        if unknown := arguments.keys() - {parameter.name for parameter in self.parameters}:
            raise UsageError(f"`peer {self.words}` has no argument {min(unknown)[:40]!r}")
        values = {}
        for parameter in self.parameters:
            value = arguments.get(parameter.name)
            if value is None and via == "form" and parameter.is_required_in_form:
                with blame_field(parameter.name):
                    raise UsageError(f"“{parameter.label}” is empty", "fill it in")
            if value is None and parameter.is_required:
                raise UsageError(f"no {parameter.name} given; see `peer {self.words} --help`")
            if value is None or value == parameter.default:
                continue
            if parameter.details.is_user_only and (is_agent or via not in (None, "form")):
                raise HumanNeededError(
                    f"only the user, not an agent, can give `{parameter.name}` to"
                    f" `peer {self.words}`; ask your user"
                )
            is_upload = (
                via
                and parameter.details.is_attachment
                and all(isinstance(each, Upload) for each in value)
            )
            if parameter.details.is_path and via and not is_upload:
                raise UsageError(f"to name a file, run `peer {self.words}` in a terminal")
            values[parameter.name] = parameter.validate(value)
        return values

    def _refuse_outsider(self, subject: Any) -> None:
        """Keep an outsider's turn from changing other work, and a confined one from seeing it."""
        origin = load_turn_origin(subject.home)
        if origin.is_confined or (origin.is_outsiders and not self.is_query):
            raise HumanNeededError(
                f"a turn that serves an outsider cannot run `peer {self.words}`",
                "tell your owner, who can ask for that in a new message",
            )

    @property
    def description(self) -> str:
        """The docstring without its sections."""
        text = inspect.getdoc(self.function) or ""
        return re.split(r"\n\n(?:Args|Returns|Raises):\n", text)[0]

    @property
    def summary(self) -> str:
        """The first paragraph of the docstring."""
        return self.description.partition("\n\n")[0]

    @cached_property
    def parameters(self) -> list[Parameter]:
        """The parameters after the subject."""
        return list_parameters(self.function)


def operation[S, **P, T](
    words: str,
    *,
    examples: Sequence[str],
    callers: Sequence[CallerKind] = (),
    tools: Sequence[Tool] = (),
    is_query: bool = False,
    publishes: bool = False,
    signs: bool = False,
) -> Callable[[Callable[Concatenate[S, P], Result[T]]], Operation[S, P, T]]:
    """Return a decorator that declares a function as an operation.

    Args:
        words: Its command, such as `task tell`.
        examples: The command lines that end its help.
        callers: The callers that it has besides the user; see `CallerKind`.
        tools: Its MCP tools, where they differ from the command.
        is_query: Whether it changes nothing, so that its command fails if the output is lost.
        publishes: Whether its text leaves the home, so that its command has `--allow-secret`.
        signs: Whether it signs as a steward, so that its command has the passphrase options.
    """

    def declare(function: Callable[Concatenate[S, P], Result[T]]) -> Operation[S, P, T]:
        declared = Operation(
            function,
            words,
            callers=callers,
            tools=tools,
            examples=examples,
            is_query=is_query,
            publishes=publishes,
            signs=signs,
        )
        _operations.setdefault(words, declared)  # A later extension cannot displace an operation.
        return declared

    return declare


def find_operation(words: str) -> Operation[Any, ..., Any] | None:
    """Return the operation of a command, or None. A module named after its verb is tried first."""
    noun, _, verb = words.partition(" ")
    for module, _ in _list_modules(noun, first=verb.partition(" ")[0]):
        if words not in _operations:
            importlib.import_module(module)
    return _operations.get(words)


def list_operations(noun: str = "") -> list[Operation[Any, ..., Any]]:
    """Import and return the operations of one noun, or of all, sorted by their words."""
    modules = {importlib.import_module(module).__name__ for module, _ in _list_modules(noun)}
    return [each for _, each in sorted(_operations.items()) if each.function.__module__ in modules]


def list_tool_operations(kind: CallerKind) -> list[Operation[Any, ..., Any]]:
    """Return the operations that a kind of server or a chat can call, sorted by their words.

    Importing all operations would add a third to the cost of a turn, so this imports only the
    modules whose source has the kind as a string literal, other than as the key of a dictionary.
    """
    modules = {
        importlib.import_module(module).__name__
        for module, path in _list_modules("")
        if _has_literal(path, kind)
    }
    declared = (each for _, each in sorted(_operations.items()) if kind in each.callers)
    return [each for each in declared if each.function.__module__ in modules]


@lru_cache(maxsize=1_024)  # A forked turn inherits the results.
def _has_literal(path: str, kind: str) -> bool:
    with suppress(FileNotFoundError), open(path, "rb") as file:  # A package may be empty.
        return bool(re.search(rf"""["']{kind}["'](?!:)""".encode(), file.read()))
    return False


def _list_modules(noun: str, first: str = "") -> Iterator[tuple[str, str]]:
    """Yield the name and path of each module of a noun, or of all, beginning with the core's."""
    places = [("peer.interfaces.operations", os.path.join(os.path.dirname(__file__), "operations"))]
    places += [
        (f"{manifest.package}.{name}", manifest.get_path(name.replace(".", os.sep)))
        for manifest in list_manifests()
        for name in manifest.operations
    ]
    for package, directory in places:
        for name in (name for name in _list_names(directory) if noun in ("", name)):
            verbs = sorted(_list_names(os.path.join(directory, name)), key=first.__ne__)
            for parts in [[name, verb] for verb in verbs] or [[name]]:
                path = f"{os.path.join(directory, *parts)}.py"
                yield ".".join([package, *parts]), path


def _list_names(directory: str) -> list[str]:
    files = sorted(os.listdir(directory)) if os.path.isdir(directory) else []
    names = (file.removesuffix(".py") for file in files)
    return [name for name in names if name.isidentifier() and name[0].isalpha()]
