"""Add or revoke one rule, without putting any other edit of `agent.toml` into effect.

The same change is made in three places: the configuration, the stored text that yielded it, and the
file. The file comes last, so after a kill it shows as an edit that is not in effect.
"""

from __future__ import annotations

import json
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

from peer.agents.definition.config import Rule, load_agent_config, save_agent_config
from peer.agents.definition.directory import (
    DEFINITION_FILE,
    check_size,
    read_definition,
    write_definition,
)
from peer.agents.definition.rules import dump_rule, format_rule_binding, format_rule_table
from peer.home.agent_facts import BINDING_KIND
from peer.home.config.toml_lines import KeyPath, scan_statements
from peer.home.config.toml_source import decode_source, parse_toml
from peer.home.storage import Home, paths, state_keys
from peer.trust.approvals.store import ApprovalStore
from soma_protocol.errors import UsageError
from soma_protocol.records import replace

SPARE_FILE = "definition.spare"  # In an agent's identity directory; see `keep_spare_definition`.


@contextmanager
def keep_spare_definition(database: Home) -> Iterator[None]:
    """Copy the definition that a block stores to a file, for a repair that finds it lost.

    The agent can write its `agent.toml`, so that is no substitute. A kill leaves no file rather
    than one with grants that the owner has taken back.
    """
    path = os.path.join(os.path.dirname(database.db.path), SPARE_FILE)
    with suppress(FileNotFoundError):
        os.unlink(path)
    yield
    values = map(database.state.get, (state_keys.AGENT_CONFIG, state_keys.AGENT_DEFINITION))
    data = json.dumps([(value or b"").hex() for value in values]).encode()
    with suppress(OSError):  # A repair then asks the owner for the definition.
        paths.write_private(path, data)


def set_rule(
    home: Home,
    connection: str,
    rule: str | Rule,
    *,
    is_present: bool,
    in_transaction: Callable[[], object] = lambda: None,
) -> str:
    """Add a rule to a connection unless it has it, or revoke it.

    Args:
        home: The agent's database. Only a revocation may be part of a larger transaction.
        connection: The connection's name.
        rule: The rule.
        is_present: True adds it, and False revokes it.
        in_transaction: Called in the transaction that changes the configuration.

    Returns:
        A warning if the change is in effect but the file lacks it, or else "".

    Raises:
        UsageError: The definition cannot hold the rule. Nothing has changed.
    """
    failure: UsageError | None = None
    with keep_spare_definition(home):
        try:
            with home.db.atomic(durable=True):
                directory = _store_rule(home, connection, rule, is_present=is_present)
                in_transaction()
        except UsageError as error:  # The spare file is then written for the unchanged definition.
            failure = error
    if failure:
        raise failure
    try:
        content = read_definition(directory)
        if (edited := _edit_text(content, connection, rule, is_present=is_present)) != content:
            write_definition(directory, edited)
    except (UsageError, OSError) as error:
        problem = error.problem if isinstance(error, UsageError) else error.strerror
        return (
            f"this is in effect, but {DEFINITION_FILE} could not be changed ({problem});"
            f" {'add' if is_present else 'remove'} the rule there before the next `peer agent add`"
        )
    return ""


def _store_rule(home: Home, name: str, rule: str | Rule, *, is_present: bool) -> str:
    """Change the configuration and its text, and return the agent's directory."""
    config = load_agent_config(home)
    connections = []
    for connection in config.connections:
        allow = connection.allow
        if connection.name == name and is_present != (rule in allow):
            allow = (*allow, rule) if is_present else tuple(old for old in allow if old != rule)
        if connection.name == name:  # The owner has decided about it at the present address.
            home[ApprovalStore].delete(
                kind=BINDING_KIND, subject=format_rule_binding(connection, rule)
            )
        connections.append(replace(connection, allow=allow))
    save_agent_config(home, replace(config, connections=tuple(connections)))
    if applied := home.state.get(state_keys.AGENT_DEFINITION):
        edited = _edit_text(applied, name, rule, is_present=is_present)
        home.state.put(state_keys.AGENT_DEFINITION, edited)
    return config.directory


def _edit_text(content: bytes, name: str, rule: str | Rule, *, is_present: bool) -> bytes:
    """Return a definition with or without a rule, keeping its comments, or raise `UsageError`."""
    if not content:
        return content
    source = decode_source(DEFINITION_FILE, content)
    values = parse_toml(DEFINITION_FILE, source, allows_controls=True)
    connections = values.get("connections")
    table = connections.get(name) if isinstance(connections, dict) else None
    if not isinstance(table, dict) or not isinstance(entries := table.get("allow", []), list):
        raise UsageError(f"it has no valid [connections.{name}]")
    indices = [
        index
        for index, entry in enumerate(entries)
        if _defines(entry, rule, is_http="url" in table)
    ]
    if is_present == bool(indices):
        return content
    location = ("connections", name)
    if is_present:
        table["allow"] = [*entries, dump_rule(rule)]
        text = _insert_table(source, location, format_rule_table(name, dump_rule(rule)))
    else:
        table["allow"] = [entry for index, entry in enumerate(entries) if index not in indices]
        text = _delete_tables(source, [(*location, "allow", index) for index in indices])
    if table["allow"] == []:
        del table["allow"]
    if not _has_values(text, values):  # The file has `allow = [...]`, and not tables.
        text = _update_list(source, values)
    edited = (text.replace("\n", "\r\n") if b"\r\n" in content else text).encode()
    check_size(DEFINITION_FILE, edited)
    return edited


def _defines(entry: object, rule: str | Rule, *, is_http: bool) -> bool:
    from peer.agents.definition.models.rule import parse_rule

    try:
        return parse_rule(entry, is_http=is_http) == rule
    except UsageError:
        return False


def _has_values(text: str, values: dict[str, Any]) -> bool:
    try:
        return parse_toml(DEFINITION_FILE, text, allows_controls=True) == values
    except UsageError:
        return False


def _insert_table(source: str, parent: KeyPath, table: str) -> str:
    """Insert a table after the last statement of another, or else at the end."""
    lines = source.removesuffix("\n").split("\n")
    statements = [each for each in scan_statements(source) if each.table[: len(parent)] == parent]
    index = statements[-1].lines.stop if statements else len(lines)
    return "\n".join([*lines[:index], "", table, *lines[index:], ""])


def _delete_tables(source: str, locations: list[KeyPath]) -> str:
    lines = source.split("\n")
    for statement in reversed(scan_statements(source)):
        if any(statement.table[: len(location)] == location for location in locations):
            start = statement.lines.start
            is_below_gap = not statement.values and start > 0 and not lines[start - 1].strip()
            del lines[start - is_below_gap : statement.lines.stop]
    return "\n".join(lines)


def _update_list(source: str, values: dict[str, Any]) -> str:
    from peer.home.config.toml_editor import TomlError, update_toml  # tomlkit is slow to import.

    try:
        return update_toml(source, values)
    except TomlError as error:
        raise UsageError(f"{DEFINITION_FILE}: {error}", "make the change in the file") from error
