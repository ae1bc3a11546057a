"""Keep other peers' tasks away from engines whose login is visible to the agent's commands.

The `api` engine and some programs keep their login outside the sandbox. Every other engine
runs inside it together with its login, which a task could read and return as its result.
"""

from __future__ import annotations

import os
from collections.abc import Sequence

from peer.engines.catalog import get_program
from peer.engines.sandbox.environment import select_variables
from peer.engines.sandbox.ports import LOOPBACK_HOSTS
from peer.engines.settings import ACP_AGENTS, CUSTOM_ENGINES, WORK
from peer.home.local_peer import LocalPeer
from peer.platform.shell import quote_argument


def find_login_refusal(
    peer: LocalPeer, engine: str, model: str, *, is_own_task: bool, is_confined: bool = False
) -> str:
    """Return why an engine must not run a task, or "" if it may.

    The reason may go to another peer, so it has no details about the login.

    Args:
        peer: The local peer.
        engine: The engine's name.
        model: The model, or empty for the engine's default.
        is_own_task: The result of `confinement.is_own_task`.
        is_confined: Whether the task stays in the sandbox even if `work.sandbox` is `off`.
    """
    work = peer.settings[WORK]
    accepted = work.expose_login.split()
    # An owner who turns the sandbox off has accepted that unconfined tasks can read every login.
    is_unconfined = work.sandbox == "off" and not is_confined
    is_accepted = is_unconfined or engine in accepted or f"{engine}:{model}" in accepted
    if is_own_task or is_accepted or not exposes_login(peer, engine, model):
        return ""
    return (
        f"{engine} runs only its owner's tasks, because a task could read its login; to accept "
        f"that, run `{format_opt_in(peer, [engine])}` on {peer.name}"
    )


def format_opt_in(peer: LocalPeer, engines: Sequence[str]) -> str:
    """Return the command that adds engines to the setting `work.expose_login`."""
    value = " ".join([*peer.settings[WORK].expose_login.split(), *engines])
    return f"peer config set work.expose_login {quote_argument(value)}"


def exposes_login(peer: LocalPeer, engine: str, model: str = "") -> bool:
    """Return whether the commands of an engine's agent may be able to read a credential.

    Args:
        peer: The local peer.
        engine: The engine's name.
        model: The model, or empty for the engine's default.
    """
    work = peer.settings[WORK]
    has_secrets = bool(select_variables(os.environ, work.secrets.split()))
    # The login may also be a file, or a part of the command. Only a local model needs none.
    has_remote_hosts = bool(set(work.hosts.split()) - set(LOOPBACK_HOSTS))
    if engine in peer.settings[CUSTOM_ENGINES]:
        return has_secrets or has_remote_hosts
    if engine in peer.settings[ACP_AGENTS]:
        return has_secrets or has_remote_hosts or bool(work.read)
    program = get_program(engine)
    if program.credential_check:
        return bool(program.load(program.credential_check)(model))
    return bool(program.engine) and not program.protects_login
