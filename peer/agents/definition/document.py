"""Turn `agent.toml` and the options of `peer agent add` into an agent's configuration.

There is one path: the options edit the document, and the document yields the configuration. An
agent without the file starts from a document that is made from its stored configuration. Nothing
here changes a file or runs the agent's code, and an error names the option or the line at fault.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager
from difflib import get_close_matches
from functools import partial
from itertools import starmap
from typing import Any

from peer.agents.definition import paths
from peer.agents.definition.config import AgentConfig, Connection, Routine
from peer.agents.definition.connections import (
    CONNECTION_KEYS,
    MAX_CONNECTIONS,
    dump_connection,
    parse_connection_key,
)
from peer.agents.definition.declaration import AgentRequest
from peer.agents.definition.directory import DEFINITION_FILE, check_size, read_definition
from peer.agents.definition.keys import list_keys
from peer.agents.definition.mailboxes import (
    check_mail_routine,
    check_mailbox_keys,
    check_mailbox_rule,
)
from peer.agents.definition.rules import parse_rule
from peer.home.config.toml_lines import find_line
from peer.home.config.toml_source import decode_source, decode_verbatim, parse_toml
from peer.home.schedule import NEVER, parse_schedule
from peer.home.validation import check_utf8, validate_text
from soma_protocol.errors import UsageError
from soma_protocol.records import record, replace

MAX_ROUTINES = 50
_TABLE_NAME = r"[a-z0-9][a-z0-9_-]{0,39}"
_ROUTINE_EXAMPLES = {
    "text": '"Report the sales."',
    "every": '"0 9 * * mon-fri"',
    "when": '"~/bin/new-orders"',
    "watch": '"~/Scans"',
    "mail": '"mail" or "mail/Invoices"',
}
_TABLES = ("routines", "connections")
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
    return _Document(request, read_definition(request.directory)).parse_config()


def parse_routine(request: AgentRequest, name: str, table: Mapping[str, Any]) -> Routine:
    """Return the routine that a table `[routines.NAME]` defines, or raise `UsageError`."""
    document = _Document(request._replace(options={"routines": {name: dict(table)}}), b"")
    document.apply_options()
    try:
        return document.parse_routines()[0]
    except UsageError as error:  # The caller knows the table's place.
        problem = error.problem.removeprefix(f"routines.{name}").lstrip(".: ")
        raise UsageError(problem, error.remedy) from error


def describe_syntax() -> str:
    """Return a line with an example for each key, below the heading of its table."""
    lines = [f"{key.name} = {key.example}" for key in list_keys().values()]
    lines += ["[routines.NAME]", *(f"{key} = {text}" for key, text in _ROUTINE_EXAMPLES.items())]
    lines += ["[connections.NAME]"]
    lines += (f"{key} = {example}" for key, (_, example) in CONNECTION_KEYS.items())
    return "\n".join(lines)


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
    from peer.agents.definition.engine_keys import check_sandbox

    applied = applied or _Document(request._replace(previous=previous), b"").render()
    document = _Document(request, applied)
    config = document.parse_config()
    config = replace(config, engines=previous.engines)  # The default engine is chosen only once.
    paths.check_unconfined_paths(request, config)
    checks: list[Callable[[], object]] = [
        partial(key.check, getattr(config, key.field), request)
        for key in list_keys().values()
        if getattr(config, key.field) and key.field not in ("function", "answer_files")
    ]
    checks.append(partial(check_sandbox, config, request))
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

    def __init__(self, request: AgentRequest, original: bytes) -> None:
        self.path = os.path.join(request.directory, DEFINITION_FILE)
        self._request = request
        self._original = original
        self._keys = list_keys()
        self._runner_keys = [key.name for key in self._keys.values() if key.is_runner]
        self._source = decode_source(self.path, original)
        self._values = parse_toml(self.path, self._source) if original else self._dump_previous()

    def _dump_previous(self) -> dict[str, Any]:
        """Return the values that yield the stored configuration, without the defaults."""
        previous = self._request.previous
        if previous is None:
            return {}
        default = AgentConfig(directory="")
        values = {
            key.name: key.dump(getattr(previous, key.field), self._request)
            for key in self._keys.values()
            if getattr(previous, key.field) != getattr(default, key.field)
        }
        for routine in previous.routines:
            table = {key: getattr(routine, key) for key in _ROUTINE_EXAMPLES}
            table["watch"] = paths.shorten_path(routine.watch, self._request.directory)
            tables = values.setdefault("routines", {})
            tables[routine.name] = {key: value for key, value in table.items() if value}
        for connection in previous.connections:
            values.setdefault("connections", {})[connection.name] = dump_connection(connection)
        return values

    @contextmanager
    def _locate_errors(self, *location: str | int) -> Iterator[None]:
        """Add the key, and its line unless an option gave it, to the errors of the block."""
        try:
            yield
        except UsageError as error:
            keys = [key for key in location if isinstance(key, str)]
            place = f"{'.'.join(keys)[:80]}: " if location else ""
            is_in_file = keys and keys[0] in self._values.keys() - self._request.options
            if self._original and is_in_file:
                place = f"{self.path}, line {find_line(self._source, location)}: {place}"
            raise UsageError(place + error.problem, error.remedy) from error

    def apply_options(self) -> None:
        """Set the keys for which options were given. A runner replaces the earlier one."""
        options = self._request.options
        if options.keys() & self._runner_keys:
            for name in self._runner_keys:
                self._values.pop(name, None)
        for name, value in options.items():
            if name in _TABLES:  # They are added to those of the file.
                self._values[name] = self._values.get(name, {}) | value
                continue
            with self._locate_errors(name):
                self._values[name] = self._keys[name].convert_option(value, self._request)
            if self._values[name] == []:
                del self._values[name]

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
        tables = [name for name in _TABLES if name in known]
        if not tables:
            return text
        lines = text.split("\n")
        index = min(find_line(self._source, (name,)) for name in tables) - 1
        while index and lines[index - 1].lstrip()[:1] in ("", "#"):
            index -= 1
        new_keys = [key for key in self._values if key not in (*known, *_TABLES)]
        ending = "\r" if "\r\n" in text else ""
        lines[index:index] = [f'{key} = ""{ending}' for key in new_keys]
        return "\n".join(lines)

    def list_edited_keys(self, config: AgentConfig) -> list[str]:
        """Return `Definition.edited_keys`."""
        previous = self._request.previous
        if previous is None:
            return []
        given = set(self._request.options)
        if given.intersection(self._runner_keys):
            given.update(self._runner_keys)
        names = [
            key.name
            for key in self._keys.values()
            if key.name not in given and getattr(previous, key.field) != getattr(config, key.field)
        ]
        for table in _TABLES:
            added = self._request.options.get(table, {})
            changed = set(getattr(previous, table)) ^ set(getattr(config, table))
            names += sorted(
                {f"{table}.{entry.name}" for entry in changed if entry.name not in added}
            )
        return names

    def parse_config(self) -> AgentConfig:
        """Return the configuration without a default engine, even if its paths do not exist."""
        request = self._request
        self._check_key_names(self._values, [*self._keys, *_TABLES])
        runners = [name for name in self._values if name in self._runner_keys]
        if len(runners) > 1:
            with self._locate_errors(runners[1]):
                raise UsageError("an agent has one runner", f"keep {' or '.join(runners)}")
        fields = {}
        for key in (self._keys[name] for name in self._values if name not in _TABLES):
            with self._locate_errors(key.name):
                value = _check_type(self._values[key.name], key.annotation, key.name, key.example)
                fields[key.field] = key.parse(value, request)
        connections = self._list_tables("connections", MAX_CONNECTIONS)
        config = AgentConfig(
            directory=request.directory,
            routines=self.parse_routines(),
            connections=tuple(starmap(self._parse_connection, connections)),
            **fields,
        )
        for index, routine in enumerate(config.routines):
            if routine.mail:
                with self._locate_errors("routines", routine.name, "mail"):
                    check_mail_routine(routine, config.routines[:index], config.connections)
        with self._locate_errors("write"):
            paths.check_own_folders(config)
        return config

    def parse_routines(self) -> tuple[Routine, ...]:
        return tuple(starmap(self._parse_routine, self._list_tables("routines", MAX_ROUTINES)))

    def build_config(self, applied: bytes | None) -> AgentConfig:
        """Return the checked configuration. `applied` is as in `build_definition`."""
        from peer.agents.definition.engine_keys import check_sandbox

        request = self._request
        config = self.parse_config()
        for routine in config.routines:
            if routine.watch and self._is_new(routine):
                with self._locate_errors("routines", routine.name, "watch"):
                    paths.require_folder(routine.watch)
        runners = [name for name in self._values if name in self._runner_keys]
        if not runners:
            config = replace(config, engines=self._choose_engines(applied))
        is_confirmed = request.previous and request.previous.confirmed_runner == config.runner
        if is_confirmed and config.needs_answer_confirmation:
            config = replace(config, confirmed_runner=config.runner)
        is_moved = request.previous is not None and request.previous.directory != request.directory
        for key in (self._keys[name] for name in self._values if name not in _TABLES):
            if request.changes(config, key.name, key.field) or (is_moved and key.name == "python"):
                with self._locate_errors(key.name):
                    key.check(getattr(config, key.field), request)
        paths.check_unconfined_paths(request, config, self._locate_errors)
        with self._locate_errors(*runners):
            check_sandbox(config, request)
        return config

    def _check_key_names(
        self, table: Mapping[str, Any], known: Collection[str], *location: str
    ) -> None:
        for name in (name for name in table if name not in known):
            with self._locate_errors(*location, name):
                if not location and name == "mcp":
                    raise UsageError(
                        "servers are now connections", "remove it, and add --import-mcp"
                    )
                if location and name in self._keys:
                    raise UsageError("this table has no such key", "move it above the first table")
                choices = get_close_matches(name.lower(), known, 1) or known
                raise UsageError("unknown key", f"use {', '.join(choices)}")

    def _choose_engines(self, applied: bytes | None) -> tuple[str, ...]:
        """Return the default engine. It is chosen once, so that other edits do not change it."""
        from peer.agents.definition.engine_options import choose_default_engine

        previous = self._request.previous
        if previous and previous.engines and applied:
            earlier = parse_toml(self.path, decode_source(self.path, applied))
            if not earlier.keys() & self._runner_keys:
                return previous.engines
        return (choose_default_engine(self._request.host),)

    def _list_tables(self, key: str, limit: int) -> Iterator[tuple[str, dict[str, Any]]]:
        """Yield the name and the values of each routine or connection."""
        tables = self._values.get(key, {})
        wrong_type = UsageError("the type is wrong", f"start each one with [{key}.NAME]")
        with self._locate_errors(key):
            if not isinstance(tables, dict):
                raise wrong_type
        for index, (name, table) in enumerate(tables.items()):
            with self._locate_errors(key, name):
                if index == limit:
                    raise UsageError(f"an agent can have {limit} {key}", "combine some")
                if not isinstance(table, dict):
                    raise wrong_type
                if not re.fullmatch(_TABLE_NAME, name):
                    raise UsageError("the name is invalid", "use up to 40 of a-z, 0-9, - and _")
            yield name, table

    def _parse_connection(self, name: str, table: dict[str, Any]) -> Connection:
        self._check_key_names(table, CONNECTION_KEYS, "connections", name)
        with self._locate_errors("connections", name):
            check_mailbox_keys(table)
            if len(table.keys() & {"url", "mcp", "imap"}) != 1:
                raise UsageError(
                    "a connection has one service",
                    "set url for an HTTP API, imap for a mailbox, or else mcp",
                )
        fields: dict[str, Any] = {}
        for key in sorted(table, key=list(CONNECTION_KEYS).index):
            annotation, example = CONNECTION_KEYS[key]
            with self._locate_errors("connections", name, key):
                _check_type(table[key], annotation, key, example)
                fields |= parse_connection_key(table, key) if key != "allow" else {}
        locate = partial(self._locate_errors, "connections", name, "allow")
        fields["allow"] = tuple(
            parse_rule(entry, partial(locate, index), is_http="url" in table)
            for index, entry in enumerate(table.get("allow", ()))
        )
        for index, rule in enumerate(fields["allow"] if "imap" in table else ()):
            with locate(index):
                check_mailbox_rule(rule)
        connection = Connection(name=name, **fields)
        previous = self._request.previous
        with self._locate_errors("connections", name, "mcp"):
            if not (previous and connection in previous.connections):
                paths.check_server_command(connection, self._request.directory)
        return connection

    def _parse_routine(self, name: str, table: dict[str, Any]) -> Routine:
        with self._locate_errors("routines", name):
            if name == "heartbeat":
                raise UsageError(
                    "this routine is built in",
                    "set `every` at the top of the file and write HEARTBEAT.md, or rename it",
                )
        self._check_key_names(table, _ROUTINE_EXAMPLES, "routines", name)
        fields = {}
        for key, value in table.items():
            with self._locate_errors("routines", name, key):
                text = _check_type(value, str, key, _ROUTINE_EXAMPLES[key])
                fields[key] = self._parse_routine_value(key, text)
        routine = Routine(name=name, **fields)
        self._check_routine(routine)
        return routine

    def _parse_routine_value(self, key: str, text: str) -> str:
        if key == "every":
            return "" if text == NEVER else parse_schedule(text)
        if key == "watch":
            return paths.resolve_granted_folder(text, self._request)
        return validate_text(text).strip()

    def _is_new(self, routine: Routine) -> bool:
        previous, directory = self._request.previous, self._request.directory
        return not (previous and previous.directory == directory and routine in previous.routines)

    def _check_routine(self, routine: Routine) -> None:
        request = self._request
        with self._locate_errors("routines", routine.name):
            if not routine.text:
                raise UsageError("it has no text", f"add text = {_ROUTINE_EXAMPLES['text']}")
        with self._locate_errors("routines", routine.name, "when"):
            if routine.when and not routine.every:
                raise UsageError("the command has no schedule", 'add a line such as every = "5m"')
        if not self._is_new(routine):
            return
        with self._locate_errors("routines", routine.name, "when"):
            paths.check_condition(routine.when, request.directory)
        with self._locate_errors("routines", routine.name, "watch"):
            if routine.watch:
                paths.check_watched_folder(routine.watch, request)


def _check_type(value: Any, annotation: Any, key: str, example: str) -> Any:
    """Return a value if it has a type and its texts are usable, or else raise `UsageError`."""
    from pydantic import TypeAdapter, ValidationError

    texts = list(value.values()) if isinstance(value, dict) else value
    for text in texts if isinstance(texts, list) else [texts]:
        if isinstance(text, str):
            check_utf8(text, "the value")
            if "\0" in text:
                raise UsageError("the value contains a null character", "remove it")
    try:
        return TypeAdapter(annotation).validate_python(value, strict=True)
    except ValidationError as error:
        raise UsageError("the type is wrong", f"use the form {key} = {example}") from error
