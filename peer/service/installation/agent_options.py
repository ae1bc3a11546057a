"""Check the options of `peer agent add`, and combine them with an agent's earlier configuration.

Nothing here changes a file or runs the agent's code. Only the options that are given are checked,
so that a budget can be raised while the directory or an engine is missing.
"""

from __future__ import annotations

import ast
import os
import re
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing
from itertools import permutations
from typing import Any, TypeVar

from peer.agents.turns.directory import SCRIPT_SUFFIXES
from peer.kernel.base.agent_config import (
    AgentConfig,
    find_host_folder,
    is_agent_home,
    load_agent_config,
)
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.base.schedule import parse_optional_schedule
from peer.kernel.base.validation import check_utf8, parse_duration_ms
from peer.kernel.platform.drives import is_inside
from peer.kernel.storage import open_home_in
from peer.kernel.storage.paths import get_home_root, get_share_directory, list_identities
from soma_protocol.errors import UsageError
from soma_protocol.records import record, replace

T = TypeVar("T")
NO_GRANTS = "none"  # As the only value of a repeatable option, it withdraws the earlier ones.
MAX_BUDGET_USD = 1_000_000
_MIN_BUDGET_USD = 0.01


class ExtraAgentOptions(ABC):
    """The values of the options that an extension adds to `peer agent add`."""

    @abstractmethod
    def apply(
        self, host: LocalPeer, config: AgentConfig, options: AgentOptions, *, is_new: bool
    ) -> AgentConfig:
        """Return a configuration with these values, or raise `UsageError` if one is invalid."""

    @abstractmethod
    def describe(self, host: LocalPeer, config: AgentConfig) -> Iterable[str]:
        """Return an imperative phrase for each permission that the user is to confirm."""

    def list_warnings(self, host: LocalPeer, config: AgentConfig, *, is_new: bool) -> Iterable[str]:
        """Return the problems that the user must solve after the agent has been added."""
        return ()


@record(kw_only=True)
class AgentOptions:
    """The options as the user gave them. None keeps the earlier value.

    `AgentConfig` describes them, except that `budget_usd` is in dollars and `timeout` is a
    duration such as `30m`.
    """

    directory: str | None = None
    role: str | None = None
    command: str | None = None
    function: str | None = None
    every: str | None = None
    budget_usd: float | None = None
    max_turns: int | None = None
    timeout: str | None = None
    exports_insights: bool | None = None
    linked_insights: bool | None = None
    extra: Sequence[ExtraAgentOptions] = ()


def build_agent_config(
    host: LocalPeer, name: str, previous: AgentConfig | None, options: AgentOptions
) -> AgentConfig:
    """Return the configuration that results from applying options to an agent.

    Args:
        host: The peer that hosts the agent.
        name: The agent's name.
        previous: Its configuration so far, or None if it is new.
        options: The given options.

    Raises:
        UsageError: An option is invalid, or a new agent lacks a directory or a runner.
    """
    if options.directory is not None:
        directory = os.path.realpath(options.directory)
        check_directory(host, name, directory)
        config = replace(previous or AgentConfig(directory=directory), directory=directory)
    elif previous is None:
        raise UsageError(
            f"a new agent needs a directory for its instructions and notes: `peer agent add {name} "
            f"~/agents/{name}`"
        )
    else:
        config = previous
    config = _choose_runner(replace(config, **_parse_limits(options)), options)
    for extra in options.extra:
        config = extra.apply(host, config, options, is_new=previous is None)
    if not (config.engines or config.command or config.function):
        raise UsageError(
            "a new agent needs a runner", "give --run COMMAND or --python FILE:FUNCTION"
        )
    if config.function and options.directory is not None:
        _find_function(config.function, config.directory)
    _check_scripts(host, name, config)
    return config


def parse_grants(
    values: Sequence[str], parse: Callable[[str], T], earlier: tuple[T, ...]
) -> tuple[T, ...]:
    """Return the list that the values of a repeatable option give, or else the earlier one."""
    if list(values) == [NO_GRANTS]:
        return ()
    return tuple(dict.fromkeys(map(parse, values))) or earlier


def check_directory(host: LocalPeer, name: str, directory: str) -> None:
    """Raise `UsageError` unless the agent `name` can have a directory to itself (HOSTED-4).

    Args:
        host: The peer that hosts the agent.
        name: The agent's name.
        directory: An absolute path without links, which need not exist.
    """
    assert host.folder is not None
    check_utf8(directory, "the directory")
    remedy = f"choose a directory of its own, such as ~/agents/{name}"
    if is_inside(os.path.expanduser("~"), directory):
        raise UsageError(f"{directory} would give the agent all of your files", remedy)
    home = get_home_root(host.folder)
    reserved = {home: "which holds your keys"}
    for _, identity in list_identities(home, "peers"):
        if share := get_share_directory(identity.share):
            reserved[share] = "the shared folder"
    for other_name, other in _list_other_agents(host, name):
        reserved[other.directory] = f"the directory of the agent {other_name}"
    for path, description in reserved.items():
        if is_inside(directory, path) or is_inside(path, directory):
            raise UsageError(f"{directory} overlaps {path}, {description}", "choose another")
    existing = directory
    while not os.path.lexists(existing) and existing != os.path.dirname(existing):
        existing = os.path.dirname(existing)
    if not os.path.isdir(existing):
        raise UsageError(f"{existing} is not a directory", remedy)
    if not os.access(existing, os.R_OK | os.W_OK | os.X_OK):
        raise UsageError(f"you cannot write to {existing}", f"change its permissions, or {remedy}")


def _list_other_agents(host: LocalPeer, name: str) -> Iterator[tuple[str, AgentConfig]]:
    """Yield the name and configuration of each agent in the home, except the host's `name`."""
    assert host.folder is not None
    for folder, identity in list_identities(get_home_root(host.folder), "peers"):
        host_folder = find_host_folder(folder)
        if host_folder and (host_folder, identity.name) != (host.folder, name):
            with closing(open_home_in(folder)) as database:
                if is_agent_home(database):
                    yield identity.name, load_agent_config(database)


def _check_scripts(host: LocalPeer, name: str, config: AgentConfig) -> None:
    """Raise `UsageError` if a confined engine could rewrite the code of another agent."""
    for other in _list_other_agents(host, name):
        for (writer_name, writer), (victim_name, victim) in permutations([(name, config), other]):
            is_confined = writer.engines and not writer.is_unconfined
            for path in _list_scripts(victim):
                if is_confined and is_inside(path, writer.directory):
                    raise UsageError(
                        f"{victim_name} runs {path} without a sandbox, and the engine of "
                        f"{writer_name} could rewrite it",
                        f"move it into the directory of {victim_name}",
                    )


def _list_scripts(config: AgentConfig) -> Iterator[str]:
    """Yield the paths of the code that an agent's function or command names."""
    words = re.findall(r"""[^\s;&|()<>"'`]+""", config.command)
    for word in (config.function.rpartition(":")[0], *words):
        path = os.path.join(config.directory, os.path.expanduser(os.path.expandvars(word)))
        if word.endswith(SCRIPT_SUFFIXES) or (os.path.isfile(path) and os.access(path, os.X_OK)):
            yield from (os.path.normpath(path), os.path.realpath(path))


def _parse_limits(options: AgentOptions) -> dict[str, Any]:
    """Return the fields for those of the role, the schedule, limits and switches that are given."""
    fields: dict[str, Any] = {
        "role": options.role,
        "every": options.every,
        "max_turns": options.max_turns,
        "exports_insights": options.exports_insights,
        "linked_insights": options.linked_insights,
    }
    if options.every is not None:
        parse_optional_schedule(options.every)
    if options.timeout is not None:
        fields["timeout_ms"] = parse_duration_ms(options.timeout, "--timeout")
    if options.budget_usd is not None:
        if not _MIN_BUDGET_USD <= options.budget_usd <= MAX_BUDGET_USD:  # NaN fails this too.
            raise UsageError(
                f"--budget {options.budget_usd:g} is out of range",
                f"give the dollars per day, from {_MIN_BUDGET_USD} to {MAX_BUDGET_USD}",
            )
        fields["budget_micro_usd"] = round(options.budget_usd * 1_000_000)
    return {name: value for name, value in fields.items() if value is not None}


def _choose_runner(config: AgentConfig, options: AgentOptions) -> AgentConfig:
    """Return a configuration with the given runner, or else with its earlier one, if any."""
    if options.command is not None and options.function is not None:
        raise UsageError("an agent has one runner", "use only one of --run and --python")
    cleared = replace(config, engines=(), command="", function="")
    if options.command is not None:
        check_utf8(options.command, "--run")
        if not options.command.strip():
            raise UsageError("--run is empty", "give the command that takes a turn")
        return replace(cleared, command=options.command)
    if options.function is not None:
        return replace(cleared, function=_find_function(options.function, config.directory))
    return config


def _find_function(reference: str, directory: str) -> str:
    """Return a `FILE:FUNCTION` as it is stored, after checking it by parsing the file.

    A relative path starts at the agent's directory, or else at the working directory.
    """
    check_utf8(reference, "--python")
    file, _, name = reference.rpartition(":")
    if not file or not name.isidentifier():
        raise UsageError(f"--python {reference[:80]!r} is invalid", "use the form agent.py:turn")
    file = os.path.expanduser(file)
    if not os.path.exists(os.path.join(directory, file)) and os.path.exists(file):
        file = os.path.abspath(file)
    path = os.path.join(directory, file)
    try:
        with open(path, "rb") as source:
            module = ast.parse(source.read(), path)
    except OSError as error:
        raise UsageError(
            f"cannot read {path} ({error.strerror})", "create it first, or correct --python"
        ) from error
    except (SyntaxError, ValueError) as error:
        raise UsageError(f"{path} is not valid Python: {error}", "correct it first") from error
    if not _binds_name(module, name):
        raise UsageError(f"{path} defines no function {name}", "correct --python FILE:FUNCTION")
    return f"{file}:{name}"


def _binds_name(node: ast.AST, name: str) -> bool:
    """Return whether code may define, assign or import a global name."""
    if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
        return node.name == name
    if isinstance(node, ast.alias):
        return (node.asname or node.name) in (name, "*")
    if isinstance(node, ast.Name):
        return node.id == name and isinstance(node.ctx, ast.Store)
    return any(_binds_name(child, name) for child in ast.iter_child_nodes(node))
