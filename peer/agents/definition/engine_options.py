"""Check the engines that `peer agent add` gives to an agent."""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator

from peer.agents.definition.config import AgentConfig
from peer.agents.definition.engine_logins import describe_shell_login, load_logins, use_logins
from peer.engines.interface.framework import FrameworkEngine
from peer.engines.providers import describe_disabled_provider, list_providers
from peer.engines.sandbox.environment import select_variables
from peer.engines.selection.billing import list_withheld_keys
from peer.engines.selection.candidate import Candidate
from peer.engines.selection.engines import get_engine, lacks_login
from peer.engines.selection.login_exposure import (
    exposes_login,
    find_login_refusal,
    format_opt_in,
)
from peer.engines.selection.ranking import (
    is_model_name,
    list_offered_engines,
    parse_candidates,
)
from peer.engines.selection.status import list_engine_programs, list_installed_engines
from peer.engines.settings import CUSTOM_ENGINES, WORK
from peer.home.local_peer import LocalPeer
from soma_protocol.errors import UsageError


def parse_engine(entry: str) -> Candidate:
    """Parse `ENGINE` or `ENGINE:MODEL`."""
    return Candidate(*entry.split(":", 1))


def find_engine_problem(host: LocalPeer, name: str) -> str:
    """Return why an engine is unknown, disabled or not installed, with the fix, or ""."""
    programs = list_engine_programs(host)
    provider = list_providers(host.settings).get(name)
    if name not in programs and provider is not None:
        return (
            f"the engine {name} is disabled; {describe_disabled_provider(host.settings, provider)}"
        )
    if name not in programs:
        return (
            f"unknown engine {name[:40]!r}; for a model server, run "
            f"`peer config set providers.NAME.url URL`, or choose from {', '.join(programs)}"
        )
    if not list_installed_engines(host, [name]):
        return f"the engine {name} is not installed; {get_engine(host, name).install_hint}"
    return ""


def check_engines(host: LocalPeer, entries: Iterable[str]) -> None:
    """Check an agent's engines, each given as `ENGINE` or `ENGINE:MODEL`.

    Raises:
        UsageError: An engine is unknown, disabled or not installed, or its model is invalid.
    """
    for entry in entries:
        name, model = parse_engine(entry)
        if problem := find_engine_problem(host, name):
            raise UsageError(problem)
        if entry != name and not is_model_name(model):
            raise UsageError(f"{model[:40]!r} is not the name of a model", "use ENGINE:MODEL")
        if model and name in host.settings[CUSTOM_ENGINES]:
            raise UsageError(f"{name} is told no model", f"name it in the setting engines.{name}")


def list_login_warnings(host: LocalPeer, config: AgentConfig, agent: str, folder: str) -> list[str]:
    """Return a warning for each engine whose login is missing or exposed. This runs its program.

    Args:
        host: The agent's host.
        config: Its configuration.
        agent: Its name.
        folder: Its identity directory, which need not exist.
    """
    with use_logins(folder):
        return [*_find_login_problems(host, config, agent, {*load_logins(folder)})]


def _find_login_problems(
    host: LocalPeer, config: AgentConfig, agent: str, stored: set[str]
) -> Iterator[str]:
    for name, model in map(parse_engine, config.all_engines):
        if find_engine_problem(host, name):
            continue
        if problem := _find_framework_problem(host, config, name, model):
            yield problem
            continue
        if problem := describe_shell_login(host, agent, name, stored):
            yield problem
        if lacks_login(host, name):
            engine = get_engine(host, name)
            keys = " and ".join(list_withheld_keys(host, engine))
            option = keys and f", or allow the use of {keys} with `peer config set api.paid yes`"
            yield f"{name} is not logged in; run `{engine.login_command}`{option}"
        elif not config.is_unconfined and exposes_login(host, name, model):
            yield f"{name} has its login in the sandbox, where the agent can read it"


def _find_framework_problem(host: LocalPeer, config: AgentConfig, name: str, model: str) -> str:
    engine = get_engine(host, name)
    if isinstance(engine, FrameworkEngine):
        writable = () if config.is_unconfined else (config.directory, *config.write_folders)
        secrets = select_variables(os.environ, host.settings[WORK].secrets.split())
        try:
            engine.load_login(model, writable, secrets)
        except (OSError, UsageError) as error:
            return str(error)
    return ""


def choose_default_engine(host: LocalPeer) -> str:
    """Return the installed engine that the host prefers for tasks, with its model if it has one.

    Raises:
        UsageError: No engine is installed.
    """
    preferred = parse_candidates(host.settings[WORK].normal)
    usable = list_offered_engines(host, is_own_task=True) or list_installed_engines(
        host, [*(entry.engine for entry in preferred), *list_engine_programs(host)]
    )
    if not usable:
        raise UsageError(
            "no engine is installed",
            "install one that `peer agent engines` lists, or give a single agent --run COMMAND or "
            "--python FILE:FUNCTION",
        )
    model = next((entry.model for entry in preferred if entry.engine == usable[0]), "")
    return f"{usable[0]}:{model}" if model else usable[0]


def find_answer_problem(host: LocalPeer, config: AgentConfig, candidate: Candidate) -> str:
    """Return why an engine must not answer linked clusters, with the fix, or ""."""
    if config.is_unconfined or not find_login_refusal(
        host, *candidate, is_own_task=False, is_confined=True
    ):
        return ""
    return (
        f"{candidate.engine} answers no linked cluster, because an asker could obtain its login; "
        f"to accept that, run `{format_opt_in(host, [candidate.engine])}`"
    )
