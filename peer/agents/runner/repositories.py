"""Let the sandbox of a turn read the repositories in the agent's `repos` (TEAM-83)."""

from __future__ import annotations

from collections.abc import Iterator

from peer.agents.definition.config import AgentConfig
from peer.agents.definition.paths import GrantedFolders, check_read_folder, find_folder_problem
from peer.agents.turns.hooks import TurnHooks
from peer.agents.turns.store import TurnStore
from peer.engines.sandbox.paths import has_prefix
from peer.home.extension_points import list_hooks
from peer.home.local_peer import LocalPeer
from peer.trust.policy import build_classifier
from soma_protocol.errors import SomaError, UsageError


def add_repositories(
    agent: LocalPeer, host: LocalPeer, config: AgentConfig, turn_id: int, granted: GrantedFolders
) -> Iterator[str]:
    """Add the repositories that a turn may read, and yield the reason for each other one."""
    store = agent.home[TurnStore]
    record = store.find_turn(turn_id)
    request = store.find_request(record.request_id) if record else None
    is_named_person = build_classifier(agent).is_named_person
    if (
        request is None
        or request.origin
        or (request.requester and is_named_person(request.requester))
    ):
        return
    for path in config.repositories:
        if has_prefix(path, [config.directory, *granted.read_only]):
            continue
        try:
            if problem := find_folder_problem(path, "repos"):
                raise UsageError(problem)
            check_read_folder(host, agent.name, config.directory, path)
            for hooks in list_hooks(TurnHooks):
                if (hidden := hooks.list_hidden_paths(path)) is not None:
                    granted.hidden.extend(hidden)
                    granted.read_only.append(path)
        except (SomaError, OSError) as error:
            yield f"this turn cannot read the repository {path}: {error}"
