"""Encode and look up the models that a worker would choose, which its heartbeat advertises."""

from __future__ import annotations

import hashlib
import os
from collections.abc import Sequence
from contextlib import suppress

from peer.extensions.engines.catalog import get_program
from peer.extensions.engines.providers import list_providers
from peer.extensions.engines.selection.login_exposure import find_login_refusal
from peer.extensions.engines.selection.ranking import is_model_name
from peer.extensions.engines.selection.status import get_cooldown
from peer.extensions.engines.settings import ACP_AGENTS, CUSTOM_ENGINES
from peer.extensions.engines.wire import LEVELS
from peer.extensions.tasks.dispatch.candidates import list_candidates
from peer.extensions.tasks.state_keys import DEFAULT_MODEL
from peer.extensions.tasks.storage.options import TaskOptions
from peer.kernel.base.local_peer import LocalPeer
from peer.service.environment import load_account, use_user_environment
from soma_protocol.errors import UsageError


def list_model_offers(peer: LocalPeer, engines: Sequence[str]) -> list[str]:
    """Return `LEVEL:ENGINE:MODEL` for each level and offered engine, most preferred first.

    The model is empty if it is unknown, or if the engine's first choice cannot start now. The list
    is empty if no model is known.
    """
    # A plain command is never told the model.
    if all(engine in peer.settings[CUSTOM_ENGINES] for engine in engines):
        return []
    entries = [
        (level, engine, model)
        for level in LEVELS
        for engine, model in list_candidates(peer, TaskOptions(level=level))
        if engine in engines
    ]
    choices = {entry[1:] for entry in entries}
    names = {}
    for engine, model in sorted(choices):
        # An engine with a single model is offered only if that model can start.
        is_blocked = sum(name == engine for name, _ in choices) > 1 and (
            get_cooldown(peer, engine, model)
            or find_login_refusal(peer, engine, model, is_own_task=False)
        )
        is_named = not is_blocked and engine not in peer.settings[CUSTOM_ENGINES]
        if is_named and is_model_name(name := model or _find_default_model(peer, engine)):
            names[engine, model] = name
    offers: dict[tuple[str, str], str] = {}
    for level, engine, model in entries:
        offers.setdefault((level, engine), f"{level}:{engine}:{names.get((engine, model), '')}")
    return list(offers.values()) if names else []


def select_offered_model(offers: Sequence[str], options: TaskOptions) -> str:
    """Return the model for a task's level and engine from a worker's offers, or "" if unknown."""
    if options.terminal and not options.engine:  # The worker skips engines without an interface.
        return ""
    entries = [offer.split(":", 2) for offer in offers if offer.count(":") > 1]
    for wanted in (options.level, "normal", *LEVELS) if options.engine else (options.level,):
        for level, engine, model in entries:
            if level == wanted and options.engine in ("", engine):
                return model if is_model_name(model) else ""
    return ""


def _find_default_model(peer: LocalPeer, engine: str) -> str:
    """Return the model that the owner has configured for an engine, or "".

    Importing an engine is too slow for every tick, so the result is stored until the program's
    files or the account change.
    """
    if engine in peer.settings[ACP_AGENTS]:
        return ""
    if provider := list_providers(peer.settings).get(engine):
        return provider.model
    program = get_program(engine)
    account = load_account(peer, "").variables
    sources: list[object] = []
    for variable, default, name in program.model_files:
        directory = account.get(variable) or os.environ.get(variable) or os.path.expanduser(default)
        with suppress(OSError):
            status = os.stat(os.path.join(directory, name))
            sources.append((name, status.st_mtime_ns, status.st_size))
    if not sources and not any(name.endswith("_MODEL") for name in account):
        return ""
    stamp = hashlib.sha256(ascii((account, sources)).encode()).hexdigest()
    key = DEFAULT_MODEL[engine]
    stored_stamp, _, model = (peer.home.state.get(key) or "").partition(" ")
    if stored_stamp != stamp:
        model = ""
        # A task's launch reports damaged settings.
        with suppress(OSError, ValueError, UsageError), use_user_environment(peer, ""):
            model = program.load(program.engine).find_default_model()
        model = model if is_model_name(model) else ""
        with peer.home.db.atomic():
            peer.home.state.put(key, f"{stamp} {model}")
    return model
