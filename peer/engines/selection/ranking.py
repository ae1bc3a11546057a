"""Rank the engines and models that may run a task on this peer, without running any.

The settings `work.light`, `work.normal` and `work.hard` list the candidates. While a setting has
its default, the programs that the peer was connected for come first. A task may name an engine or a
model. The user may name any; another peer is limited to those that the owner's lists permit.
"""

from __future__ import annotations

import re

from peer.engines.catalog import list_built_in_engines
from peer.engines.providers import list_providers
from peer.engines.selection.candidate import Candidate
from peer.engines.selection.login_exposure import find_login_refusal
from peer.engines.selection.status import get_cooldown, list_installed_engines
from peer.engines.settings import WORK, WorkSettings
from peer.engines.state_keys import CONNECTED_PROGRAMS
from peer.engines.wire import LEVELS
from peer.home.local_peer import LocalPeer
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


def list_connected_engines(peer: LocalPeer) -> list[str]:
    """Return the engines whose programs this peer was connected for."""
    programs = (peer.home.state.get(CONNECTED_PROGRAMS) or "").split()
    return [name for name in list_built_in_engines() if name in programs]


def record_connection(peer: LocalPeer, program: str, *, is_connected: bool) -> None:
    """Remember that `peer connect` has connected a program as this peer, or has removed it."""
    with peer.home.transaction():
        programs = [name for name in list_connected_engines(peer) if name != program]
        programs += [program] if is_connected else []
        peer.home.state.put(CONNECTED_PROGRAMS, " ".join(programs))


def has_default_engines(peer: LocalPeer, level: str) -> bool:
    """Return whether the owner has left the setting of a difficulty level unchanged."""
    return bool(getattr(peer.settings[WORK], level) == getattr(_DEFAULT_WORK, level))


def list_level_candidates(peer: LocalPeer, level: str) -> list[Candidate]:
    """Return the candidates of a difficulty level, in order of preference."""
    entries = getattr(peer.settings[WORK], level)
    connected = list_connected_engines(peer) if has_default_engines(peer, level) else []
    return sorted(parse_candidates(entries), key=lambda entry: entry.engine not in connected)


def list_entries(peer: LocalPeer) -> list[Candidate]:
    """Return the candidates of all levels, those of `normal` first."""
    return [entry for level in ("normal", *LEVELS) for entry in list_level_candidates(peer, level)]


def list_offered_engines(peer: LocalPeer, *, is_own_task: bool = False) -> list[str]:
    """Return the engines that could start another peer's task now, most preferred first.

    Args:
        peer: The local peer.
        is_own_task: Whether to include the engines that run only the user's own tasks.
    """
    entries = dict.fromkeys(list_entries(peer))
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
    listed = {entry.model for entry in list_entries(peer) if entry.engine == engine}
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
