"""List the engines and models that could run a task."""

from __future__ import annotations

import re
from collections.abc import Sequence

from peer.coding.tasks.storage.options import USER_ORIGIN, TaskOptions, TaskOrigin
from peer.engines.catalog import get_program, list_programs
from peer.engines.selection.candidate import Candidate
from peer.engines.selection.ranking import (
    list_entries,
    list_level_candidates,
    parse_candidates,
)
from peer.engines.selection.status import list_installed_engines
from peer.engines.wire import escalate_level
from peer.home.local_peer import LocalPeer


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
    candidates = [entry for level in levels for entry in list_level_candidates(peer, level)]
    if options.engine:
        named = parse_candidates(options.engine)
        if options.is_remote or origin.by_agent:
            # The program's own default model may cost more than the one that the owner has listed.
            models = dict(reversed([*candidates, *list_entries(peer)]))
            named = [Candidate(name, model or models.get(name, "")) for name, model in named]
        candidates = named
    if not options.model:
        return candidates
    names = list(dict.fromkeys(entry.engine for entry in candidates))
    engine = names[0] if options.engine and len(names) == 1 else None
    if engine is None:
        installed = list_installed_engines(peer, names)
        listed = [entry.engine for entry in list_entries(peer) if entry.model == options.model]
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
