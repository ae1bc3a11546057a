"""Turn `agent.toml` and the options of `peer agent add` into an agent's configuration.

There is one path: the options edit the document, and the document yields the configuration. An
agent without the file starts from a document that is made from its stored configuration. Nothing
here changes a file or runs the agent's code, and an error names the option or the line at fault.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from typing import Any

from peer.agents.definition import machine_checks, paths
from peer.agents.definition.config import AgentConfig, Routine
from peer.agents.definition.declaration import KEY_FIELDS, RUNNER_KEYS, TABLE_KEYS, AgentRequest
from peer.agents.definition.directory import DEFINITION_FILE, check_size, read_definition
from peer.agents.definition.values import convert_option, dump_config
from peer.home.config.toml_lines import find_line
from peer.home.config.toml_source import (
    FieldError,
    decode_source,
    decode_verbatim,
    locate_errors,
    locate_field,
    parse_toml,
)
from soma_protocol.errors import UsageError
from soma_protocol.records import record, replace

_HEADER = "# After editing this file, apply it with `peer agent add NAME`.\n"


@record(kw_only=True)
class Definition:
    """A checked definition of an agent.

    Attributes:
        config: The configuration that it yields.
        original: The content of the file as it was read, or b"" if there was none.
        content: The content with the options applied.
        edited_keys: The keys whose values change for an existing agent, though no option set them.
        is_engine_writable: Whether the agent's sandboxed engine could have written the file.
    """

    config: AgentConfig
    original: bytes
    content: bytes
    edited_keys: list[str]
    is_engine_writable: bool


def build_definition(
    request: AgentRequest, applied: bytes | None, proposed: bytes = b""
) -> Definition:
    """Read an agent's file, apply the options to it, and check the result.

    Args:
        request: The agent and the options.
        applied: The content that was stored with its configuration, if any.
        proposed: The content that is to replace the file, if any.

    Raises:
        UsageError: The file or an option is invalid, or the agent would have no runner.
    """
    previous = request.previous
    original = read_definition(request.directory)
    # Until a definition is stored, the agent may have run in a sandbox that let it write the file.
    is_engine_writable = bool(
        original and applied is None and previous and paths.can_write(previous, request.directory)
    )
    check_size(DEFINITION_FILE, proposed)
    document = _Document(request, proposed or original)
    if is_engine_writable and request.options:
        raise UsageError(
            f"{document.path} has never been applied, and the agent could have written it",
            f"delete it, or read it and apply it with `peer agent add {request.name}`",
        )
    with document.locate_errors():
        document.apply_options()
        config = document.build_config(applied)
    return Definition(
        config=config,
        original=original,
        content=document.render(),
        edited_keys=document.list_edited_keys(config),
        is_engine_writable=is_engine_writable,
    )


def parse_definition(request: AgentRequest) -> AgentConfig:
    """Return the configuration in an agent's file, even if its engine or its folders are missing.

    Raises:
        UsageError: The file is invalid.
    """
    document = _Document(request, read_definition(request.directory))
    with document.locate_errors():
        return document.parse_config()


def parse_routine(request: AgentRequest, name: str, table: Mapping[str, Any]) -> Routine:
    """Return the routine that a table `[routines.NAME]` defines, or raise `UsageError`."""
    from peer.agents.definition.models.agent import RoutineTable, check_table_name
    from peer.home.config.toml_model import validate_model

    with locate_errors("", ""):  # The caller knows the table's place.
        check_table_name(name)
        routine = validate_model(RoutineTable, dict(table)).to_routine(name)
        return machine_checks.resolve_routine(routine, request)


def uses_model(directory: str) -> bool:
    """Return whether a directory's file leaves its turns to an engine, or raise `UsageError`."""
    path = os.path.join(directory, DEFINITION_FILE)
    values = parse_toml(path, decode_source(path, read_definition(directory)))
    return values.keys().isdisjoint(("run", "python"))


def rebuild_config(
    request: AgentRequest, previous: AgentConfig, applied: bytes, is_coming: Callable[[str], bool]
) -> tuple[AgentConfig, list[str]]:
    """Return the configuration of an agent from another machine, and the things that it lacks here.

    Args:
        request: The agent and its new directory, without options.
        previous: Its configuration on the other machine.
        applied: The content of `agent.toml` that yielded it, or b"" if there is none.
        is_coming: Returns whether the file or folder at an absolute path is about to be created.

    Raises:
        UsageError: The definition is invalid, or unsafe on this machine.
    """
    from peer.agents.definition.engine_keys import check_new_engines, check_sandbox

    if request.host.identity.is_simulated:  # Stand-ins replace its engines and programs.
        return replace(previous, directory=request.directory), []
    applied = applied or _Document(request._replace(previous=previous), b"").render()
    document = _Document(request, applied, is_applied=True)
    with document.locate_errors():
        # The default engine is chosen only once.
        config = replace(document.parse_config(), engines=previous.engines)
        paths.check_unconfined_paths(request, config)
    checks = [
        partial(check_new_engines, config, request),
        partial(machine_checks.require_repositories, config.repositories),
        partial(check_sandbox, config, request),
    ]
    missing = [path for path in paths.list_missing_paths(config) if not is_coming(path)]
    problems = [f"this machine lacks {path}" for path in missing]
    for check in checks:
        try:
            check()
        except UsageError as error:
            problems.append(str(error))
    return config, problems


class _Document:
    """The values of an `agent.toml`, with the text from which they came."""

    def __init__(self, request: AgentRequest, original: bytes, *, is_applied: bool = False) -> None:
        self.path = os.path.join(request.directory, DEFINITION_FILE)
        self._request = request
        self._original = original
        self._source = decode_source(self.path, original)
        self._values: dict[str, Any] = {}
        if original:
            self._values = parse_toml(self.path, self._source, allows_controls=is_applied)
        elif request.previous:
            self._values = dump_config(request.previous, request.directory)

    @contextmanager
    def locate_errors(self) -> Iterator[None]:
        """Add the key, and its line unless an option gave it, to each `FieldError` of the block."""
        try:
            yield
        except FieldError as error:
            key, name = (*error.location, "", "")[:2]
            options = self._request.options
            is_option = name in options.get(key, ()) if key in TABLE_KEYS else key in options
            is_in_file = key in self._values and not is_option
            with locate_errors(self.path, self._source if is_in_file else ""):
                raise

    def apply_options(self) -> None:
        """Set the keys for which options were given. A runner replaces the earlier one."""
        options = self._request.options
        if options.keys() & RUNNER_KEYS:
            for key in RUNNER_KEYS:
                self._values.pop(key, None)
        for key, value in options.items():
            if key in TABLE_KEYS:  # They are added to those of the file.
                self._values[key] = self._values.get(key, {}) | value
                continue
            with locate_field(key):
                self._values[key] = convert_option(key, value, self._request.directory)
            if self._values[key] == []:
                del self._values[key]

    def render(self) -> bytes:
        """Return the file's content with the present values, and with its comments."""
        # tomlkit is slow to import, and every command of the group `agent` loads this module.
        from peer.home.config.toml_editor import TomlError, update_toml

        if self._original and not self._request.options:
            return self._original
        text = decode_verbatim(self.path, self._original)
        text = self._add_new_keys(text) if text else _HEADER
        try:
            content = update_toml(text, self._values).encode()
        except TomlError as error:
            raise UsageError(f"{self.path}: {error}", "make the change in the file") from error
        check_size(self.path, content)
        return content

    def _add_new_keys(self, text: str) -> str:
        """Add a line for each new key, which tomlkit would put below a table's comment."""
        known = parse_toml(self.path, self._source)
        tables = [name for name in TABLE_KEYS if name in known]
        if not tables:
            return text
        lines = text.split("\n")
        index = min(find_line(self._source, (name,)) for name in tables) - 1
        while index and lines[index - 1].lstrip()[:1] in ("", "#"):
            index -= 1
        new_keys = [key for key in self._values if key not in (*known, *TABLE_KEYS)]
        ending = "\r" if "\r\n" in text else ""
        lines[index:index] = [f'{key} = ""{ending}' for key in new_keys]
        return "\n".join(lines)

    def list_edited_keys(self, config: AgentConfig) -> list[str]:
        """Return `Definition.edited_keys`."""
        previous = self._request.previous
        if previous is None:
            return []
        given = set(self._request.options)
        if given.intersection(RUNNER_KEYS):
            given.update(RUNNER_KEYS)
        names = [
            key
            for key in KEY_FIELDS
            if key not in (*given, *TABLE_KEYS) and self._request.changes(config, key)
        ]
        for table in TABLE_KEYS:
            added = self._request.options.get(table, {})
            changed = set(getattr(previous, table)) ^ set(getattr(config, table))
            names += sorted(
                {f"{table}.{entry.name}" for entry in changed if entry.name not in added}
            )
        return names

    def parse_config(self) -> AgentConfig:
        """Return the configuration without a default engine, even if its paths do not exist."""
        from peer.agents.definition.models.agent import AgentFile
        from peer.home.config.toml_model import validate_model

        config = validate_model(AgentFile, self._values).to_config(self._request.directory)
        return machine_checks.resolve_config(config, self._request)

    def build_config(self, applied: bytes | None) -> AgentConfig:
        """Return the checked configuration. `applied` is as in `build_definition`."""
        from peer.agents.definition.engine_keys import check_new_engines, check_sandbox

        request = self._request
        config = self.parse_config()
        machine_checks.require_new_files(config, request)
        check_new_engines(config, request)
        runners = self._values.keys() & RUNNER_KEYS
        if not runners:
            config = replace(config, engines=self._choose_engines(applied))
        is_confirmed = request.previous and request.previous.confirmed_runner == config.runner
        if is_confirmed and config.needs_answer_confirmation:
            config = replace(config, confirmed_runner=config.runner)
        paths.check_unconfined_paths(request, config)
        with locate_field(*runners):
            check_sandbox(config, request)
        return config

    def _choose_engines(self, applied: bytes | None) -> tuple[str, ...]:
        """Return the default engine. It is chosen once, so that other edits do not change it."""
        from peer.agents.definition.engine_options import choose_default_engine

        previous = self._request.previous
        if previous and previous.engines and applied:
            earlier = parse_toml(self.path, decode_source(self.path, applied), allows_controls=True)
            if not earlier.keys() & RUNNER_KEYS:
                return previous.engines
        return (choose_default_engine(self._request.host),)
