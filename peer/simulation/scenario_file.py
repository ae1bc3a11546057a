"""Read a scenario from TOML, and give each error a file and a line."""

from __future__ import annotations

import json
import os
import re
import tomllib
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import fields, replace
from difflib import get_close_matches
from pathlib import Path
from typing import Any

from peer.simulation.scenario import (
    AgentGroup,
    Cluster,
    Expectation,
    Fault,
    IncomingMail,
    Location,
    OwnerMessage,
    Scenario,
    ScenarioError,
    StandIn,
    Team,
)
from soma_protocol.errors import UsageError

_TABLES = {
    "agents": AgentGroup,
    "teams": Team,
    "clusters": Cluster,
    "messages": OwnerMessage,
    "mails": IncomingMail,
    "expectations": Expectation,
    "faults": Fault,
}


@contextmanager
def open_scenario(source: Scenario | str | os.PathLike[str]) -> Iterator[Scenario]:
    """Yield a scenario, or the one in a file, whose functions are relative to its directory.

    Raises:
        UsageError: The file is unreadable or invalid, or the block raised a `ScenarioError`.
    """
    if isinstance(source, Scenario):
        yield source
        return
    path = os.fspath(source)
    text = _read_text(path)
    try:
        yield _parse_scenario(text, path)
    except ScenarioError as error:
        keys = ".".join(key for key in error.location if isinstance(key, str))
        line = _find_line(text, error.location)
        raise UsageError(f"{path}:{line}: {keys}: {error.reason}") from error


def _read_text(path: str) -> str:
    try:
        return Path(path).read_text(encoding="utf-8-sig")
    except (OSError, UnicodeDecodeError) as error:
        reason = error.strerror if isinstance(error, OSError) else "it is not UTF-8"
        raise UsageError(f"cannot read {path} ({reason})", "name a scenario's TOML file") from error


def _parse_scenario(text: str, path: str) -> Scenario:
    from pydantic import TypeAdapter, ValidationError  # It is slow to import.

    try:
        document = tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        match = re.search(r"at line (\d+)", str(error))
        line = match[1] if match else len(text.splitlines())
        raise UsageError(f"{path}:{line}: invalid TOML: {error}") from error
    _check_keys(document, Scenario, ())
    for key, table_type in _TABLES.items():
        for index, table in enumerate(document[key] if type(document.get(key)) is list else ()):
            _check_keys(table, table_type, (key, index))
            stand_ins = table.get("connections") if isinstance(table, dict) else None
            for name, stand_in in stand_ins.items() if isinstance(stand_ins, dict) else ():
                _check_keys(stand_in, StandIn, (key, index, "connections", name))
    try:
        # Only for JSON does the strict mode accept objects and arrays as dataclasses and tuples.
        data = json.dumps(document, default=lambda moment: [str(moment)])
        scenario = TypeAdapter(Scenario).validate_json(data, strict=True)
    except ValidationError as error:
        first = error.errors()[0]
        location = first["loc"]
        if "function" in location:  # The names of its possible types follow.
            location = location[: location.index("function") + 1]
        elif "functions" in location:
            location = location[: location.index("functions") + 2]
        reason = "it is missing; add it" if first["type"] == "missing" else first["msg"]
        raise ScenarioError(location, reason.replace("Input", "it", 1)) from error
    folder = os.path.dirname(os.path.abspath(path))

    def locate(reference: object) -> str:
        return os.path.join(folder, os.path.expanduser(str(reference))) if reference else ""

    def locate_stand_ins(entry: AgentGroup | Team) -> dict[str, StandIn]:
        stand_ins = entry.connections.items()
        return {name: replace(each, function=locate(each.function)) for name, each in stand_ins}

    groups = [
        replace(group, function=locate(group.function), connections=locate_stand_ins(group))
        for group in scenario.agents
    ]
    teams = [
        replace(
            team,
            directory=locate(team.directory or os.curdir),
            functions={name: locate(function) for name, function in team.functions.items()},
            connections=locate_stand_ins(team),
        )
        for team in scenario.teams
    ]
    mails = [replace(mail, attachments=[*map(locate, mail.attachments)]) for mail in scenario.mails]
    return replace(scenario, agents=groups, teams=teams, mails=mails)


def _check_keys(table: object, table_type: Any, location: Location) -> None:
    known = [field.name for field in fields(table_type)]
    for key in table if isinstance(table, dict) else ():
        if key not in known:
            choices = get_close_matches(key, known, n=1) or known
            raise ScenarioError((*location, key), f"unknown key; use {' or '.join(choices)}")


def _find_line(text: str, location: Location) -> int:
    """Return the first line of the value at a location, or else that of the table around it.

    `tomllib` reports no positions, so this looks for the shortest prefix that has the value.
    """
    lines = text.split("\n")
    for length in range(len(location), 0, -1):
        start = 1
        for end in range(1, len(lines) + 1):
            prefix = "\n".join(lines[:end]) + "\n"
            # The bracket closes an array that has one element per line.
            document = _try_parse(prefix)
            document = _try_parse(prefix + "]") if document is None else document
            if document is not None:
                if _has_value(document, location[:length]):
                    return start
                start = end + 1
    return 1


def _try_parse(text: str) -> dict[str, Any] | None:
    with suppress(tomllib.TOMLDecodeError):
        return tomllib.loads(text)
    return None


def _has_value(value: Any, location: Location) -> bool:
    try:
        for key in location:
            value = value[key]
    except LookupError, TypeError:
        return False
    return True
