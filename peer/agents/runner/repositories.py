"""Let the sandbox of a turn read the repositories in the agent's `repos` (TEAM-83)."""

from __future__ import annotations

from typing import TYPE_CHECKING

from peer.agents.definition.paths import GrantedFolders, check_read_folder, find_folder_problem
from peer.agents.turns.hooks import TurnHooks
from peer.agents.turns.store import TurnStore
from peer.engines.sandbox.paths import has_prefix
from peer.home.extension_points import list_hooks
from peer.trust.policy import build_classifier
from soma_protocol.errors import SomaError, UsageError

if TYPE_CHECKING:
    from peer.agents.runner.context import RunningTurn


def add_repositories(turn: RunningTurn, granted: GrantedFolders) -> None:
    """Add the repositories that a turn may read. Its log has the reason for each other one."""
    store, config = turn.peer.home[TurnStore], turn.config
    record = store.find_turn(turn.id)
    request = store.find_request(record.request_id) if record else None
    is_named_person = build_classifier(turn.peer).is_named_person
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
            check_read_folder(turn.host, turn.peer.name, config.directory, path)
            for hooks in list_hooks(TurnHooks):
                if (hidden := hooks.list_hidden_paths(path)) is not None:
                    granted.hidden.extend(hidden)
                    granted.read_only.append(path)
        except (SomaError, OSError) as error:
            turn.write_log(f"[this turn cannot read the repository {path}: {error}]")
