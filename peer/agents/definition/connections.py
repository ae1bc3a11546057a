"""Check the `[connections.NAME]` tables of `agent.toml`, and describe what they grant.

No error quotes a value, because it may be a secret that was pasted into the wrong place.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterator, Mapping
from typing import Any
from urllib.parse import parse_qsl, urlsplit

from peer.agents.definition.config import SECRET_REFERENCE, AgentConfig, Connection, Rule
from peer.agents.definition.mailboxes import MAILBOX_KEYS, list_mailbox_risks, parse_mailbox_value
from peer.agents.definition.oauth import (
    OAUTH_EXAMPLE,
    describe_oauth,
    dump_oauth,
    is_loopback,
    parse_oauth,
)
from peer.agents.definition.rules import describe_rule, dump_rule, parse_read
from peer.home.secret_formats import locate_formats
from peer.home.secrets import MIN_DISTINCT_CHARS, list_credentials
from peer.home.validation import validate_name, validate_text
from peer.platform.shell import join_posix
from soma_protocol import limits
from soma_protocol.errors import UsageError
from soma_protocol.records import replace

UsageDescriber = Callable[[Connection, str | Rule], str]  # It says how much of a rule is used.

MAX_CONNECTIONS = 20
# The type of each key, for pydantic, and an example.
CONNECTION_KEYS: Mapping[str, tuple[Any, str]] = {
    "url": (str, '"https://shop.example.org/api"'),
    "mcp": (list[str] | str, '["uvx", "notes-server"] or "https://example.org/mcp"'),
    **MAILBOX_KEYS,
    "description": (str, '"The orders of the shop"'),
    "headers": (dict[str, str], '{ Authorization = "Bearer ${SHOP_TOKEN}" }'),
    "oauth": (dict[str, Any], OAUTH_EXAMPLE),
    "env": (dict[str, str], '{ PASSWORD = "${MAIL_PASSWORD}" }'),
    "hosts": (list[str], '["imap.example.org:993"]'),
    "tools": (list[str], '["search", "get_*"]'),
    "reads": (list[str], '["POST /search"], or ["list_*"] for MCP'),
    "allow": (list[Any], '["POST /notes"], or start each rule with [[connections.NAME.allow]]'),
    "idempotent": (bool, "true"),
    "approvers": (list[str], '["manager"]'),
}
_MAX_DESCRIPTION_CHARS = 2_000
_MAX_PORT = 65_535
_CONTROL = r"[\x00-\x1f\x7f-\x9f]"
_HOST = r"(?:(?:\*\.)?[a-z0-9_]([a-z0-9_.-]*[a-z0-9])?|\[[0-9a-f:]+\])(?::(?P<port>\d{1,5}))?"
_RESERVED_HEADERS = r"(?i)connection|content-length|transfer-encoding|idempotency-key|range"


def parse_connection_key(table: Mapping[str, Any], key: str) -> dict[str, Any]:
    """Return the field of `Connection` that one key sets, or raise `UsageError`.

    Args:
        table: A table that has `url`, `mcp` or `imap`, and whose values have the right types.
        key: One of its keys, apart from `allow`.
    """
    value = table[key]
    is_local = isinstance(table.get("mcp"), list)
    if key in MAILBOX_KEYS:
        return {key: parse_mailbox_value(key, value)}
    if key == "description":
        if len(value) > _MAX_DESCRIPTION_CHARS:
            raise UsageError(
                f"it exceeds {_MAX_DESCRIPTION_CHARS} characters", "put the rest in AGENTS.md"
            )
        return {key: validate_text(value).strip()}
    if key in ("url", "mcp"):
        field = "url" if key == "url" else "mcp_command" if is_local else "mcp_url"
        return {field: _parse_command(value) if field == "mcp_command" else _parse_url(value)}
    if key == "oauth":
        return {key: parse_oauth(table, _parse_url)}
    if key == "reads":
        return {key: tuple(parse_read(text, is_http="url" in table) for text in value)}
    if key in ("tools", "approvers"):
        is_tools = key == "tools"
        return {
            key: _parse_tools(value, is_http="url" in table) if is_tools else parse_people(value)
        }
    if key == "idempotent":
        if value and "url" not in table:
            raise UsageError("an MCP server gets no Idempotency-Key", "remove it")
        return {key: value}
    if is_local and key == "headers":
        raise UsageError("a local server gets no headers", "use env")
    if not is_local and key != "headers":
        raise UsageError("only a local MCP server has this key", "remove it")
    return {key: tuple(map(_parse_host, value)) if key == "hosts" else _parse_pairs(key, value)}


def parse_people(people: list[str]) -> tuple[str, ...]:
    """Return the value of `people` or `approvers`, or raise `UsageError`."""
    if len(people) > limits.named_people_max:
        raise UsageError(f"it names over {limits.named_people_max} people", "remove some")
    for name in people:
        validate_name(name, "person")
    return tuple(dict.fromkeys(people))


def _parse_tools(patterns: list[str], *, is_http: bool) -> tuple[str, ...]:
    if is_http:
        raise UsageError("an HTTP API has no tools", "remove it")
    if not patterns or not all(text and text.isprintable() for text in patterns):
        raise UsageError("it is empty, or has an invalid name", "name tools, or remove it for all")
    return tuple(dict.fromkeys(patterns))


def _check_template(name: str, text: str) -> None:
    """Raise `UsageError` unless a value is one line that has references in place of secrets."""
    literal = re.sub(SECRET_REFERENCE, "", text)
    if re.search(_CONTROL, text):
        raise UsageError("a value contains a control character", "remove it")
    if "${" in literal:
        raise UsageError("a reference to a secret is invalid", "use the form ${SHOP_TOKEN}")
    # A short value may be a setting, as in `AUTH = "plain"`.
    may_be_secret = literal == text and (len(text) >= MIN_DISTINCT_CHARS or "passw" in name.lower())
    has_password = re.search(r"://[^\s:/@]*:[^\s/]+@", literal)
    if (
        has_password
        or any(locate_formats(literal))
        or (may_be_secret and list_credentials(name, text))
    ):
        raise UsageError(
            "it seems to hold a secret, which the agent could read in this file",
            "write ${KEY} in its place, and store it with `peer agent secret NAME KEY`",
        )


def _parse_url(text: str) -> str:
    try:
        url = urlsplit(text)
        host = url.netloc.rpartition("@")[2].lower()
        is_valid = url.scheme in ("http", "https") and url.port != 0 and re.fullmatch(_HOST, host)
    except ValueError:
        is_valid = False
    if not is_valid or re.search(r"[^!-~]|[#\\]|//\*", text):
        raise UsageError(
            "the URL is invalid, or its host is not written out",
            'use the form "https://shop.example.org/api", or a list for a command',
        )
    for name, value in [("", text), *parse_qsl(url.query)]:
        _check_template(name, value)
    return text


def _parse_command(words: list[str]) -> tuple[str, ...]:
    if not words or not words[0].strip():
        raise UsageError("the command is empty", 'use the form ["uvx", "notes-server"]')
    for previous, word in zip(["", *words], words, strict=False):
        if re.search(SECRET_REFERENCE, word):
            raise UsageError("other programs can read a command line", "pass the secret in env")
        name, has_value, value = word.partition("=")
        _check_template("", word)
        if has_value:
            _check_template(name, value)
        elif previous.startswith("-") and "=" not in previous and not word.startswith("-"):
            _check_template(previous, word)
    return tuple(words)


def _parse_pairs(key: str, values: Mapping[str, str]) -> tuple[tuple[str, str], ...]:
    for name, text in values.items():
        if not re.fullmatch(r"[A-Za-z_][A-Za-z0-9_]*" if key == "env" else "[A-Za-z0-9_.-]+", name):
            raise UsageError("a name is invalid", f"use the form {CONNECTION_KEYS[key][1]}")
        if key == "headers" and re.fullmatch(_RESERVED_HEADERS, name):
            raise UsageError(f"the header {name} cannot be set", "remove it")
        _check_template(name, text)
    return tuple(values.items())


def _parse_host(text: str) -> str:
    match = re.fullmatch(_HOST, text.lower())
    if not match or not 0 < int(match["port"] or 1) <= _MAX_PORT:
        raise UsageError("a host is invalid", 'use the form "example.org" or "example.org:993"')
    return text.lower()


def dump_connection(connection: Connection) -> dict[str, Any]:
    """Return the table that yields a connection."""
    table = {
        "url": connection.url,
        "mcp": connection.mcp_url or list(connection.mcp_command),
        **{key: getattr(connection, key) for key in MAILBOX_KEYS},
        "description": connection.description,
        "headers": dict(connection.headers),
        "oauth": connection.oauth and dump_oauth(connection.oauth),
        "env": dict(connection.env),
        "hosts": list(connection.hosts),
        "tools": list(connection.tools),
        "reads": list(connection.reads),
        "allow": list(map(dump_rule, connection.allow)),
        "idempotent": connection.idempotent,
        "approvers": list(connection.approvers),
    }
    return {key: value for key, value in table.items() if value}


def describe_connection(
    connection: Connection, describe_usage: UsageDescriber | None = None
) -> Iterator[str]:
    """Yield an imperative phrase for a connection, its secrets and the calls that it allows."""
    name = connection.name
    kind = "API" if connection.url else "MCP server"
    if connection.imap:
        kind = f"mailbox of {connection.address}"
    yield f"connect it to {name}, the {kind} {describe_destination(connection)}"
    if keys := connection.secret_keys:
        yield f"give {name} the secret{'s' if keys[1:] else ''} {', '.join(keys)}"
    if connection.oauth:
        yield describe_oauth(name, connection.oauth)
    if headers := ", ".join(f"`{header}: {value}`" for header, value in connection.headers):
        yield f"send {name} {headers}"
    if connection.imap:
        yield f"let it read all mail of {connection.address} unasked, and leave drafts"
    if connection.tools:
        yield f"give it only these tools of {name}: {', '.join(connection.tools)}"
    if reads := [*(["any GET or WebDAV query"] if connection.url else []), *connection.reads]:
        yield f"let it read {name} unasked with {', '.join(reads)}"
    for rule in connection.allow:
        usage = f"; {describe_usage(connection, rule)}" if describe_usage else ""
        yield f"let it call {name} unasked with {describe_rule(rule)}{usage}"
    has_free_calls = reads or connection.allow or connection.imap
    deciders = " or ".join(["you", *connection.approvers])
    yield f"ask {deciders} before each {'other ' if has_free_calls else ''}call to {name}"
    if connection.idempotent:
        yield f"retry unknown calls to {name} unasked, trusting it to honour Idempotency-Key"


def describe_destination(connection: Connection) -> str:
    """Return the words after "the server" that say where a connection's secrets go."""
    if connection.imap:
        return f"at {' and '.join(filter(None, [connection.imap, connection.smtp]))}"
    if not connection.mcp_command:
        url = connection.url or connection.mcp_url
        login, has_login, _ = urlsplit(url).netloc.rpartition("@")  # It can look like a host.
        if has_login:
            return f"at {url.replace(f'{login}@', '', 1)}, with the login `{login}`"
        return f"at {url}"
    hosts = f", which may reach {', '.join(connection.hosts)}" if connection.hosts else ""
    # A variable can name the host of a local server, or change the code that it runs.
    variables = "".join(f"{name}={join_posix([value])} " for name, value in connection.env)
    return f"`{variables}{join_posix(connection.mcp_command)}`{hosts}"


def describe_recipient(connection: Connection, key: str) -> str:
    """Return the words after "the server" that say where one of a connection's secrets goes."""
    client = connection.oauth
    if not (client and key in client.secret_keys):
        return describe_destination(connection)
    if key in replace(connection, oauth=None).secret_keys:
        return f"{describe_destination(connection)}, and the one at {client.token}"
    return f"at {client.token}"


def list_connection_risks(connection: Connection) -> Iterator[str]:
    """Yield the warnings about a mailbox's rules, and about requests without encryption."""
    yield from list_mailbox_risks(connection)
    url = urlsplit(connection.url or connection.mcp_url)
    if url.scheme == "http" and not is_loopback(url.geturl()):
        yield f"calls to {connection.name} and their secrets travel UNENCRYPTED; prefer https"


def describe_missing_secret(name: str, key: str) -> str:
    """Return the problem of an agent's missing secret, and its fix."""
    return f"the secret {key} is missing; store it with `peer agent secret {name} {key}`"


def list_moved_secrets(
    config: AgentConfig, previous: AgentConfig | None, stored_keys: Collection[str]
) -> Iterator[str]:
    """Yield a warning for each stored secret that a new configuration sends to a new place."""
    earlier = previous.connections if previous else ()
    for connection in config.connections:
        for key in (key for key in connection.secret_keys if key in stored_keys):
            destination = describe_recipient(connection, key)
            if not any(
                key in old.secret_keys and describe_recipient(old, key) == destination
                for old in earlier
            ):
                yield f"the stored secret {key} goes to a NEW place: the server {destination}"
