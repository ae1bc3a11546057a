"""Choose the machine and the engine that continue a session (HANDOFF-12).

Both are fixed before the user confirms, so that the conversation reaches no other machine or
vendor than the preview has named.
"""

from __future__ import annotations

from peer.bus.delivery.between_ticks import refresh_heartbeats
from peer.coding.tasks.dispatch.engine_offers import (
    list_peer_engines,
    split_engine_option,
    validate_remote_engine,
)
from peer.coding.tasks.policy.provenance import classify_for_tasks
from peer.coding.tasks.policy.workers import refuse_agent
from peer.coding.tasks.progress.machines import reports_sandbox
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.submission.destination import describe_obstacle
from peer.coding.tasks.submission.request import NewTask
from peer.coding.tasks.wire.tasks import AGENT
from peer.home.local_peer import LocalPeer
from peer.trust.governance.refresh import read_local_documents
from peer.trust.policy import Action, is_allowed, list_own_machines
from soma_protocol.errors import HumanNeededError, UsageError
from soma_protocol.records import replace


def choose_destination(
    peer: LocalPeer, options: TaskOptions, program: str, *, is_limited: bool
) -> tuple[TaskOptions, list[str]]:
    """Return the options with `on` and `engine`, and warnings about that choice.

    Args:
        peer: The submitting peer.
        options: The user's choices, which are kept.
        program: The session's agent program, or "".
        is_limited: Whether it has reached its usage limit. The user's other machines probably use
            the same account, so it is then chosen only on request.

    Raises:
        UsageError: The options would add recipients, or the named peer does not know the engine.
        HumanNeededError: The named peer may not get a handoff, or no engine is available.
    """
    if options.squad or options.reviewer:
        raise UsageError("a handoff goes to one peer; remove the squad and the reviewer")
    read_local_documents(peer)
    names = [peer.short_name(options.on)] if options.on else list_own_machines(peer)
    if set(names) - {peer.name}:
        refresh_heartbeats(peer)
    require_trusted_recipient(peer, options.on)
    if options.on and names != [peer.name]:
        validate_remote_engine(peer, split_engine_option(options))
    offers = {
        name: options.engine or _select_engine(peer, name, program, is_limited=is_limited)
        for name in (*names, peer.name)
    }
    names.sort(key=lambda name: (not reports_sandbox(peer, name), offers[name] != program))
    lack = f"has no agent besides {program}, which is at its usage limit"
    lack = lack if is_limited else "has no agent available"
    obstacles: list[str] = []
    for name in names if options.on else [*names, peer.name]:
        chosen = replace(options, on=name, engine=offers[name])
        is_local = name == peer.name
        obstacle = "" if is_local else describe_obstacle(peer, name, NewTask("", AGENT, chosen))
        if chosen.engine and (options.on or not obstacle):
            return chosen, obstacles if is_local else list(filter(None, [obstacle]))
        obstacles.append(obstacle or f"{name} {lack}")
    raise HumanNeededError(
        f"no agent can continue: {', and '.join(obstacles)}",
        "name another peer, or an agent with --engine; `peer agent engines` shows this machine's",
    )


def require_trusted_recipient(peer: LocalPeer, name: str) -> None:
    """Raise HumanNeededError unless a peer is the local one ("") or shares a squad with it."""
    if peer.short_name(name) in ("", peer.name):
        return
    refuse_agent(peer, name)
    party = classify_for_tasks(peer, peer.full_address(name))
    if not is_allowed(Action.RECEIVE_CONVERSATION, [party]):
        raise HumanNeededError(
            f"{name[:40]!r} is neither one of your machines nor in your squad",
            "name one from `peer member list`; if this is a note, quote two or more words",
        )


def _select_engine(peer: LocalPeer, name: str, program: str, *, is_limited: bool) -> str:
    engines = list_peer_engines(peer, name, is_own_task=True) or []
    if program in engines and not is_limited:
        return program
    return next((engine for engine in engines if engine != program), "")
