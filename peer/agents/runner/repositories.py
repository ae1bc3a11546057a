"""Let the sandbox of a turn read the repositories in the agent's `repos` (TEAM-83)."""

from __future__ import annotations

import os

from peer.agents.definition.config import AgentConfig
from peer.agents.definition.paths import GrantedFolders, find_folder_problem
from peer.agents.turns.hooks import TurnHooks
from peer.agents.turns.store import TurnStore
from peer.engines.sandbox.paths import has_prefix
from peer.home.extension_points import list_hooks
from peer.home.local_peer import LocalPeer
from peer.trust.policy import build_classifier
from soma_protocol.errors import SomaError, UsageError

_COPIES_FOLDER = "repository-copies"  # In the agent's folder, which its sandbox hides.


def add_repositories(
    agent: LocalPeer, config: AgentConfig, turn_id: int, granted: GrantedFolders
) -> None:
    """Add a copy of each repository that a turn may read, or else a remark."""
    assert agent.folder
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
    for number, path in enumerate(config.repositories):
        if has_prefix(path, [config.directory, *granted.read_only]):
            continue
        folder = os.path.realpath(os.path.join(agent.folder, _COPIES_FOLDER, str(number)))
        try:
            if problem := find_folder_problem(path, "repos"):
                raise UsageError(problem)
            for hooks in list_hooks(TurnHooks):
                if copy := hooks.copy_repository(path, folder):
                    granted.read_only.append(copy)
                    granted.originals[copy] = path
        except (SomaError, OSError) as error:
            granted.remarks.append(f"the repository {path} cannot be read: {error}")
