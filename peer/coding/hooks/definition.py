"""The key `repos` of `agent.toml`: the repositories in which an agent may add tasks."""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence

from peer.agents.definition.config import AgentConfig
from peer.agents.definition.hooks import AgentKey, AgentRequest, DefinitionHooks, parse_grants
from peer.agents.definition.paths import resolve_path, shorten_path
from peer.home.local_peer import LocalPeer
from soma_protocol.errors import UsageError


def _parse_repositories(texts: Sequence[str], request: AgentRequest) -> tuple[str, ...]:
    return tuple(dict.fromkeys(resolve_path(text, request.directory) for text in texts))


def _dump_repositories(paths: Sequence[str], request: AgentRequest) -> list[str]:
    return [shorten_path(path, request.directory) for path in paths]


def _convert_repositories(texts: Sequence[str], request: AgentRequest) -> list[str]:
    paths = [os.path.realpath(os.path.expanduser(text)) for text in parse_grants(texts)]
    return _dump_repositories(paths, request)


def _check_repositories(paths: Sequence[str], request: AgentRequest) -> None:
    for path in paths:
        if not os.path.exists(os.path.join(path, ".git")):
            raise UsageError(f"{path} is not a git repository", "give its top directory")


class CodingDefinitionHooks(DefinitionHooks):
    """The part of tasks in an agent's definition."""

    keys = (
        AgentKey(
            "repos",
            "repositories",
            list[str],
            '["~/shop"]',
            parse=_parse_repositories,
            dump=_dump_repositories,
            convert_option=_convert_repositories,
            check=_check_repositories,
        ),
    )

    def describe(self, host: LocalPeer, config: AgentConfig) -> Iterator[str]:
        """Yield the repositories in which the agent may add tasks."""
        if config.repositories:
            yield f"let it add tasks in {', '.join(config.repositories)}"
