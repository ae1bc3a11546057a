"""Look up an engine by name, and select its variables."""

from __future__ import annotations

import os
from collections.abc import Mapping

from peer.engines.acp.engine import CustomAcpEngine
from peer.engines.api.engine import ApiEngine
from peer.engines.catalog import get_program, list_programs
from peer.engines.connect.connector import list_connectors
from peer.engines.connect.queries import is_logged_out
from peer.engines.interface.command import CommandEngine
from peer.engines.interface.engine import Engine
from peer.engines.providers import list_key_sources, list_providers
from peer.engines.sandbox.environment import select_variables
from peer.engines.selection.billing import list_withheld_keys
from peer.engines.settings import ACP_AGENTS, CUSTOM_ENGINES, WORK
from peer.engines.variables import override_environment
from peer.home.local_peer import LocalPeer
from peer.home.secret_files import remove_stored_tokens

_PLACEHOLDER = "{}"  # Some of the variables are parsed as JSON.


def get_engine(peer: LocalPeer, name: str) -> Engine:
    """Return the engine that runs the agent program with a name from `list_engine_programs`."""
    command = peer.settings[CUSTOM_ENGINES].get(name)
    if command is not None:
        return CommandEngine(command, load_engines())
    if name in peer.settings[ACP_AGENTS]:
        return CustomAcpEngine(peer.settings[ACP_AGENTS][name])
    provider = list_providers(peer.settings).get(name)
    return load_engines()[name] if provider is None else ApiEngine(provider)


def load_engines() -> dict[str, Engine]:
    """Return the built-in engines by name."""
    return {
        program.name: program.load(program.engine) for program in list_programs() if program.engine
    }


def list_missing_secrets(
    peer: LocalPeer, name: str, engine: Engine, absent: list[str]
) -> list[str]:
    """Return those of the absent variables that an engine would use if they were set."""
    if not absent:
        return []
    with override_environment(dict.fromkeys(absent, _PLACEHOLDER)):
        login = engine.login_environment()
        if name in (*peer.settings[CUSTOM_ENGINES], *peer.settings[ACP_AGENTS]):
            login |= select_variables(os.environ, peer.settings[WORK].secrets.split())
        login |= select_variables(os.environ, get_program(name).login_overrides)
        withheld = list_withheld_keys(peer, engine)
    return sorted(key for key in absent if login.get(key) == _PLACEHOLDER and key not in withheld)


def lacks_login(peer: LocalPeer, name: str) -> bool:
    """Return whether a built-in engine has neither a key nor a login. This may run its program."""
    engine = get_engine(peer, name)
    withheld = list_withheld_keys(peer, engine)
    has_key = (set(engine.paid_keys) - set(withheld)) & engine.login_environment().keys()
    if has_key or (engine.uses_custom_endpoint() and not engine.always_needs_login):
        return False
    connectors = (connector for connector in list_connectors() if connector.name == name)
    return any(is_logged_out(connector, dict.fromkeys(withheld, "")) for connector in connectors)


def select_engine_variables(
    peer: LocalPeer, engine: Engine, base: Mapping[str, str], *, is_restricted: bool
) -> tuple[dict[str, str], dict[str, str]]:
    """Return the variables for an agent's commands, and those for its login.

    Args:
        peer: The peer whose settings apply.
        engine: The engine.
        base: The environment of the sandbox, or that of an unconfined run.
        is_restricted: Whether the run is sandboxed or untrusted, and so gets no stored token.
    """
    environment = dict(base)
    login = engine.login_environment()
    login |= select_variables(os.environ, peer.settings[WORK].secrets.split())
    if isinstance(engine, ApiEngine):  # A command's output goes to this provider.
        for name in list_key_sources(peer.settings):
            environment.pop(name, None)
    for name in list_withheld_keys(peer, engine):
        environment.pop(name, None)
        login.pop(name, None)
    return environment, remove_stored_tokens(peer.folder, login) if is_restricted else login
