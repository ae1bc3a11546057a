"""`peer agent add --repo`: let an agent add tasks in a repository."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from typing import Any

import click

from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.options import ExtraOptions
from peer.kernel.base.agent_config import AgentConfig
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.base.validation import check_utf8
from peer.service.installation.agent_options import AgentOptions, ExtraAgentOptions, parse_grants
from soma_protocol.errors import UsageError
from soma_protocol.records import record, replace


@click.command(cls=ExtraOptions)
@click.option(
    "--repo", "repositories", multiple=True, metavar="PATH", help="Let it add tasks in a repository"
)
def options(add_agent: Callable[..., None], invocation: Invocation, /, **values: Any) -> None:
    """--repo can be repeated too. It replaces its earlier list, and `none` empties that."""
    given = RepositoryOptions(values.pop("repositories"))
    add_agent(invocation, extra=(given, *values.pop("extra", ())), **values)


@record
class RepositoryOptions(ExtraAgentOptions):
    """The paths as the user gave them. An empty tuple keeps the earlier ones."""

    paths: tuple[str, ...]

    def apply(
        self, host: LocalPeer, config: AgentConfig, options: AgentOptions, *, is_new: bool
    ) -> AgentConfig:
        """Return a configuration with the given repositories."""
        paths = parse_grants(self.paths, _parse_repository, config.repositories)
        return replace(config, repositories=paths)

    def describe(self, host: LocalPeer, config: AgentConfig) -> Iterator[str]:
        """Yield the repositories in which the agent may add tasks."""
        if config.repositories:
            yield f"let it add tasks in {', '.join(config.repositories)}"


def _parse_repository(text: str) -> str:
    check_utf8(text, "--repo")
    path = os.path.realpath(os.path.expanduser(text))
    if not os.path.exists(os.path.join(path, ".git")):
        raise UsageError(f"--repo {path} is not a git repository", "give its top directory")
    return path
