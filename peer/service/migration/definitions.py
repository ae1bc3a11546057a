"""Convert an agent's configuration, so that it has the rights that it had (FORMAT-181).

Two of them now need a key in `agent.toml`. An approval for good becomes the entry of `allow` that
names exactly its target. An agent that version 0.6 kept from its sandboxed teammates gets an
`accept_from` that does the same. The configuration and its stored text change with the database,
and the file follows.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from peer.agents.connections.permissions import format_target, hash_connection
from peer.agents.connections.secrets import delete_secret
from peer.agents.connections.store import CallStore
from peer.agents.definition.config import (
    AgentConfig,
    decode_agent_config,
    load_agent_config,
    save_agent_config,
)
from peer.agents.definition.directory import (
    DEFINITION_FILE,
    check_size,
    read_definition,
    write_definition,
)
from peer.agents.definition.editing import keep_spare_definition
from peer.agents.definition.rules import parse_pattern
from peer.home.agent_facts import Guard, Right, RightKind
from peer.home.config.toml_editor import TomlError, update_toml
from peer.home.config.toml_source import decode_source, parse_toml
from peer.home.local_peer import LocalPeer
from peer.home.storage import Home, state_keys
from peer.home.text import one_line
from peer.trust.policy import build_classifier, select_rights
from soma_protocol import canonical
from soma_protocol.errors import UsageError
from soma_protocol.page import ALL
from soma_protocol.records import replace

_TARGET_CHARS = 120
_NOT_IN_FILE = (
    f"its {DEFINITION_FILE} could not be changed to match, or has edits that are not in effect. "
    "Add the keys that are named here, or the next `peer agent add` removes them."
)


def convert_config(home: Home, lasting_ids: Sequence[str]) -> set[str]:
    """Store any agent's configuration in the current form. Requires a transaction.

    Args:
        home: The database of any peer, or of a copy.
        lasting_ids: The calls that were approved for good.

    Returns:
        The phrases for the rights that made version 0.6 ask about its sandboxed senders.
    """
    if (data := home.state.get(state_keys.AGENT_CONFIG)) is None:
        return set()
    config = decode_agent_config(canonical.encode(canonical.decode(data) | {"derived": {}}))
    save_agent_config(home, config)
    if not config.has_sandbox:
        return {RightKind.NO_SANDBOX.value}
    calls = filter(None, map(home[CallStore].find, lasting_ids if config.connections else ()))
    lasting = {f"`{format_target(call.call)}` on {call.connection} unasked" for call in calls}
    return lasting | set(filter(None, map(_describe_old_right, config.list_rights())))


def _describe_old_right(right: Right) -> str:
    if right.kind in (RightKind.EXPORT, RightKind.WATCHED_FOLDER):
        return ""
    if right.kind is RightKind.UNBOUNDED_RULE:
        return f"{right.name} unasked"
    if right.kind in (RightKind.FOLDER, RightKind.REPOSITORY):
        return f"{right.kind.value} {right.address}"
    return right.describe()


def keep_rights(
    agent: LocalPeer, observer: LocalPeer, lasting_ids: Sequence[str], *, has_rights: bool
) -> list[str]:
    """Add the keys that keep an agent's rights, and return a sentence on each change.

    Args:
        agent: The agent or a copy, after `convert_config`. A transaction is required.
        observer: A peer that has the heartbeats of the other agents.
        lasting_ids: The calls that were approved for good.
        has_rights: Whether `convert_config` has returned any.
    """
    old = load_agent_config(agent.home)
    changes = [*_add_rules(agent.home, lasting_ids)]
    changes += _list_senders(agent, observer, has_rights=has_rights)
    text = agent.home.state.get(state_keys.AGENT_DEFINITION)
    if text and (new := load_agent_config(agent.home)) != old:
        try:
            edited = _edit_text(text, _add_keys(_parse_text(text), old, new))
            agent.home.state.put(state_keys.AGENT_DEFINITION, edited)
        except KeyError, TomlError, UsageError:
            changes.append(_NOT_IN_FILE)
    return [*dict.fromkeys(changes)]


def _add_rules(home: Home, lasting_ids: Sequence[str]) -> Iterator[str]:
    config = load_agent_config(home)
    connections = {connection.name: connection for connection in config.connections}
    for call in filter(None, map(home[CallStore].find, lasting_ids)):
        connection = connections.get(call.connection)
        if connection is None or hash_connection(connection) != call.connection_digest:
            continue  # It had ended already.
        target = format_target(call.call)
        subject = f"your approval of every `{one_line(target, _TARGET_CHARS)}` on {call.connection}"
        if _is_literal(target, is_http=bool(connection.url)):
            allow = connection.allow if target in connection.allow else (*connection.allow, target)
            connections[call.connection] = replace(connection, allow=allow)
            yield (
                f"{subject} is now in `allow` of its {DEFINITION_FILE}. It still has no limit, and "
                "now outlasts a change of the connection's address. To revoke it, see "
                "`peer approve --all`."
            )
        else:
            yield f"{subject} has ended, because `allow` would cover more. You are asked again."
    save_agent_config(home, replace(config, connections=tuple(connections.values())))


def _is_literal(target: str, *, is_http: bool) -> bool:
    """Return whether a target is a pattern that covers only itself."""
    with suppress(UsageError):
        return "*" not in target and parse_pattern(target, is_http=is_http) == target
    return False


def _list_senders(agent: LocalPeer, observer: LocalPeer, *, has_rights: bool) -> Iterator[str]:
    """Let `accept_from` name the teammates that an agent has heard unasked, if it needs that."""
    config = load_agent_config(agent.home)
    listed = config.accept_from
    if ALL in listed or select_rights(config.list_rights(), Guard.OWN_SENDER):
        return  # The key means what it did.
    teammates = build_classifier(agent).senders.outlet.teammates
    others = [member.name for member in teammates if member.name not in listed]
    neighbours = observer.home.neighbours.all()
    unconfined = [
        name
        for name in others
        if name in neighbours and json.loads(neighbours[name].agent or "{}").get("is_unconfined")
    ]
    if listed and others and not has_rights:
        yield (
            f"`accept_from` now restricts its senders, so {', '.join(others)} must wait for your "
            f"approval. To avoid that, remove the key, and run `peer agent add {agent.name}`."
        )
    elif has_rights and (unconfined or not listed):  # A teammate may also be added later.
        listed = (*listed, *unconfined) or (agent.name,)  # An empty list would admit all.
        save_agent_config(agent.home, replace(config, accept_from=listed))
        yield (
            f"its {DEFINITION_FILE} now has `accept_from = {json.dumps(listed)}`, so your other "
            "agents, including later ones, need your approval to write to it. To end that, remove "
            "the key, and run `peer agent add NAME`."
        )


def _add_keys(values: dict[str, Any], old: AgentConfig, new: AgentConfig) -> dict[str, Any]:
    if new.accept_from != old.accept_from:
        values["accept_from"] = [*new.accept_from]
    for before, after in zip(old.connections, new.connections, strict=True):
        if added := after.allow[len(before.allow) :]:
            values["connections"][after.name].setdefault("allow", []).extend(added)
    return values


def _parse_text(content: bytes) -> dict[str, Any]:
    return parse_toml(DEFINITION_FILE, decode_source(DEFINITION_FILE, content))


def _edit_text(content: bytes, values: dict[str, Any]) -> bytes:
    text = update_toml(decode_source(DEFINITION_FILE, content), values)
    edited = (text.replace("\n", "\r\n") if b"\r\n" in content else text).encode()
    check_size(DEFINITION_FILE, edited)
    return edited


def update_files(agent: LocalPeer, backup: Path) -> None:
    """Bring a converted agent's files up to date. `backup` has its earlier definition, if any."""
    home = agent.home
    config = load_agent_config(home)
    changes = (home.state.get(state_keys.UPGRADE_REPORT) or "").splitlines()
    stored = home.state.get(state_keys.AGENT_DEFINITION)
    with keep_spare_definition(home), home.transaction():
        if stored and not _update_definition(config.directory, backup, stored):
            text = "\n".join(dict.fromkeys([*changes, _NOT_IN_FILE]))
            home.state.put(state_keys.UPGRADE_REPORT, text)
    for connection in config.connections:
        # The key of the former store of logins would keep a new login's token from being masked.
        delete_secret(agent, f"oauth:{connection.name}")


def _update_definition(directory: str, backup: Path, new: bytes) -> bool:
    """Repeat a change in the file unless that has other edits, and return whether it has it."""
    with suppress(OSError, TomlError, UsageError):
        if (old := backup.read_bytes()) == new:
            return True
        content = read_definition(directory)  # A missing directory may return with the old file.
        if content and _parse_text(content) == _parse_text(old):
            write_definition(directory, content := _edit_text(content, _parse_text(new)))
        return _parse_text(content) == _parse_text(new)
    return False
