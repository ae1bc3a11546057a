"""Match the engine and model that a remote task names with those that peers advertise."""

from __future__ import annotations

from peer.coding.tasks.dispatch.candidates import list_candidates, select_model_engine
from peer.coding.tasks.lifecycle.leases import get_advertised_capacity
from peer.coding.tasks.policy.workers import accepts_tasks, list_possible_workers
from peer.coding.tasks.storage.options import USER_ORIGIN, TaskOptions, TaskOrigin
from peer.coding.tasks.wire.tasks import WORK_VERSION
from peer.engines.providers import list_providers
from peer.engines.selection import ranking
from peer.engines.selection.status import list_engine_programs
from peer.home.local_peer import LocalPeer
from peer.trust.governance.squads import is_pool_worker, list_squad_pools
from soma_protocol.errors import UsageError
from soma_protocol.records import replace


def list_peer_engines(peer: LocalPeer, name: str, *, is_own_task: bool = False) -> list[str] | None:
    """Return the engines that a peer offers, or None if its heartbeats do not tell.

    Args:
        peer: The local peer.
        name: The short name of any peer.
        is_own_task: Whether the local peer may count the engines that only its user may use.
    """
    if name == peer.name:
        return ranking.list_offered_engines(peer, is_own_task=is_own_task)
    capacity = get_advertised_capacity(peer.home.neighbours.all().get(name))
    return list(capacity.engines or ()) if capacity.version >= WORK_VERSION else None


def offers_engine(peer: LocalPeer, name: str, options: TaskOptions, submitter: str) -> bool:
    """Return whether a peer can run a task with the engine and model that the task names.

    Args:
        peer: The local peer.
        name: The short name of the possible worker.
        options: The task's options.
        submitter: The submitter's full address, or "" for the local peer.
    """
    if not (options.engine or options.model):
        return True
    if not submitter and name == peer.name and options.on:
        return True  # The task runs like a local one, which may use any engine.
    engines = list_peer_engines(peer, name, is_own_task=not submitter) or []
    if options.engine:
        return options.engine in engines
    return select_model_engine(options.model, engines) is not None


def describe_missing_engine(peer: LocalPeer, options: TaskOptions, submitter: str = "") -> str:
    """Explain that no possible worker of a remote task offers its engine, or return "".

    Args:
        peer: The local peer.
        options: The task's options.
        submitter: The submitter's full address, or "" for the local peer.
    """
    if not (options.engine or options.model):
        return ""
    options = split_engine_option(options)
    names = _list_eligible_workers(peer, options, submitter)
    if any(offers_engine(peer, name, options, submitter) for name in names):
        return ""
    need = f"the engine {options.engine}" if options.engine else f"an engine for {options.model}"
    return f"no eligible peer offers {need} now; see `peer member list`"


def _list_eligible_workers(peer: LocalPeer, options: TaskOptions, submitter: str) -> list[str]:
    return [
        name
        for name in list_possible_workers(peer, options)
        if options.on or options.on_submitter or peer.full_address(name) != submitter
        if options.on or accepts_tasks(peer, name, submitter)
    ]


def split_engine_option(options: TaskOptions) -> TaskOptions:
    """Return the options with an engine of the form ENGINE:MODEL as two separate options."""
    engine, _, model = options.engine.partition(":")
    return replace(options, engine=engine, model=options.model or model)


def validate_remote_engine(peer: LocalPeer, options: TaskOptions) -> None:
    """Check the engine and model of a task for another peer, after `split_engine_option`.

    Raises:
        UsageError: A name is malformed, no peer knows the engine, or the peer of `on` is in
            another cluster.
    """
    engine = options.engine
    _validate_names(options)
    if not (engine or options.model):
        return
    names = list_possible_workers(peer, options)
    offers = [list_peer_engines(peer, name) for name in names]
    if options.on and "@" in names[0]:
        raise UsageError(
            f"the engines of {names[0]} are not known in this cluster; use --level instead of "
            "--engine and --model"
        )
    offered = list(dict.fromkeys(name for engines in offers for name in engines or ()))
    known = [*offered, *list_engine_programs(peer), *list_providers(peer.settings)]
    # The engines of a pool are unknown until one of its workers has started.
    awaits_pool = list_squad_pools(peer, options.squad) and not any(map(is_pool_worker, names))
    if engine and engine not in known and None not in offers and (options.on or not awaits_pool):
        remedy = "see `peer member list`, or add it to the setting work.normal there"
        raise UsageError(f"{options.on or options.squad} offers no engine named {engine}; {remedy}")


def check_tool_choice(
    peer: LocalPeer, options: TaskOptions, origin: TaskOrigin = USER_ORIGIN
) -> None:
    """Check the engine and model that an agent has passed to a pre-approved tool.

    Raises:
        UsageError: A name is malformed, or the task could run on this machine with an engine or
            model that the owner's lists do not permit.
    """
    if not (options.engine or options.model):
        return
    options = split_engine_option(options)
    _validate_names(options)
    if options.is_remote and peer.name not in list_possible_workers(peer, options):
        return  # The worker applies its own lists.
    for candidate in list_candidates(peer, options, origin)[:1]:
        if refusal := ranking.find_choice_refusal(peer, candidate):
            raise UsageError(refusal)


def _validate_names(options: TaskOptions) -> None:
    if options.engine and not ranking.is_engine_name(options.engine):
        raise UsageError(f"invalid engine {options.engine[:40]!r}; name one, such as codex")
    if options.model and not ranking.is_model_name(options.model):
        raise UsageError(f"invalid model {options.model[:40]!r}; use a name such as sonnet")
