"""Rank the engines and models that may run a task on this peer, without running any.

The settings `work.light`, `work.normal` and `work.hard` list the candidates. While a setting has
its default, the programs that the peer was connected for come first. A task may name an engine or a
model. The user may name any; another peer is limited to those that the owner's lists permit.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

from peer.extensions.engines.catalog import get_program, list_built_in_engines, list_programs
from peer.extensions.engines.providers import list_providers
from peer.extensions.engines.selection.candidate import Candidate, get_run_engine
from peer.extensions.engines.selection.login_exposure import find_login_refusal
from peer.extensions.engines.selection.status import get_cooldown, list_installed_engines
from peer.extensions.engines.settings import WORK, WorkSettings
from peer.extensions.engines.wire import LEVELS, escalate_level
from peer.extensions.tasks.storage.options import USER_ORIGIN, TaskOptions, TaskOrigin
from peer.extensions.tasks.storage.rows import AgentRun
from peer.extensions.tasks.terminal.state import has_interface
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.storage import state_keys
from soma_protocol import limits
from soma_protocol.names import engine_pattern, model_pattern

_DEFAULT_WORK = WorkSettings()


def parse_candidates(entries: str) -> list[Candidate]:
    """Parse a list such as `claude:haiku codex`."""
    return [Candidate(*entry.split(":", 1)) for entry in entries.split()]


def is_engine_name(text: str) -> bool:
    """Return whether a text may be sent to another peer as the name of an engine."""
    return len(text) <= limits.word_chars_max and bool(re.fullmatch(engine_pattern, text))


def is_model_name(text: str) -> bool:
    """Return whether a text may be sent to another peer as the name of a model."""
    return len(text) <= limits.model_chars_max and bool(re.fullmatch(model_pattern, text))


def format_shared_engine(run: AgentRun) -> tuple[str | None, str | None]:
    """Return the engine and model of a run as message fields, each None if it is invalid."""
    engine, model = get_run_engine(run) or ("", "")
    return engine if is_engine_name(engine) else None, model if is_model_name(model) else None


def list_connected_engines(peer: LocalPeer) -> list[str]:
    """Return the engines whose programs this peer was connected for."""
    programs = (peer.home.state.get(state_keys.CONNECTED_PROGRAMS) or "").split()
    return [name for name in list_built_in_engines() if name in programs]


def record_connection(peer: LocalPeer, program: str, *, is_connected: bool) -> None:
    """Remember that `peer connect` has connected a program as this peer, or has removed it."""
    with peer.home.transaction():
        programs = [name for name in list_connected_engines(peer) if name != program]
        programs += [program] if is_connected else []
        peer.home.state.put(state_keys.CONNECTED_PROGRAMS, " ".join(programs))


def list_required_engines(peer: LocalPeer, options: TaskOptions) -> list[str]:
    """Return the connected engines if a task was sent to this peer for them, else an empty list."""
    is_default = getattr(peer.settings[WORK], options.level) == getattr(
        _DEFAULT_WORK, options.level
    )
    is_requested = options.on and is_default and not (options.engine or options.model)
    return list_connected_engines(peer) if is_requested else []


def list_candidates(
    peer: LocalPeer,
    options: TaskOptions,
    origin: TaskOrigin = USER_ORIGIN,
    failed_attempts: int = 0,
) -> list[Candidate]:
    """Return the engines and models that could run a task, in order of preference.

    A model without an engine goes to one engine, which comes first. The others keep their own
    models, so that a failover never sends one vendor's model name to another.

    Args:
        peer: The local peer.
        options: The task's options, which may name the level, engine or model.
        origin: The task's origin.
        failed_attempts: The number of levels to escalate. Engines of lower levels follow as
            fallbacks.
    """
    levels = dict.fromkeys(
        escalate_level(options.level, escalation) for escalation in range(failed_attempts, -1, -1)
    )
    candidates = [entry for level in levels for entry in _list_level_candidates(peer, level)]
    if options.engine:
        named = parse_candidates(options.engine)
        if options.is_remote or origin.by_agent:
            # The program's own default model may cost more than the one that the owner has listed.
            models = dict(reversed([*candidates, *_list_entries(peer)]))
            named = [Candidate(name, model or models.get(name, "")) for name, model in named]
        candidates = named
    if options.terminal:
        candidates = [entry for entry in candidates if has_interface(peer, entry.engine)]
    if not options.model:
        return candidates
    names = list(dict.fromkeys(entry.engine for entry in candidates))
    engine = names[0] if options.engine and len(names) == 1 else None
    if engine is None:
        installed = list_installed_engines(peer, names)
        listed = [entry.engine for entry in _list_entries(peer) if entry.model == options.model]
        engine = next(filter(listed.__contains__, installed), None)
        engine = engine or select_model_engine(options.model, installed)
    if engine is None:
        return [Candidate(_find_vendor(options.model) or name, options.model) for name in names[:1]]
    others = [entry for entry in candidates if entry.engine != engine]
    return [Candidate(engine, options.model), *others]


def select_model_engine(model: str, engines: Sequence[str]) -> str | None:
    """Return the engine that a model's name suggests, or None if each serves another vendor."""
    vendor = _find_vendor(model)
    if vendor in engines:
        return vendor
    neutral = [name for name in engines if not get_program(name).model_pattern]
    if vendor is not None:
        return next(iter(neutral), None)
    # Only a program with several providers takes names of the form PROVIDER/MODEL.
    return next(iter([*neutral, *engines] if "/" in model else engines), None)


def _find_vendor(model: str) -> str | None:
    for program in list_programs():
        if program.model_pattern and re.match(program.model_pattern, model):
            return program.name
    return None


def _list_level_candidates(peer: LocalPeer, level: str) -> list[Candidate]:
    entries = getattr(peer.settings[WORK], level)
    connected = list_connected_engines(peer) if entries == getattr(_DEFAULT_WORK, level) else []
    return sorted(parse_candidates(entries), key=lambda entry: entry.engine not in connected)


def _list_entries(peer: LocalPeer) -> list[Candidate]:
    return [entry for level in ("normal", *LEVELS) for entry in _list_level_candidates(peer, level)]


def list_offered_engines(peer: LocalPeer, *, is_own_task: bool = False) -> list[str]:
    """Return the engines that could start another peer's task now, most preferred first.

    Args:
        peer: The local peer.
        is_own_task: Whether to include the engines that run only the user's own tasks.
    """
    entries = dict.fromkeys(_list_entries(peer))
    installed = list_installed_engines(peer, dict.fromkeys(entry.engine for entry in entries))
    offered = (
        engine
        for engine, model in entries
        if engine in installed
        and get_cooldown(peer, engine, model) is None
        and not find_login_refusal(peer, engine, model, is_own_task=is_own_task)
    )
    return list(dict.fromkeys(offered))


def find_choice_refusal(peer: LocalPeer, candidate: Candidate) -> str:
    """Return why another peer or an agent's tool may not choose an engine or model, or "".

    The engine must be in one of the owner's lists. Any model of its vendor is permitted, unless the
    owner has named models for the engine. A provider's price applies to its configured models only,
    and a name such as PROVIDER/MODEL can select a paid account, so these must always be listed.
    """
    engine, model = candidate
    listed = {entry.model for entry in _list_entries(peer) if entry.engine == engine}
    if not listed:
        return (
            f"{peer.name} does not offer the engine {engine}; its owner can add it to work.light, "
            "work.normal or work.hard"
        )
    provider = list_providers(peer.settings).get(engine)
    if provider is not None and "" in listed:
        listed.add(provider.model)
    if not model or model in listed:
        return ""
    owner_models = {entry.model for entry in _list_owner_entries(peer) if entry.engine == engine}
    is_open = provider is None and (not owner_models or "" in owner_models)
    if is_open and is_model_name(model) and not {"/", ":"} & set(model):
        return ""
    choices = ", ".join(sorted(filter(None, listed)))
    remedy = f"choose from {choices}" if choices else "name no model"
    return f"{peer.name} does not offer the model {model} of {engine}; {remedy}"


def _list_owner_entries(peer: LocalPeer) -> list[Candidate]:
    """Return the entries of the levels whose settings the owner has changed."""
    return [
        entry
        for level in LEVELS
        if (entries := getattr(peer.settings[WORK], level)) != getattr(_DEFAULT_WORK, level)
        for entry in parse_candidates(entries)
    ]
