"""Tell the submitter which of their MCP servers a task will not get, and how to grant them."""

from __future__ import annotations

import json
import os
import re
from contextlib import suppress
from pathlib import Path

from peer.extensions.engines.connect import server_definitions
from peer.extensions.engines.git.command import Git
from peer.extensions.engines.json_editor import JsonError, parse_json
from peer.extensions.engines.wire import SERVER_NAME_PATTERN
from peer.extensions.tasks.repository.config_rules import CONFIG_FILE
from peer.extensions.tasks.repository.repo_config import read_repository_config
from peer.extensions.tasks.tool_servers import offers
from peer.extensions.tasks.wire.task_messages import Lack
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.base.repository import find_repository
from peer.kernel.base.text import one_line
from soma_protocol.errors import SomaError

NO_TOOLS = "this engine cannot use MCP tools"
_MAX_SUGGESTION_CHARS = 100
_MAX_LACKS = 20


def list_server_lacks(repository: str, *, has_tools: bool) -> list[Lack]:
    """Return the servers that the user's sessions have in a repository, but its tasks do not.

    Args:
        repository: A directory in the user's working tree, or "" for a task without one.
        has_tools: False if the task's engine is known to have no MCP tools.
    """
    worktree = find_repository(repository) if repository else None
    repository = worktree.root if worktree else repository
    names = list(server_definitions.read_owner_definitions(os.environ, repository))
    path = Path(repository, server_definitions.REPOSITORY_FILE)
    uncommitted = list[str]()
    if repository and path.is_file():
        with suppress(OSError, ValueError, JsonError, SomaError):
            committed = server_definitions.read_repository_servers(
                Git.with_user_config(repository), "HEAD"
            )
            names = [*committed, *names]
            current = parse_json(path.read_text(encoding="utf-8")).get("mcpServers")
            if isinstance(current, dict):
                uncommitted = [name for name in current if name not in names]
    requested = _list_requested(repository) if names else ()
    missing = [name for name in dict.fromkeys(names) if name not in (*requested, "peer")]
    valid = [name for name in missing if re.fullmatch(SERVER_NAME_PATTERN, name)]
    # Only the first is suggested, because a pasted line should not request all of the user's.
    line = f"tools = {json.dumps([*requested, *valid[:1]])}"
    if len(line) > _MAX_SUGGESTION_CHARS:
        line = "tools"
    remedy = f"to grant one, commit `{line}` in {CONFIG_FILE}"
    reasons = dict.fromkeys(missing, "rename it with letters, digits and hyphens")
    reasons |= dict.fromkeys(valid, remedy if repository else "only a repository can request one")
    remedy = (
        f"commit {server_definitions.REPOSITORY_FILE}, and list it under `tools` in {CONFIG_FILE}"
    )
    reasons |= dict.fromkeys(uncommitted, remedy)
    if not has_tools:
        reasons = dict.fromkeys([*requested, *reasons], NO_TOOLS)
    return [build_server_lack(name, reason) for name, reason in list(reasons.items())[:_MAX_LACKS]]


def build_server_lack(name: str, reason: str) -> Lack:
    """Return the record that an agent does not get a server."""
    return Lack(kind="server", name=f"MCP server {one_line(name, 40)}", reason=reason)


def find_unoffered_server(peer: LocalPeer, member: str, repository: str) -> str:
    """Return a server that a repository requests and a member has never approved, or ""."""
    offered = set(map(offers.get_server_name, offers.list_offered_keys(peer, member)))
    return next((name for name in _list_requested(repository) if name not in offered), "")


def _list_requested(repository: str) -> tuple[str, ...]:
    with suppress(SomaError):  # Submitting the task reports an unusable repository.
        if repository:
            return read_repository_config(Git.with_user_config(repository), "HEAD").tools
    return ()
