"""Turn `agent.toml` and the options of `peer agent add` into an agent's configuration.

There is one path: the options edit the document, and the document yields the configuration. An
agent without the file starts from a document that is made from its stored configuration. Nothing
here changes a file or runs the agent's code, and an error names the option or the line at fault.
"""

from __future__ import annotations

import os
import re
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from difflib import get_close_matches
from typing import Any

from peer.agents.definition import paths
from peer.agents.definition.config import AgentConfig, Routine
from peer.agents.definition.directory import DEFINITION_FILE, check_size, read_definition
from peer.agents.definition.hooks import AgentRequest, DefinitionHooks
from peer.agents.definition.keys import list_keys
from peer.home.config.toml_source import decode_source, find_line, parse_toml
from peer.home.extension_points import list_hooks
from peer.home.schedule import NEVER, parse_schedule
from peer.home.validation import check_utf8, validate_text
from peer.platform.encoding import decode_text
from soma_protocol.errors import UsageError
from soma_protocol.records import record, replace

MAX_ROUTINES = 50
_ROUTINE_NAME = r"[a-z0-9][a-z0-9_-]{0,39}"
_ROUTINE_EXAMPLES = {
    "text": '"Report the sales."',
    "every": '"0 9 * * mon-fri"',
    "when": '"~/bin/new-orders"',
    "watch": '"~/Scans"',
}
_UNSUPPORTED_KEYS = ("connections", "read", "web")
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


def build_definition(request: AgentRequest, applied: bytes | None) -> Definition:
    """Read an agent's file, apply the options to it, and check the result.

    Args:
        request: The agent and the options.
        applied: The content that was stored with its configuration, if any.

    Raises:
        UsageError: The file or an option is invalid, or the agent would have no runner.
    """
    previous = request.previous
    original = read_definition(request.directory)
    # Until a definition is stored, the agent may have run in a sandbox that let it write the file.
    is_engine_writable = bool(
        original and applied is None and previous and paths.can_write(previous, request.directory)
    )
    document = _Document(request, original)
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
        return values

    @contextmanager
    def _locate_errors(self, *location: str) -> Iterator[None]:
        """Add the key, and its line unless an option gave it, to the errors of the block."""
        try:
            yield
        except UsageError as error:
            place = f"{'.'.join(location)[:80]}: " if location else ""
            is_in_file = location and location[0] in self._values.keys() - self._request.options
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
        text = self._add_new_keys(decode_text(self._original)) if self._original else _HEADER
        try:
            content = update_toml(text, self._values).encode()
        except TomlError as error:
            raise UsageError(f"{self.path}: {error}", "make the change in the file") from error
        check_size(self.path, content)
        return content

    def _add_new_keys(self, text: str) -> str:
        """Add a line for each new key, which tomlkit would put below a routine's comment."""
        if "routines" not in self._values:
            return text
        lines = text.split("\n")
        index = find_line(self._source, ("routines",)) - 1
        while index and lines[index - 1].lstrip()[:1] in ("", "#"):
            index -= 1
        known = parse_toml(self.path, self._source)
        ending = "\r" if "\r\n" in text else ""
        lines[index:index] = [f'{key} = ""{ending}' for key in self._values if key not in known]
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
        routines = {routine.name for routine in set(previous.routines) ^ set(config.routines)}
        return names + [f"routines.{name}" for name in sorted(routines)]

    def build_config(self, applied: bytes | None) -> AgentConfig:
        """Return the checked configuration. `applied` is as in `build_definition`."""
        request = self._request
        self._check_key_names(self._values, [*self._keys, "routines"])
        runners = [name for name in self._values if name in self._runner_keys]
        if len(runners) > 1:
            with self._locate_errors(runners[1]):
                raise UsageError("an agent has one runner", f"keep {' or '.join(runners)}")
        fields = {}
        for key in (self._keys[name] for name in self._values if name != "routines"):
            with self._locate_errors(key.name):
                value = _check_type(self._values[key.name], key.annotation, key.name, key.example)
                fields[key.field] = key.parse(value, request)
        config = AgentConfig(directory=request.directory, routines=self._parse_routines(), **fields)
        if not runners:
            config = replace(config, engines=self._choose_engines(applied))
        is_moved = request.previous is not None and request.previous.directory != request.directory
        for key in (self._keys[name] for name in self._values if name != "routines"):
            if request.changes(config, key.name, key.field) or (is_moved and key.name == "python"):
                with self._locate_errors(key.name):
                    key.check(getattr(config, key.field), request)
        paths.check_unconfined_paths(request, config, self._locate_errors)
        with self._locate_errors(*runners):
            for hooks in list_hooks(DefinitionHooks):
                hooks.check_runner(config, request)
        return config

    def _check_key_names(
        self, table: Mapping[str, Any], known: Collection[str], *location: str
    ) -> None:
        for name in (name for name in table if name not in known):
            with self._locate_errors(*location, name):
                if not location and name in _UNSUPPORTED_KEYS:
                    raise UsageError("this version does not support the key", "remove it")
                if location and name in self._keys:
                    raise UsageError("a routine has no such key", "move it above the first table")
                choices = get_close_matches(name.lower(), known, 1) or known
                raise UsageError("unknown key", f"use {', '.join(choices)}")

    def _choose_engines(self, applied: bytes | None) -> tuple[str, ...]:
        """Return the default engine. It is chosen once, so that other edits do not change it."""
        previous = self._request.previous
        if previous and previous.engines and applied:
            earlier = parse_toml(self.path, decode_source(self.path, applied))
            if not earlier.keys() & self._runner_keys:
                return previous.engines
        for hooks in list_hooks(DefinitionHooks):
            if engines := hooks.choose_engines(self._request.host):
                return engines
        raise UsageError("an agent needs a runner", "give --run COMMAND or --python FILE:FUNCTION")

    def _parse_routines(self) -> tuple[Routine, ...]:
        tables = self._values.get("routines", {})
        with self._locate_errors("routines"):
            if not isinstance(tables, dict):
                raise UsageError("the type is wrong", "start each routine with [routines.NAME]")
        for name in list(tables)[MAX_ROUTINES:]:
            with self._locate_errors("routines", name):
                raise UsageError(f"an agent can have {MAX_ROUTINES} routines", "combine some")
        return tuple(self._parse_routine(name, table) for name, table in tables.items())

    def _parse_routine(self, name: str, table: object) -> Routine:
        with self._locate_errors("routines", name):
            if not isinstance(table, dict):
                raise UsageError("the type is wrong", "start each routine with [routines.NAME]")
            if not re.fullmatch(_ROUTINE_NAME, name):
                raise UsageError("the name is invalid", "use up to 40 of a-z, 0-9, - and _")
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
            return paths.resolve_path(text, self._request.directory)
        return validate_text(text).strip()

    def _check_routine(self, routine: Routine) -> None:
        request = self._request
        with self._locate_errors("routines", routine.name):
            if not routine.text:
                raise UsageError("it has no text", f"add text = {_ROUTINE_EXAMPLES['text']}")
        with self._locate_errors("routines", routine.name, "when"):
            if routine.when and not routine.every:
                raise UsageError("the command has no schedule", 'add a line such as every = "5m"')
        previous = request.previous
        if previous and previous.directory == request.directory and routine in previous.routines:
            return
        with self._locate_errors("routines", routine.name, "when"):
            paths.check_condition(routine.when, request.directory)
        with self._locate_errors("routines", routine.name, "watch"):
            if routine.watch:
                paths.check_watched_folder(routine.watch, request)


def _check_type(value: Any, annotation: Any, key: str, example: str) -> Any:
    """Return a value if it has a type and its texts are usable, or else raise `UsageError`."""
    from pydantic import TypeAdapter, ValidationError

    for text in value if isinstance(value, list) else [value]:
        if isinstance(text, str):
            check_utf8(text, "the value")
            if "\0" in text:
                raise UsageError("the value contains a null character", "remove it")
    try:
        return TypeAdapter(annotation).validate_python(value, strict=True)
    except ValidationError as error:
        raise UsageError("the type is wrong", f"use the form {key} = {example}") from error
