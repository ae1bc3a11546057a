"""Keep an engine's login among an agent's secrets, for a variable that only the user's shell has.

Scheduled turns lack that shell. The value has a key of its own, so no connection can name it, and a
connection's secret never reaches an engine.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from peer.agents.definition.config import SECRET_KEY, AgentConfig
from peer.engines.environment import PRIVATE_NAMES_VARIABLE, load_account
from peer.engines.providers import list_providers
from peer.engines.selection.engines import get_engine, list_missing_secrets
from peer.engines.selection.status import list_engine_programs
from peer.engines.variables import override_environment
from peer.home.local_peer import LocalPeer
from peer.home.secret_files import load_connection_secrets
from soma_protocol.errors import UsageError

LOGIN_PREFIX = "engine:"  # Of the secret's key, before the variable's name.


def load_logins(folder: str | None) -> dict[str, str]:
    """Return the login variables that are stored in an agent's identity directory."""
    secrets = load_connection_secrets(folder).items()
    prefixed = ((key, value) for key, value in secrets if key.startswith(LOGIN_PREFIX))
    return {key.removeprefix(LOGIN_PREFIX): value for key, value in prefixed}


@contextmanager
def use_logins(folder: str | None) -> Iterator[None]:
    """Give this process an agent's stored logins, which no other agent's turn inherits."""
    logins = load_logins(folder)
    with override_environment(logins and logins | {PRIVATE_NAMES_VARIABLE: " ".join(logins)}):
        yield


def list_engines_using(host: LocalPeer, config: AgentConfig, variable: str) -> list[str]:
    """Return those of an agent's engines that would log in with a variable."""
    names = []
    known = {*list_engine_programs(host), *list_providers(host.settings)}
    for name in dict.fromkeys(entry.partition(":")[0] for entry in config.all_engines):
        with suppress(UsageError):  # `peer agent add` reports its settings.
            if name in known and _select_used(host, name, [variable]):
                names.append(name)
    return names


def _select_used(host: LocalPeer, engine: str, variables: list[str]) -> list[str]:
    return list_missing_secrets(host, engine, get_engine(host, engine), variables)


def describe_shell_login(host: LocalPeer, agent: str, engine: str, present: set[str]) -> str:
    """Return the problem and the fix if an engine needs the shell's secrets, or else "".

    Args:
        host: The agent's host, which has recorded the names of those secrets.
        agent: The agent's name.
        engine: The engine's name.
        present: The variables that the turn has.
    """
    missing = _select_used(host, engine, [*load_account(host, "").secrets.keys() - present])
    if not missing:
        return ""
    commands = " and ".join(f"`peer agent secret {agent} {key}`" for key in missing)
    keys = " and ".join(missing)
    return f"{engine} needs {keys}, which only your shell has; store it with {commands}"


def find_login_command(host: LocalPeer, agent: str, folder: str | None, engine: str) -> str:
    """Return the command to run after an engine has refused an agent's login, or "" if none."""
    # A stored variable takes precedence over the program's own login.
    if keys := _select_used(host, engine, [*load_logins(folder)]):
        return f"peer agent secret {agent} {keys[0]}"
    provider = list_providers(host.settings).get(engine)
    if provider is None:
        return get_engine(host, engine).login_command
    if not provider.key:  # The next attempt then asks for the value.
        variable = f"{engine.upper().replace('-', '_')}_API_KEY"
        return f"peer config set {provider.section}.key {variable}"
    is_variable = re.fullmatch(SECRET_KEY, provider.key)
    return f"peer agent secret {agent} {provider.key}" if is_variable else ""


def suggest_login(host: LocalPeer, engine: str, command: str) -> str:
    """Return the next step, given the result of `find_login_command`."""
    if command:
        return f"run `{command}`"
    provider = list_providers(host.settings).get(engine)
    return f"put a valid key into {provider.key}" if provider else "log it in"
